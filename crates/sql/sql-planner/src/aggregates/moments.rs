//! Exact sums of powers, for the aggregates of floats whose result must not depend on the rows that were retracted.

use crate::exact_sum::ExactSum;
use crate::value::Value;

/// The number of rows of a group, and exact sums over their arguments `x` and `y`. Unused sums are zero.
#[derive(Default)]
pub(super) struct Moments {
    count: i64,
    x: ExactSum,
    xx: ExactSum,
    y: ExactSum,
    yy: ExactSum,
    xy: ExactSum,
}

impl Moments {
    /// Reads the result of [`Moments::into_state`].
    pub(super) fn from_state(state: &Value) -> Moments {
        let Value::Array(parts) = state else {
            unreachable!("the state layout should have been checked")
        };
        let sum = |index: usize| match parts.get(index) {
            Some(Value::Bytes(bytes)) => {
                ExactSum::decode(bytes).expect("a stored sum should be complete")
            }
            None => ExactSum::default(),
            Some(_) => unreachable!("the state layout should have been checked"),
        };

        Moments {
            count: parts[0]
                .as_i64()
                .expect("a state should start with a count"),
            x: sum(1),
            xx: sum(2),
            y: sum(3),
            yy: sum(4),
            xy: sum(5),
        }
    }

    /// Returns an array of the count and the sums, without the zeros at its end.
    pub(super) fn into_state(self) -> Value {
        let sums = [self.x, self.xx, self.y, self.yy, self.xy];
        let last_used = sums.iter().rposition(|sum| *sum != ExactSum::default());

        let mut parts = vec![Value::BigInt(self.count)];
        for sum in &sums[..last_used.map_or(0, |last| last + 1)] {
            let mut bytes = Vec::new();
            sum.encode(&mut bytes);
            parts.push(Value::Bytes(bytes.into()));
        }

        parts.into()
    }

    /// Adds a value for [`Moments::sum`] and [`Moments::mean`]. A negative number of `times` removes it.
    pub(super) fn add(&mut self, x: f64, times: i64) {
        self.count += times;
        self.x.add(x, times);
    }

    /// Adds a value for [`Moments::variance`].
    pub(super) fn add_with_square(&mut self, x: f64, times: i64) {
        self.add(x, times);
        self.xx.add_product(x, x, times);
    }

    /// Adds a pair for [`Moments::correlation`].
    pub(super) fn add_pair(&mut self, x: f64, y: f64, times: i64) {
        self.add_with_square(x, times);

        self.y.add(y, times);
        self.yy.add_product(y, y, times);
        self.xy.add_product(x, y, times);
    }

    pub(super) fn merge(&mut self, other: &Moments) {
        self.count += other.count;

        self.x.merge(&other.x);
        self.xx.merge(&other.xx);
        self.y.merge(&other.y);
        self.yy.merge(&other.yy);
        self.xy.merge(&other.xy);
    }

    pub(super) fn sum(&self) -> f64 {
        self.x.value()
    }

    /// Returns the mean, or 0 without values, as ksqlDB does.
    pub(super) fn mean(&self) -> f64 {
        if self.count < 1 {
            return 0.0;
        }

        self.sum() / self.count as f64
    }

    /// Returns the sample variance, or 0 with fewer than two values, as ksqlDB does.
    pub(super) fn variance(&self) -> f64 {
        if self.count < 2 {
            return 0.0;
        }

        let count = self.count as f64;
        let scaled = ExactSum::scaled_covariance(self.count, &self.x, &self.x, &self.xx);
        scaled / (count * (count - 1.0))
    }

    /// Returns the Pearson correlation coefficient, which is `NaN` if either argument is constant.
    pub(super) fn correlation(&self) -> f64 {
        let covariance = ExactSum::scaled_covariance(self.count, &self.x, &self.y, &self.xy);
        let x_variance = ExactSum::scaled_covariance(self.count, &self.x, &self.x, &self.xx);
        let y_variance = ExactSum::scaled_covariance(self.count, &self.y, &self.y, &self.yy);

        covariance / (x_variance.sqrt() * y_variance.sqrt())
    }
}
