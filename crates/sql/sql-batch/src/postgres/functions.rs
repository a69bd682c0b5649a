//! The scalar functions. Only the listed functions exist, so none can have PostgreSQL's name and another behavior.

use super::datetime::{self, DAY_US, INTERVAL, TIMESTAMP, timestamptz};
use super::error::{UNDEFINED_FUNCTION, sql_error, unsupported};
use super::intervals;
use super::kernel::{Typed, call, integers, map_rows};
use super::numbers::{self, Arithmetic, MAX_DIGITS, Rounding, decimal_type};
use super::operators::{arithmetic, exactly};
use super::patterns::Template;
use super::strings::{self, text_literal};
use super::types::{Kind, TEXT, type_name, unify};
use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array, StringViewArray};
use datafusion::arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::functions::core::expr_fn::nullif;
use datafusion::functions::regex::regexp_match;
use datafusion::functions::unicode::substr;
use datafusion::functions_nested::expr_fn::array_element;
use datafusion::logical_expr::{Expr, ScalarUDF, lit, when};

/// DataFusion's functions that are used as they are. Some are extensions for arrays, maps and structs.
const UNCHANGED: &str = "array_append array_concat array_element array_prepend array_slice array_to_string \
                         cardinality current_date decode encode get_field make_array map map_extract map_keys \
                         map_values named_struct pi random string_to_array struct";

/// DataFusion's functions whose arguments or result need a conversion.
const ADAPTED: &str = "abs array_length ascii btrim character_length chr coalesce concat concat_ws greatest least left \
                       ltrim now nullif nvl octet_length regexp_like regexp_match regexp_replace replace reverse \
                       right rtrim split_part starts_with strpos substr translate";

/// The functions that are implemented here.
pub(super) const IMPLEMENTED: &str = "acos age asin atan atan2 cbrt ceil ceiling cos date date_bin date_part \
                                      date_trunc degrees exp extract floor initcap ln log log10 lower lpad make_date \
                                      mod numeric pow power radians repeat round rpad sign sin sqrt substring tan \
                                      timezone to_char to_date to_timestamp trunc upper";

/// The scale of decimals that are computed as floats, which have 15 significant digits.
const APPROXIMATE_SCALE: i32 = 16;

/// Returns whether DataFusion's function of this name is available to queries.
pub(super) fn is_allowed(name: &str) -> bool {
    UNCHANGED
        .split(' ')
        .chain(ADAPTED.split(' '))
        .any(|allowed| allowed == name)
}

/// Returns whether [`plan`] handles the calls of this function.
pub(super) fn is_planned(name: &str) -> bool {
    ADAPTED
        .split(' ')
        .chain(IMPLEMENTED.split(' '))
        .any(|planned| planned == name)
}

/// Plans a call of a function for which [`is_planned`] is true. Fails if it does not take these arguments.
pub(super) fn plan(function: &ScalarUDF, args: Vec<Expr>, schema: &DFSchema) -> Result<Expr> {
    let name = function.name();
    let args = args
        .into_iter()
        .map(|arg| Typed::of(arg, schema))
        .collect::<Result<Vec<_>>>()?;

    let planned = if is_allowed(name) {
        adapted(function, &args, schema)?
    } else if let Some(planned) = math(name, &args)? {
        Some(planned.expr)
    } else if let Some(planned) = date_and_time(name, &args)? {
        Some(planned.expr)
    } else {
        text(name, &args)?
    };

    planned.ok_or_else(|| {
        let types: Vec<String> = args.iter().map(|arg| type_name(&arg.ty)).collect();
        let message = format!(
            "function {name}({}) does not exist. Check the argument types.",
            types.join(", ")
        );
        sql_error(UNDEFINED_FUNCTION, message)
    })
}

/// Converts a float to the decimal that PostgreSQL would have computed from exact arguments.
pub(super) fn approximate(value: Typed) -> Result<Typed> {
    value.cast(&decimal_type(MAX_DIGITS, APPROXIMATE_SCALE))
}

fn exprs(values: Vec<Typed>) -> Vec<Expr> {
    values.into_iter().map(|value| value.expr).collect()
}

