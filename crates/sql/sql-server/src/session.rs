//! SQL sessions: execute one user's statements in order and run transient queries.

use crate::error::Error;
use crate::materialized::MaterializedTables;
use crate::permissions::{Permissions, RECHECK_INTERVAL, User};
use crate::query_feed::{self, QueryTimeouts, RowSink, TransientQueryFeed};
use crate::query_runner::QueryState;
use crate::registry::{RemoteRegistry, SchemaRegistrar};
use crate::shared_state::{CommandResult, EngineRequest, SharedEngineState};
use crate::stored_state::{StoredQuery, StoredState};
use crate::time::now_millis;
use crate::topics::TopicPreparer;
use authorizer::{Operation, Resource};
use client::{Admin, Client, Producer, ProducerOptions, ProducerRecord, TopicMetadata};
use sql_planner::{
    Catalog, Headers, InsertedRecord, LocalQueryRunner, PersistentQuery, ReadFilter, Source, SourceRecord,
    StatementOutcome, TopicSettings, TransientQuery, Value,
};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use streams::{TableReplica, TableRow};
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
    /// The user's permissions, if the session must enforce them itself. `None` if the only restrictions are the ACLs
    /// that the brokers apply to `client`.
    permissions: Option<Permissions>,
    /// The remote schema registry, or `None` to use the cluster's built-in one.
    registry: Option<Arc<RemoteRegistry>>,
}

/// Maximum number of rows in a subquery result, which is held entirely in memory.
const INNER_ROWS_MAX: usize = 1_000_000;

