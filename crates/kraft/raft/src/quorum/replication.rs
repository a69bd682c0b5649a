//! Replication: followers and observers fetch the leader's log, truncate records that the leader does not have, and
//! learn the high watermark.
//!
//! Invariants:
//! - A replica's log is on disk up to its fetch offset, so the records that the leader counts toward the high watermark
//!   survive a crash. A replica that waits for a sync sends only keep-alive fetches, and ignores their records.
//! - Only the response to a replica's latest fetch changes its log.
//! - A replica never truncates a record that it knows to be committed.
//!
//! A leader with nothing new delays the fetch. Either a new record or a new high watermark completes it; otherwise
//! followers would learn of a commit only with the next record.

use super::election::{FollowerState, Role};
use super::{InjectedBug, MAX_DELAYED_FETCHES, Quorum, RaftOutput, RequestId};
use crate::log_epochs::{EpochEnd, LogEpochs};
use crate::message::{FetchRequest, FetchResponse, Request, Response};
use crate::snapshot::SnapshotId;
use crate::voters::{VoterHistory, VoterSet};
use record::control::ControlType;
use record::{BatchView, Batches};
use std::time::Duration;
use types::{LeaderEpoch, MonotonicTime, NodeId, Offset};

/// Maximum decompressed size of a control batch, in bytes.
const CONTROL_BYTES_MAX: usize = 1 << 20;

/// The slowest link for which a leader waits. A voter cannot fetch again while a response is still arriving, and the
/// leader does not see that transfer's progress.
const MIN_LINK_BYTES_PER_SECOND: u32 = 32 * 1024;
/// The upper bound of the time that a leader allows for transferring one response.
const MAX_TRANSFER_TIME: Duration = Duration::from_secs(60);

/// A delayed fetch that waits for new records or a new high watermark.
#[derive(Clone, Debug)]
pub(super) struct DelayedQuorumFetch {
    pub(super) request: RequestId,
    pub(super) fetch: FetchRequest,
    /// When to respond even if there is nothing new.
    pub(super) deadline: MonotonicTime,
}

impl FollowerState {
    /// Returns whether a response belongs to the in-flight keep-alive fetch, and if so marks that fetch as complete.
    fn complete_keep_alive(&mut self, correlation: u64) -> bool {
        let is_in_flight = self.keep_alive_fetch == Some(correlation);
        if is_in_flight {
            self.keep_alive_fetch = None;
        }
        is_in_flight
    }

    /// Returns whether a response belongs to the in-flight fetch, and if so marks that fetch as complete.
    fn complete_fetch(&mut self, from: NodeId, correlation: u64) -> bool {
        let is_in_flight = self.leader == from && self.in_flight_fetch == Some(correlation);
        if is_in_flight {
            self.in_flight_fetch = None;
        }
        is_in_flight
    }
}

impl Quorum {
    /// Becomes a follower of `leader`, which must already be set in the election state.
    pub(super) fn become_follower(&mut self, leader: NodeId, out: &mut Vec<RaftOutput>) {
        let following = FollowerState {
            leader,
            deadline: self.now.plus(self.settings.timeouts.fetch_timeout),
            next_fetch_at: self.now,
            in_flight_fetch: None,
            keep_alive_fetch: None,
            fetched: false,
            snapshot_being_fetched: None,
            next_voter_change_at: self.now,
            is_voter_update_acked: false,
        };

        self.transition_to(Role::Follower(following), out);
        self.fetch_from_leader_if_ready(out);
    }

    /// Sends a fetch to the leader if this follower is ready for more records. In any case, schedules the next attempt.
    pub(super) fn fetch_from_leader_if_ready(&mut self, out: &mut Vec<RaftOutput>) {
        let is_synced = self.durable_end_offset >= self.log_end()
            || self.has_injected_bug(InjectedBug::CountsUnsyncedRecords);
        let next_fetch_at = if is_synced {
            self.fetch_retry_time()
        } else {
            // The next fetch is a keep-alive, which must arrive well before the fetch timeout.
            self.now.plus(self.settings.timeouts.fetch_timeout / 2)
        };

        let correlation = self.next_correlation();
        let Role::Follower(following) = &mut self.role else {
            return;
        };
        following.next_fetch_at = next_fetch_at;

        // Fetch only if the whole log is on disk and no snapshot is being fetched. If a sync is still in progress,
        // `fetch_if_none_in_flight` sends the fetch when the sync completes.
        if is_synced && following.snapshot_being_fetched.is_none() {
            following.in_flight_fetch = Some(correlation);
            let leader = following.leader;
            self.send_fetch(leader, out);
        }
    }