/// Applies implicit casts to the types of the parameters.
fn coerce_all(args: &[Typed], parameters: &[DataType]) -> Result<Vec<Typed>> {
    args.iter()
        .zip(parameters)
        .map(|(arg, ty)| arg.clone().coerce(ty))
        .collect()
}

/// Converts the arguments or the result of one of DataFusion's functions. Returns `None` if no signature matches.
fn adapted(function: &ScalarUDF, args: &[Typed], schema: &DFSchema) -> Result<Option<Expr>> {
    let planned = match (function.name(), args) {
        ("now", []) => Typed::of(function.call(Vec::new()), schema)?.expr,
        ("array_length", [_, _]) => {
            let length = Typed::of(function.call(exprs(args.to_vec())), schema)?
                .arrow_cast(&DataType::Int32);
            // PostgreSQL returns NULL for an empty array, where DataFusion returns 0.
            nullif(length.expr, lit(0_i32))
        }
        ("nullif", [left, right]) if left.kind() == Kind::Float || right.kind() == Kind::Float => {
            let operands = exactly(unify(args.to_vec())?)?;
            numbers::float_nullif(operands).expr
        }
        ("nullif", [_, _]) if has_intervals(args)? => intervals::nullif(unify(args.to_vec())?).expr,
        (name @ ("greatest" | "least"), _) if has_intervals(args)? => {
            intervals::extreme(name, unify(args.to_vec())?).expr
        }
        (name, _) => match convert_arguments(name, args)? {
            Some(converted) => function.call(exprs(converted)),
            None => return Ok(None),
        },
    };

    Ok(Some(planned))
}

fn has_intervals(args: &[Typed]) -> Result<bool> {
    intervals::any_compares_by_length(args.iter().map(|arg| &arg.ty))
}

/// Converts `args` to the parameter types of DataFusion's function `name`. Returns `None` if no signature matches.
fn convert_arguments(name: &str, args: &[Typed]) -> Result<Option<Vec<Typed>>> {
    use DataType::Int64;

    let converted = match (name, args) {
        ("array_length", [_]) => args.to_vec(),
        ("coalesce" | "greatest" | "least", [_, ..]) | ("nullif" | "nvl", [_, _]) => {
            unify(args.to_vec())?
        }
        ("abs", [value]) if value.kind().is_number() => args.to_vec(),
        ("concat" | "concat_ws", [_, ..]) => args
            .iter()
            .cloned()
            .map(output_text)
            .collect::<Result<Vec<_>>>()?,
        ("ascii" | "character_length" | "octet_length" | "reverse", [_])
        | ("btrim" | "ltrim" | "rtrim", [_] | [_, _])
        | ("starts_with" | "strpos", [_, _])
        | ("replace" | "translate", [_, _, _]) => coerce_all(args, &[TEXT, TEXT, TEXT])?,
        ("left" | "right", [_, _]) | ("substr", [_, _] | [_, _, _]) => {
            coerce_all(args, &[TEXT, Int64, Int64])?
        }
        ("split_part", [_, _, _]) => coerce_all(args, &[TEXT, TEXT, Int64])?,
        ("chr", [_]) => coerce_all(args, &[Int64])?,
        ("regexp_like" | "regexp_match", [value, pattern, flags @ ..]) => {
            let value = value.clone().coerce(&TEXT)?;
            let pattern = strings::regex(pattern.clone())?;
            regex_arguments(vec![value, pattern], flags)?
        }
        ("regexp_replace", [value, pattern, replacement, flags @ ..]) => {
            let pattern = strings::regex(pattern.clone())?;
            let replacement = strings::replacement(replacement.clone())?;
            let value = value.clone().coerce(&TEXT)?;
            regex_arguments(vec![value, pattern, replacement], flags)?
        }
        _ => return Ok(None),
    };

    Ok(Some(converted))
}

