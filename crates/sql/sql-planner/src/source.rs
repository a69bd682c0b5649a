//! Streams and tables: topics with declared columns.

use crate::ast::{ColumnDefinition, CreateHeader, DeclaredColumnRole, WithOption};
use crate::compile::{Column, ColumnRole, UserDefinedTypes};
use crate::error::{Result, error_at};
use crate::formats::{Format, KeyOrValue, Registry, SerdeLayout};
use crate::time::DateTimePattern;
use crate::types::{Type, quote_identifier};
use crate::view_column::ViewColumn;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

mod assertion;
mod mismatch_options;
mod schema_inference;

pub(crate) use schema_inference::SchemaSubject;

/// Names of the pseudo columns that the engine provides.
pub(crate) const PSEUDO_COLUMNS: [&str; 5] = [
    "ROWTIME",
    "ROWPARTITION",
    "ROWOFFSET",
    "WINDOWSTART",
    "WINDOWEND",
];

/// The option that stores [`Source::owns_topic`]. Only a stored declaration can have it.
const OWNS_TOPIC: &str = "OWNS_TOPIC";

/// How windows are encoded in a topic's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyWindowType {
    /// Fixed-size time windows of the given duration. The serialized key ends with the window's start timestamp.
    Time(Duration),
    /// Session windows. The serialized key ends with the session's end timestamp followed by its start timestamp.
    Session,
}

/// A declared column.
#[derive(Clone, Debug)]
pub(crate) struct DeclaredColumn {
    pub(crate) name: String,
    pub(crate) data_type: Type,
    pub(crate) role: DeclaredColumnRole,
}

/// The column that supplies the record timestamp.
#[derive(Clone, Debug)]
pub(crate) struct TimeColumn {
    pub(crate) name: String,
    pub(crate) pattern: Option<DateTimePattern>,
    /// The `TIMESTAMP_FORMAT` as written in the statement.
    format: Option<String>,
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

/// A stream or a table.
#[derive(Clone, Debug)]
pub struct Source {
    /// The name of the stream or table.
    pub name: String,
    /// Whether this is a table, which keeps only the latest row of each key, rather than a stream.
    pub is_table: bool,
    /// The underlying Kafka topic.
    pub topic: String,
    /// The settings used to create the topic. If the topic already exists, it must have these settings.
    pub topic_settings: TopicSettings,
    /// Whether this was declared with `CREATE SOURCE`, so that SQL statements cannot write to it.
    pub is_read_only: bool,
    /// Whether this was created with `CREATE MATERIALIZED VIEW`.
    pub is_view: bool,
    /// Whether this is a materialized view whose topic was named after it, so that dropping it deletes the topic.
    pub owns_topic: bool,
    pub(crate) view_columns: Option<Vec<ViewColumn>>,
    pub(crate) columns: Vec<DeclaredColumn>,
    pub(crate) key: SerdeLayout,
    pub(crate) value: SerdeLayout,
    pub(crate) window: Option<KeyWindowType>,
    pub(crate) time: Option<TimeColumn>,
}

impl Source {
    /// Formats the columns as a comma-separated list of definitions, such as `` `NAME` TYPE KEY ``.
    #[must_use]
    pub fn format_columns(&self) -> String {
        let mut text = String::new();
        for DeclaredColumn {
            name,
            data_type,
            role,
        } in &self.columns
        {
            let role = match role {
                DeclaredColumnRole::Key | DeclaredColumnRole::PrimaryKey => " KEY".to_owned(),
                DeclaredColumnRole::Headers => " HEADERS".to_owned(),
                DeclaredColumnRole::Header(header) => format!(" HEADER('{header}')"),
                DeclaredColumnRole::Value => String::new(),
            };
            let comma = if text.is_empty() { "" } else { ", " };
            write!(text, "{comma}`{name}` {data_type}{role}")
                .expect("writing to a String should not fail");
        }
        text
    }

    /// Returns the name and type of each column, and whether it is part of the key.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &Type, bool)> {
        let is_key = |role: &DeclaredColumnRole| {
            matches!(
                role,
                DeclaredColumnRole::Key | DeclaredColumnRole::PrimaryKey
            )
        };
        self.columns.iter().map(move |column| {
            (
                column.name.as_str(),
                &column.data_type,
                is_key(&column.role),
            )
        })
    }

    /// Returns whether any column is read from record headers.
    #[must_use]
    pub fn has_headers(&self) -> bool {
        self.columns.iter().any(|column| {
            matches!(
                column.role,
                DeclaredColumnRole::Headers | DeclaredColumnRole::Header(_)
            )
        })
    }

