//! The catalog of streams, tables, types and settings, and the execution of statements against it.

use crate::ast::{
    AssertStatement, ColumnDefinition, CreateHeader, DeclaredColumnRole, FromClause, QueryControl,
    Select, Statement, WithOption,
};
use crate::compile::{UserDefinedTypes, suggest_name};
use crate::error::{Result, SqlError, error_at};
use crate::expr::{Clock, Expr};
use crate::formats::{Format, KeyOrValue, Registry, SchemaLookup};
use crate::layout_version::LayoutVersion;
use crate::lexer::{TokenType as TokenKind, substitute_variables, tokenize};
use crate::names::{Identifier, TypeName, stored_name};
use crate::parser::{Parser, ViewStatement, parse_create_view};
use crate::plain_view::{PlainView, ViewDefinition};
use crate::planner::plan::{Plan, is_window_bound, plan_query};
use crate::planner::query::{PersistentQuery, TransientQuery};
use crate::planner::relation::SourceResolver;
use crate::source::{
    DeclaredColumn, FormatDefaults, Source, WithClauseOptions, build_declared_source,
    columns_with_role, resolve_columns,
};
use crate::types::{Type, quote_identifier};
use crate::view::ViewPlanner;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

mod create_view;
mod insert;
mod relations;
mod show;
mod sinks;

/// The streams, tables, types, settings and variables defined so far.
#[derive(Clone, Debug)]
pub struct Catalog {
    sources: BTreeMap<String, Arc<Source>>,
    plain_views: BTreeMap<String, Arc<PlainView>>,
    /// The relations that the query of each materialized view reads.
    materialized_inputs: BTreeMap<String, Vec<String>>,
    types: UserDefinedTypes,
    settings: BTreeMap<String, String>,
    variables: BTreeMap<String, String>,
    clock: Clock,
    registry: Option<Registry>,
    view_planner: Option<Arc<dyn ViewPlanner>>,
    /// Whether [`Catalog::restore`] is currently replaying a statement that was accepted earlier.
    is_restoring: bool,
    /// The version with which continuous queries are planned.
    layout_version: LayoutVersion,
}

/// The kind of listing that a `SHOW` or `DESCRIBE` statement returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListingKind {
    /// `SHOW STREAMS`.
    Streams,
    /// `SHOW TABLES`.
    Tables,
    /// `SHOW VIEWS`.
    Views,
    /// `SHOW TYPES`.
    Types,
    /// `SHOW PROPERTIES`.
    Settings,
    /// `SHOW VARIABLES`.
    Variables,
    /// `SHOW FUNCTIONS`.
    Functions,
    /// `DESCRIBE`, with the name of the stream or table.
    Columns(String),
    /// `DESCRIBE` of a plain view.
    ViewColumns,
}

/// The action that the caller must take for an executed statement.
#[derive(Debug)]
pub enum StatementOutcome {
    /// No action is needed. Contains a status message.
    Done(String),
    /// A stream or table was declared. If the declaration specifies a partition count and the topic does not exist, the
    /// caller must create the topic.
    SourceDeclared(Arc<Source>),
    /// Display a tabular listing, such as the output of `SHOW` or `DESCRIBE`.
    Table {
        /// The kind of listing.
        listing_kind: ListingKind,
        /// The column names.
        columns: Vec<&'static str>,
        /// The rows.
        rows: Vec<Vec<String>>,
    },
    /// List the topics.
    Topics,
    /// List the running queries.
    Queries,
    /// Show the topology of a running query.
    ExplainQuery(String),
    /// Pause, resume or terminate a running query.
    ControlQuery {
        /// The action to apply.
        action: QueryControl,
        /// The query ID, or `None` for all queries.
        query: Option<String>,
    },
    /// Start a persistent query, which writes to a topic.
    StartPersistentQuery(Arc<PersistentQuery>),
    /// Run a transient query and return its results to the client.
    RunTransientQuery(Arc<TransientQuery>),
    /// Plan the query of a plain view, and pass the result to [`Catalog::create_plain_view`].
    DefineView(ViewDefinition),
    /// A stream, table or view was renamed. The caller must update the persistent queries that use it.
    Renamed {
        /// The old name.
        from: String,
        /// The new name.
        to: String,
    },
    /// Produce these records, in order.
    Insert(Vec<InsertedRecord>),
    /// Assert that the given record is the next record in its topic. Used only in tests.
    AssertRecord(InsertedRecord),
    /// Delete the topics of dropped streams, tables or materialized views.
    DeleteTopics {
        /// The topic names.
        topics: Vec<String>,
        /// The status message.
        message: String,
    },
    /// Print a topic's records.
    Print {
        /// The topic name.
        topic: String,
        /// Whether to start at the beginning of the topic instead of printing only new records.
        from_beginning: bool,
        /// Maximum number of records to print.
        limit: Option<usize>,
    },
}

