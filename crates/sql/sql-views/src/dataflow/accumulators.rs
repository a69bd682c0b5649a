//! The running state of one aggregate in one group. All sums are exact, so removing a value undoes adding it.

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::buffer::ScalarBuffer;
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Decimal256Type, Float64Type, Int64Type, IntervalMonthDayNano,
    IntervalMonthDayNanoType, i256,
};
use sql_batch::rows::{
    read_integer, read_wide_integer, write_float, write_integer, write_null, write_wide_integer,
};
use sql_planner::ExactSum;

/// The values that are added up.
pub(super) enum Addends {
    /// Only the rows are counted.
    None,
    Integers(ScalarBuffer<i64>),
    Decimals(ScalarBuffer<i128>),
    WideDecimals(ScalarBuffer<i256>),
    Floats(ScalarBuffer<f64>),
    Intervals(ScalarBuffer<IntervalMonthDayNano>),
}

impl Addends {
    /// Wraps the values of `column`, which must have a type that can be summed.
    pub(super) fn of(column: &ArrayRef) -> Addends {
        match column.data_type() {
            DataType::Int64 => {
                Addends::Integers(column.as_primitive::<Int64Type>().values().clone())
            }
            DataType::Decimal128(..) => {
                Addends::Decimals(column.as_primitive::<Decimal128Type>().values().clone())
            }
            DataType::Decimal256(..) => {
                Addends::WideDecimals(column.as_primitive::<Decimal256Type>().values().clone())
            }
            DataType::Float64 => {
                Addends::Floats(column.as_primitive::<Float64Type>().values().clone())
            }
            _ => Addends::Intervals(
                column
                    .as_primitive::<IntervalMonthDayNanoType>()
                    .values()
                    .clone(),
            ),
        }
    }
}

/// A row that an aggregate has chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Chosen {
    /// Bytes that sort as the rows do.
    pub(super) position: Vec<u8>,
    pub(super) value: Vec<u8>,
}

#[derive(Clone, Debug)]
pub(super) enum Accumulator {
    Count(i64),
    /// The total wraps around, so it is right again once the values that made it overflow are removed.
    ExactSum {
        count: i64,
        total: i256,
    },
    IntervalSum {
        count: i64,
        totals: Box<[i256; 3]>,
    },
    FloatSum {
        count: i64,
        total: Box<ExactSum>,
    },
    Moments {
        count: i64,
        sums: Box<Moments>,
    },
    First(Option<Chosen>),
    /// The encoded result, which is empty if computing it has failed.
    Recomputed(Vec<u8>),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Moments {
    values: ExactSum,
    squares: ExactSum,
}

/// The statistic that [`Accumulator::Moments`] yields.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Spread {
    pub(super) is_sample: bool,
    pub(super) is_standard_deviation: bool,
}

impl Accumulator {
    /// Returns an empty sum of values of type `ty`.
    pub(super) fn sum(ty: &DataType) -> Accumulator {
        let count = 0;

        match ty {
            DataType::Float64 => Accumulator::FloatSum {
                count,
                total: Box::default(),
            },
            DataType::Interval(_) => Accumulator::IntervalSum {
                count,
                totals: Box::default(),
            },
            _ => Accumulator::ExactSum {
                count,
                total: i256::ZERO,
            },
        }
    }

    /// Adds the value at position `row` of `addends` to a count or a sum, `weight` times.
    pub(super) fn add(&mut self, addends: &Addends, row: usize, weight: i64) {
        match (self, addends) {
            (Accumulator::Count(count), _) => *count += weight,
            (Accumulator::ExactSum { count, total }, _) => {
                *count += weight;
                let value = match addends {
                    Addends::Integers(integers) => i256::from(integers[row]),
                    Addends::Decimals(decimals) => i256::from_i128(decimals[row]),
                    Addends::WideDecimals(decimals) => decimals[row],
                    _ => unreachable!("an exact sum should have exact values"),
                };
                add_times(total, value, weight);
            }

            (Accumulator::IntervalSum { count, totals }, Addends::Intervals(intervals)) => {
                *count += weight;
                let interval = intervals[row];
                let parts = [
                    i64::from(interval.months),
                    i64::from(interval.days),
                    interval.nanoseconds,
                ];
                for (total, part) in totals.iter_mut().zip(parts) {
                    add_times(total, i256::from(part), weight);
                }
            }

            (Accumulator::FloatSum { count, total }, Addends::Floats(floats)) => {
                *count += weight;
                total.add(floats[row], weight);
            }
            (Accumulator::Moments { count, sums }, Addends::Floats(floats)) => {
                *count += weight;
                sums.values.add(floats[row], weight);
                sums.squares.add_product(floats[row], floats[row], weight);
            }

            _ => unreachable!("the lowering should choose an accumulator that suits the values"),
        }
    }