    /// If a sync keeps this follower from fetching, fetches at the offset up to which its log is on disk. Otherwise a
    /// busy disk would make the follower and its leader consider each other dead.
    pub(super) fn send_keep_alive_if_syncing(&mut self, out: &mut Vec<RaftOutput>) {
        let Some(durable) = self.log.epoch_ending_at(self.durable_end_offset) else {
            return;
        };
        let is_syncing = durable.end < self.log_end();

        let correlation = self.next_correlation();
        if is_syncing && let Role::Follower(following) = &mut self.role {
            following.keep_alive_fetch = Some(correlation);
            let leader = following.leader;
            self.send_fetch_at(leader, durable, out);
        }
    }

    /// Returns the correlation ID that the next fetch will have.
    fn next_correlation(&self) -> u64 {
        self.correlation + 1
    }

    fn fetch_retry_time(&self) -> MonotonicTime {
        self.now
            .plus(self.settings.timeouts.fetch_wait + self.settings.timeouts.fetch_request_timeout)
    }

    /// Restarts a follower's timeouts while a response from its leader is arriving over a slow link.
    pub(super) fn on_response_progress(&mut self, from: NodeId) {
        let deadline = self.fetch_deadline();
        let retry_at = self.fetch_retry_time();

        if let Role::Follower(following) = &mut self.role
            && following.leader == from
        {
            following.deadline = deadline;
            if following.in_flight_fetch.is_some() {
                following.next_fetch_at = retry_at;
            }
        }
    }

    /// Allows a voter time to receive `bytes` of records before this leader considers it unreachable.
    pub fn on_records_sent(&mut self, to: NodeId, bytes: usize) {
        if let Some(last_fetch_at) = self.last_fetch_by(to) {
            let transfer_time = Duration::from_secs(bytes as u64) / MIN_LINK_BYTES_PER_SECOND;
            *last_fetch_at = last_fetch_at.plus(transfer_time.min(MAX_TRANSFER_TIME));
        }
    }

    /// Counts a snapshot fetch as contact with a voter, which sends no other fetch until it has the whole snapshot.
    pub(super) fn on_snapshot_chunk_sent(&mut self, to: NodeId, bytes: usize) {
        let now = self.now;
        if let Some(last_fetch_at) = self.last_fetch_by(to) {
            *last_fetch_at = now;
        }
        self.on_records_sent(to, bytes);
    }

    fn last_fetch_by(&mut self, voter: NodeId) -> Option<&mut MonotonicTime> {
        let Role::Leader(leading) = &mut self.role else {
            return None;
        };
        leading.last_fetch_by_voter.get_mut(&voter)
    }

    pub(super) fn send_fetch(&mut self, to: NodeId, out: &mut Vec<RaftOutput>) {
        self.send_fetch_at(to, self.log.last_epoch_end(), out);
    }

    fn send_fetch_at(&mut self, to: NodeId, log_end: EpochEnd, out: &mut Vec<RaftOutput>) {
        self.correlation = self.next_correlation();
        let request = FetchRequest {
            correlation: self.correlation,
            epoch: self.state.epoch,
            directory_id: self.settings.local_replica.directory_id,
            log_end,
            high_watermark: self.high_watermark,
        };
        Self::send_request(to, Request::Fetch(request), out);
    }

    pub(super) fn fetch_if_none_in_flight(&mut self, out: &mut Vec<RaftOutput>) {
        if let Role::Follower(following) = &self.role
            && following.in_flight_fetch.is_none()
        {
            self.fetch_from_leader_if_ready(out);
        }
    }

    /// Returns the high watermark to report to followers, or [`Offset::NONE`] until a record of this leader's epoch is
    /// committed. Until then, a new leader's high watermark can be lower than a follower's, and an Apache Kafka
    /// follower exits if it sees the high watermark decrease.
    fn reported_high_watermark(&self) -> Offset {
        if self.is_leader() && self.high_watermark <= self.epoch_start {
            Offset::NONE
        } else {
            self.high_watermark
        }
    }

