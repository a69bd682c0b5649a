//! Options of a listener and its connections: the name, limits, and state shared with other listeners.

use crate::quotas::{ConnectionQuotas, ListenerRole};
use crate::request_memory::RequestMemory;
use crate::response_memory::ResponseMemory;
use crate::service::{ConnectionObserver, NoObserver};
use std::sync::Arc;
use tls::TlsServer;
use tokio::time::Duration;

/// Kafka's default of `socket.request.max.bytes`.
const REQUEST_BYTES_MAX: usize = 100 * 1024 * 1024;

/// Configuration of a listener and its connections.
#[derive(Clone)]
pub struct ListenerOptions {
    /// The listener's name.
    pub name: Arc<str>,
    /// The TLS configuration, if enabled.
    pub tls: Option<Arc<TlsServer>>,
    /// `socket.listen.backlog.size`.
    pub backlog: i32,
    /// `socket.request.max.bytes`: a larger frame closes its connection before anything is allocated for it.
    pub request_bytes_max: usize,
    /// `queued.max.request.bytes`: the request memory for all connections, shared by the listeners of a node.
    pub request_memory: Arc<RequestMemory>,
    /// `connections.max.idle.ms`. `None` disables the timeout.
    pub idle_max: Option<Duration>,
    /// Maximum number of unsent responses per connection. Reading pauses at this limit.
    pub max_pipelined_responses: usize,
    /// Maximum size of one connection's ready responses, in bytes. Reading pauses at this limit.
    pub max_response_bytes: usize,
    /// The memory for the ready responses of all connections, shared by the listeners of a node.
    pub response_memory: Arc<ResponseMemory>,
    /// `socket.receive.buffer.bytes`. `None` (-1 in the config) lets the kernel size the buffer automatically, which is
    /// twice as fast as a fixed size.
    pub receive_buffer_bytes: Option<usize>,
    /// `socket.send.buffer.bytes`; `None` (-1) lets the kernel tune it.
    pub send_buffer_bytes: Option<usize>,
    /// Connection counts and limits, shared by the listeners of a node.
    pub quotas: Arc<ConnectionQuotas>,
    /// The listener's role, which determines its connection limits.
    pub role: ListenerRole,
    /// The number of the process's file descriptors that log segments may use, and that connections must leave free.
    pub segment_descriptors: usize,
    /// Receives connection events for metrics.
    pub observer: Arc<dyn ConnectionObserver>,
}

impl ListenerOptions {
    /// Creates options with Kafka's defaults and the given listener name.
    #[must_use]
    pub fn new(name: &str, quotas: Arc<ConnectionQuotas>) -> Self {
        Self {
            name: Arc::from(name),
            tls: None,
            backlog: 50,
            request_bytes_max: REQUEST_BYTES_MAX,
            request_memory: RequestMemory::new(2 * REQUEST_BYTES_MAX),
            idle_max: Some(Duration::from_secs(600)),
            max_pipelined_responses: 256,
            max_response_bytes: 1024 * 1024,
            response_memory: ResponseMemory::new(2 * REQUEST_BYTES_MAX),
            receive_buffer_bytes: None,
            send_buffer_bytes: None,
            quotas,
            role: ListenerRole::Client,
            segment_descriptors: 0,
            observer: Arc::new(NoObserver),
        }
    }
}
