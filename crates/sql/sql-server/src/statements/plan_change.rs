//! Validates a statement against the current state and computes the records that apply it.

use super::dependencies;
use super::query_control::plan_query_control;
use super::replacement;
use super::resumption::ApplicationChooser;
use super::topic_deletion::TopicDeletion;
use crate::bounded::BoundedResources;
use crate::dbt::{self, UnchangedModel};
use crate::error::Error;
use crate::names::{self, ForeignPrivateNames, Visibility};
use crate::partitioning::{check_internal_topic_names, choose_partitioning};
use crate::permissions::Permissions;
use crate::plain_views::create_plain_view;
use crate::query_inputs::load_materialized_inputs;
use crate::query_resources;
use crate::registry::SchemaRegistrar;
use crate::routing::Tokens;
use crate::session;
use crate::shared_state::{CommandResult, EngineRequest};
use crate::stored_state::{
    CommandRecord, NewQueryIdentity, PlanningServices, StoredQuery, StoredState,
    catalog_diff_records,
};
use crate::topics::TopicPreparer;
use crate::user_clients::UserClient;
use crate::view_history;
use authorizer::{Operation, Resource};
use fair_share::Account;
use sql_batch::{MemoryTopicReader, StatementContext};
use sql_planner::{Catalog, PersistentQuery, SqlError, StatementOutcome, ViewDefinition};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum total size in bytes of one user's stored streams, tables, types and queries.
const USER_BYTES_MAX: usize = 4 << 20;

/// The records that apply a change, and the response to send once they are written.
#[derive(Clone)]
pub(super) struct PlannedChange {
    pub(super) records: Vec<CommandRecord>,
    pub(super) result: CommandResult,
    /// The topics to delete after the records are written.
    pub(super) topic_deletion: TopicDeletion,
}

impl PlannedChange {
    pub(super) fn new(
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
            topic_deletion: TopicDeletion::default(),
        }
    }
}

/// Returns the source kind as it appears in ksqlDB command IDs.
fn source_kind(is_table: bool) -> &'static str {
    if is_table { "table" } else { "stream" }
}

/// Executes a statement on its user's threads. Every statement waits for the engine's thread to read the command topic,
/// so that thread must not plan, or wait for the schema registry.
async fn execute_for_user(
    catalog: &mut Catalog,
    statement: &str,
    account: &Account,
) -> Result<StatementOutcome, SqlError> {
    let mut changed = catalog.clone();
    let statement = statement.to_owned();
    let execute = async move { (changed.execute(&statement), changed) };

    let outcome;
    (outcome, *catalog) = fair_share::run(account.clone(), execute).await;
    outcome
}

/// Plans one user's statement. It has that user's client, and no access to the engine's.
pub(super) struct ChangePlanner<'a> {
    pub(super) stored: &'a StoredState,
    pub(super) bounded: &'a BoundedResources,
    pub(super) client: &'a UserClient,
    /// `None` if the cluster has no ACLs.
    pub(super) permissions: Option<&'a Permissions>,
    pub(super) services: PlanningServices,
    pub(super) registrar: SchemaRegistrar<'a>,
    /// The names of all topics, if the cluster has ACLs.
    pub(super) topic_names: &'a [String],
    /// The change's unique sequence number.
    pub(super) number: i64,
    /// The generation of the command topic.
    pub(super) catalog_generation: u32,
}

