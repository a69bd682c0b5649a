//! Base64, hexadecimal and MD5 helpers.

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine, alphabet};

/// Standard Base64. Like Java's decoder, it accepts missing padding and ignores trailing bits.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Encodes bytes as Base64.
pub(crate) fn encode_base64(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// Decodes Base64, with or without padding.
pub(crate) fn read_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text).ok()
}

/// Encodes bytes as hexadecimal digits.
pub(crate) fn encode_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes hexadecimal digits. The digits may also be written as `X'..'` or with a `0x` prefix. With the `0x` prefix,
/// an odd number of digits is allowed and is padded with a leading zero.
pub(crate) fn decode_hex(text: &str) -> Option<Vec<u8>> {
    let inner = text
        .strip_prefix("X'")
        .or_else(|| text.strip_prefix("x'"))
        .and_then(|text| text.strip_suffix('\''));
    let digits = match text.strip_prefix("0x") {
        Some(digits) if digits.len() % 2 == 1 => format!("0{digits}"),
        Some(digits) => digits.to_owned(),
        None => inner.unwrap_or(text).to_owned(),
    };
    if digits.len() % 2 == 1 {
        return None;
    }

    let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (0..digits.len()).step_by(2).map(byte).collect()
}

/// Returns the MD5 digest (RFC 1321).
pub(crate) fn md5(bytes: &[u8]) -> [u8; 16] {
    md5::compute(bytes).0
}

#[cfg(test)]
mod tests {
    use super::{decode_hex, encode_base64, encode_hex, md5, read_base64};

    #[test]
    fn md5_matches_rfc_1321_test_vectors() {
        assert_eq!(encode_hex(&md5(b"")), "d41d8cd98f00b204e9800998ecf8427e");
        assert_eq!(
            encode_hex(&md5(b"message digest")),
            "f96b697d7cb7938d525a2f31aaf161d0"
        );
        assert_eq!(encode_hex(&md5(&[b'1'; 60])).len(), 32);
    }

    #[test]
    fn base64_and_hex_encodings_round_trip() {
        for (bytes, text) in [("", ""), ("a", "YQ=="), ("ab", "YWI="), ("abc", "YWJj")] {
            assert_eq!(encode_base64(bytes.as_bytes()), text);
            assert_eq!(read_base64(text).as_deref(), Some(bytes.as_bytes()));
        }
        assert_eq!(decode_hex(&encode_hex(b"az")).as_deref(), Some(&b"az"[..]));
        assert_eq!(decode_hex("X'6A'").as_deref(), Some(&b"j"[..]));
        assert_eq!(decode_hex("xy"), None);
    }
}
