//! Describes this node's damaged feature maps for the status.

use anchorhold_consensus::DamagedMap;

/// Lost maps that get a line each, at most.
const NAMED_MAX: usize = 8;

pub(super) fn describe(maps: &[DamagedMap]) -> Vec<String> {
    let lost = maps.iter().filter(|map| map.is_lost);
    let lost_count = lost.clone().count();
    let mut lines = Vec::from_iter(lost.take(NAMED_MAX).map(|DamagedMap { anchor, .. }| {
        format!(
            "the feature map of anchor {anchor} is lost, because no replica has an intact copy: \
             upload it again, or run `anchorhold backup restore LOCATION --maps-only --id {anchor}`"
        )
    }));
    if NAMED_MAX < lost_count {
        // First, because the status shows only so many lines.
        let all = format!(
            "{lost_count} feature maps are lost in all: for each account, run `anchorhold backup \
             restore LOCATION --account NAME --maps-only`"
        );
        lines.insert(0, all);
    }
    if lost_count < maps.len() {
        let count = maps.len() - lost_count;
        lines.push(format!("it has yet to fetch {count} of its feature maps from other replicas"));
    }
    lines
}
