//! Creates a materialized view: has its query planned, and declares the stream or table that holds its rows.

use super::sinks::check_sink_layouts;
use super::{Catalog, StatementOutcome};
use crate::ast::{CreateHeader, DeclaredColumnRole};
use crate::error::{Result, SqlError, error_at};
use crate::formats::{Format, KeyOrValue, SerdeLayout};
use crate::named_relations::NamedRelations;
use crate::parser::ViewStatement;
use crate::planner::query::PersistentQuery;
use crate::source::{DeclaredColumn, PSEUDO_COLUMNS, Source, WithClauseOptions};
use crate::types::Type;
use crate::view::{QueryColumn, ViewDataflow, ViewKey, ViewPlanner};
use crate::view_column::ViewColumn;
use std::sync::Arc;

/// The name of the key column of a table whose key is not among its query's columns.
const GENERATED_KEY: &str = "ROWKEY";

/// The options that would make readers see other rows than the query's.
const REJECTED_OPTIONS: [&str; 9] = [
    "TIMESTAMP",
    "TIMESTAMP_FORMAT",
    "WRAP_SINGLE_VALUE",
    "TRUNCATE_FRACTIONS",
    "ON_TYPE_MISMATCH",
    "WINDOW_TYPE",
    "WINDOW_SIZE",
    "KEY_SCHEMA_ID",
    "VALUE_SCHEMA_ID",
];

/// The value of `RETENTION_MS` that keeps records forever.
const FOREVER_MS: i64 = -1;

impl Catalog {
    /// Sets the planner of materialized views. Without one, `CREATE MATERIALIZED VIEW` is rejected.
    pub fn set_view_planner(&mut self, planner: Arc<dyn ViewPlanner>) {
        self.view_planner = Some(planner);
    }

    /// Rebuilds the query of a view from its `statement`, the `declaration` of its result and its `stored_plan`. The
    /// catalog must have the declarations that the view was created with.
    ///
    /// # Errors
    ///
    /// Fails if an argument is damaged or was written by a later version.
    pub fn restore_view(
        &mut self,
        statement: &str,
        declaration: &str,
        stored_plan: &str,
    ) -> Result<PersistentQuery> {
        let Some(parsed) = ViewStatement::parse(statement)? else {
            return error_at(0, "the statement does not create a materialized view");
        };
        let dataflow =
            self.require_view_planner()?
                .load(stored_plan, parsed.select, self.all_relations())?;

        let StatementOutcome::SourceDeclared(view) = self.restore(declaration)? else {
            return error_at(0, "the view's declaration is damaged");
        };
        Ok(PersistentQuery::for_view(dataflow, view))
    }

    /// Plans a materialized view and adds it to the catalog. With `EXPLAIN`, only describes its plan.
    pub(super) fn create_view(
        &mut self,
        statement: &ViewStatement<'_>,
    ) -> Result<StatementOutcome> {
        let name = &statement.header.name;

        if self.is_restoring {
            let message = format!(
                "{0} was created by an earlier version; run DROP MATERIALIZED VIEW {0}, and create it again",
                name.text
            );
            return error_at(name.position, message);
        }

        if let Some(existing) = self.find_relation(&name.text) {
            return existing_view_outcome(&statement.header, &self.drop_statement(&existing));
        }

        let planned = self
            .require_view_planner()?
            .plan(statement.select, self.all_relations());
        let dataflow = planned.map_err(|error| SqlError {
            pos: statement.select_position,
            ..error
        })?;
        if statement.is_explain {
            return Ok(StatementOutcome::Done(dataflow.describe()));
        }

        let view = Arc::new(self.declare_view(statement, &*dataflow)?);
        let inputs = dataflow.sources();
        if inputs.iter().any(|source| source.topic == view.topic) {
            let message = format!(
                "a view cannot write to topic {}, which it reads; use another name",
                view.topic
            );
            return error_at(name.position, message);
        }

        self.sources.insert(view.name.clone(), Arc::clone(&view));
        self.set_materialized_inputs(&view.name, dataflow.named_relations().names());

        let query = PersistentQuery::for_view(dataflow, view);
        Ok(StatementOutcome::StartPersistentQuery(Arc::new(query)))
    }

