//! Parses a bounded query.
//!
//! After [`parse`], every identifier has the spelling that DataFusion sees, and the statement is shallow enough for the
//! recursive passes that follow.

mod check;
mod tokens;
mod visitor;

pub(crate) use check::{MAX_RELATIONS, check_call_modifiers};
pub(crate) use tokens::{AS_OF_MARKER, MARKER_QUOTE};

use crate::columns::{DUPLICATE_SEPARATOR, batch_name, original_name, quoted};
use crate::error::{BatchError, Result};
use datafusion::sql::sqlparser::ast::{
    AccessExpr, DescribeAlias, Expr, Function, Ident, ObjectName, Query, Select, SelectItem,
    SetExpr, Statement, Subscript, TableAlias, TableAliasColumnDef, TableFactor, TableWithJoins,
    Value, VisitorMut,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use std::collections::HashSet;
use std::ops::ControlFlow;
pub(crate) use visitor::{flow, visit};

/// Maximum nesting of parentheses and subqueries.
const MAX_NESTING: usize = 200;

/// The quote style of an identifier that was quoted and had no lowercase letter, and that is now in lowercase.
const FOLDED_QUOTE: char = '`';

/// Parses one query, or `EXPLAIN` of one query.
pub(crate) fn parse(text: &str) -> Result<Statement> {
    let tokens = tokens::tokenize(text)?;
    let mut parser = Parser::new(&PostgreSqlDialect {})
        .with_recursion_limit(MAX_NESTING)
        .with_tokens_with_locations(tokens);
    let Ok([mut statement]) = <[Statement; 1]>::try_from(parser.parse_statements()?) else {
        return Err(BatchError::new("42601", "expected exactly one statement"));
    };

    let Statement::Query(query) = unwrap_explain(&mut statement)? else {
        return Err(BatchError::new(
            "0A000",
            "expected SELECT, WITH, VALUES or TABLE, or EXPLAIN of one of them",
        ));
    };

    check::check_query(query)?;
    visit(&mut **query, &mut Normalizer)?;
    Ok(statement)
}

/// Returns the statement inside a plain `EXPLAIN`, or else `statement` itself. Converts the options in parentheses to
/// the flags of `EXPLAIN`, and fails if one is unknown.
fn unwrap_explain(statement: &mut Statement) -> Result<&mut Statement> {
    match statement {
        Statement::Explain {
            describe_alias: DescribeAlias::Explain,
            query_plan: false,
            estimate: false,
            format: None,
            analyze,
            verbose,
            options,
            statement: explained,
        } => {
            for option in options.take().unwrap_or_default() {
                match (option.name.value.to_uppercase().as_str(), &option.arg) {
                    ("ANALYZE", None) => *analyze = true,
                    ("VERBOSE", None) => *verbose = true,
                    _ => {
                        let feature = format!("the EXPLAIN option {option}");
                        return Err(BatchError::unsupported(&feature));
                    }
                }
            }

            Ok(explained)
        }
        other => Ok(other),
    }
}

impl From<ParserError> for BatchError {
    /// Rewords a message of the parser, such as `Expected: x, found: y at Line: 1, Column: 2`, as a syntax error.
    fn from(error: ParserError) -> BatchError {
        let text = match error {
            ParserError::RecursionLimitExceeded => {
                return BatchError::too_complex("levels of nesting", MAX_NESTING);
            }
            ParserError::TokenizerError(text) | ParserError::ParserError(text) => text,
        };

        let text = text
            .replacen("Expected: ", "expected ", 1)
            .replacen(", found: ", ", found ", 1);
        let message = match text.rsplit_once(" at Line: ") {
            Some((cause, position)) => format!(
                "syntax error at line {}: {cause}",
                position.replacen("Column:", "column", 1)
            ),
            None => format!("syntax error: {text}"),
        };
        BatchError::new("42601", message)
    }
}

/// Returns the spelling of a normalized identifier in the catalog.
pub(crate) fn stored_spelling(name: &Ident) -> String {
    if name.quote_style == Some('"') {
        name.value.clone()
    } else {
        name.value.to_uppercase()
    }
}

/// Returns the normalized identifier whose [`stored_spelling`] is `stored`.
pub(crate) fn normalized_name(stored: &str) -> Ident {
    let normalized = batch_name(stored);
    let quote = if normalized == stored {
        '"'
    } else {
        FOLDED_QUOTE
    };

    Ident::with_quote(quote, normalized)
}

/// Returns the spelling that PostgreSQL gives to a normalized identifier.
pub(crate) fn postgres_spelling(name: &Ident) -> String {
    if name.quote_style == Some(FOLDED_QUOTE) {
        name.value.to_uppercase()
    } else {
        name.value.clone()
    }
}

/// Returns the only part of a name, or `None` if the name is qualified.
pub(crate) fn simple_name(name: &ObjectName) -> Option<&Ident> {
    match name.0.as_slice() {
        [part] => part.as_ident(),
        _ => None,
    }
}

/// Returns the name of a function, unless it is qualified.
pub(crate) fn function_name(function: &Function) -> Option<&str> {
    simple_name(&function.name).map(|name| name.value.as_str())
}

/// Returns the last part of a column reference.
pub(crate) fn column_name(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Identifier(name) => Some(name.value.as_str()),
        Expr::CompoundIdentifier(parts) => parts.last().map(|name| name.value.as_str()),
        _ => None,
    }
}

