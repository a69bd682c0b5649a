//! Validates a statement against the current state and computes the records that apply it.

use super::{ApplyChangeError, CommandTopic};
use crate::error::Error;
use crate::partitioning::{check_internal_topic_names, choose_partitioning};
use crate::permissions::{Permissions, User};
use crate::query_runner::query_not_found;
use crate::registry::SchemaRegistrar;
use crate::session;
use crate::shared_state::{CommandResult, EngineRequest};
use crate::stored_state::{
    CommandRecord, NewQueryIdentity, StoredQuery, StoredState, catalog_diff_records,
};
use crate::topics::TopicPreparer;
use authorizer::{Operation, Resource};
use sql_planner::{Catalog, PersistentQuery, QueryControl, StatementOutcome};
use std::sync::Arc;

/// Maximum total size in bytes of one user's stored streams, tables, types and queries.
const USER_BYTES_MAX: usize = 4 << 20;

/// The records that apply a change, and the response to send once they are written.
pub(super) struct PlannedChange {
    pub(super) records: Vec<CommandRecord>,
    pub(super) result: CommandResult,
    /// A topic to delete after the records are written.
    pub(super) topic_to_delete: Option<String>,
}

impl PlannedChange {
    fn new(
        records: Vec<CommandRecord>,
        sequence_number: i64,
        command: String,
        message: String,
    ) -> PlannedChange {
        PlannedChange {
            records,
            result: CommandResult {
                command,
                message,
                query: None,
                sequence_number,
            },
            topic_to_delete: None,
        }
    }
}

/// Returns the source kind as it appears in ksqlDB command IDs.
fn source_kind(is_table: bool) -> &'static str {
    if is_table { "table" } else { "stream" }
}

impl CommandTopic {
    /// Validates a statement and computes its records. `number` is the change's unique sequence number.
    pub(super) async fn plan_change(
        &self,
        stored: &StoredState,
        request: &EngineRequest,
        number: i64,
    ) -> Result<PlannedChange, ApplyChangeError> {
        let (client, permissions) = (self.log.client(), request.permissions.as_ref());
        let mut catalog = stored.catalog.with_session_settings(&request.session);
        let hidden = permissions
            .map(|permissions| permissions.restrict_catalog(&mut catalog))
            .unwrap_or_default();
        let statement = catalog.substitute_variables(&request.statement)?;
        let (before, outcome) = loop {
            let before = catalog.clone();
            match catalog.execute(&statement) {
                Ok(outcome) => break (before, outcome),
                Err(error) => match &error.missing_source_name {
                    Some(name)
                        if session::infer_stream(&mut catalog, client, permissions, name)
                            .await? => {}
                    _ => return Err(error.into()),
                },
            }
        };
        let outcome = self
            .with_partitioning(stored, (&before, &statement), outcome)
            .await?;
        let records = catalog_diff_records(&before, &catalog);
        let mut changed = records
            .iter()
            .filter_map(|(key, _)| key.strip_prefix("source/"));
        if let Some(name) = changed.find(|name| hidden.contains(*name)) {
            let reason =
                format!("{name} already exists, and you are not authorized to describe its topic");
            return Err(Error::Forbidden(reason).into());
        }
        let mut decision = match &outcome {
            StatementOutcome::SourceDeclared(source) => {
                let command = format!("{}/{}/create", source_kind(source.is_table), source.name);
                PlannedChange::new(records, number, command, format!("created {}", source.name))
            }
            StatementOutcome::StartPersistentQuery(query) => {
                let author = permissions.map(|permissions| permissions.user.clone());
                self.plan_query_start(
                    stored,
                    &catalog,
                    (&statement, author),
                    (query, number),
                    records,
                )?
            }
            StatementOutcome::ControlQuery { action, query } => {
                plan_query_control(stored, *action, query.as_deref(), number)?
            }
            StatementOutcome::Done(text) => {
                plan_alter_or_drop(stored, &before, records, number, text.clone(), None)?
            }
            StatementOutcome::DeleteTopic(topic) => {
                let text = format!("deleted topic {topic}");
                plan_alter_or_drop(stored, &before, records, number, text, Some(topic.clone()))?
            }
            _ => {
                return Err(ApplyChangeError::Permanent(Error::other(
                    "this statement changes nothing",
                )));
            }
        };
        permissions.map_or(Ok(()), |permissions| {
            authorize_change(stored, permissions, &decision)
        })?;
        decision
            .records
            .extend(ownership_records(stored, permissions, &decision.records));
        let next = stored.with_records(&decision.records)?;
        permissions.map_or(Ok(()), |permissions| {
            check_quota(stored, &next, permissions)
        })?;
        let topics = TopicPreparer {
            client,
            registrar: SchemaRegistrar::Cluster(client),
            permissions,
        };
        match &outcome {
            StatementOutcome::SourceDeclared(source) => topics.prepare_source_topic(source).await?,
            StatementOutcome::StartPersistentQuery(query) => {
                if stored.catalog.source(&query.into.name).is_none() {
                    topics.check_topic_of_new_view(query, None).await?;
                }
                topics.prepare_result_topic(query).await?;
            }
            _ => {}
        }
        Ok(decision)
    }