    /// Appends the encoded result, which has type `ty`. Returns `None` if there is none or it does not fit.
    pub(super) fn write_result(
        &self,
        ty: &DataType,
        spread: Spread,
        bytes: &mut Vec<u8>,
    ) -> Option<()> {
        match self {
            Accumulator::Count(count) => write_integer(*count, bytes),
            // In SQL, the sum of no values is NULL, not 0.
            Accumulator::ExactSum { count: 0, .. }
            | Accumulator::IntervalSum { count: 0, .. }
            | Accumulator::FloatSum { count: 0, .. }
            | Accumulator::First(None) => write_null(bytes),

            Accumulator::ExactSum { total, .. } => match ty {
                DataType::Int64 => write_integer(narrow::<i64>(*total)?, bytes),
                DataType::Decimal128(..) => {
                    write_wide_integer(i256::from_i128(total.to_i128()?), bytes)
                }
                _ => write_wide_integer(*total, bytes),
            },
            Accumulator::IntervalSum { totals, .. } => {
                let [months, days, nanoseconds] = **totals;
                write_integer(i64::from(narrow::<i32>(months)?), bytes);
                write_integer(i64::from(narrow::<i32>(days)?), bytes);
                write_integer(narrow::<i64>(nanoseconds)?, bytes);
            }
            Accumulator::FloatSum { total, .. } => write_float(total.value(), bytes),

            Accumulator::Moments { count, sums } => match sums.spread(*count, spread) {
                Some(result) => write_float(result, bytes),
                None => write_null(bytes),
            },
            Accumulator::First(Some(chosen)) => bytes.extend_from_slice(&chosen.value),
            Accumulator::Recomputed(result) if result.is_empty() => return None,
            Accumulator::Recomputed(result) => bytes.extend_from_slice(result),
        }

        Some(())
    }

    /// Appends the state, without its kind, which the plan determines.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Accumulator::Count(count) => write_integer(*count, bytes),
            Accumulator::ExactSum { count, total } => {
                write_integer(*count, bytes);
                write_wide_integer(*total, bytes);
            }
            Accumulator::IntervalSum { count, totals } => {
                write_integer(*count, bytes);
                for total in totals.iter() {
                    write_wide_integer(*total, bytes);
                }
            }

            Accumulator::FloatSum { count, total } => {
                write_integer(*count, bytes);
                write_exact_sum(total, bytes);
            }
            Accumulator::Moments { count, sums } => {
                write_integer(*count, bytes);
                write_exact_sum(&sums.values, bytes);
                write_exact_sum(&sums.squares, bytes);
            }

            // No value is empty, so an empty one stands for none.
            Accumulator::First(None) => write_bytes(&[], bytes),
            Accumulator::First(Some(chosen)) => {
                write_bytes(&chosen.value, bytes);
                write_bytes(&chosen.position, bytes);
            }
            Accumulator::Recomputed(result) => write_bytes(result, bytes),
        }
    }

    /// Consumes what [`Accumulator::encode`] wrote for an accumulator of the same kind, and takes that state.
    pub(super) fn decode(&mut self, bytes: &mut &[u8]) -> Option<()> {
        match self {
            Accumulator::Count(count) => *count = read_integer(bytes)?,
            Accumulator::ExactSum { count, total } => {
                *count = read_integer(bytes)?;
                *total = read_wide_integer(bytes)?;
            }
            Accumulator::IntervalSum { count, totals } => {
                *count = read_integer(bytes)?;
                for total in totals.iter_mut() {
                    *total = read_wide_integer(bytes)?;
                }
            }

            Accumulator::FloatSum { count, total } => {
                *count = read_integer(bytes)?;
                **total = ExactSum::decode(read_bytes(bytes)?)?;
            }
            Accumulator::Moments { count, sums } => {
                *count = read_integer(bytes)?;
                sums.values = ExactSum::decode(read_bytes(bytes)?)?;
                sums.squares = ExactSum::decode(read_bytes(bytes)?)?;
            }

            Accumulator::First(chosen) => {
                let value = read_bytes(bytes)?.to_vec();
                if !value.is_empty() {
                    let position = read_bytes(bytes)?.to_vec();
                    *chosen = Some(Chosen { position, value });
                }
            }
            Accumulator::Recomputed(result) => *result = read_bytes(bytes)?.to_vec(),
        }

        Some(())
    }
}

impl Moments {
    /// Returns the statistic of `count` values, or `None` if they are too few.
    fn spread(&self, count: i64, spread: Spread) -> Option<f64> {
        let degrees_of_freedom = count - i64::from(spread.is_sample);
        if degrees_of_freedom <= 0 {
            return None;
        }

        let scaled = ExactSum::scaled_covariance(count, &self.values, &self.values, &self.squares);
        let variance = scaled / count as f64 / degrees_of_freedom as f64;

        Some(if spread.is_standard_deviation {
            variance.sqrt()
        } else {
            variance
        })
    }
}

fn add_times(total: &mut i256, value: i256, weight: i64) {
    let product = if weight == 1 {
        value
    } else {
        value.wrapping_mul(i256::from(weight))
    };

    *total = total.wrapping_add(product);
}

fn narrow<T: TryFrom<i128>>(total: i256) -> Option<T> {
    T::try_from(total.to_i128()?).ok()
}

fn write_exact_sum(sum: &ExactSum, bytes: &mut Vec<u8>) {
    let mut encoded = Vec::new();
    sum.encode(&mut encoded);

    write_bytes(&encoded, bytes);
}

fn write_bytes(content: &[u8], bytes: &mut Vec<u8>) {
    write_integer(content.len() as i64, bytes);
    bytes.extend_from_slice(content);
}

fn read_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(read_integer(bytes)?).ok()?;

    bytes.split_off(..length)
}
