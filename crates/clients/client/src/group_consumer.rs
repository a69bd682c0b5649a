//! Group consumer: reads the partitions assigned by a consumer group and commits offsets.
//!
//! A `session` talks to the coordinator in the background. The partitions change hands only inside a poll, through the
//! `handoff`, so the application never loses one in an orderly rebalance while it processes records.

mod classic_member;
mod consumer_member;
mod handoff;
mod offsets;
mod options;
mod records;
mod session;

use crate::admin::TopicPartition;
use crate::client::Client;
use crate::consumer::{Consumer, GroupMetadata, PartitionRecords, ReadPosition, Start};
use crate::error::Error;
use crate::metrics::{ConsumerMetrics, PartitionMetrics};
use futures_util::Stream;
use handoff::{Change, Handoff, Partitions, SharedHandoff, wait_until};
use offsets::{LogPosition, Positions};
pub use options::{GroupConsumerOptions, GroupProtocol};
pub use records::ConsumerRecord;
use records::RecordBuffer;
use session::Session;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Duration, Instant};
use types::{ErrorCode, Uuid};

/// The longest time for which a poll waits without noting that the application is alive.
const TURN_MAX: Duration = Duration::from_secs(1);
/// Leaves time to fetch between two automatic commits.
const COMMIT_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The result of one poll.
pub enum GroupConsumerEvent {
    /// These partitions were added to the member, each with its starting offset. A rebalance may add none.
    Assigned(BTreeMap<TopicPartition, i64>),
    /// Records from the assigned partitions.
    Records(Vec<PartitionRecords>),
    /// The next poll gives these partitions up. Until then, their offsets can still be committed.
    Revoked(Vec<TopicPartition>),
    /// The member is no longer in the group, so others may be reading these partitions. The next poll joins again.
    Lost(Vec<TopicPartition>),
}

/// The result of a step that needs requests. It runs as a task, so that a canceled poll does not start it over.
enum Finished {
    Positioning(Partitions, Result<Positions, Error>),
    /// The assignment has changed before the start positions of these partitions were found.
    Superseded(Partitions),
    /// An automatic commit, after which these partitions are released.
    Commit(Partitions, Result<(), Error>),
}

/// A consumer that reads as a member of a group. Dropping it leaves the group without a commit.
///
/// # Examples
///
/// Process each record at least once, with automatic commits:
///
/// ```no_run
/// use std::time::Duration;
/// use thalweg_client::{GroupConsumer, GroupConsumerOptions};
///
/// # async fn example(client: thalweg_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let options = GroupConsumerOptions {
///     group: "billing".into(),
///     topics: vec!["orders".into()],
///     auto_commit_interval: Some(Duration::from_secs(5)),
///     ..Default::default()
/// };
/// let mut consumer = GroupConsumer::new(client, options);
/// loop {
///     let record = consumer.next_record().await?;
///     println!("{}", String::from_utf8_lossy(&record.value.unwrap_or_default()));
/// }
/// # }
/// ```
///
/// Read records without copying them, and commit after processing:
///
/// ```no_run
/// use std::collections::BTreeMap;
/// use std::ops::ControlFlow;
/// use thalweg_client::GroupConsumerEvent;
///
/// # async fn example(mut consumer: thalweg_client::GroupConsumer) -> Result<(), Box<dyn std::error::Error>> {
/// loop {
///     let GroupConsumerEvent::Records(partitions) = consumer.poll().await? else { continue };
///     let mut offsets = BTreeMap::new();
///     for records in partitions {
///         records.for_each(&mut |record| {
///             println!("{}", String::from_utf8_lossy(record.value.unwrap_or_default()));
///             ControlFlow::Continue(())
///         })?;
///         offsets.insert((records.topic.to_string(), records.partition), records.next_offset());
///     }
///     if let Err(error) = consumer.commit(&offsets).await {
///         eprintln!("commit failed, so these records may be read again: {error}");
///     }
/// }
/// # }
/// ```
pub struct GroupConsumer {
    client: Client,
    options: Arc<GroupConsumerOptions>,
    consumer: Consumer,
    session: Option<Session>,
    /// The partitions that `consumer` reads, each with the ID that its topic had when it was assigned.
    assigned: BTreeMap<TopicPartition, Uuid>,
    /// The partitions that the last poll has reported as revoked. `consumer` has them until the next.
    revoked: Partitions,
    /// The step in progress, if any.
    step: JoinSet<Finished>,
    /// The ID that each topic had when this consumer first read it.
    first_topic_ids: BTreeMap<String, Uuid>,
    next_commit_at: Option<Instant>,
    buffer: RecordBuffer,
}