/// Appends the flags of a regular expression function. Only `g` and `i` mean the same in PostgreSQL and DataFusion.
fn regex_arguments(mut args: Vec<Typed>, flags: &[Typed]) -> Result<Vec<Typed>> {
    for flags in flags {
        match flags.as_str() {
            Some("") => {}
            Some(flags @ ("g" | "i" | "gi" | "ig")) => args.push(text_literal(flags)),
            _ => {
                return unsupported(
                    "this argument of a regular expression function",
                    "Use the flags 'g' and 'i'.",
                );
            }
        }
    }
    Ok(args)
}

/// Converts a value to text as `concat` does, which abbreviates booleans.
fn output_text(value: Typed) -> Result<Typed> {
    if value.kind() != Kind::Boolean {
        return value.cast(&TEXT);
    }
    let expr = when(value.expr.clone(), text_literal("t").expr)
        .when(!value.expr, text_literal("f").expr)
        .end()?;
    Ok(Typed { expr, ty: TEXT })
}

/// Plans a call of a string function. Returns `None` if no signature matches.
fn text(name: &str, args: &[Typed]) -> Result<Option<Expr>> {
    use DataType::Int64;

    Ok(Some(match (name, args) {
        // With a text as its second argument, `substring` extracts the match of a regular expression.
        ("substring", [value, pattern])
            if pattern.kind() == Kind::Text || pattern.ty == DataType::Utf8 =>
        {
            let arguments = vec![
                value.clone().coerce(&TEXT)?,
                strings::regex(pattern.clone())?,
            ];
            array_element(regexp_match().call(exprs(arguments)), lit(1_i64))
        }
        ("substring", [_, _] | [_, _, _]) => {
            substr().call(exprs(coerce_all(args, &[TEXT, Int64, Int64])?))
        }
        ("initcap" | "lower" | "upper", [value]) => {
            strings::change_case(name, value.clone().coerce(&TEXT)?).expr
        }
        ("repeat", [_, _]) => {
            let args = coerce_all(args, &[TEXT, Int64])?;
            call(name, args, TEXT, strings::repeat).expr
        }
        ("lpad" | "rpad", [_, _] | [_, _, _]) => {
            let mut args = coerce_all(args, &[TEXT, Int64, TEXT])?;
            args.resize(3, text_literal(" "));
            let side = if name == "lpad" {
                strings::Side::Left
            } else {
                strings::Side::Right
            };
            call(name, args, TEXT, move |args| strings::pad(args, side)).expr
        }
        _ => return Ok(None),
    }))
}

/// Plans a call of a mathematical function. Returns `None` if no signature matches.
fn math(name: &str, args: &[Typed]) -> Result<Option<Typed>> {
    let planned = match (name, args) {
        ("numeric", [value]) => value.clone().into_numeric()?,
        ("mod", [left, right]) => arithmetic(Arithmetic::Modulo, left.clone(), right.clone())?,
        ("round", [value, places]) => round(value, places, Rounding::Nearest)?,
        ("trunc", [value, places]) => round(value, places, Rounding::TowardZero)?,
        ("round" | "trunc" | "ceil" | "ceiling" | "floor", [value])
            if value.kind() == Kind::Numeric =>
        {
            let rounding = match name {
                "round" => Rounding::Nearest,
                "trunc" => Rounding::TowardZero,
                "floor" => Rounding::Down,
                _ => Rounding::Up,
            };
            numbers::round_decimal(value.clone(), 0, rounding)
        }
        _ => match float_implementation(name, args) {
            Some(function) => compute_with_floats(name, args, function)?,
            None => return Ok(None),
        },
    };

    Ok(Some(planned))
}

