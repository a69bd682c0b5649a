//! Reads the command topic, which stores the cluster's SQL definitions, and writes the changes that statements make to
//! those definitions.
//!
//! All SQL engines of a cluster replay the same topic, and there is no leader. Before writing, an engine takes over a
//! shared transactional ID, which fences all other writers, and reads the topic to its end. Each statement is therefore
//! validated against all earlier ones. The schema registry uses the same approach.
//!
//! Planning uses the client of the statement's user, which a quota can slow down without limit. A statement is
//! therefore planned before it takes its turn to write, and is planned again only if the topic has grown since.

mod dependencies;
mod plan_change;
mod query_control;
mod rebuild;
mod replacement;
mod resumption;
mod topic_deletion;

use crate::cutover::TopicOrigins;
use crate::error::Error;
use crate::permissions::{Permissions, User};
use crate::registry::SchemaRegistrar;
use crate::shared_state::{
    CATCH_UP_TIMEOUT, CatchUpRequests, Command, CommandResult, EngineRequest, SharedEngineState,
};
use crate::stored_state::{COMMAND_TOPIC, CommandRecord, StoredQuery, StoredState};
use crate::time::now_millis;
use crate::user_clients::UserClients;
use client::{
    Admin, Client, PartitionRecords, Producer, ProducerOptions, ProducerRecord, ReplayState,
    StateTopic, TransactionOptions, read_state,
};
use plan_change::{ChangePlanner, PlannedChange};
use sql_planner::Catalog;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// Timeout for a statement, regardless of the cluster's health.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a statement may be planned again while other statements wait for their turn.
const REPLAN_TIMEOUT: Duration = Duration::from_secs(2);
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

impl ApplyChangeError {
    fn retriable(error: impl Into<Error>) -> ApplyChangeError {
        ApplyChangeError::Retriable(error.into())
    }
}

/// A change whose records were written, but whose transaction is not known to have committed.
struct UnconfirmedWrite {
    last_offset: i64,
    change: PlannedChange,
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
    /// Held by the statement whose turn it is to write.
    write_turn: tokio::sync::Mutex<()>,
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
            write_turn: tokio::sync::Mutex::default(),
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
            // Read the count before the end offset, so that the offset is recent enough for all those requests.
            let count = request_count.load(Ordering::SeqCst);

            // The topic may not exist before it has been loaded.
            if !self.log.wait_until_applied(0, CATCH_UP_TIMEOUT).await {
                continue;
            }
            let end = match self.log.end().await {
                Ok(end) => end,
                Err(error) => {
                    tracing::warn!(%error, "failed to look up the end offset of {COMMAND_TOPIC}");
                    continue;
                }
            };

