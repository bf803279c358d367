//! Notices files that somebody has removed from the data directory, such as a cleanup job, and has them
//! written or fetched again. The status has a problem until then.
//!
//! Not here: the open log file, whose loss stops the node (`log_file_check`).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anchorhold_consensus::FileCheck;

use super::data_dir::DataDir;
use crate::core::Core;
use crate::core::quorum::name_shards;
use crate::error::with_causes;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Polls between two checks. Those of the small files are repeated at every poll while one fails.
const POLLS_PER_CHECK: u32 = 20;

/// Checks the files until the node ends.
pub(super) fn run(core: Arc<Core>, data_dir: &Arc<DataDir>) -> impl Future<Output = ()> + use<> {
    let mut contents = BTreeMap::new();
    // At once, so that a file is known before it can be missed.
    drop(data_dir.restore_files(&mut contents));
    let data_dir = Arc::downgrade(data_dir);
    async move {
        let mut map_problem = None;
        for poll in (1..=POLLS_PER_CHECK).cycle() {
            tokio::time::sleep(POLL_INTERVAL).await;
            if poll == POLLS_PER_CHECK {
                let checked = core.offload.blocking(|| FileCheck(&core.host).maps());
                map_problem = checked.err().map(|error| format!("cannot list `maps`: {error}"));
            } else if core.missing_files.lock().is_empty() {
                continue;
            }
            let mut problems = core.offload.blocking(|| check(&core, &data_dir, &mut contents));
            problems.extend(map_problem.clone());
            *core.missing_files.lock() = problems;
        }
    }
}

/// Returns the problems of all files but the maps. Blocks.
fn check(
    core: &Core,
    data_dir: &Weak<DataDir>,
    contents: &mut BTreeMap<&'static str, Vec<u8>>,
) -> Vec<String> {
    let mut problems = Vec::new();
    if let Some(Err(error)) = data_dir.upgrade().map(|it| it.restore_files(contents)) {
        problems.push(format!("a file is missing, and cannot be written: {}", with_causes(&error)));
    }
    match FileCheck(&core.host).snapshots() {
        Ok(shards) if shards.is_empty() => {}
        Ok(shards) => problems.push(format!(
            "somebody has removed the snapshot of {}, which is being written again; keep cleanup \
             jobs out of the data directory",
            name_shards(&shards)
        )),
        Err(error) => problems.push(with_causes(&error)),
    }
    problems
}
