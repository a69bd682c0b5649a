//! Consumer: reads assigned partitions in offset order.
//!
//! When a fetch response arrives, the next fetch is sent before the records are returned, so network I/O overlaps with
//! processing. Records borrow from the response and are copied only by decompression.
//!
//! The `fetcher` and its `assigned_partition`s decide which requests to send, and do no I/O. Each request runs in a
//! task of its own, so a partition without a leader delays no other, and a canceled poll loses nothing.

mod assigned_partition;
pub(crate) mod assignor;
pub(crate) mod cooperative_assignor;
mod fetcher;
pub(crate) mod idle_wait;
pub(crate) mod membership;
mod offsets;
mod options;
mod records;
mod requests;
mod session;
mod streams_membership;

use crate::client::{Client, OwnedConnectionPool};
use crate::error::Error;
use crate::fetch_types::Isolation;
use crate::metrics::{ConsumerMetrics, PartitionMetrics};
pub use assigned_partition::ReadPosition;
pub use assignor::{Assignment, Assignor, Subscription};
use fetcher::{Fetcher, PlannedFetch, PlannedReset, PlannedValidation};
use idle_wait::IdleWaitRegistration;
pub use membership::{GroupMetadata, Membership, MembershipOptions};
pub(crate) use offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
pub use options::{ConsumerOptions, OffsetResetPolicy, Start};
pub use records::PartitionRecords;
use requests::{EpochEnds, FetchFrame, FetchTarget, request_epoch_ends, send_fetch};
use std::collections::BTreeMap;
use std::sync::Arc;
pub use streams_membership::{
    StreamsAssignment, StreamsMembership, StreamsMembershipOptions, StreamsTask,
};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};

/// The longest wait without a request, so that a lost notification cannot stall the consumer.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// The result of one of the consumer's tasks.
enum Response {
    Fetch(PlannedFetch, Result<FetchFrame, Error>),
    /// The consumer has waited for the client's shared long poll instead of sending this fetch.
    SharedLongPoll(PlannedFetch),
    Validation(PlannedValidation, Result<EpochEnds, Error>),
    Reset(PlannedReset, Result<i64, Error>),
    /// The error of each topic whose metadata could not be refreshed.
    Metadata(Vec<(String, Error)>),
}

/// A consumer with manual partition assignment.
///
/// Once it has read from a partition, it notices if the log is truncated or the topic is created again. It then fails
/// or reports a [`Discontinuity`](crate::Discontinuity), as [`ConsumerOptions::offset_reset`] says.
///
/// # Examples
///
/// ```no_run
/// use std::ops::ControlFlow;
/// use thalweg_client::{Consumer, ConsumerOptions, Start};
///
/// # async fn example(client: thalweg_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut consumer = Consumer::new(client, ConsumerOptions::default());
/// consumer.assign("orders", 0, Start::Earliest).await?;
/// for records in consumer.poll().await? {
///     records.for_each(&mut |record| {
///         println!("{}", String::from_utf8_lossy(record.value.unwrap_or_default()));
///         ControlFlow::Continue(())
///     })?;
/// }
/// # Ok(())
/// # }
/// ```
pub struct Consumer {
    client: Client,
    pool: OwnedConnectionPool,
    fetcher: Fetcher,
    requests: JoinSet<Response>,
    /// For each broker, this consumer's registration in the long-polling fetch that the client's idle consumers share.
    /// Once a registration is dropped, the consumer sends its own fetches to that broker again.
    long_poll_registrations: BTreeMap<i32, IdleWaitRegistration>,
    /// The totals for the application, without `partitions`.
    totals: ConsumerMetrics,
}

impl Consumer {
    /// Creates a consumer with its own connections on `client`.
    #[must_use]
    pub fn new(client: Client, options: ConsumerOptions) -> Consumer {
        Consumer {
            pool: client.new_pool(),
            client,
            fetcher: Fetcher::new(options),
            requests: JoinSet::new(),
            long_poll_registrations: BTreeMap::new(),
            totals: ConsumerMetrics::default(),
        }
    }

