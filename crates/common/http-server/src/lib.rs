//! The HTTP/1.1 server used by the schema registry, the REST proxy, the console, SQL and the metrics endpoint.
//!
//! Each service authenticates its own clients ([`Request::credentials`]). A listener without authentication binds only
//! to loopback unless the operator allows remote access. It also accepts only local host names, which prevents DNS
//! rebinding attacks.
//!
//! Every listener limits the number of connections, how long it waits for a client, and the memory used for request and
//! response bodies. See [`ListenerLimits`].
//!
//! The server uses `hyper` directly. `axum` is unsuitable because it requires `Send` handlers, while services keep
//! their Kafka clients on one thread. A router such as `matchit` is unnecessary because services route requests by
//! matching slice patterns against the decoded path.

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
pub use server::{FORWARDED_FOR_HEADER, serve, serve_connection};
pub use service::RunningService;
pub use stream::ConnectionStream;

#[cfg(test)]
mod tests;
