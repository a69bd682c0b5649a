//! Persistent queries: derives the output stream or table, and how results are serialized to its topic.

use super::{Catalog, StatementOutcome};
use crate::ast::{CreateHeader, DeclaredColumnRole, Select, Window, WindowKind};
use crate::cast::is_implicit_cast;
use crate::compile::cast_to;
use crate::error::{Result, error_at};
use crate::expr::Expr;
use crate::formats::{Format, KeyOrValue, SerdeLayout};
use crate::names::Identifier;
use crate::planner::plan::{Plan, key_format};
use crate::planner::query::{OutputKey, PersistentQuery, ResultWriter};
use crate::planner::relation::{Relation, RelationNode};
use crate::source::{DeclaredColumn, FormatDefaults, SchemaSubject, Source, WithClauseOptions};
use crate::types::Type;
use std::sync::Arc;

impl Catalog {
    /// Plans a persistent query. Rejects clauses that need a finite result, because a persistent query never ends.
    fn plan_persistent(&self, select: &Select) -> Result<Plan> {
        if select.limit.is_some() || !select.order_by.is_empty() {
            return error_at(
                select.pos,
                "ORDER BY and LIMIT are not allowed in a persistent query, whose output is unbounded",
            );
        }

        let plan = self.plan(select, true)?;

        // Earlier versions ignored RETENTION, and their stored queries must keep running.
        if !self.is_restoring
            && let Some(window) = find_nested_retention(&plan.relation)
        {
            let message = "RETENTION sets the retention of a result topic, which a subquery does not have; remove it, or \
                           set RETENTION_MS for the outer query";
            return error_at(window.pos, message);
        }

        if plan.relation.has_stream_table_union() {
            let fix = "the queries in a UNION must be all streams or all tables (GROUP BY turns a stream into a table)";
            return error_at(
                select.pos,
                format!("a topic cannot hold both stream events and table rows; {fix}"),
            );
        }

        Ok(plan)
    }

    /// Executes `CREATE .. AS SELECT`: declares the result, and returns the query that writes it.
    pub(super) fn execute_create_as(
        &mut self,
        create: &CreateHeader,
        select: &Select,
        text: &str,
    ) -> Result<StatementOutcome> {
        let mut plan = self.plan_persistent(select)?;
        check_result_kind(create, &plan)?;

        if self.should_keep_existing(create)? {
            let message = format!("{} already exists", create.name.text);
            return Ok(StatementOutcome::Done(message));
        }

        let (created, writer) = self.derive_sink(create, select, &mut plan)?;
        let into = self.register_source(create, created)?;

        let kind = if create.is_table { "CTAS" } else { "CSAS" };
        let query = PersistentQuery::new(kind, text, plan, into, writer, self.layout_version);
        Ok(StatementOutcome::StartPersistentQuery(Arc::new(query)))
    }

    /// Derives a query's output stream or table and the writer for its records.
    fn derive_sink(
        &self,
        create: &CreateHeader,
        select: &Select,
        plan: &mut Plan,
    ) -> Result<(Source, ResultWriter)> {
        let name = &create.name;
        let defaults = self.format_defaults()?;
        let options = WithClauseOptions::new(name.position, &create.settings)?;

        let key_indexes = sink_key_indexes(plan, select.pos)?;
        let value_indexes = value_indexes(plan, &key_indexes);
        if value_indexes.is_empty() {
            let message = "the result has no value columns; select a non-key column, or copy the key into the value with AS_VALUE(..)";
            return error_at(select.pos, message);
        }
        let columns = sink_columns(create, plan, &key_indexes, &value_indexes);

        let key_format = sink_key_format(create, plan, &key_indexes, &options, &defaults)?;
        let value_format = sink_value_format(plan, &options, &defaults)?;
        let topic = self.sink_topic(&name.text, &options);
        let (key, value) =
            defaults.key_and_value_layouts(&options, &topic, key_format, value_format, &columns)?;
        check_sink_layouts(name.position, &topic, &key, &value, &options, &defaults)?;

        // The window is a suffix of the key, so it is lost unless the key is selected.
        let window = if key_indexes.is_empty() {
            None
        } else {
            plan.windowing()
        };
        let is_compacted = create.is_table && window.is_none();
        let topic_settings = self.sink_topic_settings(plan, &options, is_compacted)?;

        let source = Source {
            name: name.text.clone(),
            is_table: create.is_table,
            owns_topic: false,
            topic,
            topic_settings,
            is_read_only: false,
            is_view: false,
            view_columns: None,
            time: options.parse_time_column(&columns)?,
            columns,
            key,
            value,
            window,
        };
        let writer = create_sink_writer(plan, &source, &key_indexes, &value_indexes);
        Ok((source, writer))
    }