    /// Returns an empty fetch response with only the epoch, leader and high watermark.
    pub(super) fn fetch_response(&self, request: &FetchRequest) -> FetchResponse {
        FetchResponse {
            correlation: request.correlation,
            epoch: self.state.epoch,
            leader: self.leader(),
            high_watermark: self.reported_high_watermark(),
            diverging: None,
            snapshot: None,
            records: Vec::new(),
        }
    }

    /// Completes a delayed fetch with an empty response.
    pub(super) fn respond_without_records(
        &self,
        delayed: &DelayedQuorumFetch,
        out: &mut Vec<RaftOutput>,
    ) {
        let response = self.fetch_response(&delayed.fetch);
        Self::respond(delayed.request, Response::Fetch(response), out);
    }

    /// Handles a replica's fetch. A replica that cannot continue from its log end offset is told what to do instead.
    pub(super) fn on_fetch(
        &mut self,
        from: NodeId,
        id: RequestId,
        request: FetchRequest,
        out: &mut Vec<RaftOutput>,
    ) {
        let mut response = self.fetch_response(&request);
        if !self.is_leader() || request.epoch != self.state.epoch {
            return Self::respond(id, Response::Fetch(response), out);
        }

        // Even a fetch that gets no records below shows that the replica is alive.
        self.record_fetch(from, &request);

        let log_start = self.log.epoch_before_start();
        // If the replica's last epoch is older than the log start, the point of divergence is no longer in this log.
        let needs_snapshot =
            request.log_end.end < log_start.end || request.log_end.epoch < log_start.epoch;
        if needs_snapshot {
            response.snapshot = self.snapshot;
            return Self::respond(id, Response::Fetch(response), out);
        }

        if let Some(diverging) = self.diverging_epoch(request.log_end) {
            response.diverging = Some(diverging);
            return Self::respond(id, Response::Fetch(response), out);
        }

        // The fetch offset acknowledges that the replica has all earlier records on disk.
        if self.has_voter(from, request.directory_id) && from != self.local_id() {
            self.on_log_durable(from, request.log_end.end, out);
        }

        self.delay_fetch(from, id, request, out);
        self.complete_ready_fetches(out);
    }

    /// Returns the epoch and end offset to report to a replica whose log has diverged, or `None` if the replica's log
    /// is a prefix of this log.
    fn diverging_epoch(&self, replica_end: EpochEnd) -> Option<EpochEnd> {
        let local_end = self.log.epoch_end(replica_end.epoch);
        let is_prefix = local_end.epoch == replica_end.epoch && replica_end.end <= local_end.end;
        let is_ignored = self.has_injected_bug(InjectedBug::DivergenceIgnored)
            && replica_end.end <= self.log_end();
        if is_prefix || is_ignored {
            return None;
        }

        // If the follower's last epoch is older than every epoch in this log, tell the follower that its epoch ends
        // at this log's start offset. Do not report epoch -1: Kafka followers take a negative epoch to mean that
        // the logs have not diverged, and would repeat the fetch forever.
        let epoch = if local_end.epoch == LeaderEpoch::NONE {
            replica_end.epoch
        } else {
            local_end.epoch
        };
        Some(EpochEnd { epoch, ..local_end })
    }

    /// Delays a fetch until there are new records or a new high watermark. A replica has only one fetch in flight, so
    /// an earlier delayed fetch from the same replica is obsolete and gets an empty response.
    fn delay_fetch(
        &mut self,
        from: NodeId,
        request: RequestId,
        fetch: FetchRequest,
        out: &mut Vec<RaftOutput>,
    ) {
        let Role::Leader(leading) = &mut self.role else {
            return;
        };

        let deadline = if leading.delayed_fetches.len() < MAX_DELAYED_FETCHES {
            self.now.plus(self.settings.timeouts.fetch_wait)
        } else {
            self.now
        };
        let delayed = DelayedQuorumFetch {
            request,
            fetch,
            deadline,
        };

        let replaced = leading.delayed_fetches.insert(from, delayed);
        if let Some(obsolete) = replaced {
            self.respond_without_records(&obsolete, out);
        }
    }

