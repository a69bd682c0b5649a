//! Opens TCP connections. All addresses of a host are tried in overlapping attempts, as in RFC 8305, so a dead address
//! costs at most [`NEXT_ADDRESS_DELAY`].

use crate::name_cache::{MAX_ADDRESSES, NameCache};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Duration, Instant};

/// How long an attempt runs alone before the next address is tried as well.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// The interval at which new attempts start while earlier ones get no response. The kernel retransmits at growing
/// intervals, so with a long timeout it would notice late that the host is back, and never that it has a new address.
const REDIAL_INTERVAL: Duration = Duration::from_secs(2);

/// The settings of a new connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DialOptions {
    /// How long connecting may take, excluding the name lookup.
    pub(crate) timeout: Duration,
    pub(crate) send_buffer_bytes: Option<usize>,
    pub(crate) receive_buffer_bytes: Option<usize>,
}

impl DialOptions {
    /// Returns options with which the kernel sizes the socket buffers.
    pub(crate) fn with_timeout(timeout: Duration) -> DialOptions {
        DialOptions {
            timeout,
            send_buffer_bytes: None,
            receive_buffer_bytes: None,
        }
    }
}

type Attempt = (
    SocketAddr,
    Pin<Box<dyn Future<Output = io::Result<TcpStream>> + Send>>,
);

/// Splits `host:port`.
pub(crate) fn split_address(address: &str) -> io::Result<(&str, u16)> {
    let parts = address
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parts.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "expected HOST:PORT"))
}

/// Connects to the first address of `host` that accepts.
///
/// The error is `ConnectionRefused` only if an address refused and all others failed too. If any address does not
/// respond, the error is `TimedOut`, because the server may still be running there.
pub(crate) async fn dial(
    names: &Arc<NameCache>,
    (host, port): (&str, u16),
    options: DialOptions,
) -> io::Result<TcpStream> {
    let mut attempts = Attempts {
        untried: names.resolve(host).await?.into(),
        running: VecDeque::new(),
        refused_error: None,
    };
    let address_count = u32::try_from(attempts.untried.len()).unwrap_or(u32::MAX);
    // With a short timeout, the attempts start closer together so that every address is tried.
    let address_delay = NEXT_ADDRESS_DELAY.min(options.timeout / address_count);
    let deadline = Instant::now() + options.timeout;

    let mut redial_at = Instant::now() + REDIAL_INTERVAL;

    loop {
        attempts.start_next(port, options);

        let next_attempt_at = if attempts.untried.is_empty() {
            redial_at
        } else {
            Instant::now() + address_delay
        };
        let wake_at = next_attempt_at.min(deadline);
        let finished =
            tokio::time::timeout_at(wake_at, first_finished(&mut attempts.running)).await;

        match finished {
            Ok((address, Ok(stream))) => {
                names.record_outcome(host, address.ip(), true);
                return Ok(stream);
            }
            Ok((address, Err(error))) => attempts.on_failure(address, error)?,
            Err(_) if next_attempt_at >= deadline => {
                let message = format!("timed out after {} ms", options.timeout.as_millis());
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            // No address has responded yet. Start over, in case the host is back or has a new address.
            Err(_) if attempts.untried.is_empty() => {
                attempts.untried = names.resolve(host).await?.into();
                redial_at = Instant::now() + REDIAL_INTERVAL;
            }
            Err(_) => {}
        }
    }
}

/// The connection attempts to the addresses of one host.
struct Attempts {
    untried: VecDeque<SocketAddr>,
    running: VecDeque<Attempt>,
    /// The error of the last address that refused the connection.
    refused_error: Option<io::Error>,
}

impl Attempts {
    /// Starts an attempt to the next untried address, if any. Abandons the oldest attempt if there are too many.
    fn start_next(&mut self, port: u16, options: DialOptions) {
        let Some(mut address) = self.untried.pop_front() else {
            return;
        };
        address.set_port(port);

        if self.running.len() == MAX_ADDRESSES {
            self.running.pop_front();
        }
        self.running
            .push_back((address, Box::pin(connect(address, options))));
    }

    /// Ends the attempts to `address`. Fails if no other address is left, with an earlier refusal if there was one.
    fn on_failure(&mut self, address: SocketAddr, error: io::Error) -> io::Result<()> {
        self.running.retain(|(other, _)| *other != address);
        if self.running.is_empty() && self.untried.is_empty() {
            return Err(self.refused_error.take().unwrap_or(error));
        }

        if error.kind() == io::ErrorKind::ConnectionRefused {
            self.refused_error = Some(error);
        }
        Ok(())
    }
}

/// Waits until an attempt finishes. The caller must remove that attempt before it waits again.
async fn first_finished(attempts: &mut VecDeque<Attempt>) -> (SocketAddr, io::Result<TcpStream>) {
    std::future::poll_fn(|cx| {
        for (address, attempt) in &mut *attempts {
            if let Poll::Ready(result) = attempt.as_mut().poll(cx) {
                return Poll::Ready((*address, result));
            }
        }
        Poll::Pending
    })
    .await
}

async fn connect(address: SocketAddr, options: DialOptions) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;

    // Set the buffer sizes before connecting, because the handshake fixes the TCP window scale.
    if let Some(bytes) = options.send_buffer_bytes {
        socket2::SockRef::from(&socket).set_send_buffer_size(bytes)?;
    }
    if let Some(bytes) = options.receive_buffer_bytes {
        socket2::SockRef::from(&socket).set_recv_buffer_size(bytes)?;
    }

    socket.set_nodelay(true)?;
    socket.connect(address).await
}

#[cfg(test)]
mod tests;
