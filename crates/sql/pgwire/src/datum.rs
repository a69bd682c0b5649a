//! SQL values and their Postgres text and binary formats.

use crate::messages::MESSAGE_BYTES_MAX;
use crate::types::PgType;
use std::cmp::Ordering;
use std::sync::Arc;

/// A value of any type.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Datum {
    /// SQL `NULL`.
    #[default]
    Null,
    /// True or false.
    Bool(bool),
    /// An integer of any of the integer types.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// A decimal, as its unscaled value and scale.
    Numeric(i128, u32),
    /// Text.
    Text(Arc<str>),
    /// Bytes.
    Bytes(Arc<[u8]>),
    /// Days since the Unix epoch.
    Date(i32),
    /// Microseconds since midnight.
    Time(i64),
    /// Microseconds since the Unix epoch.
    Timestamp(i64),
    /// A timestamp without time zone, in microseconds since 1970-01-01 00:00.
    LocalTimestamp(i64),
    /// An interval.
    Interval(Interval),
    /// An array.
    Array(Arc<[Datum]>),
    /// A record with named fields.
    Record(Arc<[(&'static str, Datum)]>),
    /// An object's OID and name.
    NamedOid(i64, Arc<str>),
}

/// A value of type `interval`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    /// The number of months.
    pub months: i32,
    /// The number of days.
    pub days: i32,
    /// The time part, in microseconds.
    pub micros: i64,
    /// Whether the text format is that of `intervalstyle = iso_8601` instead of `postgres`.
    pub is_iso_8601: bool,
}

impl Interval {
    fn to_text(self) -> String {
        if self.is_iso_8601 {
            self.to_iso_8601_text()
        } else {
            self.to_postgres_text()
        }
    }

    /// Encodes the interval as its microseconds, days and months.
    fn to_binary(self) -> Vec<u8> {
        [
            &self.micros.to_be_bytes()[..],
            &self.days.to_be_bytes(),
            &self.months.to_be_bytes(),
        ]
        .concat()
    }

    /// Formats the interval as in `P1Y2M3DT4H5M6.5S`. Parts that are zero are omitted, unless all are.
    fn to_iso_8601_text(self) -> String {
        let mut date = String::new();
        for (count, unit) in [
            (self.months / 12, 'Y'),
            (self.months % 12, 'M'),
            (self.days, 'D'),
        ] {
            if count != 0 {
                date += &format!("{count}{unit}");
            }
        }

        let mut time = String::new();
        let minutes = self.micros / MICROS_PER_MINUTE;
        for (count, unit) in [(minutes / 60, 'H'), (minutes % 60, 'M')] {
            if count != 0 {
                time += &format!("{count}{unit}");
            }
        }

        let micros = self.micros % MICROS_PER_MINUTE;
        if micros != 0 || (date.is_empty() && time.is_empty()) {
            let seconds = format_decimal(i128::from(micros), 6);
            time += seconds.trim_end_matches('0').trim_end_matches('.');
            time += "S";
        }

        if time.is_empty() {
            format!("P{date}")
        } else {
            format!("P{date}T{time}")
        }
    }

    /// Formats the interval as in `1 year 2 mons 3 days 04:05:06.5`. Parts that are zero are omitted, unless all are.
    fn to_postgres_text(self) -> String {
        let mut parts = Vec::new();
        // A positive part has an explicit sign if it follows a negative one.
        let mut positive_sign = "";

        for (count, unit) in [
            (self.months / 12, "year"),
            (self.months % 12, "mon"),
            (self.days, "day"),
        ] {
            if count == 0 {
                continue;
            }

            let sign = if count > 0 { positive_sign } else { "" };
            let plural = if count == 1 { "" } else { "s" };
            parts.push(format!("{sign}{count} {unit}{plural}"));
            positive_sign = if count < 0 { "+" } else { "" };
        }

        if self.micros != 0 || parts.is_empty() {
            let sign = if self.micros < 0 { "-" } else { positive_sign };
            parts.push(format!(
                "{sign}{}",
                format_time(self.micros.saturating_abs())
            ));
        }

        parts.join(" ")
    }
}

/// Days from the Unix epoch to the Postgres epoch, 2000-01-01.
const POSTGRES_EPOCH_DAYS: i32 = 10_957;
const MICROS_PER_DAY: i64 = 86_400_000_000;
const POSTGRES_EPOCH_MICROS: i64 = POSTGRES_EPOCH_DAYS as i64 * MICROS_PER_DAY;
const MICROS_PER_MINUTE: i64 = 60_000_000;
const MICROS_PER_SECOND: i64 = 1_000_000;
/// The Gregorian calendar repeats after an era of 400 years, which has this many days.
const DAYS_PER_ERA: i64 = 146_097;
/// Days from 0000-03-01, on which the first era starts, to the Unix epoch.
const ERA_START_TO_UNIX_EPOCH_DAYS: i64 = 719_468;
/// The values of the sign field in a binary `numeric`.
const NUMERIC_POSITIVE: i16 = 0;
const NUMERIC_NEGATIVE: i16 = 0x4000;
/// Maximum number of digits after the decimal point.
pub(crate) const MAX_SCALE: u32 = 1000;

impl Datum {
    /// Creates a text value.
    pub fn text(text: impl Into<Arc<str>>) -> Datum {
        Datum::Text(text.into())
    }

    /// Parses a decimal number. Returns `None` if it is malformed or has too many digits.
    pub(crate) fn parse_numeric(text: &str) -> Option<Datum> {
        let (sign, unsigned) = match text.strip_prefix('-') {
            Some(unsigned) => (-1, unsigned),
            None => (1, text.trim_start_matches('+')),
        };
        let (int_part, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));

        let digits = format!("{int_part}{fraction}");
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        if !is_number || fraction.len() > MAX_SCALE as usize {
            return None;
        }

        let unscaled: i128 = digits.parse().ok()?;
        Some(Datum::Numeric(sign * unscaled, fraction.len() as u32))
    }

    /// Returns the length in bytes of a text or binary value, and 0 for other values.
    pub(crate) fn byte_len(&self) -> usize {
        match self {
            Datum::Text(text) => text.len(),
            Datum::Bytes(bytes) => bytes.len(),
            _ => 0,
        }
    }

    /// Returns the value's memory usage in bytes. Data that is shared with other values is counted in full.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Datum>()
            + match self {
                Datum::Array(items) => items.iter().map(Datum::memory_bytes).sum(),
                Datum::Record(fields) => fields.iter().map(|(_, value)| value.memory_bytes()).sum(),
                other => other.byte_len(),
            }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Datum::Null)
    }

    pub(crate) fn as_int(&self) -> Option<i64> {
        match self {
            Datum::Int(number) | Datum::NamedOid(number, _) => Some(*number),
            Datum::Float(number) => Some(number.round() as i64),
            Datum::Numeric(unscaled, scale) => {
                i64::try_from(unscaled / 10_i128.checked_pow(*scale)?).ok()
            }
            Datum::Text(text) => text.trim().parse().ok(),
            _ => None,
        }
    }

    pub(crate) fn as_float(&self) -> Option<f64> {
        match self {
            Datum::Float(number) => Some(*number),
            Datum::Numeric(unscaled, scale) => Some(*unscaled as f64 / 10_f64.powi(*scale as i32)),
            other => other.as_int().map(|number| number as f64),
        }
    }

    /// Compares two values. Returns `None` if they are incomparable, for example if one is `NULL`.
    pub(crate) fn compare(&self, other: &Datum) -> Option<Ordering> {
        Some(match (self, other) {
            (Datum::Null, _) | (_, Datum::Null) => return None,
            (Datum::Int(a) | Datum::NamedOid(a, _), Datum::Int(b) | Datum::NamedOid(b, _)) => {
                a.cmp(b)
            }
            (Datum::Text(a), Datum::Text(b)) => a.cmp(b),
            (Datum::NamedOid(_, a), Datum::Text(b)) | (Datum::Text(a), Datum::NamedOid(_, b)) => {
                a.cmp(b)
            }
            (Datum::Bool(a), Datum::Bool(b)) => a.cmp(b),
            (Datum::Bytes(a), Datum::Bytes(b)) => a.cmp(b),
            (Datum::Date(a), Datum::Date(b)) => a.cmp(b),
            (Datum::Time(a), Datum::Time(b)) | (Datum::Timestamp(a), Datum::Timestamp(b)) => {
                a.cmp(b)
            }
            (Datum::Date(days), Datum::Timestamp(micros)) => {
                i64::from(*days).saturating_mul(MICROS_PER_DAY).cmp(micros)
            }
            (Datum::Timestamp(micros), Datum::Date(days)) => {
                micros.cmp(&i64::from(*days).saturating_mul(MICROS_PER_DAY))
            }
            (Datum::Numeric(a, a_scale), Datum::Numeric(b, b_scale)) if a_scale == b_scale => {
                a.cmp(b)
            }
            (Datum::Array(a), Datum::Array(b)) => {
                compare_common_prefix(a.iter(), b.iter()).then(a.len().cmp(&b.len()))
            }
            (Datum::Record(a), Datum::Record(b)) => compare_common_prefix(
                a.iter().map(|(_, value)| value),
                b.iter().map(|(_, value)| value),
            ),
            _ => self.as_float()?.partial_cmp(&other.as_float()?)?,
        })
    }

    /// Casts the value to another type. Returns `None` if that type cannot represent it.
    pub(crate) fn cast(&self, to: PgType) -> Option<Datum> {
        if let (Some(element_type), Datum::Array(items)) = (to.element_type(), self) {
            let items: Option<Vec<Datum>> =
                items.iter().map(|item| item.cast(element_type)).collect();
            return Some(Datum::Array(items?.into()));
        }

        Some(match (self, to) {
            (Datum::Null, _) => Datum::Null,
            (Datum::Text(text), to) => return parse_datum(text, to),
            (value, to) if to.is_text() || to == PgType::JSON => Datum::text(value.to_text()),
            (Datum::NamedOid(number, _), to) if to.is_number() => Datum::Int(*number),
            (
                Datum::Bool(value),
                PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::OID | PgType::XID,
            ) => Datum::Int(i64::from(*value)),
            (value, PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::OID | PgType::XID) => {
                Datum::Int(value.as_int()?)
            }
            (value, PgType::FLOAT4 | PgType::FLOAT8) => Datum::Float(value.as_float()?),
            (Datum::Int(number), PgType::NUMERIC) => Datum::Numeric(i128::from(*number), 0),
            (Datum::Float(number), PgType::NUMERIC) => Datum::parse_numeric(&number.to_string())?,
            (Datum::Int(number), PgType::BOOL) => Datum::Bool(*number != 0),
            (Datum::Timestamp(micros), PgType::DATE) => {
                Datum::Date(i32::try_from(micros.div_euclid(MICROS_PER_DAY)).ok()?)
            }
            (Datum::Timestamp(micros), PgType::TIME) => {
                Datum::Time(micros.rem_euclid(MICROS_PER_DAY))
            }
            (Datum::Date(days), PgType::TIMESTAMP | PgType::TIMESTAMPTZ) => {
                Datum::Timestamp(i64::from(*days).checked_mul(MICROS_PER_DAY)?)
            }
            (value, _) => value.clone(),
        })
    }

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

    /// Encodes the value in the Postgres binary format of a type.
    pub(crate) fn to_binary(&self, ty: PgType) -> Vec<u8> {
        if let (Some(element_type), Datum::Array(items)) = (ty.element_type(), self) {
            return array_bytes(items, element_type);
        }

        match (self, ty) {
            (value, PgType::INT2) => (value.as_int().unwrap_or(0) as i16).to_be_bytes().to_vec(),
            (value, PgType::INT8) => value.as_int().unwrap_or(0).to_be_bytes().to_vec(),
            (value, PgType::FLOAT8) => value.as_float().unwrap_or(0.0).to_be_bytes().to_vec(),
            (value, PgType::FLOAT4) => (value.as_float().unwrap_or(0.0) as f32)
                .to_be_bytes()
                .to_vec(),
            (Datum::Bool(value), _) => vec![u8::from(*value)],
            (
                Datum::Int(number) | Datum::NamedOid(number, _),
                PgType::INT4 | PgType::OID | PgType::XID,
            ) => (*number as u32).to_be_bytes().to_vec(),
            (Datum::NamedOid(number, _), ty) if ty.is_oid_alias() => {
                (*number as u32).to_be_bytes().to_vec()
            }
            (Datum::Bytes(bytes), _) => bytes.to_vec(),
            (Datum::Date(days), _) => days
                .saturating_sub(POSTGRES_EPOCH_DAYS)
                .to_be_bytes()
                .to_vec(),
            (Datum::Time(micros), _) => micros.to_be_bytes().to_vec(),
            (Datum::Interval(interval), _) => interval.to_binary(),
            (Datum::Timestamp(micros) | Datum::LocalTimestamp(micros), _) => micros
                .saturating_sub(POSTGRES_EPOCH_MICROS)
                .to_be_bytes()
                .to_vec(),
            (value, PgType::NUMERIC) => encode_numeric(&value.to_text()),
            (value, _) => value.to_text().into_bytes(),
        }
    }
}

