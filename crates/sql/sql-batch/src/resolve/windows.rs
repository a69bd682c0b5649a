//! Rewrites `WINDOW`, `WITHIN` and `LATEST` to standard SQL. The bounds follow Kafka Streams' `TimeWindows`,
//! `SessionWindows` and `JoinWindows`, but no record is late.

use super::scope::{Relation, Scope, qualified};
use super::template::{self, placeholders, wrap};
use crate::columns::batch_name;
use crate::error::{BatchError, Result};
use crate::syntax::{MARKER_QUOTE, column_name, simple_name, take};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, FunctionArg, FunctionArguments, GroupByExpr, ObjectName, Select,
    SelectItem, TableFactor, TableWithJoins, Value,
};
use sql_planner::Source;

#[derive(Clone, Copy)]
pub(super) enum Window {
    /// Tumbling windows, which advance by their size, or hopping windows.
    Time {
        size_ms: i64,
        advance_ms: i64,
    },
    Session {
        gap_ms: i64,
    },
}

/// Returns the name and arguments of a marker that the tokenizer has inserted.
fn marker<'a>(name: &'a ObjectName, arguments: &[FunctionArg]) -> Option<(&'a str, Vec<i64>)> {
    let name = simple_name(name).filter(|name| name.quote_style == Some(MARKER_QUOTE))?;
    let numbers = arguments
        .iter()
        .map(|argument| argument.to_string().parse().ok())
        .collect::<Option<_>>()?;
    Some((name.value.as_str(), numbers))
}

/// Removes the `WINDOW` clause from the end of `FROM`.
pub(super) fn take_window(from: &mut Vec<TableWithJoins>) -> Result<Option<Window>> {
    let Some(TableWithJoins { relation, joins }) = from.last() else {
        return Ok(None);
    };
    let TableFactor::Table {
        name,
        args: Some(args),
        alias,
        ..
    } = relation
    else {
        return Ok(None);
    };
    let Some((kind, numbers)) = marker(name, &args.args) else {
        return Ok(None);
    };

    if alias.is_some() || !joins.is_empty() {
        return Err(BatchError::new(
            "42601",
            "WINDOW must come after all joins, and before WHERE and GROUP BY",
        ));
    }

    let window = parse_window(kind, &numbers)?;
    from.pop();
    Ok(Some(window))
}

/// Returns the window that a marker with the name `kind` and these durations in milliseconds describes.
fn parse_window(kind: &str, durations_ms: &[i64]) -> Result<Window> {
    match (kind, durations_ms) {
        ("tumbling", &[size_ms]) if size_ms > 0 => Ok(Window::Time {
            size_ms,
            advance_ms: size_ms,
        }),
        ("hopping", &[size_ms, advance_ms]) if (1..=size_ms).contains(&advance_ms) => {
            Ok(Window::Time {
                size_ms,
                advance_ms,
            })
        }
        ("session", &[gap_ms]) => Ok(Window::Session { gap_ms }),
        _ => Err(BatchError::new(
            "22023",
            "a window must advance by at least 1 ms, and by at most its size",
        )),
    }
}

/// Adds the columns `windowstart` and `windowend` to the first relation, and groups by them.
pub(super) fn apply_window(window: Window, select: &mut Select, scope: &Scope) -> Result<()> {
    let (Some(from), Some(relation)) = (select.from.first_mut(), scope.relations.first()) else {
        return Err(BatchError::new("42601", "WINDOW requires FROM"));
    };
    let factor = &mut from.relation;
    check_windowed_join(window, factor, scope)?;

    let GroupByExpr::Expressions(groups, _) = &mut select.group_by else {
        return Err(BatchError::unsupported("WINDOW with GROUP BY ALL"));
    };
    reduce_to_keys(groups, &select.projection);

    let name = relation.name.as_str();
    let time = row_time(relation, "WINDOW")?;
    match window {
        Window::Time {
            size_ms,
            advance_ms,
        } => add_time_windows(factor, name, &time, size_ms, advance_ms)?,
        Window::Session { gap_ms } => {
            // A record that WHERE rejects must not extend a session.
            if let Some(condition) = select.selection.take() {
                wrap(factor, name, "SELECT * FROM t WHERE $1", &[&condition])?;
            }
            add_sessions(factor, name, &time, groups, gap_ms)?;
        }
    }

    groups.extend([qualified(name, "windowstart"), qualified(name, "windowend")]);
    Ok(())
}

