//! Encryption of remote segments, compatible with Aiven's plugin: AES-256-GCM with a separate data key per segment. The
//! data key is stored in the manifest, encrypted with the operator's key pair (RSA-OAEP with SHA3-512).

use crate::cache::Cache;
use crate::settings::{EncryptionSettings, KeyFiles};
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
/// Size in bytes of an AES-256 key.
const DATA_KEY_BYTES: usize = 32;
/// Size in bytes of a segment's additional authenticated data.
const AAD_BYTES: usize = 32;
/// Maximum number of cached data keys. Decrypting one takes about a millisecond.
const MAX_CACHED_CIPHERS: usize = 1_000;

/// The reason why data cannot be encrypted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EncryptError {
    #[error("the system random number generator failed")]
    Random,
    /// The key pair cannot encrypt the data key, for this reason.
    #[error("{0}")]
    KeyWrap(String),
    #[error("invalid key length")]
    KeyLength,
    #[error("a chunk is too large to be encrypted")]
    TooLarge,
}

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

impl RsaKeyPair {
    fn load(files: &KeyFiles) -> Result<RsaKeyPair, ConfigError> {
        let public_pem = read_key_file(&files.public_key_path)?;
        let public = PublicKey::from_public_key_pem(&public_pem).map_err(|error| {
            let path = files.public_key_path.display();
            format!("{path} is not a PEM-encoded RSA public key (X.509): {error}")
        })?;

        let private_pem = read_key_file(&files.private_key_path)?;
        let private = PrivateKey::from_pkcs8_pem(&private_pem).map_err(|error| {
            let path = files.private_key_path.display();
            format!("{path} is not a PEM-encoded RSA private key (PKCS#8): {error}")
        })?;

        Ok(RsaKeyPair { public, private })
    }
}

fn read_key_file(path: &Path) -> Result<String, ConfigError> {
    std::fs::File::open(path)
        .and_then(text_file::read_to_string)
        .map_err(|error| format!("{}: {error}", path.display()).into())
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
        let mut key_pairs = BTreeMap::new();
        for files in &settings.key_pairs {
            key_pairs.insert(files.id.clone(), RsaKeyPair::load(files)?);
        }

        Ok(KeyRing {
            active: settings.active.clone(),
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
    pub(crate) fn generate_data_key(&self) -> Result<Option<(Encryption, Cipher)>, EncryptError> {
        let Some(id) = &self.active else {
            return Ok(None);
        };
        // The settings parser has checked that the active ID names a key pair.
        let Some(pair) = self.key_pairs.get(id) else {
            return Ok(None);
        };

        let mut key = [0; DATA_KEY_BYTES];
        let mut aad = vec![0; AAD_BYTES];
        self.random
            .fill(&mut key)
            .map_err(|_| EncryptError::Random)?;
        self.random
            .fill(&mut aad)
            .map_err(|_| EncryptError::Random)?;

        let wrapped = pair
            .public
            .oaep_encrypt::<Sha3_512>(&key)
            .map_err(|error| EncryptError::KeyWrap(error.to_string()))?;
        let encryption = Encryption {
            data_key: format!("{id}:{}", STANDARD.encode(wrapped)),
            aad: STANDARD.encode(&aad),
        };

        let cipher = Cipher::new(&key, aad).ok_or(EncryptError::KeyLength)?;
        Ok(Some((encryption, cipher)))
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

    /// Decrypts a data key of the form `KEY_PAIR_ID:BASE64` with the private key of that pair.
    fn unwrap_data_key(&self, encryption: &Encryption) -> Result<Cipher, ObjectDecodeError> {
        let Some((id, wrapped)) = encryption.data_key.split_once(':') else {
            return Err(invalid_data_key("the key pair id is missing"));
        };
        let Some(pair) = self.key_pairs.get(id) else {
            return Err(ObjectDecodeError::Encrypted(id.to_owned()));
        };

        let wrapped = STANDARD.decode(wrapped).map_err(invalid_data_key)?;
        let aad = STANDARD.decode(&encryption.aad).map_err(invalid_data_key)?;

        let Ok(key) = pair.private.oaep_decrypt::<Sha3_512>(&wrapped) else {
            let reason = format!("cannot be decrypted with this node's key pair {id}");
            return Err(invalid_data_key(reason));
        };

        Cipher::new(&key, aad).ok_or_else(|| {
            let len = key.len();
            invalid_data_key(format!("length is {len} bytes, expected {DATA_KEY_BYTES}"))
        })
    }
}

fn invalid_data_key(reason: impl std::fmt::Display) -> ObjectDecodeError {
    ObjectDecodeError::Manifest(format!("invalid data key: {reason}"))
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
    pub(crate) fn encrypt(&self, plain: &[u8]) -> Result<Vec<u8>, EncryptError> {
        if plain.is_empty() {
            return Ok(Vec::new());
        }

        let mut nonce = [0; NONCE_LEN];
        self.random
            .fill(&mut nonce)
            .map_err(|_| EncryptError::Random)?;

        let mut sealed = Vec::with_capacity(plain.len() + ENCRYPTION_OVERHEAD_BYTES as usize);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);

        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self
            .key
            .seal_in_place_separate_tag(nonce, Aad::from(&self.aad), &mut sealed[NONCE_LEN..])
            .map_err(|_| EncryptError::TooLarge)?;
        sealed.extend_from_slice(tag.as_ref());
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
        let (nonce, ciphertext) = sealed
            .split_first_chunk::<NONCE_LEN>()
            .ok_or_else(damaged)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);

        let mut plain = ciphertext.to_vec();
        let len = self
            .key
            .open_in_place(nonce, Aad::from(&self.aad), &mut plain)
            .map_err(|_| damaged())?
            .len();
        plain.truncate(len);
        Ok(plain)
    }
}
