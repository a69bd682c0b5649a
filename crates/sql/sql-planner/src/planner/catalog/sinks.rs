//! Persistent queries: derives the output stream or table, and how results are serialized to its topic.

use super::{Catalog, StatementOutcome};
use crate::ast::{CreateHeader, DeclaredColumnRole, Select, Window, WindowKind};
use crate::cast::is_implicit_cast;
use crate::compile::cast_to;
use crate::error::{Result, error_at};
use crate::expr::Expr;
use crate::formats::{Format, KeyOrValue};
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
        if let Some(window) = find_nested_retention(&plan.relation).filter(|_| !self.is_restoring) {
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

    pub(super) fn execute_create_as(
        &mut self,
        create: &CreateHeader,
        select: &Select,
        text: &str,
    ) -> Result<StatementOutcome> {
        let plan = self.plan_persistent(select)?;
        let name = &create.name;
        match (create.is_table, plan.is_table()) {
            (true, false) => {
                let hint = "use CREATE STREAM, or add GROUP BY to produce a table";
                return error_at(
                    name.position,
                    format!("this query produces a stream of events, not table rows; {hint}"),
                );
            }
            (false, true) => {
                return error_at(
                    name.position,
                    "this query produces a table, not a stream; use CREATE TABLE",
                );
            }
            _ => {}
        }
        let is_one_table =
            create.is_table && matches!(plan.relation.node, RelationNode::Source(..));
        if is_one_table && plan.relation.window.is_some() && plan.group.is_none() {
            return error_at(
                name.position,
                "cannot create a table directly from a windowed table; declare a stream on the windowed table's topic with CREATE STREAM and query that instead",
            );
        }
        if self.should_keep_existing(create)? {
            return Ok(StatementOutcome::Done(format!(
                "{} already exists",
                name.text
            )));
        }
        let (created, plan, writer) = self.derive_sink(create, select, plan)?;
        let into = self.register_source(create, created)?;
        Ok(StatementOutcome::StartPersistentQuery(Arc::new(
            PersistentQuery::new(
                if create.is_table { "CTAS" } else { "CSAS" },
                text,
                plan,
                into,
                writer,
            ),
        )))
    }

    /// Derives a query's output stream or table and the writer for its records.
    fn derive_sink(
        &self,
        create: &CreateHeader,
        select: &Select,
        mut plan: Plan,
    ) -> Result<(Source, Plan, ResultWriter)> {
        let (name, defaults) = (&create.name, self.format_defaults()?);
        let options = WithClauseOptions::new(name.position, &create.settings)?;
        let key_indexes = sink_key_indexes(&plan, select.pos)?;
        let first = plan.relation.first_source.clone();
        let column = |role: DeclaredColumnRole| {
            move |column: &crate::planner::plan::ResultColumn| DeclaredColumn {
                name: column.name.clone(),
                data_type: column.value.ty.clone(),
                role: role.clone(),
            }
        };
        let is_value = |at: &usize| !key_indexes.contains(at);
        let values: Vec<usize> = (0..plan.columns.len()).filter(is_value).collect();
        if values.is_empty() {
            let message = "the result has no value columns; select a non-key column, or copy the key into the value with AS_VALUE(..)";
            return error_at(select.pos, message);
        }
        let keys = key_indexes
            .iter()
            .map(|at| &plan.columns[*at])
            .map(column(DeclaredColumnRole::Key));
        let keys = keys.chain(
            (create.is_table && key_indexes.is_empty()).then(|| generated_key_column(&plan)),
        );
        let columns: Vec<DeclaredColumn> = keys
            .chain(
                values
                    .iter()
                    .map(|at| &plan.columns[*at])
                    .map(column(DeclaredColumnRole::Value)),
            )
            .collect();
        let key_format = sink_key_format(create, &plan, &key_indexes, &options, &defaults)?;
        let window = plan.windowing().filter(|_| !key_indexes.is_empty());
        let value_format = match (options.parse_format(false)?, first.value.format) {
            (Some(format), _) => format.check_registry(options.pos, defaults.registry.is_some())?,
            (None, format) => options.apply_delimiter(format, "VALUE_DELIMITER")?,
        };
        let topic = options.string_option("KAFKA_TOPIC").map_or_else(
            || {
                format!(
                    "{}{}",
                    self.setting_value("ksql.output.topic.name.prefix")
                        .unwrap_or_default(),
                    name.text
                )
            },
            str::to_owned,
        );
        let (key, value) =
            defaults.key_and_value_layouts(&options, &topic, key_format, value_format, &columns)?;
        for (side, layout) in [(KeyOrValue::Key, &key), (KeyOrValue::Value, &value)] {
            layout.check_writable(name.position)?;
            if let Some(registry) = defaults.registry_for_inference() {
                SchemaSubject {
                    registry,
                    options: &options,
                    topic: &topic,
                    side,
                    format: layout.format,
                }
                .check_matches_schema(layout)?;
            }
        }
        let is_compacted = create.is_table && window.is_none();
        let mut topic_settings = options.topic_settings(is_compacted)?;
        match result_retention_ms(&plan, is_compacted, topic_settings.retention_ms) {
            Ok(retention_ms) => topic_settings.retention_ms = retention_ms,
            Err(_) if self.is_restoring => {}
            Err(error) => return Err(error),
        }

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
        let writer = create_sink_writer(&mut plan, &source, &key_indexes, &values);
        Ok((source, plan, writer))
    }

    pub(super) fn execute_insert_select(
        &mut self,
        name: &Identifier,
        select: &Select,
        text: &str,
    ) -> Result<StatementOutcome> {
        let into = self.lookup_writable_source(name)?;
        if into.is_table {
            return error_at(
                name.position,
                format!(
                    "INSERT INTO .. SELECT requires a stream, but {} is a table; a table can be written by only one query",
                    name.text
                ),
            );
        }
        if into.columns.iter().any(|column| {
            matches!(
                column.role,
                DeclaredColumnRole::Headers | DeclaredColumnRole::Header(_)
            )
        }) {
            return error_at(
                name.position,
                format!(
                    "{} has header columns, which a query cannot write",
                    name.text
                ),
            );
        }
        let mut plan = self.plan_persistent(select)?;
        if plan.is_table() {
            return error_at(
                select.pos,
                "this query produces a table, which cannot be inserted into a stream",
            );
        }
        let key_indexes = plan.selected_key_indexes(select.pos)?;
        let values: Vec<usize> = (0..plan.columns.len())
            .filter(|at| !key_indexes.contains(at))
            .collect();
        // Cast numeric result columns to the wider types of the target stream's columns where needed.
        for (at, target) in values.iter().zip(&into.columns[into.key_column_count()..]) {
            let value = &mut plan.columns[*at].value;
            if value.ty.is_number() && is_implicit_cast(&value.ty, &target.data_type) {
                *value = cast_to(value.clone(), &target.data_type);
            }
        }
        let selected = key_indexes
            .iter()
            .chain(&values)
            .map(|at| (&plan.columns[*at].name, &plan.columns[*at].value.ty));
        let target = into
            .columns
            .iter()
            .map(|column| (&column.name, &column.data_type));
        if key_indexes.len() != into.key_column_count() || !selected.clone().eq(target) {
            let selected: Vec<String> = selected.map(|(name, ty)| format!("{name} {ty}")).collect();
            return error_at(
                select.pos,
                format!(
                    "schema mismatch: {} has {}, but the query produces {}",
                    name.text,
                    into.format_columns(),
                    selected.join(", ")
                ),
            );
        }
        let writer = create_sink_writer(&mut plan, &into, &key_indexes, &values);
        Ok(StatementOutcome::StartPersistentQuery(Arc::new(
            PersistentQuery::new("INSERTQUERY", text, plan, into, writer),
        )))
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

fn sink_key_format(
    create: &CreateHeader,
    plan: &Plan,
    key_indexes: &[usize],
    options: &WithClauseOptions,
    defaults: &FormatDefaults,
) -> Result<Format> {
    let has_no_key = key_indexes.is_empty() && !create.is_table;
    // The keys of rankings can have several columns and contain `NULL`, which JSON can represent.
    let needs_json = plan.result_key().format == Format::Json && plan.relation.has_ranking();
    match options.parse_format(true)? {
        Some(Format::None) if has_no_key => Ok(Format::None),
        Some(format) if has_no_key && options.string_option("KEY_FORMAT").is_some() => {
            let hint = "the result has no key; remove KEY_FORMAT";
            error_at(
                options.position_of("KEY_FORMAT"),
                format!("key format {} is set, but {hint}", format.name()),
            )
        }
        Some(format) => format.check_registry(options.pos, defaults.registry.is_some()),
        None if needs_json => options.apply_delimiter(Format::Json, "KEY_DELIMITER"),
        None => {
            let format = key_format(plan.relation.first_source.key.format, defaults.key);
            options.apply_delimiter(format, "KEY_DELIMITER")
        }
    }
}

/// Creates the writer that converts a plan's results to records of `into`.
fn create_sink_writer(
    plan: &mut Plan,
    into: &Source,
    key_indexes: &[usize],
    values: &[usize],
) -> ResultWriter {
    let values: Vec<Expr> = values
        .iter()
        .map(|at| plan.columns[*at].value.clone())
        .collect();
    let time = into.time.as_ref().and_then(|time| {
        let column = plan
            .columns
            .iter()
            .find(|column| column.name == time.name)?;
        Some((column.value.clone(), time.clone()))
    });
    let from = plan.result_key();
    let is_same =
        from.format == into.key.format && (from.format != Format::Json || key_indexes.len() == 1);
    let key = match &plan.partition {
        _ if key_indexes.is_empty() && into.is_table => OutputKey::Generated(into.key.clone()),
        _ if key_indexes.is_empty() => OutputKey::None,
        Some(by) => OutputKey::Computed(into.key.clone(), by.clone()),
        None if is_same => OutputKey::Unchanged,
        None => OutputKey::Converted(from.clone(), into.key.clone()),
    };
    let (keys, window) = (plan.result_keys(), plan.windowing());
    plan.mark_used_columns(
        values
            .iter()
            .chain(time.iter().map(|(column, _)| column))
            .cloned()
            .collect(),
    );
    ResultWriter {
        key,
        values,
        value: into.value.clone(),
        time,
        keys,
        window,
    }
}
