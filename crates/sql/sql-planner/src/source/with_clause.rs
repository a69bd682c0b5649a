//! The options in the `WITH` clause of a `CREATE` statement.

use crate::ast::WithOption;
use crate::error::{Result, error_at};
use crate::formats::{Format, KeyOrValue};
use crate::source::columns::DeclaredColumn;
use crate::time::DateTimePattern;
use crate::types::Type;
use std::collections::BTreeMap;
use std::time::Duration;

/// The option that stores [`super::Source::owns_topic`]. Only a stored declaration can have it.
pub(super) const OWNS_TOPIC: &str = "OWNS_TOPIC";

/// How windows are encoded in a topic's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyWindowType {
    /// Fixed-size time windows of the given duration. The serialized key ends with the window's start timestamp.
    Time(Duration),
    /// Session windows. The serialized key ends with the session's end timestamp followed by its start timestamp.
    Session,
}

/// The column that supplies the record timestamp.
#[derive(Clone, Debug)]
pub(crate) struct TimeColumn {
    pub(crate) name: String,
    pub(crate) pattern: Option<DateTimePattern>,
    /// The `TIMESTAMP_FORMAT` as written in the statement.
    pub(super) format: Option<String>,
}

/// The options of `WITH (..)` that describe a topic. `None` means that the statement leaves the option out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicSettings {
    /// The `PARTITIONS` option: the topic's partition count.
    pub partitions: Option<i32>,
    /// `REPLICAS`: the replication factor.
    pub replicas: Option<i16>,
    /// `RETENTION_MS`: the topic's `retention.ms`; -1 retains records forever.
    pub retention_ms: Option<i64>,
}

/// The options of `WITH (..)`.
#[derive(Debug, Default)]
pub(crate) struct WithClauseOptions {
    pub(super) entries: BTreeMap<String, (usize, String)>,
    pub(crate) pos: usize,
}

/// The option that only the stored declaration of a view has.
pub(super) const VIEW_COLUMNS_OPTION: &str = "VIEW_COLUMNS";

pub(super) const KNOWN_OPTIONS: [&str; 22] = [
    "KAFKA_TOPIC",
    "FORMAT",
    "KEY_FORMAT",
    "VALUE_FORMAT",
    "PARTITIONS",
    "REPLICAS",
    "TIMESTAMP",
    "TIMESTAMP_FORMAT",
    "WRAP_SINGLE_VALUE",
    "TRUNCATE_FRACTIONS",
    "ON_TYPE_MISMATCH",
    "KEY_DELIMITER",
    "VALUE_DELIMITER",
    "WINDOW_TYPE",
    "WINDOW_SIZE",
    "RETENTION_MS",
    "KEY_SCHEMA_ID",
    "VALUE_SCHEMA_ID",
    "KEY_SCHEMA_FULL_NAME",
    "VALUE_SCHEMA_FULL_NAME",
    "KEY_PROTOBUF_NULLABLE_REPRESENTATION",
    "VALUE_PROTOBUF_NULLABLE_REPRESENTATION",
];

impl WithClauseOptions {
    /// Collects the options of a `WITH` clause. Fails if one is unknown, is repeated, or conflicts with `FORMAT`.
    pub(crate) fn new(pos: usize, settings: &[WithOption]) -> Result<WithClauseOptions> {
        let mut entries = BTreeMap::new();
        for WithOption { name, value } in settings {
            if !KNOWN_OPTIONS.contains(&name.text.as_str()) {
                let near = crate::compile::suggest_name(&name.text, &KNOWN_OPTIONS);
                return error_at(name.position, format!("unknown option {}{near}", name.text));
            }
            if entries.contains_key(&name.text) {
                return error_at(name.position, format!("duplicate option {}", name.text));
            }

            entries.insert(name.text.clone(), (name.position, value.clone()));
        }

        for option in ["KEY_FORMAT", "VALUE_FORMAT"] {
            if entries.contains_key("FORMAT")
                && let Some((pos, _)) = entries.get(option)
            {
                let message = format!(
                    "FORMAT sets both the key and value formats; remove FORMAT or {option}"
                );
                return error_at(*pos, message);
            }
        }

        Ok(WithClauseOptions { entries, pos })
    }

