//! SQL sessions: the entry point through which every front end executes statements.
//!
//! Queries that end run on `sql-batch`. All other statements go to `sql-planner`.

mod explain_drop;
mod lookup;
mod query;
mod refresh;
mod source_watch;
mod statements;

pub(crate) use query::rows_to_batch;
pub use query::{CopyOut, Query};
pub(crate) use statements::PlannedStatement;
pub use statements::StatementResult;

use crate::bounded::BoundedResources;
use crate::dbt;
use crate::error::Error;
use crate::names::{ForeignPrivateNames, restrict_catalog};
use crate::partitioning::partition_standalone_query;
use crate::permissions::{Permissions, RECHECK_INTERVAL, User};
use crate::query_feed::{self, QueryTimeouts};
use crate::query_runner::QueryState;
use crate::registry::{RemoteRegistry, SchemaRegistrar};
use crate::settings::{self, Deadline, STATEMENT_MEMORY_LIMIT, STATEMENT_TIMEOUT};
use crate::shared_state::{Command, CommandResult, EngineRequest, SharedEngineState};
use crate::stored_state::{StoredQuery, StoredState};
use crate::topics::TopicPreparer;
use crate::user_clients::UserClient;
use authorizer::{Operation, Resource};
use client::{Admin, Client, Producer, ProducerOptions, ProducerRecord, TopicMetadata};
use fair_share::{Account, Reservation};
use sql_planner::{
    Catalog, InsertedRecord, PersistentQuery, Source, StatementOutcome, TopicSettings,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// Timeout for fetching the sample records from which a topic's columns are inferred.
const INFERENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// A SQL session, which holds one user's streams, tables, types and settings. It must be used on the same async runtime
/// as its Kafka `client`.
#[derive(Clone)]
pub struct Session {
    /// The session's declarations and `SET` properties.
    pub catalog: Catalog,
    /// The Kafka client used on behalf of the user.
    pub client: Client,
    /// Timeouts for transient queries.
    pub timeouts: QueryTimeouts,
    engine: Option<EngineHandle>,
    /// The user's permissions. `None` if the only restrictions are the ACLs that the brokers apply to `client`.
    permissions: Option<Permissions>,
    /// The remote schema registry, or `None` to use the cluster's built-in one.
    registry: Option<Arc<RemoteRegistry>>,
    bounded: Arc<BoundedResources>,
    /// The value of `current_user` in bounded queries.
    user_name: String,
}

/// A session's link to its engine.
#[derive(Clone)]
pub(crate) struct EngineHandle {
    pub(crate) shared: Arc<SharedEngineState>,
    pub(crate) request_tx: mpsc::Sender<EngineRequest>,
    pub(crate) user: User,
    /// The snapshot of the cluster's SQL state from which the session's catalog was last built, and the time of that
    /// build.
    pub(crate) cached_state: Option<(Arc<StoredState>, Instant)>,
    /// A counter that is incremented whenever the session's catalog of streams, tables and types is refreshed.
    pub(crate) version: u64,
}

impl Session {
    /// Creates a standalone session, whose declarations exist only in this process.
    #[must_use]
    pub fn new(client: Client, catalog: Catalog, timeouts: QueryTimeouts) -> Session {
        Session::with_resources(
            client,
            catalog,
            timeouts,
            Arc::new(BoundedResources::standalone()),
        )
    }

    fn with_resources(
        client: Client,
        mut catalog: Catalog,
        timeouts: QueryTimeouts,
        bounded: Arc<BoundedResources>,
    ) -> Session {
        let user_name = "thalweg".to_owned();
        catalog.set_view_planner(bounded.view_planner(&user_name, Account::Anonymous));

        Session {
            catalog,
            client,
            timeouts,
            engine: None,
            permissions: None,
            registry: None,
            bounded,
            user_name,
        }
    }

    /// Uses a remote schema registry for the streams and tables declared from now on.
    #[must_use]
    pub fn with_registry(self, registry: RemoteRegistry) -> Session {
        let registry = Arc::new(registry);
        Session {
            catalog: self.catalog.with_schema_lookup(registry.clone()),
            registry: Some(registry),
            ..self
        }
    }

    fn topic_preparer(&self) -> TopicPreparer<'_> {
        let registrar = match &self.registry {
            Some(remote) => SchemaRegistrar::remote(remote),
            None => SchemaRegistrar::built_in(&self.client),
        };

        TopicPreparer {
            client: &self.client,
            registrar,
            permissions: self.permissions.as_ref(),
        }
    }

    pub(crate) fn for_engine(
        client: &UserClient,
        catalog: Catalog,
        timeouts: QueryTimeouts,
        engine: EngineHandle,
    ) -> Session {
        let bounded = Arc::clone(&engine.shared.bounded);

        let view_planner = bounded.view_planner(engine.user.name(), engine.user.account());

        let mut session = Session {
            permissions: engine.shared.permissions(engine.user.clone()),
            user_name: engine.user.name().to_owned(),
            engine: Some(engine),
            ..Session::with_resources((**client).clone(), catalog, timeouts, bounded)
        };
        session.catalog.set_view_planner(view_planner);
        session
    }

    /// Returns the cluster's persistent queries that the user may see, with their states.
    pub(crate) async fn queries(&self) -> Vec<(Arc<StoredQuery>, QueryState)> {
        let Some(engine) = &self.engine else {
            return Vec::new();
        };
        let mut queries = engine.shared.queries().await;
        if let Some(permissions) = &self.permissions {
            queries.retain(|(query, _)| {
                permissions.allows(Operation::Describe, Resource::topic(&query.topic))
            });
        }
        queries
    }

    /// Returns whether the user may pause, resume and terminate `query`: as its author, or as an administrator.
    pub(crate) fn may_control(&self, query: &StoredQuery) -> bool {
        let Some(permissions) = &self.permissions else {
            return true;
        };

        let is_author = query
            .author
            .as_ref()
            .is_some_and(|author| author.principal == permissions.user.principal);
        is_author || permissions.is_administrator()
    }

    /// Returns the records that a query from [`Session::queries`] has skipped on all nodes.
    pub(crate) fn skipped_records(&self, query: &StoredQuery) -> streams_dsl::SkipCounts {
        self.engine
            .as_ref()
            .map(|engine| engine.shared.cluster_status.skipped(&query.id))
            .unwrap_or_default()
    }

    /// Returns the topics that the user may describe, without the internal ones.
    pub(crate) async fn visible_topics(&self) -> Result<Vec<TopicMetadata>, Error> {
        let mut topics = Admin::new(self.client.clone()).list_topics().await?;
        topics.retain(|topic| {
            !topic.internal && may_describe(self.permissions.as_ref(), &topic.name)
        });
        Ok(topics)
    }

    /// Returns the deadline of a statement that starts now.
    pub(crate) fn deadline(&self) -> Result<Deadline, Error> {
        let timeout = match self.catalog.setting_value(STATEMENT_TIMEOUT) {
            Some(value) => settings::parse_timeout(value)?,
            None => None,
        };
        Ok(Deadline::after(timeout))
    }

    /// Returns the memory limit of a statement, in bytes.
    pub(crate) fn memory_limit_bytes(&self) -> Result<usize, Error> {
        let max_bytes = self.max_statement_bytes();
        match self.catalog.setting_value(STATEMENT_MEMORY_LIMIT) {
            Some(value) => settings::parse_memory_limit(value, max_bytes),
            None => Ok(max_bytes),
        }
    }

    fn max_statement_bytes(&self) -> usize {
        self.bounded.max_statement_bytes(&self.account())
    }

    /// Returns the account whose threads and budgets the session uses. A standalone session has no other users.
    pub(crate) fn account(&self) -> Account {
        match self.engine {
            Some(_) => Account::of_principal(&self.user_name),
            None => Account::Anonymous,
        }
    }

    /// Returns an empty reservation in the memory of all statements.
    pub(crate) fn memory_reservation(&self) -> Reservation {
        self.bounded.memory.reservation(&self.account())
    }

    /// Returns an empty reservation in the memory of all cursors and portals.
    pub(crate) fn cursor_reservation(&self) -> Reservation {
        self.bounded.cursor_memory.reservation(&self.account())
    }

    /// Returns the value of `statement_timeout` or `statement_memory_limit`, as `SHOW` prints it.
    pub(crate) fn limit_value(&self, name: &str) -> String {
        match self.catalog.setting_value(name) {
            Some(value) => value.to_owned(),
            None if name == STATEMENT_TIMEOUT => "0".to_owned(),
            None => format!("{}MB", self.max_statement_bytes() >> 20),
        }
    }

    /// Sets `statement_timeout` or `statement_memory_limit`, or restores its default if `value` is `None`.
    pub(crate) fn set_limit(&mut self, name: &str, value: Option<&str>) -> Result<(), Error> {
        let Some(value) = value else {
            self.catalog.unset_property(name);
            return Ok(());
        };
        if name == STATEMENT_TIMEOUT {
            settings::parse_timeout(value)?;
        } else {
            settings::parse_memory_limit(value, self.max_statement_bytes())?;
        }
        self.catalog.set_property(name, value);
        Ok(())
    }

    /// Updates the catalog with the declarations that other sessions have made, on any node.
    pub(crate) async fn refresh_catalog(&mut self) {
        if let Some(engine) = &self.engine {
            engine.shared.catch_up().await;
        }
        self.load_local_catalog().await;
    }

    /// Updates the catalog with the declarations that this node has read so far.
    async fn load_local_catalog(&mut self) {
        let Some(engine) = &mut self.engine else {
            return;
        };
        let stored = engine.shared.stored_state().await;

        if let Some((cached, loaded_at)) = &engine.cached_state {
            // ACLs can change what the user may see without any change in the command topic.
            let is_recheck_due =
                self.permissions.is_some() && loaded_at.elapsed() >= RECHECK_INTERVAL;
            if Arc::ptr_eq(cached, &stored) && !is_recheck_due {
                return;
            }
        }

        self.catalog = stored.catalog.with_session_settings(&self.catalog);
        if let Some(permissions) = &self.permissions {
            restrict_catalog(
                &mut self.catalog,
                &stored,
                permissions,
                ForeignPrivateNames::Hidden,
            );
        }

        engine.cached_state = Some((stored, Instant::now()));
        engine.version += 1;
    }

    /// Returns the version number of the session's catalog, or `None` if the session is not connected to an `Engine`.
    pub(crate) fn catalog_version(&self) -> Option<u64> {
        self.engine.as_ref().map(|engine| engine.version)
    }

    /// Returns a copy of a standalone session, in which `current_user` is `user`.
    pub(crate) fn with_user_name(&self, user: &User) -> Session {
        assert!(
            self.engine.is_none(),
            "the user of an engine's session cannot change"
        );

        Session {
            user_name: user.name().to_owned(),
            ..self.clone()
        }
    }

    /// Checks that the user has the READ permission on every topic.
    fn require_read(&self, topics: &[String]) -> Result<(), Error> {
        self.permissions
            .as_ref()
            .map_or(Ok(()), |permissions| permissions.require_read(topics))
    }

    /// Checks that none of `topics` holds the result of a query that has failed.
    async fn require_current(&self, topics: &[String]) -> Result<(), Error> {
        match &self.engine {
            Some(engine) => engine.shared.check_results_are_current(topics).await,
            None => Ok(()),
        }
    }

    /// Submits a statement to the engine for execution. Use this for statements that change the cluster's SQL state.
    ///
    /// # Errors
    ///
    /// Fails if the statement is rejected or the session has no engine.
    pub(crate) async fn submit_command(&self, statement: &str) -> Result<CommandResult, Error> {
        if let Some(engine) = &self.engine {
            let stored = engine.shared.stored_state().await;
            let text = self.catalog.substitute_variables(statement)?;

            if let Some(preparation) = dbt::preparation_for(&self.catalog, &stored, &text)? {
                self.send_to_engine(&preparation).await?;
            }
        }

        self.send_to_engine(statement).await
    }

    async fn send_to_engine(&self, statement: &str) -> Result<CommandResult, Error> {
        let stopping = || Error::other("the engine is stopping");
        let engine = self
            .engine
            .as_ref()
            .ok_or_else(|| Error::other("only a SQL engine can persist statements"))?;
        let turn = self.bounded.change_turns.wait(&self.account()).await;

        let (reply, reply_rx) = oneshot::channel();
        let request = EngineRequest {
            command: Command::Statement(statement.to_owned()),
            session: self.catalog.clone(),
            user: engine.user.clone(),
            _turn: turn,
            reply,
        };
        engine
            .request_tx
            .send(request)
            .await
            .map_err(|_| stopping())?;
        reply_rx.await.map_err(|_| stopping())?
    }

    /// Plans a `PRINT` statement as a continuous query over a topic.
    async fn plan_print(
        &self,
        topic: &str,
        from_beginning: bool,
        limit: Option<usize>,
    ) -> Result<Query, Error> {
        let metadata = match find_topic(&self.client, topic).await? {
            Some(metadata) if may_describe(self.permissions.as_ref(), &metadata.name) => metadata,
            _ => {
                return Err(Error::other(format!(
                    "topic {topic} does not exist; use SHOW TOPICS to list topics"
                )));
            }
        };
        let topic = &metadata.name;
        self.require_read(std::slice::from_ref(topic))?;

        let mut catalog = self.catalog_with_inferred_stream(&metadata).await?;

        let offset_reset = if from_beginning { "earliest" } else { "latest" };
        catalog.set_property("auto.offset.reset", offset_reset);
        let limit = match limit {
            Some(limit) => format!(" LIMIT {limit}"),
            None => String::new(),
        };
        let query = format!(
            "SELECT ROWTIME, ROWPARTITION, ROWOFFSET, * FROM `{topic}` EMIT CHANGES{limit}"
        );

        match catalog.execute(&query)? {
            StatementOutcome::RunTransientQuery(transient) => {
                self.continuous_query(transient, &catalog, self.deadline()?, None)
            }
            _ => Err(Error::other(
                "internal error: SELECT did not return a result set",
            )),
        }
    }

    /// Returns a copy of the session's catalog with a stream over `topic`, whose columns come from its latest records.
    async fn catalog_with_inferred_stream(&self, topic: &TopicMetadata) -> Result<Catalog, Error> {
        let samples =
            query_feed::sample_latest_records(&self.client, topic, INFERENCE_TIMEOUT).await?;

        let mut catalog = self.catalog.clone();
        catalog.infer_stream(&topic.name, &topic.name, &samples)?;
        Ok(catalog)
    }

    /// Produces the records of one `INSERT`, in order.
    ///
    /// # Errors
    ///
    /// Fails if the user may not write to the topic, or the cluster rejects a record. In that case, other records may
    /// have been written.
    pub(crate) async fn insert(&self, records: &[InsertedRecord]) -> Result<(), Error> {
        let topic = &records.first().expect("an INSERT should have a row").topic;
        assert!(
            records.iter().all(|record| record.topic == *topic),
            "an INSERT should write only to {topic}"
        );
        if let Some(permissions) = &self.permissions {
            permissions.require(Operation::Write, Resource::topic(topic))?;
        }

        let options = ProducerOptions {
            linger: Duration::ZERO,
            ..ProducerOptions::default()
        };
        let producer = Producer::new(self.client.clone(), options).await?;

        let mut deliveries = Vec::new();
        for record in records {
            let record = ProducerRecord {
                partition: None,
                key: record.key.as_deref(),
                value: record.value.as_deref(),
                headers: &[],
                timestamp_ms: record.timestamp,
            };
            deliveries.push(producer.send(topic, &record).await?);
        }

        producer.flush().await?;
        for delivery in deliveries {
            delivery.wait().await?;
        }
        Ok(())
    }

    /// Creates the topic of a stream or table, or checks that the existing topic has the declared settings. Does
    /// nothing if the statement specifies no topic settings.
    ///
    /// # Errors
    ///
    /// Fails if the cluster rejects the request.
    pub async fn prepare_topic(&self, source: &Source) -> Result<(), Error> {
        if source.topic_settings == TopicSettings::default() {
            return Ok(());
        }
        self.topic_preparer().prepare_source_topic(source).await
    }

    /// Creates the output topic of a query that runs without a SQL server. Returns the query with the partitioning that
    /// its sources need, and its application ID, which starts with `application`.
    ///
    /// # Errors
    ///
    /// Fails if the cluster rejects a request, if a source topic does not exist, or if the query creates a view whose
    /// topic has records that no earlier run of the same statement wrote.
    pub async fn prepare_standalone_query(
        &self,
        query: &PersistentQuery,
        application: &str,
    ) -> Result<(Arc<PersistentQuery>, String), Error> {
        let topics = self.topic_preparer();
        let (query, application) =
            partition_standalone_query(&self.client, query, application).await?;
        topics
            .check_topic_of_new_view(&query, Some(&application))
            .await?;
        topics.prepare_result_topic(&query).await?;
        Ok((query, application))
    }
}

