//! Builds landmark maps and resolves frames in them. A node and a device run this same code.
//!
//! Invariants: no network, clock or threads. Equal input gives an equal result.
//!
//! Not here: the algorithms (`localization`, `mapping`), a node's thread pool, its cache and ALIKED (`server`).

pub mod frame;
pub mod jpeg;
pub mod search;
pub mod links;
pub mod build;
pub mod aliked_part;
