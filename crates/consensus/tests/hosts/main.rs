//! The consensus layer over real links on loopback, with stores in memory.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod support;
mod wires;

mod catalog;
mod cuts;
mod damage;
mod digests;
mod elections;
mod failover;
mod fast_failover;
mod faults;
mod fencing;
mod fitness;
mod followers;
mod gray_failures;
mod log_bytes;
mod map_store;
mod members;
mod merge;
mod missing_voters;
mod power;
mod protocol;
mod quiescence;
#[cfg(debug_assertions)]
mod read_quorum;
mod reads;
mod recovery;
mod replay;
mod seeding;
mod split;
mod split_replay;
mod views;
mod writes;
