//! The keys and certificates of a store, independent of its file format.

use std::fmt;

/// A private key with its certificates.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyEntry {
    /// The private key in PKCS #8, or in another encoding that PEM files allow.
    pub key: Vec<u8>,
    /// The certificate chain, starting with the key's own certificate.
    pub chain: Vec<Vec<u8>>,
}

impl fmt::Debug for KeyEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyEntry")
            .field("certificates", &self.chain.len())
            .finish_non_exhaustive()
    }
}

/// The content of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyStore {
    /// The key entries, in file order.
    pub keys: Vec<KeyEntry>,
    /// Certificates without a key.
    pub certificates: Vec<Vec<u8>>,
}
