//! The Rust SDK: routing cache, retries, session tokens.
//!
//! [`Client`] talks to the anchors of one account, [`AdminClient`] to the operators' services. Both
//! are cheap to clone and meant to be shared by all tasks of a process: they keep a few HTTP/2
//! connections, whatever the number of callers.
//!
//! * Writes go straight to the shard's leader, reads to a replica that can serve them. Routes are
//!   learnt at the start and corrected by replies; a wrong one costs a hop, never a wrong answer,
//!   because nodes forward.
//! * Small calls to a node share one stream, which costs both sides much less than a stream each.
//! * A call is retried until its deadline whenever that is safe: reads always, writes under one
//!   request id, so that they have one effect. What no retry can mend is returned at once.
//! * Feature maps and large batches get through slow links: a transfer that makes progress is not
//!   timed out (see [`ClientConfig::transfer_time_max`]).
//! * A client follows its account through a switchover or failover between regions, and keeps to
//!   the region of a pinned account once a node has named it.
//! * [`Client::host`] makes an anchor from the tracked frames that a [`Capture`] picks, and a [`Resolver`]
//!   finds it again.
//! * With the feature `device`, a `Device` does both by itself: offline, and without sending images.
//! * A [`Watch`] follows the changes of anchors, and resumes by itself when its node fails.
//! * A [`ClientError`] says by a stable [`Reason`] what happened, and of a write whether it may have
//!   been done.
//!
//! The cluster must be finalized at release 0.8.0 or later. [`Client::has_format`] tells whether it has
//! the features of a later release.
//!
//! ```no_run
//! use anchorhold_client::{Client, ClientConfig, v1};
//!
//! # async fn example() -> Result<(), anchorhold_client::ClientError> {
//! let client = Client::connect(ClientConfig {
//!     endpoints: vec!["127.0.0.1:6480".into(), "127.0.0.1:6490".into()],
//!     api_key: "ahk_k1_...".into(),
//!     ..ClientConfig::default()
//! })
//! .await?;
//!
//! let created = client
//!     .create_anchor(v1::Anchor {
//!         pose: Some(v1::Pose::on_earth(52.5163, 13.3777, 80.0)),
//!         tags: vec!["landmark".into()],
//!         ..v1::Anchor::default()
//!     })
//!     .await?;
//! let id = created.anchor.unwrap_or_default().id;
//!
//! // Reads of a session see its own writes, on any replica.
//! let session = client.session();
//! session.delete_anchor(id.as_str()).await?;
//!
//! for near in client.locate(v1::NearPoint::on_earth(52.5, 13.4, 80.0, 10)).await?.anchors {
//!     println!("{:.1} m", near.distance_m.unwrap_or_default());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Not here: what the messages mean (`proto`), placement of anchors (`model`).

mod admin;
mod capture;
mod channel;
mod client;
mod cluster;
mod codec;
mod config;
mod connection;
mod count;
mod redial;
#[cfg(feature = "device")]
mod device;
mod download;
mod error;
mod escape;
mod frame;
pub mod geojson;
mod hosting;
mod link;
mod method;
mod multiplex;
mod pages;
mod patience;
mod preference;
mod request_ids;
mod resolver;
mod retry;
mod routes;
mod session;
mod transfer;
mod transport;
mod upload;
mod watch;

pub use admin::AdminClient;
pub use capture::{Capture, CaptureHint};
pub use client::Client;
pub use config::{ClientConfig, RetryConfig};
#[cfg(feature = "device")]
pub use device::{
    BuiltMap, Device, DeviceConfig, DeviceMode, Downloaded, FolderStore, MapState, Store,
    session_file,
};
pub use error::ClientError;
pub use escape::{escape_controls, is_display_control};
pub use frame::{Axes, ScreenOrientation, shrink_frame};
pub use hosting::{Hosted, link};
pub use pages::AnchorPages;
pub use resolver::{Resolver, ResolverHint};
pub use watch::Watch;

pub use anchorhold_proto::convert::alias_ref;
pub use anchorhold_proto::upright::tilt_warning;
pub use anchorhold_proto::{Reason, admin_v1, v1};

#[cfg(test)]
mod tests;
