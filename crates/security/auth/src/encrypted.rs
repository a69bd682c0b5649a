//! Private keys and key stores under a password: the schemes that keytool and openssl have written by default over the
//! years (RFC 8018, RFC 7292), and that of Java's first key stores.

use crate::der::{Der, OCTETS, OID, SEQUENCE};
use crate::secret::Secret;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt, InnerIvInit, KeyIvInit};
use ring::{digest, hmac, pbkdf2};
use std::num::NonZeroU32;
use subtle::ConstantTimeEq;

/// A store that asks for more rounds would only keep a start busy: keytool writes 10,000, openssl up to 600,000.
const ROUNDS_MAX: u32 = 10_000_000;

const PBES2: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 5, 13];
const PBKDF2: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 5, 12];
/// The functions of PBKDF2 begin with this; the last byte tells which one it is.
const HMAC_PREFIX: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 2];
/// AES begins with this, in all sizes and modes.
const AES_PREFIX: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 1];
const TRIPLE_DES: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 3, 7];
/// The schemes of PKCS #12 begin with this.
const PKCS12_PREFIX: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 1];
const JKS: &[u8] = &[0x2b, 6, 1, 4, 1, 0x2a, 2, 17, 1, 1];
const SHA1: &[u8] = &[0x2b, 14, 3, 2, 26];
const SHA256: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 1];
const SHA512: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 3];

const WRONG: &str = "the password does not fit";
const UNREADABLE: &str = "its encryption cannot be read";

/// Decrypts a PKCS #8 key under a password.
pub(crate) fn private_key(encrypted: &[u8], password: &Secret) -> Result<Vec<u8>, String> {
    let mut info = Der::new(encrypted).open(SEQUENCE).ok_or(UNREADABLE)?;
    let algorithm = info.open(SEQUENCE).ok_or(UNREADABLE)?;
    decrypt(algorithm, info.read(OCTETS).ok_or(UNREADABLE)?, password)
}

/// Decrypts what stands beside an algorithm's identifier.
pub(crate) fn decrypt(mut algorithm: Der<'_>, encrypted: &[u8], password: &Secret) -> Result<Vec<u8>, String> {
    let scheme = algorithm.read(OID).ok_or(UNREADABLE)?;
    if scheme == JKS {
        return jks_key(encrypted, password).ok_or_else(|| WRONG.to_owned());
    }
    let mut parameters = algorithm.open(SEQUENCE).ok_or(UNREADABLE)?;
    if scheme == PBES2 {
        return pbes2(parameters, encrypted, password);
    }
    let salt = parameters.read(OCTETS).ok_or(UNREADABLE)?;
    let rounds = rounds(parameters.number())?;
    let key = |length| pkcs12_key(&digest::SHA1_FOR_LEGACY_USE_ONLY, KEY, password, salt, rounds, length);
    let iv = pkcs12_key(&digest::SHA1_FOR_LEGACY_USE_ONLY, IV, password, salt, rounds, 8);
    let plain = match scheme.strip_prefix(PKCS12_PREFIX) {
        Some([3]) => open::<des::TdesEde3>(&key(24), &iv, encrypted),
        Some([5]) => rc2(&key(16), &iv, encrypted),
        Some([6]) => rc2(&key(5), &iv, encrypted),
        _ => {
            return Err(
                "it is encrypted in a way that is not known: write it again with a current keytool or openssl".into()
            );
        }
    };
    plain.ok_or_else(|| WRONG.to_owned())
}

/// A password, PBKDF2 and a block cipher (RFC 8018, 6.2).
fn pbes2(mut parameters: Der<'_>, encrypted: &[u8], password: &Secret) -> Result<Vec<u8>, String> {
    let mut derivation = parameters.open(SEQUENCE).ok_or(UNREADABLE)?;
    if derivation.read(OID) != Some(PBKDF2) {
        return Err("its key is not made by PBKDF2: write it again with a current keytool or openssl".to_owned());
    }
    let mut derivation = derivation.open(SEQUENCE).ok_or(UNREADABLE)?;
    let salt = derivation.read(OCTETS).ok_or(UNREADABLE)?;
    let rounds = rounds(derivation.number())?;
    let _key_length = derivation.number();
    let function = derivation.open(SEQUENCE).and_then(|mut function| function.read(OID));
    // Without a function it is HMAC with SHA-1.
    let function = match function.map_or(Some(&[7][..]), |function| function.strip_prefix(HMAC_PREFIX)) {
        Some([7]) => pbkdf2::PBKDF2_HMAC_SHA1,
        Some([9]) => pbkdf2::PBKDF2_HMAC_SHA256,
        Some([10]) => pbkdf2::PBKDF2_HMAC_SHA384,
        Some([11]) => pbkdf2::PBKDF2_HMAC_SHA512,
        _ => return Err(UNREADABLE.to_owned()),
    };
    let mut cipher = parameters.open(SEQUENCE).ok_or(UNREADABLE)?;
    let (cipher, iv) = (cipher.read(OID).ok_or(UNREADABLE)?, cipher.read(OCTETS).ok_or(UNREADABLE)?);
    let key = |length: usize| {
        let mut key = vec![0; length];
        pbkdf2::derive(function, rounds, salt, password.reveal().as_bytes(), &mut key);
        key
    };
    let plain = match cipher.strip_prefix(AES_PREFIX) {
        Some([2]) => open::<aes::Aes128>(&key(16), iv, encrypted),
        Some([22]) => open::<aes::Aes192>(&key(24), iv, encrypted),
        Some([42]) => open::<aes::Aes256>(&key(32), iv, encrypted),
        None if cipher == TRIPLE_DES => open::<des::TdesEde3>(&key(24), iv, encrypted),
        _ => return Err("its cipher is not known: AES in CBC mode is what keytool and openssl write".to_owned()),
    };
    plain.ok_or_else(|| WRONG.to_owned())
}

