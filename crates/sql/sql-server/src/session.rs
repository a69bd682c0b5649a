//! SQL sessions: execute one user's statements in order and run transient queries.

use crate::copies::MaterializedTables;
use crate::error::Error;
use crate::feed::{self, Patience, Sink, TransientQueryFeed};
use crate::kept::{Kept, StoredQuery};
use crate::permissions::{Permissions, RECHECK_INTERVAL, User};
use crate::registered::{Registrar, RemoteRegistry};
use crate::running::State;
use crate::shared::{Changed, EngineRequest, Shared};
use crate::time::now_millis;
use crate::topics::Topics;
use authorizer::{Operation, Resource};
use client::{Admin, Client, Producer, ProducerOptions, ProducerRecord, TopicMetadata};
use sql_planner::{
    Answer, Catalog, Event, Headers, InsertedRecord, Local, Needed, Outcome, Persistent, Source, TopicSettings, Value,
};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use streams::{Copied, TableReplica};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// Timeout for fetching the sample records from which a topic's columns are inferred.
const GUESSING_MAX: Duration = Duration::from_secs(10);

/// One user's declarations and settings. A session must stay on the runtime of its client.
#[derive(Clone)]
pub struct Session {
    /// The session's declarations and `SET` properties.
    pub catalog: Catalog,
    /// The Kafka client used on behalf of the user.
    pub client: Client,
    /// Timeouts for transient queries.
    pub patience: Patience,
    engine: Option<EngineLink>,
    /// `None` if `client` alone limits what the user can do.
    permissions: Option<Permissions>,
    /// The remote schema registry, or `None` to use the cluster's built-in one.
    registry: Option<Arc<RemoteRegistry>>,
}

/// Maximum number of rows in a subquery result, which is held entirely in memory.
const INNER_ROWS_MAX: usize = 1_000_000;

/// A session's link to its engine.
#[derive(Clone)]
pub(crate) struct EngineLink {
    pub(crate) shared: Arc<Shared>,
    pub(crate) asks: mpsc::Sender<EngineRequest>,
    /// The state that the session's catalog was built from, and when it was built.
    pub(crate) known: Option<(Arc<Kept>, Instant)>,
    /// Incremented whenever the session's declarations are refreshed.
    pub(crate) version: u64,
}

impl Session {
    /// Creates a standalone session, whose declarations exist only in this process.
    #[must_use]
    pub fn new(client: Client, catalog: Catalog, patience: Patience) -> Session {
        Session { catalog, client, patience, engine: None, permissions: None, registry: None }
    }

    /// Uses a remote schema registry for the streams and tables declared from now on.
    #[must_use]
    pub fn with_registry(self, registry: RemoteRegistry) -> Session {
        let registry = Arc::new(registry);
        Session { catalog: self.catalog.with_schemas(registry.clone()), registry: Some(registry), ..self }
    }

