//! Relations built from subqueries in `FROM` and from unions.

use super::{Relation, RelationNode, SourceResolver};
use crate::ast::{FromClause, Select};
use crate::cast::is_implicit_cast;
use crate::compile::{Column, ColumnRole};
use crate::error::{Result, error_at};
use crate::expr::{Expr, ExprKind};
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
            plan.mark_used_columns(
                plan.columns
                    .iter()
                    .map(|column| column.value.clone())
                    .collect(),
            );
            plans.push(plan);
        }
        let first = &plans[0];
        let shows = |equal: &Vec<Expr>| {
            let matching = first
                .columns
                .iter()
                .enumerate()
                .filter(|(_, column)| equal.contains(&column.value));
            matching
                .map(|(at, column)| Expr::column(at, column.value.ty.clone()))
                .collect::<Vec<Expr>>()
        };
        let (mut keys, mut key, mut window): (Vec<Vec<Expr>>, SerdeLayout, _) = (
            first.keys.iter().map(shows).collect(),
            first.result_key().clone(),
            first.windowing(),
        );
        if plans.len() > 1 {
            // A union of several queries has no key columns, because the key can mean something different in each
            // query.
            keys.clear();
            key.columns.clear();
            window = None;
        }
        let is_key = |at: usize| keys.iter().flatten().any(|one| one.as_column() == Some(at));
        let column = |(at, column): (usize, &ResultColumn)| Column {
            table: from.name.text.clone(),
            name: column.name.clone(),
            sql_type: column.value.ty.clone(),
            role: if is_key(at) {
                ColumnRole::Key
            } else {
                ColumnRole::Value
            },
        };
        let columns = first.columns.iter().enumerate().map(column).collect();
        let (is_table, source) = (
            plans.iter().any(Plan::is_table),
            first.relation.first_source.clone(),
        );
        let is_keyed_union = is_persistent && plans.len() > 1 && plans.iter().all(Plan::is_table);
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
            first_source: source,
            node,
        };
        Ok(if is_keyed_union {
            relation.with_synthetic_key()
        } else {
            relation
        })
    }

    /// Plans `DISTINCT` for a continuously running query. The resulting stream has no key columns, like the result of
    /// `UNION ALL`.
    pub(crate) fn plan_distinct(sources: &dyn SourceResolver, select: Select) -> Result<Relation> {
        let from = FromClause::from_queries(
            Identifier {
                text: "QUERY".to_owned(),
                position: select.pos,
            },
            vec![select],
        );
        let all = Relation::from_queries(sources, &from, false)?;
        let columns = all
            .columns
            .iter()
            .map(|column| Column {
                role: ColumnRole::Value,
                ..column.clone()
            })
            .collect();
        let (is_table, first_source, key) = (
            all.is_table,
            all.first_source.clone(),
            SerdeLayout::for_keys(Format::None, Vec::new()),
        );
        let node = RelationNode::Distinct(Box::new(all));
        let relation = Relation {
            columns,
            is_table,
            key,
            window: None,
            keys: Vec::new(),
            first_source,
            node,
        };
        Ok(if is_table {
            relation.with_synthetic_key()
        } else {
            relation
        })
    }

    /// Appends a generated `ROWKEY` column and makes it the key. This is used when a table needs a key for its topic
    /// but none of its columns is unique.
    fn with_synthetic_key(mut self) -> Relation {
        let names = std::iter::once("ROWKEY".to_owned())
            .chain((1..).map(|number| format!("ROWKEY_{number}")));
        let mut free = names.filter(|name| self.columns.iter().all(|column| column.name != *name));
        let name = free.next().expect("an unused column name should exist");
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
    at: usize,
    first: &[ResultColumn],
    other: &[ResultColumn],
) -> Result<Vec<ResultColumn>> {
    if first.len() != other.len() {
        return error_at(
            at,
            format!(
                "this query has {} columns, but the preceding query has {}",
                other.len(),
                first.len()
            ),
        );
    }
    let to = |(first, other): (&ResultColumn, &ResultColumn)| {
        let ty = &first.value.ty;
        if !is_implicit_cast(&other.value.ty, ty) {
            return error_at(
                other.pos,
                format!(
                    "this column has type {}, but the same column of the preceding query in the UNION has type {ty}; add a CAST",
                    other.value.ty
                ),
            );
        }
        let value = match other.value.ty == *ty {
            true => other.value.clone(),
            false => Expr {
                kind: ExprKind::Cast(Box::new(other.value.clone())),
                ty: ty.clone(),
            },
        };
        Ok(ResultColumn {
            value,
            ..other.clone()
        })
    };
    first.iter().zip(other).map(to).collect()
}
