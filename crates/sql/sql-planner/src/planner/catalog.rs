//! The catalog of streams, tables, types and settings, and the execution of statements against it.

use crate::ast::{Assert, ColumnDefinition, Create, From, Item, Kind as Written, Role, Select, Statement, Steer};
use crate::compile::{Compiler, UserDefinedTypes, nearest};
use crate::error::{Refused, Result, refuse};
use crate::expr::{Clock, Expr};
use crate::formats::{Format, Registry, Schemas};
use crate::lexer::{Kind as TokenKind, substitute, tokens};
use crate::names::Name;
use crate::parser::Parser;
use crate::planner::plan::{Plan, plan};
use crate::planner::query::{Answer, Persistent, UnresolvedQuery};
use crate::planner::relation::SourceResolver;
use crate::source::{FormatDefaults, Options, PSEUDO, Source, create, declared, of_role};
use crate::types::{Type, quoted};
use crate::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

mod insert;
mod show;
mod sinks;

/// The streams, tables, types, settings and variables defined so far.
#[derive(Clone, Debug)]
pub struct Catalog {
    sources: BTreeMap<String, Arc<Source>>,
    types: UserDefinedTypes,
    settings: BTreeMap<String, String>,
    variables: BTreeMap<String, String>,
    clock: Clock,
    registry: Option<Registry>,
    /// True during [`Catalog::restore`].
    is_restoring: bool,
}

/// The kind of listing that a `SHOW` or `DESCRIBE` statement returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum About {
    /// `SHOW STREAMS`.
    Streams,
    /// `SHOW TABLES`.
    Tables,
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
}