            // If the read is too slow, the waiting statements time out, and log a warning.
            if self.log.wait_until_applied(end, CATCH_UP_TIMEOUT).await {
                served_count.send_replace(count);
            }
        }
    }

    async fn wait_for_offset(&self, end: i64) -> Result<(), ApplyChangeError> {
        if self.log.wait_until_applied(end, STATEMENT_TIMEOUT).await {
            return Ok(());
        }

        Err(ApplyChangeError::Permanent(Error::other(format!(
            "timed out reading {COMMAND_TOPIC}; check the server log and try again"
        ))))
    }

    /// Validates a statement and writes its changes to the command topic. Retries until the timeout if this engine is
    /// fenced or the cluster is unavailable.
    pub(crate) async fn apply_statement(
        &self,
        request: &EngineRequest,
    ) -> Result<CommandResult, Error> {
        let deadline = Instant::now() + STATEMENT_TIMEOUT;
        let mut unconfirmed = None;

        let change = loop {
            match self.try_apply(request, deadline, &mut unconfirmed).await {
                Ok(change) => break change,
                Err(ApplyChangeError::Retriable(error)) if Instant::now() < deadline => {
                    tracing::debug!(%error, "statement interrupted; retrying");
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
                Err(ApplyChangeError::Permanent(error) | ApplyChangeError::Retriable(error)) => {
                    return Err(error);
                }
            }
        };

        if !change.topic_deletion.topics.is_empty() {
            let client = self.user_clients.get(&request.user).await?;
            let deletion = &change.topic_deletion;
            deletion.run(self.log.client(), &client).await?;
        }

        Ok(change.result)
    }

    /// Computes a view again, if its topic has been created again and nothing would be lost.
    pub(crate) async fn rebuild_view(&self, view: &StoredQuery) -> Result<(), Error> {
        let user = view.author.clone().unwrap_or_else(User::anonymous);
        let turn = self.shared.bounded.change_turns.wait(&user.account()).await;

        let request = EngineRequest {
            command: Command::RebuildView(view.id.clone()),
            session: Catalog::new(now_millis),
            user,
            _turn: turn,
            reply: oneshot::channel().0,
        };
        self.apply_statement(&request).await.map(drop)
    }

    /// Makes one attempt to apply a statement. It is planned before this attempt takes its turn to write.
    /// `unconfirmed` holds the write of an earlier attempt whose commit may or may not have taken effect.
    async fn try_apply(
        &self,
        request: &EngineRequest,
        deadline: Instant,
        unconfirmed: &mut Option<UnconfirmedWrite>,
    ) -> Result<PlannedChange, ApplyChangeError> {
        // A statement that may have been written must not be rejected as a duplicate of itself.
        let mut draft = None;
        if unconfirmed.is_none() {
            // The session has already caught up with all acknowledged changes.
            self.wait_for_offset(0).await?;
            let position = *self.watch_position().borrow();

            draft = Some(self.plan(request, position, deadline).await?);
        }

        let _turn = self.write_turn.lock().await;
        let written = self.write(request, draft, unconfirmed).await;
        if matches!(written, Err(ApplyChangeError::Retriable(_))) {
            self.producer.replace(None);
        }
        written
    }

    /// Fences the other engines, and writes `draft` if it is still current, or else a new plan.
    async fn write(
        &self,
        request: &EngineRequest,
        draft: Option<PlannedChange>,
        unconfirmed: &mut Option<UnconfirmedWrite>,
    ) -> Result<PlannedChange, ApplyChangeError> {
        let producer = self
            .acquire_producer()
            .await
            .map_err(ApplyChangeError::retriable)?;
        let end = self.log.end().await.map_err(ApplyChangeError::retriable)?;
        self.wait_for_offset(end).await?;

        // An earlier attempt may have committed despite its error, and must not be applied twice.
        if let Some(write) = unconfirmed.take()
            && self.log.has(write.last_offset)
        {
            return Ok(write.change);
        }

        let change = match draft {
            // The draft is current only if nothing has been written since it was planned.
            Some(draft) if draft.result.sequence_number == end => draft,
            _ => {
                self.plan(request, end, Instant::now() + REPLAN_TIMEOUT)
                    .await?
            }
        };
        if change.records.is_empty() {
            return Ok(change);
        }

        let remember = |last_offset| {
            *unconfirmed = Some(UnconfirmedWrite {
                last_offset,
                change: change.clone(),
            });
        };
        let written = write_in_transaction(&producer, &change.records, remember).await;
        let last_offset = written.map_err(ApplyChangeError::retriable)?;

        // Wait until this engine has applied the change, so that the user's next statement sees it.
        self.wait_for_offset(last_offset + 1).await?;
        Ok(change)
    }

    /// Plans a statement against the current state, which must include all records before the offset `end`.
    async fn plan(
        &self,
        request: &EngineRequest,
        end: i64,
        deadline: Instant,
    ) -> Result<PlannedChange, ApplyChangeError> {
        let stored = self.state.borrow().clone();
        let permissions = self.shared.permissions(request.user.clone());

        let plan = self.plan_against(&stored, permissions.as_ref(), request, end);

        tokio::time::timeout_at(deadline, plan).await.unwrap_or_else(|_| {
            let reason = "timed out preparing the statement's topics; check the cluster's health and your quotas";
            Err(ApplyChangeError::Retriable(Error::other(reason)))
        })
    }

    /// Plans a statement against `stored` with its user's client, if the command topic is writable.
    async fn plan_against(
        &self,
        stored: &StoredState,
        permissions: Option<&Permissions>,
        request: &EngineRequest,
        end: i64,
    ) -> Result<PlannedChange, ApplyChangeError> {
        let origins = TopicOrigins::describe(self.log.client(), &[])
            .await
            .map_err(ApplyChangeError::retriable)?;
        origins.check_catalog_is_writable()?;

        let client = self
            .user_clients
            .get(&request.user)
            .await
            .map_err(ApplyChangeError::retriable)?;
        // The names decide whether a new declaration is private, which it can be only with ACLs.
        let topic_names = match permissions {
            Some(_) => self.all_topic_names().await?,
            None => Vec::new(),
        };

        let planner = ChangePlanner {
            stored,
            bounded: &self.shared.bounded,
            client: &client,
            permissions,
            services: self.shared.planning_services(&request.user),
            registrar: SchemaRegistrar::built_in(self.log.client()),
            topic_names: &topic_names,
            number: end,
            catalog_generation: origins.catalog_generation(),
        };
        Ok(match &request.command {
            Command::Statement(statement) => planner.plan(statement, request).await?,
            Command::RebuildView(id) => rebuild::plan_rebuild(&planner, id).await?,
        })
    }

    /// Returns the names of all topics, including those that the user of a statement may not describe.
    async fn all_topic_names(&self) -> Result<Vec<String>, ApplyChangeError> {
        match Admin::new(self.log.client().clone()).list_topics().await {
            Ok(topics) => Ok(topics.into_iter().map(|topic| topic.name).collect()),
            Err(error) => Err(ApplyChangeError::retriable(error)),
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
        let mut state = self.state.borrow_mut();
        let mut committed = BTreeSet::new();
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

    let mut last_delivery = None;
    for (key, value) in records {
        let record = ProducerRecord {
            partition: Some(0),
            key: Some(key.as_bytes()),
            value: value.as_deref().map(str::as_bytes),
            timestamp_ms: Some(now_millis()),
            ..ProducerRecord::default()
        };
        last_delivery = Some(producer.send(COMMAND_TOPIC, &record).await?);
    }

    producer.flush().await?;
    let last_delivery = last_delivery.expect("there should be at least one record");
    let last_offset = last_delivery.wait().await?.offset;
    // A commit can fail and still take effect. With this offset, the caller can find out whether it did.
    sent(last_offset);

    producer.commit().await?;
    Ok(last_offset)
}

/// Reads a cluster's persistent queries from its command topic. Returns an empty list if the topic does not exist.
///
/// # Errors
///
/// Fails if the topic cannot be read.
pub async fn read_stored_queries(client: &Client) -> Result<Vec<StoredQuery>, client::Error> {
    let mut queries = BTreeMap::new();
    let mut apply = |records: &PartitionRecords| {
        records.for_each(&mut |record| {
            if let Some(key) = record.key
                && key.starts_with(b"query/")
            {
                match record.value.map(serde_json::from_slice::<StoredQuery>) {
                    Some(Ok(query)) => queries.insert(key.to_vec(), query),
                    Some(Err(_)) | None => queries.remove(key),
                };
            }
            ControlFlow::Continue(())
        })
    };

    read_state(client, COMMAND_TOPIC, &mut apply).await?;
    Ok(queries.into_values().collect())
}
