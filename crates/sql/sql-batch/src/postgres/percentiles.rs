//! `percentile_cont` and `median`, which interpolate in `double precision` as PostgreSQL does.
//!
//! DataFusion's functions of these names cut the position between two values to six digits, and the result for decimals
//! to their scale.

use super::error::{OUT_OF_RANGE, sql_error, unsupported};
use super::kernel::checked_cast;
use datafusion::arrow::array::{ArrayRef, AsArray, Float64Array, ListArray};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Float64Type};
use datafusion::common::types::logical_float64;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Coercion, Signature, TypeSignatureClass,
    Volatility,
};
use std::sync::Arc;

/// Returns the aggregates that replace DataFusion's with the same names.
#[must_use]
pub fn percentile_functions() -> [Arc<AggregateUDF>; 2] {
    [Kind::Percentile, Kind::Median].map(|kind| Arc::new(Percentile::new(kind).into()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    /// Takes the values and a fraction.
    Percentile,
    /// Takes only the values.
    Median,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Percentile {
    kind: Kind,
    signature: Signature,
    aliases: Vec<String>,
}

impl Percentile {
    fn new(kind: Kind) -> Percentile {
        let float =
            || Coercion::new_implicit_native(logical_float64(), vec![TypeSignatureClass::Numeric]);
        let (arguments, aliases) = match kind {
            Kind::Percentile => (vec![float(), float()], vec!["quantile_cont".to_owned()]),
            Kind::Median => (vec![float()], Vec::new()),
        };

        Percentile {
            kind,
            signature: Signature::coercible(arguments, Volatility::Immutable),
            aliases,
        }
    }
}

impl AggregateUDFImpl for Percentile {
    fn name(&self) -> &str {
        match self.kind {
            Kind::Percentile => "percentile_cont",
            Kind::Median => "median",
        }
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        let field = |name, ty| Arc::new(Field::new(format_state_name(args.name, name), ty, true));

        Ok(vec![
            field("values", DataType::new_list(DataType::Float64, true)),
            field("fraction", DataType::Float64),
        ])
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        let order = args.order_bys.first();

        Ok(Box::new(Values {
            kind: self.kind,
            is_descending: order.is_some_and(|order| order.options.descending),
            is_distinct: args.is_distinct,
            values: Vec::new(),
            fraction: (self.kind == Kind::Median).then_some(0.5),
        }))
    }

    fn supports_within_group_clause(&self) -> bool {
        self.kind == Kind::Percentile
    }
}

/// The values of one group or window frame, in no particular order.
#[derive(Debug)]
struct Values {
    kind: Kind,
    is_descending: bool,
    is_distinct: bool,
    values: Vec<f64>,
    /// `None` until a row has a fraction that is not `NULL`.
    fraction: Option<f64>,
}

impl Values {
    fn set_fraction(&mut self, fractions: &ArrayRef) -> Result<()> {
        for fraction in floats(fractions)?.iter().flatten() {
            if !(0.0..=1.0).contains(&fraction) {
                let message = format!("percentile value {fraction} is not between 0 and 1");
                return Err(sql_error(OUT_OF_RANGE, message));
            }

            if self
                .fraction
                .get_or_insert(fraction)
                .total_cmp(&fraction)
                .is_ne()
            {
                return unsupported(
                    "a percentile that differs between the rows of a group",
                    "Use a constant, or a column of GROUP BY.",
                );
            }
        }
        Ok(())
    }
}

impl Accumulator for Values {
    fn update_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        if self.kind == Kind::Percentile {
            self.set_fraction(&arguments[1])?;
        }

        self.values.extend(floats(&arguments[0])?.iter().flatten());
        Ok(())
    }

    fn retract_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        for leaving in floats(&arguments[0])?.iter().flatten() {
            let is_leaving = |value: &f64| value.total_cmp(&leaving).is_eq();
            let index = self.values.iter().position(is_leaving);

            self.values
                .swap_remove(index.expect("a value that leaves a frame should have entered it"));
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let values = std::mem::take(&mut self.values).into_iter().map(Some);
        let list = ListArray::from_iter_primitive::<Float64Type, _, _>([Some(values)]);

        Ok(vec![
            ScalarValue::List(Arc::new(list)),
            ScalarValue::Float64(self.fraction),
        ])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.set_fraction(&states[1])?;

        for values in states[0].as_list::<i32>().iter().flatten() {
            self.values.extend(floats(&values)?.iter().flatten());
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let Some(fraction) = self.fraction else {
            return Ok(ScalarValue::Float64(None));
        };

        // A window's accumulator is evaluated for each row, so it must keep its duplicates.
        let result = if self.is_distinct {
            let mut distinct = self.values.clone();
            distinct.sort_unstable_by(f64::total_cmp);
            distinct.dedup_by(|a, b| a.total_cmp(b).is_eq());
            interpolate(&mut distinct, fraction, self.is_descending)
        } else {
            interpolate(&mut self.values, fraction, self.is_descending)
        };
        Ok(ScalarValue::Float64(result))
    }

    fn size(&self) -> usize {
        size_of::<Values>() + self.values.capacity() * size_of::<f64>()
    }
}

/// Converts numbers to floats. A stored view passes its decimals without a cast.
fn floats(numbers: &ArrayRef) -> Result<Float64Array> {
    let floats = checked_cast(numbers, &DataType::Float64)?;

    Ok(floats.as_primitive::<Float64Type>().clone())
}

/// Returns the value at `fraction` of the way from the first to the last value in sorted order. Reorders `values`.
fn interpolate(values: &mut [f64], fraction: f64, is_descending: bool) -> Option<f64> {
    let order = |a: &f64, b: &f64| {
        if is_descending {
            b.total_cmp(a)
        } else {
            a.total_cmp(b)
        }
    };

    let position = fraction * values.len().checked_sub(1)? as f64;
    let (_, &mut first, later) = values.select_nth_unstable_by(position as usize, order);
    if position.fract() == 0.0 {
        return Some(first);
    }

    let second = later.iter().copied().min_by(order)?;
    Some(first + position.fract() * (second - first))
}