/// A record produced by `INSERT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InsertedRecord {
    /// The destination topic.
    pub topic: String,
    /// The serialized key.
    pub key: Option<Vec<u8>>,
    /// The serialized value.
    pub value: Option<Vec<u8>>,
    /// The record timestamp, if the statement sets one.
    pub timestamp: Option<i64>,
}

/// Returns whether a statement changes shared state: streams, tables, views, types or running queries.
#[must_use]
pub fn is_change(statement: &str) -> bool {
    if ViewStatement::is_create(statement) || matches!(parse_create_view(statement), Ok(Some(_))) {
        return true;
    }

    let parsed = Parser::new(statement).and_then(|mut parser| parser.parse_next_statement());
    matches!(
        parsed,
        Ok(Some(
            Statement::CreateSource(..)
                | Statement::CreateAs(..)
                | Statement::InsertSelect(..)
                | Statement::Drop(..)
                | Statement::Rename { .. }
                | Statement::Alter { .. }
                | Statement::CreateType { .. }
                | Statement::DropType { .. }
                | Statement::QueryControl(..)
        ))
    )
}

impl Catalog {
    /// Creates an empty catalog. `clock` returns milliseconds since the Unix epoch, for `UNIX_TIMESTAMP()`.
    #[must_use]
    pub fn new(clock: fn() -> i64) -> Catalog {
        Catalog {
            sources: BTreeMap::new(),
            plain_views: BTreeMap::new(),
            materialized_inputs: BTreeMap::new(),
            types: BTreeMap::new(),
            settings: BTreeMap::new(),
            variables: BTreeMap::new(),
            clock: Clock(clock),
            registry: None,
            view_planner: None,
            is_restoring: false,
            layout_version: LayoutVersion::LATEST,
        }
    }

    /// Sets the schema registry, which is needed to read records that carry a schema ID.
    #[must_use]
    pub fn with_schema_lookup(self, schemas: Arc<dyn SchemaLookup>) -> Catalog {
        Catalog {
            registry: Some(Registry::new(schemas)),
            ..self
        }
    }

    /// Like [`Catalog::with_schema_lookup`], but also applies to the streams and tables that are already declared.
    pub fn replace_schema_lookup(&mut self, schemas: Arc<dyn SchemaLookup>) {
        let registry = Registry::new(schemas);

        for source in self.sources.values_mut() {
            if let Some(key) = source.key.with_registry(&registry) {
                Arc::make_mut(source).key = key;
            }
            if let Some(value) = source.value.with_registry(&registry) {
                Arc::make_mut(source).value = value;
            }
        }

        self.registry = Some(registry);
    }

    /// Looks up a stream or table by name.
    #[must_use]
    pub fn source(&self, name: &str) -> Option<&Arc<Source>> {
        self.sources.get(name)
    }

    /// Returns all streams and tables.
    pub fn sources(&self) -> impl Iterator<Item = &Arc<Source>> {
        self.sources.values()
    }

    /// Declares a stream over an undeclared topic, inferring its columns from sample records.
    ///
    /// # Errors
    ///
    /// Fails if the values refer to schemas and the registry cannot be queried.
    pub fn infer_stream(
        &mut self,
        name: &str,
        topic: &str,
        samples: &[crate::SampleRecord],
    ) -> Result<()> {
        let source = crate::infer::infer_source(name, topic, samples, self.registry.as_ref())
            .map_err(|reason| SqlError::new(0, reason))?;
        self.sources.insert(name.to_owned(), Arc::new(source));
        Ok(())
    }

