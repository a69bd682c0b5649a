//! Connection limits and timeouts for HTTP and Postgres protocol listeners.
//!
//! A connection is *busy* while the server is handling a request or session on it, and *idle* otherwise. The limits
//! apply to busy connections only. A few more connections than the limit may be open, so that a client over the limit
//! gets an error response instead of a timeout. If even more connections arrive, the oldest idle one is closed, so idle
//! connections cannot lock other clients out.

use crate::limit_error::LimitError;
use crate::memory::MemoryBudget;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// How often deadlines are checked. One sweep over all connections is cheaper than a timer for each request.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a new connection may take for its TLS handshake and its first request header or login.
pub(crate) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may be idle between requests.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may leave a response unread.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// How many connections may be open in addition to each connection limit. The spare connections let the server send an
/// error response to clients that exceed the limit.
pub(crate) const OVER_LIMIT_CONNECTION_SLACK: usize = 32;

/// The limits of a listener.
#[derive(Clone, Debug)]
pub struct ListenerLimits {
    /// The maximum number of connections on which a request or session is being handled. Idle connections do not count.
    pub connections: usize,
    /// The maximum number of connections from one IP address on which a request or session is being handled.
    pub max_connections_per_address: usize,
    /// The memory for request and response bodies. Listeners of one process should share it.
    pub memory: Arc<MemoryBudget>,
}

impl Default for ListenerLimits {
    fn default() -> ListenerLimits {
        let half_of_memory =
            usize::try_from(telemetry::memory_limit_bytes() / 2).unwrap_or(usize::MAX);
        let memory = MemoryBudget::new(half_of_memory.min(512 << 20));
        ListenerLimits {
            connections: 1024,
            max_connections_per_address: 256,
            memory,
        }
    }
}

/// The open connections of a listener.
pub(crate) struct OpenConnections {
    limits: ListenerLimits,
    open: RefCell<Vec<(AbortHandle, Connection)>>,
}

/// The state of one connection, shared by its task and its listener.
#[derive(Clone)]
pub struct Connection(Rc<ConnectionState>);

struct ConnectionState {
    address: IpAddr,
    listener: Weak<OpenConnections>,
    /// The number of requests or sessions in progress on this connection. Each holds a [`BusyGuard`].
    requests: Cell<usize>,
    /// Whether the server is waiting for the request body of an unauthenticated client.
    is_awaiting_body: Arc<AtomicBool>,
    /// The time at which the connection will be closed if it is still idle.
    idle_deadline: Cell<Instant>,
    /// The time since which writes to the socket have been blocked, or `None` if they are not blocked.
    write_blocked_since: Cell<Option<Instant>>,
}

/// Marks a connection as in use until this guard is dropped.
pub struct BusyGuard(Connection);

impl Drop for BusyGuard {
    fn drop(&mut self) {
        let state = &self.0.0;
        state.requests.set(state.requests.get() - 1);
        state.idle_deadline.set(Instant::now() + IDLE_TIMEOUT);
    }
}

impl Connection {
    pub(crate) fn new(address: IpAddr, listener: Weak<OpenConnections>) -> Connection {
        Connection(Rc::new(ConnectionState {
            address,
            listener,
            requests: Cell::new(0),
            is_awaiting_body: Arc::default(),
            idle_deadline: Cell::new(Instant::now() + FIRST_REQUEST_TIMEOUT),
            write_blocked_since: Cell::new(None),
        }))
    }

    /// Returns the client's IP address.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.0.address
    }

    /// Returns the address under which this client's connections are counted for limits: the /64 network for IPv6, or
    /// the client's own address for IPv4.
    pub(crate) fn address_for_limits(&self) -> IpAddr {
        address_group(self.0.address)
    }

    /// Marks the connection as in use for the duration of one request or session.
    ///
    /// # Errors
    ///
    /// Returns 429 if too many connections from the client's address are in use, and 503 if too many are in use on the
    /// whole listener.
    pub fn mark_busy(&self) -> Result<BusyGuard, LimitError> {
        if let Some(listener) = self.0.listener.upgrade() {
            listener.check_busy_limits(self.address_for_limits())?;
        }
        self.0.requests.set(self.0.requests.get() + 1);
        Ok(BusyGuard(self.clone()))
    }

    /// Returns the flag that a request sets while it waits for the body of an unauthenticated client. During that wait,
    /// the connection counts as idle even though it has a request in progress.
    pub(crate) fn awaiting_body_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.0.is_awaiting_body)
    }

    /// Records whether the latest write to the socket was blocked.
    pub(crate) fn record_write(&self, is_blocked: bool) {
        match (is_blocked, self.0.write_blocked_since.get()) {
            (true, None) => self.0.write_blocked_since.set(Some(Instant::now())),
            // A blocked write has resumed, so restart the idle timeout. The connection may already count as idle while
            // the end of a large response is being written, and it must not be closed while the client is still
            // reading.
            (false, Some(_)) => {
                self.0.write_blocked_since.set(None);
                self.0.idle_deadline.set(Instant::now() + IDLE_TIMEOUT);
            }
            _ => {}
        }
    }

    fn is_busy(&self) -> bool {
        self.0.requests.get() > 0 && !self.0.is_awaiting_body.load(Ordering::Relaxed)
    }

    fn has_timed_out(&self, now: Instant) -> bool {
        let is_stalled = self
            .0
            .write_blocked_since
            .get()
            .is_some_and(|since| now >= since + WRITE_TIMEOUT);
        is_stalled || (self.0.requests.get() == 0 && now >= self.0.idle_deadline.get())
    }
}

