//! The public module paths from before the crate had folders.
//!
//! Each module re-exports what it used to define, so that other crates compile unchanged. Code in
//! this crate uses the present paths; `cargo xtask verify` checks that.

pub mod authorize {
    pub use crate::auth::*;
}

pub mod catalog_view {
    pub use crate::core::catalog::*;
}

#[cfg(debug_assertions)]
pub mod chaos {
    pub use crate::node::fault_injection::*;
}

pub mod clock {
    pub use crate::deadline::*;
}

pub mod compare {
    pub use crate::maintenance::consistency_check::*;
}

pub mod disk {
    pub use crate::core::disk::*;
}

pub mod find {
    pub use crate::coordinator::*;
}

/// Had only methods of `Core`, which are in `shard::dispatch` now.
pub mod forward {}

pub mod identity {
    pub use crate::error::DataDirError;
    pub use crate::node::data_dir::*;
}

pub mod inspect {
    pub use crate::maintenance::inspect::*;
}

pub mod layout {
    pub use crate::scheduler::presplit::*;
}

pub mod listen {
    pub use crate::node::listen::*;
}

pub mod load {
    pub use crate::core::load::*;
}

pub mod merge {
    pub use crate::scheduler::merge::*;
}

pub mod open_files {
    pub use crate::node::open_files::*;
}

pub mod renew {
    pub use crate::maintenance::compaction::*;
}

pub mod request {
    pub use crate::protocol::*;
}

pub mod route {
    pub use crate::core::routes::*;
}

pub mod scrub {
    pub use crate::maintenance::scrub::*;
}

pub mod seams_real {
    pub use crate::node::system::*;
}

pub mod serve {
    pub use crate::shard::*;
}

/// Had only methods of `Core`, which are in `scheduler::split` now.
pub mod split {}

pub mod survey {
    pub use crate::scheduler::cluster_status::*;
}

/// Had only methods of `Core`, which are in `maintenance::expiry` now.
pub mod sweep {}
