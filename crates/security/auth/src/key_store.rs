//! Key stores and trust stores in the formats that Kafka supports: PEM, PKCS #12 and JKS.
//!
//! As in Java, the format is detected from the first bytes of the file, because Java has long written PKCS #12 data to
//! files named `.jks`.

mod elliptic_curve;
mod entries;
mod jks;
mod pem;
mod pkcs12;

pub use entries::{KeyEntry, KeyStore};

use crate::secret::Secret;
use types::ConfigError;

/// The configured store type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// PEM text with certificates and a key.
    Pem,
    /// JKS or PKCS #12.
    Java,
}

impl StoreKind {
    /// Parses a value of `ssl.keystore.type` or `ssl.truststore.type`.
    ///
    /// # Errors
    /// Returns an error if the type is unknown.
    pub fn parse(name: &str) -> Result<StoreKind, ConfigError> {
        match name.to_ascii_uppercase().as_str() {
            "PEM" => Ok(StoreKind::Pem),
            "JKS" | "PKCS12" => Ok(StoreKind::Java),
            _ => Err(format!("unknown store type {name}: expected PEM, PKCS12 or JKS").into()),
        }
    }
}

impl KeyStore {
    /// Parses a store. `password` is the store password; `key_password` is the key password, if it differs.
    ///
    /// # Errors
    /// Returns an error if the file is malformed or a password is wrong.
    pub fn read(
        bytes: &[u8],
        kind: StoreKind,
        password: Option<&Secret>,
        key_password: Option<&Secret>,
    ) -> Result<KeyStore, ConfigError> {
        let mut store = match kind {
            StoreKind::Pem => pem::read_store(bytes, key_password.or(password))?,
            StoreKind::Java => KeyStore::read_java(bytes, password, key_password)?,
        };

        for KeyEntry { key, chain } in &mut store.keys {
            if let Some(leaf) = chain.first()
                && let Some(complete_key) = elliptic_curve::with_public_key(key, leaf)
            {
                *key = complete_key;
            }
        }

        Ok(store)
    }

    /// Parses a JKS or PKCS #12 store, depending on its first bytes.
    fn read_java(
        bytes: &[u8],
        password: Option<&Secret>,
        key_password: Option<&Secret>,
    ) -> Result<KeyStore, ConfigError> {
        const JKS_MAGIC: &[u8] = &[0xfe, 0xed, 0xfe, 0xed];
        const JCEKS_MAGIC: &[u8] = &[0xce, 0xce, 0xce, 0xce];
        const DER_SEQUENCE_TAG: &[u8] = &[0x30];

        if bytes.starts_with(JKS_MAGIC) {
            return jks::read_store(bytes, password, key_password);
        }
        if bytes.starts_with(DER_SEQUENCE_TAG) {
            return pkcs12::read_store(bytes, password, key_password);
        }

        let reason = if bytes.starts_with(JCEKS_MAGIC) {
            "JCEKS stores are not supported: convert the store with \
             `keytool -importkeystore -deststoretype PKCS12`"
        } else if bytes.trim_ascii_start().starts_with(b"-----BEGIN") {
            "the file contains PEM text: set the store type to PEM"
        } else {
            "the file is neither a PKCS12 nor a JKS store"
        };
        Err(reason.into())
    }
}

#[cfg(test)]
mod tests;