    /// Completes the delayed fetches for which there are new records or a new high watermark.
    pub(super) fn complete_ready_fetches(&mut self, out: &mut Vec<RaftOutput>) {
        let log_end = self.log_end();
        let high_watermark = self.reported_high_watermark();

        self.complete_fetches_where(out, |delayed| {
            delayed.fetch.log_end.end < log_end || delayed.fetch.high_watermark < high_watermark
        });
    }

    /// Completes the delayed fetches that have expired.
    pub(super) fn expire_delayed_fetches(&mut self, out: &mut Vec<RaftOutput>) {
        let now = self.now;
        self.complete_fetches_where(out, |delayed| delayed.deadline <= now);
    }

    /// Responds to the delayed fetches that are due, with records if the log has any for them.
    fn complete_fetches_where(
        &mut self,
        out: &mut Vec<RaftOutput>,
        is_due: impl Fn(&DelayedQuorumFetch) -> bool,
    ) {
        let Role::Leader(leading) = &mut self.role else {
            return;
        };
        let due_fetches: Vec<_> = leading
            .delayed_fetches
            .extract_if(.., |_, delayed| is_due(delayed))
            .collect();

        for (replica, delayed) in due_fetches {
            let fetch_offset = delayed.fetch.log_end.end;
            if fetch_offset < self.log_end() {
                out.push(RaftOutput::RespondWithRecords {
                    to: replica,
                    request: delayed.request,
                    start_offset: fetch_offset,
                    response: self.fetch_response(&delayed.fetch),
                });
            } else {
                self.respond_without_records(&delayed, out);
            }
        }
    }

    /// Adopts the epoch and leader in a fetch response, and then handles it according to whether its sender leads.
    pub(super) fn on_fetch_response(
        &mut self,
        from: NodeId,
        response: FetchResponse,
        out: &mut Vec<RaftOutput>,
    ) {
        self.check_for_outdated_leader(from, &response, out);

        // Check this first, because adopting the leader makes an unattached node its follower again.
        let names_abandoned_leader =
            matches!(self.role, Role::Unattached { .. }) && response.leader == self.state.leader;
        self.adopt_epoch_and_leader(response.epoch, response.leader, out);

        if !self.may_lead()
            && let Role::Unattached { deadline } = &mut self.role
        {
            // The voter that this observer asked does not know a leader either, so try again after a short backoff.
            let retry_at = self.now.plus(self.settings.timeouts.retry_backoff);
            *deadline = retry_at.min(*deadline);
            return;
        }

        let is_from_leader = response.epoch == self.state.epoch && response.leader == Some(from);
        if is_from_leader {
            self.on_response_from_leader(from, response, out);
        } else {
            self.on_response_from_non_leader(
                from,
                response.correlation,
                names_abandoned_leader,
                out,
            );
        }
    }

    /// Handles a fetch response from a node that does not lead the current epoch. `names_abandoned_leader` is set if
    /// this node had already timed out on the leader that the response names.
    fn on_response_from_non_leader(
        &mut self,
        from: NodeId,
        correlation: u64,
        names_abandoned_leader: bool,
        out: &mut Vec<RaftOutput>,
    ) {
        let is_observer = !self.may_lead();
        let timeouts = self.settings.timeouts;
        let Role::Follower(following) = &mut self.role else {
            return;
        };

        if is_observer && names_abandoned_leader {
            // The voter that responded may soon time out on that leader too. Wait only half the fetch timeout for the
            // leader to respond, because a broker must find the next leader before its session expires.
            following.deadline = self.now.plus(timeouts.fetch_timeout / 2);
        }

        following.complete_keep_alive(correlation);
        let is_latest_fetch = following.complete_fetch(from, correlation);
        if !is_latest_fetch {
            return;
        }

        // The node that this replica follows no longer leads. An observer looks for another leader after the backoff.
        let retry_at = self.now.plus(timeouts.retry_backoff);
        if is_observer {
            self.transition_to(Role::Unattached { deadline: retry_at }, out);
        } else {
            following.next_fetch_at = retry_at;
        }
    }

