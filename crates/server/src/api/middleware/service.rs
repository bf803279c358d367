//! Implements a generated gRPC service trait from a table of its methods.
//!
//! `#[async_trait]` would do, but its methods have lifetime bounds, under which rustc does not share
//! its proofs: it would prove anew for each service that all of `Core` is `Sync`, which triples the
//! time of a `cargo check`. Here each future is boxed in a function without bounds.

use super::audit_event::Fields;

/// What a request's type says about it. Its `service!` row implements this.
pub(crate) trait ServiceRequest {
    type Response;

    /// How many items it has, if it is a batch.
    fn items(&self) -> usize {
        1
    }

    /// What it is about, for the audit log.
    fn target(&self) -> Fields {
        Fields::new()
    }

    /// What its response says was created or revoked, for the audit log.
    fn created(_: &Self::Response) -> Fields {
        Fields::new()
    }
}

/// A row names the method's work, for `Door::call`; or, in `raw(…)`, an async function that takes the
/// server and the request, and does everything. Functions of [`ServiceRequest`] may follow. All else
/// about a method is in `auth::policy`.
macro_rules! service {
    (impl $service:ident for $server:ident $(where $stream:ident = $stream_type:ty)? {
        $($method:ident($request:ty) -> $response:ty = $($work:ident)::+ $(($($own:ident)::+))?
            $(, $key:ident = $value:expr)*;)+
    }) => {
        $(impl $crate::api::middleware::service::ServiceRequest for $request {
            type Response = $response;

            $(service!(@function $key $value);)*
        })+

        impl $service for $server {
            $(type $stream = $stream_type;)?

            $(fn $method<'server: 'future, 'future>(
                &'server self,
                request: tonic::Request<$request>,
            ) -> $crate::api::middleware::service::Reply<'future, $response> {
                fn boxed(
                    server: &$server,
                    request: tonic::Request<$request>,
                ) -> $crate::api::middleware::service::Reply<'_, $response> {
                    Box::pin(service!(@call server, request, $($work)::+ $(, $($own)::+)?))
                }
                boxed(self, request)
            })+
        }
    };
    (@call $server:ident, $request:ident, raw, $handler:expr) => {
        $handler($server, $request)
    };
    (@call $server:ident, $request:ident, $work:expr) => {
        $server.door.call($request, $work)
    };
    (@function items $items:expr) => {
        fn items(&self) -> usize {
            let items: fn(&Self) -> usize = $items;
            items(self)
        }
    };
    (@function target $target:expr) => {
        fn target(&self) -> $crate::api::middleware::audit_event::Fields {
            let target: fn(&Self) -> $crate::api::middleware::audit_event::Fields = $target;
            target(self)
        }
    };
    (@function created $created:expr) => {
        fn created(response: &Self::Response) -> $crate::api::middleware::audit_event::Fields {
            let created: fn(&Self::Response) -> $crate::api::middleware::audit_event::Fields = $created;
            created(response)
        }
    };
}

pub(crate) use service;

/// What a method of a generated trait returns.
pub(crate) type Reply<'a, T> =
    futures::future::BoxFuture<'a, Result<tonic::Response<T>, tonic::Status>>;