    /// Assigns a partition, or seeks if it is already assigned. Returns the new position. The partition is not paused.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, the assignment and the position are unchanged.
    ///
    /// # Errors
    ///
    /// Fails if the partition does not exist or the position cannot be resolved.
    pub async fn assign(
        &mut self,
        topic: &str,
        partition: i32,
        start: Start,
    ) -> Result<i64, Error> {
        let position = self
            .client
            .resolve_start(topic, partition, start, self.isolation())
            .await?;
        self.client.leader(topic, partition).await?;

        self.fetcher.assign(topic, partition, position);
        Ok(position)
    }

    /// Assigns a partition at a position whose log is known, so that even the first fetch notices a change of it.
    pub fn assign_at(&mut self, topic: &str, partition: i32, position: ReadPosition) {
        self.fetcher.assign(topic, partition, position.offset);

        if let Some(assigned) = self.fetcher.partition_mut(topic, partition) {
            assigned.set_log(position);
        }
    }

    /// Returns a partition's position and its log. Returns `None` if it is not assigned, or is getting a new position.
    #[must_use]
    pub fn read_position(&self, topic: &str, partition: i32) -> Option<ReadPosition> {
        self.fetcher.partition(topic, partition)?.read_position()
    }

    fn isolation(&self) -> Isolation {
        self.fetcher.options.isolation
    }

    /// Moves the position of an assigned partition back to `offset`, so that a later poll returns its records again,
    /// and resumes the partition. Does nothing if the partition is not assigned.
    pub fn rewind(&mut self, topic: &str, partition: i32, offset: i64) {
        if let Some(assigned) = self.fetcher.partition_mut(topic, partition) {
            assigned.rewind(offset);
        }
    }

    /// Stops reading a partition.
    pub fn unassign(&mut self, topic: &str, partition: i32) {
        self.fetcher.unassign(topic, partition);
    }

    /// Stops reading all partitions.
    pub fn unassign_all(&mut self) {
        self.fetcher.unassign_all();
    }

    /// Pauses or resumes fetching from a partition. Records already in flight are still returned.
    pub fn set_paused(&mut self, topic: &str, partition: i32, is_paused: bool) {
        if let Some(assigned) = self.fetcher.partition_mut(topic, partition) {
            assigned.is_paused = is_paused;
        }
    }

