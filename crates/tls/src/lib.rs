//! Certificates, and the TLS connections of nodes and clients.
