//! Validates a statement against the current state and computes the records that apply it.

use super::{CommandTopic, Failed};
use crate::error::Error;
use crate::kept::{Kept, NewQueryIdentity, Record, StoredQuery, changes};
use crate::permissions::{Permissions, User};
use crate::registered::Registrar;
use crate::running::no_query;
use crate::session;
use crate::shared::{Changed, EngineRequest};
use crate::topics::Topics;
use authorizer::{Operation, Resource};
use sql_planner::{Catalog, Outcome, Persistent, Steer};
use std::sync::Arc;

/// Maximum total size in bytes of one user's stored streams, tables, types and queries.
const USER_BYTES_MAX: usize = 4 << 20;

/// The records that apply a change, and the response to send once they are written.
pub(super) struct PlannedChange {
    pub(super) records: Vec<Record>,
    pub(super) changed: Changed,
    /// A topic to delete after the records are written.
    pub(super) topic_gone: Option<String>,
}

impl PlannedChange {
    fn new(records: Vec<Record>, number: i64, command: String, message: String) -> PlannedChange {
        PlannedChange { records, changed: Changed { command, message, query: None, number }, topic_gone: None }
    }
}

/// Returns the source kind as it appears in ksqlDB command IDs.
fn kind(is_table: bool) -> &'static str {
    if is_table { "table" } else { "stream" }
}

impl CommandTopic {
    /// Validates a statement and computes its records. `number` is the change's unique sequence number.
    pub(super) async fn decide(&self, kept: &Kept, ask: &EngineRequest, number: i64) -> Result<PlannedChange, Failed> {
        let (client, permissions) = (self.log.client(), ask.permissions.as_ref());
        let mut catalog = kept.catalog.with_settings_of(&ask.session);
        let hidden = permissions.map(|permissions| permissions.restrict(&mut catalog)).unwrap_or_default();
        let statement = catalog.substitute(&ask.statement)?;
        let (before, outcome) = loop {
            let before = catalog.clone();
            match catalog.execute(&statement) {
                Ok(outcome) => break (before, outcome),
                Err(refused) => match &refused.missing {
                    Some(name) if session::guess(&mut catalog, client, permissions, name).await? => {}
                    _ => return Err(refused.into()),
                },
            }
        };
        let records = changes(&before, &catalog);
        let mut changed = records.iter().filter_map(|(key, _)| key.strip_prefix("source/"));
        if let Some(name) = changed.find(|name| hidden.contains(*name)) {
            let why = format!("{name} already exists, and you are not authorized to describe its topic");
            return Err(Error::Forbidden(why).into());
        }
        let mut decision = match &outcome {
            Outcome::Declared(source) => {
                let command = format!("{}/{}/create", kind(source.is_table), source.name);
                PlannedChange::new(records, number, command, format!("{} is declared", source.name))
            }
            Outcome::Persistent(query) => {
                let author = permissions.map(|permissions| permissions.user.clone());
                self.begin(kept, &catalog, (&statement, author), (query, number), records)?
            }
            Outcome::Steer { what, query } => steer(kept, *what, query.as_deref(), number)?,
            Outcome::Done(text) => without(kept, &before, records, number, text.clone(), None)?,
            Outcome::DeleteTopic(topic) => {
                let text = format!("the topic {topic} is deleted");
                without(kept, &before, records, number, text, Some(topic.clone()))?
            }
            _ => return Err(Failed::Refused(Error::said("this statement changes nothing"))),
        };
        permissions.map_or(Ok(()), |permissions| authorize(kept, permissions, &decision))?;
        decision.records.extend(ownership(kept, permissions, &decision.records));
        let next = kept.with(&decision.records)?;
        permissions.map_or(Ok(()), |permissions| check_quota(kept, &next, permissions))?;
        let topics = Topics { client, registrar: Registrar::Cluster(client), permissions };
        match &outcome {
            Outcome::Declared(source) => topics.prepare_declared(source).await?,
            Outcome::Persistent(query) => topics.prepare_result(query).await?,
            _ => {}
        }
        Ok(decision)
    }

    /// Computes the records that start a persistent query or replace an existing one.
    fn begin(
        &self,
        kept: &Kept,
        catalog: &Catalog,
        (statement, author): (&str, Option<User>),
        (query, number): (&Arc<Persistent>, i64),
        mut records: Vec<Record>,
    ) -> Result<PlannedChange, Failed> {
        let into = &query.into;
        let id = format!("{}_{}_{number}", query.kind, into.name);
        let mut beginning = NewQueryIdentity { application: format!("sql-{}", as_topic_name(&id)), id, author };
        if let Some(old) = kept.queries.values().find(|old| old.makes(&into.name)).filter(|_| makes(query)) {
            let name = &into.name;
            if !query.goes_on_from(&*old.plan(&self.shared.schemas())?) {
                return Err(Failed::Refused(Error::said(format!(
                    "the state of {name} would mean something else; DROP {name} first, or give the new one another name"
                ))));
            }
            beginning = NewQueryIdentity { id: old.id.clone(), application: old.application.clone(), ..beginning };
        }
        let begun = StoredQuery::new(beginning, statement, query, catalog)?;
        records.push(begun.record());
        let what = if makes(query) { "create" } else { "insert" };
        let command = format!("{}/{}/{what}", kind(into.is_table), into.name);
        let message = format!("{} is written to the topic {} by query {}", into.name, into.topic, begun.id);
        let mut decision = PlannedChange::new(records, number, command, message);
        decision.changed.query = Some(begun.id);
        Ok(decision)
    }
}

