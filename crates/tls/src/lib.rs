//! Certificates, and the TLS connections of nodes and clients.

#[cfg(feature = "generate")]
pub mod generate;
