//! TLS in the kernel (kTLS): after the handshake Linux encrypts and decrypts, so segments can be sent by sendfile.
//!
//! The keys cannot be changed afterwards. A connection therefore ends when its client asks for new keys, and before
//! the old ones have encrypted more than is safe. Kafka's clients connect again.
#![expect(unsafe_code, reason = "socket options and a control message that rustix lacks")]

use super::Below;
use rustls::{ConnectionTrafficSecrets, ProtocolVersion, ServerConnection};
use std::io;
use std::os::fd::AsRawFd;
use std::sync::{Arc, Once};
use tokio::net::TcpStream;

/// Bytes that one key may encrypt: 2^24 full records of AES-GCM (RFC 8446, section 5.5).
const KEY_BYTES_MAX: u64 = 1 << 38;
/// A send counts as so many bytes more, for the tag and the padding of its last record.
const SEND_OVERHEAD: u64 = 32;

/// The type of records that are alerts, and the alert `close_notify` (RFC 8446, sections 5.1 and 6.1).
const ALERT: u8 = 21;
const CLOSE_NOTIFY: [u8; 2] = [1, 0];

/// A socket whose records the kernel makes and opens.
#[derive(Debug)]
pub(crate) struct KernelTls {
    pub(crate) socket: TcpStream,
    /// The certificate that the client has shown.
    pub(crate) certificate: Option<Arc<[u8]>>,
    key_bytes_left: u64,
}

/// Prepares a socket for [`KernelTls::take_over`]. Where the kernel has no TLS, the socket stays as it is, and the log
/// says so once.
pub(super) fn prepare(socket: &TcpStream) -> bool {
    static TOLD: Once = Once::new();
    let prepared = set_option(socket, libc::SOL_TCP, libc::TCP_ULP, b"tls");
    // A client that is gone already says nothing about the kernel.
    if let Err(error) = &prepared
        && error.kind() != io::ErrorKind::NotConnected
    {
        TOLD.call_once(|| {
            tracing::warn!(%error, "thalweg.ssl.kernel.enable has no effect, the node encrypts by itself: load the kernel's module with `modprobe tls`");
        });
    }
    prepared.is_ok()
}

impl KernelTls {
    /// Hands the keys of a finished handshake to the kernel. rustls must hold no byte of a later record.
    pub(super) fn take_over(below: Below, connection: ServerConnection) -> io::Result<KernelTls> {
        let socket = below.into_socket();
        let certificate = super::certificate_of(&connection);
        let version = match connection.protocol_version() {
            Some(ProtocolVersion::TLSv1_2) => libc::TLS_1_2_VERSION,
            _ => libc::TLS_1_3_VERSION,
        };
        let secrets = connection.dangerous_extract_secrets().map_err(io::Error::other)?;
        for (direction, (sequence, secrets)) in [(libc::TLS_TX, secrets.tx), (libc::TLS_RX, secrets.rx)] {
            set_option(&socket, libc::SOL_TLS, direction, &crypto_info(version, sequence, &secrets)?).map_err(
                |error| {
                    let fix = "name others in ssl.cipher.suites, or set thalweg.ssl.kernel.enable=false";
                    io::Error::new(error.kind(), format!("the kernel does not take the cipher ({error}): {fix}"))
                },
            )?;
        }
        Ok(KernelTls { socket, certificate, key_bytes_left: KEY_BYTES_MAX })
    }

    /// Counts bytes that were sent.
    ///
    /// # Errors
    /// When the connection must end, because its key has encrypted enough.
    pub(crate) fn count(&mut self, sent: usize) -> Result<(), String> {
        let left = self.key_bytes_left.checked_sub(sent as u64 + SEND_OVERHEAD);
        self.key_bytes_left =
            left.ok_or("the TLS key reached its 256 GiB limit, and the kernel does not support key updates")?;
        Ok(())
    }

    /// Whether a read failed because the next record is an alert or a request for new keys. Either ends the connection.
    pub(crate) fn is_last_record(error: &io::Error) -> bool {
        error.raw_os_error() == Some(libc::EIO)
    }

    /// Says that nothing more will be sent, if the socket takes it now. Otherwise the client sees the socket close.
    pub(crate) fn say_goodbye(&self) {
        /// A control message with one byte.
        #[repr(C)]
        struct RecordType(libc::cmsghdr, u8);
        let mut alert = CLOSE_NOTIFY;
        let mut bytes = libc::iovec { iov_base: alert.as_mut_ptr().cast(), iov_len: alert.len() };
        // SAFETY: zeroes are valid values of both headers. The message points to values that live until the call has
        // returned, with their sizes; the kernel keeps nothing of them.
        unsafe {
            let mut record = RecordType(std::mem::zeroed(), ALERT);
            (record.0.cmsg_level, record.0.cmsg_type) = (libc::SOL_TLS, libc::TLS_SET_RECORD_TYPE);
            record.0.cmsg_len = libc::CMSG_LEN(1) as _;
            let mut message: libc::msghdr = std::mem::zeroed();
            (message.msg_iov, message.msg_iovlen) = (&raw mut bytes, 1);
            (message.msg_control, message.msg_controllen) = ((&raw mut record).cast(), size_of::<RecordType>() as _);
            libc::sendmsg(self.socket.as_raw_fd(), &raw const message, libc::MSG_NOSIGNAL);
        }
    }
}

/// The keys of one direction as a `tls12_crypto_info_*` of linux/tls.h. All its fields but the first two are bytes.
fn crypto_info(version: u16, sequence: u64, secrets: &ConnectionTrafficSecrets) -> io::Result<Vec<u8>> {
    let (cipher, key, nonce, salt_bytes) = match secrets {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (libc::TLS_CIPHER_AES_GCM_128, key, iv, 4),
        ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (libc::TLS_CIPHER_AES_GCM_256, key, iv, 4),
        ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => (libc::TLS_CIPHER_CHACHA20_POLY1305, key, iv, 0),
        _ => return Err(io::Error::other("the kernel has no such cipher: set thalweg.ssl.kernel.enable=false")),
    };
    let (salt, iv) = nonce.as_ref().split_at(salt_bytes);
    Ok([&version.to_ne_bytes(), &cipher.to_ne_bytes(), iv, key.as_ref(), salt, &sequence.to_be_bytes()].concat())
}

fn set_option(socket: &TcpStream, level: libc::c_int, name: libc::c_int, value: &[u8]) -> io::Result<()> {
    let len = value.len() as libc::socklen_t;
    // SAFETY: the pointer is to so many live bytes, which the kernel copies.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value.as_ptr().cast(), len) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_key_encrypts_so_many_bytes_and_no_more() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let socket = TcpStream::connect(listener.local_addr().expect("an address")).await.expect("a connection");
        let mut tls = KernelTls { socket, certificate: None, key_bytes_left: KEY_BYTES_MAX };
        let sends = (0..1_000).take_while(|_| tls.count(1 << 30).is_ok()).count();
        assert_eq!(sends, 255);
    }
}