/// A session's link to its engine.
#[derive(Clone)]
pub(crate) struct EngineHandle {
    pub(crate) shared: Arc<SharedEngineState>,
    pub(crate) request_tx: mpsc::Sender<EngineRequest>,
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
        Session { catalog, client, timeouts, engine: None, permissions: None, registry: None }
    }

    /// Uses a remote schema registry for the streams and tables declared from now on.
    #[must_use]
    pub fn with_registry(self, registry: RemoteRegistry) -> Session {
        let registry = Arc::new(registry);
        Session { catalog: self.catalog.with_schema_lookup(registry.clone()), registry: Some(registry), ..self }
    }

    fn topic_preparer(&self) -> TopicPreparer<'_> {
        let registrar =
            self.registry.as_deref().map_or(SchemaRegistrar::Cluster(&self.client), SchemaRegistrar::Remote);
        TopicPreparer { client: &self.client, registrar, permissions: self.permissions.as_ref() }
    }

    pub(crate) fn for_engine(
        client: Client,
        catalog: Catalog,
        timeouts: QueryTimeouts,
        engine: EngineHandle,
    ) -> Session {
        Session { catalog, client, timeouts, engine: Some(engine), permissions: None, registry: None }
    }

    /// Returns the cluster's persistent queries that the user may see, with their states.
    pub(crate) async fn queries(&self) -> Vec<(Arc<StoredQuery>, QueryState)> {
        let Some(engine) = &self.engine else { return Vec::new() };
        let mut queries = engine.shared.queries().await;
        if let Some(permissions) = &self.permissions {
            queries.retain(|(query, _)| permissions.allows(Operation::Describe, Resource::topic(&query.topic)));
        }
        queries
    }

    /// Returns the records that a query from [`Session::queries`] has skipped on all nodes.
    pub(crate) fn skipped_records(&self, query: &StoredQuery) -> streams_dsl::SkipCounts {
        self.engine.as_ref().map(|engine| engine.shared.cluster_status.skipped(&query.id)).unwrap_or_default()
    }

    /// Plans a statement. If the statement reads from a name that is not a declared stream or table but is the name of
    /// a topic, the columns are inferred from the topic's records.
    ///
    /// # Errors
    ///
    /// Fails if the statement is rejected or a request to the cluster fails.
    pub async fn execute(&mut self, statement: &str) -> Result<StatementOutcome, Error> {
        self.refresh_catalog().await;
        loop {
            match self.catalog.execute(statement) {
                Err(error) => match &error.missing_source_name {
                    Some(name)
                        if infer_stream(&mut self.catalog, &self.client, self.permissions.as_ref(), name).await? => {}
                    _ => return Err(error.into()),
                },
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Updates the catalog with the declarations made by other sessions.
    pub(crate) async fn refresh_catalog(&mut self) {
        let Some(engine) = &mut self.engine else { return };
        let stored = engine.shared.stored_state().await;
        let is_fresh = |since: &Instant| self.permissions.is_none() || since.elapsed() < RECHECK_INTERVAL;
        if engine.cached_state.as_ref().is_some_and(|(known, since)| Arc::ptr_eq(known, &stored) && is_fresh(since)) {
            return;
        }
        self.catalog = stored.catalog.with_session_settings(&self.catalog);
        if let Some(permissions) = &self.permissions {
            permissions.restrict_catalog(&mut self.catalog);
        }
        engine.cached_state = Some((stored, Instant::now()));
        engine.version += 1;
    }

    /// Returns the version number of the session's catalog, or `None` if the session is not connected to an `Engine`.
    pub(crate) fn catalog_version(&self) -> Option<u64> {
        self.engine.as_ref().map(|engine| engine.version)
    }

    /// Restricts the session to the permissions of `user`, if the engine has an authorizer.
    pub(crate) fn for_user(mut self, user: User) -> Session {
        if let Some(engine) = &mut self.engine {
            self.permissions = engine.shared.permissions(user);
            engine.cached_state = None;
        }
        self
    }

    /// Checks that the user has the READ permission on every topic that the query reads.
    pub(crate) fn authorize(&self, query: &TransientQuery) -> Result<(), Error> {
        self.permissions.as_ref().map_or(Ok(()), |permissions| permissions.require_read(&query.topics()))
    }

    /// Submits a statement to the engine for execution. Use this for statements that change the cluster's SQL state.
    ///
    /// # Errors
    ///
    /// Fails if the statement is rejected or the session has no engine.
    pub async fn submit_command(&self, statement: &str) -> Result<CommandResult, Error> {
        let stopping = || Error::other("the engine is stopping");
        let engine = self.engine.as_ref().ok_or_else(|| Error::other("only a SQL engine can persist statements"))?;
        let (reply, reply_rx) = oneshot::channel();
        let (session, permissions) = (self.catalog.clone(), self.permissions.clone());
        let request = EngineRequest { statement: statement.to_owned(), session, permissions, reply };
        engine.request_tx.send(request).await.map_err(|_| stopping())?;
        reply_rx.await.map_err(|_| stopping())?
    }

    /// Runs a transient query and passes its rows to `rows`.
    ///
    /// # Errors
    ///
    /// Fails if the topics cannot be read or the sink stops accepting rows.
    pub async fn run_query(&self, query: &Arc<TransientQuery>, rows: &mut impl RowSink) -> Result<(), Error> {
        self.authorize(query)?;
        self.run_resolved_query(&self.resolve_subqueries(query).await?, rows).await
    }

    /// Runs each subquery and returns a copy of the query in which the subqueries are replaced by their results.
    fn resolve_subqueries<'a>(
        &'a self,
        query: &'a Arc<TransientQuery>,
    ) -> Pin<Box<dyn Future<Output = Result<Arc<TransientQuery>, Error>> + 'a>> {
        Box::pin(async move {
            if query.subqueries().is_empty() {
                return Ok(Arc::clone(query));
            }
            let mut known = Vec::new();
            for inner in query.subqueries() {
                let mut rows = SubqueryRows(Vec::new());
                self.run_resolved_query(&self.resolve_subqueries(inner).await?, &mut rows).await?;
                known.push(rows.0);
            }
            Ok(Arc::new(query.with_subquery_results(known)?))
        })
    }

    async fn run_resolved_query(&self, query: &Arc<TransientQuery>, rows: &mut impl RowSink) -> Result<(), Error> {
        if let Some((copy, needed)) = self.materialized_table_for(query).await? {
            serve_key_lookup(query, &needed, &copy, rows)?;
        } else {
            let starts_late = self.catalog.setting_value("auto.offset.reset") == Some("latest") && query.is_push;
            TransientQueryFeed::new(&self.client, query, starts_late).await?.run(rows, self.timeouts).await?;
        }
        rows.flush().await
    }

    /// Returns the materialized table that can serve the query, if it is a key lookup.
    async fn materialized_table_for(
        &self,
        query: &TransientQuery,
    ) -> Result<Option<(Arc<TableReplica>, ReadFilter)>, Error> {
        let Some(engine) = self.engine.as_ref().filter(|_| !query.is_push) else { return Ok(None) };
        let [needed] = &query.read_filters()[..] else { return Ok(None) };
        let table = &needed.source;
        if needed.keys.is_none() || !table.is_table || table.has_headers() {
            return Ok(None);
        }
        let copies: &MaterializedTables = &engine.shared.materialized_tables;
        Ok(copies.get_or_materialize(table).await?.map(|copy| (copy, needed.clone())))
    }

    /// Plans a `PRINT` statement as a push query over a topic. Returns the query and the session in which the query
    /// must be run.
    ///
    /// # Errors
    ///
    /// Fails if the topic does not exist.
    pub async fn plan_print(
        &self,
        topic: &str,
        from_beginning: bool,
        limit: Option<usize>,
    ) -> Result<(Session, Arc<TransientQuery>), Error> {
        let mut session = Session { engine: None, ..self.clone() };
        let found = find_topic(&self.client, topic).await?;
        let found = found
            .ok_or_else(|| Error::other(format!("topic {topic} does not exist; use SHOW TOPICS to list topics")))?;
        let topic = &found.name;
        let samples = query_feed::sample_latest_records(&self.client, &found, INFERENCE_TIMEOUT).await?;
        let samples: Vec<sql_planner::SampleRecord<'_>> =
            samples.iter().map(|(key, value)| (key.as_deref(), value.as_deref())).collect();
        session.catalog.infer_stream(topic, topic, &samples)?;
        session.catalog.set_property("auto.offset.reset", if from_beginning { "earliest" } else { "latest" });
        let limit = limit.map(|limit| format!(" LIMIT {limit}")).unwrap_or_default();
        let query = format!("SELECT ROWTIME, ROWPARTITION, ROWOFFSET, * FROM `{topic}` EMIT CHANGES{limit}");
        match session.catalog.execute(&query)? {
            StatementOutcome::RunTransientQuery(transient) => Ok((session, transient)),
            _ => Err(Error::other("internal error: SELECT did not return a result set")),
        }
    }

    /// Produces a record.
    ///
    /// # Errors
    ///
    /// Fails if the cluster rejects the record.
    pub async fn insert(&self, record: InsertedRecord) -> Result<(), Error> {
        let InsertedRecord { topic, key, value, timestamp } = record;
        let options = ProducerOptions { linger: Duration::ZERO, ..ProducerOptions::default() };
        let producer = Producer::new(self.client.clone(), options).await?;
        let (partition, timestamp_ms) = (None, timestamp.unwrap_or_else(now_millis));
        let record =
            ProducerRecord { partition, key: key.as_deref(), value: value.as_deref(), headers: &[], timestamp_ms };
        let sent = producer.send(&topic, &record).await?;
        producer.flush().await?;
        sent.wait().await?;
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

    /// Creates a query's output topic, by default with as many partitions as its largest source.
    ///
    /// # Errors
    ///
    /// Fails if the cluster rejects the request or a source topic does not exist.
    pub async fn create_output_topic(&self, query: &PersistentQuery) -> Result<(), Error> {
        self.topic_preparer().prepare_result_topic(query).await
    }
}

/// Collects the rows of a subquery.
struct SubqueryRows(Vec<Vec<Value>>);

impl RowSink for SubqueryRows {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        if self.0.len() == INNER_ROWS_MAX {
            return Err(Error::other(format!(
                "a subquery returned more than {INNER_ROWS_MAX} rows; rewrite it as a join: JOIN (SELECT ...) q ON ..."
            )));
        }
        self.0.push(row.to_vec());
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        Ok(())
    }

    fn row_count(&self) -> usize {
        self.0.len()
    }
}