/// Returns the function `name` for floats. A function of one argument ignores its second parameter.
fn float_implementation(name: &str, args: &[Typed]) -> Option<fn(f64, f64) -> f64> {
    let function: fn(f64, f64) -> f64 = match (name, args) {
        // PostgreSQL rounds a float's tie to the even integer, unlike that of a `numeric`.
        ("round", [_]) => |x, _| x.round_ties_even(),
        ("trunc", [_]) => |x, _| x.trunc(),
        ("ceil" | "ceiling", [_]) => |x, _| x.ceil(),
        ("floor", [_]) => |x, _| x.floor(),
        ("sign", [_]) => |x, _| {
            // `signum` returns 1 or -1 for a zero and NaN for NaN. PostgreSQL returns 0 for both.
            if x == 0.0 || x.is_nan() {
                0.0
            } else {
                x.signum()
            }
        },
        ("sqrt", [_]) => |x, _| x.sqrt(),
        ("cbrt", [_]) => |x, _| x.cbrt(),
        ("exp", [_]) => |x, _| x.exp(),
        ("ln", [_]) => |x, _| x.ln(),
        ("log" | "log10", [_]) => |x, _| x.log10(),
        ("log", [_, _]) => |base, x| {
            if base > 0.0 {
                x.ln() / base.ln()
            } else {
                f64::NAN
            }
        },
        ("power" | "pow", [_, _]) => f64::powf,
        ("sin", [_]) => |x, _| x.sin(),
        ("cos", [_]) => |x, _| x.cos(),
        ("tan", [_]) => |x, _| x.tan(),
        ("asin", [_]) => |x, _| x.asin(),
        ("acos", [_]) => |x, _| x.acos(),
        ("atan", [_]) => |x, _| x.atan(),
        ("atan2", [_, _]) => f64::atan2,
        ("degrees", [_]) => |x, _| x.to_degrees(),
        ("radians", [_]) => |x, _| x.to_radians(),
        _ => return None,
    };

    Some(function)
}

/// Applies `function` to `args` as floats, and converts the result to a decimal where PostgreSQL returns one.
fn compute_with_floats(name: &str, args: &[Typed], function: fn(f64, f64) -> f64) -> Result<Typed> {
    let has_decimals = args.iter().map(Typed::kind).max() == Some(Kind::Numeric);

    // The name also selects the check for underflow, which does not apply to decimals.
    let label = if has_decimals {
        format!("numeric {name}")
    } else {
        name.to_owned()
    };
    let floats = coerce_all(args, &[DataType::Float64, DataType::Float64])?;
    let result = numbers::float_function(&label, floats, function);

    match name {
        "sign" if has_decimals => result.cast(&decimal_type(1, 0)),
        "log" if args.len() == 2 => approximate(result),
        "sqrt" | "exp" | "ln" | "log" | "log10" | "power" | "pow" if has_decimals => {
            approximate(result)
        }
        _ => Ok(result),
    }
}

/// Rounds to a number of places. PostgreSQL has no such function for floats; here they are rounded as decimals.
fn round(value: &Typed, places: &Typed, rounding: Rounding) -> Result<Typed> {
    let places = places.clone().coerce(&DataType::Int32)?;
    let Expr::Literal(ScalarValue::Int32(Some(places)), _) = places.expr else {
        return unsupported(
            "rounding to a variable number of places",
            "Use an integer literal.",
        );
    };
    let places = places.clamp(-MAX_DIGITS, MAX_DIGITS);

    match value.kind() {
        Kind::Float => {
            let decimal = approximate(value.clone())?;
            numbers::round_decimal(decimal, places, rounding).cast(&DataType::Float64)
        }
        Kind::Text => value.clone().coerce(&decimal_type(MAX_DIGITS, 0)),
        _ => {
            let decimal = value.clone().into_numeric()?;
            Ok(numbers::round_decimal(decimal, places, rounding))
        }
    }
}

/// Converts a date or an unknown value to `timestamptz`, the preferred type of its category.
fn timestamp(value: &Typed) -> Result<Typed> {
    if value.kind() == Kind::Timestamp {
        Ok(value.clone())
    } else {
        value.clone().coerce(&timestamptz())
    }
}

fn constant<'a>(function: &str, value: &'a Typed) -> Result<&'a str> {
    match value.as_str() {
        Some(text) => Ok(text),
        None => unsupported(
            &format!("a variable unit or template in {function}"),
            "Use a string literal.",
        ),
    }
}

