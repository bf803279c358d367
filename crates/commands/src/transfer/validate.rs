//! The first pass over a file: finds every bad row before anything is written, and sorts the good ones.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_files::{AnchorRecord, Error, Reader, Survey, counted, survey};
use anchorhold_model::Pose;
use anchorhold_proto::convert::AnchorDraft;
use anchorhold_proto::v1;
use prost::Message as _;
use tokio::time::Instant;

use crate::context::output::tell;
use crate::transfer::sort::{self, Sorted, Sorter};
use crate::transfer::source::Source;

/// What the first pass found. `S` is what is known of the file as a whole.
pub struct Scan<S = Survey> {
    /// How the file is read, and its digest.
    pub survey: S,
    /// Good rows.
    pub rows: u64,
    /// Good rows with an alias.
    pub(crate) aliases: u64,
    /// Bad rows.
    pub bad_rows: u64,
    /// Good rows with a feature map that is to be stored.
    pub(crate) maps: u64,
    /// Good rows with a feature map that is left out.
    pub maps_left_out: u64,
    /// Lines whose feature map is not where it should be, the first of them, and why.
    pub maps_missing: Vec<(u64, String)>,
    /// The first of the bad rows, with line and problem.
    pub bad: Vec<(u64, String)>,
    /// The first of the good rows.
    pub(crate) first: Vec<AnchorRecord>,
    /// Poses drawn evenly from the whole file.
    pub sample: Vec<Pose>,
    /// The good rows, if they were sorted. An error counts only once they are needed.
    pub(super) sorted: Option<Arc<io::Result<Sorted>>>,
}

/// Bad rows kept, at most.
pub(super) const BAD_KEPT_MAX: usize = 100;
/// Good rows kept, at most.
const FIRST_MAX: usize = 10;
/// Poses in a sample, at most.
const SAMPLE_MAX: usize = 20_000;
/// Between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Reads a source to its end.
///
/// # Errors
/// If it cannot be read or is not of its format.
pub fn scan(source: &Source) -> anyhow::Result<Scan> {
    scan_sorting(source, false)
}

/// As [`scan`]; with `sorts`, the rows need not be parsed again to be sent in sorted order.
///
/// # Errors
/// If it cannot be read or is not of its format.
pub(super) fn scan_sorting(source: &Source, sorts: bool) -> anyhow::Result<Scan> {
    let surveyed = survey(&source.open, &source.options, |rows| scan_rows(source, rows, sorts));
    let (found, survey) = surveyed.map_err(|error| source.error(error))?;
    let Scan {
        survey: (),
        rows,
        aliases,
        bad_rows,
        maps,
        maps_left_out,
        maps_missing,
        bad,
        first,
        sample,
        sorted,
    } = found;
    Ok(Scan {
        survey,
        rows,
        aliases,
        bad_rows,
        maps,
        maps_left_out,
        maps_missing,
        bad,
        first,
        sample,
        sorted,
    })
}

