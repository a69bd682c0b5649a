//! Subqueries in the expressions of a continuous query: `x IN (SELECT ..)` and scalar `(SELECT ..)`.
//!
//! Each subquery is materialized as a table, and the lookup result is appended to the outer rows as a column. A stream
//! record sees the table as of the time it is processed. A table row is reevaluated whenever its lookup result changes.
//!
//! Queries that terminate do not use this module: their subqueries are evaluated first and replaced by their rows.

use super::{Relation, RelationNode, SourceResolver};
use crate::ast::{Expression, ExpressionKind as Written, Select};
use crate::compile::{Column, ColumnRole, Compiler, cast_to};
use crate::error::{Result, error_at};
use crate::expr::Expr;
use crate::formats::{Format, SerdeLayout};
use crate::planner::build::SerializedKey;
use crate::types::Type;
use crate::value::Value;

/// Maximum number of subqueries in one continuous `SELECT`. Each subquery adds a level of nesting to the plan, a state
/// store and a repartition topic.
const MAX_SUBQUERIES: usize = 20;

#[derive(Debug)]
pub(crate) struct Subquery {
    pub(crate) outer: Relation,
    /// The rows of the subquery, which have one column.
    pub(crate) inner: Relation,
    pub(crate) lookup: SubqueryLookup,
}

/// How an outer row looks up its row in the subquery's table.
#[derive(Debug)]
pub(crate) enum SubqueryLookup {
    /// For `x IN (SELECT ..)`: the column appended to the outer row is true if the subquery's table has a row for `x`.
    Contains {
        /// The value to look up, evaluated on the outer query's row.
        value: Expr,
        key: SerdeLayout,
        /// The expression by which the subquery's rows are deduplicated. `None` if the subquery selects a table's key,
        /// in which case that table is looked up directly.
        dedup_expr: Option<Expr>,
    },
    /// For a scalar subquery: the column appended to the outer row is the value of the subquery's single row, or
    /// `default` while the subquery has no row.
    Scalar { key: SerializedKey, default: Value },
}

impl Relation {
    /// Replaces the subqueries in these expressions with columns, and adds those columns to the relation.
    pub(crate) fn with_subqueries<'e>(
        mut self,
        sources: &dyn SourceResolver,
        expressions: impl Iterator<Item = &'e mut Expression>,
    ) -> Result<Relation> {
        let mut count = 0;

        for expression in expressions {
            while let Some(subquery) = expression.first_subquery() {
                count += 1;
                if count > MAX_SUBQUERIES {
                    let fix = "CREATE a stream or table for a part of it";
                    return error_at(
                        subquery.pos,
                        format!(
                            "a continuous SELECT can have at most {MAX_SUBQUERIES} subqueries; {fix}"
                        ),
                    );
                }

                // Replace the subquery with a reference to its result column. The reference has an empty table name, so
                // that it cannot clash with a source column.
                let name = format!("subquery {count}");
                let column = Written::Column {
                    table: Some(String::new()),
                    name: name.clone(),
                };
                let written = Expression {
                    pos: subquery.pos,
                    kind: std::mem::replace(&mut subquery.kind, column),
                };
                self = self.with_subquery(sources, &written, name)?;
            }
        }

        Ok(self)
    }

    /// Appends the column `name`, which holds the result of the subquery expression `written`.
    fn with_subquery(
        self,
        sources: &dyn SourceResolver,
        written: &Expression,
        name: String,
    ) -> Result<Relation> {
        let (value, select) = written
            .as_subquery()
            .expect("the expression should be a subquery");
        let inner = plan_subquery_relation(sources, written.pos, select)?;

        let (lookup, sql_type) = match value {
            Some(value) => {
                let compiled = Compiler::new(&self.columns, sources.types(), sources.clock())
                    .compile(value)?;
                let lookup = plan_in_lookup(written.pos, compiled, &inner)?;
                (lookup, Type::Boolean)
            }
            None => (
                plan_scalar_lookup(written.pos, &inner)?,
                inner.columns[0].sql_type.clone(),
            ),
        };

        let mut columns = self.columns.clone();
        columns.push(Column {
            table: String::new(),
            name,
            sql_type,
            role: ColumnRole::Pseudo,
        });

        Ok(Relation {
            columns,
            is_table: self.is_table,
            key: self.key.clone(),
            window: self.window,
            keys: self.keys.clone(),
            first_source: self.first_source.clone(),
            node: RelationNode::Subquery(Box::new(Subquery {
                outer: self,
                inner,
                lookup,
            })),
        })
    }
}

