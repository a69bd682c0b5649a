//! Rewrites the syntax tree of a query before DataFusion plans it.

use super::aggregates::CONVERTED;
use super::arrays::{ALL, ANY};
use super::error::unsupported;
use super::expressions::RESOLVE;
use super::plans::SET_OPERATION;
use crate::columns::{DUPLICATE_SEPARATOR, quoted};
use datafusion::common::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{
    AccessExpr, ArrayElemTypeDef, BinaryOperator, CastKind, CeilFloorKind, CharacterLength,
    DataType, DateTimeField, Distinct, ExactNumberInfo, Expr, Function, FunctionArg,
    FunctionArgExpr, FunctionArgumentList, FunctionArguments, GroupByExpr, Ident, Interval,
    LimitClause, NamedWindowExpr, ObjectName, OrderBy, OrderByExpr, OrderByKind, Query, Select,
    SelectItem, SetExpr, Statement, TableFactor, TableWithJoins, TimezoneInfo, TrimWhereField,
    UnaryOperator, Value, VisitMut, VisitorMut, WindowFrameBound, WindowSpec, WindowType,
    visit_expressions, visit_expressions_mut,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use std::collections::HashSet;
use std::ops::ControlFlow;

/// Rewrites a statement whose names are normalized, and gives unnamed result columns PostgreSQL's names.
///
/// # Errors
///
/// Fails if the statement has a construct that DataFusion would evaluate differently from PostgreSQL.
pub(crate) fn rewrite_statement(statement: &mut Statement) -> Result<()> {
    VisitMut::visit(statement, &mut Rewriter)
        .break_value()
        .map_or(Ok(()), Err)
}

/// The alias of a query whose result columns [`rename_shadowing_columns`] has renamed. It starts with a zero-width
/// space, so that it differs from the aliases of users.
const RENAMED: &str = "\u{200b}renamed columns";

struct Rewriter;

type Flow = ControlFlow<DataFusionError>;

fn flow(result: Result<()>) -> Flow {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

impl VisitorMut for Rewriter {
    type Break = DataFusionError;

    fn post_visit_statement(&mut self, statement: &mut Statement) -> Flow {
        let Statement::Query(query) = statement else {
            return Flow::Continue(());
        };
        unwrap_result(query);
        flow(mark_set_operation(query))
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        sort_distinct_by_position(query);
        flow(fetch_to_limit(query).and_then(|()| rename_shadowing_columns(query)))
    }

    /// Restores the positions in `ORDER BY`, resolves the row counts, and marks the set operations in `WITH`.
    fn post_visit_query(&mut self, query: &mut Query) -> Flow {
        // DataFusion reads `ORDER BY 1` as a position only if the number is bare.
        for key in order_keys(&mut query.order_by) {
            unmark_number(&mut key.expr);
        }

        if let Some(LimitClause::LimitOffset { limit, offset, .. }) = &mut query.limit_clause {
            if let Some(limit) = limit {
                resolve_row_count(limit);
            }
            if let Some(offset) = offset {
                resolve_row_count(&mut offset.value);
            }
        }

        // DataFusion recognizes a recursive query by its UNION, and takes the types from its first operand.
        if let Some(with) = &mut query.with
            && !with.recursive
        {
            for cte in &mut with.cte_tables {
                flow(mark_set_operation(&mut cte.query))?;
            }
        }

        Flow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) = item
                && !matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
            {
                let alias = Ident::with_quote('"', column_name(expr));
                *item = SelectItem::ExprWithAlias {
                    expr: take(expr),
                    alias,
                };
            }
        }
        Flow::Continue(())
    }

    /// Restores the numbers that DataFusion reads only if they are bare: positions in `GROUP BY`, and window frames.
    fn post_visit_select(&mut self, select: &mut Select) -> Flow {
        if let GroupByExpr::Expressions(keys, _) = &mut select.group_by {
            keys.iter_mut().for_each(unmark_number);
        }

        for window in &mut select.named_window {
            if let NamedWindowExpr::WindowSpec(window) = &mut window.1 {
                unmark_frame(window);
            }
        }

        if let Some(Distinct::On(keys)) = &mut select.distinct {
            keys.iter_mut().for_each(unmark_number);
            if keys.iter().any(is_number) {
                return flow(unsupported(
                    "a column position in DISTINCT ON",
                    "Name the column.",
                ));
            }
        }

        Flow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> Flow {
        match factor {
            TableFactor::Derived { subquery, .. } => return flow(mark_set_operation(subquery)),
            TableFactor::Table {
                args: Some(args), ..
            } => widen_arguments(&mut args.args),
            TableFactor::Function { args, .. } => widen_arguments(args),
            _ => {}
        }
        Flow::Continue(())
    }

    /// Moves a minus sign into the base of a power, because it binds more tightly than `^` in PostgreSQL.
    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        if let Expr::UnaryOp {
            op: UnaryOperator::Minus,
            expr: power,
        } = expr
            && let Expr::BinaryOp {
                left,
                op: BinaryOperator::PGExp,
                ..
            } = &mut **power
        {
            **left = Expr::UnaryOp {
                op: UnaryOperator::Minus,
                expr: Box::new(take(left)),
            };
            *expr = take(power);
        }
        Flow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        flow(rewrite_expr(take(expr)).map(|rewritten| *expr = rewritten))
    }
}

