//! The operators without state. Each maps a row to rows with the same weight.

use super::delta::{rows_to_emit, take_rows};
use super::expressions::{Expressions, InputSchema};
use super::state::reject_long_rows;
use super::{Delta, Rejects};
use crate::dataflow::operator::{Context, Emit, Operator};
use crate::error::{PlanResult, RunResult};
use crate::functions::Functions;
use crate::plan::{Step, data_types};
use datafusion::arrow::array::{
    Array, AsArray, BooleanArray, ListArray, UInt32Array, new_null_array,
};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::DataType;
use sql_batch::{BatchError, widest_row_bytes};

pub(super) struct CompiledStep {
    kind: Kind,
    result_types: Vec<DataType>,
}

enum Kind {
    Filter(Expressions),
    Project(Expressions),
    Repeat(Delta),
    Unnest {
        columns: Vec<usize>,
        keeps_null_arrays: bool,
    },
}

impl CompiledStep {
    /// Compiles `step` for rows of `input_types`, and derives the types of its result.
    pub(super) fn new(
        step: &Step,
        input_types: &[DataType],
        functions: &Functions,
    ) -> PlanResult<CompiledStep> {
        let input = InputSchema::new(input_types, functions)?;
        let mut result_types = input_types.to_vec();

        let kind = match step {
            Step::Filter(condition) => Kind::Filter(input.compile_condition(condition)?),
            Step::Project(columns) => {
                result_types = columns.iter().map(|(_, ty)| ty.0.clone()).collect();
                Kind::Project(input.compile(columns.iter().map(|(scalar, ty)| (scalar, &ty.0)))?)
            }
            Step::Repeat { rows, types } => {
                result_types.extend(data_types(types));
                Kind::Repeat(Delta::of_encoded(rows, &data_types(types))?)
            }
            Step::Unnest {
                columns,
                keeps_null_arrays,
            } => {
                for column in columns {
                    let DataType::List(element) = &input_types[*column] else {
                        return Err(BatchError::new(
                            "0A000",
                            "a materialized view can unnest only arrays",
                        ));
                    };
                    result_types[*column] = element.data_type().clone();
                }
                Kind::Unnest {
                    columns: columns.clone(),
                    keeps_null_arrays: *keeps_null_arrays,
                }
            }
        };

        Ok(CompiledStep { kind, result_types })
    }

    pub(super) fn result_types(&self) -> &[DataType] {
        &self.result_types
    }

    /// If the result of `rows` would be too large for one batch, removes some of them and returns those.
    pub(super) fn split_off_excess(&self, rows: &mut Delta) -> Option<Delta> {
        let arrays = match &self.kind {
            Kind::Filter(_) | Kind::Project(_) => return None,
            Kind::Repeat(_) => Vec::new(),
            Kind::Unnest { columns, .. } => arrays_at(rows, columns),
        };
        let result_rows_max = rows_to_emit(widest_row_bytes(&rows.columns));

        let mut result_rows = 0;
        for row in 0..rows.len() {
            if result_rows >= result_rows_max {
                return Some(rows.split_off(row));
            }
            result_rows += match &self.kind {
                Kind::Repeat(constants) => constants.len(),
                _ => longest_array(&arrays, row),
            };
        }
        None
    }

    /// Applies the step to `rows`. The rows for which it fails are added to `rejects`.
    pub(super) fn run(&self, rows: Delta, rejects: &mut Rejects) -> RunResult<Delta> {
        match &self.kind {
            Kind::Filter(condition) => {
                let mask = condition.test(&rows, rejects)?;
                Ok(rows.filter(&mask)?)
            }
            Kind::Project(expressions) => {
                let results = project(expressions, rows, rejects)?;
                reject_long_rows(results, rejects)
            }

            Kind::Repeat(constants) => repeat(&rows, constants),
            Kind::Unnest {
                columns,
                keeps_null_arrays,
            } => {
                let rows_for_null = if *keeps_null_arrays { 1 } else { 0 };
                unnest(&rows, columns, rows_for_null)
            }
        }
    }
}