    /// Sets a property, as `SET` does.
    pub fn set_property(&mut self, name: &str, value: &str) {
        self.settings.insert(name.to_owned(), value.to_owned());
    }

    /// Makes this catalog plan continuous queries with the state and the result types of an existing query.
    pub fn set_layout_version(&mut self, version: LayoutVersion) {
        self.layout_version = version;
    }

    /// Returns the value of a property assigned with `SET`.
    #[must_use]
    pub fn setting_value(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }

    /// Defines a variable, as `DEFINE` does.
    pub fn define_variable(&mut self, name: &str, value: &str) {
        self.variables.insert(name.to_owned(), value.to_owned());
    }

    /// Returns all properties assigned with `SET`.
    #[must_use]
    pub fn settings(&self) -> &BTreeMap<String, String> {
        &self.settings
    }

    /// Returns all variables defined with `DEFINE`.
    #[must_use]
    pub fn variables(&self) -> &BTreeMap<String, String> {
        &self.variables
    }

    /// Removes a property, as `UNSET` does.
    pub fn unset_property(&mut self, name: &str) {
        self.settings.remove(name);
    }

    /// Returns a copy of this catalog whose `SET` properties, `DEFINE` variables and view planner are replaced by
    /// those of the `session` catalog.
    #[must_use]
    pub fn with_session_settings(&self, session: &Catalog) -> Catalog {
        Catalog {
            settings: session.settings.clone(),
            variables: session.variables.clone(),
            view_planner: session.view_planner.clone(),
            ..self.clone()
        }
    }

    /// Returns the name and `CREATE TYPE` statement of each user-defined type.
    pub fn types(&self) -> impl Iterator<Item = (&str, String)> {
        self.types.iter().map(|(name, ty)| {
            (
                name.as_str(),
                format!("CREATE TYPE {} AS {ty}", quote_identifier(name)),
            )
        })
    }

    /// Returns the `CREATE TYPE` statement of each user-defined type whose name appears in `statement`, which must be
    /// valid SQL.
    #[must_use]
    pub fn referenced_types(&self, statement: &str) -> Vec<String> {
        let mut names = BTreeSet::new();
        for token in tokenize(statement).into_iter().flatten() {
            if let TokenKind::Word(name) | TokenKind::QuotedIdentifier(name) = token.kind {
                names.insert(name);
            }
        }

        self.types()
            .filter(|(name, _)| names.contains(*name))
            .map(|(_, declaration)| declaration)
            .collect()
    }

    /// Removes a stream, table or view from the catalog.
    pub fn remove_source(&mut self, name: &str) {
        self.sources.remove(name);
        self.plain_views.remove(name);
        self.materialized_inputs.remove(name);
    }

    /// Removes a type from the catalog.
    pub fn remove_type(&mut self, name: &str) {
        self.types.remove(name);
    }

    /// Substitutes variables in a statement.
    ///
    /// # Errors
    ///
    /// Fails if a variable is undefined or the substituted values exceed the size limit.
    pub fn substitute_variables(&self, text: &str) -> Result<String> {
        if text.contains("${") {
            substitute_variables(text, &self.variables)
        } else {
            Ok(text.to_owned())
        }
    }

    fn format_defaults(&self) -> Result<FormatDefaults> {
        let format = |name: &str| {
            self.setting_value(name)
                .map(|format| Format::from_name(0, format))
                .transpose()
        };
        Ok(FormatDefaults {
            key: format("ksql.persistence.default.format.key")?.unwrap_or(Format::Kafka),
            value: format("ksql.persistence.default.format.value")?,
            wraps_single_value: self.setting_value("ksql.persistence.wrap.single.values")
                != Some("false"),
            registry: self.registry.clone(),
            is_restoring: self.is_restoring,
        })
    }

    /// Parses and plans one statement, and applies its changes to the catalog.
    ///
    /// # Errors
    ///
    /// Fails if the statement is rejected, in which case the catalog is unchanged.
    pub fn execute(&mut self, text: &str) -> Result<StatementOutcome> {
        let text = self.substitute_variables(text)?;
        if let Some(view) = ViewStatement::parse(&text)? {
            return self.create_view(&view);
        }
        if let Some(definition) = parse_create_view(&text)? {
            return Ok(StatementOutcome::DefineView(definition));
        }

        let mut parser = Parser::new(&text)?;
        match parser.parse_next_statement()? {
            Some(statement) => self.execute_parsed(statement, &parser.canonical_text()),
            None => Ok(StatementOutcome::Done(String::new())),
        }
    }

