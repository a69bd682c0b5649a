//! Sizes and durations with units, such as `10GiB` and `7d`, in options and in config values.
//!
//! Brokers accept only plain numbers, so units are converted before a request is sent. A number without a unit keeps
//! the meaning that Kafka gives it.

use crate::output::format_bytes;
use crate::time::parse_duration_millis;
use config::ConfigType;

const EXPECTED_DURATION: &str = "expected a duration such as 250ms, 90s, 15m, 1h30m or 7d";
const SIZE_UNITS: [(&[&str], u64); 9] = [
    (&["", "b"], 1),
    (&["k", "ki", "kib"], 1 << 10),
    (&["m", "mi", "mib"], 1 << 20),
    (&["g", "gi", "gib"], 1 << 30),
    (&["t", "ti", "tib"], 1 << 40),
    (&["kb"], 1_000),
    (&["mb"], 1_000_000),
    (&["gb"], 1_000_000_000),
    (&["tb"], 1_000_000_000_000),
];
const DURATION_UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];

/// The reason why text is not a valid size or duration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// The text does not have the form of a size.
    #[error("expected a size such as 4096, 512KiB, 100MB or 10GiB")]
    InvalidSize,
    /// The text does not have the form of a duration.
    #[error("{EXPECTED_DURATION}")]
    InvalidDuration,
    /// This duration was given instead of a size.
    #[error("{0} is a duration; expected a size such as 512KiB, 100MiB or 10GiB")]
    DurationForSize(String),
    /// This size was given instead of a duration.
    #[error("{0} is a size; {EXPECTED_DURATION}")]
    SizeForDuration(String),
    /// This size includes a fraction of a byte.
    #[error("{0} is not a whole number of bytes")]
    FractionalBytes(String),
    /// This size or duration does not fit in its type.
    #[error("{0} is too large")]
    TooLarge(String),
    /// A command's timeout is zero or too long.
    #[error("the timeout must be between 1ms and 366d")]
    TimeoutOutOfRange,
}

/// The reason why text is not a valid `NAME=VALUE` setting.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// This text has no `=`, or no name before it.
    #[error("expected NAME=VALUE, got `{0}`")]
    NotNameValue(String),
    /// The value is not a valid size or duration.
    #[error(transparent)]
    Unit(#[from] UnitError),
    /// The duration cannot be expressed in the config's unit.
    #[error("{name} must be a multiple of {}", format_duration(*.unit_ms))]
    NotMultipleOfUnit {
        /// The config's name.
        name: String,
        /// The config's unit.
        unit_ms: u64,
    },
    /// The config is a 32-bit integer, and the value does not fit.
    #[error("{text} is too large: {name} can be at most {}", i32::MAX)]
    ExceedsInt {
        /// The config's name.
        name: String,
        /// The value, with its unit.
        text: String,
    },
    /// The level in this `NAME=LEVEL` is not a number.
    #[error("the feature level in `{0}` is not a number")]
    InvalidFeatureLevel(String),
}

/// Parses a size such as `4096`, `16KiB` or `1.5GB` as bytes. `KB` is 1,000 bytes; `KiB` and `K` are 1,024.
///
/// # Errors
/// Fails if `text` is not a size, is not a whole number of bytes, or does not fit in `T`.
pub fn parse_size<T: TryFrom<u64>>(text: &str) -> Result<T, UnitError> {
    let text = text.trim();
    if parse_duration_millis(text).is_some() {
        return Err(UnitError::DurationForSize(text.to_owned()));
    }

    let unit_start = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = text.split_at(unit_start.unwrap_or(text.len()));
    let unit_bytes = bytes_per_unit(unit).ok_or(UnitError::InvalidSize)?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() || fraction.contains('.') {
        return Err(UnitError::InvalidSize);
    }

    let too_large = || UnitError::TooLarge(text.to_owned());
    // Compute in integers, so that the result is exact: 1.5 KB is 15 * 1,000 / 10.
    let digits = format!("{whole}{fraction}");
    let digits: u128 = digits.parse().map_err(|_| too_large())?;
    let scaled = digits.checked_mul(unit_bytes).ok_or_else(too_large)?;
    let decimal_places = u32::try_from(fraction.len()).map_err(|_| UnitError::InvalidSize)?;
    let divisor = 10_u128
        .checked_pow(decimal_places)
        .ok_or(UnitError::InvalidSize)?;
    if !scaled.is_multiple_of(divisor) {
        return Err(UnitError::FractionalBytes(text.to_owned()));
    }

    let bytes = u64::try_from(scaled / divisor).map_err(|_| too_large())?;
    T::try_from(bytes).map_err(|_| too_large())
}

