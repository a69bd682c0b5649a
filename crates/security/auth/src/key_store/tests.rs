//! The stores in `testdata/stores` were made by `make.sh` there, with keytool and openssl.

use super::{KeyStore, StoreKind};
use crate::{Secret, subject};

fn store(name: &str, password: &str) -> Result<KeyStore, String> {
    let path = format!("{}/testdata/stores/{name}", env!("CARGO_MANIFEST_DIR"));
    let bytes = std::fs::read(&path).expect("the store is there");
    let kind = if name.ends_with(".pem") { StoreKind::Pem } else { StoreKind::Java };
    let password = Some(Secret::new(password)).filter(|password| !password.reveal().is_empty());
    Ok(KeyStore::read(&bytes, kind, password.as_ref(), None)?)
}

fn names(certificates: &[Vec<u8>]) -> Vec<String> {
    certificates.iter().map(|certificate| subject(certificate).expect("it has a name")).collect()
}

#[test]
fn every_kind_of_store_has_the_same_key() {
    let expected = store("node.pem", "secret").expect("it can be read");
    assert_eq!(names(&expected.keys[0].chain), ["CN=node,O=Thalweg", "CN=Test CA"]);
    for name in ["node.p12", "node-java8.p12", "node-openssl.p12", "node.jks", "node-3des.pem"] {
        let read = store(name, "secret").unwrap_or_else(|why| panic!("{name}: {why}"));
        assert_eq!(read.keys.len(), 1, "{name}");
        assert_eq!(read.keys[0].chain, expected.keys[0].chain, "{name}");
        // Java and openssl write the same key with other attributes around it.
        let tail = |key: &[u8]| key[key.len() - 64..].to_vec();
        assert!(tail(&read.keys[0].key) == tail(&expected.keys[0].key), "{name} has another key");
    }
}

#[test]
fn trust_stores_hold_certificates_alone() {
    for name in ["trust.p12", "trust.jks", "ca.pem"] {
        let read = store(name, "secret").unwrap_or_else(|why| panic!("{name}: {why}"));
        assert_eq!((read.keys.len(), names(&read.certificates)), (0, vec!["CN=Test CA".to_owned()]), "{name}");
    }
}

#[test]
fn a_wrong_password_is_told() {
    for name in ["node.p12", "node-java8.p12", "node-openssl.p12", "node.jks", "node.pem", "trust.p12", "trust.jks"] {
        let why = store(name, "other!").expect_err("the password is wrong");
        assert!(why.contains("the password is wrong"), "{name}: {why}");
    }
    assert!(store("node.p12", "").expect_err("it needs one").contains("password is missing"));
    assert!(store("node.pem", "").expect_err("it needs one").contains("ssl.key.password"));
}

#[test]
fn what_is_no_store_is_told() {
    let read = |bytes: &[u8], kind| KeyStore::read(bytes, kind, None, None).expect_err("it is none");
    assert!(read(b"-----BEGIN CERTIFICATE-----", StoreKind::Java).contains("set the store's type to PEM"));
    assert!(read(b"", StoreKind::Java).contains("neither"));
    assert!(read(b"hello", StoreKind::Pem).contains("neither a certificate nor a key"));
    assert!(read(&[0xfe, 0xed, 0xfe, 0xed], StoreKind::Java).contains("too early"));
    assert!(read(&[0x30, 3, 2, 1, 3], StoreKind::Java).contains("not a valid PKCS12 store"));
}

#[test]
fn a_pkcs12_store_may_have_no_password_or_two() {
    assert_eq!(names(&store("trust-clear.p12", "").expect("it needs none").certificates), ["CN=Test CA"]);
    let bytes = include_bytes!("../../testdata/stores/node-two-passwords.p12");
    let read =
        |key: &str| KeyStore::read(bytes, StoreKind::Java, Some(&Secret::new("secret")), Some(&Secret::new(key)));
    assert_eq!(names(&read("other").expect("both are right").keys[0].chain), ["CN=node,O=Thalweg", "CN=Test CA"]);
    assert!(read("wrong").expect_err("one is wrong").contains("ssl.key.password"));
}
