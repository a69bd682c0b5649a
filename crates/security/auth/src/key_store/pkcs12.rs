//! PKCS #12 stores (RFC 7292), as keytool and openssl write them.

use super::{KeyEntry, KeyStore, chain};
use crate::encrypted::WRONG_PASSWORD;
use crate::secret::Secret;
use p12_keystore::Pkcs12Archive;
use p12_keystore::error::Error;
use types::ConfigError;

/// Reads a store. Its keys must have the store's password, as keytool enforces.
pub(super) fn read(bytes: &[u8], password: Option<&Secret>) -> Result<KeyStore, ConfigError> {
    let archive = Pkcs12Archive::from_pkcs12(bytes, password.map_or("", Secret::reveal));
    let archive = archive.map_err(|error| match error {
        Error::MacError(_) if password.is_none() => "its password is missing".to_owned(),
        Error::MacError(_) => WRONG_PASSWORD.to_owned(),
        Error::UnpadError | Error::Pkcs5Error(_) => {
            "failed to decrypt it; the keys of a PKCS12 store must have the store's password".to_owned()
        }
        error => format!("it is not a valid PKCS12 store: {error}"),
    })?;
    let all: Vec<Vec<u8>> = archive.certs.iter().map(|bag| bag.cert.as_der().to_vec()).collect();
    let mut keys = Vec::new();
    for bag in &archive.keys {
        let id = bag.local_key_id.as_ref().map(|id| &id.0);
        let leaf = archive.certs.iter().position(|other| id.is_some() && other.local_key_id.as_ref() == id);
        // A store with one key need not mark its certificate: it comes first.
        let chain = all.get(leaf.unwrap_or(0)).map_or_else(Vec::new, |leaf| chain(leaf.clone(), &all));
        keys.push(KeyEntry { key: bag.key.as_der().to_vec(), chain });
    }
    let is_in_chain = |certificate: &Vec<u8>| keys.iter().any(|entry| entry.chain.contains(certificate));
    let certificates = all.into_iter().filter(|certificate| !is_in_chain(certificate)).collect();
    Ok(KeyStore { keys, certificates })
}
