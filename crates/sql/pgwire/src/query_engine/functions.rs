//! Aggregate, set-returning and scalar functions.
// tidy: table, because each function is listed here with its type

use super::limits::{check_size, check_total};
use super::names::unqualified_name;
use super::select::{Compiler, Scope};
use super::{CompiledExpr, EvalContext, ExecutionData, Result, query_error, unsupported_error};
use crate::catalog::USER_NAME;
use crate::datum::{Datum, cmp_nulls_last};
use crate::settings::DEFAULT_SETTINGS;
use crate::types::PgType;
use sqlparser::ast::{
    DuplicateTreatment, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments, ObjectName, OrderByExpr, OrderBySort, WindowType,
};

const AGGREGATES: &[&str] = &["count", "min", "max", "array_agg", "string_agg", "bool_and"];

/// The SQLSTATE for an aggregate outside a grouped query.
pub(super) const GROUPING_ERROR_SQLSTATE: &str = "42803";

/// Returns whether `name` is a function that is called without parentheses.
pub(super) fn is_called_without_parens(name: &str) -> bool {
    matches!(
        name,
        "current_user"
            | "session_user"
            | "user"
            | "current_catalog"
            | "current_schema"
            | "current_role"
    )
}

/// Returns the columns of a function that returns multi-column rows.
pub(super) fn record_columns(name: &str) -> Option<&'static [(&'static str, PgType)]> {
    Some(match name {
        "_pg_expandarray" => &[("x", PgType::INT2), ("n", PgType::INT4)],
        "pg_get_keywords" => &[
            ("word", PgType::TEXT),
            ("catcode", PgType::CHAR),
            ("barelabel", PgType::BOOL),
            ("catdesc", PgType::TEXT),
            ("baredesc", PgType::TEXT),
        ],
        "pg_show_all_settings" => &[("name", PgType::TEXT), ("setting", PgType::TEXT)],
        _ => return None,
    })
}

/// Returns the type of the field `name` in a record returned by a built-in function.
pub(super) fn record_field_type(name: &str) -> PgType {
    match name {
        "n" => PgType::INT4,
        "x" => PgType::INT2,
        _ => PgType::TEXT,
    }
}

