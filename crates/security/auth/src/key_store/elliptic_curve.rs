//! Completes the elliptic curve keys that Java generates. RFC 5915 makes the public key inside a private key optional.
//! Java omits it, but the TLS library requires it.

use crate::distinguished_name::elliptic_curve_public_key;
use pkcs8::der::asn1::Any;
use pkcs8::der::{Decode, Encode, Tag, TagNumber, Tagged};

/// The tag of `publicKey` in an `ECPrivateKey`.
const PUBLIC_KEY_TAG: Tag = Tag::ContextSpecific {
    constructed: true,
    number: TagNumber(1),
};

/// Returns the PKCS #8 `key` with the public key of its `certificate` added. Returns `None` unless `key` is an elliptic
/// curve key without one. The TLS library checks that the two keys belong together.
pub(super) fn with_public_key(key: &[u8], certificate: &[u8]) -> Option<Vec<u8>> {
    // PrivateKeyInfo is a sequence of version, algorithm and private key (RFC 5208).
    const PRIVATE_KEY_INDEX: usize = 2;
    // That private key is an ECPrivateKey: version, secret, and optional parameters and public key (RFC 5915).
    const SECRET_INDEX: usize = 1;

    let point = elliptic_curve_public_key(certificate)?;
    let mut info = Vec::<Any>::from_der(key).ok()?;
    let private_key = info.get_mut(PRIVATE_KEY_INDEX)?;
    if private_key.tag() != Tag::OctetString {
        return None;
    }

    let mut fields = Vec::<Any>::from_der(private_key.value()).ok()?;
    let has_secret = fields.get(SECRET_INDEX)?.tag() == Tag::OctetString;
    let has_public_key = fields.iter().any(|field| field.tag() == PUBLIC_KEY_TAG);
    if !has_secret || has_public_key {
        return None;
    }

    // A bit string starts with its number of unused bits.
    let bits = Any::new(Tag::BitString, [&[0], &point[..]].concat()).ok()?;
    fields.push(Any::new(PUBLIC_KEY_TAG, bits.to_der().ok()?).ok()?);
    *private_key = Any::new(Tag::OctetString, fields.to_der().ok()?).ok()?;
    info.to_der().ok()
}
