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
    let (algorithm, encrypted) = (info.encryption_algorithm, info.encrypted_data.as_bytes());
    let key = match algorithm.oid {
        JKS_KEY_PROTECTOR_OID => decrypt_jks_key(encrypted, password),
        pkcs12::PKCS_12_PBE_WITH_SHAAND3_KEY_TRIPLE_DES_CBC => {
            let parameters = algorithm
                .parameters
                .and_then(|any| any.decode_as::<Pkcs12PbeParams>().ok());
            let parameters = parameters
                .filter(|parameters| parameters.iterations.unsigned_abs() <= ITERATIONS_MAX);
            decrypt_triple_des(
                encrypted,
                &parameters.ok_or(UNSUPPORTED_CIPHER_MESSAGE)?,
                password,
            )
        }
        _ => {
            let info = EncryptedPrivateKeyInfoRef::from_der(der)
                .map_err(|_| UNSUPPORTED_CIPHER_MESSAGE)?;
            let kdf = info
                .encryption_algorithm
                .pbes2()
                .and_then(|parameters| parameters.kdf.pbkdf2());
            kdf.filter(|kdf| kdf.iteration_count <= ITERATIONS_MAX)
                .ok_or(UNSUPPORTED_CIPHER_MESSAGE)?;
            info.decrypt(password.expose_secret())
                .ok()
                .map(|key| key.as_bytes().to_vec())
        }
    };
    Ok(key.ok_or(WRONG_PASSWORD_MESSAGE)?)
}

fn decrypt_triple_des(
    encrypted: &[u8],
    parameters: &Pkcs12PbeParams,
    password: &Secret,
) -> Option<Vec<u8>> {
    let Pkcs12PbeParams { salt, iterations } = parameters;
    let derive = |purpose, length| {
        derive_key_utf8::<sha1::Sha1>(
            password.expose_secret(),
            salt.as_bytes(),
            purpose,
            *iterations,
            length,
        )
        .ok()
    };
    let (key, iv) = (
        derive(Pkcs12KeyType::EncryptionKey, 24)?,
        derive(Pkcs12KeyType::Iv, 8)?,
    );
    let cipher = cbc::Decryptor::<des::TdesEde3>::new_from_slices(&key, &iv).ok()?;
    cipher
        .decrypt_padded::<Pkcs7>(&mut encrypted.to_vec())
        .ok()
        .map(<[u8]>::to_vec)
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
    let (encrypted, check) = rest.split_at_checked(rest.len().checked_sub(SHA1_DIGEST_BYTES)?)?;
    let password = password_utf16(password);
    let hash = |more: &[u8]| {
        digest::digest(
            &digest::SHA1_FOR_LEGACY_USE_ONLY,
            &[&password[..], more].concat(),
        )
    };
    let mut stream = hash(salt);
    let mut key = Vec::with_capacity(encrypted.len());
    for part in encrypted.chunks(SHA1_DIGEST_BYTES) {
        key.extend(
            part.iter()
                .zip(stream.as_ref())
                .map(|(byte, mask)| byte ^ mask),
        );
        stream = hash(stream.as_ref());
    }
    bool::from(hash(&key).as_ref().ct_eq(check)).then_some(key)
}

/// Verifies the integrity hash at the end of a JKS store.
pub(crate) fn verify_jks_digest(data: &[u8], seal: &[u8], password: &Secret) -> bool {
    let sealed = [&password_utf16(password)[..], b"Mighty Aphrodite", data].concat();
    digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &sealed)
        .as_ref()
        .ct_eq(seal)
        .into()
}