/// A function's name, result type and implementation. The implementation is called only if all required arguments are
/// present and none of them is `NULL`.
type FunctionDef = (
    &'static str,
    PgType,
    fn(&[Datum], &ExecutionData<'_>) -> Option<Datum>,
);

fn some_text_datum(text: impl Into<std::sync::Arc<str>>) -> Option<Datum> {
    Some(Datum::text(text))
}

fn always_true(_: &[Datum], _: &ExecutionData<'_>) -> Option<Datum> {
    Some(Datum::Bool(true))
}

fn always_null(_: &[Datum], _: &ExecutionData<'_>) -> Option<Datum> {
    None
}

fn always_zero(_: &[Datum], _: &ExecutionData<'_>) -> Option<Datum> {
    Some(Datum::Int(0))
}

fn current_user(_: &[Datum], _: &ExecutionData<'_>) -> Option<Datum> {
    some_text_datum(USER_NAME)
}

fn current_database(_: &[Datum], data: &ExecutionData<'_>) -> Option<Datum> {
    some_text_datum(data.catalog.database.as_str())
}

fn current_schema(_: &[Datum], _: &ExecutionData<'_>) -> Option<Datum> {
    some_text_datum("public")
}

pub(super) fn as_array_items(value: &Datum) -> Option<&[Datum]> {
    if let Datum::Array(items) = value {
        Some(items)
    } else {
        None
    }
}

fn trim(a: &[Datum], start: bool, end: bool) -> Option<Datum> {
    let (value, chars) = (
        a[0].to_text(),
        a.get(1).map_or_else(|| " ".to_owned(), Datum::to_text),
    );
    let is_one = |ch: char| chars.contains(ch);
    let value = if start {
        value.trim_start_matches(is_one)
    } else {
        &value
    };
    some_text_datum(if end {
        value.trim_end_matches(is_one)
    } else {
        value
    })
}

fn generate_series(a: &[Datum], _: &ExecutionData<'_>) -> Option<Datum> {
    let (from, to, step) = (
        a[0].as_int()?,
        a[1].as_int()?,
        a.get(2).map_or(Some(1), Datum::as_int)?,
    );
    if step == 0 {
        return None;
    }
    let next = |at: &i64| at.checked_add(step);
    let is_in = |at: &i64| if step > 0 { *at <= to } else { *at >= to };
    Some(Datum::Array(
        std::iter::successors(Some(from), next)
            .take_while(is_in)
            .map(Datum::Int)
            .collect(),
    ))
}

fn current_setting(a: &[Datum], data: &ExecutionData<'_>) -> Option<Datum> {
    data.settings
        .borrow()
        .get(&a[0].to_text().to_lowercase())
        .map(Datum::text)
}

fn set_config(a: &[Datum], data: &ExecutionData<'_>) -> Result<Datum> {
    if a[2] != Datum::Bool(false) {
        return unsupported_error(
            "the third argument of set_config must be false; use SET LOCAL instead",
        );
    }
    let value = (!a[1].is_null()).then(|| a[1].to_text());
    data.settings
        .borrow_mut()
        .set(&a[0].to_text().to_lowercase(), value.as_deref())?;
    Ok(current_setting(a, data).unwrap_or_default())
}

fn quote_ident(name: &str) -> String {
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_');
    if is_plain && !name.is_empty() {
        name.to_owned()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}

/// Implements `format` with the specifiers `%s`, `%I` and `%%`.
fn format_text(a: &[Datum]) -> Result<Datum> {
    let (pattern, mut values, mut text) = (a[0].to_text(), a[1..].iter(), String::new());
    let mut chars = pattern.chars();
    while let Some(ch) = chars.next() {
        match (ch == '%').then(|| chars.next()) {
            None | Some(Some('%')) => text.push(ch),
            Some(Some(specifier @ ('s' | 'I'))) => {
                let Some(value) = values.next().map(Datum::to_text) else {
                    return query_error("22023", "too few arguments for format()");
                };
                text += &if specifier == 'I' {
                    quote_ident(&value)
                } else {
                    value
                };
            }
            Some(_) => {
                return unsupported_error(
                    "format() supports only %s and %I on the system catalogs",
                );
            }
        }
    }
    Ok(Datum::text(text))
}

#[rustfmt::skip]
const SCALAR_FUNCTIONS: &[FunctionDef] = &[
    ("version", PgType::TEXT, |_, data| some_text_datum(data.catalog.version.as_str())),
    ("current_database", PgType::NAME, current_database),
    ("current_catalog", PgType::NAME, current_database),
    ("current_schema", PgType::NAME, current_schema),
    ("current_user", PgType::NAME, current_user),
    ("session_user", PgType::NAME, current_user),
    ("current_role", PgType::NAME, current_user),
    ("user", PgType::NAME, current_user),
    ("current_schemas", PgType(1003), |a, _| {
        let all = ["pg_catalog", "public"].map(Datum::text);
        Some(Datum::Array(all[usize::from(a[0] != Datum::Bool(true))..].into()))
    }),
    ("current_setting", PgType::TEXT, current_setting),
    ("pg_get_userbyid", PgType::NAME, current_user),
    ("pg_backend_pid", PgType::INT4, |_, _| Some(Datum::Int(1))),
    ("pg_advisory_unlock_all", PgType::VOID, |_, _| some_text_datum("")),
    ("pg_encoding_to_char", PgType::NAME, |_, _| some_text_datum("UTF8")),
    ("pg_my_temp_schema", PgType::OID, always_zero),
    ("pg_is_other_temp_schema", PgType::BOOL, |_, _| Some(Datum::Bool(false))),
    ("pg_is_in_recovery", PgType::BOOL, |_, _| Some(Datum::Bool(false))),
    ("format_type", PgType::TEXT, |a, _| some_text_datum(PgType(u32::try_from(a[0].as_int()?).ok()?).name())),
    ("pg_get_expr", PgType::TEXT, always_null),
    ("pg_get_constraintdef", PgType::TEXT, |_, _| some_text_datum("PRIMARY KEY")),
    ("pg_get_indexdef", PgType::TEXT, |_, _| some_text_datum("")),
    ("pg_get_viewdef", PgType::TEXT, |a, data| {
        let Datum::NamedOid(_, name) = data.catalog.resolve_object(&a[0], PgType::REGCLASS)? else { return None };
        let relation = data.catalog.relations.iter().find(|relation| *relation.name == *name)?;
        some_text_datum(relation.view.as_ref()?.definition.as_str())
    }),
    ("pg_get_ruledef", PgType::TEXT, always_null),
    ("pg_get_partkeydef", PgType::TEXT, always_null),
    ("pg_get_serial_sequence", PgType::TEXT, always_null),
    ("pg_get_function_result", PgType::TEXT, always_null),
    ("pg_get_function_arguments", PgType::TEXT, always_null),
    ("pg_get_function_identity_arguments", PgType::TEXT, always_null),
    ("pg_get_functiondef", PgType::TEXT, always_null),
    ("pg_get_triggerdef", PgType::TEXT, always_null),
    ("pg_get_statisticsobjdef_columns", PgType::TEXT, always_null),
    ("pg_tablespace_location", PgType::TEXT, |_, _| some_text_datum("")),
    ("col_description", PgType::TEXT, always_null),
    ("obj_description", PgType::TEXT, always_null),
    ("shobj_description", PgType::TEXT, always_null),
    ("pg_table_is_visible", PgType::BOOL, always_true),
    ("pg_type_is_visible", PgType::BOOL, always_true),
    ("pg_function_is_visible", PgType::BOOL, always_true),
    ("pg_collation_is_visible", PgType::BOOL, always_true),
    ("pg_relation_is_publishable", PgType::BOOL, |_, _| Some(Datum::Bool(false))),
    ("has_schema_privilege", PgType::BOOL, always_true),
    ("has_database_privilege", PgType::BOOL, always_true),
    ("has_table_privilege", PgType::BOOL, always_true),
    ("has_any_column_privilege", PgType::BOOL, always_true),
    ("pg_table_size", PgType::INT8, always_zero),
    ("pg_relation_size", PgType::INT8, always_zero),
    ("pg_total_relation_size", PgType::INT8, always_zero),
    ("pg_size_pretty", PgType::TEXT, |a, _| some_text_datum(format!("{} bytes", a[0].as_int()?))),
    ("to_regclass", PgType::REGCLASS, |a, data| data.catalog.resolve_object(&a[0], PgType::REGCLASS)),
    ("to_regtype", PgType::REGTYPE, |a, data| data.catalog.resolve_object(&a[0], PgType::REGTYPE)),
    ("quote_ident", PgType::TEXT, |a, _| some_text_datum(quote_ident(&a[0].to_text()))),
    ("parse_ident", PgType(1009), |a, _| {
        let name = a[0].to_text();
        Some(Datum::Array(name.split('.').map(|part| Datum::text(part.trim_matches('"'))).collect()))
    }),
    ("like_escape", PgType::TEXT, |a, _| Some(a[0].clone())),
    ("lower", PgType::TEXT, |a, _| some_text_datum(a[0].to_text().to_lowercase())),
    ("upper", PgType::TEXT, |a, _| some_text_datum(a[0].to_text().to_uppercase())),
    ("btrim", PgType::TEXT, |a, _| trim(a, true, true)),
    ("ltrim", PgType::TEXT, |a, _| trim(a, true, false)),
    ("rtrim", PgType::TEXT, |a, _| trim(a, false, true)),
    ("replace", PgType::TEXT, |a, _| some_text_datum(a[0].to_text().replace(&a[1].to_text(), &a[2].to_text()))),
    ("substring", PgType::TEXT, |a, _| {
        let value = a[0].to_text();
        if let Datum::Text(pattern) = &a[1] {
            let found = regex::Regex::new(pattern).ok()?.captures(&value)?;
            return some_text_datum(found.get(1).or(found.get(0))?.as_str());
        }
        let from = usize::try_from(a[1].as_int()?.max(1) - 1).ok()?;
        let most = a.get(2).map_or(Some(i64::MAX), Datum::as_int)?;
        some_text_datum(value.chars().skip(from).take(usize::try_from(most).unwrap_or(0)).collect::<String>())
    }),
    ("string_to_array", PgType(1009), |a, _| {
        let (value, by) = (a[0].to_text(), a[1].to_text());
        Some(Datum::Array(value.split(&by).map(Datum::text).collect()))
    }),
    ("array_to_string", PgType::TEXT, |a, _| {
        let values: Vec<String> =
            as_array_items(&a[0])?.iter().filter(|item| !item.is_null()).map(Datum::to_text).collect();
        some_text_datum(values.join(&a[1].to_text()))
    }),
    ("array_length", PgType::INT4, |a, _| {
        Some(as_array_items(&a[0])?.len()).filter(|n| *n > 0).map(|n| Datum::Int(n as i64))
    }),
    ("array_upper", PgType::INT4, |a, _| {
        Some(as_array_items(&a[0])?.len()).filter(|n| *n > 0).map(|n| Datum::Int(n as i64))
    }),
    ("array_lower", PgType::INT4, |a, _| if as_array_items(&a[0])?.is_empty() { None } else { Some(Datum::Int(1)) }),
    ("array_remove", PgType(1009), |a, _| {
        Some(Datum::Array(as_array_items(&a[0])?.iter().filter(|item| **item != a[1]).cloned().collect()))
    }),
    ("age", PgType::INT4, always_zero),
];

/// Set-returning functions.
#[rustfmt::skip]
const SET_RETURNING_FUNCTIONS: &[FunctionDef] = &[
    ("generate_series", PgType::INT4, generate_series),
    ("pg_partition_ancestors", PgType::REGCLASS, |_, _| Some(Datum::Array([].into()))),
    ("_pg_expandarray", PgType::RECORD, |a, _| {
        let record = |(at, item): (i64, &Datum)| Datum::Record([("x", item.clone()), ("n", Datum::Int(at))].into());
        Some(Datum::Array((1..).zip(as_array_items(&a[0])?).map(record).collect()))
    }),
    ("pg_get_keywords", PgType::RECORD, |_, _| Some(Datum::Array([].into()))),
    ("pg_show_all_settings", PgType::RECORD, |_, data| {
        let record = |(name, _): &(&str, &str)| {
            let setting = data.settings.borrow().get(name).map(Datum::text).unwrap_or_default();
            Datum::Record([("name", Datum::text(*name)), ("setting", setting)].into())
        };
        Some(Datum::Array(DEFAULT_SETTINGS.iter().map(record).collect()))
    }),
];

impl Compiler<'_> {
    pub(super) fn compile_arguments(
        &mut self,
        arguments: &[FunctionArg],
        scope: &Scope<'_>,
    ) -> Result<Option<Vec<CompiledExpr>>> {
        let mut codes = Vec::new();
        for argument in arguments {
            match argument {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))
                | FunctionArg::Named {
                    arg: FunctionArgExpr::Expr(expr),
                    ..
                } => codes.push(self.compile_expr(expr, scope)?),
                _ => return Ok(None),
            }
        }
        Ok(Some(codes))
    }

    pub(super) fn compile_named_call(
        &mut self,
        name: &ObjectName,
        arguments: &[FunctionArg],
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let arguments = self
            .compile_arguments(arguments, scope)?
            .unwrap_or_default();
        compile_scalar_call(&unqualified_name(name), arguments)
    }

    pub(super) fn compile_call(
        &mut self,
        function: &Function,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        let name = unqualified_name(&function.name);
        if matches!(function.over, Some(WindowType::NamedWindow(_)))
            || !function.within_group.is_empty()
        {
            return unsupported_error(
                "named windows and WITHIN GROUP are not supported on the system catalogs",
            );
        }
        if let Some(WindowType::WindowSpec(window)) = &function.over {
            if name != "row_number" {
                return unsupported_error(format!(
                    "{name} is not supported as a window function; only row_number can be used with OVER"
                ));
            }
            let parts = window
                .partition_by
                .iter()
                .map(|part| self.compile_expr(part, scope))
                .collect::<Result<_>>()?;
            let by = self.compile_order_by(&window.order_by, scope)?;
            let number = self.windows.len();
            self.windows.push((parts, by));
            return Ok(CompiledExpr::new(PgType::INT8, move |env| {
                match env.window_values.get(number) {
                    Some(number) => Ok(Datum::Int(*number)),
                    None => query_error("42P20", "window functions are not allowed here"),
                }
            }));
        }
        if name == "array"
            && let FunctionArguments::Subquery(query) = &function.args
        {
            let node = self.compile_query(query, Some(scope))?;
            let ty = node
                .columns
                .first()
                .map_or(PgType::TEXT, |column| column.ty);
            return Ok(CompiledExpr::new(ty.array_type(), move |env| {
                Ok(Datum::Array(
                    (node.rows_fn)(&env.subquery_context())?
                        .iter()
                        .map(|row| row[0].clone())
                        .collect(),
                ))
            }));
        }
        if AGGREGATES.contains(&name.as_str()) {
            if !scope.is_grouped {
                return query_error(
                    GROUPING_ERROR_SQLSTATE,
                    format!("aggregate functions are not allowed here: {name}"),
                );
            }
            return self.compile_aggregate(&name, function, scope);
        }
        let arguments = self.compile_arguments_or_wildcard(&function.args, scope)?;
        compile_scalar_call(&name, arguments.unwrap_or_default())
    }

    fn compile_order_by(
        &mut self,
        by: &[OrderByExpr],
        scope: &Scope<'_>,
    ) -> Result<Vec<(CompiledExpr, bool)>> {
        let descends = |one: &OrderByExpr| matches!(one.options.sort, Some(OrderBySort::Desc));
        by.iter()
            .map(|one| Ok((self.compile_expr(&one.expr, scope)?, descends(one))))
            .collect()
    }

    fn compile_aggregate(
        &mut self,
        name: &str,
        function: &Function,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        // Compile the aggregate's arguments in an ungrouped scope, because they are evaluated for each row of the
        // group.
        let rows = Scope::new(scope.columns, scope.outer);
        let arguments = self.compile_arguments_or_wildcard(&function.args, &rows)?;
        let (mut is_distinct, mut by) = (false, Vec::new());
        if let FunctionArguments::List(list) = &function.args {
            is_distinct = matches!(list.duplicate_treatment, Some(DuplicateTreatment::Distinct));
            for clause in &list.clauses {
                if let FunctionArgumentClause::OrderBy(order_by) = clause {
                    by = self.compile_order_by(order_by, &rows)?;
                }
            }
        }
        let filter = function
            .filter
            .as_ref()
            .map(|filter| self.compile_expr(filter, &rows))
            .transpose()?;
        let first = arguments
            .as_ref()
            .and_then(|arguments| arguments.first())
            .cloned();
        let between = arguments
            .as_ref()
            .and_then(|arguments| arguments.get(1))
            .cloned();
        let input = first.as_ref().map_or(PgType::INT4, |first| first.ty);
        let ty = match (name, input) {
            ("count", _) => PgType::INT8,
            ("array_agg", ty) => {
                if ty == PgType::UNKNOWN {
                    PgType::TEXT.array_type()
                } else {
                    ty.array_type()
                }
            }
            ("string_agg", _) => PgType::TEXT,
            ("bool_and", _) => PgType::BOOL,
            (_, ty) => ty,
        };
        let (name, keeps_null) = (name.to_owned(), name == "array_agg" || first.is_none());
        Ok(CompiledExpr::new(ty, move |env| {
            let mut values = Vec::new();
            for row in env.group.unwrap_or_default() {
                let inner = env.with_row(row);
                if !filter
                    .as_ref()
                    .map_or(Ok(true), |filter| filter.is_true(&inner))?
                {
                    continue;
                }
                let value = first
                    .as_ref()
                    .map_or(Ok(Datum::Null), |first| first.evaluate(&inner))?;
                if keeps_null || !value.is_null() {
                    env.data.budget.charge_rows(1, by.len())?;
                    let key = by
                        .iter()
                        .map(|(key, _)| key.evaluate(&inner))
                        .collect::<Result<Vec<Datum>>>()?;
                    values.push((key, value));
                }
            }
            values.sort_by(|(a, _), (b, _)| {
                let by = a.iter().zip(b).zip(&by).map(|((a, b), (_, descends))| {
                    if *descends {
                        cmp_nulls_last(b, a)
                    } else {
                        cmp_nulls_last(a, b)
                    }
                });
                by.fold(std::cmp::Ordering::Equal, std::cmp::Ordering::then)
            });
            let mut values: Vec<Datum> = values.into_iter().map(|(_, value)| value).collect();
            if is_distinct {
                values.sort_by(cmp_nulls_last);
                values.dedup();
            }
            let between = between
                .as_ref()
                .map(|between| between.evaluate(env))
                .transpose()?;
            compute_aggregate(&name, values, between)
        }))
    }
}