    /// Executes a statement that was accepted earlier, such as one returned by [`Source::to_create_statement`]. The
    /// schema registry is not queried, so schemas registered since the original execution cannot add columns.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Catalog::execute`].
    pub fn restore(&mut self, text: &str) -> Result<StatementOutcome> {
        self.is_restoring = true;
        let outcome = self.execute(text);
        self.is_restoring = false;
        outcome
    }

    /// Executes a parsed statement. `text` is its canonical form, from which query IDs are derived.
    fn execute_parsed(&mut self, statement: Statement, text: &str) -> Result<StatementOutcome> {
        let done = |text: String| Ok(StatementOutcome::Done(text));

        match statement {
            Statement::CreateSource(create, columns) => self.create_source(&create, &columns),
            Statement::CreateAs(create, select) => self.execute_create_as(&create, &select, text),
            Statement::InsertSelect(name, options, select) => {
                self.reject_insert_options(&options)?;
                self.execute_insert_select(&name, &select, text)
            }
            Statement::InsertValues {
                name,
                options,
                columns,
                rows,
            } => {
                self.reject_insert_options(&options)?;
                self.build_insert_records(&name, &columns, &rows)
                    .map(StatementOutcome::Insert)
            }
            Statement::RestoreView(view) => self.restore_plain_view(view),
            Statement::Drop(statement) => self.drop_relation(&statement),
            Statement::Rename {
                name,
                kind,
                new_name,
            } => self.rename_relation(&name, kind, &new_name),
            Statement::Alter {
                name,
                is_table,
                columns,
            } => self.execute_alter(&name, is_table, &columns),
            Statement::CreateType {
                name,
                if_not_exists,
                ty,
            } => self.create_type(&name, if_not_exists, &ty),
            Statement::DropType { name, if_exists } => self.drop_type(&name, if_exists),
            Statement::Set(name, value) => {
                self.settings.insert(name.clone(), value.clone());
                done(format!("{name} is {value}"))
            }
            Statement::Unset(name) => {
                self.settings.remove(&name);
                done(format!("{name} is not set"))
            }
            Statement::Define(name, value) => {
                self.variables.insert(name.clone(), value.clone());
                done(format!("{name} is {value}"))
            }
            Statement::Undefine(name) => {
                self.variables
                    .retain(|defined, _| !defined.eq_ignore_ascii_case(&name));
                done(format!("{name} is not defined"))
            }
            Statement::Show { object_type } => self.show(&object_type),
            Statement::Describe {
                name,
                is_function: true,
            } => show::describe_function(&name),
            Statement::Describe {
                name,
                is_function: false,
            } => self.describe_relation(&name),
            Statement::Explain(statement) => self.explain(*statement, text),
            Statement::ExplainQuery(query) => Ok(StatementOutcome::ExplainQuery(query.text)),
            Statement::QueryControl(action, query) => Ok(StatementOutcome::ControlQuery {
                action,
                query: query.map(|query| query.text),
            }),
            Statement::Select(select) => self
                .plan_transient(&select)
                .map(|transient| StatementOutcome::RunTransientQuery(Arc::new(transient))),
            Statement::Print {
                topic,
                from_beginning,
                limit,
            } => Ok(StatementOutcome::Print {
                topic: topic.text,
                from_beginning,
                limit,
            }),
            Statement::Assert(assert) => self.execute_assert(assert),
        }
    }

    /// Executes `CREATE TYPE`.
    fn create_type(
        &mut self,
        name: &Identifier,
        if_not_exists: bool,
        written: &TypeName,
    ) -> Result<StatementOutcome> {
        let Identifier { text, position } = name;
        // A statement that is being restored was accepted earlier, so its name is not checked again.
        if Type::is_built_in(name) && !self.is_restoring {
            return error_at(
                *position,
                format!("{text} is a built-in type; use another name"),
            );
        }
        if self.types.contains_key(text) && !if_not_exists {
            let message = format!("a type named {text} already exists; DROP TYPE {text} first");
            return error_at(*position, message);
        }

        let ty = Type::resolve(written, &self.types)?;
        crate::limits::check_type(*position, &ty)?;

        // With `IF NOT EXISTS`, an existing type keeps its definition.
        self.types.entry(text.clone()).or_insert(ty);
        Ok(StatementOutcome::Done(format!("type {text} is defined")))
    }