impl GroupConsumer {
    /// Creates a consumer with dedicated connections on `client`. The first poll joins the group.
    #[must_use]
    pub fn new(client: Client, options: GroupConsumerOptions) -> GroupConsumer {
        GroupConsumer {
            consumer: Consumer::new(client.clone(), options.consumer.clone()),
            client,
            options: Arc::new(options),
            session: None,
            assigned: BTreeMap::new(),
            revoked: Partitions::new(),
            step: JoinSet::new(),
            first_topic_ids: BTreeMap::new(),
            next_commit_at: None,
            buffer: RecordBuffer::default(),
        }
    }

    /// Waits for the next record, and takes part in rebalances meanwhile. To learn of those, use
    /// [`GroupConsumer::poll`]. An automatic commit covers only the records that earlier calls have returned.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no record.
    ///
    /// # Errors
    ///
    /// See [`GroupConsumer::poll`]. Also fails on a corrupt batch, until you seek past it.
    pub async fn next_record(&mut self) -> Result<ConsumerRecord, Error> {
        loop {
            // A long buffer must not keep the heartbeats from running on this thread.
            tokio::task::consume_budget().await;

            if let Some(record) = self.take_buffered_record()? {
                return Ok(record);
            }

            if let GroupConsumerEvent::Records(polled) = self.poll().await? {
                self.buffer.extend(polled);
            }
        }
    }

    /// Returns the results of [`GroupConsumer::next_record`] as a stream that never ends.
    pub fn records(&mut self) -> impl Stream<Item = Result<ConsumerRecord, Error>> + Send + Unpin {
        let next = futures_util::stream::unfold(self, |consumer| async move {
            let record = consumer.next_record().await;
            Some((record, consumer))
        });

        Box::pin(next)
    }

    /// Returns a record of the last poll. Returns `None` if there is none, or a rebalance is waiting for a poll.
    fn take_buffered_record(&mut self) -> Result<Option<ConsumerRecord>, Error> {
        let now = Instant::now();
        if self.buffer.is_empty() || self.check_in_at(now) {
            return Ok(None);
        }

        // The buffer can last long, so commits go on beside it.
        if let Some(session) = &self.session
            && self.is_commit_due(now)
        {
            let handoff = Arc::clone(&session.handoff);

            if let Some(finished) = self.step.try_join_next() {
                self.finish_step(&handoff, finished)?;
            } else if self.step.is_empty() {
                self.start_commit(&handoff, Partitions::new());
            }
        }

        self.buffer.pop()
    }

    /// Restarts `max_poll_interval`, and returns whether a poll would change the assignment. Call this instead of
    /// polling while you work through the records of a long poll.
    pub fn check_in(&self) -> bool {
        self.check_in_at(Instant::now())
    }

    fn check_in_at(&self, now: Instant) -> bool {
        match &self.session {
            Some(session) => session.note_poll(now),
            None => false,
        }
    }

    fn is_commit_due(&self, now: Instant) -> bool {
        self.next_commit_at
            .is_some_and(|commit_at| commit_at <= now)
    }

    /// Moves the positions back to the records that [`GroupConsumer::next_record`] has not returned.
    fn unread_buffer(&mut self) {
        for (topic, partition, offset) in self.buffer.first_offsets() {
            self.consumer.rewind(topic, partition, offset);
        }

        self.buffer.clear();
    }

    /// Waits for records or an assignment change. Call this at least once per `max_poll_interval`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no records and no event. A join or a commit in progress continues.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator rejects the member or a partition cannot be read. You can poll again after an error.
    pub async fn poll(&mut self) -> Result<GroupConsumerEvent, Error> {
        self.unread_buffer();
        self.check_in();

        // A future that its owner no longer polls must not count as polling, so the loop has to keep turning.
        let turn = (self.options.max_poll_interval / 4).min(TURN_MAX);

        loop {
            let start_session = || Session::start(self.client.clone(), Arc::clone(&self.options));
            let handoff = Arc::clone(&self.session.get_or_insert_with(start_session).handoff);

            let advanced = tokio::time::timeout(turn, self.advance(&handoff)).await;
            self.check_in();

            let Ok(outcome) = advanced else {
                // The turn has ended. `advance` is cancel-safe, so the next turn continues its work.
                continue;
            };
            if let Some(event) = outcome? {
                return Ok(event);
            }
        }
    }

