//! The commands that run or examine one node: `start` and `debug`.
//!
//! Not here: `anchorhold node`, which asks the cluster (`admin`).

pub(crate) mod start;
mod panics;
pub(crate) mod debug;
mod debug_online;
mod debug_views;
