//! Plans `GROUP BY` and aggregate functions.

use super::{GroupByStep, Named, Plan, empty_row, ordered_by, place};
use crate::aggregates::{self, Call};
use crate::ast::{Emit, Expression, Kind as Written, Select};
use crate::compile::{CallResolver, Compiler};
use crate::error::{Refused, Result, refuse};
use crate::expr::{Comparison, Expr, Kind};
use crate::formats::{Format, Layout};
use crate::planner::relation::{Relation, SourceResolver};
use crate::source::PSEUDO;
use crate::types::Type;
use crate::value::Value;

/// Returns whether an expression contains an aggregate function.
pub(super) fn has_aggregate(written: &Expression) -> bool {
    let mut has = matches!(&written.kind, Written::Call { name, .. } if aggregates::find(name).is_some());
    written.each_part(&mut |part| has |= has_aggregate(part));
    has
}

impl Plan {
    /// Appends a description of the state store contents: columns and aggregate states.
    pub(crate) fn describe_state(&self, text: &mut String) {
        self.relation.describe_state(text);
        if let Some(group) = &self.group {
            let by: Vec<String> = group.by.iter().map(|one| one.of.to_string()).collect();
            let calls: Vec<String> = group.calls.iter().map(Call::describe).collect();
            text.push_str(&format!("groups by {}: {}\n", by.join(", "), calls.join(", ")));
        }
    }

    /// Returns a fingerprint of everything that determines the meaning of the stored rows. Comparable only with other
    /// plans in this process.
    pub(crate) fn meaning(&self) -> String {
        let group = self.group.as_ref().map(|group| (&group.by, &group.calls, &group.window));
        format!("{:?} {group:?}", self.relation)
    }

    /// Returns the row that an ungrouped aggregate such as `SELECT COUNT(*)` yields for empty input.
    pub(crate) fn of_nothing(&self) -> Option<Vec<Value>> {
        let group = self.group.as_ref().filter(|group| group.by.is_empty() && group.window.is_none())?;
        let mut row = empty_row(2);
        row.extend(group.calls.iter().map(|call| call.result(&call.start())));
        let passes = group.having.as_ref().is_none_or(|having| having.is_true(&row));
        passes.then(|| self.evaluated.iter().map(|column| column.value(&row)).collect())
    }
}

/// Compiles expressions over groups, which can refer to grouping columns, aggregates and window bounds.
struct Grouping<'a> {
    by: &'a [Expr],
    calls: Vec<Call>,
    sources: &'a dyn SourceResolver,
    has_window: bool,
    is_table: bool,
}

impl Grouping<'_> {
    /// Returns the number of key and window columns. They precede the aggregates, which are numbered as they are found.
    fn before_calls(&self) -> usize {
        self.by.len() + 2
    }

    fn call(
        &mut self,
        compiler: &mut Compiler<'_>,
        written: &Expression,
        name: &str,
        arguments: &[Expression],
    ) -> Result<Expr> {
        let Some(aggregate) = aggregates::find(name) else {
            return refuse(written.at, "this is not an aggregate function");
        };
        if self.is_table && !aggregate.undoes {
            let hint = "the aggregate cannot retract an updated row";
            return refuse(written.at, format!("{name} requires a stream, not a table: {hint}"));
        }
        if arguments.iter().any(has_aggregate) {
            return refuse(written.at, format!("the arguments of {name} cannot contain an aggregate"));
        }
        let arguments = arguments.iter().map(|argument| compiler.compile(argument)).collect::<Result<Vec<_>>>()?;
        let call = Call::new(written.at, aggregate, arguments, |name| self.sources.limit(name))?;
        Ok(self.add(call))
    }
}

