//! Key stores and trust stores as Kafka's configs name them: PEM, PKCS #12 and JKS.
//!
//! The first bytes of a file tell its kind, as in Java, which has long written PKCS #12 into files called .jks.

mod jks;
mod pem;
mod pkcs12;

use crate::distinguished_name::is_issuer_of;
use crate::secret::Secret;
use std::fmt;
use types::ConfigError;

/// The kind of a store that a config names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// Text with certificates and a key.
    Pem,
    /// Java's own kind, or PKCS #12.
    Java,
}

impl StoreKind {
    /// The kind of `ssl.keystore.type` and `ssl.truststore.type`.
    ///
    /// # Errors
    /// When there is no such kind.
    pub fn parse(name: &str) -> Result<StoreKind, ConfigError> {
        match name.to_ascii_uppercase().as_str() {
            "PEM" => Ok(StoreKind::Pem),
            "JKS" | "PKCS12" => Ok(StoreKind::Java),
            _ => Err(format!("unknown store type {name}: expected PEM, PKCS12 or JKS").into()),
        }
    }
}

/// A private key with its certificates.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyEntry {
    /// PKCS #8, or what PEM files have beside it.
    pub key: Vec<u8>,
    /// Its certificate, and those up to the one that signed it last.
    pub chain: Vec<Vec<u8>>,
}

impl fmt::Debug for KeyEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyEntry").field("certificates", &self.chain.len()).finish_non_exhaustive()
    }
}

/// The content of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyStore {
    /// Keys, in the order in which they stand there.
    pub keys: Vec<KeyEntry>,
    /// Certificates without a key.
    pub certificates: Vec<Vec<u8>>,
}

impl KeyStore {
    /// Reads a store. `password` is the store's, and `key_password` that of the keys where it is another.
    ///
    /// # Errors
    /// What is wrong with the file, or that a password does not fit.
    pub fn read(
        bytes: &[u8],
        kind: StoreKind,
        password: Option<&Secret>,
        key_password: Option<&Secret>,
    ) -> Result<KeyStore, ConfigError> {
        match (kind, bytes) {
            (StoreKind::Pem, _) => pem::read(bytes, key_password.or(password)),
            (StoreKind::Java, [0xfe, 0xed, 0xfe, 0xed, ..]) => jks::read(bytes, password, key_password),
            (StoreKind::Java, [0x30, ..]) => pkcs12::read(bytes, password, key_password),
            (StoreKind::Java, [0xce, 0xce, 0xce, 0xce, ..]) => {
                Err("JCEKS stores are not supported: convert it with `keytool -importkeystore -deststoretype PKCS12`"
                    .into())
            }
            (StoreKind::Java, _) if bytes.trim_ascii_start().starts_with(b"-----BEGIN") => {
                Err("it holds PEM text: set the store's type to PEM".into())
            }
            (StoreKind::Java, _) => Err("it is neither a PKCS12 nor a JKS store".into()),
        }
    }
}

/// The chain from `leaf` up, as far as its issuers are among `others`.
fn chain(leaf: Vec<u8>, others: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut chain = vec![leaf];
    while let Some(above) = issuer_of(&chain[chain.len() - 1], others).filter(|above| !chain.contains(above)) {
        chain.push(above.clone());
    }
    chain
}

fn issuer_of<'o>(certificate: &[u8], others: &'o [Vec<u8>]) -> Option<&'o Vec<u8>> {
    others.iter().find(|other| is_issuer_of(other, certificate))
}

#[cfg(test)]
mod tests;