/// Returns the name of a result column that has an alias or is a column reference.
pub(crate) fn item_name(item: &SelectItem) -> Option<&str> {
    match item {
        SelectItem::ExprWithAlias { alias, .. } => Some(alias.value.as_str()),
        SelectItem::UnnamedExpr(expr) => column_name(expr),
        _ => None,
    }
}

/// Returns the field that `expr` selects from a struct, with `->` or with a dot after a subscript or parenthesis.
pub(crate) fn field_name(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::CompoundFieldAccess { access_chain, .. } => accessed_field(access_chain.last()?),
        _ => None,
    }
}

/// Returns the name in a normalized access to the field of a struct, or `None` for any other subscript.
pub(crate) fn accessed_field(access: &AccessExpr) -> Option<&str> {
    let AccessExpr::Subscript(Subscript::Index {
        index: Expr::Value(index),
    }) = access
    else {
        return None;
    };

    match &index.value {
        Value::DoubleQuotedString(name) => Some(name.as_str()),
        _ => None,
    }
}

/// Replaces the quote style that only [`stored_spelling`] and [`postgres_spelling`] understand with the standard one.
pub(crate) fn standardize_quotes(statement: &mut Statement) -> Result<()> {
    struct Quotes;
    impl VisitorMut for Quotes {
        type Break = BatchError;

        fn pre_visit_ident(&mut self, name: &mut Ident) -> ControlFlow<BatchError> {
            name.quote_style = name.quote_style.map(|_| '"');
            ControlFlow::Continue(())
        }
    }
    visit(statement, &mut Quotes)
}

/// Makes the column names of each `SELECT` unique, which DataFusion requires and PostgreSQL does not.
pub(crate) fn rename_duplicate_columns(statement: &mut Statement) -> Result<()> {
    visit(statement, &mut DuplicateColumns)
}

struct DuplicateColumns;