impl Grouping<'_> {
    /// Adds a condition that excludes empty groups. A group whose rows have all moved stays in the table but must not
    /// appear in query results.
    fn with_rows(&mut self, at: usize, having: Option<Expr>) -> Result<Expr> {
        let count = Call::new(at, aggregates::COUNT, Vec::new(), |_| None)?;
        let count = self.add(count);
        let none = Expr::literal(Value::BigInt(0), Type::BigInt);
        let kind = Kind::Compare(Comparison::Greater, Box::new(count), Box::new(none));
        let has_rows = Expr { kind, of: Type::Boolean };
        Ok(match having {
            Some(having) => Expr { kind: Kind::And(Box::new(has_rows), Box::new(having)), of: Type::Boolean },
            None => has_rows,
        })
    }

    /// Returns the column of an aggregate in the grouped row. Identical calls share one column.
    fn add(&mut self, call: Call) -> Expr {
        let known = self.calls.iter().position(|known| *known == call);
        let (at, of) = (known.unwrap_or(self.calls.len()), call.of.clone());
        if known.is_none() {
            self.calls.push(call);
        }
        Expr::column(self.before_calls() + at, of)
    }
}

impl CallResolver for Grouping<'_> {
    fn take(&mut self, compiler: &mut Compiler<'_>, written: &Expression) -> Result<Option<Expr>> {
        if let Written::Call { name, arguments, .. } = &written.kind {
            if aggregates::find(name).is_some() {
                return self.call(compiler, written, name, arguments).map(Some);
            }
            if crate::functions::find(name).is_some_and(|function| function.makes_rows) {
                return refuse(
                    written.at,
                    format!("table function {name} cannot be applied to groups; use a separate query"),
                );
            }
        }
        // A literal that is grouped by resolves to the key column, like any other grouping expression.
        if let Ok(found) = compiler.compile(written) {
            if let Some(at) = self.by.iter().position(|by| *by == found) {
                return Ok(Some(Expr::column(at, found.of)));
            }
            let mut is_constant = true;
            found.each_column(&mut |_| is_constant = false);
            if let Kind::Local(_) = found.kind {
                return Ok(Some(found));
            }
            if is_constant && !matches!(written.kind, Written::Column { .. }) {
                return Ok(None);
            }
        }
        let Written::Column { name, .. } = &written.kind else { return Ok(None) };
        if let Some(at) = PSEUDO[3..].iter().position(|window| window == name)
            && self.has_window
        {
            return Ok(Some(Expr::column(self.by.len() + at, Type::BigInt)));
        }
        compiler.compile(written)?;
        refuse(
            written.at,
            format!("{name} differs within a group; put it into GROUP BY, or write LATEST_BY_OFFSET({name})"),
        )
    }
}

/// Compiles the grouping expressions.
fn grouped_by(
    sources: &dyn SourceResolver,
    select: &Select,
    relation: &Relation,
    items: &Named,
    keeps: bool,
) -> Result<Vec<Expr>> {
    let mut by: Vec<Expr> = Vec::new();
    // `DISTINCT` is planned as a grouping by all selected columns.
    let all = items.0.iter().map(|(_, _, written)| written).filter(|_| select.distinct);
    for one in select.group_by.iter().chain(all) {
        let one = selected(items, one, keeps)?;
        if has_aggregate(one) {
            return refuse(one.at, "aggregate functions are not allowed in GROUP BY");
        }
        let found = Compiler::new(&relation.columns, sources.types(), sources.clock()).compile(one)?;
        if by.contains(&found) {
            return refuse(one.at, "duplicate grouping expression");
        }
        by.push(found);
    }
    Ok(by)
}

/// Resolves a 1-based column position in the `GROUP BY` of a transient query. Returns any other expression unchanged.
fn selected<'a>(items: &'a Named, one: &'a Expression, keeps: bool) -> Result<&'a Expression> {
    Ok(match &one.kind {
        Written::Int(number) if !keeps => &items.0[place(one.at, *number, items.0.len())?].2,
        _ => one,
    })
}