    fn topics(&self) -> Topics<'_> {
        let registrar = self.registry.as_deref().map_or(Registrar::Cluster(&self.client), Registrar::Remote);
        Topics { client: &self.client, registrar, permissions: self.permissions.as_ref() }
    }

    pub(crate) fn of_engine(client: Client, catalog: Catalog, patience: Patience, engine: EngineLink) -> Session {
        Session { catalog, client, patience, engine: Some(engine), permissions: None, registry: None }
    }

    /// Returns the cluster's persistent queries that the user may see, with their states.
    pub(crate) async fn queries(&self) -> Vec<(Arc<StoredQuery>, State)> {
        let Some(engine) = &self.engine else { return Vec::new() };
        let mut queries = engine.shared.queries().await;
        if let Some(permissions) = &self.permissions {
            queries.retain(|(query, _)| permissions.allows(Operation::Describe, Resource::topic(&query.topic)));
        }
        queries
    }

    /// Plans a statement. If it refers to an undeclared source that is a topic, the topic's columns are inferred.
    ///
    /// # Errors
    ///
    /// Fails if the statement is rejected or a request to the cluster fails.
    pub async fn execute(&mut self, statement: &str) -> Result<Outcome, Error> {
        self.refresh().await;
        loop {
            match self.catalog.execute(statement) {
                Err(refused) => match &refused.missing {
                    Some(name) if guess(&mut self.catalog, &self.client, self.permissions.as_ref(), name).await? => {}
                    _ => return Err(refused.into()),
                },
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Updates the catalog with the declarations made by other sessions.
    pub(crate) async fn refresh(&mut self) {
        let Some(engine) = &mut self.engine else { return };
        let kept = engine.shared.kept().await;
        let holds = |since: &Instant| self.permissions.is_none() || since.elapsed() < RECHECK_INTERVAL;
        if engine.known.as_ref().is_some_and(|(known, since)| Arc::ptr_eq(known, &kept) && holds(since)) {
            return;
        }
        self.catalog = kept.catalog.with_settings_of(&self.catalog);
        if let Some(permissions) = &self.permissions {
            permissions.restrict(&mut self.catalog);
        }
        engine.known = Some((kept, Instant::now()));
        engine.version += 1;
    }

    /// Returns the version of the session's declarations, or `None` without an engine.
    pub(crate) fn version(&self) -> Option<u64> {
        self.engine.as_ref().map(|engine| engine.version)
    }

    /// Restricts the session to the permissions of `user`, if the engine has an authorizer.
    pub(crate) fn for_user(mut self, user: User) -> Session {
        if let Some(engine) = &mut self.engine {
            self.permissions = engine.shared.permissions(user);
            engine.known = None;
        }
        self
    }

    /// Requires READ on every topic of a query.
    pub(crate) fn authorize(&self, answer: &Answer) -> Result<(), Error> {
        self.permissions.as_ref().map_or(Ok(()), |permissions| permissions.require_read(&answer.topics()))
    }

    /// Submits a statement that changes the cluster's SQL state to the engine.
    ///
    /// # Errors
    ///
    /// Fails if the statement is rejected or the session has no engine.
    pub async fn change(&self, statement: &str) -> Result<Changed, Error> {
        let stopping = || Error::said("the engine is stopping");
        let engine = self.engine.as_ref().ok_or_else(|| Error::said("only a SQL engine can persist statements"))?;
        let (reply, answer) = oneshot::channel();
        let (session, permissions) = (self.catalog.clone(), self.permissions.clone());
        let ask = EngineRequest { statement: statement.to_owned(), session, permissions, reply };
        engine.asks.send(ask).await.map_err(|_| stopping())?;
        answer.await.map_err(|_| stopping())?
    }

    /// Runs a transient query and passes its rows to `rows`.
    ///
    /// # Errors
    ///
    /// Fails if the topics cannot be read or the sink stops accepting rows.
    pub async fn answer(&self, answer: &Arc<Answer>, rows: &mut impl Sink) -> Result<(), Error> {
        self.authorize(answer)?;
        self.answer_closed(&self.close(answer).await?, rows).await
    }

    /// Evaluates the subqueries of a query and substitutes their rows.
    fn close<'a>(&'a self, answer: &'a Arc<Answer>) -> Pin<Box<dyn Future<Output = Result<Arc<Answer>, Error>> + 'a>> {
        Box::pin(async move {
            if answer.inner().is_empty() {
                return Ok(Arc::clone(answer));
            }
            let mut known = Vec::new();
            for inner in answer.inner() {
                let mut rows = SubqueryRows(Vec::new());
                self.answer_closed(&self.close(inner).await?, &mut rows).await?;
                known.push(rows.0);
            }
            Ok(Arc::new(answer.knowing(known)?))
        })
    }

    async fn answer_closed(&self, answer: &Arc<Answer>, rows: &mut impl Sink) -> Result<(), Error> {
        if let Some((copy, needed)) = self.copy_for(answer).await? {
            look_up(answer, &needed, &copy, rows)?;
        } else {
            let starts_late = self.catalog.setting("auto.offset.reset") == Some("latest") && answer.follows;
            TransientQueryFeed::new(&self.client, answer, starts_late).await?.run(rows, self.patience).await?;
        }
        rows.flush().await
    }

    /// Returns the materialized table that can serve the query, if it is a key lookup.
    async fn copy_for(&self, answer: &Answer) -> Result<Option<(Arc<TableReplica>, Needed)>, Error> {
        let Some(engine) = self.engine.as_ref().filter(|_| !answer.follows) else { return Ok(None) };
        let [needed] = &answer.needs()[..] else { return Ok(None) };
        let table = &needed.source;
        if needed.keys.is_none() || !table.is_table || table.has_headers() {
            return Ok(None);
        }
        let copies: &MaterializedTables = &engine.shared.copies;
        Ok(copies.of(table).await?.map(|copy| (copy, needed.clone())))
    }

    /// Plans `PRINT` as a push query over a topic, and returns it with the session to run it in.
    ///
    /// # Errors
    ///
    /// Fails if the topic does not exist.
    pub async fn print(
        &self,
        topic: &str,
        from_beginning: bool,
        limit: Option<usize>,
    ) -> Result<(Session, Arc<Answer>), Error> {
        let mut session = Session { engine: None, ..self.clone() };
        let found = find_topic(&self.client, topic).await?;
        let found = found.ok_or_else(|| Error::said(format!("there is no topic {topic}; SHOW TOPICS lists them")))?;
        let topic = &found.name;
        let samples = feed::newest(&self.client, &found, GUESSING_MAX).await?;
        let samples: Vec<sql_planner::Sample<'_>> =
            samples.iter().map(|(key, value)| (key.as_deref(), value.as_deref())).collect();
        session.catalog.guess(topic, topic, &samples)?;
        session.catalog.set("auto.offset.reset", if from_beginning { "earliest" } else { "latest" });
        let limit = limit.map(|limit| format!(" LIMIT {limit}")).unwrap_or_default();
        let query = format!("SELECT ROWTIME, ROWPARTITION, ROWOFFSET, * FROM `{topic}` EMIT CHANGES{limit}");
        match session.catalog.execute(&query)? {
            Outcome::Answer(answer) => Ok((session, answer)),
            _ => Err(Error::said("internal error: SELECT did not return a result set")),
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

    /// Creates or checks the topic of a stream or table whose statement has topic settings.
    ///
    /// # Errors
    ///
    /// Fails if the cluster rejects the request.
    pub async fn make_topic(&self, source: &Source) -> Result<(), Error> {
        if source.topic_settings == TopicSettings::default() {
            return Ok(());
        }
        self.topics().prepare_declared(source).await
    }

    /// Creates a query's output topic, by default with as many partitions as its largest source.
    ///
    /// # Errors
    ///
    /// Fails if the cluster rejects the request or a source topic does not exist.
    pub async fn make_written_topic(&self, query: &Persistent) -> Result<(), Error> {
        self.topics().prepare_result(query).await
    }
}

/// Collects the rows of a subquery.
struct SubqueryRows(Vec<Vec<Value>>);

impl Sink for SubqueryRows {
    fn push(&mut self, row: &[Value]) -> Result<(), Error> {
        if self.0.len() == INNER_ROWS_MAX {
            return Err(Error::said(format!(
                "a query used as a list returned more than {INNER_ROWS_MAX} rows; use JOIN (SELECT ..) q ON .."
            )));
        }
        self.0.push(row.to_vec());
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        Ok(())
    }

    fn count(&self) -> usize {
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
pub(crate) async fn guess(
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
    let samples = feed::newest(client, &topic, GUESSING_MAX).await?;
    if samples.is_empty() {
        return Err(Error::said(format!("cannot infer columns: {} has no records", topic.name)));
    }
    let samples: Vec<sql_planner::Sample<'_>> =
        samples.iter().map(|(key, value)| (key.as_deref(), value.as_deref())).collect();
    catalog.guess(name, &topic.name, &samples)?;
    Ok(true)
}

/// Serves a key lookup from a materialized table.
fn look_up(answer: &Arc<Answer>, needed: &Needed, copy: &TableReplica, rows: &mut impl Sink) -> Result<(), Error> {
    let mut local = Local::new(answer).map_err(Error::said)?;
    let topic = local.topic(&needed.source.topic).expect("the query reads this topic");
    let (mut found, headers) = (Vec::new(), Headers::default());
    let mut take = |row: &Copied| {
        let event = Event {
            partition: row.partition,
            offset: row.offset,
            timestamp: row.timestamp,
            key: Some(&row.key),
            value: Some(&row.value),
            headers: &headers,
        };
        local.take(topic, &event, &mut |result| found.push(result)).map_err(Error::said)
    };
    for key in needed.keys.iter().flatten() {
        copy.rows(key, needed.source.window_bytes()).iter().try_for_each(&mut take)?;
    }
    local.finish(&mut |result| found.push(result)).map_err(Error::said)?;
    answer.finish(found).iter().try_for_each(|row| rows.push(row))
}
