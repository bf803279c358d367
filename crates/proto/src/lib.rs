//! Generated gRPC types and their checked conversions.
//!
//! Bytes from the wire are input: every conversion into a model type is fallible and names the
//! field at fault; nothing here panics on any message. Conversions the other way are total.
//!
//! * [`v1`], [`admin_v1`], [`peer_v1`]: generated from the `.proto` files at the top of the
//!   workspace, which are the reference of the API.
//! * [`limits`]: its bounds. [`Reason`]: its errors. [`Failure`]: errors on their way to the wire.
//! * [`advice`]: what a client should do about an error.
//! * [`etag`], [`PageToken`], [`SessionToken`], [`ResumeToken`], [`Credential`]: its opaque values.
//! * [`convert`]: messages to and from model types.
//!
//! Not here: services (`server`), retries and routing (`client`), the content of peer messages
//! (`consensus`).

#[cfg(feature = "status")]
pub mod advice;
#[cfg(feature = "services")]
mod codec;
pub mod convert;
#[cfg(feature = "status")]
pub mod credential;
pub mod etag;
#[cfg(feature = "status")]
pub mod failure;
pub mod field;
pub mod floor;
#[cfg(feature = "json")]
mod json;
pub mod limits;
pub mod page_token;
pub mod query;
mod range_map;
pub mod reason;
mod resume_token;
#[cfg(feature = "services")]
mod send_gate;
pub mod session_token;
mod shorthand;
pub mod text;
pub mod upright;

#[cfg(feature = "status")]
pub use credential::Credential;
#[cfg(feature = "status")]
pub use failure::{Failure, ReceivedFailure, reason_of};
pub use field::FieldError;
pub use page_token::{PageToken, QueryHash};
pub use range_map::RangeMap;
pub use reason::{NextMove, Reason};
pub use resume_token::{ExpiryCursor, ResumeToken, WatchPosition};
#[cfg(feature = "services")]
pub use send_gate::{Gated, SendGate};
pub use session_token::{Demand, Moment, SessionToken};

pub use generated::anchorhold::admin::v1 as admin_v1;
pub use generated::anchorhold::peer::v1 as peer_v1;
pub use generated::anchorhold::v1;

/// Generated code, nested as the packages are because it refers to itself by relative paths.
mod generated {
    #![allow(
        clippy::all,
        clippy::pedantic,
        clippy::allow_attributes_without_reason,
        missing_docs,
        unreachable_pub,
        reason = "generated"
    )]

    pub mod anchorhold {
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/anchorhold.v1.rs"));
        }
        pub mod admin {
            pub mod v1 {
                include!(concat!(env!("OUT_DIR"), "/anchorhold.admin.v1.rs"));
            }
        }
        pub mod peer {
            pub mod v1 {
                include!(concat!(env!("OUT_DIR"), "/anchorhold.peer.v1.rs"));
            }
        }
    }
}

/// Every `.proto` file of this crate, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
