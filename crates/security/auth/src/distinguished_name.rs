//! Formats a certificate's distinguished name as Java does (`X500Principal.getName()`, RFC 2253). Kafka's principal
//! mapping rules and ACLs are written against this format.

use x509_parser::asn1_rs::{Any, Tag, ToDer};
use x509_parser::nom::Parser;
use x509_parser::oid_registry::OID_KEY_TYPE_EC_PUBLIC_KEY;
use x509_parser::prelude::{
    AttributeTypeAndValue, X509Certificate, X509CertificateParser, X509Name,
};

/// Attributes that have a short name, keyed by object identifier.
const ATTRIBUTE_SHORT_NAMES: &[(&[u8], &str)] = &[
    (&[0x55, 4, 3], "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (
        &[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25],
        "DC",
    ),
    (
        &[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1],
        "UID",
    ),
];
/// Special characters that are escaped with a backslash.
const ESCAPED_CHARS: &str = ",=+<>#;\"\\";

/// Returns the subject of a DER certificate, or `None` if it cannot be parsed.
#[must_use]
pub fn certificate_subject(certificate: &[u8]) -> Option<String> {
    format_name(parse_certificate(certificate)?.subject())
}

/// Returns the end of a DER certificate's validity period in milliseconds since the Unix epoch, or `None` if the
/// certificate cannot be parsed.
#[must_use]
pub fn certificate_expiry_ms(certificate: &[u8]) -> Option<i64> {
    let certificate = parse_certificate(certificate)?;
    let expiry_secs = certificate.validity().not_after.timestamp();
    Some(expiry_secs.saturating_mul(1_000))
}

/// Returns the subject alternative names of a DER certificate as text. Returns none if it cannot be parsed.
#[must_use]
pub fn certificate_alternative_names(certificate: &[u8]) -> Vec<String> {
    let Ok((_, certificate)) = X509CertificateParser::new().parse(certificate) else {
        return Vec::new();
    };
    let Ok(Some(extension)) = certificate.subject_alternative_name() else {
        return Vec::new();
    };

    extension
        .value
        .general_names
        .iter()
        .map(ToString::to_string)
        .collect()
}

/// Returns whether the issuer name in `certificate` equals the subject name of the certificate `issuer`. Signatures are
/// not checked here; rustls does that.
pub(crate) fn is_issuer_of(issuer: &[u8], certificate: &[u8]) -> bool {
    let (Some(issuer), Some(certificate)) =
        (parse_certificate(issuer), parse_certificate(certificate))
    else {
        return false;
    };
    issuer.subject().as_raw() == certificate.issuer().as_raw()
}

/// Returns the public key of a DER certificate, or `None` unless it is an elliptic curve key.
pub(crate) fn elliptic_curve_public_key(certificate: &[u8]) -> Option<Vec<u8>> {
    let certificate = parse_certificate(certificate)?;
    let info = certificate.public_key();
    (info.algorithm.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY)
        .then(|| info.subject_public_key.data.to_vec())
}

pub(crate) fn parse_certificate(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509CertificateParser::new()
        .with_deep_parse_extensions(false)
        .parse(der)
        .ok()
        .map(|(_, certificate)| certificate)
}

/// Formats a distinguished name as Java does. The X.509 parser's own format cannot be used, because it orders the
/// attributes differently and does not escape special characters.
fn format_name(name: &X509Name<'_>) -> Option<String> {
    let mut parts = Vec::new();
    for relative_name in name.iter() {
        let attributes: Option<Vec<String>> = relative_name.iter().map(format_attribute).collect();
        parts.push(attributes?.join("+"));
    }

    parts.reverse();
    Some(parts.join(","))
}