fn bytes_per_unit(unit: &str) -> Option<u128> {
    let unit = unit.trim().to_ascii_lowercase();
    let (_, bytes) = SIZE_UNITS
        .iter()
        .find(|(names, _)| names.contains(&unit.as_str()))?;
    Some(u128::from(*bytes))
}

/// Parses a duration such as `250ms`, `90s`, `1h30m` or `7d` as milliseconds. A plain number is in milliseconds.
///
/// # Errors
/// Fails if `text` is not a duration or does not fit in `T`.
pub fn parse_millis<T: TryFrom<u64>>(text: &str) -> Result<T, UnitError> {
    let text = text.trim();

    let millis = match text.parse::<u64>() {
        Ok(millis) => Some(millis),
        Err(_) => parse_duration_millis(text).map(i64::unsigned_abs),
    };
    if let Some(millis) = millis {
        return T::try_from(millis).map_err(|_| UnitError::TooLarge(text.to_owned()));
    }

    // A number with a valid unit fails to parse only if it is too large.
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let has_number = unit.len() < text.len();
    let is_valid_unit = unit.is_empty() || parse_duration_millis(&format!("1{unit}")).is_some();
    if has_number && is_valid_unit {
        return Err(UnitError::TooLarge(text.to_owned()));
    }

    if parse_size::<u64>(text).is_ok() {
        return Err(UnitError::SizeForDuration(text.to_owned()));
    }
    Err(UnitError::InvalidDuration)
}

/// Formats milliseconds exactly, in the syntax of [`parse_millis`]: `7d`, `1h30m`.
#[must_use]
pub fn format_duration(millis: u64) -> String {
    if millis == 0 {
        return "0ms".to_owned();
    }

    let mut text = String::new();
    let mut remaining_ms = millis;
    for (unit, unit_ms) in DURATION_UNITS {
        if remaining_ms >= unit_ms {
            text.push_str(&format!("{}{unit}", remaining_ms / unit_ms));
            remaining_ms %= unit_ms;
        }
    }
    text
}

/// The dimension of a config's or quota's value.
#[derive(Clone, Copy)]
enum Dimension {
    /// A duration, in multiples of this many milliseconds.
    Duration(u64),
    Bytes,
    BytesPerSecond,
}

impl Dimension {
    /// Infers the dimension from Kafka's naming conventions, so that it also covers the configs of other brokers.
    fn of(name: &str) -> Option<Dimension> {
        let ends_with = |suffixes: &[&str]| suffixes.iter().any(|suffix| name.ends_with(suffix));
        match name.rsplit('.').next()? {
            "ms" => Some(Dimension::Duration(1)),
            "seconds" | "secs" => Some(Dimension::Duration(1_000)),
            "minutes" => Some(Dimension::Duration(60_000)),
            "hours" => Some(Dimension::Duration(3_600_000)),
            _ if ends_with(&["_byte_rate", ".throttled.rate", ".bytes.per.second"]) => {
                Some(Dimension::BytesPerSecond)
            }
            _ if ends_with(&[".bytes", ".buffer.size", ".receive.size"])
                || name.contains(".bytes.") =>
            {
                Some(Dimension::Bytes)
            }
            _ => None,
        }
    }
}

/// Converts the value of the config or quota `name` to the plain number that brokers expect: `7d` becomes `604800000`
/// for `retention.ms`. Returns values without a unit, and those of other configs, unchanged.
///
/// # Errors
/// Fails if the unit does not suit the config, or the number is too large for it.
pub fn convert_config_value(name: &str, value: &str) -> Result<String, SettingError> {
    let text = value.trim();
    let has_unit = text.starts_with(|c: char| c.is_ascii_digit()) && text.parse::<f64>().is_err();
    if !has_unit {
        return Ok(value.to_owned());
    }
    let Some(dimension) = Dimension::of(name) else {
        return Ok(value.to_owned());
    };

    let number: i64 = match dimension {
        Dimension::Bytes => parse_size(text)?,
        Dimension::BytesPerSecond => parse_size(text.strip_suffix("/s").unwrap_or(text))?,
        Dimension::Duration(unit_ms) => {
            let millis: u64 = parse_millis(text)?;
            if !millis.is_multiple_of(unit_ms) {
                return Err(SettingError::NotMultipleOfUnit {
                    name: name.to_owned(),
                    unit_ms,
                });
            }
            i64::try_from(millis / unit_ms).map_err(|_| UnitError::TooLarge(text.to_owned()))?
        }
    };

    if is_int_config(name) && number > i64::from(i32::MAX) {
        return Err(SettingError::ExceedsInt {
            name: name.to_owned(),
            text: text.to_owned(),
        });
    }
    Ok(number.to_string())
}

