//! Derives result column names and resolves type names.

use super::select::name_of;
use crate::types::Kind;
use sqlparser::ast::{AccessExpr, DataType, Expr, ObjectName, TrimWhereField};

/// Returns the last part of a qualified name, lowercased unless it is quoted.
pub(super) fn last_name(name: &ObjectName) -> String {
    name.0.last().and_then(|part| part.as_ident()).map(name_of).unwrap_or_default()
}

/// Returns the schema part of a qualified name.
pub(super) fn schema_of(name: &ObjectName) -> Option<String> {
    name.0.iter().rev().nth(1).and_then(|part| part.as_ident()).map(name_of)
}

/// Returns the name of a result column that has no `AS` alias.
pub(super) fn own_name(expr: &Expr) -> String {
    match expr {
        Expr::Identifier(ident) => name_of(ident),
        Expr::CompoundIdentifier(path) => path.last().map(name_of).unwrap_or_default(),
        Expr::Function(function) => last_name(&function.name),
        Expr::Cast { expr, data_type, .. } => match own_name(expr).as_str() {
            _ if is_cast_value(expr) => {
                kind_of(data_type).and_then(Kind::row).map_or("?column?", |row| row.1).to_owned()
            }
            "?column?" => kind_of(data_type).and_then(Kind::row).map_or("?column?", |row| row.1).to_owned(),
            name => name.to_owned(),
        },
        Expr::TypedString(typed) => {
            kind_of(&typed.data_type).and_then(Kind::row).map_or("?column?", |row| row.1).to_owned()
        }
        Expr::Nested(inner) | Expr::Collate { expr: inner, .. } => own_name(inner),
        Expr::CompoundFieldAccess { root, access_chain } => match access_chain.last() {
            Some(AccessExpr::Dot(field)) => own_name(field),
            _ => own_name(root),
        },
        Expr::Case { else_result, .. } => match else_result.as_deref().map(own_name).as_deref() {
            None | Some("?column?") => "case".to_owned(),
            Some(name) => name.to_owned(),
        },
        Expr::Exists { .. } => "exists".to_owned(),
        Expr::Array(_) => "array".to_owned(),
        Expr::Substring { .. } => "substring".to_owned(),
        Expr::Trim { trim_where, .. } => match trim_where {
            Some(TrimWhereField::Leading) => "ltrim",
            Some(TrimWhereField::Trailing) => "rtrim",
            _ => "btrim",
        }
        .to_owned(),
        Expr::Extract { .. } => "extract".to_owned(),
        Expr::Position { .. } => "position".to_owned(),
        Expr::Subquery(query) => match &*query.body {
            sqlparser::ast::SetExpr::Select(select) => match select.projection.first() {
                Some(sqlparser::ast::SelectItem::UnnamedExpr(expr)) => own_name(expr),
                Some(sqlparser::ast::SelectItem::ExprWithAlias { alias, .. }) => name_of(alias),
                _ => "?column?".to_owned(),
            },
            _ => "?column?".to_owned(),
        },
        _ => "?column?".to_owned(),
    }
}

/// Returns whether the expression is a cast of a literal, such as `'rides'::regclass`. The outermost type then names
/// the column.
fn is_cast_value(expr: &Expr) -> bool {
    match expr {
        Expr::Cast { expr, .. } => matches!(**expr, Expr::Value(_)) || is_cast_value(expr),
        _ => false,
    }
}

/// Resolves the target type of a cast.
pub(super) fn kind_of(of: &DataType) -> Option<Kind> {
    let text = of.to_string().to_lowercase();
    let is_char = text == "\"char\"" || text.ends_with(".\"char\"");
    let text = text.rsplit('.').next().unwrap_or(&text).replace('"', "");
    // Length modifiers are ignored.
    let text = match (text.find('('), text.find(')')) {
        (Some(from), Some(to)) => format!("{}{}", &text[..from], &text[to + 1..]),
        _ => text,
    };
    if is_char { Some(Kind::CHAR) } else { Kind::named(text.trim()) }
}