/// Plans a call of a date or time function. Returns `None` if no signature matches.
fn date_and_time(name: &str, args: &[Typed]) -> Result<Option<Typed>> {
    let planned = match (name, args) {
        ("extract", [field, value]) => extract(constant(name, field)?, value)?,
        ("date_part", [field, value]) => {
            extract(constant(name, field)?, value)?.cast(&DataType::Float64)?
        }
        ("date_trunc", [unit, value]) => {
            datetime::truncate(constant(name, unit)?, timestamp(value)?)?
        }
        ("date", [value]) => value.clone().cast(&DataType::Date32)?,
        ("date_bin", [stride, value, origin]) => {
            let [value, origin] = exactly(unify(vec![value.clone(), origin.clone()])?)?;
            let stride = stride.clone().coerce(&INTERVAL)?;
            datetime::date_bin(stride, timestamp(&value)?, timestamp(&origin)?)
        }
        ("timezone", [zone, value]) => {
            datetime::at_time_zone(zone.clone().coerce(&TEXT)?, timestamp(value)?)
        }
        ("age", [end, start]) => {
            let bounds = vec![timestamp(end)?, timestamp(start)?];
            call(name, bounds, INTERVAL, datetime::age)
        }
        ("make_date", [_, _, _]) => {
            let parts = coerce_all(args, &[DataType::Int64, DataType::Int64, DataType::Int64])?;
            call(name, parts, DataType::Date32, make_date)
        }
        ("to_timestamp", [_]) => {
            let seconds = coerce_all(args, &[DataType::Float64])?;
            call(name, seconds, timestamptz(), seconds_to_timestamp)
        }
        ("to_timestamp", [_, template]) => parse_with_template(args, constant(name, template)?)?,
        ("to_date", [_, template]) => {
            parse_with_template(args, constant(name, template)?)?.cast(&DataType::Date32)?
        }
        ("to_char", [value, template]) if value.kind().has_date() => to_char(value, template)?,
        _ => return Ok(None),
    };

    Ok(Some(planned))
}

/// Computes `make_date(year, month, day)` in days since the Unix epoch.
fn make_date(args: &[ArrayRef]) -> Result<ArrayRef> {
    let years = integers(&args[0])?;
    let months = integers(&args[1])?;
    let days = integers(&args[2])?;

    map_rows::<Int64Array, i64>(args, |row| {
        let midnight_us = datetime::midnight(years.value(row), months.value(row), days.value(row))?;
        Ok(midnight_us / DAY_US)
    })
}

/// Computes `to_timestamp(seconds)` in microseconds.
fn seconds_to_timestamp(args: &[ArrayRef]) -> Result<ArrayRef> {
    /// A round bound below which the microseconds fit an `i64`.
    const MAX_SECONDS: f64 = 9e12;

    let seconds = args[0].as_primitive::<Float64Type>();
    map_rows::<Int64Array, i64>(args, |row| {
        let whole = seconds.value(row).trunc();
        let fraction = seconds.value(row).fract();
        if whole.abs() < MAX_SECONDS {
            Ok(whole as i64 * 1_000_000 + (fraction * 1e6).round() as i64)
        } else {
            Err(datetime::overflow())
        }
    })
}

fn to_char(value: &Typed, template: &Typed) -> Result<Typed> {
    let parsed = Template::parse(constant("to_char", template)?)?;
    let zone = if value.ty == TIMESTAMP { "" } else { "UTC" };
    let args = vec![timestamp(value)?, template.clone().coerce(&TEXT)?];

    Ok(call("to_char", args, TEXT, move |args| {
        let values = integers(&args[0])?;
        map_rows::<StringViewArray, String>(args, |row| parsed.format(values.value(row), zone))
    }))
}

fn extract(field: &str, value: &Typed) -> Result<Typed> {
    match value.kind() {
        Kind::Interval => datetime::extract_from_interval(field, value.clone()),
        Kind::Time => datetime::extract(field, value.clone()),
        Kind::Date => datetime::extract(field, timestamp(value)?)?.cast(&decimal_type(12, 0)),
        _ => datetime::extract(field, timestamp(value)?),
    }
}

fn parse_with_template(args: &[Typed], template: &str) -> Result<Typed> {
    let template = Template::parse(template)?;
    Ok(call(
        "to_timestamp",
        coerce_all(args, &[TEXT, TEXT])?,
        timestamptz(),
        move |args| {
            let texts = args[0].as_string_view();
            map_rows::<Int64Array, i64>(args, |row| template.read(texts.value(row)))
        },
    ))
}
