//! Streams and tables: topics with declared columns.

use crate::ast::{ColumnDefinition, CreateHeader, DeclaredColumnRole, WithOption};
use crate::compile::{Column, ColumnRole, UserDefinedTypes};
use crate::error::{Result, error_at};
use crate::formats::{Format, KeyOrValue, Registry, SerdeLayout};
use crate::types::{Type, quote_identifier};
use crate::view_column::ViewColumn;
pub(crate) use columns::{DeclaredColumn, PSEUDO_COLUMNS};
pub use framed_record::FramedRecord;
pub use with_clause::{KeyWindowType, TopicSettings};
use with_clause::{OWNS_TOPIC, VIEW_COLUMNS_OPTION};
pub(crate) use with_clause::{TimeColumn, WithClauseOptions};

mod assertion;
mod columns;
mod framed_record;
mod mismatch_options;
mod schema_inference;
mod with_clause;

pub(crate) use schema_inference::SchemaSubject;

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
        let mut definitions = Vec::new();
        for column in &self.columns {
            let role = match &column.role {
                DeclaredColumnRole::Key | DeclaredColumnRole::PrimaryKey => " KEY".to_owned(),
                DeclaredColumnRole::Headers => " HEADERS".to_owned(),
                DeclaredColumnRole::Header(header) => format!(" HEADER('{header}')"),
                DeclaredColumnRole::Value => String::new(),
            };
            definitions.push(format!("`{}` {}{role}", column.name, column.data_type));
        }

        definitions.join(", ")
    }

    /// Returns the name and type of each column, and whether it is part of the key.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &Type, bool)> {
        self.columns
            .iter()
            .map(|column| (column.name.as_str(), &column.data_type, column.is_key()))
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
        let columns: Vec<String> = self
            .columns
            .iter()
            .map(|column| self.column_definition(column))
            .collect();
        let options: Vec<String> = self
            .options()
            .map(|(name, value)| format!("{name} = '{}'", value.replace('\'', "''")))
            .collect();

        let source = if self.is_read_only { "SOURCE " } else { "" };
        let view = if self.is_view { "MATERIALIZED " } else { "" };
        let kind = if self.is_table { "TABLE" } else { "STREAM" };
        format!(
            "CREATE {source}{view}{kind} {} ({}) WITH ({})",
            quote_identifier(&self.name),
            columns.join(", "),
            options.join(", ")
        )
    }

    /// Formats a column as it is written in a `CREATE` statement.
    fn column_definition(&self, column: &DeclaredColumn) -> String {
        let role = match &column.role {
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

        format!(
            "{} {}{role}",
            quote_identifier(&column.name),
            column.data_type
        )
    }

    /// Returns the options for the `WITH (..)` clause.
    fn options(&self) -> impl Iterator<Item = (&'static str, String)> {
        let mut options = vec![("KAFKA_TOPIC", self.topic.clone())];
        options.extend(self.format_options());
        options.extend(self.topic_options());
        options.extend(self.time_options());

        if let Some(columns) = self.view_columns() {
            options.push((VIEW_COLUMNS_OPTION, ViewColumn::format_all(columns)));
        }
        if self.is_view {
            options.push((OWNS_TOPIC, self.owns_topic.to_string()));
        }

        options.extend(schema_options(KeyOrValue::Key, &self.key));
        options.extend(schema_options(KeyOrValue::Value, &self.value));
        options.into_iter()
    }

    /// Returns the options that say how keys and values are serialized.
    fn format_options(&self) -> OptionList {
        let value = &self.value;
        let mut options = Vec::new();

        options.push(("KEY_FORMAT", self.key.format.name().to_owned()));
        if let Some(delimiter) = custom_delimiter(self.key.format) {
            options.push(("KEY_DELIMITER", delimiter));
        }

        options.push(("VALUE_FORMAT", value.format.name().to_owned()));
        if let Some(delimiter) = custom_delimiter(value.format) {
            options.push(("VALUE_DELIMITER", delimiter));
        }

        let needs_wrap_option = value.format == Format::Json || !value.wraps_single_value;
        if value.columns.len() == 1 && needs_wrap_option {
            options.push(("WRAP_SINGLE_VALUE", value.wraps_single_value.to_string()));
        }
        if let Some(truncates) = value.truncates_fractions {
            options.push(("TRUNCATE_FRACTIONS", truncates.to_string()));
        }
        if value.fails_on_type_mismatch {
            options.push(("ON_TYPE_MISMATCH", "FAIL".to_owned()));
        }

        options
    }

    fn topic_options(&self) -> OptionList {
        let mut options = Vec::new();

        if let Some(partitions) = self.topic_settings.partitions {
            options.push(("PARTITIONS", partitions.to_string()));
        }
        if let Some(replicas) = self.topic_settings.replicas {
            options.push(("REPLICAS", replicas.to_string()));
        }
        if let Some(retention_ms) = self.topic_settings.retention_ms {
            options.push(("RETENTION_MS", retention_ms.to_string()));
        }

        options
    }

    /// Returns the options that describe the timestamp column and the windows.
    fn time_options(&self) -> OptionList {
        let mut options = Vec::new();

        if let Some(time) = &self.time {
            options.push(("TIMESTAMP", time.name.clone()));
            if let Some(format) = &time.format {
                options.push(("TIMESTAMP_FORMAT", format.clone()));
            }
        }

        match self.window {
            None => {}
            Some(KeyWindowType::Session) => options.push(("WINDOW_TYPE", "SESSION".to_owned())),
            Some(KeyWindowType::Time(size)) => {
                options.push(("WINDOW_TYPE", "TUMBLING".to_owned()));
                options.push(("WINDOW_SIZE", format!("{} MILLISECONDS", size.as_millis())));
            }
        }

        options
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

        let mut columns = Vec::new();
        for declared in &self.columns {
            let role = match declared.role {
                DeclaredColumnRole::Key | DeclaredColumnRole::PrimaryKey => ColumnRole::Key,
                DeclaredColumnRole::Value => ColumnRole::Value,
                DeclaredColumnRole::Headers | DeclaredColumnRole::Header(_) => ColumnRole::Header,
            };
            columns.push(column(&declared.name, declared.data_type.clone(), role));
        }

        let [
            row_time,
            row_partition,
            row_offset,
            window_start,
            window_end,
        ] = PSEUDO_COLUMNS;
        columns.push(column(row_time, Type::BigInt, ColumnRole::Time));
        columns.push(column(row_partition, Type::Int, ColumnRole::Pseudo));
        columns.push(column(row_offset, Type::BigInt, ColumnRole::Pseudo));
        if self.window.is_some() {
            columns.push(column(window_start, Type::BigInt, ColumnRole::Time));
            columns.push(column(window_end, Type::BigInt, ColumnRole::Time));
        }

        columns
    }

    /// Returns the number of key columns, which come first in the row.
    #[must_use]
    pub fn key_column_count(&self) -> usize {
        self.key.columns.len()
    }
}