    /// Handles a fetch response from the current epoch's leader. Only the response to the latest fetch changes the log.
    fn on_response_from_leader(
        &mut self,
        leader: NodeId,
        response: FetchResponse,
        out: &mut Vec<RaftOutput>,
    ) {
        let is_observer = !self.may_lead();
        let deadline = self.fetch_deadline();
        let Role::Follower(following) = &mut self.role else {
            return;
        };

        let is_keep_alive = following.complete_keep_alive(response.correlation);
        let is_latest_fetch = following.complete_fetch(leader, response.correlation);
        // An outdated response shows a voter only that the leader was alive earlier, so it does not restart the timer.
        if is_latest_fetch || is_keep_alive || is_observer {
            following.deadline = deadline;
        }
        if !is_latest_fetch {
            return;
        }

        following.fetched = true;
        self.must_start_election = false;
        self.last_leader = Some((leader, self.now));

        if let Some(snapshot) = response.snapshot {
            self.start_snapshot_fetch(leader, snapshot, out);
        } else if let Some(diverging) = response.diverging {
            self.truncate_diverging_records(diverging, out);
        } else {
            self.append_fetched_records(response, out);
        }
    }

    /// Starts fetching the snapshot that the leader offers, unless it contradicts this node's committed records.
    fn start_snapshot_fetch(
        &mut self,
        leader: NodeId,
        snapshot: SnapshotId,
        out: &mut Vec<RaftOutput>,
    ) {
        if self.conflicts_with_committed(snapshot.into()) {
            return self.report_metadata_loss(out);
        }

        if let Role::Follower(following) = &mut self.role {
            following.snapshot_being_fetched = Some(snapshot);
        }
        out.push(RaftOutput::Load {
            from: leader,
            snapshot,
        });
    }

    /// Appends a response's records, adopts its high watermark and fetches again. Backs off if a batch is invalid.
    fn append_fetched_records(&mut self, response: FetchResponse, out: &mut Vec<RaftOutput>) {
        if !response.records.is_empty() {
            let is_accepted = self.accept_fetched_batches(&response.records);
            if !is_accepted {
                return self.back_off_fetching();
            }
            out.push(RaftOutput::Append(response.records));
        }

        self.leader_high_watermark = response.high_watermark;
        self.advance_follower_high_watermark(out);

        self.fetch_from_leader_if_ready(out);
        self.send_voter_change(out);
    }

    /// Truncates records that the leader does not have (KIP-595). The last epoch that both logs have in common may end
    /// at a different offset in each. The logs agree up to the smaller of those offsets, where fetching continues.
    fn truncate_diverging_records(&mut self, diverging: EpochEnd, out: &mut Vec<RaftOutput>) {
        let local_end = self.log.epoch_end(diverging.epoch);
        let end = if local_end.epoch == diverging.epoch {
            local_end.end.min(diverging.end)
        } else {
            // This log lacks that epoch, so drop everything after the preceding one. The next fetch compares again.
            local_end.end
        };
        if self.truncation_loses_metadata(end) {
            return self.report_metadata_loss(out);
        }

        if end < self.log_end() {
            self.truncate_log(end, out);
        }

        self.fetch_from_leader_if_ready(out);
    }

    /// Removes the records from `end` on, and everything that is derived from them.
    fn truncate_log(&mut self, end: Offset, out: &mut Vec<RaftOutput>) {
        self.log.truncate(end);
        self.durable_end_offset = self.durable_end_offset.min(end);

        self.voters.truncate(end);
        self.on_voters_changed();
        let local_id = self.local_id();
        if let Some(state) = self.voter_states.get_mut(&local_id) {
            state.durable_end_offset = state.durable_end_offset.min(end);
        }

        out.push(RaftOutput::Truncate(end));
    }

    /// Validates fetched batches and, if all are complete, contiguous and in non-decreasing epoch order, adds them to
    /// the log state and returns true. Voter records in them take effect immediately.
    fn accept_fetched_batches(&mut self, records: &[u8]) -> bool {
        // Work on copies, so that an invalid batch leaves the state unchanged.
        let mut log = self.log.clone();
        let mut voters = self.voters.clone();

        for batch in Batches::new(records) {
            let Ok(batch) = batch else { return false };
            if !continues_log(&batch, &log, self.state.epoch) {
                return false;
            }

            if batch.header.is_control() {
                let applied = apply_voter_records(&mut voters, &batch);
                if applied.is_err() {
                    return false;
                }
            }
            log.append(batch.header.leader_epoch, batch.header.next_offset());
        }

        self.log = log;
        if voters != self.voters {
            self.voters = voters;
            self.on_voters_changed();
        }
        true
    }