/// Replaces positions such as `GROUP BY 1` with their expressions, and removes the window bounds, which cannot be keys
/// of the sessions that define them.
fn reduce_to_keys(groups: &mut Vec<Expr>, items: &[SelectItem]) {
    for group in groups.iter_mut() {
        if let Some(expr) = selected_at(group, items) {
            *group = expr.clone();
        }
    }
    groups.retain(|group| !matches!(column_name(group), Some("windowstart" | "windowend")));
}

/// Fails if `window` cannot be computed from the `first` relation of `scope` alone, before the joins.
fn check_windowed_join(window: Window, first: &TableFactor, scope: &Scope) -> Result<()> {
    let is_session_of_join = matches!(window, Window::Session { .. }) && scope.relations.len() > 1;
    let is_nested = matches!(first, TableFactor::NestedJoin { .. });
    let has_within = !scope.joined_times.is_empty();

    if is_session_of_join || is_nested || scope.first_is_optional || has_within {
        let message = "a bounded query cannot apply this WINDOW to this join; \
                       move the join to a subquery that selects one ROWTIME column";
        return Err(BatchError::new("0A000", message));
    }
    Ok(())
}

/// Returns the result column that `group` refers to by its position.
fn selected_at<'a>(group: &Expr, projection: &'a [SelectItem]) -> Option<&'a Expr> {
    let Expr::Value(value) = group else {
        return None;
    };
    let Value::Number(position, _) = &value.value else {
        return None;
    };
    match projection.get(position.parse::<usize>().ok()?.checked_sub(1)?)? {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    }
}

