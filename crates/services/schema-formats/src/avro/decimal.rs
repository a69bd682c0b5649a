//! Avro decimals: a big-endian two's-complement integer whose last `scale` digits are the fraction.

use crate::parsing::ValidationError;

/// Maximum encoded size of a decimal in bytes, enough for 308 digits. Longer decimals do not occur in practice and are
/// slow to format.
const BYTES_MAX: usize = 128;
/// The number of digits that fit in `BYTES_MAX` bytes.
const MAX_DIGITS: usize = 308;

/// Formats a decimal with `scale` fractional digits. Returns `None` if it exceeds the size limit.
pub(super) fn to_text(bytes: &[u8], scale: usize) -> Option<String> {
    if bytes.len() > BYTES_MAX || scale > MAX_DIGITS {
        return None;
    }

    let is_negative = has_sign_bit(bytes);
    let mut magnitude = if is_negative {
        negate(bytes)
    } else {
        bytes.to_vec()
    };

    // Least significant digit first, with at least one digit before the decimal point.
    let mut digits = Vec::new();
    while digits.len() <= scale || magnitude.iter().any(|byte| *byte != 0) {
        let digit = divide_by_ten(&mut magnitude);
        digits.push(char::from(b'0' + digit));
    }

    let mut text = String::from(if is_negative { "-" } else { "" });
    let (fraction, integer) = digits.split_at(scale);
    text.extend(integer.iter().rev());
    if scale > 0 {
        text.push('.');
        text.extend(fraction.iter().rev());
    }
    Some(text)
}

/// Divides a big-endian unsigned integer by ten in place, and returns the remainder.
fn divide_by_ten(magnitude: &mut [u8]) -> u8 {
    let mut remainder = 0;
    for byte in magnitude {
        let dividend = remainder * 256 + u32::from(*byte);
        *byte = (dividend / 10) as u8;
        remainder = dividend % 10;
    }

    remainder as u8
}

/// Encodes a number such as `-12.50` or `1e-7` in the fewest bytes.
///
/// # Errors
/// Returns an error if the text is not a number, or has more than `scale` fractional digits or more than `precision`
/// digits in total.
pub(super) fn from_text(
    text: &str,
    scale: usize,
    precision: usize,
) -> Result<Vec<u8>, ValidationError> {
    let digits = scaled_digits(text, scale)?;
    if digits.len() > precision.min(MAX_DIGITS) {
        let max_integer_digits = precision.min(MAX_DIGITS).saturating_sub(scale);
        return Err(ValidationError(format!(
            "{text} has more than {max_integer_digits} digits before the decimal point"
        )));
    }

    let mut bytes = vec![0; digits.len() / 2 + 1];
    for digit in digits {
        append_digit(&mut bytes, digit - b'0');
    }

    let bytes = if text.starts_with('-') {
        negate(&bytes)
    } else {
        bytes
    };

    // Strip redundant leading 0x00 or 0xff bytes, which are only sign extension.
    let redundant = bytes
        .windows(2)
        .take_while(|pair| pair[0] == sign_byte(&pair[1..]))
        .count();
    Ok(bytes[redundant..].to_vec())
}

/// Multiplies a big-endian unsigned integer by ten in place, and adds `digit`.
fn append_digit(magnitude: &mut [u8], digit: u8) {
    let mut carry = u32::from(digit);
    for byte in magnitude.iter_mut().rev() {
        let product = u32::from(*byte) * 10 + carry;
        *byte = product as u8;
        carry = product >> 8;
    }
}