    /// Sets the partitioning if `outcome` starts a query. A query that replaces another one takes over its state, and
    /// therefore its partitioning and state layout. `before` is the catalog from before `statement`.
    async fn with_partitioning(
        &self,
        stored: &StoredState,
        (before, statement): (&Catalog, &str),
        outcome: StatementOutcome,
    ) -> Result<StatementOutcome, Error> {
        let StatementOutcome::StartPersistentQuery(query) = &outcome else {
            return Ok(outcome);
        };
        let replaced = stored
            .queries
            .values()
            .find(|old| old.creates_output(&query.into.name));
        let query = match replaced.filter(|_| is_create_as_select(query)) {
            Some(old) => old.plan_replacement(before.clone(), statement)?,
            None => query.with_partitioning(choose_partitioning(self.log.client(), query).await?),
        };
        Ok(StatementOutcome::StartPersistentQuery(Arc::new(query)))
    }

    /// Computes the records that start a persistent query or replace an existing one.
    fn plan_query_start(
        &self,
        stored: &StoredState,
        catalog: &Catalog,
        (statement, author): (&str, Option<User>),
        (query, number): (&Arc<PersistentQuery>, i64),
        mut records: Vec<CommandRecord>,
    ) -> Result<PlannedChange, ApplyChangeError> {
        let into = &query.into;
        let id = format!("{}_{}_{number}", query.kind, into.name);
        let mut beginning = NewQueryIdentity {
            application: format!("sql-{}", sanitize_id(&id)),
            id,
            author,
        };
        if let Some(old) = stored
            .queries
            .values()
            .find(|old| old.creates_output(&into.name))
            .filter(|_| is_create_as_select(query))
        {
            let name = &into.name;
            if !query.can_resume_from(&*old.plan(&self.shared.schemas())?) {
                return Err(ApplyChangeError::Permanent(Error::other(format!(
                    "the new query cannot reuse the state of {name}; use another name, or DROP {name} first, which \
                     discards that state"
                ))));
            }
            beginning = NewQueryIdentity {
                id: old.id.clone(),
                application: old.application.clone(),
                ..beginning
            };
        }
        check_internal_topic_names(query, &beginning.application)?;
        let new_query = StoredQuery::new(beginning, statement, query, catalog)?;
        records.push(new_query.to_record());
        let action = if is_create_as_select(query) {
            "create"
        } else {
            "insert"
        };
        let command = format!("{}/{}/{action}", source_kind(into.is_table), into.name);
        let message = format!(
            "{} is written to the topic {} by query {}",
            into.name, into.topic, new_query.id
        );
        let mut decision = PlannedChange::new(records, number, command, message);
        decision.result.query = Some(new_query.id);
        Ok(decision)
    }
}

/// Checks that the user owns every source, type and query that a change affects, or has ALTER on the cluster.
fn authorize_change(
    stored: &StoredState,
    permissions: &Permissions,
    decision: &PlannedChange,
) -> Result<(), Error> {
    let mut existing = decision
        .records
        .iter()
        .map(|(key, _)| key)
        .filter(|key| stored.contains(key));
    if let Some(key) = existing.find(|key| stored.owner(key) != Some(&permissions.user.principal)) {
        let denied = |error| {
            Error::Forbidden(format!(
                "{} belongs to another user: {error}",
                key.replacen('/', " ", 1)
            ))
        };
        permissions
            .require(Operation::Alter, Resource::CLUSTER)
            .map_err(denied)?;
    }
    decision
        .topic_to_delete
        .iter()
        .try_for_each(|topic| permissions.require(Operation::Delete, Resource::topic(topic)))
}

/// Rejects a change that would make the total size of the user's stored definitions exceed [`USER_BYTES_MAX`]. Users
/// with ALTER on the cluster are exempt.
fn check_quota(
    before: &StoredState,
    after: &StoredState,
    permissions: &Permissions,
) -> Result<(), Error> {
    let principal = &permissions.user.principal;
    if after.bytes_owned_by(principal) <= before.bytes_owned_by(principal).max(USER_BYTES_MAX) {
        return Ok(());
    }
    permissions.require(Operation::Alter, Resource::CLUSTER).map_err(|error| {
        Error::Forbidden(format!(
            "your stored SQL definitions would exceed the quota of {USER_BYTES_MAX} bytes; drop some of them ({error})"
        ))
    })
}