impl ChangePlanner<'_> {
    /// Validates a statement, creates the topics that it needs, and computes its records.
    pub(super) async fn plan(
        &self,
        statement: &str,
        request: &EngineRequest,
    ) -> Result<PlannedChange, Error> {
        let mut catalog = self.stored.catalog.with_session_settings(&request.session);
        let statement = catalog.substitute_variables(statement)?;
        let hidden = self.restrict_catalog(&mut catalog, &statement);
        load_materialized_inputs(&mut catalog, self.stored);
        catalog.set_layout_version(replacement::layout_version(self.stored, &statement)?);

        if let Some(model) = UnchangedModel::dropped_by(&catalog, &statement) {
            return self.keep_unchanged_model(catalog, &model);
        }

        let account = request.user.account();
        let (before, outcome) = self.execute(&mut catalog, &statement, &account).await?;
        let outcome = match outcome {
            StatementOutcome::DefineView(definition) => {
                StatementOutcome::Done(self.create_view(&mut catalog, definition, request).await?)
            }
            outcome => outcome,
        };

        let records = catalog_diff_records(&before, &catalog);
        self.check_declarations(&records, &hidden, &outcome)?;

        let outcome = self.with_partitioning(&before, &statement, outcome).await?;
        let mut change = self
            .plan_outcome(&outcome, &statement, &before, &catalog, records)
            .await?;

        change
            .records
            .extend(dbt::unmark_kept_view(&before, self.stored, &statement));
        let next = self.authorize_and_complete(&outcome, &mut change)?;

        let deletion = &change.topic_deletion;
        deletion
            .check_history_is_kept(self.client, self.stored, &statement)
            .await?;

        // Topics are created last, so that a statement that fails a check above leaves none behind.
        self.prepare_topics(&outcome).await?;
        if let StatementOutcome::StartPersistentQuery(query) = &outcome {
            self.record_topic_ids(query, &next, &mut change).await?;
        }
        Ok(change)
    }

    /// Plans dbt's `DROP` of the backup of an unchanged model, which keeps the views that read it.
    fn keep_unchanged_model(
        &self,
        before: Catalog,
        model: &UnchangedModel,
    ) -> Result<PlannedChange, Error> {
        let mut after = before.clone();
        let outcome = model.restore(&mut after)?;
        let StatementOutcome::Renamed { from, to } = &outcome else {
            unreachable!("restoring a model should rename it");
        };

        let mut change = self.plan_rename(catalog_diff_records(&before, &after), from, to)?;
        change.result.message = model.mark_kept_views(&after, self.stored, &mut change.records)?;

        self.authorize_and_complete(&outcome, &mut change)?;
        Ok(change)
    }

    /// Checks that `records` neither take one of the `hidden` names nor change what a materialized view reads.
    fn check_declarations(
        &self,
        records: &[CommandRecord],
        hidden: &BTreeSet<String>,
        outcome: &StatementOutcome,
    ) -> Result<(), Error> {
        // The catalog lacks the names that are hidden from this user, so it has not rejected them as taken.
        if let Some((key, _)) = records.iter().find(|(key, _)| hidden.contains(key)) {
            return Err(names::name_is_taken(key));
        }

        // A rename rewrites the plain views that read the relation, but does not change their rows.
        if !matches!(outcome, StatementOutcome::Renamed { .. }) {
            check_sources_of_views(self.stored, self.permissions, records)?;
        }
        Ok(())
    }

    /// Checks the user's permissions and quota for `change`, and adds its ownership records. Returns the state after
    /// it.
    fn authorize_and_complete(
        &self,
        outcome: &StatementOutcome,
        change: &mut PlannedChange,
    ) -> Result<StoredState, Error> {
        if let Some(permissions) = self.permissions {
            authorize_change(self.stored, permissions, change)?;
            self.record_new_names(permissions, outcome, change)?;
        }
        change
            .records
            .extend(ownership_tombstones(self.stored, &change.records));

        let next = self.stored.with_records(&change.records)?;
        if let Some(permissions) = self.permissions {
            check_quota(self.stored, &next, permissions)?;
        }
        Ok(next)
    }

    /// Returns the change for a statement's outcome. `records` turn the catalog `before` into `after`.
    async fn plan_outcome(
        &self,
        outcome: &StatementOutcome,
        statement: &str,
        before: &Catalog,
        after: &Catalog,
        records: Vec<CommandRecord>,
    ) -> Result<PlannedChange, Error> {
        match outcome {
            StatementOutcome::SourceDeclared(source) => {
                let command = format!("{}/{}/create", source_kind(source.is_table), source.name);
                let message = format!("created {}", source.name);
                Ok(PlannedChange::new(records, self.number, command, message))
            }
            StatementOutcome::StartPersistentQuery(query) => {
                self.plan_query_start(after, statement, query, records)
                    .await
            }
            StatementOutcome::ControlQuery { action, query } => plan_query_control(
                self.stored,
                self.permissions,
                *action,
                query.as_deref(),
                self.number,
            ),
            StatementOutcome::Done(text) => {
                self.plan_alter_or_drop(before, records, text.clone(), Vec::new())
            }
            StatementOutcome::DeleteTopics { topics, message } => {
                self.plan_alter_or_drop(before, records, message.clone(), topics.clone())
            }
            StatementOutcome::Renamed { from, to } => self.plan_rename(records, from, to),
            _ => Err(Error::other("this statement changes nothing")),
        }
    }

    /// Adds the IDs of a new query's topics, which must exist, and the command topic's generation to the query's record
    /// in `change`. `next` is the state after the change. A replacement keeps those of its predecessor, because it
    /// keeps its state.
    async fn record_topic_ids(
        &self,
        query: &PersistentQuery,
        next: &StoredState,
        change: &mut PlannedChange,
    ) -> Result<(), Error> {
        let id = change
            .result
            .query
            .as_ref()
            .expect("the change should start a query");
        let mut stored = StoredQuery::clone(&next.queries[id]);

        if let Some(old) = self.replaced_by(query) {
            stored.topic_ids.clone_from(&old.topic_ids);
            stored.catalog_generation = old.catalog_generation;
        } else {
            stored.catalog_generation = self.catalog_generation;

            let mut topics = query.topics();
            topics.push(query.into.topic.clone());

            for name in topics {
                // Only the result topic may be so new that the broker does not know it yet.
                let waits_for_topic = name == query.into.topic;
                let topic = self.client.refresh_topic(&name, waits_for_topic).await?;

                stored.topic_ids.insert(name, topic.id.to_string());
            }

            stored.deleted_offsets =
                view_history::deleted_offsets(self.client, stored.source_topics()).await?;
        }

        let (key, value) = stored.to_record();
        let (_, stored_value) = change
            .records
            .iter_mut()
            .find(|(record_key, _)| *record_key == key)
            .expect("the change should store its query");
        *stored_value = value;
        Ok(())
    }

    /// Removes what the user may not refer to in `statement`. Returns the record keys of the removed declarations.
    fn restrict_catalog(&self, catalog: &mut Catalog, statement: &str) -> BTreeSet<String> {
        let Some(permissions) = self.permissions else {
            return BTreeSet::new();
        };

        let is_drop = Tokens::new(statement).next_is_any(&["DROP"]);
        let foreign_names = if is_drop && permissions.is_administrator() {
            ForeignPrivateNames::Included
        } else {
            ForeignPrivateNames::Hidden
        };

        names::restrict_catalog(catalog, self.stored, permissions, foreign_names)
    }

    /// Executes the statement in `catalog`, after declaring the topics that it uses as streams. Returns the catalog
    /// with those streams but without the statement's changes, and the outcome.
    async fn execute(
        &self,
        catalog: &mut Catalog,
        statement: &str,
        account: &Account,
    ) -> Result<(Catalog, StatementOutcome), Error> {
        loop {
            let before = catalog.clone();
            let error = match execute_for_user(catalog, statement, account).await {
                Ok(outcome) => return Ok((before, outcome)),
                Err(error) => error,
            };

            let Some(name) = &error.missing_source_name else {
                return Err(error.into());
            };
            if !session::infer_stream(catalog, self.client, self.permissions, name).await? {
                return Err(error.into());
            }
        }
    }

    async fn create_view(
        &self,
        catalog: &mut Catalog,
        definition: ViewDefinition,
        request: &EngineRequest,
    ) -> Result<String, Error> {
        let account = request.user.account();
        let _admission = self.bounded.admit_query(&account)?;

        let context = StatementContext {
            sources: catalog.sources().cloned().collect(),
            views: catalog.plain_views().cloned().collect(),
            // The query is never run.
            reader: Arc::new(MemoryTopicReader::default()),
            memory_limit_bytes: self.bounded.max_statement_bytes(&account),
            // The caller stops waiting at the statement's deadline, which interrupts the planner.
            timeout: None,
            user: request.user.name().to_owned(),
            account,
        };

        let engine = &self.bounded.engine;
        create_plain_view(catalog, definition, engine, context, self.permissions).await
    }

    /// Plans the change for an `ALTER` or `DROP` statement. `records` are the command topic records that update the
    /// catalog. Dropping a stream or table also terminates the query that created it. Fails if other queries use the
    /// dropped stream or table.
    fn plan_alter_or_drop(
        &self,
        before: &Catalog,
        mut records: Vec<CommandRecord>,
        text: String,
        topics_to_delete: Vec<String>,
    ) -> Result<PlannedChange, Error> {
        let command = alter_or_drop_command(before, &records)
            .unwrap_or_else(|| "catalog/-/change".to_owned());

        records.extend(dependencies::terminate_queries_of_dropped(
            self.stored,
            self.permissions,
            &records,
        )?);
        Ok(PlannedChange {
            topic_deletion: TopicDeletion::new(self.stored, &records, topics_to_delete),
            ..PlannedChange::new(records, self.number, command, text)
        })
    }

    /// Completes `records`, which rename a declaration, with those that update the queries that use it.
    fn plan_rename(
        &self,
        mut records: Vec<CommandRecord>,
        from: &str,
        to: &str,
    ) -> Result<PlannedChange, Error> {
        records.extend(dependencies::rename_in_queries(
            self.stored,
            &records,
            from,
            to,
        )?);

        let command = format!("catalog/{from}/rename");
        let message = format!("renamed {from} to {to}");
        Ok(PlannedChange::new(records, self.number, command, message))
    }

    /// Returns the stored query that `query` replaces, if any.
    fn replaced_by(&self, query: &PersistentQuery) -> Option<&Arc<StoredQuery>> {
        if !is_create_as_select(query) {
            return None;
        }

        let mut queries = self.stored.queries.values();
        queries.find(|old| old.creates_output(&query.into.name))
    }

    /// Sets the partitioning if `outcome` starts a query. A query that replaces another one takes over its state, and
    /// therefore its partitioning and state layout. `before` is the catalog from before `statement`.
    async fn with_partitioning(
        &self,
        before: &Catalog,
        statement: &str,
        outcome: StatementOutcome,
    ) -> Result<StatementOutcome, Error> {
        let StatementOutcome::StartPersistentQuery(query) = &outcome else {
            return Ok(outcome);
        };

        let query = match self.replaced_by(query) {
            Some(old) => old.plan_replacement(before.clone(), statement)?,
            None => query.with_partitioning(choose_partitioning(self.client, query).await?),
        };
        Ok(StatementOutcome::StartPersistentQuery(Arc::new(query)))
    }

    /// Computes the records that start a persistent query or replace an existing one.
    async fn plan_query_start(
        &self,
        catalog: &Catalog,
        statement: &str,
        query: &PersistentQuery,
        mut records: Vec<CommandRecord>,
    ) -> Result<PlannedChange, Error> {
        let identity = self.identity_of(query, catalog).await?;
        check_internal_topic_names(query, &identity.application)?;
        if let Some(author) = self.permissions {
            query_resources::authorize(author, query, &identity.application)?;
        }

        let new_query = StoredQuery::new(identity, statement, query, catalog)?;
        records.push(new_query.to_record());

        let into = &query.into;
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

        let mut change = PlannedChange::new(records, self.number, command, message);
        change.result.query = Some(new_query.id);
        Ok(change)
    }

    /// Returns the identity of a new query. A replacement keeps the IDs of its predecessor, and thereby its state.
    async fn identity_of(
        &self,
        query: &PersistentQuery,
        catalog: &Catalog,
    ) -> Result<NewQueryIdentity, Error> {
        let name = &query.into.name;
        let author = self.permissions.map(|permissions| permissions.user.clone());

        if let Some(old) = self.replaced_by(query) {
            if !query.can_resume_from(&*old.plan(&self.services)?) {
                return Err(Error::other(format!(
                    "the new query cannot reuse the state of {name}; use another name, or {} first, which \
                     discards that state",
                    catalog.drop_statement(name)
                )));
            }

            return Ok(NewQueryIdentity {
                id: old.id.clone(),
                application: old.application.clone(),
                author,
            });
        }

        let id = format!("{}_{name}_{}", query.kind, self.number);
        let default_application = self.new_application_id(query)?;

        let chooser = ApplicationChooser {
            client: self.client,
            stored: self.stored,
            query,
        };
        let application = chooser.choose(default_application, catalog).await?;

        Ok(NewQueryIdentity {
            id,
            application,
            author,
        })
    }

    /// Returns an application ID that no query has had.
    pub(super) fn new_application_id(&self, query: &PersistentQuery) -> Result<String, Error> {
        match self.permissions {
            Some(_) => query_resources::authored_application_id(query, self.number),
            None => Ok(query_resources::unauthored_application_id(
                query,
                self.number,
            )),
        }
    }

    /// Adds the records that store the owner and the visibility of each new stream, table or type.
    fn record_new_names(
        &self,
        permissions: &Permissions,
        outcome: &StatementOutcome,
        change: &mut PlannedChange,
    ) -> Result<(), Error> {
        // A rename keeps the owner, even if an administrator runs it.
        let previous_owner = match outcome {
            StatementOutcome::Renamed { from, .. } => {
                self.stored.owners.get(&format!("source/{from}"))
            }
            _ => None,
        };
        let owner = previous_owner.unwrap_or(&permissions.user.principal);

        let mut added = Vec::new();
        for (key, value) in &change.records {
            let is_new = value.is_some() && !self.stored.contains(key);
            if !is_new || key.starts_with("query/") {
                continue;
            }

            added.push((format!("owner/{key}"), Some(owner.clone())));

            let visibility =
                names::visibility_of_new_name(key, self.stored, permissions, self.topic_names)?;
            if visibility == Visibility::Private {
                added.push((format!("private/{key}"), Some(owner.clone())));
                change.result.message += "; only you can use this name, because you may not create and delete a topic that has it";
            }
        }

        // A declaration must not be readable before the record that makes it private.
        change.records.splice(0..0, added);
        Ok(())
    }

    pub(super) fn topic_preparer(&self) -> TopicPreparer<'_> {
        TopicPreparer {
            client: self.client,
            registrar: self.registrar,
            permissions: self.permissions,
        }
    }

    async fn prepare_topics(&self, outcome: &StatementOutcome) -> Result<(), Error> {
        let topics = self.topic_preparer();

        match outcome {
            StatementOutcome::SourceDeclared(source) => topics.prepare_source_topic(source).await,
            StatementOutcome::StartPersistentQuery(query) => {
                if self.stored.catalog.source(&query.into.name).is_none() {
                    dependencies::check_topic_is_unowned(self.stored, &query.into)?;
                    topics.check_topic_of_new_view(query, None).await?;
                }
                topics.prepare_result_topic(query).await
            }
            _ => Ok(()),
        }
    }
}

