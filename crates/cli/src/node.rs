//! The commands that run or examine one node: `start`, `init`, `config` and `debug`.
//!
//! Not here: `anchorhold node`, which asks the cluster (`admin`).

mod console;
pub(crate) mod start;
pub(crate) mod init;
pub(crate) mod config;
mod panics;
pub(crate) mod runtime;
pub(crate) mod debug;
mod bundle;
mod debug_online;
mod debug_views;
