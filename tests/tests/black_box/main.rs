//! Black-box tests: real processes, the public API, nothing of the inside.
//!
//! Tests that break nothing share one cluster and have an account each. Tests that kill nodes, or
//! need other settings, have clusters of their own, as many at once as the cores allow.

#![expect(clippy::unwrap_used, reason = "a test that unwraps says where it failed")]

mod access;
mod admin;
mod bad_input;
mod blocked;
mod certificates;
mod closed;
mod commands;
mod copies;
mod damaged_maps;
mod demo;
mod device;
mod docs;
mod drill;
mod driver;
mod expiry;
mod faults;
mod feature_maps;
mod files;
mod floors;
mod format;
mod full_disk;
mod fuzz;
mod growing;
mod growth;
mod headroom;
mod healing;
mod hosting;
mod inspect;
mod judged;
mod lan;
mod life;
mod locate;
mod merge;
mod methods;
mod operating;
mod oracle;
mod overlap;
mod own_app;
mod pages;
mod purge;
mod reads;
mod recovery;
mod regions;
mod release;
mod returning;
mod revisit;
mod revocation;
mod scenario;
mod split;
mod upgrade;
mod walk;
