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
        let (is_negative, rest) = text
            .strip_prefix('-')
            .map_or((false, text), |rest| (true, rest));
        let (digits, exponent) = match rest.split_once(['e', 'E']) {
            Some((digits, exponent)) => (digits, exponent.parse::<i32>().ok()?),
            None => (rest, 0),
        };
        let (integer_part, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let are_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        let is_number =
            !integer_part.is_empty() && are_digits(integer_part) && are_digits(fraction);
        let (integer_part, fraction) = (integer_part.as_bytes(), fraction.as_bytes());
        is_number.then_some(Decimal {
            is_negative,
            integer_part,
            fraction,
            exponent: i64::from(exponent),
        })
    }

    /// Returns the number in scientific notation: the exponent of its first nonzero digit, and its digits starting from
    /// that one. Returns `None` for zero.
    fn significant_digits(&self) -> Option<(i64, impl Iterator<Item = u8>)> {
        let digits = || self.integer_part.iter().chain(self.fraction).copied();
        let zeros = digits().position(|digit| digit != b'0')?;
        let at = |length: usize| i64::try_from(length).unwrap_or(i64::MAX);
        Some((
            at(self.integer_part.len()) - 1 - at(zeros) + self.exponent,
            digits().skip(zeros),
        ))
    }

    /// Compares the values of two numbers.
    pub fn compare(&self, other: &Decimal<'_>) -> Ordering {
        let sign = |number: &Decimal<'_>, is_zero: bool| match (is_zero, number.is_negative) {
            (true, _) => 0,
            (false, true) => -1,
            (false, false) => 1,
        };
        let (ours, theirs) = (self.significant_digits(), other.significant_digits());
        let (our_sign, their_sign) = (sign(self, ours.is_none()), sign(other, theirs.is_none()));
        let (Some((our_power, ours)), Some((their_power, theirs))) = (ours, theirs) else {
            return our_sign.cmp(&their_sign);
        };
        if our_sign != their_sign {
            return our_sign.cmp(&their_sign);
        }
        let by_size = our_power
            .cmp(&their_power)
            .then_with(|| compare_digits(ours, theirs));
        if our_sign < 0 {
            by_size.reverse()
        } else {
            by_size
        }
    }
}

/// Compares two digit sequences whose first digits have the same place value. The shorter one is padded with trailing
/// zeros.
fn compare_digits(
    mut ours: impl Iterator<Item = u8>,
    mut theirs: impl Iterator<Item = u8>,
) -> Ordering {
    loop {
        let (our, their) = (ours.next(), theirs.next());
        let order = our.unwrap_or(b'0').cmp(&their.unwrap_or(b'0'));
        if order.is_ne() || (our.is_none() && their.is_none()) {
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