/// Replaces `factor` with a subquery that has one row for each record and each window that contains its `time`.
fn add_time_windows(
    factor: &mut TableFactor,
    name: &str,
    time: &Expr,
    size_ms: i64,
    advance_ms: i64,
) -> Result<()> {
    // The second remainder rounds a negative time down instead of toward zero.
    let latest_start = format!("$1 - ($1 % {advance_ms} + {advance_ms}) % {advance_ms}");

    let text = if size_ms == advance_ms {
        format!(
            "SELECT *, {latest_start} AS windowstart, {latest_start} + {size_ms} AS windowend FROM t"
        )
    } else {
        // The series comes first, because a join holds its left side in memory.
        let start = format!(r#"{latest_start} - CAST("window hop" AS BIGINT) * {advance_ms}"#);
        format!(
            r#"SELECT *, {start} AS windowstart, {start} + {size_ms} AS windowend
               FROM generate_series(0, {}) AS "window hops" ("window hop"), t
               WHERE {start} >= 0 AND {start} + {size_ms} > $1"#,
            (size_ms - 1) / advance_ms
        )
    };

    wrap(factor, name, &text, &[time])
}

/// Marks each record that starts a session, numbers the sessions by counting the marks, and then finds their bounds.
fn add_sessions(
    factor: &mut TableFactor,
    name: &str,
    time: &Expr,
    groups: &[Expr],
    gap_ms: i64,
) -> Result<()> {
    let arguments: Vec<&Expr> = std::iter::once(time).chain(groups).collect();
    let keys = placeholders(2, groups.len());

    let (by_time, by_session) = if groups.is_empty() {
        (
            "ORDER BY $1".to_owned(),
            r#"PARTITION BY "session number""#.to_owned(),
        )
    } else {
        (
            format!("PARTITION BY {keys} ORDER BY $1"),
            format!(r#"PARTITION BY {keys}, "session number""#),
        )
    };

    let steps = [
        format!(
            r#"CASE WHEN $1 - lag($1) OVER ({by_time}) > {gap_ms} THEN 1 END AS "session mark""#
        ),
        format!(r#"count("session mark") OVER ({by_time}) AS "session number""#),
        format!(
            "min($1) OVER ({by_session}) AS windowstart, max($1) OVER ({by_session}) AS windowend"
        ),
    ];
    for columns in steps {
        let text = format!("SELECT *, {columns} FROM t");
        wrap(factor, name, &text, &arguments)?;
    }
    Ok(())
}

/// Turns the `WITHIN` clause of a join, if it has one, into a part of its condition. The last relation of `scope` is
/// the right side of the join.
pub(super) fn apply_within(condition: &mut Expr, scope: &mut Scope) -> Result<()> {
    let Some((before_ms, after_ms)) = take_within(condition) else {
        return Ok(());
    };
    let [first, .., last] = scope.relations.as_slice() else {
        unreachable!("a join should have two sides")
    };

    let right = row_time(last, "WITHIN")?;
    if scope.joined_times.is_empty() {
        scope.joined_times.push(row_time(first, "WITHIN")?);
    }

    let left = latest_time(&scope.joined_times)?;

    let text = format!("$1 AND $2 >= $3 - {before_ms} AND $2 <= $3 + {after_ms}");
    *condition = template::expression(&text, &[&*condition, &right, &left])?;
    scope.joined_times.push(right);
    Ok(())
}

/// Returns the time of a joined row, which is the latest of the `times` of the records that it consists of.
fn latest_time(times: &[Expr]) -> Result<Expr> {
    let times: Vec<&Expr> = times.iter().collect();
    let text = if times.len() == 1 {
        "$1".to_owned()
    } else {
        format!("greatest({})", placeholders(1, times.len()))
    };
    template::expression(&text, &times)
}

/// Removes the marker, which is the leftmost operand of a chain of `OR`.
fn take_within(condition: &mut Expr) -> Option<(i64, i64)> {
    let Expr::BinaryOp {
        left,
        op: BinaryOperator::Or,
        right,
    } = condition
    else {
        return None;
    };

    let Expr::Function(function) = &**left else {
        return take_within(left);
    };
    let FunctionArguments::List(list) = &function.args else {
        return None;
    };
    let (_, numbers) = marker(&function.name, &list.args)?;
    let &[before_ms, after_ms] = numbers.as_slice() else {
        return None;
    };

    *condition = take(right);
    Some((before_ms, after_ms))
}

fn row_time(relation: &Relation, clause: &str) -> Result<Expr> {
    relation.column("rowtime").ok_or_else(|| {
        let name = &relation.name;
        BatchError::new(
            "42703",
            format!("{clause} needs the ROWTIME of {name}; select it there, and name every column"),
        )
    })
}

/// Replaces a windowed table with the latest window of each key.
pub(super) fn keep_latest_window(
    factor: &mut TableFactor,
    name: &str,
    source: &Source,
) -> Result<()> {
    let mut keys = Vec::new();
    for (column, _, is_key) in source.fields() {
        if is_key {
            keys.push(qualified(name, &batch_name(column)));
        }
    }

    if !source.is_table || source.windowing().is_none() || keys.is_empty() {
        let message = format!(
            "LATEST requires a windowed table, which {} is not; remove LATEST",
            source.name
        );
        return Err(BatchError::new("42809", message));
    }

    let order = format!(
        "PARTITION BY {} ORDER BY windowstart DESC, windowend DESC",
        placeholders(1, keys.len())
    );
    let text = format!(r#"SELECT *, row_number() OVER ({order}) AS "window rank" FROM t"#);
    wrap(factor, name, &text, &keys.iter().collect::<Vec<_>>())?;

    wrap(
        factor,
        name,
        r#"SELECT * FROM t WHERE "window rank" = 1"#,
        &[],
    )
}
