//! Statements that somebody gives one after another, and the answers to queries.

use crate::copies::Copies;
use crate::error::Error;
use crate::feed::{self, Feed, Patience, Sink};
use crate::kept::{Kept, KeptQuery};
use crate::permissions::{Permissions, RECHECK_INTERVAL, User};
use crate::registered::{Registrar, RemoteRegistry};
use crate::running::State;
use crate::shared::{Ask, Changed, Shared};
use crate::time::now_millis;
use crate::topics::Topics;
use authorizer::{Operation, Resource};
use client::{Admin, Client, Producer, ProducerOptions, ToSend, TopicMetadata};
use sql_planner::{
    Answer, Catalog, Event, Headers, Inserted, Local, Needed, Outcome, Persistent, Source, TopicSettings, Value,
};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use streams::{Copied, TableCopy};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// The newest records of a topic, of which its columns are guessed, have to come within this time.
const GUESSING_MAX: Duration = Duration::from_secs(10);

/// The declarations and settings of somebody. It belongs to the runtime of its client.
#[derive(Clone)]
pub struct Session {
    /// Its declarations, and the settings of `SET`.
    pub catalog: Catalog,
    /// The connections of the one who asks.
    pub client: Client,
    /// How long answers wait.
    pub patience: Patience,
    engine: Option<OfEngine>,
    /// `None` if `client` alone limits what the user can do.
    permissions: Option<Permissions>,
    /// `None` where the schemas are those of the cluster.
    registry: Option<Arc<RemoteRegistry>>,
}

/// Rows that stand for a list in another query are all in memory.
const INNER_ROWS_MAX: usize = 1_000_000;

/// An engine as its sessions see it.
#[derive(Clone)]
pub(crate) struct OfEngine {
    pub(crate) shared: Arc<Shared>,
    pub(crate) asks: mpsc::Sender<Ask>,
    /// The declarations that the session's catalog has, and since when.
    pub(crate) known: Option<(Arc<Kept>, Instant)>,
    /// Grows with each change of the session's declarations.
    pub(crate) version: u64,
}

impl Session {
    /// In a program of its own, which alone knows the declarations.
    #[must_use]
    pub fn new(client: Client, catalog: Catalog, patience: Patience) -> Session {
        Session { catalog, client, patience, engine: None, permissions: None, registry: None }
    }

    /// The same with the schemas of a registry at an address, for the streams and tables that are declared from now on.
    #[must_use]
    pub fn with_registry(self, registry: RemoteRegistry) -> Session {
        let registry = Arc::new(registry);
        Session { catalog: self.catalog.with_schemas(registry.clone()), registry: Some(registry), ..self }
    }