/// Compares any two values, with `NULL` last.
pub(crate) fn cmp_nulls_last(a: &Datum, b: &Datum) -> Ordering {
    match (a.is_null(), b.is_null()) {
        (false, false) => a.compare(b).unwrap_or(Ordering::Equal),
        (a, b) => a.cmp(&b),
    }
}

/// Returns the order of the first pair of values that differ, or `Equal` if one sequence ends before that.
fn compare_common_prefix<'d>(
    left: impl Iterator<Item = &'d Datum>,
    right: impl Iterator<Item = &'d Datum>,
) -> Ordering {
    for (left, right) in left.zip(right) {
        let order = cmp_nulls_last(left, right);
        if order.is_ne() {
            return order;
        }
    }

    Ordering::Equal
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

fn format_decimal(unscaled: i128, scale: u32) -> String {
    let digits = format!(
        "{:0>width$}",
        unscaled.unsigned_abs(),
        width = scale as usize + 1
    );
    let (int_part, fraction) = digits.split_at(digits.len() - scale as usize);

    let sign = if unscaled < 0 { "-" } else { "" };
    let dot = if fraction.is_empty() { "" } else { "." };
    format!("{sign}{int_part}{dot}{fraction}")
}

/// Quotes an array element if necessary.
fn quote_array_element(text: &str) -> String {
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
fn array_items(text: &str) -> Option<Vec<Option<String>>> {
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

/// Parses a date such as `2024-02-29` into days since the Unix epoch.
fn read_date(text: &str) -> Option<i32> {
    let mut parts = text.splitn(3, '-');
    let year: i64 = parts.next()?.parse().ok()?;
    let month: i64 = parts.next()?.parse().ok()?;
    let day: i64 = parts.next()?.parse().ok()?;
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) || !(-4712..=9999).contains(&year) {
        return None;
    }

    // This is Howard Hinnant's `days_from_civil` algorithm. Its years start in March and end with the leap day.
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let year_of_era = year.rem_euclid(400);
    let months_since_march = (month + 9) % 12;
    let day_of_year = (153 * months_since_march + 2) / 5 + day - 1;
    let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;

    i32::try_from(era * DAYS_PER_ERA + day_of_era - ERA_START_TO_UNIX_EPOCH_DAYS).ok()
}

/// Parses a time such as `12:30:05.25` into microseconds.
fn read_time(text: &str) -> Option<i64> {
    let (clock, fraction) = text.split_once('.').unwrap_or((text, ""));

    let mut parts = clock.split(':');
    let hours = read_clock_field(parts.next()?)?;
    let minutes = read_clock_field(parts.next()?)?;
    let seconds = read_clock_field(parts.next().unwrap_or("0"))?;
    let micros: i64 = format!("{fraction:0<6}").get(..6)?.parse().ok()?;

    let has_trailing_text =
        parts.next().is_some() || !fraction.bytes().all(|byte| byte.is_ascii_digit());
    if has_trailing_text {
        return None;
    }

    Some(((hours * 60 + minutes) * 60 + seconds) * MICROS_PER_SECOND + micros)
}

fn read_clock_field(text: &str) -> Option<i64> {
    text.parse::<u16>().ok().map(i64::from)
}

/// Parses a date with an optional time and zone into microseconds since the Unix epoch.
fn read_timestamp(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
    let time = read_time_and_zone(time)?;
    let local_micros = i64::from(read_date(date)?) * MICROS_PER_DAY + time.micros;

    Some(local_micros - time.offset_minutes * MICROS_PER_MINUTE)
}

/// A local time of day, and its zone. The type `time` ignores the zone, as in PostgreSQL.
struct ZonedTime {
    micros: i64,
    /// Minutes east of UTC.
    offset_minutes: i64,
}

/// Parses a time with an optional zone, such as `12:30:05+02`.
fn read_time_and_zone(text: &str) -> Option<ZonedTime> {
    let zone_start = text.find(['Z', 'z', '+', '-']).unwrap_or(text.len());
    let (clock, zone) = text.split_at(zone_start);

    Some(ZonedTime {
        micros: read_time(clock.trim())?,
        offset_minutes: read_zone_offset_minutes(zone)?,
    })
}

/// Parses a zone such as `Z`, `+02` or `-03:30` into minutes east of UTC. An empty zone is UTC.
fn read_zone_offset_minutes(zone: &str) -> Option<i64> {
    if matches!(zone, "" | "Z" | "z") {
        return Some(0);
    }

    let offset = zone.strip_prefix(['+', '-'])?;
    let (hours, minutes) = offset.split_once(':').unwrap_or((offset, "0"));
    let minutes = read_clock_field(hours)? * 60 + read_clock_field(minutes)?;

    Some(if zone.starts_with('-') {
        -minutes
    } else {
        minutes
    })
}

/// Formats microseconds since the Unix epoch, with `separator` between the date and the time.
fn format_timestamp(micros: i64, separator: char) -> String {
    let date = format_date(micros.div_euclid(MICROS_PER_DAY));
    let time = format_time(micros.rem_euclid(MICROS_PER_DAY));

    format!("{date}{separator}{time}")
}

/// Formats a Gregorian date, using Howard Hinnant's `civil_from_days`.
fn format_date(days: i64) -> String {
    let days_since_first_era = days + ERA_START_TO_UNIX_EPOCH_DAYS;
    let era = days_since_first_era.div_euclid(DAYS_PER_ERA);
    let day_of_era = days_since_first_era.rem_euclid(DAYS_PER_ERA);

    // The algorithm's years start in March, so that they end with the leap day.
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let months_since_march = (5 * day_of_year + 2) / 153;

    let day = day_of_year - (153 * months_since_march + 2) / 5 + 1;
    let month = (months_since_march + 2) % 12 + 1;
    let march_year = era * 400 + year_of_era;
    let year = if month <= 2 {
        march_year + 1
    } else {
        march_year
    };

    format!("{year:04}-{month:02}-{day:02}")
}

fn format_time(micros: i64) -> String {
    let seconds = micros / MICROS_PER_SECOND;
    let fraction = micros % MICROS_PER_SECOND;
    let clock = format!(
        "{:02}:{:02}:{:02}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    );

    if fraction == 0 {
        clock
    } else {
        format!("{clock}.{fraction:06}")
            .trim_end_matches('0')
            .to_owned()
    }
}

/// Encodes a one-dimensional array whose elements have the type `ty`.
fn array_bytes(items: &[Datum], ty: PgType) -> Vec<u8> {
    const LOWER_BOUND: i32 = 1;

    let has_null = items.iter().any(Datum::is_null);
    let dimensions: i32 = if items.is_empty() { 0 } else { 1 };
    let mut bytes = [dimensions, i32::from(has_null), ty.0 as i32]
        .map(i32::to_be_bytes)
        .concat();
    if dimensions > 0 {
        bytes.extend(
            [items.len() as i32, LOWER_BOUND]
                .map(i32::to_be_bytes)
                .concat(),
        );
    }

    for item in items {
        if item.is_null() {
            // A length of -1 marks NULL.
            bytes.extend((-1_i32).to_be_bytes());
        } else {
            let item = item.to_binary(ty);
            bytes.extend((item.len() as i32).to_be_bytes());
            bytes.extend(item);
        }
    }

    bytes
}

/// Encodes a decimal as a binary `numeric`, in groups of four digits.
fn encode_numeric(text: &str) -> Vec<u8> {
    let is_negative = text.starts_with('-');
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (int_part, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let (groups, weight) = to_digit_groups(int_part, fraction);

    let is_zero = groups.is_empty();
    let weight = if is_zero { 0 } else { weight };
    let sign = if is_negative && !is_zero {
        NUMERIC_NEGATIVE
    } else {
        NUMERIC_POSITIVE
    };
    let header = [groups.len() as i16, weight, sign, fraction.len() as i16];

    header
        .iter()
        .chain(&groups)
        .flat_map(|word| word.to_be_bytes())
        .collect()
}

/// Splits the digits before and after a decimal point into groups of four, without leading or trailing zero groups.
/// Also returns the weight, which is the power of 10,000 of the first group.
fn to_digit_groups(int_part: &str, fraction: &str) -> (Vec<i16>, i16) {
    // Pad with zeros on both sides, so that the decimal point falls between two groups.
    let int_width = int_part.len().next_multiple_of(4);
    let fraction_width = fraction.len().next_multiple_of(4);
    let digits = format!("{int_part:0>int_width$}{fraction:0<fraction_width$}");
    let mut groups: Vec<i16> = digits.as_bytes().chunks(4).map(digit_group_value).collect();

    let mut weight = int_part.len().div_ceil(4) as i16 - 1;
    while groups.first() == Some(&0) {
        groups.remove(0);
        weight -= 1;
    }
    while groups.last() == Some(&0) {
        groups.pop();
    }

    (groups, weight)
}

fn digit_group_value(digits: &[u8]) -> i16 {
    digits.iter().fold(0, |value, digit| {
        value * 10 + i16::from(digit.saturating_sub(b'0'))
    })
}

/// Decodes a binary `numeric` to decimal text. Returns `None` if it is malformed or not finite.
fn decode_numeric(value: &[u8]) -> Option<String> {
    let words: Vec<i16> = value
        .chunks(2)
        .map(|pair| pair.try_into().map(i16::from_be_bytes).ok())
        .collect::<Option<_>>()?;
    let [count, weight, sign, scale, groups @ ..] = words.as_slice() else {
        return None;
    };

    let weight = i32::from(*weight);
    let scale = usize::try_from(*scale).ok()?;
    let sign = match *sign {
        NUMERIC_POSITIVE => "",
        NUMERIC_NEGATIVE => "-",
        _ => return None,
    };
    let is_valid = groups.len() == usize::try_from(*count).ok()?
        && groups.iter().all(|group| (0..10_000).contains(group));
    if !is_valid {
        return None;
    }

    // The group at index `weight` is the last one before the decimal point.
    let int_part = format_digit_groups(groups, 0..=weight);
    let int_part = int_part.trim_start_matches('0');
    let fraction = format_digit_groups(groups, weight + 1..=weight + scale.div_ceil(4) as i32);

    let dot = if scale == 0 { "" } else { "." };
    Some(format!("{sign}{int_part:0>1}{dot}{}", &fraction[..scale]))
}

/// Formats the groups at `indexes` with four digits each. A group outside `groups` is zero.
fn format_digit_groups(groups: &[i16], indexes: std::ops::RangeInclusive<i32>) -> String {
    let mut digits = String::new();
    for index in indexes {
        let group = usize::try_from(index)
            .ok()
            .and_then(|index| groups.get(index));
        digits += &format!("{:04}", group.unwrap_or(&0));
    }

    digits
}

/// Converts a parameter from binary format to text.
fn binary_to_text(value: &[u8], ty: PgType) -> Option<String> {
    if let Some(element_type) = ty.element_type() {
        return binary_array_to_text(value, element_type);
    }

    Some(match ty {
        PgType::BOOL => if value == [0] { "f" } else { "t" }.to_owned(),
        PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::OID => {
            read_binary_int(value, ty)?.to_string()
        }
        PgType::FLOAT4 => format!("{:e}", f32::from_be_bytes(value.try_into().ok()?)),
        PgType::FLOAT8 => format!("{:e}", f64::from_be_bytes(value.try_into().ok()?)),
        PgType::NUMERIC => decode_numeric(value)?,
        PgType::DATE => {
            let days = i32::try_from(read_binary_int(value, ty)?).ok()?;
            format_date(i64::from(days) + i64::from(POSTGRES_EPOCH_DAYS))
        }
        PgType::TIMESTAMP | PgType::TIMESTAMPTZ => {
            let micros = read_binary_int(value, ty)?.checked_add(POSTGRES_EPOCH_MICROS)?;
            format_timestamp(micros, 'T')
        }
        PgType::TIME => match read_binary_int(value, ty)? {
            micros @ 0..=MICROS_PER_DAY => format_time(micros),
            _ => return None,
        },
        PgType::INTERVAL if value.len() == 16 => {
            let micros = i64::from_be_bytes(value[..8].try_into().ok()?);
            let days = read_i32_at(value, 8)?;
            let months = read_i32_at(value, 12)?;
            format!("{months} months {days} days {micros} microseconds")
        }
        PgType::BYTEA => Datum::Bytes(value.into()).to_text(),
        PgType(0)
        | PgType::TEXT
        | PgType::VARCHAR
        | PgType::NAME
        | PgType::JSON
        | PgType::UNKNOWN
        | PgType::CHAR => std::str::from_utf8(value).ok()?.to_owned(),
        _ => return None,
    })
}

/// Reads a big-endian integer of 2, 4 or 8 bytes. Only a four-byte `oid` is unsigned.
fn read_binary_int(value: &[u8], ty: PgType) -> Option<i64> {
    match value.len() {
        2 => Some(i64::from(i16::from_be_bytes(value.try_into().ok()?))),
        4 if ty == PgType::OID => Some(i64::from(u32::from_be_bytes(value.try_into().ok()?))),
        4 => Some(i64::from(i32::from_be_bytes(value.try_into().ok()?))),
        8 => Some(i64::from_be_bytes(value.try_into().ok()?)),
        _ => None,
    }
}

fn read_i32_at(bytes: &[u8], offset: usize) -> Option<i32> {
    Some(i32::from_be_bytes(
        bytes.get(offset..offset + 4)?.try_into().ok()?,
    ))
}

/// Converts a one-dimensional array from binary format to text.
fn binary_array_to_text(value: &[u8], element_type: PgType) -> Option<String> {
    // The header has five fields of four bytes: dimensions, flags, element type, length and lower bound.
    const LENGTH_OFFSET: usize = 12;
    const HEADER_BYTES: usize = 20;

    let dimensions = read_i32_at(value, 0)?;
    if dimensions == 0 {
        return Some("{}".to_owned());
    }
    let count = usize::try_from(read_i32_at(value, LENGTH_OFFSET)?).ok()?;

    // Limit the total size of the text, because a short binary `numeric` can expand to thousands of digits.
    let mut bytes_left = MESSAGE_BYTES_MAX;
    let mut offset = HEADER_BYTES;
    let mut items = Vec::new();
    for _ in 0..count {
        let length = read_i32_at(value, offset)?;
        offset += 4;
        // A negative length marks NULL.
        let Ok(length) = usize::try_from(length) else {
            items.push("NULL".to_owned());
            continue;
        };

        let element = value.get(offset..offset + length)?;
        offset += length;

        let text = quote_array_element(&binary_to_text(element, element_type)?);
        bytes_left = bytes_left.checked_sub(text.len())?;
        items.push(text);
    }

    Some(format!("{{{}}}", items.join(",")))
}

/// Formats a parameter as a SQL expression. Returns `None` if the value is invalid or its binary format is unsupported.
///
/// With `is_typed`, the expression is cast to the parameter's type, so that the result columns of a query do not depend
/// on the value. Without it, the expression is a plain literal, as the dialect of continuous queries requires.
pub(crate) fn parameter_to_literal(
    value: Option<&[u8]>,
    ty: PgType,
    is_binary: bool,
    is_typed: bool,
) -> Option<String> {
    let text = match value {
        Some(value) if is_binary => Some(binary_to_text(value, ty)?),
        Some(value) => Some(std::str::from_utf8(value).ok()?.to_owned()),
        None => None,
    };
    text_to_literal(text.as_deref(), ty, is_typed)
}

/// Returns whether a parameter needs a cast to have the type `ty`.
fn needs_cast(ty: PgType) -> bool {
    use PgType as T;
    [
        T::INT2,
        T::INT4,
        T::INT8,
        T::FLOAT4,
        T::FLOAT8,
        T::DATE,
        T::TIME,
        T::TIMESTAMP,
        T::TIMESTAMPTZ,
        T::INTERVAL,
    ]
    .contains(&ty)
}

/// Formats a parameter in text format as a SQL expression. See [`parameter_to_literal`].
fn text_to_literal(text: Option<&str>, ty: PgType, is_typed: bool) -> Option<String> {
    let Some(text) = text else {
        let has_type = needs_cast(ty) || ty == PgType::BOOL || ty == PgType::NUMERIC;
        return Some(cast_if(is_typed && has_type, "NULL".to_owned(), ty));
    };

    if let Some(element_type) = ty.element_type()
        && has_array_constructor(element_type)
    {
        let items = array_item_literals(text, element_type, is_typed)?;
        let array = format!("ARRAY[{}]", items.join(", "));
        return Some(cast_if(is_typed && items.is_empty(), array, ty));
    }

    scalar_to_literal(text, ty, is_typed)
}

/// Returns whether an array parameter with these elements is written as `ARRAY[..]` instead of as a string.
fn has_array_constructor(element_type: PgType) -> bool {
    needs_cast(element_type)
        || matches!(
            element_type,
            PgType::BOOL | PgType::NUMERIC | PgType::TEXT | PgType::VARCHAR
        )
}

/// Formats each element of an array in text format as a SQL expression.
fn array_item_literals(text: &str, element_type: PgType, is_typed: bool) -> Option<Vec<String>> {
    let items = array_items(text)?;
    items
        .iter()
        .map(|item| text_to_literal(item.as_deref(), element_type, is_typed))
        .collect()
}

/// Formats a value that is not `NULL` as a single SQL literal. See [`parameter_to_literal`].
fn scalar_to_literal(text: &str, ty: PgType, is_typed: bool) -> Option<String> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_number = digits.starts_with(|ch: char| ch.is_ascii_digit() || ch == '.')
        && text.parse::<f64>().is_ok();

    Some(match ty {
        PgType::BOOL => match parse_datum(text, ty)? {
            Datum::Bool(true) => "TRUE".to_owned(),
            _ => "FALSE".to_owned(),
        },
        PgType::INT2 | PgType::INT4 | PgType::INT8 => {
            let number: i64 = text.trim().parse().ok()?;
            cast_if(is_typed, number_literal(&number.to_string()), ty)
        }
        PgType::FLOAT4 | PgType::FLOAT8 if is_number && !is_typed => number_literal(text),
        PgType::NUMERIC if is_number => numeric_literal(text, is_typed),
        PgType::BYTEA => {
            let bytes = parse_datum(text, ty)?.to_text();
            let hex = &bytes["\\x".len()..];
            if is_typed {
                format!("X'{hex}'")
            } else {
                format!("TO_BYTES('{hex}', 'hex')")
            }
        }
        _ => cast_if(is_typed && needs_cast(ty), string_literal(text), ty),
    })
}

/// Formats a `numeric` without a cast, because a cast has a fixed scale, which would round the value.
fn numeric_literal(text: &str, is_typed: bool) -> String {
    let is_whole = !text.contains(['.', 'e', 'E']);
    if is_typed && is_whole {
        // The added fraction keeps a whole number from being read as an integer.
        return number_literal(&format!("{text}.0"));
    }
    number_literal(text)
}

fn cast_if(condition: bool, literal: String, ty: PgType) -> String {
    if condition {
        format!("CAST({literal} AS {})", ty.name())
    } else {
        literal
    }
}

fn number_literal(text: &str) -> String {
    // Without the parentheses, a minus sign before the parameter would start a comment.
    if text.starts_with('-') {
        format!("({text})")
    } else {
        text.to_owned()
    }
}

fn string_literal(text: &str) -> String {
    let quoted = format!("'{}'", text.replace('\'', "''"));

    // A value must not be mistaken for a reference to a session variable.
    if text.contains("${") {
        format!("({})", quoted.replace("${", "$' || '{"))
    } else {
        quoted
    }
}

/// Returns the equivalent of `= ANY(array)`, or of `<> ALL(array)` if `is_negated`, for an array of unknown type in
/// text format. Its elements become untyped literals, which take the type of the value that they are compared with.
pub(crate) fn array_to_comparison(text: &str, is_negated: bool) -> Option<String> {
    let items = array_item_literals(text, PgType::UNKNOWN, false)?;

    if items.is_empty() {
        let comparison = if is_negated {
            "<> ALL(ARRAY[])"
        } else {
            "= ANY(ARRAY[])"
        };
        return Some(comparison.to_owned());
    }

    let operator = if is_negated { "NOT IN" } else { "IN" };
    Some(format!(" {operator} ({})", items.join(", ")))
}

/// Returns a placeholder of a type, for describing a statement's columns before its parameters are bound.
pub(crate) fn placeholder_literal(ty: PgType, is_typed: bool) -> Option<String> {
    let text = match ty {
        PgType::DATE | PgType::TIMESTAMP | PgType::TIMESTAMPTZ => "1970-01-01",
        PgType::TIME => "00:00:00",
        PgType::INTERVAL => "1 day",
        PgType::BYTEA => "\\x",
        ty if ty.element_type().is_some() => "{}",
        _ => "1",
    };
    text_to_literal(Some(text), ty, is_typed)
}

#[cfg(test)]
mod tests {
    use super::{
        Datum, Interval, decode_numeric, encode_numeric, format_date, format_time,
        parameter_to_literal, parse_datum,
    };
    use crate::types::PgType;

    #[test]
    fn text_and_binary_formats_round_trip() {
        assert_eq!(
            [0, 11_016, -1].map(format_date),
            ["1970-01-01", "2000-02-29", "1969-12-31"]
        );
        assert_eq!(format_time(3_600_050_000), "01:00:00.05");
        assert_eq!(
            encode_numeric("-12345.67"),
            [0, 3, 0, 1, 0x40, 0, 0, 2, 0, 1, 0x09, 0x29, 0x1a, 0x2c]
        );
        for text in ["-12345.67", "0.00", "0.00012", "10000", "7"] {
            assert_eq!(decode_numeric(&encode_numeric(text)).as_deref(), Some(text));
            assert_eq!(
                Datum::parse_numeric(text)
                    .expect("the number should parse")
                    .to_text(),
                text
            );
        }
        assert_eq!(
            [&[0, 0][..], &[0, 9, 0, 0, 0, 0, 0, 0]].map(decode_numeric),
            [None, None]
        );
        assert_eq!(encode_numeric("0.00"), [0, 0, 0, 0, 0, 0, 0, 2]);
        for (text, ty) in [
            ("2026-12-01 00:00:01.5+00", PgType::TIMESTAMPTZ),
            ("{1,NULL,3}", PgType::INT4.array_type()),
            ("{\"a b\",c,\"\"}", PgType::TEXT.array_type()),
            ("\\x00ff", PgType::BYTEA),
        ] {
            assert_eq!(
                parse_datum(text, ty)
                    .expect("the value should parse")
                    .to_text(),
                text
            );
        }
        assert_eq!(
            parse_datum("2026-12-01T02:00+02", PgType::TIMESTAMPTZ),
            parse_datum("2026-12-01", PgType::TIMESTAMPTZ)
        );
    }

    #[test]
    fn time_with_an_extra_part_is_invalid() {
        assert!(parse_datum("10:20:30.123456", PgType::TIME).is_some());
        for (text, ty) in [
            ("10:20:30:40", PgType::TIME),
            ("10:20:30.123456:40", PgType::TIME),
            ("2026-12-01 10:20:30:40", PgType::TIMESTAMP),
        ] {
            assert_eq!(parse_datum(text, ty), None, "{text}");
        }
    }

    #[test]
    fn only_a_zone_may_follow_a_time() {
        for suffix in ["abc", " abc", ".7", "Zzz", "Z!5"] {
            let time = format!("10:20:30.123456{suffix}");
            assert_eq!(parse_datum(&time, PgType::TIME), None, "{time}");
            assert_eq!(
                parse_datum(&format!("2026-12-01 {time}"), PgType::TIMESTAMP),
                None,
                "{time}"
            );
        }

        for text in ["00:00:01.500000+02", "00:00:01.5Z", "00:00:01.5 -03:30"] {
            assert_eq!(
                parse_datum(text, PgType::TIME),
                Some(Datum::Time(1_500_000)),
                "{text}"
            );
        }
    }

    #[test]
    fn bind_parameters_are_converted_to_escaped_sql_literals() {
        let text = |value: &str, ty| parameter_to_literal(Some(value.as_bytes()), ty, false, true);
        for (value, ty, expected) in [
            ("it's", PgType::TEXT, Some("'it''s'")),
            ("${x}", PgType::TEXT, Some("('$' || '{x}')")),
            ("-7", PgType::INT8, Some("CAST((-7) AS bigint)")),
            ("1; DROP", PgType::INT4, None),
            ("1--", PgType::NUMERIC, Some("'1--'")),
            ("10", PgType::NUMERIC, Some("10.0")),
            ("yes", PgType::BOOL, Some("TRUE")),
            (
                "{}",
                PgType::INT4.array_type(),
                Some("CAST(ARRAY[] AS integer[])"),
            ),
        ] {
            assert_eq!(text(value, ty).as_deref(), expected, "{value}");
        }
        let binary = |value: &[u8], ty| parameter_to_literal(Some(value), ty, true, false);
        assert_eq!(binary(&[0, 0, 0, 7], PgType::INT4).as_deref(), Some("7"));
        assert_eq!(
            parameter_to_literal(None, PgType(0), false, true).as_deref(),
            Some("NULL")
        );
        assert_eq!(binary(&[1], PgType(600)), None);
        assert_eq!(
            binary(&[0, 255], PgType::BYTEA).as_deref(),
            Some("TO_BYTES('00ff', 'hex')")
        );
        let array = [
            0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 23, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 4, 0, 0, 0, 9,
        ];
        assert_eq!(binary(&array, PgType(1007)).as_deref(), Some("ARRAY[9]"));
    }

    #[test]
    fn intervals_are_formatted_in_both_styles() {
        for (months, days, micros, postgres, iso) in [
            (0, 0, 0, "00:00:00", "PT0S"),
            (
                14,
                1,
                3_610_500_000,
                "1 year 2 mons 1 day 01:00:10.5",
                "P1Y2M1DT1H10.5S",
            ),
            (0, -1, 60_000_000, "-1 days +00:01:00", "P-1DT1M"),
            (0, 0, -10_000_000, "-00:00:10", "PT-10S"),
        ] {
            let texts = [false, true].map(|is_iso_8601| {
                Interval {
                    months,
                    days,
                    micros,
                    is_iso_8601,
                }
                .to_text()
            });
            assert_eq!(texts, [postgres, iso]);
        }
    }
}
