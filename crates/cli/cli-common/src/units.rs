//! Sizes and durations with units, such as `10GiB` and `7d`, in options and in config values.

use crate::output::format_bytes;
use user_input::config_value::Dimension;
pub use user_input::config_value::{SettingError, convert_config_value, parse_config};
pub use user_input::units::{UnitError, format_duration, parse_millis, parse_size};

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