fn rounds(number: Option<u32>) -> Result<NonZeroU32, String> {
    let number = number.filter(|number| *number <= ROUNDS_MAX);
    number.and_then(NonZeroU32::new).ok_or_else(|| UNREADABLE.to_owned())
}

/// `None` when the padding is not one: the key was wrong.
fn open<C>(key: &[u8], iv: &[u8], encrypted: &[u8]) -> Option<Vec<u8>>
where
    cbc::Decryptor<C>: KeyIvInit + BlockModeDecrypt,
    C: cbc::cipher::BlockCipherDecrypt,
{
    unpad(cbc::Decryptor::<C>::new_from_slices(key, iv).ok()?, encrypted)
}

fn rc2(key: &[u8], iv: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
    let cipher = rc2::Rc2::new_with_eff_key_len(key, 8 * key.len());
    unpad(cbc::Decryptor::inner_iv_slice_init(cipher, iv).ok()?, encrypted)
}

fn unpad(cipher: impl BlockModeDecrypt, encrypted: &[u8]) -> Option<Vec<u8>> {
    let mut buffer = encrypted.to_vec();
    let length = cipher.decrypt_padded::<Pkcs7>(&mut buffer).ok()?.len();
    buffer.truncate(length);
    Some(buffer)
}

/// The purposes of a key of PKCS #12.
const KEY: u8 = 1;
const IV: u8 = 2;
const MAC: u8 = 3;

/// RFC 7292, appendix B.
fn pkcs12_key(
    hash: &'static digest::Algorithm,
    purpose: u8,
    password: &Secret,
    salt: &[u8],
    rounds: NonZeroU32,
    length: usize,
) -> Vec<u8> {
    let block = hash.block_len();
    let fill = |bytes: &[u8]| -> Vec<u8> {
        let length = bytes.len().div_ceil(block) * block;
        bytes.iter().copied().cycle().take(length).collect()
    };
    let mut password = utf16(password);
    password.extend([0, 0]);
    let mut input = fill(salt);
    input.extend(fill(&password));
    let mut key = Vec::new();
    while key.len() < length {
        let first = [&vec![purpose; block][..], &input].concat();
        let mut hashed = digest::digest(hash, &first);
        for _ in 1..rounds.get() {
            hashed = digest::digest(hash, hashed.as_ref());
        }
        key.extend_from_slice(hashed.as_ref());
        let add: Vec<u8> = hashed.as_ref().iter().copied().cycle().take(block).collect();
        input.chunks_exact_mut(block).for_each(|part| add_one_more(part, &add));
    }
    key.truncate(length);
    key
}

/// `part = part + other + 1`, both as one large number.
fn add_one_more(part: &mut [u8], other: &[u8]) {
    let mut carry = 1_u16;
    for (digit, more) in part.iter_mut().zip(other).rev() {
        carry += u16::from(*digit) + u16::from(*more);
        *digit = (carry & 0xff) as u8;
        carry >>= 8;
    }
}

/// Checks the seal of a PKCS #12 store: `data` is what it is over.
pub(crate) fn check_seal(mut seal: Der<'_>, data: &[u8], password: &Secret) -> Result<(), String> {
    let mut info = seal.open(SEQUENCE).ok_or(UNREADABLE)?;
    let hash = info.open(SEQUENCE).and_then(|mut algorithm| algorithm.read(OID));
    let (hash, algorithm) = match hash.ok_or(UNREADABLE)? {
        SHA1 => (&digest::SHA1_FOR_LEGACY_USE_ONLY, hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
        SHA256 => (&digest::SHA256, hmac::HMAC_SHA256),
        SHA512 => (&digest::SHA512, hmac::HMAC_SHA512),
        _ => return Err("its seal is of a kind that is not known: write it again with keytool's defaults".to_owned()),
    };
    let tag = info.read(OCTETS).ok_or(UNREADABLE)?;
    let salt = seal.read(OCTETS).ok_or(UNREADABLE)?;
    let rounds = rounds(Some(seal.number().unwrap_or(1)))?;
    let key = pkcs12_key(hash, MAC, password, salt, rounds, hash.output_len());
    hmac::verify(&hmac::Key::new(algorithm, &key), data, tag).map_err(|_| WRONG.to_owned())
}

fn utf16(password: &Secret) -> Vec<u8> {
    password.reveal().encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// A key of a JKS store: a salt, the key under a stream of hashes, and a hash of both password and key.
fn jks_key(encrypted: &[u8], password: &Secret) -> Option<Vec<u8>> {
    const HASH: usize = 20;
    let (salt, rest) = encrypted.split_at_checked(HASH)?;
    let (encrypted, check) = rest.split_at_checked(rest.len().checked_sub(HASH)?)?;
    let password = utf16(password);
    let hash = |more: &[u8]| digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &[&password[..], more].concat());
    let mut stream = hash(salt);
    let mut key = Vec::with_capacity(encrypted.len());
    for part in encrypted.chunks(HASH) {
        key.extend(part.iter().zip(stream.as_ref()).map(|(byte, mask)| byte ^ mask));
        stream = hash(stream.as_ref());
    }
    bool::from(hash(&key).as_ref().ct_eq(check)).then_some(key)
}

/// Checks the hash at the end of a JKS store.
pub(crate) fn check_jks_seal(data: &[u8], seal: &[u8], password: &Secret) -> bool {
    let sealed = [&utf16(password)[..], b"Mighty Aphrodite", data].concat();
    digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &sealed).as_ref().ct_eq(seal).into()
}
