//! Exact decimal numbers of up to 38 digits.

use decimal::DecimalLiteral;
use std::cmp::Ordering;
use std::fmt;

/// Maximum number of digits.
pub(crate) const MAX_PRECISION: u32 = 38;

/// An exact decimal number whose value is `unscaled / 10^scale`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decimal {
    pub(crate) unscaled: i128,
    pub(crate) scale: u32,
}

/// Returns ten to the power of `exponent`, or `None` on overflow.
pub(crate) fn power_of_ten(exponent: u32) -> Option<i128> {
    const POWERS: [i128; MAX_PRECISION as usize + 1] = {
        let mut powers = [1; _];
        let mut at = 1;
        while at < powers.len() {
            powers[at] = 10 * powers[at - 1];
            at += 1;
        }
        powers
    };

    POWERS.get(exponent as usize).copied()
}

/// A rounding mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rounding {
    HalfUp,
    HalfDown,
    Down,
    Floor,
    Ceiling,
}

/// Returns `dividend * 10^exponent / divisor`, rounded half up, or `None` on overflow. `divisor` must not be zero.
fn divide_shifted(dividend: u128, divisor: u128, exponent: i64) -> Option<i128> {
    let mut quotient = i128::try_from(dividend / divisor).ok()?;
    if exponent < 0 {
        let excess = power_of_ten(u32::try_from(-exponent).ok()?)?;
        return Some(divide_rounded(quotient, excess, Rounding::HalfUp));
    }

    // Use long division, one digit at a time. This keeps intermediate values close to the size of the divisor,
    // which avoids overflow.
    let mut remainder = dividend % divisor;
    for _ in 0..exponent {
        remainder = remainder.checked_mul(10)?;
        let digit = i128::try_from(remainder / divisor).ok()?;
        quotient = quotient.checked_mul(10)?.checked_add(digit)?;
        remainder %= divisor;
    }

    // This is `2 * remainder >= divisor`, written so that it cannot overflow.
    let is_half_or_more = remainder >= divisor - remainder;
    if is_half_or_more {
        quotient += 1;
    }
    Some(quotient)
}

/// Returns `number / by`, rounded.
fn divide_rounded(number: i128, by: i128, rounding: Rounding) -> i128 {
    let quotient = number / by;
    let remainder = (number % by).unsigned_abs();
    if remainder == 0 {
        return quotient;
    }

    let is_negative = (number < 0) != (by < 0);
    let distance_to_next = by.unsigned_abs() - remainder;
    let rounds_away = match rounding {
        Rounding::Down => false,
        Rounding::Floor => is_negative,
        Rounding::Ceiling => !is_negative,
        Rounding::HalfUp => remainder >= distance_to_next,
        Rounding::HalfDown => remainder > distance_to_next,
    };

    if !rounds_away {
        quotient
    } else if is_negative {
        quotient - 1
    } else {
        quotient + 1
    }
}

/// Parses ASCII digits as a number. Returns `None` on overflow.
#[inline]
fn parse_digits(digits: impl Iterator<Item = u8>) -> Option<i128> {
    let mut number = 0i128;
    for digit in digits {
        number = number
            .checked_mul(10)?
            .checked_add(i128::from(digit - b'0'))?;
    }

    Some(number)
}

impl Decimal {
    /// Parses a number such as `-12.50`, with an optional exponent.
    pub(crate) fn parse(text: &str) -> Option<Decimal> {
        let literal = DecimalLiteral::parse(text)?;
        let mut unscaled = parse_digits(literal.digits())?;

        // A scale cannot be negative, so an exponent that moves the point past the last digit appends zeros.
        let scale = i32::try_from(literal.fraction.len())
            .ok()?
            .checked_sub(literal.exponent)?;
        if scale < 0 {
            unscaled = unscaled.checked_mul(power_of_ten(scale.unsigned_abs())?)?;
        }
        let number = Decimal {
            unscaled: if literal.is_negative {
                -unscaled
            } else {
                unscaled
            },
            scale: u32::try_from(scale).unwrap_or(0),
        };

        let is_in_range = number.precision() <= MAX_PRECISION && number.scale <= MAX_PRECISION;
        is_in_range.then_some(number)
    }

    /// Returns the number's precision: its number of digits, or its scale if that is larger.
    pub(crate) fn precision(&self) -> u32 {
        let digits = self
            .unscaled
            .unsigned_abs()
            .checked_ilog10()
            .map_or(1, |log| log + 1);
        digits.max(self.scale)
    }

    /// Rescales the number, rounding if digits are dropped.
    pub(crate) fn with_scale(&self, scale: u32, rounding: Rounding) -> Option<Decimal> {
        let unscaled = match scale.cmp(&self.scale) {
            Ordering::Equal => self.unscaled,
            Ordering::Greater => self
                .unscaled
                .checked_mul(power_of_ten(scale - self.scale)?)?,
            Ordering::Less => match power_of_ten(self.scale - scale) {
                Some(by) => divide_rounded(self.unscaled, by, rounding),
                None => 0,
            },
        };
        Some(Decimal { unscaled, scale })
    }

    /// Rounds the number to a decimal type. Returns `None` if it has too many integer digits.
    pub(crate) fn round_to_type(&self, precision: u32, scale: u32) -> Option<Decimal> {
        let number = self.with_scale(scale, Rounding::HalfUp)?;
        let limit = power_of_ten(precision)?.unsigned_abs();
        (number.unscaled.unsigned_abs() < limit).then_some(number)
    }

