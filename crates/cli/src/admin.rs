//! The commands that administer a cluster: `cluster`, `node`, `zone`, `region`, `shard`,
//! `operator`, `scheduler`, `account` and `plan`.

pub(crate) mod account;
pub(crate) mod cluster;
mod compare;
mod node;
pub(crate) mod placement;
pub(crate) mod plan;
pub(crate) mod region;
pub(crate) mod shard;
mod issuer;
pub(crate) mod token;
