//! What every call passes before and after its method, in this order:
//!
//! 1. `connect` turns a JSON request into gRPC, and `status_layer` starts its deadline.
//! 2. `auth_layer` checks the cluster's id (`cluster_check`) and has the call authorized.
//! 3. `authorize`: a fenced node (`salvage`), the credential (`failed_auth`), the rates, the method's rule.
//! 4. `request_budget` counts the request's bytes while it is read.
//! 5. `door` admits the call (`admit`), runs the method of its `service` row, and notes it in `call_stats`
//!    and the audit log (`audit_*`).
//! 6. `response_guard` counts the response until it is read, and ends a stream with its credential.

mod admit;
pub(crate) mod audit_delete;
pub(crate) mod audit_event;
pub(crate) mod audit_target;
pub(crate) mod auth_layer;
pub(crate) mod authorize;
pub(crate) mod call_stats;
mod cluster_check;
pub(crate) mod connect;
mod door;
mod failed_auth;
mod grpc;
mod request_budget;
mod response_guard;
pub(crate) mod response_limit;
pub(crate) mod salvage;
pub(crate) mod service;
pub(crate) mod status_layer;

pub use self::door::{Call, Door};
pub(crate) use self::door::{CallOptions, authorization_of, count_failure};