fn may_describe(permissions: Option<&Permissions>, topic: &str) -> bool {
    permissions
        .is_none_or(|permissions| permissions.allows(Operation::Describe, Resource::topic(topic)))
}

/// Finds the topic that a name in a statement refers to.
async fn find_topic(client: &Client, name: &str) -> Result<Option<TopicMetadata>, Error> {
    let mut topics = Admin::new(client.clone()).list_topics().await?;
    topics.retain(|topic| topic.name.eq_ignore_ascii_case(name));

    // Unquoted names are stored in uppercase, so only a name with a lowercase letter is known to be spelled exactly.
    let is_exact = name.contains(char::is_lowercase);
    if is_exact && let Some(index) = topics.iter().position(|topic| topic.name == name) {
        return Ok(Some(topics.swap_remove(index)));
    }

    // Preferring one spelling would let a user redirect the statements of others by creating a topic.
    if let [first, second, ..] = &topics[..] {
        let message = format!(
            "{name} can refer to the topics {} and {}; quote a lowercase name, or declare a stream with KAFKA_TOPIC",
            first.name, second.name
        );
        return Err(Error::query("42P09", message));
    }

    Ok(topics.pop())
}

/// Declares a stream over a topic, inferring columns from its most recent records. Returns false if there is no such
/// topic.
pub(crate) async fn infer_stream(
    catalog: &mut Catalog,
    client: &Client,
    permissions: Option<&Permissions>,
    name: &str,
) -> Result<bool, Error> {
    let Some(topic) = find_topic(client, name).await? else {
        return Ok(false);
    };
    if let Some(permissions) = permissions {
        // A topic that the user may not describe must look like one that does not exist.
        if !permissions.allows(Operation::Describe, Resource::topic(&topic.name)) {
            return Ok(false);
        }
        permissions.require(Operation::Read, Resource::topic(&topic.name))?;
    }

    let samples = query_feed::sample_latest_records(client, &topic, INFERENCE_TIMEOUT).await?;
    if samples.is_empty() {
        return Err(Error::other(format!(
            "cannot infer columns: {} has no records",
            topic.name
        )));
    }

    catalog.infer_stream(name, &topic.name, &samples)?;
    Ok(true)
}
