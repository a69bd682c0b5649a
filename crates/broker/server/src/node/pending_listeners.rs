//! Opens the client listeners when the broker is ready.
//! A starting broker refuses connections, as Kafka does. Accepting and then closing them would be worse, because some
//! clients interpret that as a TLS mismatch and do not retry. The listeners open in two steps:
//! 1. The sockets start listening just before the heartbeat that can unfence the broker. This cannot wait longer,
//!    because the controller treats a refused connection to an unfenced broker as a sign that its process has exited.
//! 2. The listeners start accepting connections once the broker is unfenced.

use crate::node::start_error::StartError;
use network::{Listener, ReservedSocket};
use tokio::sync::watch;

/// The listeners that are not open yet.
#[derive(Default)]
pub(super) struct PendingListeners {
    /// The listeners whose sockets are bound but not yet listening.
    reserved: Vec<ReservedListener>,
    accepting: watch::Sender<bool>,
}

struct ReservedListener {
    name: String,
    address: String,
    socket: ReservedSocket,
}

impl PendingListeners {
    /// Adds a listener whose socket is bound but not yet listening.
    pub(super) fn add(&mut self, name: &str, listener: &Listener) -> Result<(), StartError> {
        let address = match listener.local_addr() {
            Ok(address) => address.to_string(),
            Err(_) => String::new(),
        };
        let socket = listener
            .listen_handle()
            .map_err(|source| bind_error(name, &address, source))?;

        self.reserved.push(ReservedListener {
            name: name.to_owned(),
            address,
            socket,
        });
        Ok(())
    }

    /// Returns a receiver whose value becomes true when the listeners may start accepting connections.
    pub(super) fn subscribe_to_accepting(&self) -> watch::Receiver<bool> {
        self.accepting.subscribe()
    }

    /// Starts listening. Does nothing on later calls.
    pub(super) fn listen(&mut self) -> Result<(), StartError> {
        for ReservedListener {
            name,
            address,
            socket,
        } in self.reserved.drain(..)
        {
            socket
                .listen()
                .map_err(|error| bind_error(&name, &address, error))?;
        }
        Ok(())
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