/// Returns the keys of an `ORDER BY` clause. A missing clause and `ORDER BY ALL` have none.
fn order_keys(order_by: &mut Option<OrderBy>) -> &mut [OrderByExpr] {
    match order_by {
        Some(OrderBy {
            kind: OrderByKind::Expressions(keys),
            ..
        }) => keys,
        _ => &mut [],
    }
}

fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

fn number(value: impl ToString) -> Expr {
    Expr::value(Value::Number(value.to_string(), false))
}

fn text(value: &str) -> Expr {
    Expr::value(Value::SingleQuotedString(value.to_owned()))
}

fn is_number(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(value) if matches!(value.value, Value::Number(..)))
}

fn call(name: &str, args: Vec<Expr>) -> Expr {
    let args = args
        .into_iter()
        .map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)))
        .collect();
    Expr::Function(Function {
        name: ObjectName::from(vec![Ident::new(name)]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args,
            clauses: Vec::new(),
        }),
        within_group: Vec::new(),
        filter: None,
        null_treatment: None,
        over: None,
    })
}

fn function_name(function: &Function) -> &str {
    function
        .name
        .0
        .last()
        .and_then(|part| part.as_ident())
        .map_or("", |name| name.value.as_str())
}

/// Marks an expression whose meaning depends on types.
fn mark(expr: Expr) -> Expr {
    call(RESOLVE, vec![expr])
}

/// Removes the mark from `expr` if `is_bare` accepts the marked expression.
fn unmark(expr: &mut Expr, is_bare: fn(&Expr) -> bool) {
    if let Expr::Function(function) = expr
        && function_name(function) == RESOLVE
        && let FunctionArguments::List(list) = &mut function.args
        && let [FunctionArg::Unnamed(FunctionArgExpr::Expr(inner))] = list.args.as_mut_slice()
        && is_bare(inner)
    {
        *expr = take(inner);
    }
}

/// Removes the mark from a number in a place where DataFusion expects a bare one, such as `ORDER BY 1`.
fn unmark_number(expr: &mut Expr) {
    unmark(expr, |inner| {
        is_number(inner) || matches!(inner, Expr::UnaryOp { expr, .. } if is_number(expr))
    });
}

/// Prepares the value of `LIMIT` or `OFFSET`. Drivers that send parameters without a type put it in quotes.
fn resolve_row_count(expr: &mut Expr) {
    unmark_number(expr);
    if let Expr::Value(literal) = expr
        && let Value::SingleQuotedString(text) = &literal.value
        && let Ok(count) = text.trim().parse::<i64>()
    {
        *expr = number(count);
    }
}

fn unmark_frame(window: &mut WindowSpec) {
    let Some(frame) = &mut window.window_frame else {
        return;
    };
    for bound in std::iter::once(&mut frame.start_bound).chain(&mut frame.end_bound) {
        if let WindowFrameBound::Preceding(Some(offset))
        | WindowFrameBound::Following(Some(offset)) = bound
        {
            unmark_number(offset);
        }
    }
}

/// Leaves the numbers among the arguments of a table function as `bigint`, which DataFusion requires.
fn widen_arguments(args: &mut [FunctionArg]) {
    for arg in args {
        let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = arg else {
            continue;
        };
        // The closure never breaks.
        let _ = visit_expressions_mut(expr, |expr| {
            unmark_number(expr);
            ControlFlow::<()>::Continue(())
        });
    }
}

