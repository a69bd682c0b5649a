//! Opens the client listeners when the broker is ready.
//! A starting broker refuses connections, as Kafka does. Accepting and then closing them would be worse, because some
//! clients interpret that as a TLS mismatch and do not retry. The listeners open in two steps:
//! 1. The sockets start listening just before the heartbeat that can unfence the broker. This cannot wait longer,
//!    because the controller treats a refused connection to an unfenced broker as a sign that its process has exited.
//! 2. The listeners start accepting connections once the broker is unfenced.

use super::StartError;
use network::{Listener, ReservedSocket};
use tokio::sync::watch;

/// The listeners that are not open yet.
#[derive(Default)]
pub(super) struct PendingListeners {
    /// The listeners whose sockets are bound but not yet listening, as (name, address, socket).
    reserved_sockets: Vec<(String, String, ReservedSocket)>,
    accepting: watch::Sender<bool>,
}

impl PendingListeners {
    /// Adds a listener whose socket is bound but not yet listening.
    pub(super) fn add(&mut self, name: &str, listener: &Listener) -> Result<(), StartError> {
        let address = listener
            .local_addr()
            .map_or_else(|_| String::new(), |address| address.to_string());
        let opener = listener
            .listen_handle()
            .map_err(|source| bind_error(name, &address, source))?;
        self.reserved_sockets
            .push((name.to_owned(), address, opener));
        Ok(())
    }

    /// Returns a receiver whose value becomes true when the listeners may start accepting connections.
    pub(super) fn subscribe_to_accepting(&self) -> watch::Receiver<bool> {
        self.accepting.subscribe()
    }

    /// Starts listening. Does nothing on later calls.
    pub(super) fn listen(&mut self) -> Result<(), StartError> {
        let mut reserved = self.reserved_sockets.drain(..);
        reserved.try_for_each(|(name, address, opener)| {
            opener
                .listen()
                .map_err(|error| bind_error(&name, &address, error))
        })
    }

    /// Starts accepting connections, listening first if necessary.
    pub(super) fn start_accepting(&mut self) -> Result<(), StartError> {
        self.listen()?;
        self.accepting.send_replace(true);
        Ok(())
    }
}

fn bind_error(listener: &str, address: &str, source: std::io::Error) -> StartError {
    StartError::Bind {
        listener: listener.to_owned(),
        address: address.to_owned(),
        source,
    }
}
