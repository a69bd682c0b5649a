//! The type `interval`, and its formats.

use super::numeric::format_decimal;
use super::time::{MICROS_PER_MINUTE, format_time};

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
    pub(super) fn to_text(self) -> String {
        if self.is_iso_8601 {
            self.to_iso_8601_text()
        } else {
            self.to_postgres_text()
        }
    }

    /// Encodes the interval as its microseconds, days and months.
    pub(super) fn to_binary(self) -> Vec<u8> {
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
