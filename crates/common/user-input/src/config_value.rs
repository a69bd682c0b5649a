//! The values of configs and quotas.
//!
//! Brokers accept only plain numbers and exact spellings, so values are converted before a request is sent. A number
//! without a unit keeps the meaning that Kafka gives it.

use crate::units::{UnitError, format_duration, parse_millis, parse_size};
use config::{ConfigDef, ConfigType};

/// The reason why text is not a valid `NAME=VALUE` setting.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// This text has no `=`, or no name before it.
    #[error("expected NAME=VALUE, got `{0}`")]
    NotNameValue(String),
    /// The value is not a valid size or duration.
    #[error(transparent)]
    Unit(#[from] UnitError),
    /// The point in this number could separate thousands.
    #[error(
        "the point in {0} could separate thousands or decimals; write a whole number without separators"
    )]
    AmbiguousPoint(String),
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

/// The dimension of a config's or quota's value.
#[derive(Clone, Copy)]
pub enum Dimension {
    /// A duration, in multiples of this many milliseconds.
    Duration(u64),
    /// A size.
    Bytes,
    /// A rate.
    BytesPerSecond,
}

impl Dimension {
    /// Infers the dimension from Kafka's naming conventions, so that it also covers the configs of other brokers.
    #[must_use]
    pub fn of(name: &str) -> Option<Dimension> {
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

/// Converts the value of the config or quota `name` to the form that brokers expect: `7d` becomes `604800000` for
/// `retention.ms`, and `GZIP` becomes `gzip` for `compression.type`. Returns any other value unchanged.
///
/// # Errors
/// Fails if the unit does not suit the config, or the number is ambiguous or too large for it.
pub fn convert_config_value(name: &str, value: &str) -> Result<String, SettingError> {
    let Some(dimension) = Dimension::of(name) else {
        return Ok(spell_as_listed(name, value).unwrap_or_else(|| value.to_owned()));
    };

    let text = value.trim();
    if has_thousands_point(text) {
        return Err(SettingError::AmbiguousPoint(text.to_owned()));
    }

    let is_quantity = text.starts_with(|c: char| c.is_ascii_digit() || c == 'P');
    let has_unit = is_quantity && text.parse::<f64>().is_err();
    if !has_unit {
        return Ok(value.to_owned());
    }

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

    let is_int = config_def(name).is_some_and(|row| row.config_type == ConfigType::Int);
    if is_int && number > i64::from(i32::MAX) {
        return Err(SettingError::ExceedsInt {
            name: name.to_owned(),
            text: text.to_owned(),
        });
    }
    Ok(number.to_string())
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

/// Returns the definition of a topic, group or broker config.
fn config_def(name: &str) -> Option<&'static ConfigDef> {
    config::topic_row(name)
        .or_else(|| config::group_row(name))
        .or_else(|| config::broker_config_def(name))
}

/// Returns whether `text` starts with a number such as `604.800`, which is 604,800 in much of the world. A config that
/// is a thousand times too small can delete records.
fn has_thousands_point(text: &str) -> bool {
    let Some((whole, rest)) = text.split_once('.') else {
        return false;
    };

    let decimals = rest.bytes().take_while(u8::is_ascii_digit).count();
    decimals == 3 && matches!(whole.parse::<u16>(), Ok(1..=999))
}

/// Returns `value` in the spelling of the config's list of allowed values, if all of its items are on that list.
fn spell_as_listed(name: &str, value: &str) -> Option<String> {
    let rule = config_def(name)?.valid_values_rule;
    let allowed = rule.strip_prefix('[')?.strip_suffix(']')?;

    let spell = |item: &str| {
        allowed
            .split(", ")
            .find(|word| word.eq_ignore_ascii_case(item.trim()))
    };
    let items: Vec<&str> = value.split(',').map(spell).collect::<Option<_>>()?;
    Some(items.join(","))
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
            ("retention.ms=7D", "604800000"),
            ("retention.ms=P7D", "604800000"),
            ("retention.ms=0.125s", "125"),
            ("min.cleanable.dirty.ratio=1.000", "1.000"),
            ("compression.type=GZIP", "gzip"),
            ("compression.type=brotli", "brotli"),
            ("cleanup.policy=Compact, DELETE", "compact,delete"),
            ("message.timestamp.type=logappendtime", "LogAppendTime"),
            ("share.auto.offset.reset=EARLIEST", "earliest"),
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
            ("retention.ms=604,800s", "comma"),
            ("retention.ms=604,800,000", "comma"),
            ("retention.bytes=1,024MB", "comma"),
            ("retention.ms=604.800s", "thousands"),
            ("producer_byte_rate=50.000", "thousands"),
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
    }
}