impl Operator for CompiledStep {
    fn apply(
        &self,
        _: usize,
        delta: Delta,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        let mut pending = Some(delta);

        while let Some(mut rows) = pending {
            pending = self.split_off_excess(&mut rows);
            emit(self.run(rows, context.rejects)?, context)?;
        }
        Ok(())
    }
}

fn project(expressions: &Expressions, rows: Delta, rejects: &mut Rejects) -> RunResult<Delta> {
    let evaluated = expressions.evaluate(&rows, rejects)?;

    let results = Delta {
        columns: evaluated.columns,
        ..rows
    };
    if evaluated.failed_rows.is_empty() {
        return Ok(results);
    }

    let mut is_kept = vec![true; results.len()];
    for row in evaluated.failed_rows {
        is_kept[row] = false;
    }
    Ok(results.filter(&BooleanArray::from(is_kept))?)
}

fn repeat(rows: &Delta, constants: &Delta) -> RunResult<Delta> {
    let mut row_positions = Vec::new();
    let mut constant_positions = Vec::new();
    for row in 0..rows.len() as u32 {
        row_positions.extend(std::iter::repeat_n(row, constants.len()));
        constant_positions.extend(0..constants.len() as u32);
    }

    let mut pairs = rows.take(&row_positions)?;
    pairs
        .columns
        .extend(take_rows(&constants.columns, &constant_positions)?);
    Ok(pairs)
}

fn arrays_at<'a>(rows: &'a Delta, columns: &[usize]) -> Vec<&'a ListArray> {
    columns
        .iter()
        .map(|column| rows.columns[*column].as_list())
        .collect()
}

fn array_length(arrays: &ListArray, row: usize) -> usize {
    if arrays.is_null(row) {
        0
    } else {
        arrays.value_length(row) as usize
    }
}

fn longest_array(columns: &[&ListArray], row: usize) -> usize {
    columns
        .iter()
        .map(|arrays| array_length(arrays, row))
        .max()
        .unwrap_or(0)
}

/// Returns a row for each element of the arrays in `columns`, padding shorter arrays with `NULL`. A `NULL` array counts
/// as `rows_for_null` elements that are `NULL`.
fn unnest(rows: &Delta, columns: &[usize], rows_for_null: usize) -> RunResult<Delta> {
    let all_arrays = arrays_at(rows, columns);

    let mut row_positions = Vec::new();
    let mut element_positions = vec![Vec::new(); columns.len()];
    for row in 0..rows.len() {
        let mut length = longest_array(&all_arrays, row);
        if all_arrays.iter().any(|arrays| arrays.is_null(row)) {
            length = length.max(rows_for_null);
        }
        row_positions.extend(std::iter::repeat_n(row as u32, length));

        for (arrays, positions) in all_arrays.iter().zip(&mut element_positions) {
            append_element_positions(arrays, row, length, positions);
        }
    }

    // The arrays are left out here, because each would be copied once for each of its elements.
    let mut others = rows.clone();
    for column in columns {
        others.columns[*column] = new_null_array(&DataType::Null, rows.len());
    }

    let mut result = others.take(&row_positions)?;
    for ((column, arrays), positions) in columns.iter().zip(all_arrays).zip(element_positions) {
        result.columns[*column] = take(arrays.values(), &UInt32Array::from(positions), None)?;
    }
    Ok(result)
}

/// Appends `length` positions in the values of `arrays`: those of the elements of `row`, and then `None`.
fn append_element_positions(
    arrays: &ListArray,
    row: usize,
    length: usize,
    positions: &mut Vec<Option<u32>>,
) {
    let start = arrays.value_offsets()[row] as usize;
    let own_length = array_length(arrays, row);
    positions.extend((start..start + own_length).map(|position| Some(position as u32)));
    positions.extend(std::iter::repeat_n(None, length - own_length));
}
