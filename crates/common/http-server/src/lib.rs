//! The HTTP/1.1 server of the schema registry, the REST proxy, the console, SQL and the metrics endpoint.
//!
//! A service authenticates its own clients ([`Request::credentials`]). A listener without authentication binds only to
//! loopback unless the operator allows more, and accepts only local host names, which defeats DNS rebinding.
//!
//! Every listener limits its connections, the time that a client may take, and the memory of bodies: see [`ListenerLimits`].
//!
//! The server is `hyper` without a framework. `axum` needs `Send` handlers, and services keep their Kafka clients on
//! one thread. Services route with slice patterns over the decoded path, which a router such as `matchit` would
//! duplicate.

mod body;
mod connections;
mod limit_error;
mod listener;
mod memory;
mod request;
mod response;
mod server;
mod service;
mod stream;

pub use body::{Body, BodySender};
pub use connections::{BusyGuard, Connection, ListenerLimits};
pub use limit_error::LimitError;
pub use listener::{ListenError, Listener, ListenerOptions};
pub use memory::MemoryBudget;
pub use request::Request;
pub use response::{EVENT_STREAM_CONTENT_TYPE, Response, ResponseWithHeaders};
pub use server::{serve, serve_connection};
pub use service::Service;
pub use stream::Stream;

#[cfg(test)]
mod tests;
