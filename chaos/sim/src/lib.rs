//! Whole clusters in one thread: virtual time, network, disks and clocks, all from one seed.
//!
//! [`run`] builds three real nodes on simulated seams, lets clients write and read while a plan of
//! faults is carried out, heals everything, and judges what was seen. Equal seeds give equal runs,
//! event by event: [`Summary::trace`] is the digest of what happened.
//!
//! Safety is checked while faults run: by what each log and each vote is told, by what each replica
//! has applied, and by what clients were answered. Liveness is checked after they end. Each
//! invariant has its own file in [`invariants`].
//!
//! What is simulated: the network (turmoil), both clocks, the disk below the log and snapshots (a file system in
//! memory, whose unsynced sectors a crash loses, keeps or tears), the state (in memory, with an unsynced
//! tail that a crash loses), the threads (everything runs inline). What is not: the
//! identity of a node lies in a real directory, so it is never lost in part; TLS.
//!
//! Exact replay needs tokio's own random numbers to be seeded, which takes the flag
//! `--cfg tokio_unstable`: `.cargo/config.toml` sets it. Without it runs are as strict but may differ.
//!
//! Nodes that can be broken on command are a part of it, so without debug assertions it is empty.
#![cfg(debug_assertions)]

mod client;
mod disk;
pub mod faults;
pub mod history;
mod inbox;
pub mod invariants;
mod moves;
mod network;
mod node;
mod run;
mod seams;
mod sizes;
mod trace;
mod world;

pub use anchorhold_consensus::hooks::Mutant;
pub use run::{Failure, Options, Summary, replay_command, run};
