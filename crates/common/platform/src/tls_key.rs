//! The keys of a TLS connection, in the form that kernel TLS needs.

/// The key for one direction of a connection. It has no `Debug`, so that it cannot be logged.
pub struct TlsKey<'a> {
    /// The negotiated protocol version.
    pub version: TlsVersion,
    /// The negotiated cipher.
    pub cipher: TlsCipher,
    /// The secret key.
    pub key: &'a [u8],
    /// The 12-byte nonce.
    pub nonce: &'a [u8],
    /// The sequence number of the next record.
    pub sequence: u64,
}

/// The records that a key protects.
#[derive(Clone, Copy, Debug)]
pub enum TlsDirection {
    /// Records that are sent.
    Send,
    /// Records that are received.
    Receive,
}

/// A protocol version that the kernel supports.
#[derive(Clone, Copy, Debug)]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// A cipher that the kernel supports.
#[derive(Clone, Copy, Debug)]
pub enum TlsCipher {
    /// AES-GCM with a 128-bit key.
    Aes128Gcm,
    /// AES-GCM with a 256-bit key.
    Aes256Gcm,
    /// ChaCha20-Poly1305.
    Chacha20Poly1305,
}