    /// Returns the names of the key format and the value format.
    #[must_use]
    pub fn format_names(&self) -> (&'static str, &'static str) {
        (self.key.format.name(), self.value.format.name())
    }

    /// Returns a `CREATE` statement that recreates this stream or table. The statement has the same effect regardless
    /// of the session's settings.
    #[must_use]
    pub fn to_create_statement(&self) -> String {
        let column = |DeclaredColumn {
                          name,
                          data_type,
                          role,
                      }: &DeclaredColumn| {
            let role = match role {
                DeclaredColumnRole::Key | DeclaredColumnRole::PrimaryKey if self.is_table => {
                    " PRIMARY KEY".to_owned()
                }
                DeclaredColumnRole::Key | DeclaredColumnRole::PrimaryKey => " KEY".to_owned(),
                DeclaredColumnRole::Headers => " HEADERS".to_owned(),
                DeclaredColumnRole::Header(header) => {
                    format!(" HEADER('{}')", header.replace('\'', "''"))
                }
                DeclaredColumnRole::Value => String::new(),
            };
            format!("{} {data_type}{role}", quote_identifier(name))
        };
        let columns: Vec<String> = self.columns.iter().map(column).collect();
        let options: Vec<String> = self
            .options()
            .map(|(name, value)| format!("{name} = '{}'", value.replace('\'', "''")))
            .collect();
        let (source, kind) = (
            if self.is_read_only { "SOURCE " } else { "" },
            if self.is_table { "TABLE" } else { "STREAM" },
        );
        let view = if self.is_view { "MATERIALIZED " } else { "" };
        format!(
            "CREATE {source}{view}{kind} {} ({}) WITH ({})",
            quote_identifier(&self.name),
            columns.join(", "),
            options.join(", ")
        )
    }

    /// Returns the options for the `WITH (..)` clause.
    fn options(&self) -> impl Iterator<Item = (&'static str, String)> {
        let delimiter = |format: Format| match format {
            Format::Delimited(',') => None,
            Format::Delimited('\t') => Some("TAB".to_owned()),
            Format::Delimited(' ') => Some("SPACE".to_owned()),
            Format::Delimited(ch) => Some(ch.to_string()),
            _ => None,
        };
        let emits_wrap_option = self.value.columns.len() == 1
            && (self.value.format == Format::Json || !self.value.wraps_single_value);
        let window = self.window.map(|window| match window {
            KeyWindowType::Session => ("SESSION", None),
            KeyWindowType::Time(size) => (
                "TUMBLING",
                Some(format!("{} MILLISECONDS", size.as_millis())),
            ),
        });
        [
            ("KAFKA_TOPIC", Some(self.topic.clone())),
            ("KEY_FORMAT", Some(self.key.format.name().to_owned())),
            ("KEY_DELIMITER", delimiter(self.key.format)),
            ("VALUE_FORMAT", Some(self.value.format.name().to_owned())),
            ("VALUE_DELIMITER", delimiter(self.value.format)),
            (
                "WRAP_SINGLE_VALUE",
                emits_wrap_option.then(|| self.value.wraps_single_value.to_string()),
            ),
            (
                "TRUNCATE_FRACTIONS",
                self.value.rejects_fractions.then(|| "false".to_owned()),
            ),
            (
                "ON_TYPE_MISMATCH",
                self.value.fails_on_type_mismatch.then(|| "FAIL".to_owned()),
            ),
            (
                "PARTITIONS",
                self.topic_settings
                    .partitions
                    .map(|partitions| partitions.to_string()),
            ),
            (
                "REPLICAS",
                self.topic_settings
                    .replicas
                    .map(|replicas| replicas.to_string()),
            ),
            (
                "RETENTION_MS",
                self.topic_settings
                    .retention_ms
                    .map(|millis| millis.to_string()),
            ),
            (
                "TIMESTAMP",
                self.time.as_ref().map(|time| time.name.clone()),
            ),
            (
                "TIMESTAMP_FORMAT",
                self.time.as_ref().and_then(|time| time.format.clone()),
            ),
            (
                "WINDOW_TYPE",
                window.as_ref().map(|(kind, _)| (*kind).to_owned()),
            ),
            ("WINDOW_SIZE", window.and_then(|(_, size)| size)),
            (
                VIEW_COLUMNS_OPTION,
                self.view_columns().map(ViewColumn::format_all),
            ),
            (
                OWNS_TOPIC,
                self.is_view.then(|| self.owns_topic.to_string()),
            ),
        ]
        .into_iter()
        .chain(schema_options(KeyOrValue::Key, &self.key))
        .chain(schema_options(KeyOrValue::Value, &self.value))
        .filter_map(|(name, value)| Some((name, value?)))
    }