/// Returns the command topic records that track ownership: one that stores the owner of each new stream, table or type,
/// and a tombstone for the owner of each one that is dropped.
fn ownership_records(
    stored: &StoredState,
    permissions: Option<&Permissions>,
    records: &[CommandRecord],
) -> Vec<CommandRecord> {
    let owner = |(key, value): &CommandRecord| match value {
        Some(_) if !stored.contains(key) => Some((
            format!("owner/{key}"),
            Some(permissions?.user.principal.clone()),
        )),
        None if stored.owners.contains_key(key) => Some((format!("owner/{key}"), None)),
        _ => None,
    };
    records
        .iter()
        .filter(|(key, _)| !key.starts_with("query/"))
        .filter_map(owner)
        .collect()
}

/// Returns whether a query creates its output stream or table, as opposed to inserting into it.
fn is_create_as_select(query: &PersistentQuery) -> bool {
    query.kind != "INSERTQUERY"
}

impl StoredQuery {
    fn creates_output(&self, name: &str) -> bool {
        self.into == name && !self.id.starts_with("INSERTQUERY")
    }
}

/// Replaces the characters of a query ID that are not valid in group and topic names.
fn sanitize_id(id: &str) -> String {
    id.chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() || c == '_' {
                c
            } else {
                '-'
            }
        })
        .collect()
}

fn plan_query_control(
    stored: &StoredState,
    action: QueryControl,
    id: Option<&str>,
    number: i64,
) -> Result<PlannedChange, ApplyChangeError> {
    let is_match =
        |query: &&Arc<StoredQuery>| id.is_none_or(|id| id.eq_ignore_ascii_case(&query.id));
    let matching: Vec<&Arc<StoredQuery>> = stored.queries.values().filter(is_match).collect();
    if let Some(id) = id.filter(|_| matching.is_empty()) {
        return Err(ApplyChangeError::Permanent(query_not_found(id)));
    }
    let record = |query: &&Arc<StoredQuery>| match action {
        QueryControl::Terminate => (format!("query/{}", query.id), None),
        QueryControl::Pause | QueryControl::Resume => {
            query.with_paused(action == QueryControl::Pause).to_record()
        }
    };
    let (name, past_tense) = match action {
        QueryControl::Terminate => ("terminate", "terminated"),
        QueryControl::Pause => ("pause", "paused"),
        QueryControl::Resume => ("resume", "resumed"),
    };
    let ids: Vec<&str> = matching.iter().map(|query| query.id.as_str()).collect();
    let message = if ids.is_empty() {
        "there are no queries".to_owned()
    } else {
        format!("{past_tense}: {}", ids.join(", "))
    };
    let command = format!("{name}/{}/execute", id.unwrap_or("ALL"));
    Ok(PlannedChange::new(
        matching.iter().map(record).collect(),
        number,
        command,
        message,
    ))
}

/// Plans the change for an `ALTER` or `DROP` statement. `records` are the command topic records that update the
/// catalog. Dropping a stream or table also terminates the query that created it. Fails if other queries use the
/// dropped stream or table.
fn plan_alter_or_drop(
    stored: &StoredState,
    before: &Catalog,
    mut records: Vec<CommandRecord>,
    number: i64,
    text: String,
    topic_to_delete: Option<String>,
) -> Result<PlannedChange, ApplyChangeError> {
    let mut command = "catalog/-/change".to_owned();
    let changed = records
        .first()
        .and_then(|(key, value)| Some((key.split_once('/')?, value.is_some())));
    if let Some(((object_type, name), exists)) = changed {
        let is_table = before.source(name).is_some_and(|source| source.is_table);
        let object_type = if object_type == "source" {
            source_kind(is_table)
        } else {
            object_type
        };
        command = format!(
            "{object_type}/{name}/{}",
            if exists { "alter" } else { "drop" }
        );
    }
    let dropped: Vec<String> = records
        .iter()
        .filter(|(_, value)| value.is_none())
        .filter_map(|(key, _)| key.strip_prefix("source/").map(str::to_owned))
        .collect();
    for name in &dropped {
        let uses = |query: &&Arc<StoredQuery>| {
            query.reads.contains(name) || query.into == *name && !query.creates_output(name)
        };
        let users: Vec<&str> = stored
            .queries
            .values()
            .filter(uses)
            .map(|query| query.id.as_str())
            .collect();
        if !users.is_empty() {
            let users = users.join(", ");
            return Err(ApplyChangeError::Permanent(Error::other(format!(
                "{name} is used by {users}; TERMINATE those queries first"
            ))));
        }
        let makers = stored
            .queries
            .values()
            .filter(|query| query.creates_output(name));
        records.extend(makers.map(|query| (format!("query/{}", query.id), None)));
    }
    Ok(PlannedChange {
        topic_to_delete,
        ..PlannedChange::new(records, number, command, text)
    })
}
