//! Kernel TLS (kTLS): after the handshake, Linux encrypts and decrypts the traffic, so log segments can be sent with
//! sendfile.
//!
//! The keys cannot be changed once the kernel has them. A connection is therefore closed when its client requests a key
//! update, and also before its key reaches the limit on how much data it can safely encrypt. Kafka clients then
//! reconnect.
#![expect(
    unsafe_code,
    reason = "needed for socket options and a control message that rustix lacks"
)]

use rustls::{ConnectionTrafficSecrets, ProtocolVersion, ServerConnection};
use std::io;
use std::os::fd::AsRawFd;
use std::sync::{Arc, Once};
use tls::ReadAheadSocket;
use tokio::net::TcpStream;

/// The maximum number of bytes that may be encrypted with one key. This is the AES-GCM limit of 2^24 full-size records
/// (RFC 8446, section 5.5).
const KEY_BYTES_MAX: u64 = 1 << 38;
/// The number of extra bytes counted against the key's usage limit for each send, to cover the authentication tag and
/// padding of the send's last TLS record.
const SEND_OVERHEAD_BYTES: u64 = 32;

/// The TLS record type of an alert (RFC 8446, section 5.1). `CLOSE_NOTIFY_ALERT` is the content of a `close_notify`
/// alert (section 6.1).
const ALERT_RECORD_TYPE: u8 = 21;
const CLOSE_NOTIFY_ALERT: [u8; 2] = [1, 0];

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
    let prepared = set_option(socket, libc::SOL_TCP, libc::TCP_ULP, b"tls");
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
            Some(ProtocolVersion::TLSv1_2) => libc::TLS_1_2_VERSION,
            _ => libc::TLS_1_3_VERSION,
        };

        let secrets = connection
            .dangerous_extract_secrets()
            .map_err(io::Error::other)?;
        for (direction, (sequence, keys)) in
            [(libc::TLS_TX, secrets.tx), (libc::TLS_RX, secrets.rx)]
        {
            let crypto_info = encode_crypto_info(version, sequence, &keys)?;
            set_option(&socket, libc::SOL_TLS, direction, &crypto_info)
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
        error.raw_os_error() == Some(libc::EIO)
    }

    /// Sends `close_notify` if the socket accepts it immediately. Otherwise the client just sees the socket close.
    pub(crate) fn send_close_notify(&self) {
        /// A socket control message (cmsg) whose one-byte payload is the TLS record type.
        #[repr(C)]
        struct RecordType(libc::cmsghdr, u8);

        let mut alert = CLOSE_NOTIFY_ALERT;
        let mut bytes = libc::iovec {
            iov_base: alert.as_mut_ptr().cast(),
            iov_len: alert.len(),
        };

        // SAFETY: all-zero bytes are valid for both header structs. The message points to values that outlive the call,
        // with their correct sizes, and the kernel retains no pointers to them.
        unsafe {
            let mut record = RecordType(std::mem::zeroed(), ALERT_RECORD_TYPE);
            record.0.cmsg_level = libc::SOL_TLS;
            record.0.cmsg_type = libc::TLS_SET_RECORD_TYPE;
            record.0.cmsg_len = libc::CMSG_LEN(1) as _;

            let mut message: libc::msghdr = std::mem::zeroed();
            message.msg_iov = &raw mut bytes;
            message.msg_iovlen = 1;
            message.msg_control = (&raw mut record).cast();
            message.msg_controllen = size_of::<RecordType>() as _;

            libc::sendmsg(
                self.socket.as_raw_fd(),
                &raw const message,
                libc::MSG_NOSIGNAL,
            );
        }
    }
}

fn cipher_rejected_error(error: io::Error) -> io::Error {
    let fix = "choose other ciphers in ssl.cipher.suites, or set thalweg.ssl.kernel.enable=false";
    io::Error::new(
        error.kind(),
        format!("the kernel rejected the cipher ({error}): {fix}"),
    )
}

/// Encodes the keys for one direction (sending or receiving) as a `tls12_crypto_info_*` struct from linux/tls.h. The
/// struct consists of the TLS version and the cipher type, followed only by byte arrays.
fn encode_crypto_info(
    version: u16,
    sequence: u64,
    secrets: &ConnectionTrafficSecrets,
) -> io::Result<Vec<u8>> {
    let (cipher, key, nonce, salt_bytes) = match secrets {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv } => {
            (libc::TLS_CIPHER_AES_GCM_128, key, iv, 4)
        }
        ConnectionTrafficSecrets::Aes256Gcm { key, iv } => {
            (libc::TLS_CIPHER_AES_GCM_256, key, iv, 4)
        }
        ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => {
            (libc::TLS_CIPHER_CHACHA20_POLY1305, key, iv, 0)
        }
        _ => {
            return Err(io::Error::other(
                "the kernel does not support this cipher: set thalweg.ssl.kernel.enable=false",
            ));
        }
    };

    // For AES-GCM, the kernel takes the 12-byte nonce as a 4-byte salt and an 8-byte IV. ChaCha20 has no salt.
    let (salt, iv) = nonce.as_ref().split_at(salt_bytes);
    Ok([
        &version.to_ne_bytes(),
        &cipher.to_ne_bytes(),
        iv,
        key.as_ref(),
        salt,
        &sequence.to_be_bytes(),
    ]
    .concat())
}

fn set_option(
    socket: &TcpStream,
    level: libc::c_int,
    name: libc::c_int,
    value: &[u8],
) -> io::Result<()> {
    let len = value.len() as libc::socklen_t;
    // SAFETY: the pointer refers to `len` valid bytes, which the kernel copies.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value.as_ptr().cast(), len) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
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
