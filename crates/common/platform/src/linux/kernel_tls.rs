//! The socket options and the control message of kernel TLS (kTLS), from linux/tls.h.
#![expect(
    unsafe_code,
    reason = "needed for socket options and a control message that rustix lacks"
)]

use crate::tls_key::{TlsCipher, TlsDirection, TlsKey, TlsVersion};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// The TLS record type of an alert (RFC 8446, section 5.1). `CLOSE_NOTIFY_ALERT` is the content of a `close_notify`
/// alert (section 6.1).
const ALERT_RECORD_TYPE: u8 = 21;
const CLOSE_NOTIFY_ALERT: [u8; 2] = [1, 0];

/// Prepares a connected socket for [`set_kernel_tls_key`].
///
/// # Errors
/// Fails if the kernel lacks TLS support or the peer has disconnected. The socket is then unchanged.
pub fn enable_kernel_tls(socket: BorrowedFd<'_>) -> io::Result<()> {
    set_option(socket, libc::SOL_TCP, libc::TCP_ULP, b"tls")
}

/// Passes a key to the kernel, which from then on encrypts or decrypts the records of that direction.
///
/// # Errors
/// Fails if the kernel lacks the cipher.
pub fn set_kernel_tls_key(
    socket: BorrowedFd<'_>,
    direction: TlsDirection,
    key: &TlsKey<'_>,
) -> io::Result<()> {
    let option = match direction {
        TlsDirection::Send => libc::TLS_TX,
        TlsDirection::Receive => libc::TLS_RX,
    };

    set_option(socket, libc::SOL_TLS, option, &encode_crypto_info(key))
}

/// Sends `close_notify` if the socket accepts it immediately. Otherwise the peer just sees the socket close.
pub fn send_kernel_tls_close_notify(socket: BorrowedFd<'_>) {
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

        libc::sendmsg(socket.as_raw_fd(), &raw const message, libc::MSG_NOSIGNAL);
    }
}

/// Encodes a key as a `tls12_crypto_info_*` struct, which consists of the TLS version and the cipher type, followed
/// only by byte arrays.
fn encode_crypto_info(key: &TlsKey<'_>) -> Vec<u8> {
    let version = match key.version {
        TlsVersion::Tls12 => libc::TLS_1_2_VERSION,
        TlsVersion::Tls13 => libc::TLS_1_3_VERSION,
    };

    // For AES-GCM, the kernel takes the 12-byte nonce as a 4-byte salt and an 8-byte IV. ChaCha20 has no salt.
    let (cipher, salt_bytes) = match key.cipher {
        TlsCipher::Aes128Gcm => (libc::TLS_CIPHER_AES_GCM_128, 4),
        TlsCipher::Aes256Gcm => (libc::TLS_CIPHER_AES_GCM_256, 4),
        TlsCipher::Chacha20Poly1305 => (libc::TLS_CIPHER_CHACHA20_POLY1305, 0),
    };
    let (salt, iv) = key.nonce.split_at(salt_bytes);

    [
        &version.to_ne_bytes(),
        &cipher.to_ne_bytes(),
        iv,
        key.key,
        salt,
        &key.sequence.to_be_bytes(),
    ]
    .concat()
}

fn set_option(
    socket: BorrowedFd<'_>,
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