/// Checks that the user owns every source, type and query that a decision changes, or has ALTER on the cluster.
fn authorize(kept: &Kept, permissions: &Permissions, decision: &PlannedChange) -> Result<(), Error> {
    let mut existing = decision.records.iter().map(|(key, _)| key).filter(|key| kept.contains(key));
    if let Some(key) = existing.find(|key| kept.owner(key) != Some(&permissions.user.principal)) {
        let denied =
            |error| Error::Forbidden(format!("{} belongs to another user: {error}", key.replacen('/', " ", 1)));
        permissions.require(Operation::Alter, Resource::CLUSTER).map_err(denied)?;
    }
    decision.topic_gone.iter().try_for_each(|topic| permissions.require(Operation::Delete, Resource::topic(topic)))
}

/// Rejects a change that takes its user above [`USER_BYTES_MAX`], unless the user has ALTER on the cluster.
fn check_quota(before: &Kept, after: &Kept, permissions: &Permissions) -> Result<(), Error> {
    let principal = &permissions.user.principal;
    if after.bytes_of(principal) <= before.bytes_of(principal).max(USER_BYTES_MAX) {
        return Ok(());
    }
    permissions.require(Operation::Alter, Resource::CLUSTER).map_err(|error| {
        Error::Forbidden(format!("your statements would take more than {USER_BYTES_MAX} bytes; drop some ({error})"))
    })
}

/// Returns the records that name the owner of new sources and types, and remove the owner of dropped ones.
fn ownership(kept: &Kept, permissions: Option<&Permissions>, records: &[Record]) -> Vec<Record> {
    let owner = |(key, value): &Record| match value {
        Some(_) if !kept.contains(key) => Some((format!("owner/{key}"), Some(permissions?.user.principal.clone()))),
        None if kept.owners.contains_key(key) => Some((format!("owner/{key}"), None)),
        _ => None,
    };
    records.iter().filter(|(key, _)| !key.starts_with("query/")).filter_map(owner).collect()
}

/// Returns whether a query creates its output stream or table, as opposed to inserting into it.
fn makes(query: &Persistent) -> bool {
    query.kind != "INSERTQUERY"
}

impl StoredQuery {
    fn makes(&self, name: &str) -> bool {
        self.into == name && !self.id.starts_with("INSERTQUERY")
    }
}

/// Replaces the characters of a query ID that are not valid in group and topic names.
fn as_topic_name(id: &str) -> String {
    id.chars().map(|c| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' }).collect()
}

fn steer(kept: &Kept, what: Steer, id: Option<&str>, number: i64) -> Result<PlannedChange, Failed> {
    let is_meant = |query: &&Arc<StoredQuery>| id.is_none_or(|id| id.eq_ignore_ascii_case(&query.id));
    let meant: Vec<&Arc<StoredQuery>> = kept.queries.values().filter(is_meant).collect();
    if let Some(id) = id.filter(|_| meant.is_empty()) {
        return Err(Failed::Refused(no_query(id)));
    }
    let record = |query: &&Arc<StoredQuery>| match what {
        Steer::Terminate => (format!("query/{}", query.id), None),
        Steer::Pause | Steer::Resume => query.paused(what == Steer::Pause).record(),
    };
    let (name, said) = match what {
        Steer::Terminate => ("terminate", "terminated"),
        Steer::Pause => ("pause", "paused"),
        Steer::Resume => ("resume", "resumed"),
    };
    let ids: Vec<&str> = meant.iter().map(|query| query.id.as_str()).collect();
    let message =
        if ids.is_empty() { "there are no queries".to_owned() } else { format!("{said}: {}", ids.join(", ")) };
    let command = format!("{name}/{}/execute", id.unwrap_or("ALL"));
    Ok(PlannedChange::new(meant.iter().map(record).collect(), number, command, message))
}

/// Completes an alter or drop. Dropping a stream or table also terminates the query that created it, and fails if other
/// queries use it.
fn without(
    kept: &Kept,
    before: &Catalog,
    mut records: Vec<Record>,
    number: i64,
    text: String,
    topic_gone: Option<String>,
) -> Result<PlannedChange, Failed> {
    let mut command = "catalog/-/change".to_owned();
    let changed = records.first().and_then(|(key, value)| Some((key.split_once('/')?, value.is_some())));
    if let Some(((of, name), is_there)) = changed {
        let is_table = before.source(name).is_some_and(|source| source.is_table);
        let of = if of == "source" { kind(is_table) } else { of };
        command = format!("{of}/{name}/{}", if is_there { "alter" } else { "drop" });
    }
    let gone: Vec<String> = records
        .iter()
        .filter(|(_, value)| value.is_none())
        .filter_map(|(key, _)| key.strip_prefix("source/").map(str::to_owned))
        .collect();
    for name in &gone {
        let uses = |query: &&Arc<StoredQuery>| query.reads.contains(name) || query.into == *name && !query.makes(name);
        let users: Vec<&str> = kept.queries.values().filter(uses).map(|query| query.id.as_str()).collect();
        if !users.is_empty() {
            let users = users.join(", ");
            return Err(Failed::Refused(Error::said(format!(
                "{name} is used by {users}; TERMINATE those queries first"
            ))));
        }
        let makers = kept.queries.values().filter(|query| query.makes(name));
        records.extend(makers.map(|query| (format!("query/{}", query.id), None)));
    }
    Ok(PlannedChange { topic_gone, ..PlannedChange::new(records, number, command, text) })
}
