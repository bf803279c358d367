//! The services of the package `admin.v1`, and changes of the catalog.

mod account;
mod account_deletion;
mod alias_repair;
mod backup;
pub(crate) mod catalog;
mod cluster;
mod debug;
mod decommission;
pub(crate) mod finalize;
mod findings;
mod issuer;
mod placement;
mod presplit;
mod quota;
mod recovery;
mod region;

pub use self::account::Accounts;
pub use self::backup::Backups;
pub use self::cluster::Cluster;
pub use self::debug::Debugging;
pub use self::finalize::require_finalized;
pub use self::placement::Placement;
pub use self::region::Regions;