/// Rewrites an expression whose operands are already rewritten.
fn rewrite_expr(expr: Expr) -> Result<Expr> {
    Ok(match expr {
        Expr::Cast {
            kind: CastKind::Cast | CastKind::DoubleColon,
            expr,
            data_type,
            format: None,
        } => cast(*expr, data_type),
        Expr::Cast { .. } => {
            return unsupported("TRY_CAST, SAFE_CAST or a cast with FORMAT", "Use CAST.");
        }
        Expr::TypedString(literal) => cast(Expr::Value(literal.value), literal.data_type),
        Expr::Interval(interval) => rewrite_interval(interval),
        Expr::UnaryOp {
            op: UnaryOperator::Minus,
            expr,
        } => rewrite_negation(expr),
        // The collation "C" orders text by its bytes, as Arrow does anyway.
        Expr::Collate { expr, collation }
            if collation.to_string().eq_ignore_ascii_case("\"C\"") =>
        {
            *expr
        }

        Expr::Subquery(mut query) => {
            mark_set_operation(&mut query)?;
            mark(Expr::Subquery(query))
        }
        Expr::AnyOp {
            left,
            compare_op,
            right,
            ..
        } => quantify(ANY, left, compare_op, right),
        Expr::AllOp {
            left,
            compare_op,
            right,
        } => quantify(ALL, left, compare_op, right),
        Expr::InSubquery {
            expr,
            mut subquery,
            negated,
        } => {
            mark_set_operation(&mut subquery)?;
            mark(Expr::InSubquery {
                expr,
                subquery,
                negated,
            })
        }
        Expr::Function(function) => rewrite_call(function),

        expr @ (Expr::Between { .. }
        | Expr::Case { .. }
        | Expr::ILike { .. }
        | Expr::InList { .. }
        | Expr::IsDistinctFrom(..)
        | Expr::IsNotDistinctFrom(..)
        | Expr::Like { .. }) => mark(expr),
        expr if is_number(&expr) => mark(expr),
        other => to_function_call(other),
    })
}

/// Rewrites an interval literal. One with a clock time, such as `'1 day 02:00'`, becomes a cast of its text.
fn rewrite_interval(mut interval: Interval) -> Expr {
    if interval.leading_field.is_none() && interval.value.to_string().contains(':') {
        let data_type = DataType::Interval {
            fields: None,
            precision: None,
        };
        return cast(*interval.value, data_type);
    }

    unmark_number(&mut interval.value);
    Expr::Interval(interval)
}

fn rewrite_negation(mut operand: Box<Expr>) -> Expr {
    unmark_number(&mut operand);
    // DataFusion would negate only the first field of a bare interval literal.
    if matches!(*operand, Expr::Interval(_)) {
        operand = Box::new(Expr::Nested(operand));
    }

    mark(Expr::UnaryOp {
        op: UnaryOperator::Minus,
        expr: operand,
    })
}

/// Rewrites special syntax for a function, such as `a ^ b`, to an ordinary call. Returns other expressions unchanged.
fn to_function_call(expr: Expr) -> Expr {
    match expr {
        Expr::BinaryOp {
            left,
            op: BinaryOperator::PGExp,
            right,
        } => call("power", vec![*left, *right]),
        Expr::AtTimeZone {
            timestamp,
            time_zone,
        } => call("timezone", vec![*time_zone, *timestamp]),
        Expr::Extract { field, expr, .. } => call(
            "extract",
            vec![text(field.to_string().trim_matches(['\'', '"'])), *expr],
        ),
        Expr::Ceil {
            expr,
            field: CeilFloorKind::DateTimeField(DateTimeField::NoDateTime),
        } => call("ceil", vec![*expr]),
        Expr::Floor {
            expr,
            field: CeilFloorKind::DateTimeField(DateTimeField::NoDateTime),
        } => call("floor", vec![*expr]),
        Expr::Substring {
            expr,
            substring_from,
            substring_for,
            shorthand,
            ..
        } => {
            let start = substring_from.map_or_else(|| number(1), |start| *start);
            let mut args = vec![*expr, start];
            if let Some(length) = substring_for {
                args.push(*length);
            }
            call(if shorthand { "substr" } else { "substring" }, args)
        }
        other => other,
    }
}

/// Rewrites a comparison with `ANY` or `ALL` to a call of `function`, unless it has a subquery instead of an array.
fn quantify(
    function: &str,
    left: Box<Expr>,
    compare_op: BinaryOperator,
    mut right: Box<Expr>,
) -> Expr {
    unmark(&mut right, |inner| matches!(inner, Expr::Subquery(_)));
    match *right {
        Expr::Subquery(_) if function == ALL => mark(Expr::AllOp {
            left,
            compare_op,
            right,
        }),
        Expr::Subquery(_) => mark(Expr::AnyOp {
            left,
            compare_op,
            right,
            is_some: false,
        }),
        array => call(function, vec![text(&compare_op.to_string()), *left, array]),
    }
}