    /// Returns the writer schemas for keys and values, where the format needs one.
    pub fn writer_schemas(&self) -> impl Iterator<Item = &crate::SchemaToRegister> {
        self.key.schema().into_iter().chain(self.value.schema())
    }

    /// Returns how windows are encoded in the keys.
    #[must_use]
    pub fn windowing(&self) -> Option<KeyWindowType> {
        self.window
    }

    /// Serializes a key given as JSON, without a window suffix. For the `DELIMITED` format, the contents of a JSON
    /// string are used directly as the delimited text.
    #[must_use]
    pub fn key_from_json(&self, json: &str) -> Option<Vec<u8>> {
        self.key.json_to_bytes(json)
    }

    /// Serializes a value given as JSON. For the `DELIMITED` format, the contents of a JSON string are used directly as
    /// the delimited text.
    #[must_use]
    pub fn value_from_json(&self, json: &str) -> Option<Vec<u8>> {
        self.value.json_to_bytes(json)
    }

    /// Converts a serialized key, without its window suffix, to JSON.
    #[must_use]
    pub fn key_to_json(&self, key: &[u8]) -> Option<String> {
        self.key.bytes_to_json(key)
    }

    /// Converts a serialized value to JSON.
    #[must_use]
    pub fn value_to_json(&self, value: &[u8]) -> Option<String> {
        self.value.bytes_to_json(value)
    }

    /// Returns the columns of a query's input row: the declared columns followed by the pseudo columns.
    pub(crate) fn input_columns(&self, alias: &str) -> Vec<Column> {
        let column = |name: &str, sql_type: Type, role| Column {
            table: alias.to_owned(),
            name: name.to_owned(),
            sql_type,
            role,
        };
        let mut columns: Vec<Column> = self
            .columns
            .iter()
            .map(|declared| {
                let role = match declared.role {
                    DeclaredColumnRole::Key | DeclaredColumnRole::PrimaryKey => ColumnRole::Key,
                    DeclaredColumnRole::Value => ColumnRole::Value,
                    DeclaredColumnRole::Headers | DeclaredColumnRole::Header(_) => {
                        ColumnRole::Header
                    }
                };
                column(&declared.name, declared.data_type.clone(), role)
            })
            .collect();
        columns.push(column(PSEUDO_COLUMNS[0], Type::BigInt, ColumnRole::Time));
        columns.push(column(PSEUDO_COLUMNS[1], Type::Int, ColumnRole::Pseudo));
        columns.push(column(PSEUDO_COLUMNS[2], Type::BigInt, ColumnRole::Pseudo));
        if self.window.is_some() {
            columns.extend(
                PSEUDO_COLUMNS[3..]
                    .iter()
                    .map(|name| column(name, Type::BigInt, ColumnRole::Time)),
            );
        }
        columns
    }

    /// Returns the number of key columns, which come first in the row.
    #[must_use]
    pub fn key_column_count(&self) -> usize {
        self.key.columns.len()
    }
}

/// Returns the `WITH` options that configure the key or value schema, with `None` as the value of each option that is
/// not set.
fn schema_options(
    side: KeyOrValue,
    layout: &SerdeLayout,
) -> impl Iterator<Item = (&'static str, Option<String>)> {
    let options = layout
        .schemas
        .as_ref()
        .map(|schemas| schemas.options.clone())
        .unwrap_or_default();
    let nulls = options.uses_wrapper_types.then(|| "WRAPPER".to_owned());
    side.schema_option_names().into_iter().zip([
        options.id.map(|id| id.to_string()),
        options.full_name,
        nulls,
    ])
}

/// The options of `WITH (..)`.
#[derive(Debug, Default)]
pub(crate) struct WithClauseOptions {
    entries: BTreeMap<String, (usize, String)>,
    pub(crate) pos: usize,
}

/// The option that only the stored declaration of a view has.
const VIEW_COLUMNS_OPTION: &str = "VIEW_COLUMNS";

