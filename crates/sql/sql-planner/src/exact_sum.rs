//! Sums of floats without rounding, so that a value can be removed again without leaving a trace.
//!
//! Every finite float is an integer times a power of two, and so is any sum or product of floats.

use num_bigint::{BigInt, Sign};

/// The number of bits of a float's significand that are stored.
const FRACTION_BITS: u32 = 52;
/// The power of two that the last bit of a subnormal float stands for.
const EXPONENT_MIN: i32 = -1074;
/// The length of an encoded sum before its mantissa: three counts and the exponent.
const HEADER_BYTES: usize = 3 * size_of::<i64>() + size_of::<i32>();

/// An exact sum of floats. It takes a few bytes for values of similar size, and never more than about 600.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExactSum {
    /// The finite values add up to `mantissa * 2^exponent`.
    mantissa: BigInt,
    exponent: i32,
    nan_count: i64,
    positive_infinity_count: i64,
    negative_infinity_count: i64,
}

impl ExactSum {
    /// Adds `value` a number of `times`. A negative number removes it.
    pub fn add(&mut self, value: f64, times: i64) {
        if !value.is_finite() {
            self.count_non_finite(value, times);
            return;
        }

        let (mantissa, exponent) = decompose(value);
        self.add_scaled(
            BigInt::from(i128::from(mantissa) * i128::from(times)),
            exponent,
        );
    }

    /// Adds the exact product of `left` and `right` a number of `times`.
    pub fn add_product(&mut self, left: f64, right: f64, times: i64) {
        if !left.is_finite() || !right.is_finite() {
            self.count_non_finite(left * right, times);
            return;
        }

        let (left_mantissa, left_exponent) = decompose(left);
        let (right_mantissa, right_exponent) = decompose(right);
        let product = BigInt::from(i128::from(left_mantissa) * i128::from(right_mantissa));
        self.add_scaled(product * times, left_exponent + right_exponent);
    }

    /// Adds all values of `other`.
    pub fn merge(&mut self, other: &ExactSum) {
        self.nan_count += other.nan_count;
        self.positive_infinity_count += other.positive_infinity_count;
        self.negative_infinity_count += other.negative_infinity_count;

        self.add_scaled(other.mantissa.clone(), other.exponent);
    }

    /// Returns the sum, rounded to the nearest float. Infinities and `NaN` follow IEEE 754.
    #[must_use]
    pub fn value(&self) -> f64 {
        if self.nan_count > 0 {
            return f64::NAN;
        }

        let has_positive_infinity = self.positive_infinity_count > 0;
        let has_negative_infinity = self.negative_infinity_count > 0;
        match (has_positive_infinity, has_negative_infinity) {
            (true, true) => f64::NAN,
            (true, false) => f64::INFINITY,
            (false, true) => f64::NEG_INFINITY,
            (false, false) => round_to_float(&self.mantissa, self.exponent),
        }
    }

    /// Returns `count * products - left * right`, rounded once, or `NaN` if a value is not finite.
    ///
    /// For `count` pairs with the sums `left` and `right` and the sum of products `products`, this is their population
    /// covariance times the square of `count`. If both sums are the same, it is that multiple of the variance.
    #[must_use]
    pub fn scaled_covariance(
        count: i64,
        left: &ExactSum,
        right: &ExactSum,
        products: &ExactSum,
    ) -> f64 {
        if !left.is_finite() || !right.is_finite() {
            return f64::NAN;
        }

        let mut difference = ExactSum::default();
        difference.add_scaled(&products.mantissa * count, products.exponent);
        difference.add_scaled(
            -(&left.mantissa * &right.mantissa),
            left.exponent + right.exponent,
        );
        difference.value()
    }

    /// Appends the sum to `bytes`. Equal sums have equal bytes.
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        let zero_bits = self.mantissa.trailing_zeros().unwrap_or(0);
        let mantissa = &self.mantissa >> zero_bits;
        let exponent = self.exponent + zero_bits as i32;