/// Compiles a call to a non-aggregate function.
pub(super) fn compile_scalar_call(
    name: &str,
    arguments: Vec<CompiledExpr>,
) -> Result<CompiledExpr> {
    if arguments.len() < required_arguments(name) {
        return query_error(
            "42883",
            format!(
                "function {name} takes at least {} arguments",
                required_arguments(name)
            ),
        );
    }
    match name {
        "coalesce" | "nullif" => return compile_conditional(name, arguments),
        "unnest" => {
            let Some(array) = arguments.into_iter().next() else {
                return query_error("42883", "unnest requires an array argument");
            };
            let array = if array.ty == PgType::UNKNOWN {
                array.cast(PgType::TEXT.array_type())
            } else {
                array
            };
            let (ty, run) = (
                array.ty.element_type().unwrap_or(PgType::TEXT),
                array.eval_fn,
            );
            return Ok(CompiledExpr {
                is_set: true,
                ..CompiledExpr::new(ty, move |env| run(env))
            });
        }
        "generate_subscripts" => {
            let Some(array) = arguments.into_iter().next() else {
                return query_error("42883", "generate_subscripts requires an array argument");
            };
            // Postgres indexes `int2vector` and `oidvector` from 0, and arrays from 1.
            let first = i64::from(!matches!(array.ty, PgType::INT2VECTOR | PgType::OIDVECTOR));
            let run = move |env: &EvalContext<'_>| {
                let value = array.evaluate(env)?;
                let count = as_array_items(&value).map_or(0, <[Datum]>::len) as i64;
                Ok(Datum::Array(
                    (first..first + count).map(Datum::Int).collect(),
                ))
            };
            return Ok(CompiledExpr {
                is_set: true,
                ..CompiledExpr::new(PgType::INT4, run)
            });
        }
        "set_config" => {
            return Ok(CompiledExpr::new(PgType::TEXT, move |env| {
                set_config(&eval_arguments(&arguments, env)?, env.data)
            }));
        }
        "json_build_object" => {
            return Ok(CompiledExpr::new(PgType::JSON, move |env| {
                let parts = eval_arguments(&arguments, env)?;
                let pair = |pair: &[Datum]| {
                    format!(
                        "{} : {}",
                        datum_to_json(&pair[0]),
                        pair.get(1).map_or("null".to_owned(), datum_to_json)
                    )
                };
                Ok(Datum::text(format!(
                    "{{{}}}",
                    parts.chunks(2).map(pair).collect::<Vec<_>>().join(", ")
                )))
            }));
        }
        "format" => {
            return Ok(CompiledExpr::new(PgType::TEXT, move |env| {
                format_text(&eval_arguments(&arguments, env)?)
            }));
        }
        _ => {}
    }
    let set = SET_RETURNING_FUNCTIONS
        .iter()
        .find(|(known, ..)| *known == name);
    let Some((_, ty, run)) =
        set.or_else(|| SCALAR_FUNCTIONS.iter().find(|(known, ..)| *known == name))
    else {
        return query_error("42883", format!("function {name} does not exist"));
    };
    let (is_set, run, ty) = (set.is_some(), *run, *ty);
    // Some functions return the type of their first argument.
    let ty = match (name, arguments.first()) {
        ("array_remove", Some(first)) if first.ty != PgType::UNKNOWN => first.ty,
        _ => ty,
    };
    let name = name.to_owned();
    let run = move |env: &EvalContext<'_>| {
        let values = arguments
            .iter()
            .map(|argument| argument.evaluate(env))
            .collect::<Result<Vec<Datum>>>()?;
        if values.iter().any(Datum::is_null) {
            return Ok(Datum::Null);
        }
        check_size(result_bytes(&name, &values))?;
        Ok(run(&values, env.data).unwrap_or_default())
    };
    Ok(CompiledExpr {
        is_set,
        ..CompiledExpr::new(ty, run)
    })
}

