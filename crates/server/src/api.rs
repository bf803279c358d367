//! The gRPC services: one method, one straight path.
//!
//! Every call passes `middleware`, and then its method in `data` or `admin`. `data` may use `admin`, and
//! both may use `middleware`.

mod data;
mod admin;
pub(crate) mod middleware;

pub use self::admin::{
    Accounts, Backups, Cluster, Debugging, Placement, Regions, require_finalized,
};
pub(crate) use self::data::Watches;
pub use self::data::{Anchors, Localizations, Locates, Multiplexing, Routing, Tokens};
pub use self::middleware::auth_layer::RemoteAddress;
pub use self::middleware::{Call, Door};