fn scan_rows(source: &Source, reader: &mut Reader<'_>, sorts: bool) -> Result<Scan<()>, Error> {
    let (mut sorter, mut encoded) = (sorts.then(|| Ok(Sorter::new())), Vec::new());
    let mut sample = Sample { poses: Vec::new(), stride: 1, seen: 0 };
    let (mut rows, mut bad_rows, mut bad, mut first) = (0_u64, 0, Vec::new(), Vec::new());
    let (mut maps, mut maps_left_out, mut maps_missing) = (0, 0, Vec::new());
    let (mut aliases, mut told) = (0, Instant::now());
    for row in reader {
        let row = row?;
        if (rows + bad_rows).is_multiple_of(1_000) && PROGRESS_INTERVAL <= told.elapsed() {
            told = Instant::now();
            tell(&format!("  {} checked", counted(rows + bad_rows, "row")));
        }
        let map = row.anchor.as_ref().ok().and_then(|anchor| anchor.feature_map.clone());
        let shown = row.anchor.as_ref().ok().filter(|_| first.len() < FIRST_MAX).cloned();
        let has_alias = row.anchor.as_ref().is_ok_and(|anchor| !anchor.alias.is_empty());
        if let (Some(Ok(_)), Ok(anchor)) = (&sorter, &row.anchor) {
            encoded = anchor.encode_to_vec();
        }
        match row.anchor.and_then(check) {
            Ok(pose) => {
                rows += 1;
                aliases += u64::from(has_alias);
                match (&source.maps, map) {
                    (_, None) => {}
                    (None, Some(_)) => maps_left_out += 1,
                    (Some(dir), Some(map)) => {
                        maps += 1;
                        let problem =
                            dir.problem(&map).filter(|_| maps_missing.len() < BAD_KEPT_MAX);
                        maps_missing.extend(problem.map(|problem| (row.line, problem)));
                    }
                }
                first.extend(shown.map(AnchorRecord::from));
                if let (Some(Ok(open)), Some(pose)) = (&mut sorter, &pose)
                    && let Err(error) = open.add(sort::key(pose), row.line, &encoded)
                {
                    sorter = Some(Err(error));
                }
                pose.into_iter().for_each(|pose| sample.add(pose));
            }
            Err(problem) => {
                bad_rows += 1;
                if bad.len() < BAD_KEPT_MAX {
                    bad.push((row.line, problem));
                }
            }
        }
    }
    let (sample, sorted) = (sample.poses, sorter.map(|it| Arc::new(it.map(Sorter::finish))));
    Ok(Scan {
        survey: (),
        rows,
        aliases,
        bad_rows,
        maps,
        maps_left_out,
        maps_missing,
        bad,
        first,
        sample,
        sorted,
    })
}

/// Makes the same checks as a node, and returns the pose. A row of an update may have none.
pub(super) fn check(mut anchor: v1::Anchor) -> Result<Option<Pose>, String> {
    let has_pose = anchor.pose.is_some();
    anchor.pose.get_or_insert_with(|| v1::Pose::on_earth(0.0, 0.0, 0.0));
    let draft = AnchorDraft::from_wire(anchor).map_err(|error| error.to_string())?;
    Ok(has_pose.then_some(draft.pose))
}

/// Every n-th pose, n doubling as more come.
struct Sample {
    poses: Vec<Pose>,
    stride: u64,
    seen: u64,
}

impl Sample {
    fn add(&mut self, pose: Pose) {
        if self.seen.is_multiple_of(self.stride) {
            self.poses.push(pose);
        }
        self.seen += 1;
        if SAMPLE_MAX < self.poses.len() {
            let mut index = 0;
            self.poses.retain(|_| {
                index += 1;
                index % 2 == 1
            });
            self.stride *= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use anchorhold_files::Options;

    use super::*;

    #[test]
    fn good_and_bad_rows_are_counted_and_the_bad_ones_kept() {
        let text = "lat,lon\n1,2\nx,2\n3,4\n5,999\n";
        let found = scan(&Source::of_bytes("t.csv", text.as_bytes(), Options::default())).unwrap();
        assert_eq!((found.rows, found.bad_rows, found.sample.len()), (2, 2, 2));
        assert_eq!(found.bad[0].0, 3);
        assert_eq!(found.bad[1], (5, "lon 999 is outside [-180, 180]".to_owned()));
    }

    #[test]
    fn a_sample_of_many_is_bounded_and_reaches_to_the_end() {
        let mut sample = Sample { poses: Vec::new(), stride: 1, seen: 0 };
        let pose = |longitude| {
            let pose = anchorhold_proto::v1::Pose {
                frame: Some(anchorhold_proto::v1::pose::Frame::Geo(
                    anchorhold_proto::v1::GeoPose {
                        longitude_deg: longitude,
                        ..Default::default()
                    },
                )),
            };
            anchorhold_proto::convert::pose_from_wire(Some(pose)).unwrap()
        };
        for index in 0..100_000 {
            sample.add(pose(f64::from(index) / 1_000.0));
        }
        assert!((SAMPLE_MAX / 2..=SAMPLE_MAX).contains(&sample.poses.len()));
        assert_eq!(sample.poses[0], pose(0.0));
        assert!(sample.poses.contains(&pose(99.992)), "the end is missing");
    }
}