/// Evaluates the arguments of a function that concatenates its arguments. Fails if their combined size exceeds the
/// limit for a single value.
fn eval_arguments(arguments: &[CompiledExpr], env: &EvalContext<'_>) -> Result<Vec<Datum>> {
    let values = arguments
        .iter()
        .map(|argument| argument.evaluate(env))
        .collect::<Result<Vec<Datum>>>()?;
    check_total(&values).map(|()| values)
}

/// Returns the minimum number of arguments that a function requires.
fn required_arguments(name: &str) -> usize {
    match name {
        "replace" | "set_config" => 3,
        "substring" | "string_to_array" | "array_to_string" | "array_remove"
        | "generate_series" | "nullif" => 2,
        "format" => 1,
        "version"
        | "current_database"
        | "pg_backend_pid"
        | "pg_advisory_unlock_all"
        | "pg_my_temp_schema"
        | "pg_is_in_recovery"
        | "pg_get_keywords"
        | "pg_show_all_settings"
        | "json_build_object" => 0,
        name => usize::from(
            !is_called_without_parens(name)
                && SCALAR_FUNCTIONS
                    .iter()
                    .chain(SET_RETURNING_FUNCTIONS)
                    .any(|(known, ..)| *known == name),
        ),
    }
}

/// Estimates the result size in bytes for the functions whose result can be much larger than their arguments.
fn result_bytes(name: &str, a: &[Datum]) -> usize {
    let matches = || a[0].to_text().matches(&a[1].to_text()).count();
    match name {
        "replace" => matches().saturating_mul(a[2].to_text().len()),
        "string_to_array" => matches() * size_of::<Datum>(),
        "parse_ident" => a[0].to_text().matches('.').count() * size_of::<Datum>(),
        "array_to_string" => as_array_items(&a[0])
            .map_or(0, <[Datum]>::len)
            .saturating_mul(a[1].to_text().len()),
        "generate_series" => {
            let [from, to, step] =
                [0, 1, 2].map(|at| i128::from(a.get(at).and_then(Datum::as_int).unwrap_or(1)));
            let count = (to - from).checked_div(step).unwrap_or(0).max(0);
            usize::try_from(count)
                .unwrap_or(usize::MAX)
                .saturating_mul(size_of::<Datum>())
        }
        _ => 0,
    }
}

