//! PKCS #12 stores (RFC 7292), as keytool and openssl write them.

use super::entries::{KeyEntry, KeyStore};
use crate::distinguished_name::is_issuer_of;
use crate::encrypted_key::WRONG_PASSWORD_MESSAGE;
use crate::secret::Secret;
use p12_keystore::Pkcs12Archive;
use p12_keystore::error::Error;
use pkcs8::der::asn1::{Any, OctetString};
use pkcs8::der::{Decode, Encode};
use pkcs12::pfx::Pfx;
use types::ConfigError;

/// Reads a PKCS #12 store. As in Java, the store's integrity is checked only if `password` is given.
pub(super) fn read_store(
    bytes: &[u8],
    password: Option<&Secret>,
    key_password: Option<&Secret>,
) -> Result<KeyStore, ConfigError> {
    let archive = open_archive(bytes, password, key_password)?;
    let mut certificates: Vec<Vec<u8>> = archive
        .certs
        .iter()
        .map(|bag| bag.cert.as_der().to_vec())
        .collect();

    let mut keys = Vec::new();
    for bag in &archive.keys {
        // A store with a single key does not have to mark which certificate belongs to the key. If none is marked, use
        // the first certificate.
        let marked_index = bag
            .local_key_id
            .as_ref()
            .and_then(|key_id| find_certificate(&archive, &key_id.0));
        let chain = match certificates.get(marked_index.unwrap_or(0)) {
            Some(leaf) => build_chain(leaf.clone(), &certificates),
            None => Vec::new(),
        };
        keys.push(KeyEntry {
            key: bag.key.as_der().to_vec(),
            chain,
        });
    }

    // The certificates that belong to no key are the trusted ones.
    certificates.retain(|certificate| !keys.iter().any(|entry| entry.chain.contains(certificate)));
    Ok(KeyStore { keys, certificates })
}

/// Returns the index of the certificate that is marked as belonging to the key with `key_id`.
fn find_certificate(archive: &Pkcs12Archive, key_id: &[u8]) -> Option<usize> {
    archive
        .certs
        .iter()
        .position(|cert| cert.local_key_id.as_deref() == Some(key_id))
}

/// Decrypts the keys and certificates of a store. `key_password` defaults to `password`.
fn open_archive(
    bytes: &[u8],
    password: Option<&Secret>,
    key_password: Option<&Secret>,
) -> Result<Pkcs12Archive, ConfigError> {
    let store_password = password.map_or("", Secret::expose_secret);
    let key_password = key_password.map_or(store_password, Secret::expose_secret);

    let archive = match Pkcs12Archive::from_pkcs12(bytes, store_password) {
        Err(Error::MacError(_)) if password.is_some() => return Err(WRONG_PASSWORD_MESSAGE.into()),
        // The key may have its own password, or there may be no password to check the MAC with.
        Err(_) => read_archive(bytes, store_password, key_password),
        Ok(archive) => return Ok(archive),
    };

    let archive = archive.map_err(|error| match error {
        Error::UnpadError | Error::Pkcs5Error(_) if password.is_none() => {
            "the store password is missing".to_owned()
        }
        Error::UnpadError | Error::Pkcs5Error(_) => {
            format!("{WRONG_PASSWORD_MESSAGE} for the private key: check ssl.key.password")
        }
        error => format!("the file is not a valid PKCS12 store: {error}"),
    })?;
    Ok(archive)
}

/// Reads a PKCS #12 store part by part, trying both passwords on each part. The store's MAC is not checked. This works
/// around the PKCS #12 library, which uses one password for the whole store, while Java allows a separate key password.
fn read_archive(
    bytes: &[u8],
    store_password: &str,
    key_password: &str,
) -> Result<Pkcs12Archive, Error> {
    let mut store = Pfx {
        mac_data: None,
        ..Pfx::from_der(bytes)?
    };
    let content = store.auth_safe.content.decode_as::<OctetString>()?;
    let parts = Vec::<Any>::from_der(content.as_bytes())?;

    let mut archive = Pkcs12Archive {
        keys: Vec::new(),
        certs: Vec::new(),
        secrets: Vec::new(),
    };
    for part in parts {
        // Encode a store that consists of only this part.
        let content = OctetString::new(vec![part].to_der()?)?;
        store.auth_safe.content = Any::encode_from(&content)?;
        let single_part_store = store.to_der()?;

        let decrypted = Pkcs12Archive::from_pkcs12(&single_part_store, store_password)
            .or_else(|_| Pkcs12Archive::from_pkcs12(&single_part_store, key_password))?;
        archive.keys.extend(decrypted.keys);
        archive.certs.extend(decrypted.certs);
    }

    Ok(archive)
}

/// Builds the certificate chain from `leaf`, using the issuers found in `others`.
fn build_chain(leaf: Vec<u8>, others: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut chain = vec![leaf];
    while let Some(issuer) = find_issuer(&chain[chain.len() - 1], others)
        && !chain.contains(issuer)
    {
        chain.push(issuer.clone());
    }
    chain
}

fn find_issuer<'o>(certificate: &[u8], others: &'o [Vec<u8>]) -> Option<&'o Vec<u8>> {
    others.iter().find(|other| is_issuer_of(other, certificate))
}