/// Finds a topic by name. Falls back to a case-insensitive match, because unquoted identifiers are uppercased.
async fn find_topic(client: &Client, name: &str) -> Result<Option<TopicMetadata>, Error> {
    let mut topics = Admin::new(client.clone()).list_topics().await?;
    let exact = topics.iter().position(|topic| topic.name == *name);
    let found = exact.or_else(|| topics.iter().position(|topic| topic.name.eq_ignore_ascii_case(name)));
    Ok(found.map(|at| topics.swap_remove(at)))
}

/// Declares a stream over a topic, inferring columns from its most recent records. Returns false if there is no such
/// topic.
pub(crate) async fn infer_stream(
    catalog: &mut Catalog,
    client: &Client,
    permissions: Option<&Permissions>,
    name: &str,
) -> Result<bool, Error> {
    let Some(topic) = find_topic(client, name).await? else { return Ok(false) };
    if let Some(permissions) = permissions {
        if !permissions.allows(Operation::Describe, Resource::topic(&topic.name)) {
            return Ok(false);
        }
        permissions.require(Operation::Read, Resource::topic(&topic.name))?;
    }
    let samples = query_feed::sample_latest_records(client, &topic, INFERENCE_TIMEOUT).await?;
    if samples.is_empty() {
        return Err(Error::other(format!("cannot infer columns: {} has no records", topic.name)));
    }
    let samples: Vec<sql_planner::SampleRecord<'_>> =
        samples.iter().map(|(key, value)| (key.as_deref(), value.as_deref())).collect();
    catalog.infer_stream(name, &topic.name, &samples)?;
    Ok(true)
}

/// Serves a key lookup from a materialized table.
fn serve_key_lookup(
    query: &Arc<TransientQuery>,
    needed: &ReadFilter,
    copy: &TableReplica,
    rows: &mut impl RowSink,
) -> Result<(), Error> {
    let mut local = LocalQueryRunner::new(query).map_err(Error::other)?;
    let topic = local.topic_index(&needed.source.topic).expect("the query should read this topic");
    let (mut found, headers) = (Vec::new(), Headers::default());
    let mut take = |row: &TableRow| {
        let event = SourceRecord {
            partition: row.partition,
            offset: row.offset,
            timestamp: row.timestamp,
            key: Some(&row.key),
            value: Some(&row.value),
            headers: &headers,
        };
        local.process_event(topic, &event, &mut |result| found.push(result)).map_err(Error::other)
    };
    for key in needed.keys.iter().flatten() {
        copy.rows(key, needed.source.window_bytes()).iter().try_for_each(&mut take)?;
    }
    local.flush(&mut |result| found.push(result)).map_err(Error::other)?;
    query.final_rows(found).iter().try_for_each(|row| rows.push(row))
}