fn datum_to_json(value: &Datum) -> String {
    match value {
        Datum::Null => "null".to_owned(),
        Datum::Bool(value) => value.to_string(),
        Datum::Int(_) | Datum::Float(_) | Datum::Numeric(..) => value.to_text(),
        other => serde_json::Value::from(other.to_text()).to_string(),
    }
}

/// Compiles functions that return one of their arguments, such as COALESCE.
fn compile_conditional(name: &str, arguments: Vec<CompiledExpr>) -> Result<CompiledExpr> {
    let ty = arguments
        .iter()
        .map(|one| one.ty)
        .find(|ty| *ty != PgType::UNKNOWN)
        .unwrap_or(PgType::TEXT);
    let arguments: Vec<CompiledExpr> = arguments.into_iter().map(|one| one.cast(ty)).collect();
    let name = name.to_owned();
    Ok(CompiledExpr::new(ty, move |env| {
        let values = arguments
            .iter()
            .map(|one| one.evaluate(env))
            .collect::<Result<Vec<Datum>>>()?;
        let mut known = values.iter().filter(|value| !value.is_null());
        Ok(match name.as_str() {
            "nullif" => {
                if values[0] == values[1] {
                    None
                } else {
                    Some(&values[0])
                }
            }
            _ => known.next(),
        }
        .cloned()
        .unwrap_or_default())
    }))
}