    /// Returns the settings of a result topic, with the retention that the query's window sets.
    fn sink_topic_settings(
        &self,
        plan: &Plan,
        options: &WithClauseOptions,
        is_compacted: bool,
    ) -> Result<crate::TopicSettings> {
        let mut topic_settings = options.topic_settings(is_compacted)?;
        match result_retention_ms(plan, is_compacted, topic_settings.retention_ms) {
            Ok(retention_ms) => topic_settings.retention_ms = retention_ms,
            // Earlier versions ignored RETENTION, and their stored queries must keep running.
            Err(_) if self.is_restoring => {}
            Err(error) => return Err(error),
        }
        Ok(topic_settings)
    }

    /// Returns the topic of the output stream or table `name`.
    fn sink_topic(&self, name: &str, options: &WithClauseOptions) -> String {
        if let Some(topic) = options.string_option("KAFKA_TOPIC") {
            return topic.to_owned();
        }

        let prefix = self.setting_value("ksql.output.topic.name.prefix");
        format!("{}{name}", prefix.unwrap_or_default())
    }

    /// Executes `INSERT INTO .. SELECT`. The query must produce a stream with exactly the columns of the target.
    pub(super) fn execute_insert_select(
        &mut self,
        name: &Identifier,
        select: &Select,
        text: &str,
    ) -> Result<StatementOutcome> {
        let into = self.lookup_writable_source(name)?;
        check_insert_target(name, &into)?;

        let mut plan = self.plan_persistent(select)?;
        if plan.is_table() {
            return error_at(
                select.pos,
                "this query produces a table, which cannot be inserted into a stream",
            );
        }

        let key_indexes = plan.selected_key_indexes(select.pos)?;
        let value_indexes = value_indexes(&plan, &key_indexes);
        widen_numbers(&mut plan, &value_indexes, &into);

        let selected: Vec<(&String, &Type)> = key_indexes
            .iter()
            .chain(&value_indexes)
            .map(|index| (&plan.columns[*index].name, &plan.columns[*index].value.ty))
            .collect();
        let target: Vec<(&String, &Type)> = into
            .columns
            .iter()
            .map(|column| (&column.name, &column.data_type))
            .collect();
        if key_indexes.len() != into.key_column_count() || selected != target {
            return schema_mismatch(select.pos, name, &into, &selected);
        }

        let writer = create_sink_writer(&mut plan, &into, &key_indexes, &value_indexes);
        let query =
            PersistentQuery::new("INSERTQUERY", text, plan, into, writer, self.layout_version);
        Ok(StatementOutcome::StartPersistentQuery(Arc::new(query)))
    }
}

/// Checks that the statement can create the stream or table that it names from the plan's result.
fn check_result_kind(create: &CreateHeader, plan: &Plan) -> Result<()> {
    let name = &create.name;

    if create.is_table && !plan.is_table() {
        let hint = "use CREATE STREAM, or add GROUP BY to produce a table";
        return error_at(
            name.position,
            format!("this query produces a stream of events, not table rows; {hint}"),
        );
    }
    if !create.is_table && plan.is_table() {
        return error_at(
            name.position,
            "this query produces a table, not a stream; use CREATE TABLE",
        );
    }

    let reads_one_source = matches!(plan.relation.node, RelationNode::Source(..));
    let copies_windows = plan.relation.window.is_some() && plan.group.is_none();
    if create.is_table && reads_one_source && copies_windows {
        let message = "cannot create a table directly from a windowed table; declare a stream on the windowed table's \
                       topic with CREATE STREAM and query that instead";
        return error_at(name.position, message);
    }

    Ok(())
}

/// Checks that a query can insert into `into`, which the statement refers to as `name`.
fn check_insert_target(name: &Identifier, into: &Source) -> Result<()> {
    let Identifier { text, position } = name;

    if into.is_table {
        let message = format!(
            "INSERT INTO .. SELECT requires a stream, but {text} is a table; a table can be written by only one query"
        );
        return error_at(*position, message);
    }

    if (0..into.columns.len()).any(|index| into.is_header_column(index)) {
        let message = format!("{text} has header columns, which a query cannot write");
        return error_at(*position, message);
    }

    Ok(())
}

/// Casts numeric result columns to the wider types of the target stream's columns where needed.
fn widen_numbers(plan: &mut Plan, value_indexes: &[usize], into: &Source) {
    let targets = &into.columns[into.key_column_count()..];

    for (index, target) in value_indexes.iter().zip(targets) {
        let value = &mut plan.columns[*index].value;
        if value.ty.is_number() && is_implicit_cast(&value.ty, &target.data_type) {
            *value = cast_to(value.clone(), &target.data_type);
        }
    }
}

