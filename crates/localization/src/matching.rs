//! Pairs keypoints with landmarks, or with the keypoints of another photo, by their descriptors.
//!
//! A keypoint is matched to its nearest descriptor if the second nearest is clearly farther
//! (the ratio test: Lowe, IJCV 60(2), 2004). Each target keeps only its best keypoint. For a pose, a
//! RootSIFT or ALIKED match that narrowly fails the test is kept if the two are each other's nearest.
//!
//! Invariant: small sets are searched in integers, so every processor gives the same matches.

mod descriptors;
mod scan;
mod forest;
mod cells;
pub(crate) mod vocabulary;
#[cfg(test)]
mod tests;

use std::sync::OnceLock;

use crate::feature_kind::FeatureKind;
use crate::features::{DescriptorKind, Features};
pub(crate) use cells::Cells;
pub(crate) use descriptors::Descriptors;
use forest::Forest;
pub(crate) use scan::vectorized;
use scan::{CoarseScan, Scan};

/// Above this many RootSIFT descriptors a coarse scan is faster, though it ranks candidates too.
const EXACT_TARGETS_MAX: usize = 2048;
/// Above this many the forest is faster than any scan.
const SCAN_TARGETS_MAX: usize = 32_768;
/// The ratio up to which mutual nearest RootSIFT descriptors match.
const MUTUAL_RATIO_MAX: f32 = 0.9;
/// Comparisons between two looks at the deadline: a few milliseconds.
const BATCH_PAIRS: usize = 1 << 22;

/// A keypoint and the descriptor that it resembles.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Match {
    /// The index of the keypoint.
    pub keypoint: usize,
    /// The index of the landmark, or of the other photo's keypoint.
    pub target: usize,
    /// The distance to the target over the distance to the second nearest: lower is surer.
    pub ratio: f32,
}

/// Descriptors, prepared to be searched many times.
pub struct DescriptorIndex {
    targets: Descriptors,
    /// A scan is laid out when it is first needed: most maps are only ranked.
    search: OnceLock<Search>,
}

enum Search {
    Scan(Scan),
    Coarse(CoarseScan),
    Forest(Forest),
}

impl DescriptorIndex {
    /// Indexes the descriptors of a photo.
    pub fn new(features: &Features) -> Self {
        Self::of(Descriptors::new(features.feature_kind(), features.descriptors()))
    }

    pub(crate) fn of(targets: Descriptors) -> Self {
        // No stored map is that large, so the WebAssembly module does without the trees' code.
        let is_large = !cfg!(target_family = "wasm") && is_above(&targets, SCAN_TARGETS_MAX);
        let forest = if is_large { Forest::new(&targets) } else { None };
        let search = forest.map_or_else(OnceLock::new, |forest| Search::Forest(forest).into());
        Self { targets, search }
    }

    fn search(&self) -> &Search {
        self.search.get_or_init(|| {
            if is_above(&self.targets, EXACT_TARGETS_MAX) {
                Search::Coarse(CoarseScan::new(&self.targets))
            } else {
                Search::Scan(Scan::new(&self.targets))
            }
        })
    }

    /// The matches with a ratio below `ratio_max`, best first, at most one for each target.
    /// None if `features` are of another kind.
    ///
    /// [`DescriptorKind::ratio_max`] is the usual limit.
    pub fn matches(&self, features: &Features, ratio_max: f32) -> Vec<Match> {
        let probes = Descriptors::new(features.feature_kind(), features.descriptors());
        self.matches_until(&probes, ratio_max, &|| false).unwrap_or_default()
    }

    /// `None` if `should_stop` said so.
    pub(crate) fn matches_until(
        &self,
        probes: &Descriptors,
        ratio_max: f32,
        should_stop: &dyn Fn() -> bool,
    ) -> Option<Vec<Match>> {
        let mut matches = self.nearest(probes, ratio_max, should_stop)?;
        self.keep_best_of_each_target(&mut matches);
        Some(matches)
    }