    /// Advances a follower's high watermark to the leader's, capped at the follower's synced offset.
    pub(super) fn advance_follower_high_watermark(&mut self, out: &mut Vec<RaftOutput>) {
        let committed = self.leader_high_watermark.min(self.durable_end_offset);
        if !matches!(self.role, Role::Follower(_)) || committed <= self.high_watermark {
            return;
        }
        if self.leader_lacks_committed_records(committed) {
            return self.report_metadata_loss(out);
        }

        self.high_watermark = committed;
        out.push(RaftOutput::HighWatermark(committed));

        if self.is_caught_up() {
            self.finish_catching_up(out);
        }
    }

    /// Resets the fetch timeout, because a snapshot chunk shows that the leader is alive.
    pub(super) fn on_snapshot_progress(&mut self) {
        let deadline = self.now.plus(self.settings.timeouts.fetch_timeout);
        if let Role::Follower(following) = &mut self.role {
            following.deadline = deadline;
        }
    }

    /// Returns whether this snapshot is still needed. The leader may have changed during the fetch.
    #[must_use]
    pub fn is_fetching_snapshot(&self, snapshot: SnapshotId) -> bool {
        let Role::Follower(following) = &self.role else {
            return false;
        };
        following.snapshot_being_fetched == Some(snapshot)
    }

    /// Resets the log state to an empty log that starts at the end of `snapshot`, and resumes fetching from there.
    pub(super) fn on_snapshot_loaded(
        &mut self,
        snapshot: SnapshotId,
        voters: Option<VoterSet>,
        out: &mut Vec<RaftOutput>,
    ) {
        if !self.is_fetching_snapshot(snapshot) {
            return;
        }

        let log_start = snapshot.end_offset;
        self.log = LogEpochs::new(snapshot.into(), [], log_start);
        self.durable_end_offset = log_start;
        self.snapshot = self.snapshot.max(Some(snapshot));

        self.voters = match voters {
            // The offset of the voters record is unknown, so use the last offset that the snapshot covers.
            Some(voters) => VoterHistory::new(Offset(log_start.0 - 1), voters),
            // The snapshots of a static quorum do not store the voters.
            None => VoterHistory::new(Offset::NONE, self.settings.voters.clone()),
        };
        self.on_voters_changed();

        // A snapshot contains only committed records.
        if log_start > self.high_watermark {
            self.high_watermark = log_start;
            out.push(RaftOutput::HighWatermark(log_start));
        }

        self.end_snapshot_fetch();
        self.fetch_from_leader_if_ready(out);
    }

    pub(super) fn on_snapshot_failed(&mut self) {
        self.end_snapshot_fetch();
        self.back_off_fetching();
    }

    fn end_snapshot_fetch(&mut self) {
        if let Role::Follower(following) = &mut self.role {
            following.snapshot_being_fetched = None;
        }
    }

    fn back_off_fetching(&mut self) {
        if let Role::Follower(following) = &mut self.role {
            following.next_fetch_at = self.now.plus(self.settings.timeouts.retry_backoff);
        }
    }
}

/// A control batch whose records cannot be decoded.
struct MalformedBatch;

/// Applies the voter records of a control batch.
fn apply_voter_records(
    voters: &mut VoterHistory,
    batch: &BatchView<'_>,
) -> Result<(), MalformedBatch> {
    let mut scratch = Vec::new();
    let records = batch
        .records(&mut scratch, CONTROL_BYTES_MAX)
        .map_err(|_| MalformedBatch)?;

    for record in records {
        let record = record.map_err(|_| MalformedBatch)?;
        let kind = record.key.and_then(ControlType::from_key);
        voters
            .apply_control_record(record.offset, kind, record.value.unwrap_or_default())
            .map_err(|_| MalformedBatch)?;
    }
    Ok(())
}

/// Returns whether `batch` is intact, starts at the end of `log`, and has an epoch from the log's last to the current.
fn continues_log(batch: &BatchView<'_>, log: &LogEpochs, current_epoch: LeaderEpoch) -> bool {
    let header = &batch.header;
    let is_contiguous = header.base_offset == log.log_end() && header.next_offset() > log.log_end();
    let allowed_epochs = log.last_epoch_end().epoch..=current_epoch;

    is_contiguous && allowed_epochs.contains(&header.leader_epoch) && batch.verify_crc().is_ok()
}