/// Returns the digits of the number multiplied by ten to the power of `scale`, without leading zeros.
fn scaled_digits(text: &str, scale: usize) -> Result<Vec<u8>, ValidationError> {
    let no_number = || ValidationError(format!("\"{text}\" is not a number"));

    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let exponent: i16 = exponent.parse().map_err(|_| no_number())?;
    let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mut digits = [integer, fraction].concat().into_bytes();
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(no_number());
    }

    let written_scale = fraction.len() as i64 - i64::from(exponent);
    let digits_to_drop = (written_scale - scale as i64).max(0);
    let zeros_to_append = (scale as i64 - written_scale).clamp(0, 2 * MAX_DIGITS as i64);

    for _ in 0..digits_to_drop {
        // When reducing the scale, only trailing zeros may be dropped. Dropping any other digit would change the value.
        let dropped = digits.pop().unwrap_or(b'0');
        if dropped != b'0' {
            return Err(ValidationError(format!(
                "{text} has more than {scale} digits after the decimal point"
            )));
        }
    }

    let leading = digits.iter().take_while(|digit| **digit == b'0').count();
    digits.drain(..leading);
    if !digits.is_empty() {
        digits.extend(std::iter::repeat_n(b'0', zeros_to_append as usize));
    }

    Ok(digits)
}

/// Sign-extends the number to `size` bytes. Returns `None` if it needs more.
pub(super) fn sign_extend(bytes: &[u8], size: usize) -> Option<Vec<u8>> {
    let missing = size.checked_sub(bytes.len())?;
    Some([vec![sign_byte(bytes); missing], bytes.to_vec()].concat())
}

/// Returns the byte that sign-extends the number.
fn sign_byte(bytes: &[u8]) -> u8 {
    if has_sign_bit(bytes) { 0xff } else { 0 }
}

fn has_sign_bit(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|byte| byte & 0x80 != 0)
}

fn negate(bytes: &[u8]) -> Vec<u8> {
    let mut negated: Vec<u8> = bytes.iter().map(|byte| !byte).collect();
    for byte in negated.iter_mut().rev() {
        let (sum, is_over) = byte.overflowing_add(1);
        *byte = sum;
        if !is_over {
            break;
        }
    }
    negated
}

#[cfg(test)]
mod tests {
    use super::{BYTES_MAX, from_text, sign_extend, to_text};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn decimal_round_trips(number: i128, scale in 0_usize..45) {
            let text = to_text(&number.to_be_bytes(), scale).expect("short");
            let bytes = from_text(&text, scale, 60).expect("the number should parse");
            prop_assert_eq!(sign_extend(&bytes, 16).expect("the number should fit in 16 bytes"), number.to_be_bytes());
            let digits: String = text.chars().filter(|c| *c != '.').collect();
            prop_assert_eq!(digits.parse::<i128>().expect("digits"), number);
        }

        #[test]
        fn arbitrary_text_is_parsed_exactly_or_rejected(text in "[-+]?[0-9]{0,4}[.]?[0-9]{0,4}(e-?[0-9]{1,6})?") {
            let number: Option<f64> = text.parse().ok();
            if let Ok(bytes) = from_text(&text, 6, 30) {
                let again: f64 = to_text(&bytes, 6).expect("short").parse().expect("digits");
                prop_assert_eq!(Some(again), number);
            }
        }
    }

    #[test]
    fn out_of_range_decimal_is_rejected() {
        assert!(from_text("1.005", 2, 10).is_err(), "a digit would be lost");
        assert_eq!(
            from_text("1.500", 2, 10).expect("extra trailing zeros should be accepted"),
            [0, 150]
        );
        assert!(
            from_text("100000000", 2, 10).is_err(),
            "eleven digits exceed the precision"
        );
        assert!(from_text("1e32000", 2, 10).is_err());
        assert!(
            ["", "-", ".", "1.2.3", "0x1", "NaN", "1e"]
                .iter()
                .all(|text| from_text(text, 2, 10).is_err())
        );
        assert_eq!(to_text(&[1; BYTES_MAX + 1], 0), None);
        assert_eq!(to_text(&[], 2).as_deref(), Some("0.00"));
        assert_eq!(sign_extend(&[0, 0x80], 1), None);
    }
}
