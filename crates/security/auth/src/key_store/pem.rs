//! PEM stores (RFC 7468): a key with its certificate chain, or certificates only.

use super::entries::{KeyEntry, KeyStore};
use crate::encrypted_key;
use crate::secret::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use types::ConfigError;

/// Reads PEM text that holds either one private key with its certificate chain, or only trusted certificates.
pub(super) fn read_store(bytes: &[u8], password: Option<&Secret>) -> Result<KeyStore, ConfigError> {
    // Text between sections is a comment, and `decode_section` rejects anything but base64 inside them.
    let text = text_file::decode_commented(bytes, |_| String::new())
        .map_err(|error| format!("the file is not PEM text: {error}"))?;

    let mut keys = Vec::new();
    let mut certificates = Vec::new();
    for section in PemSections(&text) {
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

    if keys.len() > 1 {
        return Err("the file contains more than one private key: keep only one".into());
    }

    match keys.pop() {
        None if certificates.is_empty() => {
            Err("the file contains no certificate or private key".into())
        }
        Some(_) if certificates.is_empty() => {
            Err("the file contains a private key but no certificate for it".into())
        }
        None => Ok(KeyStore {
            keys: Vec::new(),
            certificates,
        }),
        Some(key) => Ok(KeyStore {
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
        Some(decode_section(label, content).map(|bytes| (label, bytes)))
    }
}

/// Decodes the base64 text between a section's BEGIN and END lines.
fn decode_section(label: &str, content: &str) -> Result<Vec<u8>, ConfigError> {
    if content.contains("Proc-Type") {
        let reason = "the private key uses legacy OpenSSL encryption: convert it with \
                      `openssl pkcs8 -topk8`";
        return Err(reason.into());
    }

    let digits: String = content.split_whitespace().collect();
    STANDARD
        .decode(digits)
        .map_err(|_| format!("section {label} is not valid base64").into())
}
