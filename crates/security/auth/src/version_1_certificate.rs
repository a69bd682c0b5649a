//! Reads X.509 version 1 certificates (RFC 5280, section 4.1), which rustls cannot parse. Nothing is verified here.

use crate::distinguished_name::parse_certificate;
use std::ops::RangeInclusive;
use x509_parser::asn1_rs::{Any, Class, FromDer, Tag};

/// The fields of a version 1 certificate. Names and algorithms are DER, without their enclosing SEQUENCE.
#[derive(Debug)]
pub struct Version1Certificate<'a> {
    /// The bytes that the issuer has signed.
    pub signed_bytes: &'a [u8],
    /// The algorithm of `signature`.
    pub signature_algorithm: &'a [u8],
    /// The issuer's signature.
    pub signature: &'a [u8],
    /// The issuer's name.
    pub issuer: &'a [u8],
    /// The validity period, in seconds since the Unix epoch.
    pub validity_secs: RangeInclusive<i64>,
    /// The subject's common name, if it has exactly one.
    pub common_name: Option<String>,
    /// The subject's public key.
    pub public_key: PublicKey<'a>,
    /// The subject's public key as a complete `SubjectPublicKeyInfo`.
    pub public_key_info: &'a [u8],
}

impl<'a> Version1Certificate<'a> {
    /// Parses a DER certificate. Returns `None` if it is malformed, or has any field that version 1 lacks. A
    /// certificate with extensions is therefore never read as one without restrictions.
    #[must_use]
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let mut input = der;
        let mut certificate = take(&mut input, Tag::Sequence)?.contents;
        let signed = take(&mut certificate, Tag::Sequence)?;
        let signature_algorithm = take(&mut certificate, Tag::Sequence)?.contents;
        let signature = take_bit_string(&mut certificate)?;

        // Later versions start with a version field instead of the serial number.
        let mut fields = signed.contents;
        let _serial_number = take(&mut fields, Tag::Integer)?;
        let signed_algorithm = take(&mut fields, Tag::Sequence)?.contents;
        let issuer = take(&mut fields, Tag::Sequence)?.contents;
        let _validity = take(&mut fields, Tag::Sequence)?;
        let _subject = take(&mut fields, Tag::Sequence)?;
        let public_key_info = take(&mut fields, Tag::Sequence)?;

        let has_trailing_data = !input.is_empty() || !certificate.is_empty() || !fields.is_empty();
        if has_trailing_data || signed_algorithm != signature_algorithm {
            return None;
        }

        let decoded = parse_certificate(der)?;
        let validity = decoded.validity();
        let common_names: Vec<_> = decoded.subject().iter_common_name().collect();
        let common_name = match common_names.as_slice() {
            [name] => name.as_str().ok().map(str::to_owned),
            _ => None,
        };

        Some(Version1Certificate {
            signed_bytes: signed.encoded,
            signature_algorithm,
            signature,
            issuer,
            validity_secs: validity.not_before.timestamp()..=validity.not_after.timestamp(),
            common_name,
            public_key: PublicKey::parse(public_key_info.contents)?,
            public_key_info: public_key_info.encoded,
        })
    }
}

/// A public key and its type.
#[derive(Debug)]
pub struct PublicKey<'a> {
    /// The key's algorithm and parameters: DER, without the enclosing SEQUENCE.
    pub algorithm: &'a [u8],
    /// The key, in the encoding of its algorithm.
    pub bytes: &'a [u8],
}

impl<'a> PublicKey<'a> {
    /// Parses a `SubjectPublicKeyInfo` without its enclosing SEQUENCE. Returns `None` if it is malformed.
    #[must_use]
    pub fn parse(mut contents: &'a [u8]) -> Option<Self> {
        let algorithm = take(&mut contents, Tag::Sequence)?.contents;
        let bytes = take_bit_string(&mut contents)?;

        contents
            .is_empty()
            .then_some(PublicKey { algorithm, bytes })
    }
}

/// One DER value.
struct DerValue<'a> {
    /// The tag, the length and the contents.
    encoded: &'a [u8],
    contents: &'a [u8],
}

/// Removes the first value from `input`. Returns `None` unless it has the universal type `tag`.
fn take<'a>(input: &mut &'a [u8], tag: Tag) -> Option<DerValue<'a>> {
    let start: &'a [u8] = input;
    let (rest, value) = Any::from_der(start).ok()?;
    if value.class() != Class::Universal || value.tag() != tag {
        return None;
    }

    *input = rest;
    Some(DerValue {
        encoded: &start[..start.len() - rest.len()],
        contents: value.data,
    })
}

/// Removes a BIT STRING from `input`. Its first byte counts the unused bits, which keys and signatures do not have.
fn take_bit_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    take(input, Tag::BitString)?.contents.strip_prefix(&[0])
}
