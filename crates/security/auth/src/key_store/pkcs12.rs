//! PKCS #12 stores (RFC 7292), as keytool and openssl write them.

use super::{KeyEntry, KeyStore, build_chain};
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
    let [store_password, key_password] =
        [password, key_password.or(password)].map(|one| one.map_or("", Secret::expose_secret));
    let archive = match Pkcs12Archive::from_pkcs12(bytes, store_password) {
        Err(Error::MacError(_)) if password.is_some() => return Err(WRONG_PASSWORD_MESSAGE.into()),
        Err(_) => read_archive(bytes, [store_password, key_password]),
        archive => archive,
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
    let all: Vec<Vec<u8>> = archive
        .certs
        .iter()
        .map(|bag| bag.cert.as_der().to_vec())
        .collect();
    let mut keys = Vec::new();
    for bag in &archive.keys {
        let id = bag.local_key_id.as_ref().map(|id| &id.0);
        let leaf = archive
            .certs
            .iter()
            .position(|other| id.is_some() && other.local_key_id.as_ref() == id);
        // A store with a single key does not have to mark which certificate belongs to the key. If none is marked, use
        // the first certificate.
        let chain = all
            .get(leaf.unwrap_or(0))
            .map_or_else(Vec::new, |leaf| build_chain(leaf.clone(), &all));
        keys.push(KeyEntry {
            key: bag.key.as_der().to_vec(),
            chain,
        });
    }
    let is_in_chain =
        |certificate: &Vec<u8>| keys.iter().any(|entry| entry.chain.contains(certificate));
    let certificates = all
        .into_iter()
        .filter(|certificate| !is_in_chain(certificate))
        .collect();
    Ok(KeyStore { keys, certificates })
}

/// Reads a PKCS #12 store part by part, trying both `passwords` on each part. The store's MAC is not checked. This
/// works around the PKCS #12 library, which uses one password for the whole store, while Java allows a separate key
/// password.
fn read_archive(bytes: &[u8], passwords: [&str; 2]) -> Result<Pkcs12Archive, Error> {
    let mut store = Pfx {
        mac_data: None,
        ..Pfx::from_der(bytes)?
    };
    let parts = Vec::<Any>::from_der(
        store
            .auth_safe
            .content
            .decode_as::<OctetString>()?
            .as_bytes(),
    )?;
    let mut archive = Pkcs12Archive {
        keys: Vec::new(),
        certs: Vec::new(),
        secrets: Vec::new(),
    };
    for part in parts {
        store.auth_safe.content = Any::encode_from(&OctetString::new(vec![part].to_der()?)?)?;
        let bytes = store.to_der()?;
        let read = |password| Pkcs12Archive::from_pkcs12(&bytes, password);
        let part = read(passwords[0]).or_else(|_| read(passwords[1]))?;
        archive.keys.extend(part.keys);
        archive.certs.extend(part.certs);
    }
    Ok(archive)
}
