//! Encryption of remote segments, compatible with Aiven's plugin: AES-256-GCM with a separate data key per segment. The
//! data key is stored in the manifest, encrypted with the operator's key pair (RSA-OAEP with SHA3-512).

use crate::cache::Cache;
use crate::settings::EncryptionSettings;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use remote_log::layout::{Encryption, ObjectDecodeError};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use rsa::pkcs8::{DecodePrivateKey, DecodePublicKey};
use rsa::{PrivateKey, PublicKey};
use sha3::Sha3_512;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use types::ConfigError;

/// Encryption overhead in bytes per chunk and index: a leading nonce and a trailing tag.
pub(crate) const ENCRYPTION_OVERHEAD_BYTES: u64 = (NONCE_LEN + 16) as u64;
/// Size in bytes of a segment's additional authenticated data.
const AAD_BYTES: usize = 32;
/// Maximum number of cached data keys. Decrypting one takes about a millisecond.
const MAX_CACHED_CIPHERS: usize = 1_000;

/// The key pairs of a node.
#[derive(Debug)]
pub(crate) struct KeyRing {
    /// ID of the key pair for new uploads, or `None` if they are not encrypted.
    active: Option<String>,
    key_pairs: BTreeMap<String, RsaKeyPair>,
    ciphers: Cache<String, Arc<Cipher>>,
    random: SystemRandom,
}

struct RsaKeyPair {
    public: PublicKey,
    private: PrivateKey,
}

impl std::fmt::Debug for RsaKeyPair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a key pair")
    }
}

/// The data key of one segment.
#[derive(Debug)]
pub(crate) struct Cipher {
    key: LessSafeKey,
    aad: Vec<u8>,
    random: SystemRandom,
}

impl KeyRing {
    /// Loads all key pairs from their files.
    ///
    /// # Errors
    ///
    /// Fails with the path of a file that cannot be read or contains no valid key.
    pub(crate) fn load(settings: &EncryptionSettings) -> Result<KeyRing, ConfigError> {
        let read = |path: &Path| {
            std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
        };
        let mut key_pairs = BTreeMap::new();
        for files in &settings.key_pairs {
            let (public, private) = (&files.public_key_path, &files.private_key_path);
            let pair = RsaKeyPair {
                public: PublicKey::from_public_key_pem(&read(public)?).map_err(|error| {
                    format!(
                        "{} is not a PEM-encoded RSA public key (X.509): {error}",
                        public.display()
                    )
                })?,
                private: PrivateKey::from_pkcs8_pem(&read(private)?).map_err(|error| {
                    format!(
                        "{} is not a PEM-encoded RSA private key (PKCS#8): {error}",
                        private.display()
                    )
                })?,
            };
            key_pairs.insert(files.id.clone(), pair);
        }
        let active = settings.active.clone();
        Ok(KeyRing {
            active,
            key_pairs,
            ciphers: Cache::new(MAX_CACHED_CIPHERS),
            random: SystemRandom::new(),
        })
    }

    /// Generates a data key for a segment and returns its manifest entry and cipher, or `None` if encryption is
    /// disabled.
    ///
    /// # Errors
    ///
    /// Fails if the system's random number generator fails or the data key cannot be encrypted.
    pub(crate) fn generate_data_key(&self) -> Result<Option<(Encryption, Cipher)>, String> {
        let Some((id, pair)) = self
            .active
            .as_ref()
            .and_then(|id| self.key_pairs.get_key_value(id))
        else {
            return Ok(None);
        };
        let (mut key, mut aad) = ([0; 32], vec![0; AAD_BYTES]);
        let filled = self
            .random
            .fill(&mut key)
            .and_then(|()| self.random.fill(&mut aad));
        filled.map_err(|_| "the system random number generator failed".to_owned())?;
        let wrapped = pair
            .public
            .oaep_encrypt::<Sha3_512>(&key)
            .map_err(|error| error.to_string())?;
        let data_key = format!("{id}:{}", STANDARD.encode(wrapped));
        let encryption = Encryption {
            data_key,
            aad: STANDARD.encode(&aad),
        };
        Ok(Some((
            encryption,
            Cipher::new(&key, aad).ok_or("invalid key length")?,
        )))
    }

