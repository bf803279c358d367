//! `anchorhold import`, `export` and `backup`: anchors between files and a cluster.

pub mod import;
mod reading;
pub mod source;
pub mod validate;
pub mod report;
mod sort;
mod batches;
pub mod send;
mod update;
mod origin;
pub mod checkpoint;
pub(crate) mod export;
pub(crate) mod map_dir;
pub(crate) mod backup;
