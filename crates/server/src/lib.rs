//! The node: configuration, gRPC services, index upkeep.
//!
//! A write flows: gRPC service ([`api`]) -> [`auth`] -> [`routes`](crate::core::routes) ->
//! [`shard::dispatch`] -> propose on the leader ([`shard`]) -> reply. A query flows: service ->
//! authorize -> covering and shards ([`coordinator`]) -> forward -> [`index`] and records (serve)
//! -> merge -> reply. Each is one straight path with one room per step.
//!
//! [`Node::build`] makes the binary's node and the simulated one alike: what differs are the
//! [`NodeSeams`].
//!
//! Not here: agreeing on commands (`consensus`), what they mean (`model`), search within a shard
//! (`localization`).

pub mod node;
pub mod api;
pub mod maintenance;
pub mod scheduler;
pub mod coordinator;
pub mod shard;
pub mod core;
mod localizer;
pub mod limits;
pub mod index;
mod audit;
mod token;
mod watch;

pub mod auth;
pub mod config;
pub mod data_format;
pub mod deadline;
pub mod error;
mod migrate;
pub mod protocol;
pub mod report;
pub mod seams;
pub mod telemetry;

#[cfg(test)]
mod release_tests;

pub use api::middleware::connect::takes_gzip;
pub use config::{
    AdminKey, ConfigError, DiskConfig, Limits, LogFormat, NamedAdminKey, NodeConfig,
    PlacementSettings, TlsConfig, TlsMode,
};
pub use error::NodeError;
pub use node::listen::{Connection, Listen, Listening};
pub use node::{Addresses, Node, NodeSeams};
pub use seams::Stores;

/// The version of this binary.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
