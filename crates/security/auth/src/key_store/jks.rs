//! JKS, the default key store of Java 8 and older. No maintained crate reads it.

use super::entries::{KeyEntry, KeyStore};
use crate::encrypted_key;
use crate::secret::Secret;
use types::ConfigError;

/// Length of the trailing integrity hash, in bytes.
const DIGEST_BYTES: usize = 20;
const MISSING_PASSWORD_MESSAGE: &str = "the store password is missing";
const PRIVATE_KEY_ENTRY: usize = 1;
const TRUSTED_CERTIFICATE_ENTRY: usize = 2;

/// A reader over a JKS file: the magic number, the version, and then the entries.
struct JksReader<'a>(&'a [u8]);

impl<'a> JksReader<'a> {
    fn read_bytes(&mut self, count: usize) -> Result<&'a [u8], ConfigError> {
        let (head, rest) = self
            .0
            .split_at_checked(count)
            .ok_or("unexpected end of file")?;
        self.0 = rest;
        Ok(head)
    }

    fn read_u32(&mut self) -> Result<usize, ConfigError> {
        let bytes = self.read_bytes(4)?;
        Ok(bytes
            .iter()
            .fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    /// Reads a string with a two-byte length prefix.
    fn read_string(&mut self) -> Result<&'a [u8], ConfigError> {
        let length = self.read_bytes(2)?;
        self.read_bytes(usize::from(length[0]) << 8 | usize::from(length[1]))
    }

    fn read_certificate(&mut self, version: usize) -> Result<Vec<u8>, ConfigError> {
        if version == 2 {
            let _kind = self.read_string()?;
        }
        let length = self.read_u32()?;
        Ok(self.read_bytes(length)?.to_vec())
    }

    /// Reads and decrypts a private key, followed by its certificate chain.
    fn read_key_entry(
        &mut self,
        version: usize,
        password: Option<&Secret>,
    ) -> Result<KeyEntry, ConfigError> {
        let key_bytes = self.read_u32()?;
        let encrypted = self.read_bytes(key_bytes)?;
        let password = password.ok_or(MISSING_PASSWORD_MESSAGE)?;
        let key = encrypted_key::decrypt_private_key(encrypted, password)?;

        let chain_length = self.read_u32()?;
        let mut chain = Vec::new();
        for _ in 0..chain_length {
            chain.push(self.read_certificate(version)?);
        }

        Ok(KeyEntry { key, chain })
    }
}

pub(super) fn read_store(
    bytes: &[u8],
    password: Option<&Secret>,
    key_password: Option<&Secret>,
) -> Result<KeyStore, ConfigError> {
    let (content, digest) = bytes
        .split_last_chunk::<DIGEST_BYTES>()
        .ok_or("unexpected end of file")?;
    // As in Java, the store's integrity is checked only if a password is given.
    if let Some(password) = password
        && !encrypted_key::verify_jks_digest(content, digest, password)
    {
        return Err("the password is wrong, or the file is corrupt".into());
    }

    let mut input = JksReader(content);
    let _magic = input.read_u32()?;
    let version = input.read_u32()?;
    let entry_count = input.read_u32()?;

    let mut store = KeyStore::default();
    for _ in 0..entry_count {
        let kind = input.read_u32()?;
        let _alias = input.read_string()?;
        let _date = input.read_bytes(8)?;

        match kind {
            PRIVATE_KEY_ENTRY => {
                let entry = input.read_key_entry(version, key_password.or(password))?;
                store.keys.push(entry);
            }
            TRUSTED_CERTIFICATE_ENTRY => store.certificates.push(input.read_certificate(version)?),
            _ => return Err("the store contains an entry of an unknown type".into()),
        }
    }

    Ok(store)
}
