//! Kernel TLS (kTLS): after the handshake, Linux encrypts and decrypts the traffic, so log segments can be sent with
//! sendfile.
//!
//! The keys cannot be changed once the kernel has them. A connection is therefore closed when its client requests a key
//! update, and also before its key reaches the limit on how much data it can safely encrypt. Kafka clients then
//! reconnect.

use platform::{TlsCipher, TlsDirection, TlsKey, TlsVersion};
use rustix::io::Errno;
use rustls::{ConnectionTrafficSecrets, ProtocolVersion, ServerConnection};
use std::io;
use std::os::fd::AsFd;
use std::sync::{Arc, Once};
use tls::ReadAheadSocket;
use tokio::net::TcpStream;

/// The maximum number of bytes that may be encrypted with one key. This is the AES-GCM limit of 2^24 full-size records
/// (RFC 8446, section 5.5).
const KEY_BYTES_MAX: u64 = 1 << 38;
/// The number of extra bytes counted against the key's usage limit for each send, to cover the authentication tag and
/// padding of the send's last TLS record.
const SEND_OVERHEAD_BYTES: u64 = 32;

/// The error for a connection whose key has encrypted [`KEY_BYTES_MAX`] bytes.
#[derive(Debug, thiserror::Error)]
#[error("the TLS key reached its 256 GiB limit, and the kernel does not support key updates")]
pub(crate) struct KeyLimitReached;

/// A socket whose TLS records are encrypted and decrypted by the kernel.
#[derive(Debug)]
pub(crate) struct KernelTls {
    pub(crate) socket: TcpStream,
    /// The certificate that the client presented.
    pub(crate) peer_certificate: Option<Arc<[u8]>>,
    bytes_until_key_limit: u64,
}

/// Prepares a socket for [`KernelTls::from_handshake`]. If the kernel lacks TLS support, leaves the socket unchanged,
/// logs a warning once and returns `false`.
pub(super) fn try_enable_kernel_tls(socket: &TcpStream) -> bool {
    static NO_KERNEL_TLS_WARNING: Once = Once::new();
    let prepared = platform::enable_kernel_tls(socket.as_fd());
    // Do not warn if the call failed only because the client has already disconnected, since that says nothing about
    // kernel support.
    if let Err(error) = &prepared
        && error.kind() != io::ErrorKind::NotConnected
    {
        NO_KERNEL_TLS_WARNING.call_once(|| {
            tracing::warn!(%error, "thalweg.ssl.kernel.enable has no effect; encrypting in user space. Load the kernel module with `modprobe tls`");
        });
    }
    prepared.is_ok()
}

impl KernelTls {
    /// Passes the keys of a completed handshake to the kernel. rustls must not have buffered any part of a later
    /// record.
    pub(super) fn from_handshake(
        socket: ReadAheadSocket,
        connection: ServerConnection,
    ) -> io::Result<KernelTls> {
        let socket = socket.into_socket();
        let peer_certificate = tls::peer_certificate(&connection);
        let version = match connection.protocol_version() {
            Some(ProtocolVersion::TLSv1_2) => TlsVersion::Tls12,
            _ => TlsVersion::Tls13,
        };

        let secrets = connection
            .dangerous_extract_secrets()
            .map_err(io::Error::other)?;
        for (direction, (sequence, keys)) in [
            (TlsDirection::Send, secrets.tx),
            (TlsDirection::Receive, secrets.rx),
        ] {
            let key = kernel_key(version, sequence, &keys)?;
            platform::set_kernel_tls_key(socket.as_fd(), direction, &key)
                .map_err(cipher_rejected_error)?;
        }

        Ok(KernelTls {
            socket,
            peer_certificate,
            bytes_until_key_limit: KEY_BYTES_MAX,
        })
    }

    /// Counts sent bytes toward the key's usage limit.
    ///
    /// # Errors
    ///
    /// Fails if the limit is reached. The connection must then be closed.
    pub(crate) fn record_sent_bytes(&mut self, sent: usize) -> Result<(), KeyLimitReached> {
        let left = self
            .bytes_until_key_limit
            .checked_sub(sent as u64 + SEND_OVERHEAD_BYTES);
        self.bytes_until_key_limit = left.ok_or(KeyLimitReached)?;
        Ok(())
    }

    /// Returns whether a read failed because the next record is an alert or a key update. Either one closes the
    /// connection.
    pub(crate) fn is_control_record_error(error: &io::Error) -> bool {
        error.raw_os_error() == Some(Errno::IO.raw_os_error())
    }

    /// Sends `close_notify` if the socket accepts it immediately. Otherwise the client just sees the socket close.
    pub(crate) fn send_close_notify(&self) {
        platform::send_kernel_tls_close_notify(self.socket.as_fd());
    }
}

fn cipher_rejected_error(error: io::Error) -> io::Error {
    let fix = "choose other ciphers in ssl.cipher.suites, or set thalweg.ssl.kernel.enable=false";
    io::Error::new(
        error.kind(),
        format!("the kernel rejected the cipher ({error}): {fix}"),
    )
}

/// Converts the keys for one direction (sending or receiving). Fails if the kernel has no such cipher.
fn kernel_key(
    version: TlsVersion,
    sequence: u64,
    secrets: &ConnectionTrafficSecrets,
) -> io::Result<TlsKey<'_>> {
    let (cipher, key, nonce) = match secrets {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (TlsCipher::Aes128Gcm, key, iv),
        ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (TlsCipher::Aes256Gcm, key, iv),
        ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => {
            (TlsCipher::Chacha20Poly1305, key, iv)
        }
        _ => {
            return Err(io::Error::other(
                "the kernel does not support this cipher: set thalweg.ssl.kernel.enable=false",
            ));
        }
    };

    Ok(TlsKey {
        version,
        cipher,
        key: key.as_ref(),
        nonce: nonce.as_ref(),
        sequence,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn kernel_tls_key_may_encrypt_at_most_256_gib() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("the listener should bind");
        let socket = TcpStream::connect(
            listener
                .local_addr()
                .expect("the listener should have an address"),
        )
        .await
        .expect("the client should connect");
        let mut tls = KernelTls {
            socket,
            peer_certificate: None,
            bytes_until_key_limit: KEY_BYTES_MAX,
        };
        let sends = (0..1_000)
            .take_while(|_| tls.record_sent_bytes(1 << 30).is_ok())
            .count();
        assert_eq!(sends, 255);
    }
}