impl VisitorMut for DuplicateColumns {
    type Break = BatchError;

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<BatchError> {
        for cte in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            hide_ambiguous_columns(&cte.query, &mut cte.alias);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<BatchError> {
        if let TableFactor::Derived {
            subquery,
            alias: Some(alias),
            ..
        } = factor
        {
            hide_ambiguous_columns(subquery, alias);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<BatchError> {
        rename_repeated_items(&mut select.projection);
        ControlFlow::Continue(())
    }
}

/// Appends its position to the name of each item that has the name of an earlier one.
fn rename_repeated_items(items: &mut [SelectItem]) {
    let mut names = HashSet::new();
    for (index, item) in items.iter_mut().enumerate() {
        let Some(name) = item_name(item).map(str::to_owned) else {
            continue;
        };

        let is_new = names.insert(name.clone());
        if is_new {
            continue;
        }

        if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item {
            let alias = quoted(&format!("{name}{DUPLICATE_SEPARATOR}{index}"));
            *item = SelectItem::ExprWithAlias {
                expr: take(expr),
                alias,
            };
        }
    }
}

/// Returns the column names of a subquery, or `None` if they are not all known.
fn subquery_columns(body: &SetExpr) -> Option<Vec<&str>> {
    match body {
        SetExpr::Query(query) => subquery_columns(&query.body),
        SetExpr::SetOperation { left, .. } => subquery_columns(left),
        // `postgres` may have wrapped a set operation in `SELECT *`. `resolve` has replaced every other unqualified
        // `*`.
        SetExpr::Select(select) => match wildcard_subquery(select) {
            Some(subquery) => subquery_columns(&subquery.body),
            None => select.projection.iter().map(item_name).collect(),
        },
        _ => None,
    }
}

/// Returns the subquery of `SELECT * FROM (subquery)`.
fn wildcard_subquery(select: &Select) -> Option<&Query> {
    let ([SelectItem::Wildcard(_)], [TableWithJoins { relation, .. }]) =
        (&select.projection[..], &select.from[..])
    else {
        return None;
    };
    match relation {
        TableFactor::Derived { subquery, .. } => Some(subquery),
        _ => None,
    }
}

/// Renames the first of several columns with the same name too, so that the query around `query` cannot refer to it.
fn hide_ambiguous_columns(query: &Query, alias: &mut TableAlias) {
    // A column list in the alias already replaces the names.
    if !alias.columns.is_empty() {
        return;
    }
    let Some(names) = subquery_columns(&query.body) else {
        return;
    };

    let ambiguous: HashSet<&str> = names
        .iter()
        .filter(|name| name.contains(DUPLICATE_SEPARATOR))
        .map(|name| original_name(name))
        .collect();
    if ambiguous.is_empty() {
        return;
    }

    for name in names {
        let suffix = if ambiguous.contains(name) {
            DUPLICATE_SEPARATOR
        } else {
            ""
        };
        alias.columns.push(TableAliasColumnDef {
            name: quoted(&format!("{name}{suffix}")),
            data_type: None,
        });
    }
}

/// Takes an expression and leaves `NULL` in its place.
pub(crate) fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

/// Normalizes identifiers and access to fields.
struct Normalizer;

impl VisitorMut for Normalizer {
    type Break = BatchError;

    fn pre_visit_ident(&mut self, name: &mut Ident) -> ControlFlow<BatchError> {
        match name.quote_style {
            Some(MARKER_QUOTE) => {}
            None => name.value = batch_name(&name.value.to_uppercase()),
            Some(_) => {
                let normalized = batch_name(&name.value);
                name.quote_style = Some(if normalized == name.value {
                    '"'
                } else {
                    FOLDED_QUOTE
                });
                name.value = normalized;
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<BatchError> {
        match expr {
            Expr::Function(function) => remove_catalog_schema(&mut function.name),
            Expr::CompoundFieldAccess { root, access_chain } => {
                normalize_access(root, access_chain)
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Removes `pg_catalog.` from the name of a function.
fn remove_catalog_schema(ObjectName(parts): &mut ObjectName) {
    if let [schema, _] = parts.as_slice()
        && let Some(schema) = schema.as_ident()
        && schema.value == "pg_catalog"
    {
        parts.remove(0);
    }
}

/// Moves the leading names of `t.s[1].f` into its root, and turns later names into subscripts, because DataFusion
/// does not accept a dot after a subscript or parenthesis.
fn normalize_access(root: &mut Expr, access_chain: &mut Vec<AccessExpr>) {
    for access in std::mem::take(access_chain) {
        let AccessExpr::Dot(Expr::Identifier(name)) = access else {
            access_chain.push(access);
            continue;
        };

        match root {
            Expr::Identifier(first) if access_chain.is_empty() => {
                *root = Expr::CompoundIdentifier(vec![first.clone(), name]);
            }
            Expr::CompoundIdentifier(parts) if access_chain.is_empty() => parts.push(name),
            _ => {
                let index = Expr::value(Value::DoubleQuotedString(name.value));
                access_chain.push(AccessExpr::Subscript(Subscript::Index { index }));
            }
        }
    }
}