/// The action that the caller must take for an executed statement.
#[derive(Debug)]
pub enum Outcome {
    /// No action is needed. Contains a status message.
    Done(String),
    /// A stream or table was declared. Create its topic if it specifies a partition count and the topic does not exist.
    Declared(Arc<Source>),
    /// Display a table.
    Table {
        /// The kind of listing.
        about: About,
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
    Steer {
        /// The action to apply.
        what: Steer,
        /// The query ID, or `None` for all queries.
        query: Option<String>,
    },
    /// Start a persistent query, which writes to a topic.
    Persistent(Arc<Persistent>),
    /// The result of a `SELECT` without `FROM`.
    Row {
        /// The column names and types.
        columns: Vec<(String, Type)>,
        /// The column values.
        row: Vec<Value>,
    },
    /// Run a transient query and return its results to the client.
    Answer(Arc<Answer>),
    /// Produce a record.
    Insert(InsertedRecord),
    /// Assert that this is the next record of its topic. Used only in tests.
    Expect(InsertedRecord),
    /// Delete a topic.
    DeleteTopic(String),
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

/// Splits text into statements, each with its byte offset.
#[must_use]
pub fn statements(text: &str) -> Vec<(usize, &str)> {
    let (mut found, mut start, mut at) = (Vec::new(), 0, 0);
    let bytes = text.as_bytes();
    let end_after =
        |from: usize, end: &str| text[from..].find(end).map_or(text.len(), |length| from + length + end.len());
    while at < text.len() {
        at = match bytes[at] {
            quote @ (b'\'' | b'"' | b'`') => end_after(at + 1, std::str::from_utf8(&[quote]).unwrap_or("'")),
            b'-' if bytes.get(at + 1) == Some(&b'-') => end_after(at, "\n"),
            b'/' if bytes.get(at + 1) == Some(&b'*') => end_after(at, "*/"),
            b';' => {
                found.push((start, &text[start..=at]));
                start = at + 1;
                at + 1
            }
            _ => at + 1,
        };
    }
    found.push((start, &text[start..]));
    found.retain(|(_, text)| Parser::new(text).map_or(true, |mut parser| !parser.is_at_end()));
    found
}

/// Returns whether a statement changes shared state: streams, tables, types or running queries.
#[must_use]
pub fn is_change(statement: &str) -> bool {
    let parsed = Parser::new(statement).and_then(|mut parser| parser.statement());
    matches!(
        parsed,
        Ok(Some(
            Statement::CreateSource(..)
                | Statement::CreateAs(..)
                | Statement::InsertSelect(..)
                | Statement::Drop { .. }
                | Statement::Alter { .. }
                | Statement::CreateType { .. }
                | Statement::DropType { .. }
                | Statement::Steer(..)
        ))
    )
}

impl Catalog {
    /// Creates an empty catalog. `clock` returns milliseconds since the Unix epoch, for `UNIX_TIMESTAMP()`.
    #[must_use]
    pub fn new(clock: fn() -> i64) -> Catalog {
        Catalog {
            sources: BTreeMap::new(),
            types: BTreeMap::new(),
            settings: BTreeMap::new(),
            variables: BTreeMap::new(),
            clock: Clock(clock),
            registry: None,
            is_restoring: false,
        }
    }

    /// Sets the schema registry, which is needed to read records that carry a schema ID.
    #[must_use]
    pub fn with_schemas(self, schemas: Arc<dyn Schemas>) -> Catalog {
        Catalog { registry: Some(Registry::new(schemas)), ..self }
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
    /// Fails if a value carries a schema ID and the registry cannot be queried.
    pub fn guess(&mut self, name: &str, topic: &str, samples: &[crate::Sample<'_>]) -> Result<()> {
        if let Some((registry, value)) = self.registry.as_ref().zip(samples.iter().find_map(|(_, value)| *value)) {
            registry.fetch(value).map_err(|why| Refused::new(0, why))?;
        }
        self.sources
            .insert(name.to_owned(), Arc::new(crate::infer::source(name, topic, samples, self.registry.as_ref())));
        Ok(())
    }

    /// Sets a property, as `SET` does.
    pub fn set(&mut self, name: &str, value: &str) {
        self.settings.insert(name.to_owned(), value.to_owned());
    }

    /// Returns the value of a property assigned with `SET`.
    #[must_use]
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }

    /// Defines a variable, as `DEFINE` does.
    pub fn define(&mut self, name: &str, value: &str) {
        self.variables.insert(name.to_owned(), value.to_owned());
    }

    /// Returns all properties assigned with `SET`.
    #[must_use]
    pub fn settings(&self) -> &BTreeMap<String, String> {
        &self.settings
    }

    /// Returns a copy of this catalog with the properties and variables of `session`.
    #[must_use]
    pub fn with_settings_of(&self, session: &Catalog) -> Catalog {
        Catalog { settings: session.settings.clone(), variables: session.variables.clone(), ..self.clone() }
    }

    /// Returns the name and `CREATE TYPE` statement of each user-defined type.
    pub fn types(&self) -> impl Iterator<Item = (&str, String)> {
        self.types.iter().map(|(name, of)| (name.as_str(), format!("CREATE TYPE {} AS {of}", quoted(name))))
    }

    /// Returns the declarations of the named types that a valid `statement` may refer to.
    #[must_use]
    pub fn types_in(&self, statement: &str) -> Vec<String> {
        let names = tokens(statement).into_iter().flatten().filter_map(|token| match token.kind {
            TokenKind::Word(name) | TokenKind::Quoted(name) => Some(name),
            _ => None,
        });
        let names: BTreeSet<String> = names.collect();
        self.types().filter(|(name, _)| names.contains(*name)).map(|(_, declaration)| declaration).collect()
    }

    /// Removes a stream or table from the catalog.
    pub fn forget_source(&mut self, name: &str) {
        self.sources.remove(name);
    }

    /// Removes a type from the catalog.
    pub fn forget_type(&mut self, name: &str) {
        self.types.remove(name);
    }

    /// Substitutes variables in a statement.
    ///
    /// # Errors
    ///
    /// Fails if a variable is undefined or the substituted values exceed the size limit.
    pub fn substitute(&self, text: &str) -> Result<String> {
        if text.contains("${") { substitute(text, &self.variables) } else { Ok(text.to_owned()) }
    }

    fn defaults(&self) -> Result<FormatDefaults> {
        let format = |name: &str| self.setting(name).map(|format| Format::named(0, format)).transpose();
        Ok(FormatDefaults {
            key: format("ksql.persistence.default.format.key")?.unwrap_or(Format::Kafka),
            value: format("ksql.persistence.default.format.value")?,
            is_wrapped: self.setting("ksql.persistence.wrap.single.values") != Some("false"),
            registry: self.registry.clone(),
            is_restored: self.is_restoring,
        })
    }

    /// Parses and plans one statement, and applies its changes to the catalog.
    ///
    /// # Errors
    ///
    /// Fails if the statement is rejected, in which case the catalog is unchanged.
    pub fn execute(&mut self, text: &str) -> Result<Outcome> {
        let text = self.substitute(text)?;
        let mut parser = Parser::new(&text)?;
        match parser.statement()? {
            Some(statement) => self.run(statement, &parser.canonical()),
            None => Ok(Outcome::Done(String::new())),
        }
    }

    /// Executes a previously accepted statement, such as a [`Source::declaration`]. Does not query the registry, so
    /// schemas registered since then add no columns.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Catalog::execute`].
    pub fn restore(&mut self, text: &str) -> Result<Outcome> {
        self.is_restoring = true;
        let outcome = self.execute(text);
        self.is_restoring = false;
        outcome
    }

    /// Executes a parsed statement. `text` is its canonical form, from which query IDs are derived.
    fn run(&mut self, statement: Statement, text: &str) -> Result<Outcome> {
        let done = |text: String| Ok(Outcome::Done(text));
        match statement {
            Statement::CreateSource(create, columns) => self.create_source(&create, &columns),
            Statement::CreateAs(create, select) => self.create_as(&create, &select, text),
            Statement::InsertSelect(name, select) => self.insert_select(&name, &select, text),
            Statement::InsertValues { name, columns, values } => {
                self.insert(&name, &columns, &values).map(Outcome::Insert)
            }
            Statement::Drop { name, is_table, if_exists, delete_topic } => {
                self.drop_source(&name, is_table, if_exists, delete_topic)
            }
            Statement::Alter { name, is_table, columns } => self.alter(&name, is_table, &columns),
            Statement::CreateType { name, if_not_exists, of } => {
                if self.types.contains_key(&name.text) && !if_not_exists {
                    return refuse(name.at, format!("a type named {} already exists; DROP TYPE {0} first", name.text));
                }
                let of = Type::resolve(&of, &self.types)?;
                crate::limits::check_type(name.at, &of)?;
                self.types.entry(name.text.clone()).or_insert(of);
                done(format!("{} is defined as a type", name.text))
            }
            Statement::DropType { name, if_exists } => match self.types.remove(&name.text) {
                None if !if_exists => refuse(name.at, format!("there is no type {}", name.text)),
                _ => done(format!("there is no type {} any more", name.text)),
            },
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
                self.variables.retain(|known, _| !known.eq_ignore_ascii_case(&name));
                done(format!("{name} is not defined"))
            }
            Statement::Show { what } => self.show(&what),
            Statement::Describe { name, is_function } => self.describe(&name, is_function),
            Statement::Explain(statement) => self.explain(*statement, text),
            Statement::ExplainQuery(query) => Ok(Outcome::ExplainQuery(query.text)),
            Statement::Steer(what, query) => Ok(Outcome::Steer { what, query: query.map(|query| query.text) }),
            Statement::Select(select) if select.from.name.text.is_empty() => self.row(&select),
            Statement::Select(select) => self.answer(&select).map(|answer| Outcome::Answer(Arc::new(answer))),
            Statement::Print { topic, from_beginning, limit } => {
                Ok(Outcome::Print { topic: topic.text, from_beginning, limit })
            }
            Statement::Assert(assert) => self.assert(assert),
        }
    }

    /// Evaluates a `SELECT` without `FROM`.
    fn row(&self, select: &Select) -> Result<Outcome> {
        let (mut columns, mut row) = (Vec::new(), Vec::new());
        for (at, item) in &select.items {
            let Item::Value(written, name) = item else {
                return refuse(*at, "there is nothing to read here; write FROM and a stream, table or topic");
            };
            let value = Compiler::new(&[], &self.types, self.clock).compile(written)?;
            let name = name.as_ref().map_or_else(|| format!("KSQL_COL_{}", columns.len()), |name| name.text.clone());
            row.push(value.constant(*at)?);
            columns.push((name, value.of));
        }
        Ok(Outcome::Row { columns, row })
    }

    fn known(&self, name: &Name) -> Result<&Arc<Source>> {
        if name.text.is_empty() {
            return refuse(name.at, "missing FROM clause; specify a stream, table or topic");
        }
        match self.sources.get(&name.text) {
            Some(source) => Ok(source),
            None => {
                let known: Vec<&str> = self.sources.keys().map(String::as_str).collect();
                let quoted = known.iter().find(|known| known.eq_ignore_ascii_case(&name.text));
                let near = match quoted {
                    Some(known) if **known != known.to_uppercase() => format!("; write `{known}`, in quotes"),
                    Some(known) => format!("; write {known}, without quotes"),
                    None => nearest(&name.text, &known),
                };
                let message = format!("there is no stream or table {}{near}", name.text);
                Err(Refused { missing: Some(name.text.clone()), ..Refused::new(name.at, message) })
            }
        }
    }

    fn create_source(&mut self, create: &Create, columns: &[ColumnDefinition]) -> Result<Outcome> {
        let made = self::create(create, columns, &self.types, self.defaults()?)?;
        if self.keeps_old(create)? {
            return Ok(Outcome::Done(format!("{} is there already", made.name)));
        }
        self.register(create, made).map(Outcome::Declared)
    }

    /// Returns whether `IF NOT EXISTS` keeps an existing stream or table. Fails on a name conflict without
    /// `OR REPLACE`.
    fn keeps_old(&self, create: &Create) -> Result<bool> {
        let name = &create.name;
        match self.sources.get(&name.text) {
            None => Ok(false),
            Some(_) if create.if_not_exists => Ok(true),
            Some(_) if create.or_replace => Ok(false),
            Some(_) => {
                refuse(name.at, format!("{0} already exists; use CREATE OR REPLACE, or DROP {0} first", name.text))
            }
        }
    }

    fn register(&mut self, create: &Create, made: Source) -> Result<Arc<Source>> {
        if let Some(old) = self.sources.get(&made.name) {
            check_replaced(create.name.at, old, &made)?;
        }
        let made = Arc::new(made);
        self.sources.insert(made.name.clone(), made.clone());
        Ok(made)
    }

    fn plan(&self, select: &Select, keeps: bool) -> Result<Plan> {
        plan(self, select, keeps)
    }

    fn drop_source(&mut self, name: &Name, is_table: bool, if_exists: bool, delete_topic: bool) -> Result<Outcome> {
        let source = match self.known(name) {
            Ok(source) => source.clone(),
            Err(_) if if_exists => return Ok(Outcome::Done(format!("there is no {}", name.text))),
            Err(refused) => return Err(refused),
        };
        if source.is_table != is_table {
            let kind = if source.is_table { "TABLE" } else { "STREAM" };
            return refuse(name.at, format!("{0} is a {kind}; use DROP {kind} {0}", name.text));
        }
        if delete_topic && source.is_read_only {
            return refuse(
                name.at,
                format!("cannot delete the topic of {}: a SOURCE does not own its topic", name.text),
            );
        }
        self.sources.remove(&name.text);
        Ok(match delete_topic {
            true => Outcome::DeleteTopic(source.topic.clone()),
            false => Outcome::Done(format!("there is no {} any more; its topic {} stays", name.text, source.topic)),
        })
    }

    fn alter(&mut self, name: &Name, is_table: bool, columns: &[ColumnDefinition]) -> Result<Outcome> {
        let source = self.known(name)?.clone();
        if source.is_table != is_table || source.is_read_only {
            return refuse(
                name.at,
                format!("cannot alter {}: it is a SOURCE, or STREAM/TABLE does not match its type", name.text),
            );
        }
        let mut altered = (*source).clone();
        for column in declared(columns, is_table, &self.types)? {
            if column.role != Role::Value || altered.columns.iter().any(|known| known.name == column.name) {
                return refuse(name.at, format!("only new value columns can be added to {}", name.text));
            }
            altered.columns.push(column);
        }
        altered.value = source.value.with_columns(of_role(&altered.columns, &Role::Value));
        altered.value.check(name.at, false)?;
        self.sources.insert(name.text.clone(), Arc::new(altered));
        Ok(Outcome::Done(format!("added columns to {}", name.text)))
    }

    /// Plans a transient query, which may contain subqueries in expressions.
    fn answer(&self, select: &Select) -> Result<Answer> {
        let (mut known, mut inner, mut refused) = (select.clone(), Vec::new(), None);
        if select.emit.is_none() {
            known.each_query(&mut |one| {
                let Written::Query(query) = &one.kind else { return };
                match self.value(one.at, query) {
                    // The subquery's type is known now; its rows are filled in later.
                    Ok((answer, of)) => {
                        inner.push(Arc::new(answer));
                        one.kind = Written::Known(Vec::new(), of);
                    }
                    Err(why) => refused = refused.take().or(Some(why)),
                }
            });
        }
        if let Some(refused) = refused {
            return Err(refused);
        }
        let open = |inner| Box::new(UnresolvedQuery { select: select.clone(), catalog: self.clone(), inner });
        Ok(Answer { open: Some(inner).filter(|inner| !inner.is_empty()).map(open), ..self.closed(&known)? })
    }

    /// Plans a single-column subquery and returns it with its column type.
    fn value(&self, at: usize, query: &Select) -> Result<(Answer, Type)> {
        if query.emit.is_some() {
            return refuse(at, "EMIT is not allowed in this subquery: it must finish before the outer query starts");
        }
        let answer = self.answer(query)?;
        match &answer.columns[..] {
            [(_, of)] => {
                let of = of.clone();
                Ok((answer, of))
            }
            columns => refuse(at, format!("the subquery returns {} columns; expected one", columns.len())),
        }
    }

    /// Plans a transient query that has no unresolved subqueries.
    pub(crate) fn closed(&self, select: &Select) -> Result<Answer> {
        let mut plan = self.plan(select, false)?;
        if let Some(one) = select.partition_by.first() {
            return refuse(one.at, "PARTITION BY applies only to queries that write to a topic; remove it");
        }
        let follows = select.emit.is_some();
        if follows && let Some((by, _)) = select.order_by.first() {
            return refuse(by.at, "an unbounded result cannot be sorted; remove EMIT CHANGES or ORDER BY");
        }
        let columns = plan.columns.iter().map(|column| (column.name.clone(), column.value.of.clone())).collect();
        let is_window = |value: &Expr| {
            let column = value.as_column().filter(|_| plan.group.is_none()).map(|at| &plan.relation.columns[at]);
            column.is_some_and(|column| PSEUDO[3..].contains(&column.name.as_str()))
        };
        let is_key = |column: &crate::planner::plan::ResultColumn| {
            let is_one = plan.keys.iter().flatten().any(|key| *key == column.value);
            plan.is_table() && (is_one || is_window(&column.value))
        };
        let keys = plan.columns.iter().map(is_key).collect();
        let evaluated: Vec<Expr> = plan
            .columns
            .iter()
            .map(|column| &column.value)
            .chain(plan.order.iter().map(|(by, _)| by))
            .cloned()
            .collect();
        plan.use_columns(evaluated);
        Ok(Answer { plan, follows, columns, keys, open: None })
    }

    fn assert(&self, assert: Assert) -> Result<Outcome> {
        match assert {
            Assert::Values { name, columns, values } => self.insert(&name, &columns, &values).map(Outcome::Expect),
            Assert::Topic { name } => {
                Err(Refused::unsupported(name.at, "ASSERT TOPIC is not supported yet; use SHOW TOPICS"))
            }
            Assert::Source { name, is_table, columns, settings } => {
                let source = self.known(&name)?;
                Options::new(name.at, &settings)?;
                let wanted = declared(&columns, is_table, &self.types)?;
                let wanted = wanted.iter().map(|column| (&column.name, &column.of, &column.role));
                let is_same = source.columns.iter().map(|column| (&column.name, &column.of, &column.role)).eq(wanted);
                if source.is_table != is_table || !is_same {
                    return refuse(name.at, format!("{} has {}", name.text, source.schema()));
                }
                Ok(Outcome::Done(format!("{} matches the assertion", name.text)))
            }
        }
    }
}

impl SourceResolver for Catalog {
    fn source(&self, from: &From) -> Result<Arc<Source>> {
        self.known(&from.name).cloned()
    }

    fn types(&self) -> &UserDefinedTypes {
        &self.types
    }

    fn clock(&self) -> Clock {
        self.clock
    }

    fn limit(&self, aggregate: &str) -> Option<usize> {
        self.setting(&format!("ksql.functions.{}.limit", aggregate.to_lowercase()))?.parse().ok()
    }
}

/// Checks that `CREATE OR REPLACE` only appends value columns or changes the query.
fn check_replaced(at: usize, old: &Source, made: &Source) -> Result<()> {
    let name = &made.name;
    if old.is_read_only || made.is_read_only {
        return refuse(at, format!("{name} is a SOURCE; DROP {name} first"));
    }
    if old.is_table != made.is_table {
        return refuse(at, format!("cannot replace a stream with a table or vice versa; DROP {name} first"));
    }
    if old.key != made.key || old.value.format != made.value.format || old.topic != made.topic {
        return refuse(at, format!("cannot change the topic, key or value format of {name}; DROP {name} first"));
    }
    if !made.value.columns.starts_with(&old.value.columns) {
        return refuse(at, format!("replacing {name} can only append columns; its schema is {}", old.schema()));
    }
    Ok(())
}
