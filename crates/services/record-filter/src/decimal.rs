//! Exact comparison of decimal numbers. Comparing them as `f64` would treat 9007199254740993 and 9007199254740992 as
//! equal.

use std::cmp::Ordering;

/// A decimal number in its textual form.
#[derive(Clone, Copy, Debug)]
pub struct Decimal<'a> {
    is_negative: bool,
    integer_part: &'a [u8],
    fraction: &'a [u8],
    exponent: i64,
}

impl<'a> Decimal<'a> {
    /// Parses a decimal number with an optional fraction and exponent.
    pub fn parse(text: &'a str) -> Option<Decimal<'a>> {
        let text = text.trim();
        let (is_negative, rest) = match text.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, text),
        };
        let (digits, exponent) = match rest.split_once(['e', 'E']) {
            Some((digits, exponent)) => (digits, exponent.parse::<i32>().ok()?),
            None => (rest, 0),
        };
        let (integer_part, fraction) = digits.split_once('.').unwrap_or((digits, ""));

        let is_number =
            !integer_part.is_empty() && is_all_digits(integer_part) && is_all_digits(fraction);
        if !is_number {
            return None;
        }

        Some(Decimal {
            is_negative,
            integer_part: integer_part.as_bytes(),
            fraction: fraction.as_bytes(),
            exponent: i64::from(exponent),
        })
    }

    /// Returns the number in scientific notation: the exponent of its first nonzero digit, and its digits starting from
    /// that one. Returns `None` for zero.
    fn significant_digits(&self) -> Option<(i64, impl Iterator<Item = u8>)> {
        let digits = || self.integer_part.iter().chain(self.fraction).copied();
        let leading_zeros = digits().position(|digit| digit != b'0')?;

        let signed = |length: usize| i64::try_from(length).unwrap_or(i64::MAX);
        let exponent = signed(self.integer_part.len()) - 1 - signed(leading_zeros) + self.exponent;
        Some((exponent, digits().skip(leading_zeros)))
    }

    /// Compares the values of two numbers.
    pub fn compare(&self, other: &Decimal<'_>) -> Ordering {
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
    use super::Decimal;
    use std::cmp::Ordering::{Equal, Greater, Less};

    #[test]
    fn numbers_are_compared_exactly() {
        let compare = |a: &str, b: &str| {
            let (a, b) = (
                Decimal::parse(a).expect("the number should parse"),
                Decimal::parse(b).expect("the number should parse"),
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
            assert!(Decimal::parse(text).is_none(), "{text}");
        }
    }
}
