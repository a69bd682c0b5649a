//! The streams, tables, types and settings that statements know, and what statements do.

use crate::ast::{Assert, ColumnOf, Create, From, Item, Kind as Written, Role, Select, Statement, Steer};
use crate::compile::{Compiler, OwnTypes, nearest};
use crate::error::{Refused, Result, refuse};
use crate::expr::{Clock, Expr};
use crate::formats::{Format, Registry, Schemas};
use crate::lexer::{Kind as TokenKind, substitute, tokens};
use crate::names::Name;
use crate::parser::Parser;
use crate::planner::plan::{Plan, plan};
use crate::planner::query::{Answer, Open, Persistent};
use crate::planner::relation::Sources;
use crate::source::{Defaults, Options, PSEUDO, Source, create, declared, of_role};
use crate::types::{Type, quoted};
use crate::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

mod insert;
mod show;
mod sinks;

/// All that statements have made so far.
#[derive(Clone, Debug)]
pub struct Catalog {
    sources: BTreeMap<String, Arc<Source>>,
    types: OwnTypes,
    settings: BTreeMap<String, String>,
    variables: BTreeMap<String, String>,
    clock: Clock,
    registry: Option<Registry>,
    /// True during [`Catalog::restore`].
    is_restoring: bool,
}

/// The things that a table lists.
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

/// The work that follows from a statement.
#[derive(Debug)]
pub enum Outcome {
    /// Nothing; this can be told.
    Done(String),
    /// A stream or table was declared; its topic is to be made where it has a number of partitions and is not there.
    Declared(Arc<Source>),
    /// A table to show.
    Table {
        /// The things that it lists.
        about: About,
        /// The names of its columns.
        columns: Vec<&'static str>,
        /// Its rows.
        rows: Vec<Vec<String>>,
    },
    /// The topics are to be shown.
    Topics,
    /// The running queries are to be shown.
    Queries,
    /// The steps of a running query are to be shown.
    ExplainQuery(String),
    /// Something is to be done to a running query.
    Steer {
        /// The way.
        what: Steer,
        /// Its id; `None` for all.
        query: Option<String>,
    },
    /// A query is to run that writes a topic.
    Persistent(Arc<Persistent>),
    /// A `SELECT` without `FROM`.
    Row {
        /// The columns' names and types.
        columns: Vec<(String, Type)>,
        /// Their values.
        row: Vec<Value>,
    },
    /// A query is to be answered.
    Answer(Arc<Answer>),
    /// A record is to be written.
    Insert(Inserted),
    /// The next record of a topic has to be this one. Only tests say so.
    Expect(Inserted),
    /// A topic is to be deleted.
    DeleteTopic(String),
    /// A topic's records are to be shown.
    Print {
        /// The topic.
        topic: String,
        /// All of them, and not only new ones.
        from_beginning: bool,
        /// How many.
        limit: Option<usize>,
    },
}

/// A record of `INSERT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inserted {
    /// Its topic.
    pub topic: String,
    /// Its key.
    pub key: Option<Vec<u8>>,
    /// Its value.
    pub value: Option<Vec<u8>>,
    /// Its time, where the statement has one.
    pub timestamp: Option<i64>,
}

/// The statements of a text, each with its place.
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

