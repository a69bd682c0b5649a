//! Subqueries in the expressions of a continuous query: `x IN (SELECT ..)` and scalar `(SELECT ..)`.
//!
//! Each subquery is materialized as a table, and the lookup result is appended to the outer rows as a column. A stream
//! record sees the table as of the time it is processed. A table row is reevaluated whenever its lookup result changes.
//!
//! Queries that terminate do not use this module: their subqueries are evaluated first and replaced by their rows.

use super::{Node, Relation, SourceResolver};
use crate::ast::{Expression, From, Kind as Written, Select};
use crate::compile::{Column, Compiler, Part, cast_to};
use crate::error::{Result, refuse};
use crate::expr::Expr;
use crate::formats::{Format, Layout};
use crate::names::Name;
use crate::planner::build::Key;
use crate::types::Type;
use crate::value::Value;

/// Maximum number of subqueries. Each one wraps the relation of the previous ones and costs a state store and a
/// repartition topic.
const SUBQUERIES_MAX: usize = 20;

#[derive(Debug)]
pub(crate) struct Subquery {
    pub(crate) outer: Relation,
    /// The rows of the subquery, which have one column.
    pub(crate) inner: Relation,
    pub(crate) probe: SubqueryLookup,
}

/// How an outer row looks up its row in the subquery's table.
#[derive(Debug)]
pub(crate) enum SubqueryLookup {
    /// `IN`: the new column is true if there is a row for the value.
    Contains {
        /// The value to look up, over the outer row.
        value: Expr,
        key: Layout,
        /// The expression to deduplicate by, over the inner row. `None` if the subquery selects a table's key, in which
        /// case that table is looked up directly.
        distinct: Option<Expr>,
    },
    /// A scalar subquery: the new column is the value of the only row, or `otherwise` while there is none.
    Only { key: Key, otherwise: Value },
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
            while let Some(found) = expression.first_subquery() {
                count += 1;
                if count > SUBQUERIES_MAX {
                    let fix = "CREATE a stream or table for a part of it";
                    return refuse(
                        found.at,
                        format!("a continuous SELECT can have at most {SUBQUERIES_MAX} subqueries; {fix}"),
                    );
                }
                // The column belongs to no source, so it cannot clash with a source column.
                let name = format!("subquery {count}");
                let column = Written::Column { table: Some(String::new()), name: name.clone() };
                let written = Expression { at: found.at, kind: std::mem::replace(&mut found.kind, column) };
                self = self.with_subquery(sources, &written, name)?;
            }
        }
        Ok(self)
    }

    fn with_subquery(self, sources: &dyn SourceResolver, written: &Expression, name: String) -> Result<Relation> {
        let (value, select) = written.as_subquery().expect("the caller has found a subquery");
        let inner = inner(sources, written.at, select)?;
        let (probe, of) = match value {
            Some(value) => {
                let compiled = Compiler::new(&self.columns, sources.types(), sources.clock()).compile(value)?;
                (contains(written.at, compiled, &inner)?, Type::Boolean)
            }
            None => (only(written.at, &inner)?, inner.columns[0].of.clone()),
        };
        let mut columns = self.columns.clone();
        columns.push(Column { table: String::new(), name, of, part: Part::Pseudo });
        let (key, keys, first) = (self.key.clone(), self.keys.clone(), self.first.clone());
        let (is_table, window) = (self.is_table, self.window);
        let node = Node::Subquery(Box::new(Subquery { outer: self, inner, probe }));
        Ok(Relation { node, columns, is_table, key, window, keys, first })
    }
}

impl Subquery {
    /// Marks the used columns. `wanted` covers the outer columns and the new one.
    pub(super) fn use_columns(&mut self, wanted: &[bool]) {
        let mut wanted = wanted[..self.outer.columns.len()].to_vec();
        if let SubqueryLookup::Contains { value, .. } = &self.probe {
            value.each_column(&mut |at| wanted[at] = true);
        }
        self.outer.use_columns(&wanted);
    }

    pub(super) fn describe_state(&self, text: &mut String) {
        self.inner.describe_state(text);
        self.outer.describe_state(text);
        text.push_str(&match &self.probe {
            SubqueryLookup::Contains { value, key, .. } => {
                format!("subquery: set of {} in {}\n", value.of, key.format.name())
            }
            SubqueryLookup::Only { .. } => format!("subquery: one {}\n", self.inner.columns[0].of),
        });
    }
}

fn inner(sources: &dyn SourceResolver, at: usize, select: &Select) -> Result<Relation> {
    let from = From::queries(Name { text: "QUERY".to_owned(), at }, vec![select.clone()]);
    let inner = Relation::of_queries(sources, &from, false)?;
    match inner.columns.len() {
        1 => Ok(inner),
        count => refuse(at, format!("the subquery returns {count} columns; expected one")),
    }
}

fn contains(at: usize, value: Expr, inner: &Relation) -> Result<SubqueryLookup> {
    let item = Expr::column(0, inner.columns[0].of.clone());
    let Some(common) = value.of.common(&item.of) else {
        return refuse(at, format!("this is {} and has to be {}; CAST it", item.of, value.of));
    };
    let value = cast_to(value, &common);
    let is_key = inner.is_table && inner.window.is_none() && inner.is_keyed_by(std::slice::from_ref(&item));
    if is_key && item.of == common {
        return Ok(SubqueryLookup::Contains { value, key: inner.key.clone(), distinct: None });
    }
    let key = Layout::of_keys(Format::Json, vec![("K0".to_owned(), common.clone())]);
    Ok(SubqueryLookup::Contains { value, key, distinct: Some(cast_to(item, &common)) })
}

/// Plans a scalar subquery. A continuous query cannot fail when a second row arrives, so the statement itself must
/// guarantee at most one row.
fn only(at: usize, inner: &Relation) -> Result<SubqueryLookup> {
    let Node::Queries(plans) = &inner.node else { unreachable!("a subquery is read as a query in brackets") };
    let plan = &plans[0];
    if plan.group.as_ref().is_some_and(|group| group.by.is_empty() && group.window.is_none()) {
        let otherwise = plan.of_nothing().and_then(|row| row.into_iter().next()).unwrap_or_default();
        return Ok(SubqueryLookup::Only { key: Key::new(), otherwise });
    }
    match plan.only_key() {
        Some(key) => Ok(SubqueryLookup::Only { key, otherwise: Value::Null }),
        None => {
            let fix = "select an aggregate without GROUP BY, or specify a table's full key in WHERE";
            refuse(at, format!("this query may give several rows, and one value has to stand here; {fix}"))
        }
    }
}