/// Rejects a change of a relation that a materialized view reads. Another column or type changes which records
/// are readable, even old ones, so the view would no longer equal its query.
fn check_sources_of_views(
    stored: &StoredState,
    permissions: Option<&Permissions>,
    records: &[CommandRecord],
) -> Result<(), Error> {
    for (key, _) in records
        .iter()
        .filter(|(key, value)| value.is_some() && stored.contains(key))
    {
        let Some(name) = key.strip_prefix("source/") else {
            continue;
        };

        // In another user's query, a private name refers to the topic of that name.
        let reads_it = |query: &&Arc<StoredQuery>| {
            let author = query.author.as_ref();
            let is_hidden =
                author.is_some_and(|author| stored.is_private_to_another(key, &author.principal));
            query.is_view() && !is_hidden && query.reads.iter().any(|read| read == name)
        };
        if let Some(view) = stored.queries.values().find(reads_it) {
            let reader = if dependencies::may_name(permissions, view) {
                format!("materialized view {}", view.into)
            } else {
                "a materialized view that you may not see".to_owned()
            };

            return Err(Error::query(
                "2BP01",
                format!(
                    "cannot change {name}, because {reader} reads it; declare it again under another \
                     name, or drop the view first"
                ),
            ));
        }
    }
    Ok(())
}

