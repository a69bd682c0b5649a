//! Reads the command topic, which stores the cluster's SQL definitions, and writes the changes that statements make to
//! those definitions.
//!
//! All SQL engines of a cluster replay the same topic, and there is no leader. Before writing, an engine takes over a
//! shared transactional ID, which fences all other writers, and reads the topic to its end. Each statement is therefore
//! validated against all earlier ones. The schema registry uses the same approach.

mod plan_change;

use crate::error::Error;
use crate::registry::SchemaRegistrar;
use crate::shared_state::{
    CATCH_UP_TIMEOUT, CatchUpRequests, CommandResult, EngineRequest, SharedEngineState,
};
use crate::stored_state::{COMMAND_TOPIC, CommandRecord, StoredQuery, StoredState};
use crate::time::now_millis;
use crate::user_clients::UserClients;
use client::{
    Admin, Client, PartitionRecords, Producer, ProducerOptions, ProducerRecord, ReplayState,
    StateTopic, TransactionOptions, read_state,
};
use plan_change::{ChangePlanner, PlannedChange};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Timeout for a statement, regardless of the cluster's health.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Transactional ID shared by all engines of a cluster.
const TRANSACTIONAL_ID: &str = "thalweg-sql";

/// The reason why a change was not applied.
enum ApplyChangeError {
    /// A permanent failure.
    Permanent(Error),
    /// A retriable failure: another engine fenced this one, or the cluster was unavailable.
    Retriable(Error),
}

impl<E: Into<Error>> From<E> for ApplyChangeError {
    fn from(error: E) -> ApplyChangeError {
        ApplyChangeError::Permanent(error.into())
    }
}

pub(crate) struct CommandTopic {
    log: StateTopic,
    user_clients: Rc<UserClients>,
    shared: Arc<SharedEngineState>,
    state: RefCell<StoredState>,
    /// The transactional producer, reused until another engine fences it.
    producer: RefCell<Option<Rc<Producer>>>,
}

impl CommandTopic {
    pub(crate) fn new(
        client: Client,
        user_clients: Rc<UserClients>,
        shared: Arc<SharedEngineState>,
    ) -> Rc<CommandTopic> {
        Rc::new(CommandTopic {
            state: RefCell::new(StoredState::new(shared.schemas())),
            log: StateTopic::new(client, COMMAND_TOPIC),
            user_clients,
            shared,
            producer: RefCell::default(),
        })
    }

    /// Returns a receiver that watches this engine's read position in the command topic. The position changes whenever
    /// the SQL state changes.
    pub(crate) fn watch_position(&self) -> watch::Receiver<i64> {
        self.log.watch_position()
    }

    /// Consumes the command topic indefinitely.
    pub(crate) async fn consume(self: Rc<Self>) {
        tokio::join!(
            self.log.replay_forever(&*self),
            self.serve_catch_up_requests()
        );
    }