/// Returns the error for a query whose `selected` columns differ from those of the stream `into`.
fn schema_mismatch<T>(
    pos: usize,
    name: &Identifier,
    into: &Source,
    selected: &[(&String, &Type)],
) -> Result<T> {
    let selected: Vec<String> = selected
        .iter()
        .map(|(column, ty)| format!("{column} {ty}"))
        .collect();

    let message = format!(
        "schema mismatch: {} has {}, but the query produces {}",
        name.text,
        into.format_columns(),
        selected.join(", ")
    );
    error_at(pos, message)
}

/// Returns the indexes of the result columns that are not in the key.
fn value_indexes(plan: &Plan, key_indexes: &[usize]) -> Vec<usize> {
    (0..plan.columns.len())
        .filter(|index| !key_indexes.contains(index))
        .collect()
}

/// Returns the columns of the output: first the key columns, then the value columns.
fn sink_columns(
    create: &CreateHeader,
    plan: &Plan,
    key_indexes: &[usize],
    value_indexes: &[usize],
) -> Vec<DeclaredColumn> {
    let declare = |index: usize, role: DeclaredColumnRole| DeclaredColumn {
        name: plan.columns[index].name.clone(),
        data_type: plan.columns[index].value.ty.clone(),
        role,
    };

    let mut columns = Vec::new();
    for index in key_indexes {
        columns.push(declare(*index, DeclaredColumnRole::Key));
    }
    if create.is_table && key_indexes.is_empty() {
        columns.push(generated_key_column(plan));
    }
    for index in value_indexes {
        columns.push(declare(*index, DeclaredColumnRole::Value));
    }

    columns
}

/// Checks that keys and values can be written in these layouts, and that they match the schemas of `topic`.
pub(super) fn check_sink_layouts(
    pos: usize,
    topic: &str,
    key: &SerdeLayout,
    value: &SerdeLayout,
    options: &WithClauseOptions,
    defaults: &FormatDefaults,
) -> Result<()> {
    for (side, layout) in [(KeyOrValue::Key, key), (KeyOrValue::Value, value)] {
        layout.check_writable(pos)?;

        if let Some(registry) = defaults.registry_for_inference() {
            let subject = SchemaSubject {
                registry,
                options,
                topic,
                side,
                format: layout.format,
            };
            subject.check_matches_schema(layout)?;
        }
    }

    Ok(())
}

/// Returns the value format that `options` set, or else that of the query's first source.
fn sink_value_format(
    plan: &Plan,
    options: &WithClauseOptions,
    defaults: &FormatDefaults,
) -> Result<Format> {
    let source_format = plan.relation.first_source.value.format;

    match options.parse_format(KeyOrValue::Value)? {
        Some(format) => format.check_registry(options.pos, defaults.registry.is_some()),
        None => options.apply_delimiter(source_format, "VALUE_DELIMITER"),
    }
}

/// Returns the retention that a query sets for its result topic, with its window's `RETENTION` or with `RETENTION_MS`.
fn result_retention_ms(
    plan: &Plan,
    is_compacted: bool,
    option_ms: Option<i64>,
) -> Result<Option<i64>> {
    let Some(window) = window_with_retention(plan) else {
        return Ok(option_ms);
    };
    if is_compacted {
        return error_at(
            window.pos,
            "RETENTION requires the GROUP BY columns in the result; select them",
        );
    }

    let retention = window.retention.unwrap_or_default();
    let (WindowKind::Tumbling(size) | WindowKind::Hopping(size, _) | WindowKind::Session(size)) =
        window.window_kind;
    if retention.is_zero() || retention < size.saturating_add(window.grace.unwrap_or_default()) {
        return error_at(
            window.pos,
            "RETENTION must be at least the window's size plus its GRACE PERIOD",
        );
    }

    let retention_ms = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
    if option_ms.is_some_and(|option_ms| option_ms != retention_ms) {
        return error_at(
            window.pos,
            "RETENTION_MS differs from the window's RETENTION; remove one of them",
        );
    }
    Ok(Some(retention_ms))
}

fn window_with_retention(plan: &Plan) -> Option<&Window> {
    let window = plan.group.as_ref()?.window.as_ref()?;
    window.retention.is_some().then_some(window)
}

/// Returns a window with `RETENTION` in any subquery of `relation`.
fn find_nested_retention(relation: &Relation) -> Option<&Window> {
    if let RelationNode::Queries(plans) | RelationNode::KeyedUnion(plans) = &relation.node
        && let Some(window) = plans.iter().find_map(window_with_retention)
    {
        return Some(window);
    }

    relation
        .children()
        .into_iter()
        .find_map(find_nested_retention)
}