    fn drop_type(&mut self, name: &Identifier, if_exists: bool) -> Result<StatementOutcome> {
        let Identifier { text, position } = name;

        let removed = self.types.remove(text);
        if removed.is_none() && !if_exists {
            return error_at(*position, format!("type {text} does not exist"));
        }

        Ok(StatementOutcome::Done(format!("type {text} was dropped")))
    }

    /// Returns the stream or table `name`. Fails if it is missing or is a plain view.
    fn lookup_source(&self, name: &Identifier) -> Result<&Arc<Source>> {
        if name.text.is_empty() {
            return error_at(
                name.position,
                "missing FROM clause; specify a stream, table or topic",
            );
        }

        if let Some(view) = self.find_plain_view(&name.text) {
            let message = format!(
                "{} is a view, which only bounded queries and other views can read; make it a materialized view",
                view.name
            );
            return error_at(name.position, message);
        }

        if let Some(source) = self.sources.get(&name.text) {
            return Ok(source);
        }

        let suggestion = self.suggest_source(&name.text);
        let message = format!("unknown stream or table {}{suggestion}", name.text);
        Err(SqlError {
            missing_source_name: Some(name.text.clone()),
            ..SqlError::new(name.position, message)
        })
    }

    /// Returns the end of an error message that suggests a stream or table with a name similar to `unknown`.
    fn suggest_source(&self, unknown: &str) -> String {
        let names: Vec<&str> = self.sources.keys().map(String::as_str).collect();
        let Some(name) = names.iter().find(|name| name.eq_ignore_ascii_case(unknown)) else {
            return suggest_name(unknown, &names);
        };

        if *name == name.to_uppercase() {
            format!("; did you mean {name}, without quotes?")
        } else {
            format!("; did you mean the quoted name `{name}`?")
        }
    }

    /// Executes `CREATE STREAM` or `CREATE TABLE` without a query. A materialized view has this form only when stored.
    fn create_source(
        &mut self,
        create: &CreateHeader,
        columns: &[ColumnDefinition],
    ) -> Result<StatementOutcome> {
        if create.is_view && !self.is_restoring {
            return error_at(
                create.name.position,
                "expected CREATE MATERIALIZED VIEW .. AS SELECT",
            );
        }

        let created =
            self::build_declared_source(create, columns, &self.types, self.format_defaults()?)?;
        if self.should_keep_existing(create)? {
            return Ok(StatementOutcome::Done(format!(
                "{} already exists",
                created.name
            )));
        }
        self.register_source(create, created)
            .map(StatementOutcome::SourceDeclared)
    }

    /// Returns true if the stream or table already exists and the statement has `IF NOT EXISTS`. Fails if it already
    /// exists and the statement has neither `IF NOT EXISTS` nor `OR REPLACE`.
    fn should_keep_existing(&self, create: &CreateHeader) -> Result<bool> {
        let name = &create.name;
        if let Some(view) = self.find_plain_view(&name.text) {
            if create.if_not_exists {
                return Ok(true);
            }
            let message = format!("{0} already exists; DROP VIEW {0} first", view.name);
            return error_at(name.position, message);
        }

        match self.sources.get(&name.text) {
            None => Ok(false),
            Some(_) if create.if_not_exists => Ok(true),
            Some(_) if create.or_replace => Ok(false),
            Some(_) => error_at(
                name.position,
                format!(
                    "{} already exists; use CREATE OR REPLACE, or {} first",
                    name.text,
                    self.drop_statement(&name.text)
                ),
            ),
        }
    }

    fn register_source(&mut self, create: &CreateHeader, created: Source) -> Result<Arc<Source>> {
        if let Some(old) = self.sources.get(&created.name) {
            check_replacement(create.name.position, old, &created)?;
        }
        let created = Arc::new(created);
        self.sources.insert(created.name.clone(), created.clone());
        Ok(created)
    }

