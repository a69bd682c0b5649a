//! Parses decimal literals and compares them exactly. Comparing them as `f64` would treat 9007199254740993 and
//! 9007199254740992 as equal.

use std::cmp::Ordering;

/// The parts of a decimal number in its textual form, such as `-12.50e3`.
#[derive(Clone, Copy, Debug)]
pub struct DecimalLiteral<'a> {
    /// Whether the literal has a minus sign, which zero may have too.
    pub is_negative: bool,
    /// The ASCII digits before the decimal point.
    pub integer_part: &'a [u8],
    /// The ASCII digits after the decimal point.
    pub fraction: &'a [u8],
    /// The power of ten by which the number is multiplied.
    pub exponent: i32,
}

impl<'a> DecimalLiteral<'a> {
    /// Parses a number that has at least one digit, and optionally a sign, a decimal point and an exponent.
    #[inline]
    pub fn parse(text: &'a str) -> Option<DecimalLiteral<'a>> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, exponent.parse().ok()?),
            None => (unsigned, 0),
        };
        let (integer_part, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

        let has_digits = !integer_part.is_empty() || !fraction.is_empty();
        let is_number = has_digits && is_all_digits(integer_part) && is_all_digits(fraction);
        if !is_number {
            return None;
        }

        Some(DecimalLiteral {
            is_negative: text.starts_with('-'),
            integer_part: integer_part.as_bytes(),
            fraction: fraction.as_bytes(),
            exponent,
        })
    }

    /// Parses a number that begins as in JSON: with no plus sign, and with a digit before any decimal point. Ignores
    /// surrounding whitespace.
    pub fn parse_json_like(text: &'a str) -> Option<DecimalLiteral<'a>> {
        let text = text.trim();
        if text.starts_with('+') {
            return None;
        }

        DecimalLiteral::parse(text).filter(|literal| !literal.integer_part.is_empty())
    }

    /// Returns the ASCII digits of the integer part, followed by those of the fraction.
    #[inline]
    pub fn digits(&self) -> impl Iterator<Item = u8> {
        self.integer_part.iter().chain(self.fraction).copied()
    }

    /// Returns the number in scientific notation: the exponent of its first nonzero digit, and its digits starting from
    /// that one. Returns `None` for zero.
    fn significant_digits(&self) -> Option<(i64, impl Iterator<Item = u8>)> {
        let leading_zeros = self.digits().position(|digit| digit != b'0')?;

        let signed = |length: usize| i64::try_from(length).unwrap_or(i64::MAX);
        let exponent =
            signed(self.integer_part.len()) - 1 - signed(leading_zeros) + i64::from(self.exponent);
        Some((exponent, self.digits().skip(leading_zeros)))
    }

    /// Compares the values of two numbers.
    pub fn compare(&self, other: &DecimalLiteral<'_>) -> Ordering {
        match (self.significant_digits(), other.significant_digits()) {
            (None, None) => Ordering::Equal,
            (Some(_), None) => self.sign(),
            (None, Some(_)) => other.sign().reverse(),
            (Some(_), Some(_)) if self.is_negative != other.is_negative => self.sign(),
            (Some((our_exponent, our_digits)), Some((their_exponent, their_digits))) => {
                let by_magnitude = our_exponent
                    .cmp(&their_exponent)
                    .then_with(|| compare_digits(our_digits, their_digits));

                if self.is_negative {
                    by_magnitude.reverse()
                } else {
                    by_magnitude
                }
            }
        }
    }

    /// Compares a nonzero number with zero.
    fn sign(&self) -> Ordering {
        if self.is_negative {
            Ordering::Less
        } else {
            Ordering::Greater
        }
    }
}

fn is_all_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Compares two digit sequences whose first digits have the same place value. The shorter one is padded with trailing
/// zeros.
fn compare_digits(
    mut ours: impl Iterator<Item = u8>,
    mut theirs: impl Iterator<Item = u8>,
) -> Ordering {
    loop {
        let our_digit = ours.next();
        let their_digit = theirs.next();
        if our_digit.is_none() && their_digit.is_none() {
            return Ordering::Equal;
        }

        let order = our_digit.unwrap_or(b'0').cmp(&their_digit.unwrap_or(b'0'));
        if order.is_ne() {
            return order;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DecimalLiteral;
    use std::cmp::Ordering::{Equal, Greater, Less};

    #[test]
    fn numbers_are_compared_exactly() {
        let compare = |a: &str, b: &str| {
            let (a, b) = (
                DecimalLiteral::parse_json_like(a).expect("the number should parse"),
                DecimalLiteral::parse_json_like(b).expect("the number should parse"),
            );
            assert_eq!(a.compare(&b), b.compare(&a).reverse());
            a.compare(&b)
        };
        assert_eq!(compare("9007199254740993", "9007199254740992"), Greater);
        assert_eq!(compare("1.10", "1.1"), Equal);
        assert_eq!(compare("12e2", "1200.0"), Equal);
        assert_eq!(compare("-0", "0.00"), Equal);
        assert_eq!(compare("-2", "-10"), Greater);
        assert_eq!(compare("-1", "0.001"), Less);
        assert_eq!(compare("0.09", "0.1"), Less);
        assert_eq!(compare("99", "100"), Less);
        assert_eq!(compare("1e2147483647", "1"), Greater);
    }

    #[test]
    fn only_the_general_syntax_allows_a_plus_sign_or_no_integer_part() {
        for text in ["+1", ".5", "-.5e+3"] {
            assert!(DecimalLiteral::parse(text).is_some(), "{text}");
            assert!(DecimalLiteral::parse_json_like(text).is_none(), "{text}");
        }

        assert!(DecimalLiteral::parse(" 1. ").is_none());
        assert!(DecimalLiteral::parse_json_like(" 1. ").is_some());
    }

    #[test]
    fn non_numeric_text_is_rejected() {
        for text in [
            "",
            "-",
            "1a",
            ".5",
            "1e",
            "1e99999999999",
            "0x10",
            "1.2.3",
            "--1",
            "NaN",
        ] {
            assert!(DecimalLiteral::parse_json_like(text).is_none(), "{text}");
        }
    }
}