/// Returns the address that per-client limits apply to. For a non-loopback IPv6 address this is its /64 network,
/// because one host usually controls a whole /64. Any other address is returned unchanged.
pub(crate) fn address_group(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(address) if !address.is_loopback() => {
            IpAddr::V6((address.to_bits() >> 64 << 64).into())
        }
        address => address,
    }
}

impl OpenConnections {
    pub(crate) fn new(limits: ListenerLimits) -> Rc<OpenConnections> {
        Rc::new(OpenConnections {
            limits,
            open: RefCell::default(),
        })
    }

    /// Makes room for a new connection from `address`, closing an idle connection if necessary. Returns false if there
    /// is no room and every connection that could be closed is in use.
    pub(crate) fn try_free_slot(&self, address: IpAddr) -> bool {
        self.open
            .borrow_mut()
            .retain(|(task, _)| !task.is_finished());

        let from_address = self.count(|other| other.address_for_limits() == address);
        if from_address >= self.limits.max_connections_per_address + OVER_LIMIT_CONNECTION_SLACK {
            return self.evict_idle(Some(address));
        }

        let total = self.open.borrow().len();
        if total >= self.limits.connections + OVER_LIMIT_CONNECTION_SLACK {
            return self.evict_idle(None);
        }

        true
    }

    pub(crate) fn add(&self, task: AbortHandle, connection: Connection) {
        self.open.borrow_mut().push((task, connection));
    }

    /// Closes the oldest idle connection from `address`. If `address` is `None`, uses the address that has the most
    /// idle connections. Returns false if there is no idle connection to close.
    pub(crate) fn evict_idle(&self, address: Option<IpAddr>) -> bool {
        let Some(address) = address.or_else(|| self.address_with_most_idle()) else {
            return false;
        };

        let mut open = self.open.borrow_mut();
        let oldest = open.iter().position(|(_, connection)| {
            !connection.is_busy() && connection.address_for_limits() == address
        });
        let Some(index) = oldest else {
            return false;
        };

        let (task, _connection) = open.remove(index);
        task.abort();
        true
    }

    fn address_with_most_idle(&self) -> Option<IpAddr> {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for (_, connection) in self.open.borrow().iter() {
            if !connection.is_busy() {
                *counts.entry(connection.address_for_limits()).or_default() += 1;
            }
        }

        counts
            .into_iter()
            .max_by_key(|(_, count)| *count)
            .map(|(address, _)| address)
    }

    fn count(&self, filter: impl Fn(&Connection) -> bool) -> usize {
        self.open
            .borrow()
            .iter()
            .filter(|(_, connection)| filter(connection))
            .count()
    }

    /// Checks that one more connection from `address` may become busy, within the limits per address and in total.
    fn check_busy_limits(&self, address: IpAddr) -> Result<(), LimitError> {
        let ListenerLimits {
            connections,
            max_connections_per_address,
            ..
        } = self.limits;

        // With so few connections neither limit can be exceeded, which saves counting the busy ones.
        if self.open.borrow().len() <= connections.min(max_connections_per_address) {
            return Ok(());
        }

        let busy_from_address =
            self.count(|other| other.is_busy() && other.address_for_limits() == address);
        if busy_from_address >= max_connections_per_address {
            let message = format!(
                "{address} already has {max_connections_per_address} active connections; close some and retry"
            );
            return Err(LimitError::new(429, message));
        }

        if self.count(Connection::is_busy) >= connections {
            return Err(LimitError::new(
                503,
                format!("the server already has {connections} active connections; retry later"),
            ));
        }

        Ok(())
    }

    /// Periodically closes the connections that have been idle or blocked on a write for too long. Never returns.
    pub(crate) async fn enforce_deadlines(self: Rc<Self>) {
        loop {
            tokio::time::sleep(DEADLINE_CHECK_INTERVAL).await;
            let now = Instant::now();
            self.open.borrow_mut().retain(|(task, connection)| {
                let has_timed_out = connection.has_timed_out(now);
                if has_timed_out {
                    task.abort();
                }
                !has_timed_out && !task.is_finished()
            });
        }
    }
}
