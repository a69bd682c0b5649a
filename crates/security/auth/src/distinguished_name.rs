//! The name in a certificate as Java writes it (`X500Principal.getName()`, RFC 2253): what mapping rules and ACLs of a
//! Kafka cluster are written for.

use crate::der::{CONTEXT_0, Der, OID, SEQUENCE, SET, Value};
use std::fmt::Write;

/// The attributes that have a short name, by their object identifiers.
const KEYWORDS: &[(&[u8], &str)] = &[
    (&[0x55, 4, 3], "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25], "DC"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1], "UID"),
];
/// Signs that mean something in a name, and get a backslash.
const ESCAPED: &str = ",=+<>#;\"\\";

/// The subject of a certificate; `None` when it is none.
#[must_use]
pub fn subject(certificate: &[u8]) -> Option<String> {
    render(parts(certificate)?.subject)
}

/// The parts of a certificate that key stores look at, tag and length with them.
pub(crate) struct Parts<'a> {
    pub(crate) issuer: &'a [u8],
    pub(crate) subject: &'a [u8],
}

pub(crate) fn parts(certificate: &[u8]) -> Option<Parts<'_>> {
    let mut body = Der::new(certificate).open(SEQUENCE)?.open(SEQUENCE)?;
    // The version is left out where it is 1.
    let _version = body.read(CONTEXT_0);
    let (_serial, _signature) = (body.next()?, body.next()?);
    let issuer = body.next()?.whole;
    let _validity = body.next()?;
    Some(Parts { issuer, subject: body.next()?.whole })
}

/// Writes a name, whose most special part comes last in a certificate and first in text.
fn render(name: &[u8]) -> Option<String> {
    let parts: Option<Vec<String>> = Der::new(name).open(SEQUENCE)?.map(relative_name).collect();
    let mut parts = parts?;
    parts.reverse();
    Some(parts.join(","))
}

fn relative_name(set: Value<'_>) -> Option<String> {
    let attributes = (set.tag == SET).then(|| Der::new(set.content))?;
    let attributes: Option<Vec<String>> = attributes.map(attribute).collect();
    Some(attributes?.join("+"))
}

fn attribute(pair: Value<'_>) -> Option<String> {
    let mut pair = Der::new((pair.tag == SEQUENCE).then_some(pair.content)?);
    let (oid, value) = (pair.read(OID)?, pair.next()?);
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    let mut out = String::new();
    match (keyword, text(value)) {
        (Some(keyword), Some(text)) => write_escaped(&mut out, keyword, &text),
        (keyword, _) => {
            out.push_str(&keyword.map_or_else(|| dotted(oid), str::to_owned));
            out.push_str("=#");
            value.whole.iter().for_each(|byte| {
                // Writing to a string cannot fail.
                let _ = write!(out, "{byte:02x}");
            });
        }
    }
    Some(out)
}

fn write_escaped(out: &mut String, keyword: &str, text: &str) {
    out.push_str(keyword);
    out.push('=');
    let inner = text.trim_matches(' ');
    let lead = text.len() - text.trim_start_matches(' ').len();
    let trail = if inner.is_empty() { 0 } else { text.len() - text.trim_end_matches(' ').len() };
    (0..lead).for_each(|_| out.push_str("\\ "));
    for c in inner.chars() {
        match c {
            '\0' => out.push_str("\\00"),
            c if ESCAPED.contains(c) => out.extend(['\\', c]),
            c => out.push(c),
        }
    }
    (0..trail).for_each(|_| out.push_str("\\ "));
}

/// The text of a value whose type is one of texts.
fn text(value: Value<'_>) -> Option<String> {
    let (utf8, latin, printable, ia5, general, universal, bmp) = (0x0c, 0x14, 0x13, 0x16, 0x1b, 0x1c, 0x1e);
    match value.tag {
        tag if tag == utf8 => String::from_utf8(value.content.to_vec()).ok(),
        tag if [latin, printable, ia5, general].contains(&tag) => {
            Some(value.content.iter().map(|byte| char::from(*byte)).collect())
        }
        tag if tag == bmp => {
            let units = value.content.chunks_exact(2).map(|unit| u16::from_be_bytes([unit[0], unit[1]]));
            String::from_utf16(&units.collect::<Vec<_>>()).ok()
        }
        tag if tag == universal => {
            let units = value.content.chunks_exact(4);
            units.map(|unit| char::from_u32(u32::from_be_bytes([unit[0], unit[1], unit[2], unit[3]]))).collect()
        }
        _ => None,
    }
}

/// An object identifier in digits.
fn dotted(oid: &[u8]) -> String {
    let mut numbers = Vec::new();
    let mut number = 0_u128;
    for byte in oid {
        number = number << 7 | u128::from(byte & 0x7f);
        if byte & 0x80 == 0 {
            if numbers.is_empty() {
                let first = (number / 40).min(2);
                numbers.extend([first, number - first * 40]);
            } else {
                numbers.push(number);
            }
            number = 0;
        }
    }
    numbers.iter().map(u128::to_string).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::render;

    fn bytes(hex: &str) -> Vec<u8> {
        let digit = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("it is hexadecimal");
        (0..hex.len()).step_by(2).map(digit).collect()
    }

    /// Encoded names with what Java 17 makes of them.
    #[test]
    fn names_are_javas() {
        for (encoded, name) in [
            (
                "3038310b3009060355040613024445310d300b060355040a1304412c2042310a3008060355040b130178310e300c06035504031305616c696365",
                "CN=alice,OU=x,O=A\\, B,C=DE",
            ),
            ("301b3119301706035504030c10612b623d6323643c653e663b6722685c", "CN=a\\+b\\=c\\#d\\<e\\>f\\;g\\\"h\\\\"),
            (
                "307d310a30080603550405130135310e300c060355040c13057469746c653111300f060a0992268993f22c6401011301753111300f060a0992268993f22c64011916017a310a30080603550409130179310a300806035504081301783114301206092a864886f70d01090116056140622e63310b300906035504030c02c3a9",
                "CN=é,1.2.840.113549.1.9.1=#16056140622e63,ST=x,STREET=y,DC=z,UID=u,2.5.4.12=#13057469746c65,2.5.4.5=#130135",
            ),
            ("3022310a3008060355040a1301633114300806035504031301613008060355040b130162", "CN=a+OU=b,O=c"),
            ("300b3109300706035504031300", "CN="),
        ] {
            assert_eq!(render(&bytes(encoded)).as_deref(), Some(name));
        }
    }

    #[test]
    fn what_is_no_certificate_has_no_subject() {
        for wrong in [&[][..], &[0x30, 0], &[0x30, 2, 0x30, 0], b"-----BEGIN"] {
            assert_eq!(super::subject(wrong), None);
        }
    }
}