    /// Takes the most urgent step, and returns its event if it has one. Cancel-safe.
    async fn advance(
        &mut self,
        handoff: &SharedHandoff,
    ) -> Result<Option<GroupConsumerEvent>, Error> {
        if let Some(finished) = self.step.join_next().await {
            return self.finish_step(handoff, finished);
        }

        // These partitions were reported as revoked by the previous poll, so the application has had its chance to
        // commit their offsets.
        if !self.revoked.is_empty() {
            let revoked = std::mem::take(&mut self.revoked);
            self.give_up(handoff, revoked);
            return Ok(None);
        }

        match self.session.as_ref().and_then(Session::take_change) {
            Some(Change::End) => self.end_session(handoff).await,
            Some(Change::Revoke(partitions)) => {
                let to_report = Vec::from_iter(partitions.iter().cloned());
                self.revoked = partitions;
                Ok(Some(GroupConsumerEvent::Revoked(to_report)))
            }
            Some(Change::Acquire(partitions)) => {
                self.start_positioning(handoff, partitions);
                Ok(None)
            }
            None if self.is_commit_due(Instant::now()) => {
                self.start_commit(handoff, Partitions::new());
                Ok(None)
            }
            None => self.fetch(handoff).await,
        }
    }

    /// Waits for records, or until there is another step to take.
    async fn fetch(
        &mut self,
        handoff: &SharedHandoff,
    ) -> Result<Option<GroupConsumerEvent>, Error> {
        let commit_at = self.next_commit_at;

        tokio::select! {
            biased;
            () = wait_until(handoff, Handoff::has_change) => Ok(None),
            polled = self.consumer.poll(), if !self.assigned.is_empty() => {
                Ok(Some(GroupConsumerEvent::Records(polled?)))
            }
            () = tokio::time::sleep_until(commit_at.unwrap_or_else(Instant::now)), if commit_at.is_some() => Ok(None),
        }
    }

    /// Starts the step that looks up where to read newly acquired partitions. A change of the assignment cancels it.
    fn start_positioning(&mut self, handoff: &SharedHandoff, partitions: Partitions) {
        let client = self.client.clone();
        let handoff = Arc::clone(handoff);
        let options = Arc::clone(&self.options);
        let topic_ids = self.first_topic_ids.clone();

        assert!(self.step.is_empty(), "another step is in progress");
        self.step.spawn(async move {
            let search = offsets::find_start_positions(&client, &options, &partitions, &topic_ids);

            // The search for a deleted topic lasts until its deadline, but the group revokes such a topic sooner.
            let is_superseded = |handoff: &Handoff| handoff.has_ended() || !handoff.is_released();
            tokio::select! {
                biased;
                positions = search => Finished::Positioning(partitions.clone(), positions),
                () = wait_until(&handoff, is_superseded) => Finished::Superseded(partitions.clone()),
            }
        });
    }

    /// Stops reading `partitions`, and releases them after an automatic commit.
    fn give_up(&mut self, handoff: &SharedHandoff, partitions: Partitions) {
        self.start_commit(handoff, partitions.clone());

        for key @ (topic, partition) in &partitions {
            self.consumer.unassign(topic, *partition);
            self.assigned.remove(key);
        }
    }

    fn start_commit(&mut self, handoff: &SharedHandoff, released: Partitions) {
        let client = self.client.clone();
        let handoff = Arc::clone(handoff);
        let positions = self.positions_to_commit();

        assert!(self.step.is_empty(), "another step is in progress");
        self.step.spawn(async move {
            let result = offsets::commit_positions(&client, &handoff, positions).await;
            Finished::Commit(released, result)
        });
    }

    /// Returns the positions of an automatic commit, which are none if the application commits.
    fn positions_to_commit(&self) -> Positions {
        let mut positions = Positions::new();
        if self.options.auto_commit_interval.is_none() {
            return positions;
        }

        for (key @ (topic, partition), assigned_topic_id) in &self.assigned {
            let Some(read) = self.consumer.read_position(topic, *partition) else {
                continue;
            };

            let topic_id = read.topic_id.unwrap_or(*assigned_topic_id);
            let position = LogPosition {
                offset: read.offset,
                leader_epoch: read.leader_epoch,
                topic_id,
            };
            positions.insert(key.clone(), position);
        }

        // The consumer's position is past the buffered records, which the application has not seen yet.
        for (topic, partition, offset) in self.buffer.first_offsets() {
            if let Some(position) = positions.get_mut(&(topic.to_owned(), partition)) {
                position.offset = offset;
            }
        }

        positions
    }

