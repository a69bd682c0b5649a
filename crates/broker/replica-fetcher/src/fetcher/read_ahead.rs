//! The follower's side of [read-ahead](replication::ReadAheadStep). A series repeats these steps:
//!
//! 1. Append the oldest response in flight, and all others that have arrived.
//! 2. Send a continuation for each of them.
//! 3. Sync the records, and acknowledge them on the second connection.
//!
//! Anything other than records to append ends the series. The fetcher then sends no more continuations, and receives
//! the remaining responses. The leader forgets the series with the next ordinary fetch.

use super::{FETCH_VERSION, FetchError, FetchOutcome, Fetcher, PartitionOutcome, throttle_delay};
use network::{PeerAddress, PeerRequest, PendingResponse};
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::fetch_request::FetchRequest;
use replication::{FetchMode, LeaderSupport, READ_AHEAD_DEPTH, ReadAheadStep};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::TopicIdPartition;

/// The longest series, unless `replica.fetch.wait.max.ms` is less. The next fetch repeats the acknowledgements in case
/// one was lost.
const MAX_SERIES_TIME: Duration = Duration::from_millis(500);
/// How long a continuation may wait for records. A nudge does not end that wait, so it can delay a new partition.
const MAX_CONTINUATION_WAIT: Duration = Duration::from_millis(100);
/// The shortest interval between two measurements of the round trip time.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The fetches of one series.
pub(super) struct Series {
    /// The continuations in flight, oldest first.
    in_flight: VecDeque<PendingResponse<FetchRequest<'static>>>,
    /// The session epoch of the last request sent.
    epoch: i32,
    ends_at: Instant,
    is_ending: bool,
    /// The partitions with records that have not been acknowledged.
    unacknowledged: BTreeSet<TopicIdPartition>,
}

impl Fetcher {
    /// Decides whether the fetch after a large response starts a series. That response took `elapsed`.
    pub(super) fn should_read_ahead(&mut self, elapsed: Duration) -> bool {
        if self.session.leader_support < LeaderSupport::ReadAhead || self.max_wait.is_zero() {
            return false;
        }

        // A throttled partition pauses after each response, so its continuations would be discarded.
        let mut changed = self
            .changed_partitions
            .iter()
            .filter_map(|key| self.partitions.get(key));
        if changed.any(|followed| throttle_delay(&self.deps, &followed.partition).is_some()) {
            return false;
        }

        self.probe_round_trip();
        self.probe.round_trips.lock().favor_read_ahead(elapsed)
    }

    /// Measures the round-trip time to the leader in the background, unless a probe is in flight or was sent recently.
    fn probe_round_trip(&mut self) {
        // The callback of a probe holds the only other reference.
        let is_in_flight = Arc::strong_count(&self.probe.round_trips) > 1;
        let is_recent = self
            .probe
            .last_sent_at
            .is_some_and(|at| at.elapsed() < PROBE_INTERVAL);
        if is_in_flight || is_recent {
            return;
        }

        let Some(address) = self.deps.context.broker_address(self.leader) else {
            return;
        };
        self.probe.last_sent_at = Some(Instant::now());

        let request = PeerRequest::new(&ApiVersionsRequest::default(), 0, self.request_timeout)
            .expect("the request has no fields in this version");

        let round_trips = Arc::clone(&self.probe.round_trips);
        let clock = Arc::clone(&self.deps.context.clock);
        let sent_at = clock.monotonic();

        // If the leader is unreachable, the fetch reports that.
        let on_response = move |response: Result<_, _>| {
            if response.is_ok() {
                round_trips.lock().record(clock.monotonic().since(sent_at));
            }
        };
        self.acknowledgements
            .send(&address, request, Box::new(on_response));
    }

    /// Sends the continuations of the fetch that has just been sent.
    pub(super) fn start_series(&mut self, leader: &PeerAddress) -> Series {
        let mut series = Series {
            in_flight: VecDeque::new(),
            epoch: self.session.epoch,
            ends_at: Instant::now() + MAX_SERIES_TIME.min(self.max_wait),
            is_ending: false,
            unacknowledged: BTreeSet::new(),
        };

        self.send_continuations(leader, &mut series, READ_AHEAD_DEPTH - 1);
        series
    }

    /// Runs a series to its end, given the outcomes of its first response.
    pub(super) async fn run_series(
        &mut self,
        leader: &PeerAddress,
        mut series: Series,
        outcomes: Vec<PartitionOutcome>,
    ) -> Result<(), FetchError> {
        self.handle_series_outcomes(&mut series, outcomes).await;

        loop {
            if self.needs_ordinary_fetch() || Instant::now() >= series.ends_at {
                series.is_ending = true;
            }
            if !series.is_ending {
                self.send_continuations(leader, &mut series, READ_AHEAD_DEPTH);
            }

            // The next ordinary fetch acknowledges the rest.
            if series.in_flight.is_empty() {
                return Ok(());
            }

            let unacknowledged = std::mem::take(&mut series.unacknowledged);
            if !unacknowledged.is_empty() {
                self.sync_and_acknowledge(leader, unacknowledged.iter())
                    .await;
                self.limit_unsynced_bytes(unacknowledged.iter()).await;
            }

            self.receive_continuations(&mut series).await?;
        }
    }

    /// Returns whether the session's partitions must change, which a continuation cannot express.
    fn needs_ordinary_fetch(&self) -> bool {
        let must_resume = self
            .next_resume_time()
            .is_some_and(|time| time <= Instant::now());

        must_resume
            || self.has_more_to_add
            || !self.forgotten_partitions.is_empty()
            || self.mailbox.has_changes()
    }

    /// Sends continuations until `count` are in flight.
    fn send_continuations(&mut self, leader: &PeerAddress, series: &mut Series, count: usize) {
        while series.in_flight.len() < count {
            series.epoch = super::next_session_epoch(series.epoch);

            let max_wait = MAX_CONTINUATION_WAIT.min(self.max_wait);
            let request = self.session_request(FetchMode::CONTINUATION, series.epoch, max_wait);

            // The response may have to wait for that of the first fetch.
            let timeout = self.max_wait + self.request_timeout;
            let pending = self
                .peers
                .start_request(leader, &request, FETCH_VERSION, timeout);
            let pending = pending.expect("the request uses only this version's fields");

            series.in_flight.push_back(pending);
        }
    }

    /// Appends the oldest response and all others that have arrived, so that they share a sync.
    async fn receive_continuations(&mut self, series: &mut Series) -> Result<(), FetchError> {
        while let Some(pending) = series.in_flight.pop_front() {
            let outcomes = self
                .receive(pending, Some(ReadAheadStep::Continuation))
                .await?;
            self.handle_series_outcomes(series, outcomes).await;

            let has_next_arrived = series
                .in_flight
                .front()
                .is_some_and(PendingResponse::has_arrived);
            if !has_next_arrived {
                break;
            }
        }

        Ok(())
    }

    async fn handle_series_outcomes(
        &mut self,
        series: &mut Series,
        outcomes: Vec<PartitionOutcome>,
    ) {
        for PartitionOutcome { key, outcome, .. } in &outcomes {
            if matches!(outcome, FetchOutcome::Appended { .. }) {
                series.unacknowledged.insert(*key);
            } else {
                series.is_ending = true;
            }
        }

        self.handle_outcomes(outcomes).await;
    }
}