    fn plan(&self, select: &Select, is_persistent: bool) -> Result<Plan> {
        plan_query(self, select, is_persistent)
    }

    /// Appends value columns to a stream or table. `is_table` is the kind that the statement names.
    fn execute_alter(
        &mut self,
        name: &Identifier,
        is_table: bool,
        columns: &[ColumnDefinition],
    ) -> Result<StatementOutcome> {
        let source = self.lookup_source(name)?.clone();
        if source.is_view {
            let message = format!(
                "cannot alter {}: a materialized view has the columns of its query",
                name.text
            );
            return error_at(name.position, message);
        }
        if source.is_table != is_table || source.is_read_only {
            return error_at(
                name.position,
                format!(
                    "cannot alter {}: either it is a read-only SOURCE, or the statement names the wrong kind (STREAM or TABLE)",
                    name.text
                ),
            );
        }

        let mut altered = (*source).clone();
        for column in resolve_columns(columns, is_table, &self.types)? {
            let exists = altered
                .columns
                .iter()
                .any(|existing| existing.name == column.name);
            if exists || column.role != DeclaredColumnRole::Value {
                return error_at(
                    name.position,
                    format!("only new value columns can be added to {}", name.text),
                );
            }
            altered.columns.push(column);
        }

        let value_columns = columns_with_role(&altered.columns, &DeclaredColumnRole::Value);
        altered.value = source.value.with_columns(value_columns);
        altered
            .value
            .check_columns_supported(name.position, KeyOrValue::Value)?;

        self.sources.insert(name.text.clone(), Arc::new(altered));
        Ok(StatementOutcome::Done(format!(
            "added columns to {}",
            name.text
        )))
    }

    fn plan_transient(&self, select: &Select) -> Result<TransientQuery> {
        let mut plan = self.plan(select, false)?;
        check_transient_clauses(select)?;

        let mut columns = Vec::new();
        let mut keys = Vec::new();
        let mut evaluated = Vec::new();
        for column in &plan.columns {
            columns.push((column.name.clone(), column.value.ty.clone()));
            keys.push(is_table_key(&plan, &column.value));
            evaluated.push(column.value.clone());
        }

        plan.mark_used_columns(evaluated);
        Ok(TransientQuery {
            plan,
            columns,
            keys,
        })
    }

    /// Executes `ASSERT`. An assertion about a record is returned to the caller, which can read the topic.
    fn execute_assert(&self, assert: AssertStatement) -> Result<StatementOutcome> {
        match assert {
            AssertStatement::Values {
                name,
                columns,
                values,
            } => self
                .build_insert_record(&name, &columns, &values)
                .map(StatementOutcome::AssertRecord),
            AssertStatement::Topic { name } => Err(SqlError::unsupported(
                name.position,
                "ASSERT TOPIC is not supported yet; use SHOW TOPICS",
            )),
            AssertStatement::Source {
                name,
                is_table,
                columns,
                settings,
            } => self.assert_source(&name, is_table, &columns, &settings),
        }
    }

    /// Checks that the source `name` has this kind, these columns and these options.
    fn assert_source(
        &self,
        name: &Identifier,
        is_table: bool,
        columns: &[ColumnDefinition],
        settings: &[WithOption],
    ) -> Result<StatementOutcome> {
        let source = self.lookup_source(name)?;
        let expected = resolve_columns(columns, is_table, &self.types)?;
        if source.is_table != is_table || !are_same_columns(&source.columns, &expected) {
            return error_at(
                name.position,
                format!("{} has {}", name.text, source.format_columns()),
            );
        }

        source.check_has_options(&WithClauseOptions::new(name.position, settings)?)?;
        Ok(StatementOutcome::Done(format!(
            "{} matches the assertion",
            name.text
        )))
    }
}

impl SourceResolver for Catalog {
    fn source(&self, from: &FromClause) -> Result<Arc<Source>> {
        let text =
            stored_name(&from.name.text, |name| self.sources.contains_key(name)).into_owned();
        self.lookup_source(&Identifier {
            text,
            position: from.name.position,
        })
        .cloned()
    }

    fn layout_version(&self) -> LayoutVersion {
        self.layout_version
    }