    /// Applies the result of a step. Partitions that the step did not start to read are released to the session.
    fn finish_step(
        &mut self,
        handoff: &SharedHandoff,
        finished: Result<Finished, JoinError>,
    ) -> Result<Option<GroupConsumerEvent>, Error> {
        let internal = |error: JoinError| Error::TaskFailed(error.to_string());

        match finished.map_err(internal)? {
            Finished::Positioning(_, Ok(positions)) => Ok(Some(self.start_reading(positions))),
            Finished::Positioning(partitions, Err(error)) => {
                // The next poll is offered the partitions again.
                handoff.send_modify(|handoff| handoff.release(&partitions));
                Err(error)
            }
            Finished::Superseded(partitions) => {
                handoff.send_modify(|handoff| handoff.release(&partitions));
                Ok(None)
            }
            Finished::Commit(released, result) => {
                handoff.send_modify(|handoff| handoff.release(&released));
                self.schedule_commit();

                match result {
                    Err(error) if error.is_assignment_lost() => {
                        tracing::warn!(%error, "an automatic commit failed, so some records may be read again");
                        Ok(None)
                    }
                    result => result.map(|()| None),
                }
            }
        }
    }

    /// Assigns partitions to the consumer at these positions, and returns the event that reports them.
    fn start_reading(&mut self, positions: Positions) -> GroupConsumerEvent {
        let mut offsets = BTreeMap::new();

        for (key, position) in positions {
            let (topic, partition) = &key;
            let has_topic_id = position.topic_id != Uuid::ZERO;

            let start = ReadPosition {
                offset: position.offset,
                leader_epoch: position.leader_epoch,
                topic_id: has_topic_id.then_some(position.topic_id),
            };
            self.consumer.assign_at(topic, *partition, start);

            self.first_topic_ids
                .entry(topic.clone())
                .or_insert(position.topic_id);

            self.assigned.insert(key.clone(), position.topic_id);
            offsets.insert(key, position.offset);
        }

        if self.next_commit_at.is_none() {
            self.schedule_commit();
        }
        GroupConsumerEvent::Assigned(offsets)
    }

    fn schedule_commit(&mut self) {
        let interval = self.options.auto_commit_interval;

        self.next_commit_at = interval
            .and_then(|interval| Instant::now().checked_add(interval.max(COMMIT_INTERVAL_MIN)));
    }

    /// Ends a membership that is over, in up to two calls. The first reports the lost partitions, if there are any. The
    /// last closes the session, so that a new one can start, and returns the error that ended it.
    async fn end_session(
        &mut self,
        handoff: &SharedHandoff,
    ) -> Result<Option<GroupConsumerEvent>, Error> {
        self.next_commit_at = None;
        self.consumer.unassign_all();

        let lost = std::mem::take(&mut self.assigned);
        if !lost.is_empty() {
            return Ok(Some(GroupConsumerEvent::Lost(lost.into_keys().collect())));
        }

        // A static member cannot join while it is still leaving.
        if let Some(session) = &mut self.session
            && let Err(error) = session.close().await
        {
            tracing::debug!(%error, "failed to leave the group after the membership had ended");
        }
        self.session = None;

        let Some(error) = handoff.borrow().error.clone() else {
            return Ok(None);
        };

        // Only the first join has a deadline. A consumer that has been reading outlasts any outage.
        let has_read = !self.first_topic_ids.is_empty();
        let is_outage = error.is_retriable() || matches!(error, Error::Deadline { .. });
        if has_read && is_outage {
            tracing::warn!(%error, "failed to rejoin the group; retrying");
            return Ok(None);
        }
        Err(error)
    }

    /// Returns the partitions that this member reads, in order. They change only during a poll.
    pub fn assignment(&self) -> impl Iterator<Item = &TopicPartition> {
        self.assigned.keys()
    }

    /// Returns no more records of a partition until it is resumed or assigned again. It stays assigned to this member.
    pub fn pause(&mut self, topic: &str, partition: i32) {
        self.unread_buffer();

        // Seeking discards the fetch that is in flight.
        if let Some(position) = self.consumer.position(topic, partition) {
            self.consumer.rewind(topic, partition, position);
        }

        self.consumer.set_paused(topic, partition, true);
    }