const KNOWN_OPTIONS: [&str; 22] = [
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
    pub(crate) fn new(pos: usize, settings: &[WithOption]) -> Result<WithClauseOptions> {
        let mut entries = BTreeMap::new();
        for WithOption { name, value } in settings {
            if !KNOWN_OPTIONS.contains(&name.text.as_str()) {
                let near = crate::compile::suggest_name(&name.text, &KNOWN_OPTIONS);
                return error_at(name.position, format!("unknown option {}{near}", name.text));
            }
            if entries
                .insert(name.text.clone(), (name.position, value.clone()))
                .is_some()
            {
                return error_at(name.position, format!("duplicate option {}", name.text));
            }
        }
        for one in ["KEY_FORMAT", "VALUE_FORMAT"] {
            if entries.contains_key("FORMAT")
                && let Some((pos, _)) = entries.get(one)
            {
                return error_at(
                    *pos,
                    format!("FORMAT sets both the key and value formats; remove FORMAT or {one}"),
                );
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
        let Ok(replicas) = self.int_option("REPLICAS")?.map(i16::try_from).transpose() else {
            return error_at(
                self.position_of("REPLICAS"),
                format!("REPLICAS must be at most {}", i16::MAX),
            );
        };
        let retention_ms = match self
            .entries
            .get("RETENTION_MS")
            .map(|(at, value)| (*at, value, value.parse()))
        {
            None => None,
            Some((at, ..)) if is_compacted => {
                return error_at(
                    at,
                    "RETENTION_MS does not apply to a table without windows: its topic is compacted",
                );
            }
            Some((_, _, Ok(millis @ (-1 | 1..)))) => Some(millis),
            Some((at, value, _)) => {
                return error_at(
                    at,
                    format!("RETENTION_MS must be a positive number or -1, not {value}"),
                );
            }
        };
        Ok(TopicSettings {
            partitions: self.int_option("PARTITIONS")?,
            replicas,
            retention_ms,
        })
    }

    /// Returns the key or value format, or `None` if the statement specifies none.
    pub(crate) fn parse_format(&self, is_key: bool) -> Result<Option<Format>> {
        let (format_option, delimiter) = if is_key {
            ("KEY_FORMAT", "KEY_DELIMITER")
        } else {
            ("VALUE_FORMAT", "VALUE_DELIMITER")
        };
        let Some((at, name)) = self
            .entries
            .get(format_option)
            .or_else(|| self.entries.get("FORMAT"))
        else {
            return Ok(None);
        };
        Ok(Some(self.apply_delimiter(
            Format::from_name(*at, name)?,
            delimiter,
        )?))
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
        match (value.to_uppercase().as_str(), chars.next(), chars.next()) {
            ("TAB", ..) => Ok(Format::Delimited('\t')),
            ("SPACE", ..) => Ok(Format::Delimited(' ')),
            (_, Some(ch), None) if !ch.is_whitespace() => Ok(Format::Delimited(ch)),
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
        if !is_wrapped && format.always_wraps_single_value() {
            return error_at(
                *at,
                format!(
                    "{} always wraps values in a message; remove WRAP_SINGLE_VALUE",
                    format.name()
                ),
            );
        }
        if is_wrapped && !matches!(format, Format::Json | Format::SchemaBased(_)) {
            return error_at(
                *at,
                format!(
                    "{} does not support wrapped values; remove WRAP_SINGLE_VALUE",
                    format.name()
                ),
            );
        }
        Ok(Some(is_wrapped))
    }

    fn parse_windowing(&self) -> Result<Option<KeyWindowType>> {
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
                let mut parser = crate::parser::Parser::new(size)?;
                match parser.parse_duration() {
                    Ok(size) => Ok(Some(KeyWindowType::Time(size))),
                    Err(_) => error_at(
                        *at,
                        format!(
                            "WINDOW_SIZE must be a duration such as '30 SECONDS', not '{size}'"
                        ),
                    ),
                }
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
        let found = columns
            .iter()
            .find(|column| column.name.eq_ignore_ascii_case(name));
        let Some(DeclaredColumn {
            name, data_type, ..
        }) = found
        else {
            return error_at(
                *at,
                format!("invalid TIMESTAMP option: there is no column {name}"),
            );
        };
        let pattern = match self.entries.get("TIMESTAMP_FORMAT") {
            Some((at, pattern)) => match DateTimePattern::new(pattern) {
                Ok(pattern) => Some(pattern),
                Err(reason) => return error_at(*at, reason),
            },
            None => None,
        };
        let fits = matches!(
            (data_type, &pattern),
            (Type::BigInt | Type::Timestamp, None) | (Type::String, Some(_))
        );
        if !fits {
            let requirement =
                "the timestamp column must be BIGINT, TIMESTAMP, or STRING with a TIMESTAMP_FORMAT";
            return error_at(*at, format!("{requirement}; {name} is {data_type}"));
        }
        Ok(Some(TimeColumn {
            name: name.clone(),
            pattern,
            format: self.string_option("TIMESTAMP_FORMAT").map(str::to_owned),
        }))
    }
}

/// Default formats, used where the `WITH` clause specifies none.
#[derive(Clone, Debug)]
pub(crate) struct FormatDefaults {
    pub(crate) key: Format,
    pub(crate) value: Option<Format>,
    pub(crate) wraps_single_value: bool,
    pub(crate) registry: Option<Registry>,
    /// Whether a previously accepted statement is being replayed. If so, schemas in the registry are ignored, because
    /// they may have changed since the statement was accepted.
    pub(crate) is_restoring: bool,
}

impl FormatDefaults {
    /// Returns the serialization layouts (`SerdeLayout`) of a topic's keys and values. Fails if the formats cannot
    /// represent the columns.
    pub(crate) fn key_and_value_layouts(
        &self,
        options: &WithClauseOptions,
        topic: &str,
        key_format: Format,
        value_format: Format,
        columns: &[DeclaredColumn],
    ) -> Result<(SerdeLayout, SerdeLayout)> {
        let with_schemas = |layout: SerdeLayout, side: KeyOrValue| {
            let schema = options.parse_schema_options(side, layout.format)?;
            let layout = layout.with_schemas(self.registry.as_ref(), side.subject(topic), schema);
            layout
                .check_columns_supported(options.pos, side == KeyOrValue::Key)
                .map(|()| layout)
        };
        let values = columns_with_role(columns, &DeclaredColumnRole::Value);
        let wraps_one = options
            .parse_wrap_single_value(value_format, values.len())?
            .unwrap_or(self.wraps_single_value);
        let key = with_schemas(
            SerdeLayout::for_keys(
                key_format,
                columns_with_role(columns, &DeclaredColumnRole::Key),
            ),
            KeyOrValue::Key,
        )?;
        let mut value = SerdeLayout::new(value_format, values, wraps_one);
        value.rejects_fractions = !options.truncates_fractions(value_format)?;
        value.fails_on_type_mismatch = options.fails_on_type_mismatch()?;
        Ok((key, with_schemas(value, KeyOrValue::Value)?))
    }

    /// Returns the schema registry to use for inferring and validating columns, or `None` if the registry should not be
    /// consulted.
    pub(crate) fn registry_for_inference(&self) -> Option<&Registry> {
        self.registry.as_ref().filter(|_| !self.is_restoring)
    }
}

/// Resolves and validates declared columns, and orders key columns first.
pub(crate) fn resolve_columns(
    columns: &[ColumnDefinition],
    is_table: bool,
    types: &UserDefinedTypes,
) -> Result<Vec<DeclaredColumn>> {
    let mut found: Vec<DeclaredColumn> = Vec::new();
    for ColumnDefinition {
        name,
        ty: data_type,
        role,
    } in columns
    {
        let data_type = Type::resolve(data_type, types)?;
        crate::limits::check_type(name.position, &data_type)?;
        if found.iter().any(|known| known.name == name.text) {
            return error_at(name.position, format!("duplicate column {}", name.text));
        }
        if PSEUDO_COLUMNS.contains(&name.text.as_str()) {
            return error_at(
                name.position,
                format!(
                    "{} is a reserved pseudocolumn name; use another name",
                    name.text
                ),
            );
        }
        let role = match (role, is_table) {
            (DeclaredColumnRole::Key, true) => {
                return error_at(name.position, "a table uses PRIMARY KEY, not KEY");
            }
            (DeclaredColumnRole::PrimaryKey, false) => {
                return error_at(
                    name.position,
                    "a stream's key is not unique; use KEY, not PRIMARY KEY",
                );
            }
            (DeclaredColumnRole::PrimaryKey, true) => DeclaredColumnRole::Key,
            (other, _) => other.clone(),
        };
        let expected = match role {
            DeclaredColumnRole::Headers => {
                let fields = vec![
                    ("KEY".to_owned(), Type::String),
                    ("VALUE".to_owned(), Type::Bytes),
                ];
                Some(Type::array(Type::Struct(fields.into())))
            }
            DeclaredColumnRole::Header(_) => Some(Type::Bytes),
            _ => None,
        };
        if let Some(expected) = expected.filter(|expected| *expected != data_type) {
            return error_at(
                name.position,
                format!("this column must be {expected}, not {data_type}"),
            );
        }
        found.push(DeclaredColumn {
            name: name.text.clone(),
            data_type,
            role,
        });
    }
    found.sort_by_key(|column| column.role != DeclaredColumnRole::Key);
    Ok(found)
}

/// Returns the names and types of the columns with the given role.
pub(crate) fn columns_with_role(
    columns: &[DeclaredColumn],
    role: &DeclaredColumnRole,
) -> Vec<(String, Type)> {
    columns
        .iter()
        .filter(|column| column.role == *role)
        .map(|column| (column.name.clone(), column.data_type.clone()))
        .collect()
}

/// Builds the `Source` that a `CREATE STREAM` or `CREATE TABLE` statement declares. Its topic may already exist or may
/// be new.
pub(crate) fn build_declared_source(
    create: &CreateHeader,
    columns: &[ColumnDefinition],
    types: &UserDefinedTypes,
    defaults: FormatDefaults,
) -> Result<Source> {
    let name = &create.name;
    let (view_settings, settings): (Vec<WithOption>, Vec<WithOption>) =
        create.settings.iter().cloned().partition(|option| {
            create.is_view && [VIEW_COLUMNS_OPTION, OWNS_TOPIC].contains(&&*option.name.text)
        });
    let view_option = |name| view_settings.iter().find(|option| option.name.text == name);
    let options = WithClauseOptions::new(name.position, &settings)?;
    let Some(topic) = options.string_option("KAFKA_TOPIC") else {
        return error_at(
            name.position,
            format!(
                "specify the topic that {} reads: WITH (KAFKA_TOPIC = 'orders', ..)",
                name.text
            ),
        );
    };
    let mut columns = resolve_columns(columns, create.is_table, types)?;
    let key_format = match options.parse_format(true)? {
        Some(format) => format.check_registry(options.pos, defaults.registry.is_some())?,
        None => options.apply_delimiter(defaults.key, "KEY_DELIMITER")?,
    };
    let value_format = match (options.parse_format(false)?, defaults.value) {
        (Some(format), _) => format.check_registry(options.pos, defaults.registry.is_some())?,
        (None, Some(format)) => options.apply_delimiter(format, "VALUE_DELIMITER")?,
        (None, None) => {
            return error_at(
                name.position,
                "specify the value format: WITH (VALUE_FORMAT = 'JSON', ..)",
            );
        }
    };
    if let Some(registry) = defaults.registry_for_inference() {
        for (side, format) in [
            (KeyOrValue::Key, key_format),
            (KeyOrValue::Value, value_format),
        ] {
            SchemaSubject {
                registry,
                options: &options,
                topic,
                side,
                format,
            }
            .infer_columns(&mut columns)?;
        }
    }
    let (keys, values) = (
        columns_with_role(&columns, &DeclaredColumnRole::Key),
        columns_with_role(&columns, &DeclaredColumnRole::Value),
    );
    if values.is_empty() && value_format != Format::None && keys.is_empty() {
        return error_at(
            name.position,
            format!(
                "declare the columns, for example {} (id INT KEY, name STRING)",
                name.text
            ),
        );
    }
    if create.is_table && keys.is_empty() {
        return error_at(
            name.position,
            "a table requires a PRIMARY KEY, for example (id INT PRIMARY KEY, ..)",
        );
    }
    let (key, value) =
        defaults.key_and_value_layouts(&options, topic, key_format, value_format, &columns)?;
    let window = options.parse_windowing()?;
    if window.is_some() && key.columns.is_empty() {
        return error_at(
            name.position,
            "a windowed source requires a KEY column: the window is part of the key",
        );
    }

    let mut view_columns = None;
    if let Some(option) = view_option(VIEW_COLUMNS_OPTION) {
        view_columns = ViewColumn::parse_all(&option.value, columns.len());
        if view_columns.is_none() {
            return error_at(
                option.name.position,
                format!("{VIEW_COLUMNS_OPTION} is damaged"),
            );
        }
    }

    Ok(Source {
        name: name.text.clone(),
        is_table: create.is_table,
        topic: topic.to_owned(),
        topic_settings: options.topic_settings(create.is_table && window.is_none())?,
        is_read_only: create.read_only,
        is_view: create.is_view,
        view_columns,
        owns_topic: match view_option(OWNS_TOPIC) {
            Some(option) => option.value == "true",
            None => create.is_view && topic == name.text,
        },
        time: options.parse_time_column(&columns)?,
        columns,
        key,
        value,
        window,
    })
}
