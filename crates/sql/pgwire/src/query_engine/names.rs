//! Derives result column names and resolves type names.

use crate::types::PgType;
use sqlparser::ast::{
    AccessExpr, DataType, Expr, Ident, ObjectName, Query, SelectItem, SetExpr, TrimWhereField,
};

/// The name of a result column for which no better name can be derived.
const UNNAMED_COLUMN: &str = "?column?";

/// Returns an identifier's name, lowercased unless it is quoted.
pub(crate) fn normalize_ident(ident: &Ident) -> String {
    if ident.quote_style.is_some() {
        ident.value.clone()
    } else {
        ident.value.to_lowercase()
    }
}

/// Returns the last part of a qualified name, lowercased unless it is quoted.
pub(super) fn unqualified_name(name: &ObjectName) -> String {
    name.0
        .last()
        .and_then(|part| part.as_ident())
        .map(normalize_ident)
        .unwrap_or_default()
}

/// Returns the schema part of a qualified name.
pub(super) fn schema_name(name: &ObjectName) -> Option<String> {
    name.0
        .iter()
        .rev()
        .nth(1)
        .and_then(|part| part.as_ident())
        .map(normalize_ident)
}

/// Returns the name of a result column that has no `AS` alias.
pub(super) fn default_column_name(expr: &Expr) -> String {
    match expr {
        Expr::Identifier(ident) => normalize_ident(ident),
        Expr::CompoundIdentifier(path) => path.last().map(normalize_ident).unwrap_or_default(),
        Expr::Function(function) => unqualified_name(&function.name),
        Expr::Cast {
            expr, data_type, ..
        } => {
            let name = default_column_name(expr);
            if is_cast_value(expr) || name == UNNAMED_COLUMN {
                type_column_name(data_type)
            } else {
                name
            }
        }
        Expr::TypedString(typed) => type_column_name(&typed.data_type),
        Expr::Nested(inner) | Expr::Collate { expr: inner, .. } => default_column_name(inner),
        Expr::CompoundFieldAccess { root, access_chain } => match access_chain.last() {
            Some(AccessExpr::Dot(field)) => default_column_name(field),
            _ => default_column_name(root),
        },
        Expr::Case { else_result, .. } => {
            match else_result.as_deref().map(default_column_name).as_deref() {
                None | Some(UNNAMED_COLUMN) => "case".to_owned(),
                Some(name) => name.to_owned(),
            }
        }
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
        Expr::Subquery(query) => match first_select_item(query) {
            Some(SelectItem::UnnamedExpr(expr)) => default_column_name(expr),
            Some(SelectItem::ExprWithAlias { alias, .. }) => normalize_ident(alias),
            _ => UNNAMED_COLUMN.to_owned(),
        },
        _ => UNNAMED_COLUMN.to_owned(),
    }
}

/// Returns the name of a result column that is named after its type.
fn type_column_name(data_type: &DataType) -> String {
    let name = resolve_type(data_type).and_then(PgType::catalog_name);
    name.unwrap_or(UNNAMED_COLUMN).to_owned()
}

fn first_select_item(query: &Query) -> Option<&SelectItem> {
    match &*query.body {
        SetExpr::Select(select) => select.projection.first(),
        _ => None,
    }
}

/// Returns whether the expression is a cast of a literal, such as `'rides'::regclass`. The result column of such an
/// expression is named after the type of the outermost cast.
fn is_cast_value(expr: &Expr) -> bool {
    match expr {
        Expr::Cast { expr, .. } => matches!(**expr, Expr::Value(_)) || is_cast_value(expr),
        _ => false,
    }
}

/// Resolves the target type of a cast.
pub(super) fn resolve_type(ty: &DataType) -> Option<PgType> {
    let text = ty.to_string().to_lowercase();
    let is_char = text == "\"char\"" || text.ends_with(".\"char\"");
    let text = text.rsplit('.').next().unwrap_or(&text).replace('"', "");

    // Remove any length modifier, such as the `(20)` in `varchar(20)`, because it is ignored.
    let text = match (text.find('('), text.find(')')) {
        (Some(from), Some(to)) => format!("{}{}", &text[..from], &text[to + 1..]),
        _ => text,
    };

    if is_char {
        Some(PgType::CHAR)
    } else {
        PgType::from_name(text.trim())
    }
}
