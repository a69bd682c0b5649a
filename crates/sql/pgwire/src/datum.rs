//! SQL values and their Postgres text and binary formats.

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
        let date = [
            (self.months / 12, "year", 'Y'),
            (self.months % 12, "mon", 'M'),
            (self.days, "day", 'D'),
        ];
        let date = date.into_iter().filter(|(count, ..)| *count != 0);
        let sign = if self.micros < 0 { "-" } else { "" };
        if self.is_iso_8601 {
            let date: String = date
                .map(|(count, _, unit)| format!("{count}{unit}"))
                .collect();
            let whole = [
                (self.micros / 3_600_000_000, 'H'),
                (self.micros / 60_000_000 % 60, 'M'),
            ];
            let mut time: String = whole
                .iter()
                .filter(|(count, _)| *count != 0)
                .map(|(count, unit)| format!("{count}{unit}"))
                .collect();
            let micros = self.micros % 60_000_000;
            if micros != 0 || date.is_empty() && time.is_empty() {
                let seconds = format_decimal(i128::from(micros), 6);
                time = format!(
                    "{time}{}S",
                    seconds.trim_end_matches('0').trim_end_matches('.')
                );
            }
            return format!("P{date}{}{time}", if time.is_empty() { "" } else { "T" });
        }
        // A positive part has an explicit sign if it follows a negative one.
        let (mut parts, mut follows_negative) = (Vec::new(), false);
        for (count, unit, _) in date {
            let (plus, plural) = (
                if follows_negative && count > 0 {
                    "+"
                } else {
                    ""
                },
                if count == 1 { "" } else { "s" },
            );
            parts.push(format!("{plus}{count} {unit}{plural}"));
            follows_negative = count < 0;
        }
        if self.micros != 0 || parts.is_empty() {
            let sign = if follows_negative && self.micros > 0 {
                "+"
            } else {
                sign
            };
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
/// Maximum number of digits after the decimal point.
pub(crate) const MAX_SCALE: u32 = 1000;

impl Datum {
    /// Creates a text value.
    pub fn text(text: impl Into<Arc<str>>) -> Datum {
        Datum::Text(text.into())
    }

    /// Parses a decimal number. Returns `None` if it is malformed or has too many digits.
    pub(crate) fn parse_numeric(text: &str) -> Option<Datum> {
        let (sign, digits) = text
            .strip_prefix('-')
            .map_or((1, text.trim_start_matches('+')), |digits| (-1, digits));
        let (int_part, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let all = format!("{int_part}{fraction}");
        let is_number = !all.is_empty()
            && fraction.len() <= MAX_SCALE as usize
            && all.bytes().all(|byte| byte.is_ascii_digit());
        is_number
            .then(|| all.parse::<i128>().ok())
            .flatten()
            .map(|all| Datum::Numeric(sign * all, fraction.len() as u32))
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
            (Datum::Date(days), Datum::Timestamp(at)) => {
                i64::from(*days).saturating_mul(MICROS_PER_DAY).cmp(at)
            }
            (Datum::Timestamp(at), Datum::Date(days)) => {
                at.cmp(&i64::from(*days).saturating_mul(MICROS_PER_DAY))
            }
            (Datum::Numeric(a, s), Datum::Numeric(b, t)) if s == t => a.cmp(b),
            (Datum::Array(a), Datum::Array(b)) => {
                let first = a
                    .iter()
                    .zip(b.iter())
                    .map(|(a, b)| cmp_nulls_last(a, b))
                    .find(|order| order.is_ne());
                first.unwrap_or_else(|| a.len().cmp(&b.len()))
            }
            (Datum::Record(a), Datum::Record(b)) => {
                let first = a
                    .iter()
                    .zip(b.iter())
                    .map(|((_, a), (_, b))| cmp_nulls_last(a, b))
                    .find(|order| order.is_ne());
                first.unwrap_or(Ordering::Equal)
            }
            _ => self.as_float()?.partial_cmp(&other.as_float()?)?,
        })
    }

    /// Casts the value to another type. Returns `None` if that type cannot represent it.
    pub(crate) fn cast(&self, to: PgType) -> Option<Datum> {
        if let (Some(item), Datum::Array(items)) = (to.element_type(), self) {
            return items
                .iter()
                .map(|one| one.cast(item))
                .collect::<Option<Vec<_>>>()
                .map(|all| Datum::Array(all.into()));
        }
        Some(match (self, to) {
            (Datum::Null, _) => Datum::Null,
            (Datum::Text(text), to) => return parse_datum(text, to),
            (value, to) if to.is_text() || to == PgType::JSON => Datum::text(value.to_text()),
            (Datum::NamedOid(number, _), to) if to.is_number() => Datum::Int(*number),
            (value, PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::OID | PgType::XID) => {
                match value {
                    Datum::Bool(value) => Datum::Int(i64::from(*value)),
                    other => Datum::Int(other.as_int()?),
                }
            }
            (value, PgType::FLOAT4 | PgType::FLOAT8) => Datum::Float(value.as_float()?),
            (Datum::Int(number), PgType::NUMERIC) => Datum::Numeric(i128::from(*number), 0),
            (Datum::Float(number), PgType::NUMERIC) => Datum::parse_numeric(&number.to_string())?,
            (Datum::Int(number), PgType::BOOL) => Datum::Bool(*number != 0),
            (Datum::Timestamp(at), PgType::DATE) => {
                Datum::Date(i32::try_from(at.div_euclid(MICROS_PER_DAY)).ok()?)
            }
            (Datum::Timestamp(at), PgType::TIME) => Datum::Time(at.rem_euclid(MICROS_PER_DAY)),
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
            Datum::Float(number) if number.is_infinite() => {
                format!("{}Infinity", if *number < 0.0 { "-" } else { "" })
            }
            Datum::Float(number) => number.to_string(),
            Datum::Numeric(unscaled, scale) => format_decimal(*unscaled, *scale),
            Datum::Bytes(bytes) => format!(
                "\\x{}",
                bytes
                    .iter()
                    .map(|byte| format!("{byte:02x}"))
                    .collect::<String>()
            ),
            Datum::Date(days) => format_date(i64::from(*days)),
            Datum::Time(micros) => format_time(*micros),
            Datum::Timestamp(micros) => {
                format!(
                    "{} {}+00",
                    format_date(micros.div_euclid(MICROS_PER_DAY)),
                    format_time(micros.rem_euclid(MICROS_PER_DAY))
                )
            }
            Datum::LocalTimestamp(micros) => Datum::Timestamp(*micros)
                .to_text()
                .trim_end_matches("+00")
                .to_owned(),
            Datum::Interval(interval) => interval.to_text(),
            Datum::Array(items) => {
                let item = |item: &Datum| match item {
                    Datum::Null => "NULL".to_owned(),
                    Datum::Array(_) => item.to_text(),
                    other => quote_array_element(&other.to_text()),
                };
                format!(
                    "{{{}}}",
                    items.iter().map(item).collect::<Vec<_>>().join(",")
                )
            }
            Datum::Record(fields) => {
                let fields: Vec<String> = fields.iter().map(|(_, value)| value.to_text()).collect();
                format!("({})", fields.join(","))
            }
        }
    }

    /// Encodes the value in the Postgres binary format of a type.
    pub(crate) fn to_binary(&self, ty: PgType) -> Vec<u8> {
        if let (Some(item), Datum::Array(items)) = (ty.element_type(), self) {
            return array_bytes(items, item);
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
            (
                Datum::Interval(Interval {
                    months,
                    days,
                    micros,
                    ..
                }),
                _,
            ) => [
                &micros.to_be_bytes()[..],
                &days.to_be_bytes(),
                &months.to_be_bytes(),
            ]
            .concat(),
            (Datum::Timestamp(micros) | Datum::LocalTimestamp(micros), _) => micros
                .saturating_sub(i64::from(POSTGRES_EPOCH_DAYS) * MICROS_PER_DAY)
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

fn format_decimal(unscaled: i128, scale: u32) -> String {
    let digits = format!(
        "{:0>width$}",
        unscaled.unsigned_abs(),
        width = scale as usize + 1
    );
    let (int_part, fraction) = digits.split_at(digits.len() - scale as usize);
    let dot = if fraction.is_empty() { "" } else { "." };
    format!(
        "{}{int_part}{dot}{fraction}",
        if unscaled < 0 { "-" } else { "" }
    )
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
    if let Some(item) = ty.element_type() {
        let items = if matches!(ty, PgType::INT2VECTOR | PgType::OIDVECTOR) {
            text.split_whitespace()
                .map(|item| Some(item.to_owned()))
                .collect()
        } else {
            array_items(text)?
        };
        let read =
            |one: Option<String>| one.map_or(Some(Datum::Null), |text| parse_datum(&text, item));
        return items
            .into_iter()
            .map(read)
            .collect::<Option<Vec<_>>>()
            .map(|items| Datum::Array(items.into()));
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
        PgType::TIME => Datum::Time(read_time(trimmed)?),
        PgType::BYTEA => {
            let hex = trimmed.strip_prefix("\\x")?;
            let byte = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
            Datum::Bytes(
                (0..hex.len())
                    .step_by(2)
                    .map(byte)
                    .collect::<Option<Vec<u8>>>()?
                    .into(),
            )
        }
        _ => Datum::text(text),
    })
}

/// Splits an array literal such as `{a,"b c",NULL}` into elements. Nested arrays are not parsed.
fn array_items(text: &str) -> Option<Vec<Option<String>>> {
    let inner = text.trim().strip_prefix('{')?.strip_suffix('}')?;
    let (mut items, mut item, mut is_quoted, mut was_quoted) =
        (Vec::new(), String::new(), false, false);
    let mut chars = inner.chars();
    let end = |item: &mut String, was_quoted: &mut bool| {
        let (text, quoted) = (std::mem::take(item), std::mem::take(was_quoted));
        if !quoted && text.eq_ignore_ascii_case("null") {
            None
        } else {
            Some(text)
        }
    };
    while let Some(ch) = chars.next() {
        match ch {
            '\\' => item.extend(chars.next()),
            '"' => {
                is_quoted = !is_quoted;
                was_quoted = true;
            }
            ',' if !is_quoted => items.push(end(&mut item, &mut was_quoted)),
            other => item.push(other),
        }
    }
    if !inner.is_empty() {
        items.push(end(&mut item, &mut was_quoted));
    }
    Some(items)
}

fn read_date(text: &str) -> Option<i32> {
    let mut parts = text.splitn(3, '-').map(|part| part.parse::<i64>().ok());
    let (year, month, day) = (parts.next()??, parts.next()??, parts.next()??);
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) || !(-4712..=9999).contains(&year) {
        return None;
    }
    // Convert the date to days since the Unix epoch, using Howard Hinnant's `days_from_civil` algorithm.
    let year = if month <= 2 { year - 1 } else { year };
    let (era, of_era) = (year.div_euclid(400), year.rem_euclid(400));
    let of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    i32::try_from(era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468).ok()
}

/// Parses a time such as `12:30:05.25` into microseconds.
fn read_time(text: &str) -> Option<i64> {
    let (clock, fraction) = text.split_once('.').unwrap_or((text, ""));
    let mut parts = clock
        .split(':')
        .map(|part| part.parse::<u16>().ok().map(i64::from));
    let (hours, minutes, seconds) = (
        parts.next()??,
        parts.next()??,
        parts.next().unwrap_or(Some(0))?,
    );
    let fraction: i64 = format!("{fraction:0<6}").get(..6)?.parse().ok()?;
    Some(((hours * 60 + minutes) * 60 + seconds) * 1_000_000 + fraction)
}

fn read_timestamp(text: &str) -> Option<i64> {
    let (day, clock) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
    let zone_at = clock.find(['Z', 'z', '+', '-']).unwrap_or(clock.len());
    let (clock, zone) = clock.split_at(zone_at);
    let minutes = match zone.trim_start_matches(['Z', 'z']) {
        "" => 0,
        zone => {
            let offset = zone.get(1..)?;
            let (hours, minutes) = offset.split_once(':').unwrap_or((offset, "0"));
            let minutes = i64::from(hours.parse::<u16>().ok()?) * 60
                + i64::from(minutes.parse::<u16>().ok()?);
            if zone.starts_with('-') {
                -minutes
            } else {
                minutes
            }
        }
    };
    Some(
        i64::from(read_date(day)?) * MICROS_PER_DAY + read_time(clock.trim())?
            - minutes * 60_000_000,
    )
}

/// Formats a Gregorian date, using Howard Hinnant's `civil_from_days`.
fn format_date(days: i64) -> String {
    let shifted = days + 719_468;
    let (era, day) = (shifted.div_euclid(146_097), shifted.rem_euclid(146_097));
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let (day, month) = (
        day - (153 * month + 2) / 5 + 1,
        if month < 10 { month + 3 } else { month - 9 },
    );
    format!(
        "{:04}-{month:02}-{day:02}",
        year + era * 400 + i64::from(month <= 2)
    )
}

fn format_time(micros: i64) -> String {
    let (seconds, rest) = (micros / 1_000_000, micros % 1_000_000);
    let clock = format!(
        "{:02}:{:02}:{:02}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    );
    if rest == 0 {
        clock
    } else {
        format!("{clock}.{rest:06}")
            .trim_end_matches('0')
            .to_owned()
    }
}

fn array_bytes(items: &[Datum], ty: PgType) -> Vec<u8> {
    let has_null = items.iter().any(Datum::is_null);
    let dimensions: i32 = if items.is_empty() { 0 } else { 1 };
    let mut bytes = [dimensions, i32::from(has_null), ty.0 as i32]
        .map(i32::to_be_bytes)
        .concat();
    if dimensions > 0 {
        bytes.extend([items.len() as i32, 1].map(i32::to_be_bytes).concat());
    }
    for item in items {
        if item.is_null() {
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
fn encode_numeric(digits: &str) -> Vec<u8> {
    let (is_negative, digits) = digits
        .strip_prefix('-')
        .map_or((false, digits), |digits| (true, digits));
    let (int_part, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let filled = format!(
        "{int_part:0>width$}{fraction}",
        width = int_part.len().next_multiple_of(4)
    );
    let filled = format!(
        "{filled:0<width$}",
        width = filled.len().next_multiple_of(4)
    );
    let mut groups: Vec<i16> = filled
        .as_bytes()
        .chunks(4)
        .map(|four| {
            four.iter()
                .fold(0, |n, digit| n * 10 + i16::from(digit.saturating_sub(b'0')))
        })
        .collect();
    let mut weight = int_part.len().div_ceil(4) as i16 - 1;
    while groups.first() == Some(&0) {
        groups.remove(0);
        weight -= 1;
    }
    while groups.last() == Some(&0) {
        groups.pop();
    }
    let sign = if is_negative && !groups.is_empty() {
        0x4000
    } else {
        0
    };
    let head = [
        groups.len() as i16,
        if groups.is_empty() { 0 } else { weight },
        sign,
        fraction.len() as i16,
    ];
    head.iter()
        .chain(&groups)
        .flat_map(|number| number.to_be_bytes())
        .collect()
}

/// Decodes a binary `numeric` to decimal text. Returns `None` if it is malformed or not finite.
fn decode_numeric(value: &[u8]) -> Option<String> {
    let words: Vec<i16> = value
        .chunks(2)
        .map(|two| two.try_into().map(i16::from_be_bytes).ok())
        .collect::<Option<_>>()?;
    let [count, weight, sign, scale, groups @ ..] = words.as_slice() else {
        return None;
    };
    let (weight, scale) = (i32::from(*weight), usize::try_from(*scale).ok()?);
    let is_valid = groups.len() == usize::try_from(*count).ok()?
        && groups.iter().all(|four| (0..10_000).contains(four));
    if !is_valid || ![0, 0x4000].contains(sign) {
        return None;
    }
    let four = |at: i32| {
        usize::try_from(at)
            .ok()
            .and_then(|at| groups.get(at))
            .copied()
            .unwrap_or(0)
    };
    let text = |positions: std::ops::RangeInclusive<i32>| {
        positions
            .map(|at| format!("{:04}", four(at)))
            .collect::<String>()
    };
    let int_part = text(0..=weight);
    let fraction = text(weight + 1..=weight + scale.div_ceil(4) as i32);
    let (sign, dot) = (
        if *sign == 0 { "" } else { "-" },
        if scale == 0 { "" } else { "." },
    );
    Some(format!(
        "{sign}{:0>1}{dot}{}",
        int_part.trim_start_matches('0'),
        &fraction[..scale]
    ))
}

/// Converts a parameter from binary format to text.
fn binary_to_text(value: &[u8], ty: PgType) -> Option<String> {
    let int = || match value.len() {
        2 => Some(i64::from(i16::from_be_bytes(value.try_into().ok()?))),
        4 if ty == PgType::OID => Some(i64::from(u32::from_be_bytes(value.try_into().ok()?))),
        4 => Some(i64::from(i32::from_be_bytes(value.try_into().ok()?))),
        8 => Some(i64::from_be_bytes(value.try_into().ok()?)),
        _ => None,
    };
    if let Some(item) = ty.element_type() {
        return binary_array_to_text(value, item);
    }
    Some(match ty {
        PgType::BOOL => if value == [0] { "f" } else { "t" }.to_owned(),
        PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::OID => int()?.to_string(),
        PgType::FLOAT4 => format!("{:e}", f32::from_be_bytes(value.try_into().ok()?)),
        PgType::FLOAT8 => format!("{:e}", f64::from_be_bytes(value.try_into().ok()?)),
        PgType::NUMERIC => decode_numeric(value)?,
        PgType::DATE => {
            format_date(i64::from(i32::try_from(int()?).ok()?) + i64::from(POSTGRES_EPOCH_DAYS))
        }
        PgType::TIMESTAMP | PgType::TIMESTAMPTZ => {
            let micros = int()?.checked_add(i64::from(POSTGRES_EPOCH_DAYS) * MICROS_PER_DAY)?;
            format!(
                "{}T{}",
                format_date(micros.div_euclid(MICROS_PER_DAY)),
                format_time(micros.rem_euclid(MICROS_PER_DAY))
            )
        }
        PgType::TIME => format_time(int().filter(|micros| (0..=MICROS_PER_DAY).contains(micros))?),
        PgType::INTERVAL if value.len() == 16 => {
            let word = |at: usize| value[at..at + 4].try_into().ok().map(i32::from_be_bytes);
            let micros = i64::from_be_bytes(value[..8].try_into().ok()?);
            format!(
                "{} months {} days {micros} microseconds",
                word(12)?,
                word(8)?
            )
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

fn binary_array_to_text(value: &[u8], item: PgType) -> Option<String> {
    let word = |at: usize| Some(i32::from_be_bytes(value.get(at..at + 4)?.try_into().ok()?));
    if word(0)? == 0 {
        return Some("{}".to_owned());
    }
    let (count, mut at, mut items) = (usize::try_from(word(12)?).ok()?, 20, Vec::new());
    // Limit the total size of the text, because a short binary `numeric` can expand to thousands of digits.
    let mut bytes_left = crate::MESSAGE_BYTES_MAX;
    for _ in 0..count {
        let length = word(at)?;
        at += 4;
        let Ok(length) = usize::try_from(length) else {
            items.push("NULL".to_owned());
            continue;
        };
        let text = quote_array_element(&binary_to_text(value.get(at..at + length)?, item)?);
        bytes_left = bytes_left.checked_sub(text.len())?;
        items.push(text);
        at += length;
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

fn text_to_literal(text: Option<&str>, ty: PgType, is_typed: bool) -> Option<String> {
    let cast = |literal: String| {
        if is_typed {
            format!("CAST({literal} AS {})", ty.name())
        } else {
            literal
        }
    };
    let is_data = |ty: &PgType| {
        needs_cast(*ty)
            || [PgType::BOOL, PgType::NUMERIC, PgType::TEXT, PgType::VARCHAR].contains(ty)
    };
    let Some(text) = text else {
        let has_type = needs_cast(ty) || ty == PgType::BOOL || ty == PgType::NUMERIC;
        return Some(if has_type {
            cast("NULL".to_owned())
        } else {
            "NULL".to_owned()
        });
    };
    if let Some(item) = ty.element_type().filter(is_data) {
        let items = array_items(text)?
            .into_iter()
            .map(|one| text_to_literal(one.as_deref(), item, is_typed));
        let items = items.collect::<Option<Vec<String>>>()?;
        let array = format!("ARRAY[{}]", items.join(", "));
        return Some(if items.is_empty() { cast(array) } else { array });
    }
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_number = digits.starts_with(|ch: char| ch.is_ascii_digit() || ch == '.')
        && text.parse::<f64>().is_ok();
    // Without the parentheses, a minus sign before the parameter would start a comment.
    let number = |text: &str| {
        if text.starts_with('-') {
            format!("({text})")
        } else {
            text.to_owned()
        }
    };
    // A value must not be mistaken for a reference to a session variable.
    let quoted = format!("'{}'", text.replace('\'', "''"));
    let quoted = if text.contains("${") {
        format!("({})", quoted.replace("${", "$' || '{"))
    } else {
        quoted
    };
    Some(match ty {
        PgType::BOOL => if parse_datum(text, ty)? == Datum::Bool(true) {
            "TRUE"
        } else {
            "FALSE"
        }
        .to_owned(),
        PgType::INT2 | PgType::INT4 | PgType::INT8 => {
            cast(number(&text.trim().parse::<i64>().ok()?.to_string()))
        }
        PgType::FLOAT4 | PgType::FLOAT8 if is_number && !is_typed => number(text),
        // A cast to `numeric` has a fixed scale, which would round the value.
        PgType::NUMERIC if is_number && (!is_typed || text.contains(['.', 'e', 'E'])) => {
            number(text)
        }
        PgType::NUMERIC if is_number => number(&format!("{text}.0")),
        PgType::BYTEA if is_typed => format!("X'{}'", &parse_datum(text, ty)?.to_text()[2..]),
        PgType::BYTEA => format!(
            "TO_BYTES('{}', 'hex')",
            &parse_datum(text, ty)?.to_text()[2..]
        ),
        _ if needs_cast(ty) => cast(quoted),
        _ => quoted,
    })
}

/// Returns the equivalent of `= ANY(array)`, or of `<> ALL(array)` if `is_negated`, for an array of unknown type in
/// text format. Its elements become untyped literals, which take the type of the value that they are compared with.
pub(crate) fn array_to_comparison(text: &str, is_negated: bool) -> Option<String> {
    let items = array_items(text)?
        .into_iter()
        .map(|item| text_to_literal(item.as_deref(), PgType::UNKNOWN, false));
    let items = items.collect::<Option<Vec<String>>>()?;
    let (empty, operator) = if is_negated {
        ("<> ALL(ARRAY[])", "NOT IN")
    } else {
        ("= ANY(ARRAY[])", "IN")
    };
    Some(if items.is_empty() {
        empty.to_owned()
    } else {
        format!(" {operator} ({})", items.join(", "))
    })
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