    fn topics(&self) -> Topics<'_> {
        let registrar = self.registry.as_deref().map_or(Registrar::Cluster(&self.client), Registrar::Remote);
        Topics { client: &self.client, registrar, permissions: self.permissions.as_ref() }
    }

    pub(crate) fn of_engine(client: Client, catalog: Catalog, patience: Patience, engine: OfEngine) -> Session {
        Session { catalog, client, patience, engine: Some(engine), permissions: None, registry: None }
    }

    /// The queries that the cluster keeps, and how they are.
    pub(crate) async fn queries(&self) -> Vec<(Arc<KeptQuery>, State)> {
        let Some(engine) = &self.engine else { return Vec::new() };
        let mut queries = engine.shared.queries().await;
        if let Some(permissions) = &self.permissions {
            queries.retain(|(query, _)| permissions.allows(Operation::Describe, Resource::topic(&query.topic)));
        }
        queries
    }

    /// Understands a statement. A source that nobody has declared may be a topic, whose columns are guessed then.
    ///
    /// # Errors
    /// When it is refused, or the cluster cannot be asked.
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

    /// Takes over what others have declared.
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

    /// The number of the last change of its declarations, where an engine keeps them.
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

    /// Has the engine make the change of a statement, for all.
    ///
    /// # Errors
    /// When it is refused, or this is no session of an engine.
    pub async fn change(&self, statement: &str) -> Result<Changed, Error> {
        let stopping = || Error::said("the engine is stopping");
        let engine = self.engine.as_ref().ok_or_else(|| Error::said("only a SQL engine can persist statements"))?;
        let (reply, answer) = oneshot::channel();
        let (session, permissions) = (self.catalog.clone(), self.permissions.clone());
        let ask = Ask { statement: statement.to_owned(), session, permissions, reply };
        engine.asks.send(ask).await.map_err(|_| stopping())?;
        answer.await.map_err(|_| stopping())?
    }

    /// Hands the rows of an answer to `rows`.
    ///
    /// # Errors
    /// When topics cannot be read, or nobody takes the rows.
    pub async fn answer(&self, answer: &Arc<Answer>, rows: &mut impl Sink) -> Result<(), Error> {
        self.authorize(answer)?;
        self.answer_closed(&self.close(answer).await?, rows).await
    }

    /// Answers the queries that stand for values in this one, and puts their rows in.
    fn close<'a>(&'a self, answer: &'a Arc<Answer>) -> Pin<Box<dyn Future<Output = Result<Arc<Answer>, Error>> + 'a>> {
        Box::pin(async move {
            if answer.inner().is_empty() {
                return Ok(Arc::clone(answer));
            }
            let mut known = Vec::new();
            for inner in answer.inner() {
                let mut rows = Collected(Vec::new());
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
            Feed::new(&self.client, answer, starts_late).await?.run(rows, self.patience).await?;
        }
        rows.flush().await
    }

    /// The copy that has all rows of an answer, where a table is read by its key.
    async fn copy_for(&self, answer: &Answer) -> Result<Option<(Arc<TableCopy>, Needed)>, Error> {
        let Some(engine) = self.engine.as_ref().filter(|_| !answer.follows) else { return Ok(None) };
        let [needed] = &answer.needs()[..] else { return Ok(None) };
        let table = &needed.source;
        if needed.keys.is_none() || !table.is_table || table.has_headers() {
            return Ok(None);
        }
        let copies: &Copies = &engine.shared.copies;
        Ok(copies.of(table).await?.map(|copy| (copy, needed.clone())))
    }

    /// The records of a topic as `PRINT` shows them: an answer to a query that follows it, and the session for that.
    ///
    /// # Errors
    /// When there is no such topic.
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

    /// Writes a record.
    ///
    /// # Errors
    /// When the cluster refuses it.
    pub async fn insert(&self, record: Inserted) -> Result<(), Error> {
        let Inserted { topic, key, value, timestamp } = record;
        let options = ProducerOptions { linger: Duration::ZERO, ..ProducerOptions::default() };
        let producer = Producer::new(self.client.clone(), options).await?;
        let (partition, timestamp_ms) = (None, timestamp.unwrap_or_else(now_millis));
        let record = ToSend { partition, key: key.as_deref(), value: value.as_deref(), headers: &[], timestamp_ms };
        let sent = producer.send(&topic, &record).await?;
        producer.flush().await?;
        sent.wait().await?;
        Ok(())
    }

    /// Creates or checks the topic of a stream or table whose statement has topic settings.
    ///
    /// # Errors
    /// When the cluster refuses it.
    pub async fn make_topic(&self, source: &Source) -> Result<(), Error> {
        if source.topic_settings == TopicSettings::default() {
            return Ok(());
        }
        self.topics().prepare_declared(source).await
    }

    /// Makes the topic that a query writes, with as many partitions as the largest of its sources has.
    ///
    /// # Errors
    /// When the cluster refuses it, or a source is not there.
    pub async fn make_written_topic(&self, query: &Persistent) -> Result<(), Error> {
        self.topics().prepare_result(query).await
    }
}

/// Rows that stand for values in another query.
struct Collected(Vec<Vec<Value>>);

impl Sink for Collected {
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

/// A topic by its name, in any case where none has exactly this one: names without quotes are in capitals.
async fn find_topic(client: &Client, name: &str) -> Result<Option<TopicMetadata>, Error> {
    let mut topics = Admin::new(client.clone()).list_topics().await?;
    let exact = topics.iter().position(|topic| topic.name == *name);
    let found = exact.or_else(|| topics.iter().position(|topic| topic.name.eq_ignore_ascii_case(name)));
    Ok(found.map(|at| topics.swap_remove(at)))
}

/// Declares a topic by what its newest records look like; false when there is none of this name.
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

/// Answers a query from the rows of a copy.
fn look_up(answer: &Arc<Answer>, needed: &Needed, copy: &TableCopy, rows: &mut impl Sink) -> Result<(), Error> {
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
