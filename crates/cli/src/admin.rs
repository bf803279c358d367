//! The commands that administer a cluster: `cluster`, `node`, `zone`, `region`, `shard`,
//! `operator`, `scheduler`, `account`, `context` and `plan`.

pub(crate) mod account;
pub(crate) mod cert;
mod account_deletion;
mod alias_repair;
pub(crate) mod cluster;
mod compare;
pub(crate) mod contexts;
mod finalize;
mod findings;
mod node;
pub(crate) mod placement;
pub(crate) mod plan;
mod recover;
pub(crate) mod region;
pub(crate) mod shard;
mod issuer;
mod quota;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod variables;