    /// Continues a paused partition after the last record that was returned.
    pub fn resume(&mut self, topic: &str, partition: i32) {
        self.consumer.set_paused(topic, partition, false);
    }

    /// Moves the position in one of the member's partitions, resumes that partition, and returns the new position.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, the position is unchanged.
    ///
    /// # Errors
    ///
    /// Fails if the partition is not assigned to this member, or the position cannot be resolved.
    pub async fn seek(&mut self, topic: &str, partition: i32, start: Start) -> Result<i64, Error> {
        if self.consumer.position(topic, partition).is_none() {
            return Err(Error::NotAssigned {
                topic: topic.to_owned(),
                partition,
            });
        }

        self.unread_buffer();
        self.consumer.assign(topic, partition, start).await
    }

    /// Returns a snapshot of the consumer's metrics. Records that are fetched but not yet returned count as lag.
    #[must_use]
    pub fn metrics(&self) -> ConsumerMetrics {
        let mut metrics = self.consumer.metrics();

        for (topic, partition, offset) in self.buffer.first_offsets() {
            let is_buffered = |entry: &&mut PartitionMetrics| {
                *entry.topic == *topic && entry.partition == partition
            };
            let Some(entry) = metrics.partitions.iter_mut().find(is_buffered) else {
                continue;
            };

            if let Some(lag) = &mut entry.lag {
                *lag += entry.position - offset;
            }
            entry.position = offset;
        }

        metrics
    }

    /// Returns the member's identity, for [`Producer::commit_offsets`](crate::Producer::commit_offsets). Returns `None`
    /// if it is not in the group.
    #[must_use]
    pub fn metadata(&self) -> Option<GroupMetadata> {
        let handoff = self.session.as_ref()?.handoff.borrow();
        let is_member = !handoff.has_ended() && !handoff.member.member.is_empty();

        is_member.then(|| handoff.member.clone())
    }

    /// Commits offsets. Each is the offset of the next record to read in its partition.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the offsets may or may not be committed.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator rejects the commit. If [`Error::is_assignment_lost`] holds, the group is rebalancing or
    /// has removed the member, and the records may be read again. UNKNOWN_TOPIC_ID means that a topic was deleted.
    pub async fn commit(&self, offsets: &BTreeMap<TopicPartition, i64>) -> Result<(), Error> {
        let Some(session) = &self.session else {
            let code = ErrorCode::UnknownMemberId.code();
            return Err(Error::broker(
                "cannot commit offsets",
                code,
                Some("this consumer is not in its group"),
            ));
        };

        let mut positions = Positions::new();
        for (key, &offset) in offsets {
            positions.insert(key.clone(), self.locate_offset(key, offset));
        }

        offsets::commit(&self.client, &session.handoff, &positions).await
    }

    /// Adds the leader epoch and topic ID to an offset that the application commits, as far as they are known.
    fn locate_offset(&self, key: &TopicPartition, offset: i64) -> LogPosition {
        let (topic, partition) = key;

        let assigned_id = self.assigned.get(key).or(self.first_topic_ids.get(topic));
        let assigned_id = assigned_id.copied().unwrap_or(Uuid::ZERO);

        match self.consumer.read_position(topic, *partition) {
            // The epoch lets the next reader notice a truncation (KIP-320).
            Some(read) if offset <= read.offset => LogPosition {
                offset,
                leader_epoch: read.leader_epoch,
                topic_id: read.topic_id.unwrap_or(assigned_id),
            },
            // If the consumer has moved to a recreated topic, an offset that it has not reached is from the old one.
            _ => LogPosition {
                offset,
                leader_epoch: -1,
                topic_id: assigned_id,
            },
        }
    }

    /// Makes a last automatic commit, and leaves the group so that other members need not wait for the session timeout.
    /// A static member keeps its partitions until then, so that it can return.
    ///
    /// # Errors
    ///
    /// Fails if the commit fails or the coordinator cannot be reached. The member leaves even if the commit fails.
    pub async fn leave(mut self) -> Result<(), Error> {
        let Some(mut session) = self.session.take() else {
            return Ok(());
        };

        // An earlier commit must not overtake the last one, and may have positions that the last one lacks.
        let earlier_commit = match self.step.join_next().await {
            Some(Ok(Finished::Commit(_, result))) => result,
            _ => Ok(()),
        };

        let positions = self.positions_to_commit();
        let last_commit =
            offsets::commit_positions(&self.client, &session.handoff, positions).await;

        let left = session.close().await;
        earlier_commit.and(last_commit).and(left)
    }
}
