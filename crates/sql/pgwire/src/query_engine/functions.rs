//! Aggregate, set-returning and scalar functions.
// tidy: table, because each function is listed here with its type

use super::compiler::{Compiler, Scope, WindowSpec};
use super::limits::{check_size, check_total};
use super::names::unqualified_name;
use super::plan::{CompiledExpr, EvalContext, ExecutionData, evaluate_all};
use super::sorting::{SortKey, SortOrder, compare_sort_keys};
use crate::catalog::USER_NAME;
use crate::datum::{Datum, cmp_nulls_last};
use crate::error::{Result, query_error, unsupported_error};
use crate::settings::DEFAULT_SETTINGS;
use crate::types::PgType;
use sqlparser::ast::{
    DuplicateTreatment, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments, ObjectName, OrderByExpr, WindowType,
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

/// The ends of a string from which [`trim`] removes characters.
#[derive(Clone, Copy)]
enum TrimEnds {
    Leading,
    Trailing,
    Both,
}

/// Removes the characters of the second argument, or else spaces, from the ends of the first.
fn trim(arguments: &[Datum], ends: TrimEnds) -> Option<Datum> {
    let text = arguments[0].to_text();
    let characters = arguments
        .get(1)
        .map_or_else(|| " ".to_owned(), Datum::to_text);
    let is_trimmed = |ch: char| characters.contains(ch);

    some_text_datum(match ends {
        TrimEnds::Leading => text.trim_start_matches(is_trimmed),
        TrimEnds::Trailing => text.trim_end_matches(is_trimmed),
        TrimEnds::Both => text.trim_matches(is_trimmed),
    })
}

/// Implements `substring(text, pattern)` and `substring(text, start [, count])`. Positions start at 1. Those before
/// the first character are part of `count`, so `substring('abc', 0, 2)` is `a`.
fn substring(arguments: &[Datum], _: &ExecutionData<'_>) -> Option<Datum> {
    let text = arguments[0].to_text();
    if let Datum::Text(pattern) = &arguments[1] {
        let captures = regex::Regex::new(pattern).ok()?.captures(&text)?;
        return some_text_datum(captures.get(1).or(captures.get(0))?.as_str());
    }

    let start = arguments[1].as_int()?;
    let end = match arguments.get(2) {
        Some(count) => start.saturating_add(count.as_int()?),
        None => i64::MAX,
    };

    let selected = (1..)
        .zip(text.chars())
        .filter(|(position, _)| (start..end).contains(position));
    some_text_datum(selected.map(|(_, ch)| ch).collect::<String>())
}

fn generate_series(arguments: &[Datum], _: &ExecutionData<'_>) -> Option<Datum> {
    let start = arguments[0].as_int()?;
    let stop = arguments[1].as_int()?;
    let step = match arguments.get(2) {
        Some(step) => step.as_int()?,
        None => 1,
    };
    if step == 0 {
        return None;
    }

    let is_in_range = |number: &i64| {
        if step > 0 {
            *number <= stop
        } else {
            *number >= stop
        }
    };
    let numbers = std::iter::successors(Some(start), |number| number.checked_add(step));

    Some(Datum::Array(
        numbers.take_while(is_in_range).map(Datum::Int).collect(),
    ))
}

fn current_setting(arguments: &[Datum], data: &ExecutionData<'_>) -> Option<Datum> {
    let name = arguments[0].to_text().to_lowercase();
    data.settings.borrow().get(&name).map(Datum::text)
}

fn set_config(arguments: &[Datum], data: &ExecutionData<'_>) -> Result<Datum> {
    if arguments[2] != Datum::Bool(false) {
        return unsupported_error(
            "the third argument of set_config must be false; use SET LOCAL instead",
        );
    }

    let name = arguments[0].to_text().to_lowercase();
    let value = match &arguments[1] {
        Datum::Null => None,
        value => Some(value.to_text()),
    };
    data.settings.borrow_mut().set(&name, value.as_deref())?;

    Ok(current_setting(arguments, data).unwrap_or_default())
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
fn format_text(arguments: &[Datum]) -> Result<Datum> {
    let pattern = arguments[0].to_text();
    let mut values = arguments[1..].iter();
    let mut text = String::new();

    let mut chars = pattern.chars();
    while let Some(ch) = chars.next() {
        if ch != '%' {
            text.push(ch);
            continue;
        }

        match chars.next() {
            Some('%') => text.push('%'),
            Some(specifier @ ('s' | 'I')) => {
                let Some(value) = values.next().map(Datum::to_text) else {
                    return query_error("22023", "too few arguments for format()");
                };
                if specifier == 'I' {
                    text.push_str(&quote_ident(&value));
                } else {
                    text.push_str(&value);
                }
            }
            _ => {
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
    ("btrim", PgType::TEXT, |a, _| trim(a, TrimEnds::Both)),
    ("ltrim", PgType::TEXT, |a, _| trim(a, TrimEnds::Leading)),
    ("rtrim", PgType::TEXT, |a, _| trim(a, TrimEnds::Trailing)),
    ("replace", PgType::TEXT, |a, _| some_text_datum(a[0].to_text().replace(&a[1].to_text(), &a[2].to_text()))),
    ("substring", PgType::TEXT, substring),
    ("string_to_array", PgType(1009), |a, _| {
        let text = a[0].to_text();
        let delimiter = a[1].to_text();
        Some(Datum::Array(text.split(&delimiter).map(Datum::text).collect()))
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
        let mut compiled = Vec::new();
        for argument in arguments {
            match argument {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))
                | FunctionArg::Named {
                    arg: FunctionArgExpr::Expr(expr),
                    ..
                } => compiled.push(self.compile_expr(expr, scope)?),
                _ => return Ok(None),
            }
        }

        Ok(Some(compiled))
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
            return self.compile_window_call(&name, window, scope);
        }

        if name == "array"
            && let FunctionArguments::Subquery(query) = &function.args
        {
            return Ok(self.compile_query(query, Some(scope))?.into_array());
        }

        if AGGREGATES.contains(&name.as_str()) {
            // `compile_select_list` catches this error code and compiles the list again as grouped.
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

    /// Registers a window function with the current `SELECT`, and returns an expression that reads its value.
    fn compile_window_call(
        &mut self,
        name: &str,
        window: &sqlparser::ast::WindowSpec,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        if name != "row_number" {
            return unsupported_error(format!(
                "{name} is not supported as a window function; only row_number can be used \
                 with OVER"
            ));
        }

        let partition_by = self.compile_exprs(&window.partition_by, scope)?;
        let order_by = self.compile_order_by(&window.order_by, scope)?;

        let window_index = self.windows.len();
        self.windows.push(WindowSpec {
            partition_by,
            order_by,
        });

        Ok(CompiledExpr::new(PgType::INT8, move |env| {
            match env.window_values.get(window_index) {
                Some(row_number) => Ok(Datum::Int(*row_number)),
                None => query_error("42P20", "window functions are not allowed here"),
            }
        }))
    }

    /// Compiles the `ORDER BY` of a window or an aggregate.
    fn compile_order_by(
        &mut self,
        order_by: &[OrderByExpr],
        scope: &Scope<'_>,
    ) -> Result<Vec<SortKey>> {
        let mut keys = Vec::new();
        for key in order_by {
            keys.push(SortKey {
                expr: self.compile_expr(&key.expr, scope)?,
                order: SortOrder::of(key),
            });
        }

        Ok(keys)
    }

    /// Compiles a call of the aggregate `name`, with its `DISTINCT`, `ORDER BY` and `FILTER`.
    fn compile_aggregate(
        &mut self,
        name: &str,
        function: &Function,
        scope: &Scope<'_>,
    ) -> Result<CompiledExpr> {
        // Compile the aggregate's arguments in an ungrouped scope, because they are evaluated for each row of the
        // group.
        let row_scope = Scope::new(scope.columns, scope.outer);
        let arguments = self
            .compile_arguments_or_wildcard(&function.args, &row_scope)?
            .unwrap_or_default();

        let mut is_distinct = false;
        let mut order_by = Vec::new();
        if let FunctionArguments::List(list) = &function.args {
            is_distinct = matches!(list.duplicate_treatment, Some(DuplicateTreatment::Distinct));
            for clause in &list.clauses {
                if let FunctionArgumentClause::OrderBy(keys) = clause {
                    order_by = self.compile_order_by(keys, &row_scope)?;
                }
            }
        }

        let aggregate = Aggregate {
            name: name.to_owned(),
            input: arguments.first().cloned(),
            delimiter: arguments.get(1).cloned(),
            filter: self.compile_optional(function.filter.as_deref(), &row_scope)?,
            order_by,
            is_distinct,
        };
        Ok(CompiledExpr::new(aggregate.result_type(), move |env| {
            aggregate.evaluate(env)
        }))
    }
}

/// A compiled call of an aggregate function.
struct Aggregate {
    name: String,
    /// The first argument. `None` for `count(*)`.
    input: Option<CompiledExpr>,
    /// The second argument, which only `string_agg` uses.
    delimiter: Option<CompiledExpr>,
    filter: Option<CompiledExpr>,
    order_by: Vec<SortKey>,
    is_distinct: bool,
}

impl Aggregate {
    fn result_type(&self) -> PgType {
        let input_type = self.input.as_ref().map_or(PgType::INT4, |input| input.ty);

        match self.name.as_str() {
            "count" => PgType::INT8,
            "array_agg" => input_type.or_text().array_type(),
            "string_agg" => PgType::TEXT,
            "bool_and" => PgType::BOOL,
            _ => input_type,
        }
    }

    /// Computes the aggregate over the current group.
    fn evaluate(&self, env: &EvalContext<'_>) -> Result<Datum> {
        let values = self.sorted_inputs(env)?;
        let delimiter = match &self.delimiter {
            Some(delimiter) => delimiter.evaluate(env)?,
            None => Datum::Null,
        };
        compute_aggregate(&self.name, values, &delimiter)
    }

    /// Evaluates the input for each row of the group that passes the filter, and applies `DISTINCT` and `ORDER BY`.
    fn sorted_inputs(&self, env: &EvalContext<'_>) -> Result<Vec<Datum>> {
        // `count(*)` has no input, so it counts one NULL for each row.
        let keeps_nulls = self.name == "array_agg" || self.input.is_none();

        let mut keyed_values = Vec::new();
        for row in env.group.unwrap_or_default() {
            let row_env = env.with_row(row);
            if let Some(filter) = &self.filter
                && !filter.is_true(&row_env)?
            {
                continue;
            }

            let value = match &self.input {
                Some(input) => input.evaluate(&row_env)?,
                None => Datum::Null,
            };
            if value.is_null() && !keeps_nulls {
                continue;
            }

            env.data.budget.charge_rows(1, self.order_by.len())?;
            let keys = self.order_by.iter().map(|key| key.expr.evaluate(&row_env));
            keyed_values.push((keys.collect::<Result<Vec<Datum>>>()?, value));
        }

        // Deduplication sorts by value, so it must come before `ORDER BY`.
        if self.is_distinct {
            keyed_values.sort_by(|(_, left), (_, right)| cmp_nulls_last(left, right));
            keyed_values.dedup_by(|(_, left), (_, right)| left == right);
        }

        let orders: Vec<SortOrder> = self.order_by.iter().map(|key| key.order).collect();
        keyed_values.sort_by(|(left, _), (right, _)| compare_sort_keys(left, right, &orders));

        Ok(keyed_values.into_iter().map(|(_, value)| value).collect())
    }
}

/// Compiles a call to a non-aggregate function.
pub(super) fn compile_scalar_call(
    name: &str,
    arguments: Vec<CompiledExpr>,
) -> Result<CompiledExpr> {
    let required = required_arguments(name);
    if arguments.len() < required {
        return query_error(
            "42883",
            format!("function {name} takes at least {required} arguments"),
        );
    }

    match name {
        "coalesce" | "nullif" => Ok(compile_conditional(name, arguments)),
        "unnest" => compile_unnest(arguments),
        "generate_subscripts" => compile_generate_subscripts(arguments),
        "set_config" => Ok(CompiledExpr::new(PgType::TEXT, move |env| {
            set_config(&eval_arguments(&arguments, env)?, env.data)
        })),
        "json_build_object" => Ok(CompiledExpr::new(PgType::JSON, move |env| {
            Ok(json_build_object(&eval_arguments(&arguments, env)?))
        })),
        "format" => Ok(CompiledExpr::new(PgType::TEXT, move |env| {
            format_text(&eval_arguments(&arguments, env)?)
        })),
        _ => compile_listed_call(name, arguments),
    }
}

fn compile_unnest(arguments: Vec<CompiledExpr>) -> Result<CompiledExpr> {
    let Some(array) = arguments.into_iter().next() else {
        return query_error("42883", "unnest requires an array argument");
    };
    let array = if array.ty == PgType::UNKNOWN {
        array.cast(PgType::TEXT.array_type())
    } else {
        array
    };

    let element_type = array.ty.element_type().unwrap_or(PgType::TEXT);
    let eval_array = array.eval_fn;
    Ok(CompiledExpr::set_returning(element_type, move |env| {
        eval_array(env)
    }))
}

fn compile_generate_subscripts(arguments: Vec<CompiledExpr>) -> Result<CompiledExpr> {
    let Some(array) = arguments.into_iter().next() else {
        return query_error("42883", "generate_subscripts requires an array argument");
    };
    let first = array.ty.first_subscript();

    Ok(CompiledExpr::set_returning(PgType::INT4, move |env| {
        let value = array.evaluate(env)?;
        let count = as_array_items(&value).map_or(0, <[Datum]>::len) as i64;
        Ok(Datum::Array(
            (first..first + count).map(Datum::Int).collect(),
        ))
    }))
}

/// Formats alternating keys and values as a JSON object. A last key without a value gets `null`.
fn json_build_object(arguments: &[Datum]) -> Datum {
    let mut members = Vec::new();
    for pair in arguments.chunks(2) {
        let key = datum_to_json(&pair[0]);
        let value = datum_to_json(pair.get(1).unwrap_or(&Datum::Null));
        members.push(format!("{key} : {value}"));
    }

    Datum::text(format!("{{{}}}", members.join(", ")))
}

/// Compiles a call of a function in `SET_RETURNING_FUNCTIONS` or `SCALAR_FUNCTIONS`.
fn compile_listed_call(name: &str, arguments: Vec<CompiledExpr>) -> Result<CompiledExpr> {
    let Some(&(name, listed_type, implementation)) = find_function(name) else {
        return query_error("42883", format!("function {name} does not exist"));
    };
    let is_set = SET_RETURNING_FUNCTIONS
        .iter()
        .any(|(listed_name, ..)| *listed_name == name);

    // Some functions return the type of their first argument.
    let ty = match (name, arguments.first()) {
        ("array_remove", Some(first)) if first.ty != PgType::UNKNOWN => first.ty,
        _ => listed_type,
    };

    let eval_fn = move |env: &EvalContext<'_>| {
        let values = evaluate_all(&arguments, env)?;
        if values.iter().any(Datum::is_null) {
            return Ok(Datum::Null);
        }

        check_arguments(name, &values)?;
        check_size(result_bytes(name, &values))?;
        Ok(implementation(&values, env.data).unwrap_or_default())
    };
    Ok(CompiledExpr {
        is_set,
        ..CompiledExpr::new(ty, eval_fn)
    })
}

fn find_function(name: &str) -> Option<&'static FunctionDef> {
    let mut functions = SET_RETURNING_FUNCTIONS.iter().chain(SCALAR_FUNCTIONS);
    functions.find(|(listed_name, ..)| *listed_name == name)
}

/// Evaluates the arguments of a function that concatenates its arguments. Fails if their combined size exceeds the
/// limit for a single value.
fn eval_arguments(arguments: &[CompiledExpr], env: &EvalContext<'_>) -> Result<Vec<Datum>> {
    let values = evaluate_all(arguments, env)?;
    check_total(&values)?;

    Ok(values)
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
        _ if is_called_without_parens(name) => 0,
        _ if find_function(name).is_some() => 1,
        _ => 0,
    }
}

/// Rejects the argument values for which Postgres raises an error.
fn check_arguments(name: &str, arguments: &[Datum]) -> Result<()> {
    if name == "substring"
        && let Some(count) = arguments.get(2).and_then(Datum::as_int)
        && count < 0
    {
        return query_error("22011", "negative substring length not allowed");
    }

    Ok(())
}

/// Estimates the result size in bytes for the functions whose result can be much larger than their arguments.
fn result_bytes(name: &str, arguments: &[Datum]) -> usize {
    let text = |index: usize| arguments[index].to_text();
    let match_count = || text(0).matches(&text(1)).count();

    match name {
        "replace" => match_count().saturating_mul(text(2).len()),
        "string_to_array" => match_count() * size_of::<Datum>(),
        "parse_ident" => text(0).matches('.').count() * size_of::<Datum>(),
        "array_to_string" => {
            let item_count = as_array_items(&arguments[0]).map_or(0, <[Datum]>::len);
            item_count.saturating_mul(text(1).len())
        }
        "generate_series" => series_length(arguments).saturating_mul(size_of::<Datum>()),
        _ => 0,
    }
}

/// Estimates the number of values that `generate_series` returns.
fn series_length(arguments: &[Datum]) -> usize {
    let argument =
        |index: usize| i128::from(arguments.get(index).and_then(Datum::as_int).unwrap_or(1));
    let [start, stop, step] = [0, 1, 2].map(argument);

    let length = (stop - start).checked_div(step).unwrap_or(0).max(0);
    usize::try_from(length).unwrap_or(usize::MAX)
}

fn datum_to_json(value: &Datum) -> String {
    match value {
        Datum::Null => "null".to_owned(),
        Datum::Bool(value) => value.to_string(),
        Datum::Int(_) | Datum::Float(_) | Datum::Numeric(..) => value.to_text(),
        other => serde_json::Value::from(other.to_text()).to_string(),
    }
}

/// Compiles `nullif`, or else `coalesce`. All arguments are cast to the first known type among them.
fn compile_conditional(name: &str, arguments: Vec<CompiledExpr>) -> CompiledExpr {
    let ty = PgType::first_known(arguments.iter().map(|argument| argument.ty));
    let arguments: Vec<CompiledExpr> = arguments
        .into_iter()
        .map(|argument| argument.cast(ty))
        .collect();

    if name == "nullif" {
        return CompiledExpr::new(ty, move |env| {
            let values = evaluate_all(&arguments, env)?;
            let are_equal = values[0] == values[1];
            Ok(if are_equal {
                Datum::Null
            } else {
                values[0].clone()
            })
        });
    }

    CompiledExpr::new(ty, move |env| {
        let values = evaluate_all(&arguments, env)?;
        let first_non_null = values.into_iter().find(|value| !value.is_null());
        Ok(first_non_null.unwrap_or_default())
    })
}

/// Computes an aggregate from its input values.
fn compute_aggregate(name: &str, values: Vec<Datum>, delimiter: &Datum) -> Result<Datum> {
    if name == "string_agg" {
        check_total(&values)?;
        check_size(values.len().saturating_mul(delimiter.to_text().len()))?;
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
        // Without input, every aggregate other than `count` is NULL, as in Postgres.
        _ if values.is_empty() => Datum::Null,
        "array_agg" => Datum::Array(values.into()),
        "bool_and" => Datum::Bool(values.iter().all(|value| *value == Datum::Bool(true))),
        _ => {
            let texts: Vec<String> = values.iter().map(Datum::to_text).collect();
            Datum::text(texts.join(&delimiter.to_text()))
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
