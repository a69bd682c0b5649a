//! Relations built from subqueries in `FROM` and from unions.

use super::conditions::cast_if_different;
use super::{Relation, RelationNode, SourceResolver, unused_row_key_name};
use crate::ast::{FromClause, Select};
use crate::cast::is_implicit_cast;
use crate::compile::{Column, ColumnRole};
use crate::error::{Result, error_at};
use crate::expr::Expr;
use crate::formats::{Format, SerdeLayout};
use crate::names::Identifier;
use crate::planner::plan::{Plan, ResultColumn, plan_query};
use crate::types::Type;

impl Relation {
    /// Plans a subquery or a union of queries. `is_persistent` is true if the results are written to a topic.
    pub(super) fn from_queries(
        sources: &dyn SourceResolver,
        from: &FromClause,
        is_persistent: bool,
    ) -> Result<Relation> {
        let mut plans: Vec<Plan> = Vec::new();
        for select in &from.queries {
            reject_outermost_only_clauses(select)?;

            let mut plan = plan_query(sources, select, false)?;
            if let Some(first) = plans.first() {
                plan.columns = cast_union_columns(select.pos, &first.columns, &plan.columns)?;
            }

            let evaluated = plan.columns.iter().map(|column| column.value.clone());
            plan.mark_used_columns(evaluated.collect());
            plans.push(plan);
        }

        Ok(Relation::from_plans(plans, &from.name.text, is_persistent))
    }

    /// Returns the relation `name` that holds the rows of all `plans`, with the columns of the first one.
    fn from_plans(plans: Vec<Plan>, name: &str, is_persistent: bool) -> Relation {
        let first = &plans[0];
        let is_union = plans.len() > 1;

        let mut keys = selected_key_columns(first);
        let mut key = first.result_key().clone();
        let mut window = first.windowing();
        if is_union {
            // A union of several queries has no key columns, because the key can mean something different in each
            // query.
            keys.clear();
            key.columns.clear();
            window = None;
        }

        let columns = subquery_columns(name, &first.columns, &keys);
        let first_source = first.relation.first_source.clone();
        let is_table = plans.iter().any(Plan::is_table);

        let is_keyed_union = is_persistent && is_union && plans.iter().all(Plan::is_table);
        let node = if is_keyed_union {
            RelationNode::KeyedUnion(plans)
        } else {
            RelationNode::Queries(plans)
        };

        let relation = Relation {
            columns,
            is_table,
            key,
            window,
            keys,
            first_source,
            node,
        };
        if is_keyed_union {
            relation.with_synthetic_key()
        } else {
            relation
        }
    }

    /// Plans `select` as a subquery without an alias, which is written at `position`.
    pub(super) fn from_unnamed_query(
        sources: &dyn SourceResolver,
        position: usize,
        select: Select,
    ) -> Result<Relation> {
        let name = Identifier {
            text: "QUERY".to_owned(),
            position,
        };
        let from = FromClause::from_queries(name, vec![select]);

        Relation::from_queries(sources, &from, false)
    }

    /// Plans `DISTINCT` for a continuously running query. The resulting stream has no key columns, like the result of
    /// `UNION ALL`.
    pub(crate) fn plan_distinct(sources: &dyn SourceResolver, select: Select) -> Result<Relation> {
        let input = Relation::from_unnamed_query(sources, select.pos, select)?;

        let columns = input
            .columns
            .iter()
            .map(|column| Column {
                role: ColumnRole::Value,
                ..column.clone()
            })
            .collect();
        let relation = Relation {
            columns,
            is_table: input.is_table,
            key: SerdeLayout::for_keys(Format::None, Vec::new()),
            window: None,
            keys: Vec::new(),
            first_source: input.first_source.clone(),
            node: RelationNode::Distinct(Box::new(input)),
        };

        if relation.is_table {
            Ok(relation.with_synthetic_key())
        } else {
            Ok(relation)
        }
    }

