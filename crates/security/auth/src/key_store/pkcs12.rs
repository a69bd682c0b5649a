//! PKCS #12 (RFC 7292), as keytool and openssl write it.

use super::{KeyEntry, KeyStore, chain};
use crate::der::{CONTEXT_0, Der, OCTETS, OID, SEQUENCE, SET};
use crate::encrypted;
use crate::secret::Secret;

/// Content in the clear, and under a password.
const DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 1];
const ENCRYPTED_DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 6];
/// The kinds of bags begin with this.
const BAG_PREFIX: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 10, 1];
/// The attribute by which a key and its certificate find each other.
const LOCAL_KEY_ID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 21];
/// `[0]` with bytes in it.
const IMPLICIT_0: u8 = 0x80;

const UNREADABLE: &str = "it is no PKCS12 store in the form that keytool and openssl write";

/// A key or a certificate with its `localKeyID`.
type Bag = (Option<Vec<u8>>, Vec<u8>);

#[derive(Default)]
struct Bags {
    keys: Vec<Bag>,
    certificates: Vec<Bag>,
}

pub(super) fn read(bytes: &[u8], password: Option<&Secret>, key_password: Option<&Secret>) -> Result<KeyStore, String> {
    let mut store = Der::new(bytes).open(SEQUENCE).ok_or(UNREADABLE)?;
    let _version = store.number();
    let mut safe = store.open(SEQUENCE).filter(|safe| safe.clone().read(OID) == Some(DATA)).ok_or(UNREADABLE)?;
    let _data = safe.next();
    let content = safe.open(CONTEXT_0).and_then(|mut content| content.read(OCTETS)).ok_or(UNREADABLE)?;
    if let (Some(password), Some(seal)) = (password, store.open(SEQUENCE)) {
        encrypted::check_seal(seal, content, password)?;
    }
    let mut bags = Bags::default();
    for part in Der::new(content).open(SEQUENCE).ok_or(UNREADABLE)? {
        let plain = content_of(Der::new(part.content), password)?;
        let contents = Der::new(&plain).open(SEQUENCE).ok_or(UNREADABLE)?;
        for bag in contents {
            read_bag(Der::new(bag.content), key_password.or(password), &mut bags)?;
        }
    }
    Ok(assemble(bags))
}

fn content_of(mut part: Der<'_>, password: Option<&Secret>) -> Result<Vec<u8>, String> {
    let kind = part.read(OID).ok_or(UNREADABLE)?;
    let mut content = part.open(CONTEXT_0).ok_or(UNREADABLE)?;
    match kind {
        DATA => Ok(content.read(OCTETS).ok_or(UNREADABLE)?.to_vec()),
        ENCRYPTED_DATA => {
            let mut data = content.open(SEQUENCE).ok_or(UNREADABLE)?;
            let _version = data.number();
            let mut info = data.open(SEQUENCE).ok_or(UNREADABLE)?;
            let _kind = info.read(OID);
            let algorithm = info.open(SEQUENCE).ok_or(UNREADABLE)?;
            let encrypted = info.read(IMPLICIT_0).ok_or(UNREADABLE)?;
            encrypted::decrypt(algorithm, encrypted, password.ok_or("its password is missing")?)
        }
        _ => Err(UNREADABLE.to_owned()),
    }
}

fn read_bag(mut bag: Der<'_>, key_password: Option<&Secret>, bags: &mut Bags) -> Result<(), String> {
    let kind = bag.read(OID).ok_or(UNREADABLE)?.strip_prefix(BAG_PREFIX);
    let value = bag.read(CONTEXT_0).ok_or(UNREADABLE)?;
    let id = bag.open(SET).and_then(local_key_id);
    match kind {
        Some([1]) => bags.keys.push((id, value.to_vec())),
        Some([2]) => {
            let password = key_password.ok_or("its password is missing")?;
            bags.keys.push((id, encrypted::private_key(value, password)?));
        }
        Some([3]) => {
            let mut certificate = Der::new(value).open(SEQUENCE).ok_or(UNREADABLE)?;
            let _kind = certificate.read(OID);
            let content = certificate.open(CONTEXT_0).and_then(|mut content| content.read(OCTETS));
            bags.certificates.push((id, content.ok_or(UNREADABLE)?.to_vec()));
        }
        // Revocation lists and secret keys mean nothing to TLS.
        _ => {}
    }
    Ok(())
}

fn local_key_id(attributes: Der<'_>) -> Option<Vec<u8>> {
    attributes.into_iter().find_map(|attribute| {
        let mut attribute = Der::new(attribute.content);
        let is_id = attribute.read(OID)? == LOCAL_KEY_ID;
        let id = attribute.open(SET)?.read(OCTETS)?;
        is_id.then(|| id.to_vec())
    })
}

/// Gives each key its chain. Certificates that belong to none are the trusted ones.
fn assemble(bags: Bags) -> KeyStore {
    let all: Vec<Vec<u8>> = bags.certificates.iter().map(|(_, certificate)| certificate.clone()).collect();
    let mut keys = Vec::new();
    for (id, key) in bags.keys {
        let own = bags.certificates.iter().find(|(other, _)| id.is_some() && *other == id);
        // A store with one key need not say which certificate is its own: it comes first.
        let own = own.or_else(|| bags.certificates.first());
        let chain = own.map_or_else(Vec::new, |(_, own)| chain(own.clone(), &all));
        keys.push(KeyEntry { key, chain });
    }
    let is_of_key = |certificate: &Vec<u8>| keys.iter().any(|entry| entry.chain.contains(certificate));
    let certificates = all.into_iter().filter(|certificate| !is_of_key(certificate)).collect();
    KeyStore { keys, certificates }
}