/// Replaces PostgreSQL's aliases of aggregates, and marks the call if its types must be converted.
fn rewrite_call(mut function: Function) -> Expr {
    if let Some(WindowType::WindowSpec(window)) = &mut function.over {
        unmark_frame(window);
    }

    match function_name(&function) {
        "variance" => function.name = ObjectName::from(vec![Ident::new("var_samp")]),
        "every" => function.name = ObjectName::from(vec![Ident::new("bool_and")]),
        _ => {}
    }

    let is_converted = CONVERTED
        .split(' ')
        .any(|name| name == function_name(&function));
    if is_converted {
        mark(Expr::Function(function))
    } else {
        Expr::Function(function)
    }
}

fn cast(expr: Expr, data_type: DataType) -> Expr {
    match data_type {
        DataType::Numeric(ExactNumberInfo::None) | DataType::Decimal(ExactNumberInfo::None) => {
            call("numeric", vec![expr])
        }
        DataType::Varchar(Some(CharacterLength::IntegerLength { length, .. }))
        | DataType::CharVarying(Some(CharacterLength::IntegerLength { length, .. }))
        | DataType::CharacterVarying(Some(CharacterLength::IntegerLength { length, .. })) => {
            call("left", vec![cast(expr, DataType::Text), number(length)])
        }
        data_type => mark(Expr::Cast {
            kind: CastKind::Cast,
            expr: Box::new(expr),
            data_type,
            format: None,
        }),
    }
}

/// Replaces `FETCH FIRST n ROWS ONLY` with `LIMIT n`, and keeps the offset.
fn fetch_to_limit(query: &mut Query) -> Result<()> {
    let Some(fetch) = query.fetch.take() else {
        return Ok(());
    };
    if fetch.with_ties || fetch.percent {
        return unsupported(
            "FETCH with WITH TIES or PERCENT",
            "Filter on rank() in a subquery.",
        );
    }

    let offset = match query.limit_clause.take() {
        None => None,
        Some(LimitClause::LimitOffset {
            limit: None,
            offset,
            limit_by,
        }) if limit_by.is_empty() => offset,
        Some(_) => return unsupported("LIMIT together with FETCH", "Remove one of them."),
    };

    // `FETCH FIRST ROW ONLY`, without a count, means one row.
    let limit = Some(fetch.quantity.unwrap_or_else(|| number(1)));
    query.limit_clause = Some(LimitClause::LimitOffset {
        limit,
        offset,
        limit_by: Vec::new(),
    });
    Ok(())
}

/// Replaces each `ORDER BY` expression of a `SELECT DISTINCT` with the position of the equal select item. DataFusion
/// would require the columns of the expression to be selected.
fn sort_distinct_by_position(query: &mut Query) {
    let SetExpr::Select(select) = &*query.body else {
        return;
    };
    if select.distinct != Some(Distinct::Distinct) {
        return;
    }

    for key in order_keys(&mut query.order_by) {
        if matches!(key.expr, Expr::Identifier(_) | Expr::Value(_)) {
            continue;
        }

        // The items after a wildcard have no known position.
        let mut items = select.projection.iter().map_while(named_item);
        if let Some(index) = items.position(|(_, expr)| *expr == key.expr) {
            key.expr = number(index + 1);
        }
    }
}

/// Renames the result columns whose names occur in an expression of `ORDER BY` or `DISTINCT ON`. PostgreSQL reads the
/// input column there, and DataFusion would read the result column. An enclosing `SELECT` restores the names.
fn rename_shadowing_columns(query: &mut Query) -> Result<()> {
    let SetExpr::Select(select) = &mut *query.body else {
        return Ok(());
    };

    let order = order_keys(&mut query.order_by);
    let mut keys: Vec<&mut Expr> = order.iter_mut().map(|key| &mut key.expr).collect();
    if let Some(Distinct::On(on)) = &mut select.distinct {
        keys.extend(on);
    }

    let inputs = names_in_expressions(&mut keys);
    if inputs.is_empty() {
        return Ok(());
    }

    let names: Vec<Option<String>> = select
        .projection
        .iter()
        .map(|item| named_item(item).map(|(name, _)| name))
        .collect();

    let mut is_renamed = false;
    for (position, item) in select.projection.iter_mut().enumerate() {
        if let Some(name) = &names[position]
            && inputs.contains(name)
            && let Some(expr) = take_renamable(item)
        {
            let alias = quoted(&format!("{name}{DUPLICATE_SEPARATOR}{position}"));
            redirect_bare_keys(&mut keys, name, &alias);
            *item = SelectItem::ExprWithAlias { expr, alias };
            is_renamed = true;
        }
    }

    if is_renamed {
        restore_names(query, names)
    } else {
        Ok(())
    }
}

