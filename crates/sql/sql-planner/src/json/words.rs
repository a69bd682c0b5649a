//! Scans JSON text several bytes at a time, in ordinary registers (SWAR).

const ONES: u64 = u64::from_le_bytes([1; 8]);
const HIGH_BITS: u64 = ONES << 7;

/// Returns the eight bytes at `at`, with the first one lowest. Bytes past the end are 0.
#[inline]
fn word_at(bytes: &[u8], at: usize) -> u64 {
    match bytes.get(at..).and_then(<[u8]>::first_chunk) {
        Some(chunk) => u64::from_le_bytes(*chunk),
        None => last_word(bytes, at),
    }
}

#[cold]
fn last_word(bytes: &[u8], at: usize) -> u64 {
    bytes
        .get(at..)
        .unwrap_or_default()
        .iter()
        .rfold(0, |word, byte| word << 8 | u64::from(*byte))
}

/// Returns the position of the first `"` or `\` at or after `from`.
#[inline]
pub(super) fn find_quote_or_backslash(bytes: &[u8], from: usize) -> Option<usize> {
    // Sets the high bit of the first zero byte. A borrow can also set it in later bytes, but never in earlier ones.
    let zero_bytes = |word: u64| word.wrapping_sub(ONES) & !word & HIGH_BITS;

    let mut at = from;
    while at < bytes.len() {
        let word = word_at(bytes, at);
        let found = zero_bytes(word ^ (ONES * u64::from(b'"')))
            | zero_bytes(word ^ (ONES * u64::from(b'\\')));
        if found != 0 {
            return Some(at + found.trailing_zeros() as usize / 8);
        }
        at += 8;
    }
    None
}

/// Returns the number of decimal digits at `at`, but at most 16, and their value.
#[inline]
pub(super) fn read_digits(bytes: &[u8], at: usize) -> (usize, u64) {
    const POWERS_OF_TEN: [u64; 9] = [
        1,
        10,
        100,
        1_000,
        10_000,
        100_000,
        1_000_000,
        10_000_000,
        100_000_000,
    ];

    let (count, number) = leading_digits(word_at(bytes, at));
    if count < 8 {
        return (count, number);
    }

    let (tail_count, tail) = leading_digits(word_at(bytes, at + 8));
    let number = number
        .wrapping_mul(POWERS_OF_TEN[tail_count])
        .wrapping_add(tail);
    (8 + tail_count, number)
}

/// Returns the number of digits that `word` starts with, and their value.
#[inline]
fn leading_digits(word: u64) -> (usize, u64) {
    let values = word ^ (ONES * u64::from(b'0'));
    // Sets the high bit of the first byte above 9. A carry affects only later bytes.
    let count =
        ((values | values.wrapping_add(ONES * (0x80 - 10))) & HIGH_BITS).trailing_zeros() / 8;

    // Shifting the other bytes out pads the digits with leading zeros. Each step then joins neighboring groups.
    let digits = values.checked_shl(64 - 8 * count).unwrap_or(0);
    let pairs = digits.wrapping_mul(10).wrapping_add(digits >> 8) & 0x00ff_00ff_00ff_00ff;
    let quads = pairs.wrapping_mul(100).wrapping_add(pairs >> 16) & 0x0000_ffff_0000_ffff;
    let number = quads.wrapping_mul(10_000).wrapping_add(quads >> 32) & 0xffff_ffff;

    (count as usize, number)
}

/// The text `"name":` that starts a field, in a form that one comparison matches regardless of ASCII case.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldPrefix {
    lowercase: u128,
    /// Selects the bytes of the prefix.
    mask: u128,
    /// Has the lowercase bit of each byte that is a letter.
    case_bits: u128,
    len: usize,
}

impl FieldPrefix {
    /// Returns `None` if the name is too long or needs escaping.
    pub(crate) fn new(name: &str) -> Option<FieldPrefix> {
        let text = format!("\"{}\":", name.to_ascii_lowercase());
        if text.len() > size_of::<u128>() || name.contains(['"', '\\']) {
            return None;
        }

        let pack = |map: fn(u8) -> u8| {
            text.bytes()
                .rfold(0, |word, byte| word << 8 | u128::from(map(byte)))
        };
        Some(FieldPrefix {
            lowercase: pack(|byte| byte),
            mask: pack(|_| 0xff),
            case_bits: pack(|byte| if byte.is_ascii_lowercase() { 0x20 } else { 0 }),
            len: text.len(),
        })
    }

    /// Returns the position after the prefix if the prefix is at `at`.
    #[inline]
    pub(super) fn end_if_at(&self, bytes: &[u8], at: usize) -> Option<usize> {
        let found = match bytes.get(at..).and_then(<[u8]>::first_chunk) {
            Some(chunk) => u128::from_le_bytes(*chunk),
            None => u128::from(word_at(bytes, at)) | u128::from(word_at(bytes, at + 8)) << 64,
        };

        let is_match = (found | self.case_bits) & self.mask == self.lowercase;
        is_match.then_some(at + self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::{FieldPrefix, read_digits};

    #[test]
    fn digits_end_at_any_other_byte_and_at_the_end_of_the_text() {
        let digits = "9081726354908172635";
        for length in 0..=digits.len() {
            let expected = (
                length.min(16),
                digits[..length.min(16)].parse().unwrap_or(0),
            );
            assert_eq!(read_digits(&digits.as_bytes()[..length], 0), expected);
            for next in (0..=u8::MAX).filter(|byte| !byte.is_ascii_digit()) {
                let text = [b"-", &digits.as_bytes()[..length], &[next], b"77777777"].concat();
                assert_eq!(read_digits(&text, 1), expected, "{text:?}");
            }
        }
    }

    #[test]
    fn field_prefix_ignores_only_the_case_of_letters() {
        let prefix = FieldPrefix::new("A_1é").expect("the name is short");
        let end = |text: &str| prefix.end_if_at(text.as_bytes(), 1);
        assert_eq!([end(r#"{"a_1é":7}"#), end(r#"{"A_1é":"#)], [Some(9); 2]);
        for other in [
            "{\"a\u{7f}1é\":7}",
            "{\"a_\u{11}é\":7}",
            r#"{"a_1É":7}"#,
            r#"{"a_1é2":7}"#,
            r#"{"a_1é""#,
        ] {
            assert_eq!(end(other), None, "{other}");
        }
        assert!(FieldPrefix::new("fourteen_bytes").is_none() && FieldPrefix::new("a\":").is_none());
    }
}