/// Returns the result columns that form the output's key. A table whose key is not in any column does not have to
/// select it. The list is then empty, and the table gets a generated key.
fn sink_key_indexes(plan: &Plan, at: usize) -> Result<Vec<usize>> {
    let is_optional = plan.is_table() && plan.result_key().format == Format::None;
    match plan.selected_key_indexes(at) {
        // At least one column must remain for the value.
        Ok(indexes) if is_optional && indexes.len() == plan.columns.len() => Ok(Vec::new()),
        Err(_) if is_optional => Ok(Vec::new()),
        selected => selected,
    }
}

fn generated_key_column(plan: &Plan) -> DeclaredColumn {
    let mut name = "ROWKEY".to_owned();
    while plan.columns.iter().any(|column| column.name == name) {
        name.push('_');
    }
    DeclaredColumn {
        name,
        data_type: Type::String,
        role: DeclaredColumnRole::Key,
    }
}

/// Returns the key format that `options` set, or else one that is derived from the query.
fn sink_key_format(
    create: &CreateHeader,
    plan: &Plan,
    key_indexes: &[usize],
    options: &WithClauseOptions,
    defaults: &FormatDefaults,
) -> Result<Format> {
    let Some(format) = options.parse_format(KeyOrValue::Key)? else {
        return options.apply_delimiter(derived_key_format(plan, defaults), "KEY_DELIMITER");
    };

    // `FORMAT` is accepted for a result without a key, because it also sets the format of the values.
    let has_no_key = key_indexes.is_empty() && !create.is_table;
    let names_key_format = options.string_option("KEY_FORMAT").is_some();
    if has_no_key && names_key_format && format != Format::None {
        let hint = "the result has no key; remove KEY_FORMAT";
        return error_at(
            options.position_of("KEY_FORMAT"),
            format!("key format {} is set, but {hint}", format.name()),
        );
    }

    format.check_registry(options.pos, defaults.registry.is_some())
}

/// Returns the key format of a result whose statement sets none.
fn derived_key_format(plan: &Plan, defaults: &FormatDefaults) -> Format {
    // The keys of rankings can have several columns and contain `NULL`, which JSON can represent.
    if plan.result_key().format == Format::Json && plan.relation.has_ranking() {
        return Format::Json;
    }

    key_format(plan.relation.first_source.key.format, defaults.key)
}

/// Creates the writer that converts a plan's results to records of `into`.
fn create_sink_writer(
    plan: &mut Plan,
    into: &Source,
    key_indexes: &[usize],
    value_indexes: &[usize],
) -> ResultWriter {
    let values: Vec<Expr> = value_indexes
        .iter()
        .map(|index| plan.columns[*index].value.clone())
        .collect();
    let mut evaluated = values.clone();

    let mut time = None;
    if let Some(time_column) = &into.time
        && let Some(column) = plan
            .columns
            .iter()
            .find(|column| column.name == time_column.name)
    {
        evaluated.push(column.value.clone());
        time = Some((column.value.clone(), time_column.clone()));
    }

    let key = output_key(plan, into, key_indexes.len());
    let keys = plan.result_keys();
    let window = plan.windowing();
    plan.mark_used_columns(evaluated);

    ResultWriter {
        stale_headers: stale_schema_headers(&plan.relation.first_source, into, &key),
        key,
        values,
        value: into.value.clone(),
        time,
        keys,
        window,
    }
}

/// Returns the schema headers that do not describe the results. Only the `KAFKA` format copies bytes unchanged.
fn stale_schema_headers(from: &Source, into: &Source, key: &OutputKey) -> Vec<&'static str> {
    let copies_keys = matches!(key, OutputKey::Unchanged) && into.key.format == Format::Kafka;
    let copies_values = from.value.format == Format::Kafka && into.value.format == Format::Kafka;

    let mut stale = Vec::new();
    if !copies_keys {
        stale.push(KeyOrValue::Key.schema_header());
    }
    if !copies_values {
        stale.push(KeyOrValue::Value.schema_header());
    }
    stale
}

/// Decides how the keys of `into` are produced from a plan that selects `key_count` key columns.
fn output_key(plan: &Plan, into: &Source, key_count: usize) -> OutputKey {
    if key_count == 0 {
        return if into.is_table {
            OutputKey::Generated(into.key.clone())
        } else {
            OutputKey::None
        };
    }

    if let Some(key_exprs) = &plan.partition {
        return OutputKey::Computed(into.key.clone(), key_exprs.clone());
    }

    // A JSON key with several columns contains their names, which the query may have changed.
    let from = plan.result_key();
    let contains_names = from.format == Format::Json && key_count > 1;
    if from.format == into.key.format && !contains_names {
        OutputKey::Unchanged
    } else {
        OutputKey::Converted(from.clone(), into.key.clone())
    }
}