/// Removes the parentheses around each of `keys`, and returns the names that occur in those that are not bare names.
fn names_in_expressions(keys: &mut [&mut Expr]) -> HashSet<String> {
    let mut names = HashSet::new();
    for key in keys {
        while let Expr::Nested(inner) = key {
            **key = take(inner);
        }
        // A key that is a bare name means the result column in PostgreSQL too.
        if !matches!(key, Expr::Identifier(_)) {
            collect_names(key, &mut names);
        }
    }
    names
}

/// Takes the expression out of a select item, unless the item is a wildcard or a column without an alias.
fn take_renamable(item: &mut SelectItem) -> Option<Expr> {
    match item {
        SelectItem::UnnamedExpr(Expr::Identifier(_) | Expr::CompoundIdentifier(_)) => None,
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(take(expr)),
        _ => None,
    }
}

/// Replaces each key that consists only of `name` with `alias`.
fn redirect_bare_keys(keys: &mut [&mut Expr], name: &str, alias: &Ident) {
    for key in keys {
        if matches!(key, Expr::Identifier(bare) if bare.value == name) {
            **key = Expr::Identifier(alias.clone());
        }
    }
}

/// Adds each part of the column references in `expr` to `names`.
fn collect_names(expr: &Expr, names: &mut HashSet<String>) {
    // The closure never breaks.
    let _ = visit_expressions(expr, |expr| {
        match expr {
            Expr::Identifier(name) => names.extend([name.value.clone()]),
            Expr::CompoundIdentifier(parts) => {
                names.extend(parts.iter().map(|part| part.value.clone()))
            }
            _ => {}
        }
        ControlFlow::<()>::Continue(())
    });
}

/// Wraps `query` in a `SELECT` that gives its columns `names`. `None` stands for a wildcard.
fn restore_names(query: &mut Query, names: Vec<Option<String>>) -> Result<()> {
    let Some(names) = names.into_iter().collect::<Option<Vec<String>>>() else {
        let feature = "an ORDER BY expression with the name of a result column, next to this *,";
        return unsupported(feature, "List the columns, or rename the result column.");
    };

    let columns: Vec<String> = (0..names.len())
        .map(|position| format!("c{position}"))
        .collect();
    let text = format!(
        "SELECT 1 FROM (SELECT 1) AS \"{RENAMED}\" ({})",
        columns.join(", ")
    );
    let mut outer = Parser::new(&PostgreSqlDialect {})
        .try_with_sql(&text)?
        .parse_query()?;

    if let SetExpr::Select(select) = &mut *outer.body
        && let TableFactor::Derived { subquery, .. } = &mut select.from[0].relation
    {
        std::mem::swap(&mut **subquery, query);
        let item = |(column, name): (&String, &String)| SelectItem::ExprWithAlias {
            expr: Expr::Identifier(Ident::new(column)),
            alias: quoted(name),
        };
        select.projection = columns.iter().zip(&names).map(item).collect();
    }

    *query = *outer;
    Ok(())
}

/// Reverses [`restore_names`] for the result of a statement, because DataFusion drops the order of a subquery. The
/// client still sees the original names, as for duplicate columns.
fn unwrap_result(query: &mut Query) {
    match &mut *query.body {
        SetExpr::Query(inner) if query.order_by.is_none() => unwrap_result(inner),
        SetExpr::Select(select) => {
            if let Some(subquery) = renamed_subquery(select) {
                *query = subquery.clone();
            }
        }
        _ => {}
    }
}

/// Returns the query that [`restore_names`] has wrapped in `select`, if it has.
fn renamed_subquery(select: &Select) -> Option<&Query> {
    let [TableWithJoins { relation, .. }] = select.from.as_slice() else {
        return None;
    };
    match relation {
        TableFactor::Derived {
            subquery,
            alias: Some(alias),
            ..
        } if alias.name.value == RENAMED => Some(subquery),
        _ => None,
    }
}

