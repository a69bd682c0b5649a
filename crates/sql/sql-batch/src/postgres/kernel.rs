//! Turns a closure over Arrow arrays into a DataFusion expression.

use super::error::{OUT_OF_RANGE, sql_error};
use datafusion::arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// An expression and its type.
#[derive(Clone, Debug)]
pub(super) struct Typed {
    pub(super) expr: Expr,
    pub(super) ty: DataType,
}

impl Typed {
    pub(super) fn literal(value: ScalarValue) -> Typed {
        Typed {
            ty: value.data_type(),
            expr: Expr::Literal(value, None),
        }
    }

    /// Returns the value of a string literal.
    pub(super) fn as_str(&self) -> Option<&str> {
        match &self.expr {
            Expr::Literal(value, _) => value.try_as_str().flatten(),
            _ => None,
        }
    }
}

/// Returns a call of `body`, which receives arrays of equal length with exactly the types of `args`.
///
/// If `body` returns another type than `returns`, the result is cast, and a value that does not fit is an error. The
/// optimizer merges calls with equal names and types, so `name` must identify `body` and everything that it captures.
pub(super) fn call(
    name: &str,
    args: Vec<Typed>,
    returns: DataType,
    body: impl Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync + 'static,
) -> Typed {
    let (exprs, types): (Vec<Expr>, Vec<DataType>) =
        args.into_iter().map(|arg| (arg.expr, arg.ty)).unzip();
    let signature = Signature::exact(types, Volatility::Immutable);
    let kernel = Kernel {
        name: name.to_owned(),
        signature,
        returns: returns.clone(),
        body: Box::new(body),
    };

    Typed {
        expr: ScalarUDF::new_from_impl(kernel).call(exprs),
        ty: returns,
    }
}

/// Returns the type of `expr` if [`call`] built it. DataFusion would derive the type again from all nested arguments.
pub(super) fn known_type(expr: &Expr) -> Option<DataType> {
    let Expr::ScalarFunction(function) = expr else {
        return None;
    };
    function
        .func
        .inner()
        .downcast_ref::<Kernel>()
        .map(|kernel| kernel.returns.clone())
}

/// Returns a function that only makes `name` known to DataFusion. The expression planner replaces every call of it.
pub(super) fn declare(name: &'static str) -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(Kernel {
        name: name.to_owned(),
        signature: Signature::variadic_any(Volatility::Immutable),
        returns: DataType::Null,
        body: Box::new(move |_: &[ArrayRef]| internal_err!("the call of {name} was not planned")),
    }))
}

/// Builds an array of type `A` by calling `value` with the index of each row in which no argument is NULL.
pub(super) fn map_rows<A, T>(
    args: &[ArrayRef],
    mut value: impl FnMut(usize) -> Result<T>,
) -> Result<ArrayRef>
where
    A: Array + FromIterator<Option<T>> + 'static,
{
    let nulls = args.iter().fold(None, |nulls: Option<NullBuffer>, arg| {
        NullBuffer::union(nulls.as_ref(), arg.nulls())
    });
    let rows = args.first().map_or(0, |arg| arg.len());

    let mut values = Vec::with_capacity(rows);
    for row in 0..rows {
        let is_null = nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
        values.push(if is_null { None } else { Some(value(row)?) });
    }
    Ok(Arc::new(values.into_iter().collect::<A>()))
}

/// Returns integers as they are, dates as days, and times and timestamps as microseconds.
pub(super) fn integers(array: &ArrayRef) -> Result<Int64Array> {
    Ok(checked_cast(array, &DataType::Int64)?
        .as_primitive::<Int64Type>()
        .clone())
}

/// Casts with Arrow's rules. Fails if a value does not fit.
pub(super) fn checked_cast(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    if array.data_type() == to {
        return Ok(Arc::clone(array));
    }
    cast_with_options(
        array.as_ref(),
        to,
        &CastOptions {
            safe: false,
            ..CastOptions::default()
        },
    )
    .map_err(|error| sql_error(OUT_OF_RANGE, format!("value out of range: {error}")))
}

type Body = Box<dyn Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync>;

struct Kernel {
    name: String,
    signature: Signature,
    returns: DataType,
    body: Body,
}

impl fmt::Debug for Kernel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

impl PartialEq for Kernel {
    fn eq(&self, other: &Kernel) -> bool {
        self.name == other.name
            && self.signature == other.signature
            && self.returns == other.returns
    }
}

impl Eq for Kernel {}

impl Hash for Kernel {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for Kernel {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.returns.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&call.args)?;
        let result = checked_cast(&(self.body)(&arrays)?, &self.returns)?;

        let is_constant = call
            .args
            .iter()
            .all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        if is_constant {
            let value = ScalarValue::try_from_array(result.as_ref(), 0)?;
            return Ok(ColumnarValue::Scalar(value));
        }
        Ok(ColumnarValue::Array(result))
    }
}
