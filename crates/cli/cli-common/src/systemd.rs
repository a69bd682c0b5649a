//! Notifies systemd of startup and shutdown through sd_notify(3), for units with `Type=notify`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The service is ready for clients.
pub const READY: &str = "READY=1";
/// A clean shutdown has started.
pub const STOPPING: &str = "STOPPING=1";

/// Sends `state` to systemd, if systemd started this process.
pub fn notify(state: &str) {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = send_to_socket(&socket, state)
    {
        tracing::warn!(%error, state, "failed to notify systemd");
    }
}

fn send_to_socket(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => platform::abstract_socket_address(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?
        .send_to_addr(state.as_bytes(), &address)
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::{READY, send_to_socket};
    use std::ffi::OsString;
    use std::os::unix::net::UnixDatagram;

    #[test]
    fn notification_is_sent_to_both_filesystem_and_abstract_unix_sockets() {
        let dir = test_util::TempDir::new("notify");
        let path = dir.join("socket");
        let name = format!("thalweg-test-{}", std::process::id());
        let abstract_name = platform::abstract_socket_address(name.as_bytes())
            .expect("the abstract socket name should be valid");
        for (listener, socket) in [
            (UnixDatagram::bind(&path), path.into_os_string()),
            (
                UnixDatagram::bind_addr(&abstract_name),
                OsString::from(format!("@{name}")),
            ),
        ] {
            send_to_socket(&socket, READY).expect("the notification should be sent");
            let mut received = [0; 64];
            let len = listener
                .expect("the socket should be bound")
                .recv(&mut received)
                .expect("a message should arrive");
            assert_eq!(&received[..len], b"READY=1");
        }
    }
}