        bytes.extend(self.nan_count.to_be_bytes());
        bytes.extend(self.positive_infinity_count.to_be_bytes());
        bytes.extend(self.negative_infinity_count.to_be_bytes());
        bytes.extend(exponent.to_be_bytes());
        bytes.extend(mantissa.to_signed_bytes_be());
    }

    /// Reads all of `bytes` as the result of [`ExactSum::encode`]. Returns `None` if they are too short.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<ExactSum> {
        let (header, mantissa) = bytes.split_at_checked(HEADER_BYTES)?;
        let (counts, exponent) = header.as_chunks::<8>();

        Some(ExactSum {
            mantissa: BigInt::from_signed_bytes_be(mantissa),
            exponent: i32::from_be_bytes(exponent.try_into().ok()?),
            nan_count: i64::from_be_bytes(counts[0]),
            positive_infinity_count: i64::from_be_bytes(counts[1]),
            negative_infinity_count: i64::from_be_bytes(counts[2]),
        })
    }

    fn is_finite(&self) -> bool {
        self.nan_count == 0
            && self.positive_infinity_count == 0
            && self.negative_infinity_count == 0
    }

    fn count_non_finite(&mut self, value: f64, times: i64) {
        if value.is_nan() {
            self.nan_count += times;
        } else if value > 0.0 {
            self.positive_infinity_count += times;
        } else {
            self.negative_infinity_count += times;
        }
    }

    /// Adds `mantissa * 2^exponent`.
    fn add_scaled(&mut self, mantissa: BigInt, exponent: i32) {
        if mantissa.sign() == Sign::NoSign {
            return;
        }

        if exponent < self.exponent {
            self.mantissa <<= self.exponent - exponent;
            self.exponent = exponent;
        }
        self.mantissa += mantissa << (exponent - self.exponent);

        if self.mantissa.sign() == Sign::NoSign {
            self.exponent = 0;
        }
    }
}

/// Returns the integer and the power of two whose product is the finite `value`.
fn decompose(value: f64) -> (i64, i32) {
    let bits = value.abs().to_bits();
    let biased_exponent = (bits >> FRACTION_BITS) as i32;
    let fraction = (bits & ((1 << FRACTION_BITS) - 1)) as i64;

    let is_subnormal = biased_exponent == 0;
    let magnitude = if is_subnormal {
        fraction
    } else {
        fraction | 1 << FRACTION_BITS
    };
    let exponent = EXPONENT_MIN + (biased_exponent - 1).max(0);

    let zero_bits = magnitude.trailing_zeros().min(FRACTION_BITS);
    let mantissa = (magnitude >> zero_bits) * value.signum() as i64;
    (mantissa, exponent + zero_bits as i32)
}

/// Rounds `mantissa * 2^exponent` to a float.
fn round_to_float(mantissa: &BigInt, exponent: i32) -> f64 {
    let magnitude = mantissa.magnitude();
    let dropped_bits = magnitude.bits().saturating_sub(u64::from(u64::BITS));
    let mut leading = u64::try_from(magnitude >> dropped_bits).expect("64 bits should remain");

    // The last bit records whether anything was dropped, so that a value just above a tie is rounded up.
    if magnitude
        .trailing_zeros()
        .is_some_and(|zeros| zeros < dropped_bits)
    {
        leading |= 1;
    }

    // The power of two may itself be out of range, although the result is not.
    let exponent = exponent + dropped_bits as i32;
    let half = exponent / 2;
    let rounded = leading as f64 * 2_f64.powi(half) * 2_f64.powi(exponent - half);

    if mantissa.sign() == Sign::Minus {
        -rounded
    } else {
        rounded
    }
}

#[cfg(test)]
mod tests {
    use super::ExactSum;

    fn sum_of(values: &[f64]) -> ExactSum {
        let mut sum = ExactSum::default();
        for value in values {
            sum.add(*value, 1);
        }
        sum
    }

    #[test]
    fn removed_value_leaves_no_trace() {
        for outlier in [3.4e38, f64::MAX, 5e-324, f64::NAN, f64::NEG_INFINITY] {
            let mut sum = sum_of(&[0.1, outlier, -20.0]);
            sum.add(outlier, -1);

            let mut bytes = Vec::new();
            sum.encode(&mut bytes);
            assert_eq!(
                ExactSum::decode(&bytes).unwrap().value(),
                0.1 - 20.0,
                "{outlier}"
            );
        }
    }

    #[test]
    fn single_value_is_returned_unchanged() {
        for value in [
            0.0,
            -0.1,
            5e-324,
            f64::MIN_POSITIVE,
            f64::MAX,
            f64::INFINITY,
        ] {
            assert_eq!(sum_of(&[value]).value(), value);
        }
    }

    #[test]
    fn variance_does_not_depend_on_an_offset() {
        let values = [1e15, 1e15 + 1.0, 1e15 + 2.0];
        let sum = sum_of(&values);

        let mut squares = ExactSum::default();
        for value in values {
            squares.add_product(value, value, 1);
        }

        assert_eq!(ExactSum::scaled_covariance(3, &sum, &sum, &squares), 6.0);
    }
}
