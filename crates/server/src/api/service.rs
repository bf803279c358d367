//! Implements a generated gRPC service trait from a table of its methods.
//!
//! `#[async_trait]` would do, but its methods have lifetime bounds, under which rustc does not share
//! its proofs: it would prove anew for each service that all of `Core` is `Sync`, which triples the
//! time of a `cargo check`. Here each future is boxed in a function without bounds.

/// A row ends with the method's name, its audience and its work, for `Door::call`; or with an async
/// function that takes the server and the request, and does everything.
macro_rules! service {
    (impl $service:ident for $server:ident $(where $stream:ident = $stream_type:ty)? {
        $($method:ident($request:ty) -> $response:ty = $($handler:expr),+;)+
    }) => {
        impl $service for $server {
            $(type $stream = $stream_type;)?

            $(fn $method<'server: 'future, 'future>(
                &'server self,
                request: tonic::Request<$request>,
            ) -> $crate::api::service::Reply<'future, $response> {
                fn boxed(
                    server: &$server,
                    request: tonic::Request<$request>,
                ) -> $crate::api::service::Reply<'_, $response> {
                    Box::pin(service!(@call server, request, $($handler),+))
                }
                boxed(self, request)
            })+
        }
    };
    (@call $server:ident, $request:ident, $name:expr, $audience:expr, $work:expr) => {
        $server.door.call($name, $audience, $request, $work)
    };
    (@call $server:ident, $request:ident, $handler:expr) => {
        $handler($server, $request)
    };
}

pub(super) use service;

/// What a method of a generated trait returns.
pub(super) type Reply<'a, T> =
    futures::future::BoxFuture<'a, Result<tonic::Response<T>, tonic::Status>>;
