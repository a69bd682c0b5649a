//! Checks the size of a result before one of DataFusion's string functions allocates it.

use super::{MAX_RESULT_BYTES, result_too_large};
use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::error::Result;
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};
use std::sync::Arc;

/// Estimates the size in bytes of the result for one row.
type Estimator = fn(&Row<'_>) -> usize;

/// The functions whose result can be much larger than their arguments.
pub(super) const ESTIMATORS: [(&str, Estimator); 3] = [
    ("replace", |row| {
        let (text, from, to) = (row.text(0), row.text(1), row.text(2));
        if to.len() > from.len() { text.matches(from).count().saturating_mul(to.len()) } else { 0 }
    }),
    ("regexp_replace", |row| {
        // A global pattern can match at every position, and a group reference can repeat the whole text.
        let can_multiply = row.text(3).contains('g') || row.text(2).contains(['\\', '$']);
        let factor = if can_multiply { row.text(2).len() } else { 1 };
        row.text(0).len().saturating_mul(factor).saturating_add(row.text(2).len())
    }),
    ("array_to_string", |row| row.array_length(0).saturating_mul(row.text(1).len() + row.text(2).len())),
];

/// One row of arguments. Strings are `Utf8View`, and a constant is an array of one value.
pub(super) struct Row<'a> {
    columns: &'a [ArrayRef],
    index: usize,
}

impl Row<'_> {
    fn value(&self, argument: usize) -> Option<(&ArrayRef, usize)> {
        let column = self.columns.get(argument)?;
        let index = self.index.min(column.len() - 1);
        column.is_valid(index).then_some((column, index))
    }

    fn text(&self, argument: usize) -> &str {
        self.value(argument).and_then(|(column, index)| Some(column.as_string_view_opt()?.value(index))).unwrap_or("")
    }

    fn array_length(&self, argument: usize) -> usize {
        let length = |(column, index): (&ArrayRef, usize)| Some(column.as_list_opt::<i32>()?.value(index).len());
        self.value(argument).and_then(length).unwrap_or(0)
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Limited {
    /// A name in [`ESTIMATORS`].
    pub(super) name: &'static str,
    pub(super) inner: Arc<ScalarUDF>,
}

impl ScalarUDFImpl for Limited {
    fn name(&self) -> &str {
        self.name
    }

    fn aliases(&self) -> &[String] {
        self.inner.aliases()
    }

    fn signature(&self) -> &Signature {
        self.inner.signature()
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        self.inner.coerce_types(arguments)
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.inner.return_type(arguments)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.inner.return_field_from_args(args)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let (_, estimate) =
            ESTIMATORS.into_iter().find(|(name, _)| *name == self.name).expect("the name should be listed");
        let mut columns = Vec::new();
        for argument in &args.args {
            let column = argument.to_array(1)?;
            columns.push(match column.data_type() {
                DataType::Utf8 | DataType::LargeUtf8 | DataType::Dictionary(..) => cast(&column, &DataType::Utf8View)?,
                _ => Arc::clone(&column),
            });
        }
        let sizes = (0..args.number_rows).map(|index| estimate(&Row { columns: &columns, index }));
        if sizes.fold(0, usize::saturating_add) > MAX_RESULT_BYTES {
            return Err(result_too_large(self.name));
        }
        self.inner.invoke_with_args(args)
    }
}
