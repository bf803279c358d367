//! Decides what a run showed.
//!
//! [`collect`] reads everything back from the healed cluster into the run's directory; [`check`]
//! takes that directory and nothing else, so that an old run can be judged again by a newer judge;
//! [`write()`] puts the [`Report`](crate::report::Report) beside it.
//!
//! Not here: the checks themselves (`checker`), how a report looks (`report`).

mod app;
mod budget;
mod collect;
mod deaths;
mod drill;
mod gaps;
mod full_disk;
mod headroom;
mod matrix;
mod names;
mod overload;
mod promises;
mod regions;
mod resources;
mod spreading;
mod summary;
mod sums;
mod timeline;
mod traffic;
mod untested;
mod upgrade;
mod verdict;
mod workload;

pub use self::collect::{
    DigestRead, FinalNode, FinalReplica, FinalShard, FinalState, collect, read_final_state,
};
pub(crate) use self::collect::{
    collect_with, compared_shards, read_back_file, read_back_through_api, save_final_state,
};
pub use self::names::{BUDGETS, Budget, Invariant, Statistic};
pub use self::sums::Sums;
pub use self::verdict::{check, write};

#[cfg(test)]
mod tests;