/// Checks that the user owns every source, type and query that a change affects, or has ALTER on the cluster.
fn authorize_change(
    stored: &StoredState,
    permissions: &Permissions,
    change: &PlannedChange,
) -> Result<(), Error> {
    let principal = &permissions.user.principal;

    let mut changed_keys = change.records.iter().map(|(key, _)| key);
    let key_of_other_user =
        changed_keys.find(|key| stored.contains(key) && stored.owner(key) != Some(principal));
    if let Some(key) = key_of_other_user {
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

    check_private_topics_are_kept(stored, principal, change)?;

    for topic in &change.topic_deletion.topics {
        permissions.require(Operation::Delete, Resource::topic(topic))?;
    }
    Ok(())
}

/// Rejects the deletion of a topic through another user's private name, unless the topic has that name too. The owner
/// of a private name chose its topic, which an administrator's script may not expect.
fn check_private_topics_are_kept(
    stored: &StoredState,
    principal: &str,
    change: &PlannedChange,
) -> Result<(), Error> {
    for (key, _) in &change.records {
        let name = names::name_in(key);
        if stored.is_private_to_another(key, principal)
            && let Some(topic) = stored.catalog.source(name).map(|source| &source.topic)
            && change.topic_deletion.topics.contains(topic)
            && name != topic
        {
            return Err(Error::Forbidden(format!(
                "{name} is a private name of another user; DROP it as a STREAM or TABLE without DELETE TOPIC, and \
                 then delete topic {topic} if you intend to"
            )));
        }
    }
    Ok(())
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

/// Returns the tombstones for the owner and the visibility of each stream, table or type that `records` drop.
fn ownership_tombstones(stored: &StoredState, records: &[CommandRecord]) -> Vec<CommandRecord> {
    let mut tombstones = Vec::new();

    for (key, _) in records.iter().filter(|(_, value)| value.is_none()) {
        if stored.private_keys.contains(key) {
            tombstones.push((format!("private/{key}"), None));
        }
        if stored.owners.contains_key(key) {
            tombstones.push((format!("owner/{key}"), None));
        }
    }

    tombstones
}

/// Returns whether a query creates its output stream or table, as opposed to inserting into it.
fn is_create_as_select(query: &PersistentQuery) -> bool {
    query.kind != "INSERTQUERY"
}

impl StoredQuery {
    pub(super) fn creates_output(&self, name: &str) -> bool {
        self.into == name && self.is_creator()
    }
}

/// Returns ksqlDB's command ID for the first of `records`, or `None` if there is none.
fn alter_or_drop_command(before: &Catalog, records: &[CommandRecord]) -> Option<String> {
    let (key, value) = records.first()?;
    let (key_prefix, name) = key.split_once('/')?;

    let object_type = match (key_prefix, before.source(name)) {
        ("source", Some(source)) => source_kind(source.is_table),
        ("source", None) => "view",
        (other, _) => other,
    };
    let action = if value.is_some() { "alter" } else { "drop" };
    Some(format!("{object_type}/{name}/{action}"))
}