    /// Returns whether no partitions are assigned.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.fetcher.is_empty()
    }

    /// Returns the next offset to read, or `None` if the partition is not assigned.
    #[must_use]
    pub fn position(&self, topic: &str, partition: i32) -> Option<i64> {
        Some(self.fetcher.partition(topic, partition)?.position)
    }

    /// Returns the partition's end offset as of the last fetch, or -1 before the first fetch. This is the last stable
    /// offset under `read_committed`, and the high watermark otherwise.
    #[must_use]
    pub fn end(&self, topic: &str, partition: i32) -> Option<i64> {
        let ends = self.fetcher.partition(topic, partition)?.ends;

        Some(match self.isolation() {
            Isolation::ReadUncommitted => ends.high_watermark,
            Isolation::ReadCommitted => ends.last_stable_offset,
        })
    }

    /// Returns `end`, an earlier end offset of the partition, or the current one if an unclean election has lowered it
    /// below `end`. A reader that waits to reach `end` should call this after each poll, because no fetch fails if the
    /// removed records were ahead of its position.
    ///
    /// Sends a request only if the last fetch has returned a lower end.
    ///
    /// # Errors
    ///
    /// See [`Client::list_offset`].
    pub async fn reachable_end(&self, topic: &str, partition: i32, end: i64) -> Result<i64, Error> {
        let fetched_end = self.end(topic, partition);
        let may_be_lost = fetched_end.is_some_and(|fetched_end| (0..end).contains(&fetched_end));
        if !may_be_lost {
            return Ok(end);
        }

        // The high watermark of a new leader can lag, and only ListOffsets waits for it to catch up (KIP-207).
        let (current_end, _) = self
            .client
            .list_offset(topic, partition, LATEST_TIMESTAMP, self.isolation())
            .await?;
        Ok(current_end.min(end))
    }

    /// Returns a snapshot of the consumer's metrics.
    #[must_use]
    pub fn metrics(&self) -> ConsumerMetrics {
        let mut metrics = self.totals.clone();

        for assigned in self.fetcher.partitions() {
            let topic = Arc::clone(&assigned.key.topic);
            let partition = assigned.key.partition.0;
            let position = assigned.position;
            let end = self.end(&topic, partition).filter(|end| *end >= 0);

            // The end that a follower reports can trail the position.
            let lag = end.map(|end| (end - position).max(0));
            metrics.partitions.push(PartitionMetrics {
                topic,
                partition,
                position,
                lag,
            });
        }

        metrics
    }

    /// Waits for the next fetch response that contains records or advances a high watermark, and returns its records
    /// grouped by partition.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no records. The requests in flight continue, and the next call takes their responses.
    ///
    /// # Errors
    ///
    /// Fails if no partitions are assigned, on a non-retriable error, and if the call has waited for a partition's
    /// leader for [`ClientOptions::api_timeout`](crate::ClientOptions::api_timeout). You can poll again after an error.
    pub async fn poll(&mut self) -> Result<Vec<PartitionRecords>, Error> {
        if self.fetcher.is_empty() {
            return Err(Error::IllegalState(
                "the consumer has no partitions assigned",
            ));
        }
        let started_at = Instant::now();

        loop {
            let wake_at = self.start_requests();

            // Records are never held across an await, so a position is always that of the records returned.
            let records = self.fetcher.take_records();
            if !records.is_empty() {
                self.count_consumed(&records);
                return Ok(records);
            }

            if let Some(error) = self.fetcher.take_error() {
                return Err(error);
            }
            self.check_leader_deadline(started_at)?;

            let joined = tokio::select! {
                biased;
                Some(joined) = self.requests.join_next() => joined,
                () = tokio::time::sleep_until(wake_at) => continue,
            };

            match joined {
                Ok(response) => self.handle_response(response),
                Err(error) => {
                    return Err(Error::TaskFailed(error.to_string()));
                }
            }
        }
    }

    /// Calls [`Consumer::poll`] with a timeout. The timeout restarts if it expires while a fetch response is arriving,
    /// so that a slow link is not mistaken for a lack of records.
    ///
    /// # Errors
    /// The outer error means that the timeout expired. For the inner error, see [`Consumer::poll`].
    pub async fn poll_with_timeout(
        &mut self,
        timeout: Duration,
    ) -> Result<Result<Vec<PartitionRecords>, Error>, tokio::time::error::Elapsed> {
        loop {
            let polled = tokio::time::timeout(timeout, self.poll()).await;
            if polled.is_ok() || !self.client.is_receiving(*self.pool) {
                return polled;
            }
        }
    }

    fn count_consumed(&mut self, polled: &[PartitionRecords]) {
        for records in polled {
            self.totals.bytes_consumed += records.bytes().len() as u64;
            if records.discontinuity.is_some() {
                self.totals.discontinuities += 1;
            }
        }
    }

    fn check_leader_deadline(&self, poll_started_at: Instant) -> Result<(), Error> {
        let Some((leaderless_since, partition)) = self.fetcher.longest_leaderless() else {
            return Ok(());
        };

        let timeout = self.client.options().api_timeout;
        if leaderless_since.max(poll_started_at).elapsed() < timeout {
            return Ok(());
        }

        Err(Error::Deadline {
            context: format!("cannot find the leader of {partition}"),
            millis: timeout.as_millis(),
            last_error: "the partition is offline or deleted, or no broker responds".to_owned(),
        })
    }

    /// Starts the requests that the fetcher plans, and returns when to call this again.
    fn start_requests(&mut self) -> Instant {
        let now = Instant::now();

        self.fetcher
            .update_routes(now, &self.client.metadata_cache());
        let plan = self.fetcher.plan(now);

        // A shared long poll ends only with new records, so it suits a consumer that waits for nothing else.
        let may_share = self.fetcher.options.shared_long_poll && self.fetcher.is_only_fetching();
        if !may_share {
            self.long_poll_registrations.clear();
        }

        for fetch in plan.fetches {
            if may_share && self.fetcher.is_broker_idle(fetch.broker) {
                self.start_idle_fetch(fetch);
            } else {
                self.long_poll_registrations.remove(&fetch.broker);
                self.start_fetch(fetch);
            }
        }

        for validation in plan.validations {
            self.start_validation(validation);
        }
        for reset in plan.resets {
            self.start_reset(reset);
        }
        if !plan.topics_to_refresh.is_empty() {
            self.start_refresh(plan.topics_to_refresh);
        }

        plan.wake_at.unwrap_or(now + WAIT_MAX)
    }

    fn start_fetch(&mut self, fetch: PlannedFetch) {
        let request = self.fetcher.build_request(&fetch);
        let has_topic_ids = fetch.targets.iter().all(FetchTarget::has_topic_id);

        let client = self.client.clone();
        let pool = *self.pool;

        self.requests.spawn(async move {
            let result = send_fetch(&client, pool, fetch.broker, request, has_topic_ids).await;
            Response::Fetch(fetch, result)
        });
    }

    /// Waits for records through the client's shared long poll, if the poll in flight covers this consumer's positions.
    /// Otherwise registers them for the next poll, and fetches as usual in the meantime.
    fn start_idle_fetch(&mut self, fetch: PlannedFetch) {
        let position = |target: &FetchTarget| (target.key.clone(), target.offset);
        let positions = BTreeMap::from_iter(fetch.targets.iter().map(position));

        let registration = match self.long_poll_registrations.remove(&fetch.broker) {
            Some(registration) if registration.positions == positions => registration,
            _ => IdleWaitRegistration::register(
                &self.client,
                (fetch.broker, self.isolation()),
                positions,
            ),
        };

        let is_included = registration.is_in_flight();
        let new_data = registration.wait_for_new_data();
        self.long_poll_registrations
            .insert(fetch.broker, registration);

        if !is_included {
            return self.start_fetch(fetch);
        }

        self.requests.spawn(async move {
            // A timeout has the same effect as new data: the consumer fetches.
            let _ = tokio::time::timeout(WAIT_MAX, new_data).await;
            Response::SharedLongPoll(fetch)
        });
    }

    fn start_validation(&mut self, validation: PlannedValidation) {
        let client = self.client.clone();

        self.requests.spawn(async move {
            let result = request_epoch_ends(&client, validation.leader, &validation.queries).await;
            Response::Validation(validation, result)
        });
    }

    fn start_reset(&mut self, reset: PlannedReset) {
        let client = self.client.clone();
        let isolation = self.isolation();

        self.requests.spawn(async move {
            let key = &reset.key;
            let result = client
                .list_offset(&key.topic, key.partition.0, reset.timestamp, isolation)
                .await;

            Response::Reset(reset, result.map(|(offset, _)| offset))
        });
    }

    fn start_refresh(&mut self, topics: Vec<Arc<str>>) {
        let client = self.client.clone();

        self.requests.spawn(async move {
            Response::Metadata(client.refresh_for_routing(&topics, false).await)
        });
    }

    fn handle_response(&mut self, response: Response) {
        let now = Instant::now();

        match response {
            Response::Fetch(fetch, result) => {
                self.totals.fetches += 1;
                if result.is_err() {
                    self.totals.fetches_failed += 1;
                }
                self.fetcher.on_fetch_result(now, &fetch, result);
            }
            Response::SharedLongPoll(fetch) => self.fetcher.end_fetch(&fetch),
            Response::Validation(validation, result) => {
                self.fetcher.on_validation_result(now, &validation, result)
            }
            Response::Reset(reset, result) => self.fetcher.on_reset_result(now, &reset, result),
            Response::Metadata(errors) => {
                self.fetcher
                    .on_metadata_result(now, &self.client.metadata_cache(), &errors)
            }
        }
    }
}

#[cfg(test)]
mod tests;