/// Returns whether `name` is a topic, group or broker config with a 32-bit value.
fn is_int_config(name: &str) -> bool {
    let row = config::topic_row(name)
        .or_else(|| config::group_row(name))
        .or_else(|| config::broker_config_def(name));
    row.is_some_and(|row| row.config_type == ConfigType::Int)
}

/// Parses `NAME=VALUE` for a config or quota, and applies [`convert_config_value`].
///
/// # Errors
/// Fails if `text` has another form, or the conversion fails.
pub fn parse_config(text: &str) -> Result<(String, String), SettingError> {
    let (name, value) = text.split_once('=').unwrap_or_default();
    let name = name.trim();
    if name.is_empty() {
        return Err(SettingError::NotNameValue(text.to_owned()));
    }

    Ok((name.to_owned(), convert_config_value(name, value)?))
}

/// Returns a config's value followed by its readable form, if it has one: `604800000 (7d)`.
#[must_use]
pub fn annotate_config_value(name: &str, value: &str) -> String {
    match readable_form(name, value) {
        Some(readable) => format!("{value} ({readable})"),
        None => value.to_owned(),
    }
}

/// Formats a config's value with a unit. Returns `None` if it is less than a second or a KiB.
fn readable_form(name: &str, value: &str) -> Option<String> {
    let number: u64 = value.parse().ok()?;
    // Kafka uses the largest value of a type to mean "no limit", which has no useful readable form.
    if number >= i64::MAX.unsigned_abs() {
        return None;
    }

    match Dimension::of(name)? {
        Dimension::Duration(unit_ms) => match number.checked_mul(unit_ms)? {
            ..1_000 => None,
            millis => Some(format_duration(millis)),
        },
        Dimension::Bytes | Dimension::BytesPerSecond if number < 1_024 => None,
        Dimension::Bytes => Some(format_bytes(number)),
        Dimension::BytesPerSecond => Some(format!("{}/s", format_bytes(number))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_values_are_converted_to_the_unit_of_the_config() {
        for (setting, number) in [
            ("retention.ms=7d", "604800000"),
            ("retention.ms=2w", "1209600000"),
            ("retention.ms=-1", "-1"),
            ("retention.ms=1500", "1500"),
            ("log.retention.hours=2d", "48"),
            ("retention.bytes=10GiB", "10737418240"),
            ("retention.bytes=1.5 gb", "1500000000"),
            ("segment.bytes=100M", "104857600"),
            ("producer_byte_rate=1MiB/s", "1048576"),
            ("producer_byte_rate=1e6", "1e6"),
            ("client.rack=7d", "7d"),
        ] {
            assert_eq!(
                parse_config(setting).map(|(_, value)| value).as_deref(),
                Ok(number),
                "{setting}"
            );
        }
    }

    #[test]
    fn wrong_units_and_overflows_are_rejected() {
        for (setting, reason) in [
            ("retention.ms=10GiB", "is a size"),
            ("retention.bytes=7d", "is a duration"),
            ("retention.bytes=10m", "is a duration"),
            ("retention.bytes=10XB", "expected a size"),
            ("retention.bytes=1.2.3GB", "expected a size"),
            ("retention.bytes=0.1KiB", "whole number"),
            ("retention.bytes=9000000TiB", "too large"),
            ("retention.ms=99999999999999999d", "too large"),
            ("retention.ms=1month", "expected a duration"),
            ("segment.bytes=2GiB", "at most 2147483647"),
            ("log.retention.hours=90m", "multiple of 1h"),
            ("=1", "NAME=VALUE"),
        ] {
            let result = parse_config(setting);
            assert!(
                result
                    .as_ref()
                    .is_err_and(|error| error.to_string().contains(reason)),
                "{setting}: {result:?}"
            );
        }
        assert!(parse_size::<u8>("1KiB").is_err() && parse_millis::<u8>("1s").is_err());
    }

    #[test]
    fn readable_form_is_shown_only_where_it_helps() {
        for (name, value, shown) in [
            ("retention.ms", "604800000", "604800000 (7d)"),
            ("segment.ms", "5400001", "5400001 (1h30m1ms)"),
            ("retention.bytes", "10737418240", "10737418240 (10.0 GiB)"),
            ("retention.bytes", "-1", "-1"),
            ("flush.ms", "9223372036854775807", "9223372036854775807"),
            ("flush.messages", "100000", "100000"),
        ] {
            assert_eq!(annotate_config_value(name, value), shown);
        }
    }
}
