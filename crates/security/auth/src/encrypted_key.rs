//! Decrypts password-protected PKCS #8 keys, as they appear in PEM files and JKS stores.
//!
//! The `pkcs8` crate implements PBES2 (RFC 8018). This module adds two older encryption schemes that the crate lacks:
//! PBE-SHA1-3DES (RFC 7292), which Kafka users need for PEM keys on older JDKs, and the proprietary scheme used in JKS
//! stores.

use crate::secret::Secret;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt, KeyIvInit};
use pkcs8::der::Decode;
use pkcs8::{EncryptedPrivateKeyInfoRef, ObjectIdentifier};
use pkcs12::kdf::{Pkcs12KeyType, derive_key_utf8};
use pkcs12::pbe_params::{EncryptedPrivateKeyInfo, Pkcs12PbeParams};
use ring::digest;
use subtle::ConstantTimeEq;
use types::ConfigError;

/// Maximum number of key derivation iterations, so that a key file cannot stall startup. For comparison, keytool uses
/// 10,000 and openssl uses up to 600,000.
const ITERATIONS_MAX: u32 = 10_000_000;

const JKS_KEY_PROTECTOR_OID: ObjectIdentifier =
    ObjectIdentifier::new_unwrap("1.3.6.1.4.1.42.2.17.1.1");

pub(crate) const WRONG_PASSWORD_MESSAGE: &str = "the password is wrong";
const UNSUPPORTED_CIPHER_MESSAGE: &str = "the private key uses an unsupported encryption scheme: convert it with `openssl pkcs8 -topk8 -v2 aes-256-cbc`";

/// Decrypts a PKCS #8 `EncryptedPrivateKeyInfo`.
pub(crate) fn decrypt_private_key(der: &[u8], password: &Secret) -> Result<Vec<u8>, ConfigError> {
    let info = EncryptedPrivateKeyInfo::from_der(der).map_err(|_| UNSUPPORTED_CIPHER_MESSAGE)?;
    let algorithm = info.encryption_algorithm;
    let encrypted = info.encrypted_data.as_bytes();

    let key = match algorithm.oid {
        JKS_KEY_PROTECTOR_OID => decrypt_jks_key(encrypted, password),
        pkcs12::PKCS_12_PBE_WITH_SHAAND3_KEY_TRIPLE_DES_CBC => {
            let parameters = algorithm.parameters.ok_or(UNSUPPORTED_CIPHER_MESSAGE)?;
            let parameters: Pkcs12PbeParams = parameters
                .decode_as()
                .map_err(|_| UNSUPPORTED_CIPHER_MESSAGE)?;
            if parameters.iterations.unsigned_abs() > ITERATIONS_MAX {
                return Err(UNSUPPORTED_CIPHER_MESSAGE.into());
            }
            decrypt_triple_des(encrypted, &parameters, password)
        }
        _ => return decrypt_pbes2(der, password),
    };

    Ok(key.ok_or(WRONG_PASSWORD_MESSAGE)?)
}

/// Decrypts an `EncryptedPrivateKeyInfo` that uses PBES2 with PBKDF2.
fn decrypt_pbes2(der: &[u8], password: &Secret) -> Result<Vec<u8>, ConfigError> {
    let info = EncryptedPrivateKeyInfoRef::from_der(der).map_err(|_| UNSUPPORTED_CIPHER_MESSAGE)?;
    let parameters = info
        .encryption_algorithm
        .pbes2()
        .ok_or(UNSUPPORTED_CIPHER_MESSAGE)?;
    let kdf = parameters.kdf.pbkdf2().ok_or(UNSUPPORTED_CIPHER_MESSAGE)?;
    if kdf.iteration_count > ITERATIONS_MAX {
        return Err(UNSUPPORTED_CIPHER_MESSAGE.into());
    }

    let key = info
        .decrypt(password.expose_secret())
        .map_err(|_| WRONG_PASSWORD_MESSAGE)?;
    Ok(key.as_bytes().to_vec())
}

/// Decrypts a key that uses PBE-SHA1-3DES. Returns `None` if the password is wrong.
fn decrypt_triple_des(
    encrypted: &[u8],
    parameters: &Pkcs12PbeParams,
    password: &Secret,
) -> Option<Vec<u8>> {
    const KEY_BYTES: usize = 24;
    const IV_BYTES: usize = 8;

    let password = password.expose_secret();
    let salt = parameters.salt.as_bytes();
    let derive = |purpose, length| {
        derive_key_utf8::<sha1::Sha1>(password, salt, purpose, parameters.iterations, length)
    };
    let key = derive(Pkcs12KeyType::EncryptionKey, KEY_BYTES).ok()?;
    let iv = derive(Pkcs12KeyType::Iv, IV_BYTES).ok()?;

    let cipher = cbc::Decryptor::<des::TdesEde3>::new_from_slices(&key, &iv).ok()?;
    let mut buffer = encrypted.to_vec();
    let decrypted = cipher.decrypt_padded::<Pkcs7>(&mut buffer).ok()?;
    Some(decrypted.to_vec())
}

fn password_utf16(password: &Secret) -> Vec<u8> {
    password
        .expose_secret()
        .encode_utf16()
        .flat_map(u16::to_be_bytes)
        .collect()
}

/// Decrypts a JKS key entry, which consists of a salt, the key XORed with a SHA-1 keystream, and a hash of the password
/// and key.
fn decrypt_jks_key(encrypted: &[u8], password: &Secret) -> Option<Vec<u8>> {
    const SHA1_DIGEST_BYTES: usize = 20;

    let (salt, rest) = encrypted.split_at_checked(SHA1_DIGEST_BYTES)?;
    let key_bytes = rest.len().checked_sub(SHA1_DIGEST_BYTES)?;
    let (encrypted_key, checksum) = rest.split_at(key_bytes);
    let password = password_utf16(password);

    let mut keystream = hash_with_password(&password, salt);
    let mut key = Vec::with_capacity(key_bytes);
    for block in encrypted_key.chunks(SHA1_DIGEST_BYTES) {
        for (byte, mask) in block.iter().zip(keystream.as_ref()) {
            key.push(byte ^ mask);
        }
        keystream = hash_with_password(&password, keystream.as_ref());
    }

    let expected_checksum = hash_with_password(&password, &key);
    let is_intact = bool::from(expected_checksum.as_ref().ct_eq(checksum));
    is_intact.then_some(key)
}

fn hash_with_password(password: &[u8], data: &[u8]) -> digest::Digest {
    digest::digest(
        &digest::SHA1_FOR_LEGACY_USE_ONLY,
        &[password, data].concat(),
    )
}

/// Verifies the integrity hash at the end of a JKS store.
pub(crate) fn verify_jks_digest(data: &[u8], seal: &[u8], password: &Secret) -> bool {
    let sealed = [&password_utf16(password)[..], b"Mighty Aphrodite", data].concat();
    digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &sealed)
        .as_ref()
        .ct_eq(seal)
        .into()
}