    fn all_relations(&self) -> NamedRelations {
        NamedRelations {
            sources: self.sources().cloned().collect(),
            plain_views: self.plain_views().cloned().collect(),
        }
    }

    fn require_view_planner(&self) -> Result<Arc<dyn ViewPlanner>> {
        let missing = || SqlError::unsupported(0, "materialized views need a SQL session");

        self.view_planner.clone().ok_or_else(missing)
    }

    /// Derives the stream or table that holds the rows of a view.
    fn declare_view(
        &self,
        statement: &ViewStatement<'_>,
        dataflow: &dyn ViewDataflow,
    ) -> Result<Source> {
        let name = &statement.header.name;
        let options = view_options(&statement.header)?;

        let key = dataflow.key();
        let is_table = key != ViewKey::None;
        let query_columns = rename_columns(dataflow.columns(), statement)?;
        let declared = declare_columns(&query_columns, &key);
        for column in &declared.fields {
            crate::limits::check_type(name.position, &column.data_type)?;
        }

        let (topic, owns_topic) = self.choose_view_topic(&name.text, &options);

        let (key, value) = self.view_layouts(&options, &topic, &key, &declared.fields)?;

        // A row that combines several records does not age with any one of them.
        let mut topic_settings = options.topic_settings(is_table)?;
        if !is_table && !dataflow.is_stateless() {
            topic_settings.retention_ms.get_or_insert(FOREVER_MS);
        }

        Ok(Source {
            name: name.text.clone(),
            is_table,
            topic,
            topic_settings,
            is_read_only: false,
            is_view: true,
            owns_topic,
            view_columns: Some(declared.view_columns),
            columns: declared.fields,
            key,
            value,
            window: None,
            time: None,
        })
    }

    /// Returns the topic of the view `name`, and whether the view owns it.
    fn choose_view_topic(&self, name: &str, options: &WithClauseOptions) -> (String, bool) {
        if let Some(topic) = options.string_option("KAFKA_TOPIC") {
            return (topic.to_owned(), topic == name);
        }

        let prefix = self.setting_value("ksql.output.topic.name.prefix");
        let prefix = prefix.unwrap_or_default();
        let topic = self.unused_view_topic(&format!("{prefix}{name}"));
        // A default topic differs from the view's name if it got a number because that name was taken.
        let owns_topic = prefix.is_empty() || topic == name;
        (topic, owns_topic)
    }

    /// Returns the layouts of the keys and values of a view's topic. Fails if the formats cannot represent `fields`.
    fn view_layouts(
        &self,
        options: &WithClauseOptions,
        topic: &str,
        key: &ViewKey,
        fields: &[DeclaredColumn],
    ) -> Result<(SerdeLayout, SerdeLayout)> {
        let mut defaults = self.format_defaults()?;
        defaults.wraps_single_value = true;

        let has_registry = defaults.registry.is_some();
        let key_format =
            view_key_format(options, key)?.check_registry(options.pos, has_registry)?;
        let value_format = view_value_format(options)?.check_registry(options.pos, has_registry)?;

        let (key, value) =
            defaults.key_and_value_layouts(options, topic, key_format, value_format, fields)?;
        check_sink_layouts(options.pos, topic, &key, &value, options, &defaults)?;
        Ok((key, value))
    }
}

fn view_options(header: &CreateHeader) -> Result<WithClauseOptions> {
    for option in &header.settings {
        let name = &option.name;
        if REJECTED_OPTIONS.contains(&name.text.as_str()) {
            let message = format!(
                "{} does not apply to a materialized view; remove it",
                name.text
            );
            return error_at(name.position, message);
        }
    }

    WithClauseOptions::new(header.name.position, &header.settings)
}

fn view_key_format(options: &WithClauseOptions, key: &ViewKey) -> Result<Format> {
    if *key == ViewKey::None {
        if options.string_option("KEY_FORMAT").is_some() {
            let message = "this view only adds rows, so its records have no key; remove KEY_FORMAT";
            return error_at(options.position_of("KEY_FORMAT"), message);
        }
        return options.apply_delimiter(Format::None, "KEY_DELIMITER");
    }

    match options.parse_format(KeyOrValue::Key)? {
        Some(format) if format.name() == "DELIMITED" => {
            let message =
                "format DELIMITED cannot tell NULL from an empty string; use JSON for the key";
            error_at(options.position_of("KEY_FORMAT"), message)
        }
        Some(format) => Ok(format),
        None => options.apply_delimiter(Format::Json, "KEY_DELIMITER"),
    }
}