    /// Appends a generated `ROWKEY` column and makes it the key. This is used when a table needs a key for its topic
    /// but none of its columns is unique.
    fn with_synthetic_key(mut self) -> Relation {
        let name = unused_row_key_name(&self.columns, 0);

        self.key = SerdeLayout::for_keys(Format::Kafka, vec![(name.clone(), Type::String)]);
        self.keys = vec![vec![Expr::column(self.columns.len(), Type::String)]];
        self.columns.push(Column {
            table: String::new(),
            name,
            sql_type: Type::String,
            role: ColumnRole::Key,
        });
        self
    }

    /// Returns whether the relation contains a union of a stream and a table. Such a union must generate a unique key
    /// for each stream record, and the generated keys are not stable across restarts.
    pub(crate) fn has_stream_table_union(&self) -> bool {
        let is_mixed = |plans: &[Plan]| plans.iter().any(|plan| plan.is_table() != self.is_table);
        matches!(&self.node, RelationNode::Queries(plans) if is_mixed(plans))
            || self
                .children()
                .into_iter()
                .any(Relation::has_stream_table_union)
    }
}

/// Returns, for each key column of a plan's result, references to the selected columns that have its value.
fn selected_key_columns(plan: &Plan) -> Vec<Vec<Expr>> {
    let mut keys = Vec::new();

    for key_exprs in &plan.keys {
        let mut references = Vec::new();
        for (index, column) in plan.columns.iter().enumerate() {
            if key_exprs.contains(&column.value) {
                references.push(Expr::column(index, column.value.ty.clone()));
            }
        }
        keys.push(references);
    }

    keys
}

/// Returns the columns that the subquery `name` provides. Those that `keys` refers to are key columns.
fn subquery_columns(name: &str, selected: &[ResultColumn], keys: &[Vec<Expr>]) -> Vec<Column> {
    let key_indexes: Vec<usize> = keys.iter().flatten().filter_map(Expr::as_column).collect();

    let mut columns = Vec::new();
    for (index, column) in selected.iter().enumerate() {
        let role = if key_indexes.contains(&index) {
            ColumnRole::Key
        } else {
            ColumnRole::Value
        };
        columns.push(Column {
            table: name.to_owned(),
            name: column.name.clone(),
            sql_type: column.value.ty.clone(),
            role,
        });
    }

    columns
}

/// Rejects clauses that are allowed only in the outermost query.
fn reject_outermost_only_clauses(select: &Select) -> Result<()> {
    if let Some((by, _)) = select.order_by.first() {
        return error_at(
            by.pos,
            "ORDER BY applies only to the final result; move it to the end",
        );
    }

    if select.limit.is_some() || !select.partition_by.is_empty() {
        return error_at(
            select.pos,
            "LIMIT and PARTITION BY apply only to the final result; move them to the end",
        );
    }

    if select.emit.is_some() {
        return error_at(
            select.pos,
            "EMIT applies only to the final result; move it to the end",
        );
    }

    Ok(())
}

/// Casts the columns of a query to the types of the first query in its union.
fn cast_union_columns(
    pos: usize,
    first: &[ResultColumn],
    other: &[ResultColumn],
) -> Result<Vec<ResultColumn>> {
    if first.len() != other.len() {
        return error_at(
            pos,
            format!(
                "this query has {} columns, but the preceding query has {}",
                other.len(),
                first.len()
            ),
        );
    }

    let mut columns = Vec::new();
    for (target, column) in first.iter().zip(other) {
        let from = &column.value.ty;
        let to = &target.value.ty;
        if !is_implicit_cast(from, to) {
            let message = format!(
                "this column has type {from}, but the same column of the preceding query in the UNION has type {to}; \
                 add a CAST"
            );
            return error_at(column.pos, message);
        }

        columns.push(ResultColumn {
            value: cast_if_different(column.value.clone(), to),
            ..column.clone()
        });
    }

    Ok(columns)
}