    fn types(&self) -> &UserDefinedTypes {
        &self.types
    }

    fn clock(&self) -> Clock {
        self.clock
    }

    fn setting(&self, name: &str) -> Option<&str> {
        self.setting_value(name)
    }
}

/// Checks that a transient query has `EMIT`, and no clause that needs a topic or a finite result.
fn check_transient_clauses(select: &Select) -> Result<()> {
    if let Some(first) = select.partition_by.first() {
        return error_at(
            first.pos,
            "PARTITION BY applies only to queries that write to a topic; remove it",
        );
    }

    if select.emit.is_none() {
        return error_at(
            select.pos,
            "this planner runs only continuous queries; add EMIT CHANGES",
        );
    }

    if let Some((first, _)) = select.order_by.first() {
        return error_at(
            first.pos,
            "an unbounded result cannot be sorted; remove EMIT CHANGES or ORDER BY",
        );
    }

    Ok(())
}

/// Returns whether a selected value is part of the key of the plan's result. A stream has no such values.
fn is_table_key(plan: &Plan, value: &Expr) -> bool {
    if !plan.is_table() {
        return false;
    }
    if plan.keys.iter().flatten().any(|key| key == value) {
        return true;
    }

    // The window of a windowed source is part of its key.
    match value.as_column() {
        Some(index) if plan.group.is_none() => is_window_bound(&plan.relation.columns[index].name),
        _ => false,
    }
}

/// Returns whether both lists have columns with the same names, types and roles, in the same order.
fn are_same_columns(actual: &[DeclaredColumn], expected: &[DeclaredColumn]) -> bool {
    let is_same = |(a, b): (&DeclaredColumn, &DeclaredColumn)| {
        a.name == b.name && a.data_type == b.data_type && a.role == b.role
    };

    actual.len() == expected.len() && actual.iter().zip(expected).all(is_same)
}

/// Checks that `CREATE OR REPLACE` is compatible with the existing stream or table. The only changes allowed are
/// appending value columns, widening value columns from `INT` to `BIGINT` or from either to `DOUBLE`, and changing the
/// query.
fn check_replacement(pos: usize, old: &Source, created: &Source) -> Result<()> {
    let name = &created.name;
    let kind = if old.is_table { "TABLE" } else { "STREAM" };

    if old.is_view {
        let message = format!("{name} is a materialized view; DROP MATERIALIZED VIEW {name} first");
        return error_at(pos, message);
    }
    if old.is_read_only || created.is_read_only {
        return error_at(pos, format!("{name} is a SOURCE; DROP {kind} {name} first"));
    }
    if old.is_table != created.is_table {
        let message =
            format!("cannot replace a stream with a table or vice versa; DROP {kind} {name} first");
        return error_at(pos, message);
    }

    let has_same_storage = old.key == created.key
        && old.value.format == created.value.format
        && old.topic == created.topic;
    if !has_same_storage {
        let message = format!(
            "cannot change the topic, key or value format of {name}; DROP {kind} {name} first"
        );
        return error_at(pos, message);
    }

    if !keeps_value_columns(old, created) {
        return error_at(
            pos,
            format!(
                "CREATE OR REPLACE can only append columns to {name} or widen its numbers; its current columns are {}",
                old.format_columns()
            ),
        );
    }

    Ok(())
}

/// Returns whether the value columns of `created` start with those of `old`, each with the same or a wider type.
fn keeps_value_columns(old: &Source, created: &Source) -> bool {
    let old_columns = &old.value.columns;
    let new_columns = &created.value.columns;
    if new_columns.len() < old_columns.len() {
        return false;
    }

    // These formats store numbers of different types in incompatible ways, without a schema in each record.
    let can_widen = !matches!(old.value.format.name(), "KAFKA" | "PROTOBUF_NOSR");

    for ((old_name, from), (new_name, to)) in old_columns.iter().zip(new_columns) {
        let is_widened = matches!(
            (from, to),
            (Type::Int, Type::BigInt) | (Type::Int | Type::BigInt, Type::Double)
        );
        let is_compatible = from == to || (is_widened && can_widen);
        if old_name != new_name || !is_compatible {
            return false;
        }
    }

    true
}
