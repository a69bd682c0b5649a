//! Connects a session, which runs on its user's threads, to its client, whose socket belongs to the service's thread.

use http_server::ConnectionStream;
use parking_lot::Mutex;
use sql_planner::Interrupt;
use std::io;
use tokio::io::DuplexStream;
use tokio::sync::Notify;

/// The capacity of the pipe between a session and its socket, in bytes for each direction.
pub(super) const PIPE_BYTES: usize = 64 << 10;

/// Runs `session`, and copies bytes between `socket` and the session's `pipe`. Drops `session` if the client
/// disconnects.
pub(super) async fn relay(
    socket: ConnectionStream,
    pipe: DuplexStream,
    session: impl Future<Output = io::Result<()>>,
) -> io::Result<()> {
    let (mut from_client, mut to_client) = tokio::io::split(socket);
    let (mut from_session, mut to_session) = tokio::io::split(pipe);

    let receive = async {
        match tokio::io::copy(&mut from_client, &mut to_session).await {
            // The session has ended, but its last output may not have been sent.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::future::pending().await,
            copied => copied.map(drop),
        }
    };
    let send = tokio::io::copy(&mut from_session, &mut to_client);
    let serve = async {
        let (served, _) = tokio::try_join!(async { Ok(session.await) }, send)?;
        served
    };

    tokio::select! {
        received = receive => received,
        served = serve => served,
    }
}

/// Passes the cancel requests for one session to its running statement.
#[derive(Default)]
pub(super) struct Cancellation {
    /// Wakes a statement that is waiting.
    pub(super) requested: Notify,
    /// Stops a statement that is computing.
    interrupt: Mutex<Interrupt>,
}

impl Cancellation {
    /// Returns the interrupt for a new statement, which earlier requests do not affect.
    pub(super) fn start_statement(&self) -> Interrupt {
        let interrupt = Interrupt::default();
        *self.interrupt.lock() = interrupt.clone();

        interrupt
    }

    /// Cancels the running statement, if there is one.
    pub(super) fn request(&self) {
        let interrupt = self.interrupt.lock();

        interrupt.raise();
        self.requested.notify_waiters();
    }
}
