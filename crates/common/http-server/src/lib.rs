//! The HTTP/1.1 server used by the schema registry, the REST proxy, the console, SQL and the metrics endpoint.
//!
//! Each service authenticates its own clients ([`Request::credentials`]). A listener without authentication binds only
//! to loopback unless the operator allows remote access. It also accepts only local host names, which prevents DNS
//! rebinding attacks.
//!
//! Every listener limits the number of connections, how long it waits for a client, and the memory used for request and
//! response bodies. See [`ListenerLimits`].
//!
//! A service is an [`axum::Router`], which [`serve`] runs on the calling thread. Its handlers read request bodies
//! through the [`Request`] extractor, which enforces the limits. axum's own body extractors see an empty body.

mod body;
mod connections;
mod limit_error;
mod listener;
mod memory;
mod path;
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
pub use path::{normalize_path, route_by};
pub use request::Request;
pub use response::{EVENT_STREAM_CONTENT_TYPE, Response};
pub use server::{FORWARDED_FOR_HEADER, serve, serve_connection};
pub use service::RunningService;
pub use stream::ConnectionStream;

#[cfg(test)]
mod tests;