impl Subquery {
    /// Marks the columns that must be decoded. `needed` has one flag for each column of the outer query, followed by
    /// one for the subquery's result column.
    pub(super) fn mark_used_columns(&mut self, needed: &[bool]) {
        let mut needed = needed[..self.outer.columns.len()].to_vec();
        if let SubqueryLookup::Contains { value, .. } = &self.lookup {
            value.for_each_column(&mut |at| needed[at] = true);
        }
        self.outer.mark_used_columns(&needed);
    }

    pub(super) fn describe_state(&self, text: &mut String) {
        self.inner.describe_state(text);
        self.outer.describe_state(text);
        text.push_str(&match &self.lookup {
            SubqueryLookup::Contains { value, key, .. } => {
                format!("subquery: set of {} in {}\n", value.ty, key.format.name())
            }
            SubqueryLookup::Scalar { .. } => {
                format!("subquery: one {}\n", self.inner.columns[0].sql_type)
            }
        });
    }
}

fn plan_subquery_relation(
    sources: &dyn SourceResolver,
    position: usize,
    select: &Select,
) -> Result<Relation> {
    let inner = Relation::from_unnamed_query(sources, position, select.clone())?;

    match inner.columns.len() {
        1 => Ok(inner),
        count => error_at(
            position,
            format!("the subquery returns {count} columns; expected one"),
        ),
    }
}

/// Plans the lookup for `value IN (inner)`.
fn plan_in_lookup(pos: usize, value: Expr, inner: &Relation) -> Result<SubqueryLookup> {
    let item = Expr::column(0, inner.columns[0].sql_type.clone());
    let Some(common) = value.ty.common_supertype(&item.ty) else {
        return error_at(
            pos,
            format!(
                "the subquery returns {}, which cannot be compared with {}; add a CAST",
                item.ty, value.ty
            ),
        );
    };
    let value = cast_to(value, &common);

    // A table whose key is the selected column has no duplicates, so it can be looked up directly.
    let selects_table_key =
        inner.is_table && inner.window.is_none() && inner.is_keyed_by(std::slice::from_ref(&item));
    if selects_table_key && item.ty == common {
        return Ok(SubqueryLookup::Contains {
            value,
            key: inner.key.clone(),
            dedup_expr: None,
        });
    }

    let key = SerdeLayout::for_keys(Format::Json, vec![("K0".to_owned(), common.clone())]);
    Ok(SubqueryLookup::Contains {
        value,
        key,
        dedup_expr: Some(cast_to(item, &common)),
    })
}

/// Plans a scalar subquery. Rejects the subquery unless its form guarantees at most one row, because a continuously
/// running query has no way to report an error when a second row arrives later.
fn plan_scalar_lookup(pos: usize, inner: &Relation) -> Result<SubqueryLookup> {
    let RelationNode::Queries(plans) = &inner.node else {
        unreachable!("a subquery should be planned as a Queries node")
    };
    let plan = &plans[0];

    let is_single_group = match &plan.group {
        Some(group) => group.group_exprs.is_empty() && group.window.is_none(),
        None => false,
    };
    if is_single_group {
        let empty_input_row = plan.empty_input_row().unwrap_or_default();
        let default = empty_input_row.into_iter().next().unwrap_or_default();
        // A grouping without columns has one row, whose key is empty. That row is missing until the first
        // input arrives, so the default is the result for empty input, such as 0 for `COUNT(*)`.
        return Ok(SubqueryLookup::Scalar {
            key: SerializedKey::new(),
            default,
        });
    }

    if let Some(key) = plan.point_lookup_key() {
        return Ok(SubqueryLookup::Scalar {
            key,
            default: Value::Null,
        });
    }

    let fix = "select an aggregate without GROUP BY, or specify a table's full key in WHERE";
    let message =
        format!("this subquery may return several rows, but a single value is required; {fix}");
    error_at(pos, message)
}