/// Formats an attribute as `NAME=TEXT`, or as `NAME=#HEX` if it has no short name or its value is not a string.
fn format_attribute(pair: &AttributeTypeAndValue<'_>) -> Option<String> {
    let oid = pair.attr_type();
    let value = pair.attr_value();
    let short_name = ATTRIBUTE_SHORT_NAMES
        .iter()
        .find(|(named_oid, _)| *named_oid == oid.as_bytes())
        .map(|(_, short_name)| *short_name);

    if let Some(short_name) = short_name
        && let Some(text) = decode_string(value)
    {
        return Some(format!("{short_name}={}", escape_value(&text)));
    }

    let name = match short_name {
        Some(short_name) => short_name.to_owned(),
        None => oid.to_id_string(),
    };
    let der = value.to_der_vec().ok()?;
    let hex: String = der.iter().map(|byte| format!("{byte:02x}")).collect();
    Some(format!("{name}=#{hex}"))
}

/// Escapes special characters, and leading and trailing spaces.
fn escape_value(text: &str) -> String {
    let after_leading = text.trim_start_matches(' ');
    let inner = after_leading.trim_end_matches(' ');
    let leading_spaces = text.len() - after_leading.len();
    let trailing_spaces = after_leading.len() - inner.len();

    let mut out = "\\ ".repeat(leading_spaces);
    for c in inner.chars() {
        match c {
            '\0' => out.push_str("\\00"),
            c if ESCAPED_CHARS.contains(c) => out.extend(['\\', c]),
            c => out.push(c),
        }
    }
    out.push_str(&"\\ ".repeat(trailing_spaces));
    out
}

/// Decodes a value of one of the ASN.1 string types.
fn decode_string(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String => String::from_utf8(value.data.to_vec()).ok(),
        Tag::TeletexString | Tag::PrintableString | Tag::Ia5String | Tag::GeneralString => {
            Some(value.data.iter().map(|byte| char::from(*byte)).collect())
        }
        Tag::BmpString => value.as_bmpstring().ok().map(|text| text.string()),
        Tag::UniversalString => value.as_universalstring().ok().map(|text| text.string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::format_name;
    use x509_parser::prelude::{FromDer, X509Name};

    fn decode_hex(hex: &str) -> Vec<u8> {
        let digit = |at: usize| {
            u8::from_str_radix(&hex[at..at + 2], 16).expect("the input should be hexadecimal")
        };
        (0..hex.len()).step_by(2).map(digit).collect()
    }

    /// Compares DER-encoded names with the output of Java 17.
    #[test]
    fn names_are_formatted_as_in_java() {
        for (encoded, name) in [
            (
                "3038310b3009060355040613024445310d300b060355040a1304412c2042310a3008060355040b130178310e300c06035504031305616c696365",
                "CN=alice,OU=x,O=A\\, B,C=DE",
            ),
            (
                "301b3119301706035504030c10612b623d6323643c653e663b6722685c",
                "CN=a\\+b\\=c\\#d\\<e\\>f\\;g\\\"h\\\\",
            ),
            (
                "307d310a30080603550405130135310e300c060355040c13057469746c653111300f060a0992268993f22c6401011301753111300f060a0992268993f22c64011916017a310a30080603550409130179310a300806035504081301783114301206092a864886f70d01090116056140622e63310b300906035504030c02c3a9",
                "CN=é,1.2.840.113549.1.9.1=#16056140622e63,ST=x,STREET=y,DC=z,UID=u,2.5.4.12=#13057469746c65,2.5.4.5=#130135",
            ),
            (
                "3022310a3008060355040a1301633114300806035504031301613008060355040b130162",
                "CN=a+OU=b,O=c",
            ),
            ("300b3109300706035504031300", "CN="),
        ] {
            let der = decode_hex(encoded);
            assert_eq!(
                format_name(&X509Name::from_der(&der).expect("the name should parse").1).as_deref(),
                Some(name)
            );
        }
    }

    #[test]
    fn malformed_certificate_has_no_subject() {
        for malformed in [&[][..], &[0x30, 0], &[0x30, 2, 0x30, 0], b"-----BEGIN"] {
            assert_eq!(super::certificate_subject(malformed), None);
        }
    }
}
