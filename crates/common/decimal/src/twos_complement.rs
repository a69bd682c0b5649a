//! Decimals as Avro encodes them: a big-endian two's-complement integer whose last `scale` digits are the fraction.

use crate::literal::DecimalLiteral;
use num_bigint::{BigInt, Sign};

/// Maximum encoded size of a decimal in bytes, enough for 308 digits. Longer decimals do not occur in practice and are
/// slow to format.
const BYTES_MAX: usize = 128;
/// The number of digits that fit in `BYTES_MAX` bytes.
const MAX_DIGITS: usize = 308;

/// Why a text cannot be encoded as a decimal.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    /// The text is not a decimal literal, or its exponent does not fit in 16 bits.
    #[error("\"{0}\" is not a number")]
    NotANumber(String),
    /// The number exceeds the precision, which leaves room for the given number of integer digits.
    #[error("{0} has more than {1} digits before the decimal point")]
    TooManyIntegerDigits(String, usize),
    /// The number has a nonzero digit beyond the given scale.
    #[error("{0} has more than {1} digits after the decimal point")]
    TooManyFractionDigits(String, usize),
}

/// Formats a decimal with `scale` fractional digits. Returns `None` if it exceeds the size limit.
pub fn to_text(bytes: &[u8], scale: usize) -> Option<String> {
    if bytes.len() > BYTES_MAX || scale > MAX_DIGITS {
        return None;
    }

    let unscaled = BigInt::from_signed_bytes_be(bytes);
    let sign = if unscaled.sign() == Sign::Minus {
        "-"
    } else {
        ""
    };

    // At least one digit precedes the decimal point.
    let min_digits = scale + 1;
    let mut text = format!("{sign}{:0min_digits$}", unscaled.magnitude());
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    Some(text)
}

/// Encodes a number such as `-12.50` or `1e-7` in the fewest bytes.
///
/// # Errors
/// Returns an error if the text is not a number, or has more than `scale` fractional digits or more than `precision`
/// digits in total.
pub fn from_text(text: &str, scale: usize, precision: usize) -> Result<Vec<u8>, EncodeError> {
    let literal = match DecimalLiteral::parse(text) {
        Some(literal) if i16::try_from(literal.exponent).is_ok() => literal,
        _ => return Err(EncodeError::NotANumber(text.to_owned())),
    };

    let Some(digits) = scaled_digits(&literal, scale) else {
        return Err(EncodeError::TooManyFractionDigits(text.to_owned(), scale));
    };
    if digits.len() > precision.min(MAX_DIGITS) {
        let max_integer_digits = precision.min(MAX_DIGITS).saturating_sub(scale);
        return Err(EncodeError::TooManyIntegerDigits(
            text.to_owned(),
            max_integer_digits,
        ));
    }

    let mut unscaled = BigInt::ZERO;
    for digit in digits {
        unscaled = unscaled * 10_u8 + (digit - b'0');
    }
    if literal.is_negative {
        unscaled = -unscaled;
    }

    Ok(unscaled.to_signed_bytes_be())
}

/// Returns the digits of the number multiplied by ten to the power of `scale`, without leading zeros.
/// Returns `None` if that product is not an integer.
fn scaled_digits(literal: &DecimalLiteral<'_>, scale: usize) -> Option<Vec<u8>> {
    let mut digits: Vec<u8> = literal.digits().collect();
    // The number is `digits` divided by ten to the power of `written_scale`. At most one of the two counts is positive.
    let written_scale = literal.fraction.len() as i64 - i64::from(literal.exponent);
    let digits_to_drop = (written_scale - scale as i64).max(0);
    // The caller rejects more than `MAX_DIGITS` digits, so the limit here only bounds the allocation.
    let zeros_to_append = (scale as i64 - written_scale).clamp(0, 2 * MAX_DIGITS as i64);

    for _ in 0..digits_to_drop {
        // When reducing the scale, only trailing zeros may be dropped. Dropping any other digit would change the value.
        let dropped = digits.pop().unwrap_or(b'0');
        if dropped != b'0' {
            return None;
        }
    }

    let leading = digits.iter().take_while(|digit| **digit == b'0').count();
    digits.drain(..leading);
    if !digits.is_empty() {
        digits.extend(std::iter::repeat_n(b'0', zeros_to_append as usize));
    }

    Some(digits)
}

/// Sign-extends the number to `size` bytes. Returns `None` if it needs more.
pub fn sign_extend(bytes: &[u8], size: usize) -> Option<Vec<u8>> {
    let missing = size.checked_sub(bytes.len())?;
    let is_negative = bytes.first().is_some_and(|byte| byte & 0x80 != 0);
    let sign_byte = if is_negative { 0xff } else { 0 };
    Some([vec![sign_byte; missing], bytes.to_vec()].concat())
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