    /// Completes the calls of [`SharedEngineState::catch_up`], indefinitely.
    async fn serve_catch_up_requests(&self) {
        let CatchUpRequests {
            requested,
            request_count,
            served_count,
        } = &self.shared.catch_up_requests;
        loop {
            requested.notified().await;
            let count = request_count.load(Ordering::SeqCst);
            // The topic may not exist before it has been loaded.
            if !self.log.wait_until_applied(0, CATCH_UP_TIMEOUT).await {
                continue;
            }
            match self.log.end().await {
                Ok(end) if self.log.wait_until_applied(end, CATCH_UP_TIMEOUT).await => {
                    served_count.send_replace(count);
                }
                // The waiting statements time out, and log a warning.
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to look up the end offset of {COMMAND_TOPIC}")
                }
            }
        }
    }

    async fn wait_for_offset(&self, end: i64) -> Result<(), ApplyChangeError> {
        let late = || {
            ApplyChangeError::Permanent(Error::other(format!(
                "timed out reading {COMMAND_TOPIC}; check the server log and try again"
            )))
        };
        self.log
            .wait_until_applied(end, STATEMENT_TIMEOUT)
            .await
            .then_some(())
            .ok_or_else(late)
    }

    /// Validates a statement and writes its changes to the command topic. Retries until the timeout if this engine is
    /// fenced or the cluster is unavailable.
    pub(crate) async fn apply_statement(
        &self,
        request: &EngineRequest,
    ) -> Result<CommandResult, Error> {
        let deadline = Instant::now() + STATEMENT_TIMEOUT;
        let mut unsure = None;
        loop {
            match self.try_apply(request, &mut unsure).await {
                Ok(changed) => return Ok(changed),
                Err(ApplyChangeError::Retriable(error)) if Instant::now() < deadline => {
                    tracing::debug!(%error, "statement interrupted; retrying");
                    self.producer.replace(None);
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
                Err(ApplyChangeError::Permanent(error) | ApplyChangeError::Retriable(error)) => {
                    return Err(error);
                }
            }
        }
    }

    /// Makes one attempt to apply a statement.
    ///
    /// If an earlier attempt wrote records but its transaction commit was not acknowledged, `unsure` holds that
    /// attempt's last offset and response. This function uses them to avoid applying the statement twice.
    async fn try_apply(
        &self,
        request: &EngineRequest,
        unsure: &mut Option<(i64, CommandResult)>,
    ) -> Result<CommandResult, ApplyChangeError> {
        self.wait_for_offset(0).await?;
        let producer = self
            .acquire_producer()
            .await
            .map_err(|error| ApplyChangeError::Retriable(error.into()))?;
        let end = self
            .log
            .end()
            .await
            .map_err(|error| ApplyChangeError::Retriable(error.into()))?;
        self.wait_for_offset(end).await?;
        if let Some((offset, result)) = unsure.take()
            && self.log.has(offset)
        {
            return Ok(result);
        }

        let stored = self.state.borrow().clone();
        let client = self
            .user_clients
            .get(&request.user)
            .await
            .map_err(ApplyChangeError::Retriable)?;
        let permissions = self.shared.permissions(request.user.clone());
        let topic_names = match permissions {
            Some(_) => self.all_topic_names().await?,
            None => Vec::new(),
        };

        let planner = ChangePlanner {
            stored: &stored,
            client: &client,
            permissions: permissions.as_ref(),
            schemas: self.shared.schemas_of(request.user.clone()),
            registrar: SchemaRegistrar::built_in(self.log.client()),
            topic_names: &topic_names,
            number: end,
        };
        let PlannedChange {
            records,
            result,
            topic_to_delete,
        } = planner.plan(request).await?;

        if !records.is_empty() {
            let written = write_in_transaction(&producer, &records, |offset| {
                *unsure = Some((offset, result.clone()))
            })
            .await;
            let last = written.map_err(|error| ApplyChangeError::Retriable(error.into()))?;
            self.wait_for_offset(last + 1).await?;
        }
        if let Some(topic) = topic_to_delete {
            Admin::new((*client).clone()).delete_topic(&topic).await?;
        }
        Ok(result)
    }

    /// Returns the names of all topics, including those that the user of a statement may not describe.
    async fn all_topic_names(&self) -> Result<Vec<String>, ApplyChangeError> {
        match Admin::new(self.log.client().clone()).list_topics().await {
            Ok(topics) => Ok(topics.into_iter().map(|topic| topic.name).collect()),
            Err(error) => Err(ApplyChangeError::Retriable(error.into())),
        }
    }

    async fn acquire_producer(&self) -> Result<Rc<Producer>, client::Error> {
        if let Some(producer) = &*self.producer.borrow() {
            return Ok(Rc::clone(producer));
        }
        let transactional = TransactionOptions {
            id: TRANSACTIONAL_ID.to_owned(),
            timeout: STATEMENT_TIMEOUT,
        };
        let options = ProducerOptions {
            linger: Duration::ZERO,
            delivery_timeout: STATEMENT_TIMEOUT,
            transactional: Some(transactional),
            ..ProducerOptions::default()
        };
        let producer = Rc::new(Producer::new(self.log.client().clone(), options).await?);
        self.producer.replace(Some(Rc::clone(&producer)));
        Ok(producer)
    }
}

impl ReplayState for CommandTopic {
    fn reset(&self) {
        *self.state.borrow_mut() = StoredState::new(self.shared.schemas());
    }

    fn apply(&self, records: &PartitionRecords) -> Result<BTreeSet<i64>, client::Error> {
        let (mut state, mut committed) = (self.state.borrow_mut(), BTreeSet::new());
        records.for_each(&mut |record| {
            if let Some(key) = record.key {
                state.apply(key, record.value);
            }
            committed.insert(record.offset.0);
            ControlFlow::Continue(())
        })?;
        Ok(committed)
    }

    fn on_caught_up(&self) {
        self.shared.publish_state(&self.state.borrow());
    }
}

/// Writes records in one transaction and returns the offset of the last one. Calls `sent` with that offset before
/// committing.
async fn write_in_transaction(
    producer: &Producer,
    records: &[CommandRecord],
    sent: impl FnOnce(i64),
) -> Result<i64, client::Error> {
    producer.begin_transaction()?;
    let mut last = None;
    for (key, value) in records {
        let record = ProducerRecord {
            partition: Some(0),
            key: Some(key.as_bytes()),
            value: value.as_deref().map(str::as_bytes),
            timestamp_ms: Some(now_millis()),
            ..ProducerRecord::default()
        };
        last = Some(producer.send(COMMAND_TOPIC, &record).await?);
    }
    producer.flush().await?;
    let last = last
        .expect("there should be at least one record")
        .wait()
        .await?
        .offset;
    sent(last);
    producer.commit().await?;
    Ok(last)
}

/// Reads a cluster's persistent queries from its command topic. Returns an empty list if the topic does not exist.
///
/// # Errors
///
/// Fails if the topic cannot be read.
pub async fn read_stored_queries(client: &Client) -> Result<Vec<StoredQuery>, client::Error> {
    let mut queries = BTreeMap::new();
    let mut take = |records: &PartitionRecords| {
        records.for_each(&mut |record| {
            if let Some(key) = record.key.filter(|key| key.starts_with(b"query/")) {
                match record
                    .value
                    .and_then(|value| serde_json::from_slice::<StoredQuery>(value).ok())
                {
                    Some(query) => drop(queries.insert(key.to_vec(), query)),
                    None => drop(queries.remove(key)),
                }
            }
            ControlFlow::Continue(())
        })
    };
    read_state(client, COMMAND_TOPIC, &mut take).await?;
    Ok(queries.into_values().collect())
}
