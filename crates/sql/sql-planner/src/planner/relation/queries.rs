//! Relations built from subqueries in `FROM` and from unions.

use super::{Node, Relation, SourceResolver};
use crate::ast::{From, Select};
use crate::cast::is_implicit;
use crate::compile::{Column, Part};
use crate::error::{Result, refuse};
use crate::expr::{Expr, Kind};
use crate::formats::{Format, Layout};
use crate::names::Name;
use crate::planner::plan::{Plan, ResultColumn, plan};
use crate::types::Type;

impl Relation {
    /// Plans a subquery or a union of queries. `keeps` is true if the results are written to a topic.
    pub(super) fn of_queries(sources: &dyn SourceResolver, from: &From, keeps: bool) -> Result<Relation> {
        let mut plans: Vec<Plan> = Vec::new();
        for select in &from.queries {
            check(select)?;
            let mut plan = plan(sources, select, false)?;
            if let Some(first) = plans.first() {
                plan.columns = alike(select.at, &first.columns, &plan.columns)?;
            }
            plan.use_columns(plan.columns.iter().map(|column| column.value.clone()).collect());
            plans.push(plan);
        }
        let first = &plans[0];
        let shows = |equal: &Vec<Expr>| {
            let places = first.columns.iter().enumerate().filter(|(_, column)| equal.contains(&column.value));
            places.map(|(at, column)| Expr::column(at, column.value.of.clone())).collect::<Vec<Expr>>()
        };
        let (mut keys, mut key, mut window): (Vec<Vec<Expr>>, Layout, _) =
            (first.keys.iter().map(shows).collect(), first.result_key().clone(), first.windowing());
        if plans.len() > 1 {
            // The keys of different queries may have different meanings.
            keys.clear();
            key.columns.clear();
            window = None;
        }
        let is_key = |at: usize| keys.iter().flatten().any(|one| one.as_column() == Some(at));
        let column = |(at, column): (usize, &ResultColumn)| Column {
            table: from.name.text.clone(),
            name: column.name.clone(),
            of: column.value.of.clone(),
            part: if is_key(at) { Part::Key } else { Part::Value },
        };
        let columns = first.columns.iter().enumerate().map(column).collect();
        let (is_table, source) = (plans.iter().any(Plan::is_table), first.relation.first.clone());
        let is_keyed_union = keeps && plans.len() > 1 && plans.iter().all(Plan::is_table);
        let node = if is_keyed_union { Node::KeyedUnion(plans) } else { Node::Queries(plans) };
        let relation = Relation { columns, is_table, key, window, keys, first: source, node };
        Ok(if is_keyed_union { relation.with_own_key() } else { relation })
    }

    /// Plans `DISTINCT` for a continuous query. The resulting stream has no key, as after `UNION ALL`.
    pub(crate) fn distinct(sources: &dyn SourceResolver, select: Select) -> Result<Relation> {
        let from = From::queries(Name { text: "QUERY".to_owned(), at: select.at }, vec![select]);
        let all = Relation::of_queries(sources, &from, false)?;
        let columns = all.columns.iter().map(|column| Column { part: Part::Value, ..column.clone() }).collect();
        let (is_table, first, key) = (all.is_table, all.first.clone(), Layout::of_keys(Format::None, Vec::new()));
        let node = Node::Distinct(Box::new(all));
        let relation = Relation { columns, is_table, key, window: None, keys: Vec::new(), first, node };
        Ok(if is_table { relation.with_own_key() } else { relation })
    }

    /// Adds the column `ROWKEY` as the key, since a table's topic needs one and no other column is unique.
    fn with_own_key(mut self) -> Relation {
        let names = std::iter::once("ROWKEY".to_owned()).chain((1..).map(|number| format!("ROWKEY_{number}")));
        let mut free = names.filter(|name| self.columns.iter().all(|column| column.name != *name));
        let name = free.next().expect("there are more names than columns");
        self.key = Layout::of_keys(Format::Kafka, vec![(name.clone(), Type::String)]);
        self.keys = vec![vec![Expr::column(self.columns.len(), Type::String)]];
        self.columns.push(Column { table: String::new(), name, of: Type::String, part: Part::Key });
        self
    }

    /// Returns whether the relation contains a union of a stream and a table. Each stream record would then need a
    /// unique key, and no such key is stable across restarts.
    pub(crate) fn unites_events_and_rows(&self) -> bool {
        let is_mixed = |plans: &[Plan]| plans.iter().any(|plan| plan.is_table() != self.is_table);
        matches!(&self.node, Node::Queries(plans) if is_mixed(plans))
            || self.parts().into_iter().any(Relation::unites_events_and_rows)
    }
}

/// Rejects clauses that are allowed only in the outermost query.
fn check(select: &Select) -> Result<()> {
    if let Some((by, _)) = select.order_by.first() {
        return refuse(by.at, "ORDER BY applies only to the final result; move it to the end");
    }
    if select.limit.is_some() || !select.partition_by.is_empty() {
        return refuse(select.at, "LIMIT and PARTITION BY apply only to the final result; move them to the end");
    }
    if select.emit.is_some() {
        return refuse(select.at, "EMIT applies only to the final result; move it to the end");
    }
    Ok(())
}

/// Casts the columns of a query to the types of the first query in its union.
fn alike(at: usize, first: &[ResultColumn], other: &[ResultColumn]) -> Result<Vec<ResultColumn>> {
    if first.len() != other.len() {
        return refuse(
            at,
            format!("this query has {} columns, but the preceding query has {}", other.len(), first.len()),
        );
    }
    let to = |(first, other): (&ResultColumn, &ResultColumn)| {
        let of = &first.value.of;
        if !is_implicit(&other.value.of, of) {
            return refuse(
                other.at,
                format!("this column is {}, but {of} in the preceding query; add a CAST", other.value.of),
            );
        }
        let value = match other.value.of == *of {
            true => other.value.clone(),
            false => Expr { kind: Kind::Cast(Box::new(other.value.clone())), of: of.clone() },
        };
        Ok(ResultColumn { value, ..other.clone() })
    };
    first.iter().zip(other).map(to).collect()
}