/// The names and values of `WITH` options, in the order in which they are written.
type OptionList = Vec<(&'static str, String)>;

/// Returns the value of a delimiter option, or `None` if the format has no delimiter or uses the default comma.
fn custom_delimiter(format: Format) -> Option<String> {
    match format {
        Format::Delimited(',') => None,
        Format::Delimited('\t') => Some("TAB".to_owned()),
        Format::Delimited(' ') => Some("SPACE".to_owned()),
        Format::Delimited(ch) => Some(ch.to_string()),
        _ => None,
    }
}

/// Returns the `WITH` options that configure the key or value schema.
fn schema_options(side: KeyOrValue, layout: &SerdeLayout) -> OptionList {
    let Some(schemas) = &layout.schemas else {
        return Vec::new();
    };
    let [id_option, full_name_option, nulls_option] = side.schema_option_names();

    let mut options = Vec::new();
    if let Some(id) = schemas.options.id {
        options.push((id_option, id.to_string()));
    }
    if let Some(full_name) = &schemas.options.full_name {
        options.push((full_name_option, full_name.clone()));
    }
    if schemas.options.uses_wrapper_types {
        options.push((nulls_option, "WRAPPER".to_owned()));
    }

    options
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
        let key_columns = columns_with_role(columns, &DeclaredColumnRole::Key);
        let value_columns = columns_with_role(columns, &DeclaredColumnRole::Value);
        let wraps_single_value = options
            .parse_wrap_single_value(value_format, value_columns.len())?
            .unwrap_or(self.wraps_single_value);

        let truncates_fractions = options.truncates_fractions(value_format)?;

        let mut key = SerdeLayout::for_keys(key_format, key_columns);
        key.truncates_fractions = truncates_fractions;
        let key = self.attach_schemas(key, KeyOrValue::Key, options, topic)?;

        let mut value = SerdeLayout::new(value_format, value_columns, wraps_single_value);
        value.truncates_fractions = truncates_fractions;
        value.fails_on_type_mismatch = options.fails_on_type_mismatch()?;
        let value = self.attach_schemas(value, KeyOrValue::Value, options, topic)?;

        Ok((key, value))
    }

    /// Configures the schemas of `layout`, and checks that its format can represent its columns.
    fn attach_schemas(
        &self,
        layout: SerdeLayout,
        side: KeyOrValue,
        options: &WithClauseOptions,
        topic: &str,
    ) -> Result<SerdeLayout> {
        let schema = options.parse_schema_options(side, layout.format)?;
        let layout = layout.with_schemas(self.registry.as_ref(), side.subject(topic), schema);
        layout.check_columns_supported(options.pos, side)?;

        Ok(layout)
    }

    /// Returns the key format and the value format: those in `options`, or else the defaults.
    fn resolve_formats(&self, options: &WithClauseOptions) -> Result<(Format, Format)> {
        let has_registry = self.registry.is_some();

        let key_format = match options.parse_format(KeyOrValue::Key)? {
            Some(format) => format.check_registry(options.pos, has_registry)?,
            None => options.apply_delimiter(self.key, "KEY_DELIMITER")?,
        };

        let value_format = match (options.parse_format(KeyOrValue::Value)?, self.value) {
            (Some(format), _) => format.check_registry(options.pos, has_registry)?,
            (None, Some(format)) => options.apply_delimiter(format, "VALUE_DELIMITER")?,
            (None, None) => {
                return error_at(
                    options.pos,
                    "specify the value format: WITH (VALUE_FORMAT = 'JSON', ..)",
                );
            }
        };

        Ok((key_format, value_format))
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
    let mut resolved: Vec<DeclaredColumn> = Vec::new();
    for ColumnDefinition { name, ty, role } in columns {
        let data_type = Type::resolve(ty, types)?;
        crate::limits::check_type(name.position, &data_type)?;

        if resolved.iter().any(|column| column.name == name.text) {
            return error_at(name.position, format!("duplicate column {}", name.text));
        }
        if PSEUDO_COLUMNS.contains(&name.text.as_str()) {
            let message = format!(
                "{} is a reserved pseudocolumn name; use another name",
                name.text
            );
            return error_at(name.position, message);
        }

        let role = resolve_role(name.position, role, is_table)?;
        if let Some(expected) = required_type(&role)
            && expected != data_type
        {
            let message = format!("this column must be {expected}, not {data_type}");
            return error_at(name.position, message);
        }

        resolved.push(DeclaredColumn {
            name: name.text.clone(),
            data_type,
            role,
        });
    }

    resolved.sort_by_key(|column| column.role != DeclaredColumnRole::Key);
    Ok(resolved)
}

/// Checks that a key is declared with the keyword for a table or a stream, and maps both keywords to the role `Key`.
fn resolve_role(
    at: usize,
    role: &DeclaredColumnRole,
    is_table: bool,
) -> Result<DeclaredColumnRole> {
    match role {
        DeclaredColumnRole::Key if is_table => error_at(at, "a table uses PRIMARY KEY, not KEY"),
        DeclaredColumnRole::PrimaryKey if is_table => Ok(DeclaredColumnRole::Key),
        DeclaredColumnRole::PrimaryKey => {
            error_at(at, "a stream's key is not unique; use KEY, not PRIMARY KEY")
        }
        other => Ok(other.clone()),
    }
}

/// Returns the type that a column with this role must have, or `None` if it can have any type.
fn required_type(role: &DeclaredColumnRole) -> Option<Type> {
    match role {
        DeclaredColumnRole::Headers => {
            let fields = vec![
                ("KEY".to_owned(), Type::String),
                ("VALUE".to_owned(), Type::Bytes),
            ];
            Some(Type::array(Type::Struct(fields.into())))
        }
        DeclaredColumnRole::Header(_) => Some(Type::Bytes),
        _ => None,
    }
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
    let (view_settings, settings) = split_view_settings(create);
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
    let (key_format, value_format) = defaults.resolve_formats(&options)?;
    if let Some(registry) = defaults.registry_for_inference() {
        let subject = |side, format| SchemaSubject {
            registry,
            options: &options,
            topic,
            side,
            format,
        };
        subject(KeyOrValue::Key, key_format).infer_columns(&mut columns)?;
        subject(KeyOrValue::Value, value_format).infer_columns(&mut columns)?;
    }
    check_required_columns(create, &columns, value_format)?;

    let (key, value) =
        defaults.key_and_value_layouts(&options, topic, key_format, value_format, &columns)?;
    let window = options.parse_windowing()?;
    if window.is_some() && key.columns.is_empty() {
        return error_at(
            name.position,
            "a windowed source requires a KEY column: the window is part of the key",
        );
    }

    Ok(Source {
        name: name.text.clone(),
        is_table: create.is_table,
        topic: topic.to_owned(),
        view_columns: parse_view_columns(&view_settings, columns.len())?,
        topic_settings: options.topic_settings(create.is_table && window.is_none())?,
        is_read_only: create.read_only,
        is_view: create.is_view,
        owns_topic: owns_topic(create, &view_settings, topic),
        time: options.parse_time_column(&columns)?,
        columns,
        key,
        value,
        window,
    })
}

/// Returns whether dropping the declared view also deletes `topic`. Without the option, that holds for a topic that has
/// the view's name.
fn owns_topic(create: &CreateHeader, view_settings: &[WithOption], topic: &str) -> bool {
    match find_option(view_settings, OWNS_TOPIC) {
        Some(option) => option.value == "true",
        None => create.is_view && topic == create.name.text,
    }
}

/// Splits the `WITH` clause into the options that only the stored declaration of a view has, and all others.
fn split_view_settings(create: &CreateHeader) -> (Vec<WithOption>, Vec<WithOption>) {
    create.settings.iter().cloned().partition(|option| {
        create.is_view && matches!(option.name.text.as_str(), VIEW_COLUMNS_OPTION | OWNS_TOPIC)
    })
}

fn find_option<'a>(settings: &'a [WithOption], name: &str) -> Option<&'a WithOption> {
    settings.iter().find(|option| option.name.text == name)
}