    pub(crate) fn string_option(&self, name: &str) -> Option<&str> {
        self.entries.get(name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn position_of(&self, name: &str) -> usize {
        self.entries.get(name).map_or(self.pos, |(at, _)| *at)
    }

    pub(crate) fn int_option(&self, name: &str) -> Result<Option<i32>> {
        let Some((at, value)) = self.entries.get(name) else {
            return Ok(None);
        };
        match value.parse() {
            Ok(number) if number > 0 => Ok(Some(number)),
            _ => error_at(
                *at,
                format!("{name} must be a positive whole number, not {value}"),
            ),
        }
    }

    /// Parses the options that describe the topic. `RETENTION_MS` is rejected if `is_compacted` is true.
    pub(crate) fn topic_settings(&self, is_compacted: bool) -> Result<TopicSettings> {
        let replicas = self.parse_replicas()?;
        let retention_ms = self.parse_retention_ms(is_compacted)?;
        let partitions = self.int_option("PARTITIONS")?;

        Ok(TopicSettings {
            partitions,
            replicas,
            retention_ms,
        })
    }

    pub(super) fn parse_replicas(&self) -> Result<Option<i16>> {
        let Some(replicas) = self.int_option("REPLICAS")? else {
            return Ok(None);
        };

        let Ok(replicas) = i16::try_from(replicas) else {
            return error_at(
                self.position_of("REPLICAS"),
                format!("REPLICAS must be at most {}", i16::MAX),
            );
        };
        Ok(Some(replicas))
    }

    pub(super) fn parse_retention_ms(&self, is_compacted: bool) -> Result<Option<i64>> {
        let Some((at, value)) = self.entries.get("RETENTION_MS") else {
            return Ok(None);
        };
        if is_compacted {
            return error_at(
                *at,
                "RETENTION_MS does not apply to a table without windows: its topic is compacted",
            );
        }

        match value.parse::<i64>() {
            Ok(millis) if millis > 0 || millis == -1 => Ok(Some(millis)),
            _ => error_at(
                *at,
                format!("RETENTION_MS must be a positive number or -1, not {value}"),
            ),
        }
    }

    /// Returns the key or value format, or `None` if the statement specifies none.
    pub(crate) fn parse_format(&self, side: KeyOrValue) -> Result<Option<Format>> {
        let (format_option, delimiter) = match side {
            KeyOrValue::Key => ("KEY_FORMAT", "KEY_DELIMITER"),
            KeyOrValue::Value => ("VALUE_FORMAT", "VALUE_DELIMITER"),
        };
        let Some((at, name)) = self
            .entries
            .get(format_option)
            .or_else(|| self.entries.get("FORMAT"))
        else {
            return Ok(None);
        };

        let format = Format::from_name(*at, name)?;
        self.apply_delimiter(format, delimiter).map(Some)
    }

    /// Applies the delimiter from the `WITH` clause to `format`.
    pub(crate) fn apply_delimiter(&self, format: Format, option: &str) -> Result<Format> {
        let Some((at, value)) = self.entries.get(option) else {
            return Ok(format);
        };
        if !matches!(format, Format::Delimited(_)) {
            return error_at(
                *at,
                format!("format {} has no delimiter; remove {option}", format.name()),
            );
        }

        let mut chars = value.chars();
        let only_char = match (chars.next(), chars.next()) {
            (Some(ch), None) => Some(ch),
            _ => None,
        };

        match (value.to_uppercase().as_str(), only_char) {
            ("TAB", _) => Ok(Format::Delimited('\t')),
            ("SPACE", _) => Ok(Format::Delimited(' ')),
            (_, Some(ch)) if !ch.is_whitespace() => Ok(Format::Delimited(ch)),
            _ => error_at(
                *at,
                format!("{option} must be a single character, 'TAB' or 'SPACE'"),
            ),
        }
    }

    /// Parses the `WRAP_SINGLE_VALUE` option. Fails if the option is not valid for the format or the number of value
    /// columns.
    pub(crate) fn parse_wrap_single_value(
        &self,
        format: Format,
        columns: usize,
    ) -> Result<Option<bool>> {
        let Some((at, value)) = self.entries.get("WRAP_SINGLE_VALUE") else {
            return Ok(None);
        };
        if columns != 1 {
            return error_at(
                *at,
                "WRAP_SINGLE_VALUE requires exactly one value column; remove it",
            );
        }

        let Ok(is_wrapped) = value.to_lowercase().parse::<bool>() else {
            return error_at(*at, "WRAP_SINGLE_VALUE must be true or false");
        };

        let name = format.name();
        if !is_wrapped && format.always_wraps_single_value() {
            let message =
                format!("{name} always wraps values in a message; remove WRAP_SINGLE_VALUE");
            return error_at(*at, message);
        }
        if is_wrapped && !matches!(format, Format::Json | Format::SchemaBased(_)) {
            let message =
                format!("{name} does not support wrapped values; remove WRAP_SINGLE_VALUE");
            return error_at(*at, message);
        }

        Ok(Some(is_wrapped))
    }

    /// Parses `WINDOW_TYPE` and `WINDOW_SIZE`. Time windows require a size, and sessions must not have one.
    pub(super) fn parse_windowing(&self) -> Result<Option<KeyWindowType>> {
        let size = self.entries.get("WINDOW_SIZE");
        let Some((at, kind)) = self.entries.get("WINDOW_TYPE") else {
            return match size {
                Some((at, _)) => error_at(
                    *at,
                    "WINDOW_SIZE needs a WINDOW_TYPE: 'TUMBLING' or 'HOPPING'",
                ),
                None => Ok(None),
            };
        };

        match (kind.to_uppercase().as_str(), size) {
            ("SESSION", None) => Ok(Some(KeyWindowType::Session)),
            ("SESSION", Some((at, _))) => {
                error_at(*at, "session windows have no size; remove WINDOW_SIZE")
            }
            ("TUMBLING" | "HOPPING", Some((at, size))) => {
                let size = parse_window_size(*at, size)?;
                Ok(Some(KeyWindowType::Time(size)))
            }
            ("TUMBLING" | "HOPPING", None) => error_at(
                *at,
                "this window type requires a size, for example WINDOW_SIZE = '1 HOUR'",
            ),
            _ => error_at(
                *at,
                "WINDOW_TYPE must be 'TUMBLING', 'HOPPING' or 'SESSION'",
            ),
        }
    }

    /// Parses the timestamp options. The timestamp column must be one of `columns`.
    pub(crate) fn parse_time_column(
        &self,
        columns: &[DeclaredColumn],
    ) -> Result<Option<TimeColumn>> {
        let Some((at, name)) = self.entries.get("TIMESTAMP") else {
            return match self.entries.get("TIMESTAMP_FORMAT") {
                Some((at, _)) => error_at(
                    *at,
                    "TIMESTAMP_FORMAT requires the TIMESTAMP option, which names the column",
                ),
                None => Ok(None),
            };
        };

        let name = name.trim_matches('`');
        let Some(column) = columns
            .iter()
            .find(|column| column.name.eq_ignore_ascii_case(name))
        else {
            return error_at(
                *at,
                format!("invalid TIMESTAMP option: there is no column {name}"),
            );
        };

        let pattern = match self.entries.get("TIMESTAMP_FORMAT") {
            Some((at, pattern)) => match DateTimePattern::new(pattern) {
                Ok(pattern) => Some(pattern),
                Err(reason) => return error_at(*at, reason.to_string()),
            },
            None => None,
        };

        let has_valid_type = match column.data_type {
            Type::BigInt | Type::Timestamp => pattern.is_none(),
            Type::String => pattern.is_some(),
            _ => false,
        };
        if !has_valid_type {
            let requirement =
                "the timestamp column must be BIGINT, TIMESTAMP, or STRING with a TIMESTAMP_FORMAT";
            return error_at(
                *at,
                format!("{requirement}; {} is {}", column.name, column.data_type),
            );
        }

        Ok(Some(TimeColumn {
            name: column.name.clone(),
            pattern,
            format: self.string_option("TIMESTAMP_FORMAT").map(str::to_owned),
        }))
    }
}

pub(super) fn parse_window_size(at: usize, text: &str) -> Result<Duration> {
    let mut parser = crate::parser::Parser::new(text)?;
    let Ok(size) = parser.parse_duration() else {
        let message = format!("WINDOW_SIZE must be a duration such as '30 SECONDS', not '{text}'");
        return error_at(at, message);
    };

    Ok(size)
}
