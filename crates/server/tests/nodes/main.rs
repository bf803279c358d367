//! Whole nodes in one process: real stores in temporary directories, real ports on loopback.

#![expect(clippy::unwrap_used, reason = "a test fails by a panic, helpers included")]

mod cluster;
mod access;
mod administrators;
mod alias_repair;
mod aliases;
mod backup;
mod belonging;
mod deadlines;
mod fencing;
mod finalize;
mod grants;
mod guards;
mod healing;
mod horizontal;
mod json;
mod hosting;
mod layouts;
mod anchors;
mod localize;
mod locate;
mod masks;
mod merging;
mod multiplex;
mod credentials;
mod oidc;
mod overload;
mod own;
mod permissions;
mod quotas;
mod radio;
mod readiness;
mod regions;
mod renewing;
mod reports;
mod scrub;
mod slow_disk;
mod splitting;
mod stalled_clients;
mod stock_clients;
mod switchover;
mod tokens;
mod taking_over;
mod tls;
mod watch;