fn view_value_format(options: &WithClauseOptions) -> Result<Format> {
    match options.parse_format(KeyOrValue::Value)? {
        Some(format @ (Format::Kafka | Format::None)) => {
            let message = format!(
                "format {} cannot tell NULL from a deleted row; use JSON",
                format.name()
            );
            error_at(options.position_of("VALUE_FORMAT"), message)
        }
        Some(format) => Ok(format),
        None => options.apply_delimiter(Format::Json, "VALUE_DELIMITER"),
    }
}

/// Applies the list of column names that follows the name of the view.
fn rename_columns(
    mut columns: Vec<QueryColumn>,
    statement: &ViewStatement<'_>,
) -> Result<Vec<QueryColumn>> {
    if statement.column_names.len() > columns.len() {
        let message = "the view has more column names than its query has columns";
        return error_at(statement.header.name.position, message);
    }

    for (column, name) in columns.iter_mut().zip(&statement.column_names) {
        column.name.clone_from(name);
    }
    Ok(columns)
}

/// The columns of a view's records, and their mapping to the columns of its query.
struct DeclaredColumns {
    /// The key columns, and then the value columns.
    fields: Vec<DeclaredColumn>,
    view_columns: Vec<ViewColumn>,
}

/// Lays out a view's columns as the fields of its records: first those of the key, then the others in their order.
fn declare_columns(columns: &[QueryColumn], key: &ViewKey) -> DeclaredColumns {
    let mut names: Vec<String> = Vec::new();
    for column in columns {
        names.push(unused_field_name(&column.name, &names));
    }

    let key_positions: &[usize] = match key {
        ViewKey::Columns(positions) => positions,
        ViewKey::None | ViewKey::Generated => &[],
    };
    let value_positions = (0..columns.len()).filter(|index| !key_positions.contains(index));

    let mut fields = Vec::new();
    if *key == ViewKey::Generated {
        fields.push(DeclaredColumn {
            name: unused_field_name(GENERATED_KEY, &names),
            data_type: Type::String,
            role: DeclaredColumnRole::Key,
        });
    }

    let mut field_of_column = vec![0; columns.len()];
    for index in key_positions.iter().copied().chain(value_positions) {
        let role = if key_positions.contains(&index) {
            DeclaredColumnRole::Key
        } else {
            DeclaredColumnRole::Value
        };
        field_of_column[index] = fields.len();
        fields.push(DeclaredColumn {
            name: names[index].clone(),
            data_type: columns[index].record_type.clone(),
            role,
        });
    }

    let mut view_columns = Vec::new();
    for (column, field) in columns.iter().zip(field_of_column) {
        view_columns.push(ViewColumn {
            name: column.name.clone(),
            field,
            exact_type: column.exact_type.clone(),
        });
    }

    DeclaredColumns {
        fields,
        view_columns,
    }
}

/// Returns the outcome of creating a view whose name is taken: an error, unless the statement has `IF NOT EXISTS`.
fn existing_view_outcome(header: &CreateHeader, drop: &str) -> Result<StatementOutcome> {
    let name = &header.name;
    if header.if_not_exists {
        let message = format!("{} already exists", name.text);
        return Ok(StatementOutcome::Done(message));
    }

    let message = format!("{} already exists; {drop} first", name.text);
    Err(SqlError {
        sqlstate: Some("42P07"),
        ..SqlError::new(name.position, message)
    })
}

/// Returns the catalog's spelling of a column name, with a number if it is reserved or `taken`. Names that differ only
/// in case count as equal, because JSON fields match in any case.
fn unused_field_name(name: &str, taken: &[String]) -> String {
    let stored = if name.contains(char::is_uppercase) {
        name.to_owned()
    } else {
        name.to_uppercase()
    };

    let is_free = |candidate: &str| {
        let mut others = taken.iter().map(String::as_str).chain(PSEUDO_COLUMNS);
        !others.any(|other| other.eq_ignore_ascii_case(candidate))
    };

    let mut candidate = stored.clone();
    let mut number = 1;
    while !is_free(&candidate) {
        number += 1;
        candidate = format!("{stored}_{number}");
    }
    candidate
}