    /// Decrypts a segment's data key from its manifest entry.
    ///
    /// # Errors
    ///
    /// Returns [`ObjectDecodeError::Encrypted`] if this node lacks the key pair. Also fails if the manifest is corrupt.
    pub(crate) async fn cipher_for_segment(
        &self,
        encryption: &Encryption,
    ) -> Result<Arc<Cipher>, ObjectDecodeError> {
        let cell = self.ciphers.get_or_insert(&encryption.data_key, 1);
        cell.get_or_try_init(async || self.unwrap_data_key(encryption).map(Arc::new))
            .await
            .cloned()
    }

    fn unwrap_data_key(&self, encryption: &Encryption) -> Result<Cipher, ObjectDecodeError> {
        let invalid = |reason: &dyn std::fmt::Display| {
            ObjectDecodeError::Manifest(format!("invalid data key: {reason}"))
        };
        let (id, wrapped) = encryption
            .data_key
            .split_once(':')
            .ok_or_else(|| invalid(&"the key pair id is missing"))?;
        let pair = self
            .key_pairs
            .get(id)
            .ok_or_else(|| ObjectDecodeError::Encrypted(id.to_owned()))?;
        let wrapped = STANDARD.decode(wrapped).map_err(|error| invalid(&error))?;
        let aad = STANDARD
            .decode(&encryption.aad)
            .map_err(|error| invalid(&error))?;
        let key = pair.private.oaep_decrypt::<Sha3_512>(&wrapped);
        let key = key.map_err(|_| {
            invalid(&format!(
                "cannot be decrypted with this node's key pair {id}"
            ))
        })?;
        Cipher::new(&key, aad)
            .ok_or_else(|| invalid(&format!("length is {} bytes, expected 32", key.len())))
    }
}

impl Cipher {
    fn new(key: &[u8], aad: Vec<u8>) -> Option<Cipher> {
        let key = UnboundKey::new(&AES_256_GCM, key).ok()?;
        Some(Cipher {
            key: LessSafeKey::new(key),
            aad,
            random: SystemRandom::new(),
        })
    }

    /// Encrypts a chunk or an index. Empty input yields empty output.
    ///
    /// # Errors
    ///
    /// Fails if the system's random number generator fails.
    pub(crate) fn encrypt(&self, plain: &[u8]) -> Result<Vec<u8>, String> {
        if plain.is_empty() {
            return Ok(Vec::new());
        }
        let mut nonce = [0; NONCE_LEN];
        self.random
            .fill(&mut nonce)
            .map_err(|_| "the system random number generator failed".to_owned())?;
        let mut sealed = Vec::with_capacity(plain.len() + ENCRYPTION_OVERHEAD_BYTES as usize);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);
        let tag = self.key.seal_in_place_separate_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(&self.aad),
            &mut sealed[NONCE_LEN..],
        );
        sealed.extend_from_slice(
            tag.map_err(|_| "a chunk is too large to be encrypted".to_owned())?
                .as_ref(),
        );
        Ok(sealed)
    }

    /// Decrypts the output of [`Cipher::encrypt`].
    ///
    /// # Errors
    ///
    /// Fails if the data does not pass authentication.
    pub(crate) fn decrypt(&self, sealed: &[u8]) -> Result<Vec<u8>, ObjectDecodeError> {
        if sealed.is_empty() {
            return Ok(Vec::new());
        }
        let damaged =
            || ObjectDecodeError::Chunk("authentication failed during decryption".to_owned());
        let (nonce, rest) = sealed
            .split_first_chunk::<NONCE_LEN>()
            .ok_or_else(damaged)?;
        let mut plain = rest.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let len = self
            .key
            .open_in_place(nonce, Aad::from(&self.aad), &mut plain)
            .map_err(|_| damaged())?
            .len();
        plain.truncate(len);
        Ok(plain)
    }
}
