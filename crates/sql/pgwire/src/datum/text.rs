//! Converts values to and from PostgreSQL's text format.

use super::numeric::format_decimal;
use super::time::{
    format_date, format_time, format_timestamp, read_date, read_time_and_zone, read_timestamp,
};
use super::value::Datum;
use crate::types::PgType;

impl Datum {
    /// Formats the value in Postgres text format.
    pub(crate) fn to_text(&self) -> String {
        match self {
            Datum::Null => String::new(),
            Datum::Text(text) | Datum::NamedOid(_, text) => text.to_string(),
            Datum::Bool(value) => if *value { "t" } else { "f" }.to_owned(),
            Datum::Int(number) => number.to_string(),
            Datum::Float(f64::INFINITY) => "Infinity".to_owned(),
            Datum::Float(f64::NEG_INFINITY) => "-Infinity".to_owned(),
            Datum::Float(number) => number.to_string(),
            Datum::Numeric(unscaled, scale) => format_decimal(*unscaled, *scale),
            Datum::Bytes(bytes) => {
                let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
                format!("\\x{hex}")
            }
            Datum::Date(days) => format_date(i64::from(*days)),
            Datum::Time(micros) => format_time(*micros),
            Datum::Timestamp(micros) => format!("{}+00", format_timestamp(*micros, ' ')),
            Datum::LocalTimestamp(micros) => format_timestamp(*micros, ' '),
            Datum::Interval(interval) => interval.to_text(),
            Datum::Array(items) => {
                let items: Vec<String> = items.iter().map(format_array_element).collect();
                format!("{{{}}}", items.join(","))
            }
            Datum::Record(fields) => {
                let fields: Vec<String> = fields.iter().map(|(_, value)| value.to_text()).collect();
                format!("({})", fields.join(","))
            }
        }
    }
}

/// Formats an `int2vector` or `oidvector`, which Postgres prints without the braces that arrays have.
pub(crate) fn format_vector(items: &[Datum]) -> String {
    let items: Vec<String> = items.iter().map(Datum::to_text).collect();
    items.join(" ")
}

fn format_array_element(item: &Datum) -> String {
    match item {
        Datum::Null => "NULL".to_owned(),
        Datum::Array(_) => item.to_text(),
        other => quote_array_element(&other.to_text()),
    }
}

/// Quotes an array element if necessary.
pub(super) fn quote_array_element(text: &str) -> String {
    let is_plain = !text.is_empty()
        && !text.eq_ignore_ascii_case("null")
        && !text.contains(|c: char| c.is_whitespace() || "{},\"\\".contains(c));
    if is_plain {
        text.to_owned()
    } else {
        format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
    }
}

/// Parses text as a value of the given type.
pub(crate) fn parse_datum(text: &str, ty: PgType) -> Option<Datum> {
    if let Some(element_type) = ty.element_type() {
        return parse_array(text, ty, element_type);
    }

    let trimmed = text.trim();
    Some(match ty {
        PgType::BOOL => match trimmed.to_lowercase().as_str() {
            "t" | "true" | "yes" | "on" | "1" => Datum::Bool(true),
            "f" | "false" | "no" | "off" | "0" => Datum::Bool(false),
            _ => return None,
        },
        PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::OID | PgType::XID => {
            Datum::Int(trimmed.parse().ok()?)
        }
        PgType::FLOAT4 | PgType::FLOAT8 => Datum::Float(trimmed.parse().ok()?),
        PgType::NUMERIC => Datum::parse_numeric(trimmed)
            .or_else(|| Datum::parse_numeric(&trimmed.parse::<f64>().ok()?.to_string()))?,
        PgType::DATE => Datum::Date(read_date(trimmed)?),
        PgType::TIMESTAMP | PgType::TIMESTAMPTZ => Datum::Timestamp(read_timestamp(trimmed)?),
        PgType::TIME => Datum::Time(read_time_and_zone(trimmed)?.micros),
        PgType::BYTEA => Datum::Bytes(parse_hex(trimmed.strip_prefix("\\x")?)?.into()),
        _ => Datum::text(text),
    })
}

fn parse_array(text: &str, ty: PgType, element_type: PgType) -> Option<Datum> {
    let item_texts = if ty.is_vector() {
        text.split_whitespace()
            .map(|item| Some(item.to_owned()))
            .collect()
    } else {
        array_items(text)?
    };

    let mut items = Vec::new();
    for item_text in item_texts {
        items.push(match item_text {
            Some(text) => parse_datum(&text, element_type)?,
            None => Datum::Null,
        });
    }

    Some(Datum::Array(items.into()))
}

fn parse_hex(hex: &str) -> Option<Vec<u8>> {
    let byte_at = |start: usize| u8::from_str_radix(hex.get(start..start + 2)?, 16).ok();
    (0..hex.len()).step_by(2).map(byte_at).collect()
}

/// Splits an array literal such as `{a,"b c",NULL}` into elements. Nested arrays are not parsed.
pub(super) fn array_items(text: &str) -> Option<Vec<Option<String>>> {
    let inner = text.trim().strip_prefix('{')?.strip_suffix('}')?;

    let mut items = Vec::new();
    let mut item = String::new();
    let mut is_in_quotes = false;
    let mut was_quoted = false;

    let mut chars = inner.chars();
    while let Some(ch) = chars.next() {
        match ch {
            '\\' => item.extend(chars.next()),
            '"' => {
                is_in_quotes = !is_in_quotes;
                was_quoted = true;
            }
            ',' if !is_in_quotes => {
                items.push(unless_null(item, was_quoted));
                item = String::new();
                was_quoted = false;
            }
            other => item.push(other),
        }
    }

    if !inner.is_empty() {
        items.push(unless_null(item, was_quoted));
    }
    Some(items)
}

/// Returns an array element, or `None` if it is the word `NULL` without quotes.
fn unless_null(item: String, was_quoted: bool) -> Option<String> {
    let is_null = !was_quoted && item.eq_ignore_ascii_case("null");
    if is_null { None } else { Some(item) }
}