/// Turns a set operation into `SELECT * FROM (..)` with an alias that has its types resolved.
fn mark_set_operation(query: &mut Query) -> Result<()> {
    match &mut *query.body {
        SetExpr::Query(inner) => return mark_set_operation(inner),
        SetExpr::SetOperation { .. } => {}
        _ => return Ok(()),
    }

    let text = format!("SELECT * FROM (SELECT 1) AS \"{SET_OPERATION}\"");
    let mut outer = Parser::new(&PostgreSqlDialect {})
        .try_with_sql(&text)?
        .parse_query()?;

    if let SetExpr::Select(select) = &mut *outer.body
        && let TableFactor::Derived { subquery, .. } = &mut select.from[0].relation
    {
        std::mem::swap(&mut subquery.body, &mut query.body);
    }
    query.body = outer.body;
    Ok(())
}

fn named_item(item: &SelectItem) -> Option<(String, &Expr)> {
    match item {
        SelectItem::UnnamedExpr(expr) => Some((column_name(expr), expr)),
        SelectItem::ExprWithAlias { expr, alias } => Some((alias.value.clone(), expr)),
        _ => None,
    }
}

/// Returns the name that PostgreSQL gives to a result column without an alias.
fn column_name(expr: &Expr) -> String {
    own_name(expr).unwrap_or_else(|| match expr {
        Expr::Nested(inner) => column_name(inner),
        Expr::Cast { data_type, .. } => internal_type_name(data_type),
        Expr::TypedString(literal) => internal_type_name(&literal.data_type),
        Expr::Interval(_) => "interval".to_owned(),
        Expr::Case { .. } => "case".to_owned(),
        _ => "?column?".to_owned(),
    })
}

/// Returns the name of a column or function, which an enclosing cast or `CASE` keeps.
fn own_name(expr: &Expr) -> Option<String> {
    let name = match expr {
        Expr::Identifier(name) => name.value.as_str(),
        Expr::CompoundIdentifier(parts) => parts.last()?.value.as_str(),
        Expr::CompoundFieldAccess { root, access_chain } => {
            let field = access_chain.iter().rev().find_map(|access| match access {
                AccessExpr::Dot(field) => Some(field),
                AccessExpr::Subscript(_) => None,
            });
            return own_name(field.unwrap_or(&**root));
        }
        Expr::Nested(inner)
        | Expr::Cast { expr: inner, .. }
        | Expr::Collate { expr: inner, .. }
        | Expr::Case {
            else_result: Some(inner),
            ..
        } => return own_name(inner),
        Expr::Subquery(query) => {
            let first_item = query.body.as_select()?.projection.first()?;
            let (name, _) = named_item(first_item)?;
            return Some(name);
        }
        Expr::Function(function) => function_name(function),
        Expr::Array(_) => "array",
        Expr::AtTimeZone { .. } => "timezone",
        Expr::Ceil { .. } => "ceil",
        Expr::Exists { negated: false, .. } => "exists",
        Expr::Extract { .. } => "extract",
        Expr::Floor { .. } => "floor",
        Expr::Overlay { .. } => "overlay",
        Expr::Position { .. } => "position",
        Expr::Substring {
            shorthand: true, ..
        } => "substr",
        Expr::Substring { .. } => "substring",
        Expr::Trim {
            trim_where: Some(TrimWhereField::Leading),
            ..
        } => "ltrim",
        Expr::Trim {
            trim_where: Some(TrimWhereField::Trailing),
            ..
        } => "rtrim",
        Expr::Trim { .. } => "btrim",
        Expr::Tuple(_) => "row",
        _ => return None,
    };

    Some(name.to_owned())
}

/// Returns the name of a type in PostgreSQL's catalog.
fn internal_type_name(data_type: &DataType) -> String {
    let name = match data_type {
        DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) => {
            return internal_type_name(element);
        }
        DataType::Boolean => "bool",
        DataType::SmallInt(_) => "int2",
        DataType::Int(_) | DataType::Integer(_) => "int4",
        DataType::BigInt(_) => "int8",
        DataType::Real => "float4",
        DataType::Float(_) | DataType::Double(_) | DataType::DoublePrecision => "float8",
        DataType::Numeric(_) | DataType::Decimal(_) => "numeric",
        DataType::Varchar(_) | DataType::CharVarying(_) | DataType::CharacterVarying(_) => {
            "varchar"
        }
        DataType::Timestamp(_, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone) => "timestamptz",
        DataType::Timestamp(..) => "timestamp",
        DataType::Time(..) => "time",
        other => return other.to_string().to_lowercase(),
    };

    name.to_owned()
}
