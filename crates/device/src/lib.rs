//! Builds landmark maps and resolves frames in them. A node and a device run this same code.
//!
//! Both use [`frame`], [`ranking`], [`search`], [`evidence`], [`links`] and [`build`]. A device also has a [`Cache`] of anchors and maps,
//! which answers `Localize` as a node would, and a [`Download`] says which calls fill and check it. An [`Engine`]
//! joins the two, and says which calls keep the cache in the app's store. The SDKs make those calls.
//!
//! Invariants: no network, clock or threads. Equal input gives an equal result.
//!
//! Not here: the algorithms (`localization`, `mapping`), the C ABI (`device-ffi`), a node's thread pool and
//! ALIKED (`server`).

pub mod convert;
pub mod frame;
pub mod jpeg;
pub mod search;
pub mod ranking;
pub mod evidence;
pub mod links;
pub mod build;
pub mod aliked_part;
mod cache;
mod map_state;
mod download;
mod localize;
mod store;
mod engine;

pub use anchorhold_model::Timestamp;
pub use cache::{Cache, INDEX_KEY, KEY_PREFIX, MAP_BYTES_MAX, MAX_AGE_MS_DEFAULT};
pub use download::{Call, Download, Downloaded, Reply};
pub use engine::{Engine, EngineConfig, EngineStatus};
pub use localize::Fallback;
pub use map_state::MapState;
pub use store::{StoreCall, StoreReply};