/// Whether a statement changes what others see: streams, tables, types, and the queries that run.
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
    /// Nothing but the functions. `clock` gives the milliseconds since 1970 began, for `UNIX_TIMESTAMP()`.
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

    /// The same with the schemas of a registry, by which records can be read that name one.
    #[must_use]
    pub fn with_schemas(self, schemas: Arc<dyn Schemas>) -> Catalog {
        Catalog { registry: Some(Registry::new(schemas)), ..self }
    }

    /// A stream or table by its name.
    #[must_use]
    pub fn source(&self, name: &str) -> Option<&Arc<Source>> {
        self.sources.get(name)
    }

    /// All streams and tables.
    pub fn sources(&self) -> impl Iterator<Item = &Arc<Source>> {
        self.sources.values()
    }

    /// Declares a topic that nobody has declared, by what some of its records look like.
    ///
    /// # Errors
    /// When a value names a schema, and the registry cannot be asked for it.
    pub fn guess(&mut self, name: &str, topic: &str, samples: &[crate::Sample<'_>]) -> Result<()> {
        if let Some((registry, value)) = self.registry.as_ref().zip(samples.iter().find_map(|(_, value)| *value)) {
            registry.fetch(value).map_err(|why| Refused::new(0, why))?;
        }
        self.sources
            .insert(name.to_owned(), Arc::new(crate::infer::source(name, topic, samples, self.registry.as_ref())));
        Ok(())
    }

    /// Sets what `SET` sets.
    pub fn set(&mut self, name: &str, value: &str) {
        self.settings.insert(name.to_owned(), value.to_owned());
    }

    /// The value that `SET` has set.
    #[must_use]
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }

    /// Gives a variable its value, as `DEFINE` does.
    pub fn define(&mut self, name: &str, value: &str) {
        self.variables.insert(name.to_owned(), value.to_owned());
    }

    /// All that `SET` has set.
    #[must_use]
    pub fn settings(&self) -> &BTreeMap<String, String> {
        &self.settings
    }

    /// These declarations with the settings and variables of somebody else.
    #[must_use]
    pub fn with_settings_of(&self, session: &Catalog) -> Catalog {
        Catalog { settings: session.settings.clone(), variables: session.variables.clone(), ..self.clone() }
    }

    /// The user's own types, each as the statement that makes it.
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

    /// Forgets a stream or table.
    pub fn forget_source(&mut self, name: &str) {
        self.sources.remove(name);
    }

    /// Forgets a type.
    pub fn forget_type(&mut self, name: &str) {
        self.types.remove(name);
    }

    /// A statement's text with the values of variables in it.
    ///
    /// # Errors
    /// When a variable has none.
    pub fn substitute(&self, text: &str) -> Result<String> {
        if text.contains("${") { substitute(text, &self.variables) } else { Ok(text.to_owned()) }
    }

    fn defaults(&self) -> Result<Defaults> {
        let format = |name: &str| self.setting(name).map(|format| Format::named(0, format)).transpose();
        Ok(Defaults {
            key: format("ksql.persistence.default.format.key")?.unwrap_or(Format::Kafka),
            value: format("ksql.persistence.default.format.value")?,
            is_wrapped: self.setting("ksql.persistence.wrap.single.values") != Some("false"),
            registry: self.registry.clone(),
            is_restored: self.is_restoring,
        })
    }

    /// Understands one statement and remembers what it makes.
    ///
    /// # Errors
    /// When it is refused; nothing has changed then.
    pub fn execute(&mut self, text: &str) -> Result<Outcome> {
        let text = self.substitute(text)?;
        let mut parser = Parser::new(&text)?;
        match parser.statement()? {
            Some(statement) => self.run(statement, &parser.canonical()),
            None => Ok(Outcome::Done(String::new())),
        }
    }

    /// Executes a statement that was accepted earlier, such as a [`Source::declaration`]. The registry is not asked, so
    /// schemas that were registered since then add no columns.
    ///
    /// # Errors
    /// As [`Catalog::execute`].
    pub fn restore(&mut self, text: &str) -> Result<Outcome> {
        self.is_restoring = true;
        let outcome = self.execute(text);
        self.is_restoring = false;
        outcome
    }

    /// `text` is that of the statement, from which queries get their ids.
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

    /// Works out expressions that read nothing.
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

    fn create_source(&mut self, create: &Create, columns: &[ColumnOf]) -> Result<Outcome> {
        let made = self::create(create, columns, &self.types, self.defaults()?)?;
        if self.keeps_old(create)? {
            return Ok(Outcome::Done(format!("{} is there already", made.name)));
        }
        self.register(create, made).map(Outcome::Declared)
    }

    /// If `IF NOT EXISTS` leaves what is there.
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

    fn alter(&mut self, name: &Name, is_table: bool, columns: &[ColumnOf]) -> Result<Outcome> {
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

    /// An answer, also to a query with others in it that stand for values.
    fn answer(&self, select: &Select) -> Result<Answer> {
        let (mut known, mut inner, mut refused) = (select.clone(), Vec::new(), None);
        if select.emit.is_none() {
            known.each_query(&mut |one| {
                let Written::Query(query) = &one.kind else { return };
                match self.value(one.at, query) {
                    // Its rows come later, and its type is known now.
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
        let open = |inner| Box::new(Open { select: select.clone(), catalog: self.clone(), inner });
        Ok(Answer { open: Some(inner).filter(|inner| !inner.is_empty()).map(open), ..self.closed(&known)? })
    }

    /// A query that stands for values, and their type.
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

    /// An answer to a query in which all values are known.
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
        let is_key = |column: &crate::planner::plan::Selected| {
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

impl Sources for Catalog {
    fn source(&self, from: &From) -> Result<Arc<Source>> {
        self.known(&from.name).cloned()
    }

    fn types(&self) -> &OwnTypes {
        &self.types
    }

    fn clock(&self) -> Clock {
        self.clock
    }

    fn limit(&self, aggregate: &str) -> Option<usize> {
        self.setting(&format!("ksql.functions.{}.limit", aggregate.to_lowercase()))?.parse().ok()
    }
}

/// Only new columns at the end, and other queries, may replace something.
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
