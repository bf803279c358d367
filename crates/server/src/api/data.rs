//! The services of the package `v1`: what an account's keys and tokens call.

mod anchor;
mod batch_delete;
mod batch_update;
mod block;
mod build_map;
mod confinement;
mod erase;
mod feature_map;
mod host_anchor;
mod linked;
mod listing;
mod localize;
mod locate;
mod multiplex;
mod names;
mod quota;
mod reply;
mod resolve_record;
mod routing;
mod token;
mod upsert;
mod visibility;
mod watch;

pub use self::anchor::Anchors;
pub use self::localize::Localizations;
pub use self::locate::Locates;
pub use self::multiplex::Multiplexing;
pub use self::routing::Routing;
pub use self::token::Tokens;
pub(crate) use self::watch::Watches;