    /// The matches from which a pose is searched. `None` if `should_stop` said so.
    pub(crate) fn matches_for_pose(
        &self,
        keypoints: &Self,
        should_stop: &dyn Fn() -> bool,
    ) -> Option<Vec<Match>> {
        let (probes, kind) = (&keypoints.targets, self.targets.kind());
        if kind != DescriptorKind::RootSift {
            return self.matches_until(probes, kind.ratio_max(), should_stop);
        }
        let all = self.nearest(probes, MUTUAL_RATIO_MAX, should_stop)?;
        let (mut matches, unsure): (Vec<Match>, Vec<Match>) =
            all.into_iter().partition(|m| m.ratio < kind.ratio_max());
        let landmarks = self.targets.select(unsure.iter().map(|m| m.target));
        let back = keypoints.nearest_two(&landmarks, should_stop)?;
        let mutual = unsure.iter().zip(back).filter(|(m, two)| two.indexes()[0] == m.keypoint);
        matches.extend(mutual.map(|(m, _)| *m));
        self.keep_best_of_each_target(&mut matches);
        Some(matches)
    }

    /// Each probe's nearest target, if its ratio is below `ratio_max`.
    fn nearest(
        &self,
        probes: &Descriptors,
        ratio_max: f32,
        should_stop: &dyn Fn() -> bool,
    ) -> Option<Vec<Match>> {
        let nearest = self.nearest_two(probes, should_stop)?;
        let all = nearest.iter().enumerate().map(|(keypoint, two)| Match {
            keypoint,
            target: two.indexes()[0],
            ratio: two.ratio(probes.kind()),
        });
        Some(all.filter(|m| m.ratio < ratio_max.min(1.0)).collect())
    }

    /// Also sorts them, the surest first.
    fn keep_best_of_each_target(&self, matches: &mut Vec<Match>) {
        matches.sort_by(|a, b| a.ratio.total_cmp(&b.ratio));
        let mut taken = vec![false; self.targets.len()];
        matches.retain(|m| !std::mem::replace(&mut taken[m.target], true));
    }

    fn nearest_two(
        &self,
        probes: &Descriptors,
        should_stop: &dyn Fn() -> bool,
    ) -> Option<Vec<NearestTwo>> {
        let kind = self.targets.kind();
        if probes.feature_kind() != self.targets.feature_kind() || self.targets.len() < 2 {
            return Some(Vec::new());
        }
        let batch_rows = (BATCH_PAIRS / self.targets.len()).max(64);
        let mut nearest = Vec::with_capacity(probes.len());
        for batch in probes.bytes().chunks(batch_rows * kind.size_bytes()) {
            if should_stop() {
                return None;
            }
            nearest.extend(match self.search() {
                Search::Scan(scan) => scan.nearest_two(batch),
                Search::Coarse(scan) => scan.nearest_two(&self.targets, batch),
                Search::Forest(forest) => forest.nearest_two(&self.targets, batch),
            });
        }
        Some(nearest)
    }

    pub(crate) fn targets(&self) -> &Descriptors {
        &self.targets
    }

    /// The memory that it holds once it has been searched.
    pub fn size_bytes(&self) -> usize {
        self.targets.bytes().len()
            + match self.search.get() {
                Some(Search::Forest(forest)) => forest.size_bytes(),
                _ if is_above(&self.targets, EXACT_TARGETS_MAX) => {
                    CoarseScan::size_bytes(&self.targets)
                }
                _ => Scan::size_bytes(&self.targets),
            }
    }
}

/// Whether there are more than `count` RootSIFT descriptors. The faster searches rely on their bins.
fn is_above(targets: &Descriptors, count: usize) -> bool {
    targets.feature_kind() == FeatureKind::RootSift && targets.len() > count
}

/// The two nearest targets so far, each as `distance << 32 | index`: ties go to the lower index.
/// RootSIFT distances are squared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NearestTwo([u64; 2]);

impl NearestTwo {
    const NONE: Self = Self([u64::MAX; 2]);

    /// Each index may be offered once.
    #[inline(always)]
    fn offer(&mut self, distance: u32, index: usize) {
        let key = u64::from(distance) << 32 | index as u64;
        let [best, second] = self.0;
        self.0 = [best.min(key), second.min(best.max(key))];
    }

    fn indexes(self) -> [usize; 2] {
        self.0.map(|key| (key & 0xffff_ffff) as usize)
    }

    /// 1 if there is no second, or both are equal to the probe.
    fn ratio(self, kind: DescriptorKind) -> f32 {
        let [best, second] = self.0.map(|key| (key >> 32) as f32);
        if self.0[1] == u64::MAX || second == 0.0 {
            return 1.0;
        }
        match kind {
            DescriptorKind::RootSift => (best / second).sqrt(),
            DescriptorKind::Orb => best / second,
        }
    }
}