/// Checks that the source has columns, unless its value format is `NONE`, and that a table has a key.
fn check_required_columns(
    create: &CreateHeader,
    columns: &[DeclaredColumn],
    value_format: Format,
) -> Result<()> {
    let name = &create.name;
    let has_key = columns
        .iter()
        .any(|column| column.role == DeclaredColumnRole::Key);
    let has_value = columns
        .iter()
        .any(|column| column.role == DeclaredColumnRole::Value);

    if !has_key && !has_value && value_format != Format::None {
        return error_at(
            name.position,
            format!(
                "declare the columns, for example {} (id INT KEY, name STRING)",
                name.text
            ),
        );
    }
    if create.is_table && !has_key {
        return error_at(
            name.position,
            "a table requires a PRIMARY KEY, for example (id INT PRIMARY KEY, ..)",
        );
    }

    Ok(())
}

fn parse_view_columns(
    view_settings: &[WithOption],
    column_count: usize,
) -> Result<Option<Vec<ViewColumn>>> {
    let Some(option) = find_option(view_settings, VIEW_COLUMNS_OPTION) else {
        return Ok(None);
    };

    let Some(view_columns) = ViewColumn::parse_all(&option.value, column_count) else {
        return error_at(
            option.name.position,
            format!("{VIEW_COLUMNS_OPTION} is damaged"),
        );
    };
    Ok(Some(view_columns))
}
