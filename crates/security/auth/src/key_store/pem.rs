//! PEM stores (RFC 7468): a key with its certificate chain, or certificates only.

use super::{KeyEntry, KeyStore};
use crate::encrypted_key;
use crate::secret::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use types::ConfigError;

pub(super) fn read_store(bytes: &[u8], password: Option<&Secret>) -> Result<KeyStore, ConfigError> {
    let text = std::str::from_utf8(bytes).map_err(|_| "the file is not PEM text")?;
    let (mut keys, mut certificates) = (Vec::new(), Vec::new());
    for section in PemSections(text) {
        let (label, content) = section?;
        match label {
            "CERTIFICATE" | "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => {
                certificates.push(content)
            }
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => keys.push(content),
            "ENCRYPTED PRIVATE KEY" => {
                let password =
                    password.ok_or("the private key is encrypted: set ssl.key.password")?;
                keys.push(encrypted_key::decrypt_private_key(&content, password)?);
            }
            // Ignore other sections, such as parameters and certificate requests.
            _ => {}
        }
    }
    match (keys.pop(), keys.pop()) {
        (None, _) if certificates.is_empty() => {
            Err("the file contains no certificate or private key".into())
        }
        (None, _) => Ok(KeyStore {
            keys: Vec::new(),
            certificates,
        }),
        (Some(_), Some(_)) => {
            Err("the file contains more than one private key: keep only one".into())
        }
        (Some(_), None) if certificates.is_empty() => {
            Err("the file contains a private key but no certificate for it".into())
        }
        (Some(key), None) => Ok(KeyStore {
            keys: vec![KeyEntry {
                key,
                chain: certificates,
            }],
            certificates: Vec::new(),
        }),
    }
}

/// Iterates over the label and content of each PEM section. Text between sections is ignored.
struct PemSections<'t>(&'t str);

impl<'t> Iterator for PemSections<'t> {
    type Item = Result<(&'t str, Vec<u8>), ConfigError>;

    fn next(&mut self) -> Option<Self::Item> {
        let (_, after) = self.0.split_once("-----BEGIN ")?;
        let Some((label, after)) = after.split_once("-----") else {
            self.0 = "";
            return Some(Err("a BEGIN line is missing its closing dashes".into()));
        };
        let Some((content, rest)) = after.split_once(&format!("-----END {label}-----")) else {
            self.0 = "";
            return Some(Err(format!("section {label} has no END line").into()));
        };
        self.0 = rest;
        if content.contains("Proc-Type") {
            return Some(Err(
                "the private key uses legacy OpenSSL encryption: convert it with `openssl pkcs8 -topk8`".into()
            ));
        }
        let digits: String = content.split_whitespace().collect();
        let decoded = STANDARD
            .decode(digits)
            .map_err(|_| format!("section {label} is not valid base64"));
        Some(
            decoded
                .map(|content| (label, content))
                .map_err(ConfigError::from),
        )
    }
}