    /// Rescales both numbers to a common scale.
    fn align_scales(&self, other: &Decimal) -> Option<(i128, i128, u32)> {
        let scale = self.scale.max(other.scale);
        let a = self.with_scale(scale, Rounding::Down)?;
        let b = other.with_scale(scale, Rounding::Down)?;
        Some((a.unscaled, b.unscaled, scale))
    }

    pub(crate) fn add(&self, other: &Decimal) -> Option<Decimal> {
        let (a, b, scale) = self.align_scales(other)?;
        Some(Decimal {
            unscaled: a.checked_add(b)?,
            scale,
        })
    }

    pub(crate) fn subtract(&self, other: &Decimal) -> Option<Decimal> {
        self.add(&Decimal {
            unscaled: -other.unscaled,
            scale: other.scale,
        })
    }

    pub(crate) fn multiply(&self, other: &Decimal) -> Option<Decimal> {
        Some(Decimal {
            unscaled: self.unscaled.checked_mul(other.unscaled)?,
            scale: self.scale + other.scale,
        })
    }

    /// Returns the quotient with the given scale, or `None` on division by zero or overflow.
    pub(crate) fn divide(&self, by: &Decimal, scale: u32) -> Option<Decimal> {
        if by.unscaled == 0 {
            return None;
        }

        // Dividing the unscaled values gives the scale `self.scale - by.scale`.
        let missing_digits = i64::from(scale) + i64::from(by.scale) - i64::from(self.scale);
        let quotient = divide_shifted(
            self.unscaled.unsigned_abs(),
            by.unscaled.unsigned_abs(),
            missing_digits,
        )?;

        let is_negative = (self.unscaled < 0) != (by.unscaled < 0);
        Some(Decimal {
            unscaled: if is_negative { -quotient } else { quotient },
            scale,
        })
    }

    pub(crate) fn remainder(&self, by: &Decimal) -> Option<Decimal> {
        let (a, b, scale) = self.align_scales(by)?;
        Some(Decimal {
            unscaled: a.checked_rem(b)?,
            scale,
        })
    }

    pub(crate) fn compare(&self, other: &Decimal) -> Ordering {
        match self.align_scales(other) {
            Some((a, b, _)) => a.cmp(&b),
            None => self.to_f64().total_cmp(&other.to_f64()),
        }
    }

    pub(crate) fn to_f64(self) -> f64 {
        // Convert through text, because parsing the decimal digits yields the nearest double.
        self.to_string().parse().unwrap_or(f64::NAN)
    }

    /// Appends the number in plain notation, with as many decimal places as its scale.
    pub(crate) fn write_to(&self, to: &mut String) {
        let scale = self.scale as usize;
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(self.unscaled.unsigned_abs());
        let (int_part, fraction) = digits.split_at(digits.len().saturating_sub(scale));

        if self.unscaled < 0 {
            to.push('-');
        }
        to.push_str(if int_part.is_empty() { "0" } else { int_part });
        if scale > 0 {
            to.push('.');
            to.extend(std::iter::repeat_n('0', scale - fraction.len()));
            to.push_str(fraction);
        }
    }

    pub(crate) fn has_fraction(&self) -> bool {
        self.unscaled % 10_i128.saturating_pow(self.scale) != 0
    }

    /// Returns the integer part.
    pub(crate) fn integer_part(self) -> i128 {
        self.with_scale(0, Rounding::Down)
            .map_or(0, |int_part| int_part.unscaled)
    }
}

impl From<i64> for Decimal {
    fn from(number: i64) -> Decimal {
        Decimal {
            unscaled: i128::from(number),
            scale: 0,
        }
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        self.write_to(&mut text);
        f.write_str(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::{Decimal, Rounding};

    fn parse_decimal(text: &str) -> Decimal {
        Decimal::parse(text).expect("the number should parse")
    }

    #[test]
    fn decimals_round_trip_through_text() {
        for text in [
            "0",
            "-0.05",
            "12.50",
            "99999999999999999999999999999999999999",
        ] {
            assert_eq!(parse_decimal(text).to_string(), text);
        }
        assert_eq!(parse_decimal("1.5e3").to_string(), "1500");
        assert_eq!(Decimal::parse("1x"), None);
        assert_eq!(
            Decimal::parse("999999999999999999999999999999999999999"),
            None
        );
    }

    #[test]
    fn arithmetic_and_rounding_are_exact() {
        assert_eq!(
            parse_decimal("1.10").add(&parse_decimal("2.2")),
            Some(parse_decimal("3.30"))
        );
        assert_eq!(
            parse_decimal("1").divide(&parse_decimal("3"), 6),
            Some(parse_decimal("0.333333"))
        );
        assert_eq!(
            parse_decimal("-2").divide(&parse_decimal("3"), 2),
            Some(parse_decimal("-0.67"))
        );
        assert_eq!(parse_decimal("1").divide(&parse_decimal("0.0"), 2), None);
        assert_eq!(
            parse_decimal("2.345").with_scale(2, Rounding::HalfUp),
            Some(parse_decimal("2.35"))
        );
        assert_eq!(
            parse_decimal("-2.345").with_scale(2, Rounding::Floor),
            Some(parse_decimal("-2.35"))
        );
        assert_eq!(parse_decimal("123.4").round_to_type(3, 1), None);
    }
}