/// Returns whether the records are already keyed by the grouping expressions.
fn is_keyed_by(relation: &Relation, by: &[Expr]) -> bool {
    let is_key = |(equal, one): (&Vec<Expr>, &Expr)| equal.contains(one);
    relation.window.is_none()
        && !relation.is_table
        && !by.is_empty()
        && relation.keys.len() == by.len()
        && relation.keys.iter().zip(by).all(is_key)
}

/// Returns the layout of the group key: the input's key format if that can represent it, otherwise JSON.
fn key_of(at: usize, format: Format, by: &[Expr]) -> Result<Layout> {
    let columns = by.iter().enumerate().map(|(at, one)| (format!("K{at}"), one.of.clone())).collect();
    let mut key = Layout::of_keys(format, columns);
    if key.format == Format::None || key.check(at, true).is_err() {
        key.format = Format::Json;
    }
    key.check(at, true)?;
    Ok(key)
}

/// Plans a query with grouping or aggregates.
pub(super) fn grouped(
    sources: &dyn SourceResolver,
    select: &Select,
    relation: Relation,
    filter: Option<Expr>,
    items: Named,
    keeps: bool,
) -> Result<Plan> {
    if let Some(one) = select.partition_by.first() {
        return refuse(one.at, "PARTITION BY is not allowed here: the grouping columns are the key; remove it");
    }
    let by = grouped_by(sources, select, &relation, &items, keeps)?;
    if by.is_empty() && keeps {
        return refuse(select.at, "this aggregation requires GROUP BY, for example: .. GROUP BY customer");
    }
    let is_final = select.emit == Some(Emit::Final);
    if is_final && select.window.is_none() {
        return refuse(select.at, "EMIT FINAL waits for a window to close; write WINDOW TUMBLING (SIZE 1 HOUR), too");
    }
    let (has_window, is_table) = (select.window.is_some(), relation.is_table);
    if has_window && is_table {
        return Err(Refused::for_streams(select.at, "WINDOW"));
    }
    let mut grouping = Grouping { by: &by, calls: Vec::new(), sources, has_window, is_table };
    let columns = items.compile(&relation.columns, &mut grouping, keeps)?;
    let mut over_groups = |written: &Expression, is_condition: bool| {
        let mut compiler = Compiler::new(&relation.columns, sources.types(), sources.clock());
        compiler.calls = Some(&mut grouping);
        if is_condition { compiler.condition(written) } else { compiler.compile(written) }
    };
    let having = select.having.as_ref().map(|having| over_groups(having, true)).transpose()?;
    let mut order = Vec::new();
    for (one, descends) in &select.order_by {
        let column = ordered_by(&columns, one)?;
        order.push((column.map_or_else(|| over_groups(one, false), Ok)?, *descends));
    }
    let having = match is_table && !keeps && select.emit.is_none() && !by.is_empty() {
        true => Some(grouping.with_rows(select.at, having)?),
        false => having,
    };
    let calls = std::mem::take(&mut grouping.calls);
    if calls.is_empty() && keeps {
        return refuse(
            select.at,
            "GROUP BY requires an aggregate such as COUNT(*); to change the key, use PARTITION BY",
        );
    }
    let keeps_nulls = select.distinct && select.group_by.is_empty();
    let is_keyed = !keeps_nulls && is_keyed_by(&relation, &by);
    let keys = by.iter().enumerate().map(|(at, one)| vec![Expr::column(at, one.of.clone())]).collect();
    let format = if keeps_nulls { Format::Json } else { relation.key.format };
    let (key, window) = (key_of(select.at, format, &by)?, select.window.clone());
    let group = GroupByStep { by, is_keyed, keeps_nulls, key, calls, window, is_final, having };
    let limit = select.limit;
    let (rows, evaluated, left_out) = (Vec::new(), Vec::new(), Default::default());
    Ok(Plan {
        relation,
        filter,
        rows,
        group: Some(group),
        partition: None,
        columns,
        keys,
        order,
        limit,
        evaluated,
        left_out,
    })
}
