//! The former paths of public modules, kept so that code outside this crate compiles unchanged.
//!
//! Code inside the crate does not import from here.

pub use crate::log::fence;

/// The former path of [`crate::health`].
pub mod fitness {
    pub use crate::health::{FitnessReport, Trouble};
}

/// The former path of [`crate::transport`].
pub mod link {
    pub use crate::service::PeerEndpoint;
    pub use crate::transport::MESSAGE_BYTES_MAX;

    /// The former path of [`crate::service`].
    pub mod endpoint {
        pub use crate::service::PeerEndpoint;
    }
}
