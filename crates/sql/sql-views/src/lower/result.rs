//! Finishes a plan: gives the result its types, and chooses the key of its records.

use super::expressions::Scope;
use super::relation::{Columns, Place, Relation};
use super::{Lowering, types_of};
use crate::error::{PlanResult, unsupported};
use crate::plan::{ColumnType, Operator, ResultColumn, ResultKey, Scalar};
use datafusion::arrow::datatypes::DataType;
use datafusion::logical_expr::LogicalPlan;
use sql_batch::rows::RowReader;
use sql_batch::view_column_type;

pub(super) struct LoweredResult {
    pub(super) columns: Vec<ResultColumn>,
    pub(super) key: ResultKey,
}

impl Lowering<'_> {
    /// Lowers the whole query, casts its columns to the types of a view, and chooses the key of its records.
    pub(super) fn result(&mut self, plan: &LogicalPlan) -> PlanResult<LoweredResult> {
        let types: Vec<DataType> = types_of(plan.schema())
            .iter()
            .map(view_column_type)
            .collect();
        if types.is_empty() {
            return unsupported("a query without columns", "select one");
        }
        // Fails for a type that has no encoding.
        RowReader::new(&types)?;

        let rows = self.lower_with_key(plan)?;
        let rows = self.cast_columns(rows, &types);
        let key = self.choose_key(rows, types.len());

        let names = self.query.column_names().into_iter();
        let columns = names.zip(types).map(|(name, ty)| ResultColumn {
            name,
            ty: ColumnType(ty),
        });
        Ok(LoweredResult {
            columns: columns.collect(),
            key,
        })
    }

    /// Lowers `plan`. If its last projection would drop a column of the key, that is appended to the result.
    fn lower_with_key(&mut self, plan: &LogicalPlan) -> PlanResult<Relation> {
        let projection = match plan {
            // The rows of a view have no order, so a sort without a limit has no effect.
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
                return self.lower_with_key(&sort.input);
            }
            LogicalPlan::Projection(projection) if !self.is_constant(plan)? => projection,
            _ => return self.lower(plan),
        };

        let mut scope = Scope::of(projection.input.schema());
        let input = self.lower(&projection.input)?;
        let input = self.attach_subqueries(input, &projection.expr, &mut scope)?;

        let mut columns = Columns::default();
        for (expr, ty) in projection.expr.iter().zip(types_of(&projection.schema)) {
            columns.0.push((self.scalar(expr, &scope)?, ty));
        }
        // An append-only result is written without keys.
        if !input.is_append_only {
            for column in input.key.iter().flatten() {
                columns.add(Scalar::column(*column), input.types[*column].clone());
            }
        }

        Ok(self.project(input, columns.0))
    }

    /// Chooses the key of the view's records, and numbers the duplicates if the rows have no key of their own.
    ///
    /// `rows` must be the last relation that was added. Only its first `visible_count` columns are the view's.
    fn choose_key(&mut self, rows: Relation, visible_count: usize) -> ResultKey {
        if let Place::Node(node) = rows.place {
            assert_eq!(
                node + 1,
                self.nodes.len(),
                "the result should be the last node"
            );
        }
        if rows.is_append_only {
            return ResultKey::None;
        }

        let Some(mut key) = rows.key.clone() else {
            let types = [&rows.types[..], &[DataType::Int64]].concat();
            let numbered = self.add_node(Operator::NumberDuplicates, vec![rows], types);
            return ResultKey::Generated((0..numbered.width()).collect());
        };
        key.sort_unstable();
        key.dedup();

        // A record needs a key, and a value that tells it from a tombstone.
        let leaves_key_and_value = (1..visible_count).contains(&key.len());
        let is_record_key =
            |column: &usize| *column < visible_count && is_exact_in_key(&rows.types[*column]);

        if leaves_key_and_value && key.iter().all(is_record_key) {
            ResultKey::Columns(key)
        } else {
            ResultKey::Generated(key)
        }
    }
}

/// Returns whether different values of this type are different in a record. Times are rounded to milliseconds there.
fn is_exact_in_key(ty: &DataType) -> bool {
    matches!(
        ty,
        DataType::Boolean
            | DataType::Int32
            | DataType::Int64
            | DataType::Decimal128(_, 0..)
            | DataType::Date32
            | DataType::Utf8View
            | DataType::Binary
    )
}