/// Computes an aggregate from its input values.
fn compute_aggregate(name: &str, values: Vec<Datum>, between: Option<Datum>) -> Result<Datum> {
    if name == "string_agg" {
        check_total(&values)?;
        check_size(
            values.len().saturating_mul(
                between
                    .as_ref()
                    .map_or(0, |between| between.to_text().len()),
            ),
        )?;
    }
    Ok(match name {
        "count" => Datum::Int(values.len() as i64),
        "min" => values
            .into_iter()
            .min_by(cmp_nulls_last)
            .unwrap_or_default(),
        "max" => values
            .into_iter()
            .max_by(cmp_nulls_last)
            .unwrap_or_default(),
        _ if values.is_empty() => Datum::Null,
        "array_agg" => Datum::Array(values.into()),
        "bool_and" => Datum::Bool(values.iter().all(|value| *value == Datum::Bool(true))),
        _ => {
            let texts: Vec<String> = values.iter().map(Datum::to_text).collect();
            Datum::text(texts.join(&between.unwrap_or_default().to_text()))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::{Datum, datum_to_json};

    #[test]
    fn strings_are_escaped_as_valid_json() {
        let text = "a \"quote\", a \\, a tab\t and a bell\u{7}";
        let read: String = serde_json::from_str(&datum_to_json(&Datum::Text(text.into())))
            .expect("the output should be valid JSON");
        assert_eq!(read, text);
    }
}
