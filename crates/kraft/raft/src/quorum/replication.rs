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

impl Quorum {
    /// Becomes a follower of `leader`, which must already be set in the election state.
    pub(super) fn become_follower(&mut self, leader: NodeId, out: &mut Vec<RaftOutput>) {
        let deadline = self.now.plus(self.settings.timeouts.fetch_timeout);
        let next_fetch_at = self.now;
        let following = FollowerState {
            leader,
            deadline,
            next_fetch_at,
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

    pub(super) fn fetch_from_leader_if_ready(&mut self, out: &mut Vec<RaftOutput>) {
        let is_synced = self.durable_end_offset >= self.log_end()
            || self.has_injected_bug(InjectedBug::CountsUnsyncedRecords);
        let keep_alive_at = self.now.plus(self.settings.timeouts.fetch_timeout / 2);
        let again = if is_synced {
            self.fetch_retry_time()
        } else {
            keep_alive_at
        };
        let correlation = self.correlation + 1;
        let Role::Follower(following) = &mut self.role else {
            return;
        };
        following.next_fetch_at = again;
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
        let durable = self
            .log
            .epoch_ending_at(self.durable_end_offset)
            .filter(|durable| durable.end < self.log_end());
        if let (Some(durable), Role::Follower(following)) = (durable, &mut self.role) {
            following.keep_alive_fetch = Some(self.correlation + 1);
            let leader = following.leader;
            self.send_fetch_at(leader, durable, out);
        }
    }

    fn fetch_retry_time(&self) -> MonotonicTime {
        self.now
            .plus(self.settings.timeouts.fetch_wait + self.settings.timeouts.fetch_request_timeout)
    }

    /// Restarts a follower's timeouts while a response from its leader is arriving over a slow link.
    pub(super) fn on_response_progress(&mut self, from: NodeId) {
        let (deadline, again) = (self.fetch_deadline(), self.fetch_retry_time());
        if let Role::Follower(following) = &mut self.role
            && following.leader == from
        {
            following.deadline = deadline;
            if following.in_flight_fetch.is_some() {
                following.next_fetch_at = again;
            }
        }
    }

    /// Allows a voter time to receive `bytes` of records before this leader considers it unreachable.
    pub fn on_records_sent(&mut self, to: NodeId, bytes: usize) {
        if let Some(at) = self.last_fetch_by(to) {
            *at = at.plus(
                (Duration::from_secs(bytes as u64) / MIN_LINK_BYTES_PER_SECOND)
                    .min(MAX_TRANSFER_TIME),
            );
        }
    }

    /// Counts a snapshot fetch as contact with a voter, which sends no other fetch until it has the whole snapshot.
    pub(super) fn on_snapshot_chunk_sent(&mut self, to: NodeId, bytes: usize) {
        let now = self.now;
        if let Some(at) = self.last_fetch_by(to) {
            *at = now;
        }
        self.on_records_sent(to, bytes);
    }

    fn last_fetch_by(&mut self, voter: NodeId) -> Option<&mut MonotonicTime> {
        let Role::Leader {
            last_fetch_by_voter,
            ..
        } = &mut self.role
        else {
            return None;
        };
        last_fetch_by_voter.get_mut(&voter)
    }

    pub(super) fn send_fetch(&mut self, to: NodeId, out: &mut Vec<RaftOutput>) {
        self.send_fetch_at(to, self.log.last_epoch_end(), out);
    }

    fn send_fetch_at(&mut self, to: NodeId, log_end: EpochEnd, out: &mut Vec<RaftOutput>) {
        self.correlation += 1;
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

    pub(super) fn on_fetch(
        &mut self,
        from: NodeId,
        id: RequestId,
        request: FetchRequest,
        out: &mut Vec<RaftOutput>,
    ) {
        let mut response = self.fetch_response(&request);
        if !self.is_leader() || request.epoch != self.state.epoch {
            return out.push(RaftOutput::Respond {
                request: id,
                response: Response::Fetch(response),
            });
        }
        let is_voter = self.has_voter(from, request.directory_id);
        self.record_fetch(from, &request);
        let floor = self.log.epoch_before_start();
        if request.log_end.end < floor.end || request.log_end.epoch < floor.epoch {
            response.snapshot = self.snapshot;
            return out.push(RaftOutput::Respond {
                request: id,
                response: Response::Fetch(response),
            });
        }
        let known = self.log.epoch_end(request.log_end.epoch);
        let is_ignored = self.has_injected_bug(InjectedBug::DivergenceIgnored)
            && request.log_end.end <= self.log_end();
        if (known.epoch != request.log_end.epoch || known.end < request.log_end.end) && !is_ignored
        {
            // If the follower's last epoch is older than every epoch in this log, tell the follower that its epoch ends
            // at this log's start offset. Do not report epoch -1: Kafka followers take a negative epoch to mean that
            // the logs have not diverged, and would repeat the fetch forever.
            let epoch = if known.epoch == LeaderEpoch::NONE {
                request.log_end.epoch
            } else {
                known.epoch
            };
            response.diverging = Some(EpochEnd { epoch, ..known });
            return out.push(RaftOutput::Respond {
                request: id,
                response: Response::Fetch(response),
            });
        }
        if is_voter && from != self.local_id() {
            self.on_log_durable(from, request.log_end.end, out);
        }
        self.delay_fetch(from, id, request, out);
        self.complete_ready_fetches(out);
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
        let deadline = self.now.plus(self.settings.timeouts.fetch_wait);
        let now = self.now;
        let Role::Leader {
            delayed_fetches, ..
        } = &mut self.role
        else {
            return;
        };
        let deadline = if delayed_fetches.len() < MAX_DELAYED_FETCHES {
            deadline
        } else {
            now
        };
        if let Some(earlier) = delayed_fetches.insert(
            from,
            DelayedQuorumFetch {
                request,
                fetch,
                deadline,
            },
        ) {
            let response = Response::Fetch(self.fetch_response(&earlier.fetch));
            out.push(RaftOutput::Respond {
                request: earlier.request,
                response,
            });
        }
    }

    /// Completes the delayed fetches for which there are new records or a new high watermark.
    pub(super) fn complete_ready_fetches(&mut self, out: &mut Vec<RaftOutput>) {
        let (log_end, high_watermark) = (self.log_end(), self.reported_high_watermark());
        self.complete_fetches_where(out, |parked| {
            parked.fetch.log_end.end < log_end || parked.fetch.high_watermark < high_watermark
        });
    }

    /// Completes the delayed fetches that have expired.
    pub(super) fn expire_delayed_fetches(&mut self, out: &mut Vec<RaftOutput>) {
        let now = self.now;
        self.complete_fetches_where(out, |parked| parked.deadline <= now);
    }

    fn complete_fetches_where(
        &mut self,
        out: &mut Vec<RaftOutput>,
        is_due: impl Fn(&DelayedQuorumFetch) -> bool,
    ) {
        let Role::Leader {
            delayed_fetches, ..
        } = &mut self.role
        else {
            return;
        };
        let due: Vec<_> = delayed_fetches
            .extract_if(.., |_, delayed_fetches| is_due(delayed_fetches))
            .collect();
        for (to, DelayedQuorumFetch { request, fetch, .. }) in due {
            let response = self.fetch_response(&fetch);
            out.push(if fetch.log_end.end < self.log_end() {
                RaftOutput::RespondWithRecords {
                    to,
                    request,
                    start_offset: fetch.log_end.end,
                    response,
                }
            } else {
                RaftOutput::Respond {
                    request,
                    response: Response::Fetch(response),
                }
            });
        }
    }

    pub(super) fn on_fetch_response(
        &mut self,
        from: NodeId,
        response: FetchResponse,
        out: &mut Vec<RaftOutput>,
    ) {
        self.check_for_outdated_leader(from, &response, out);

        let was_abandoned =
            matches!(self.role, Role::Unattached { .. }) && response.leader == self.state.leader;
        self.adopt_epoch_and_leader(response.epoch, response.leader, out);
        let is_leaders = response.epoch == self.state.epoch && response.leader == Some(from);
        let has_conflicting_snapshot = response
            .snapshot
            .is_some_and(|snapshot| self.conflicts_with_committed(snapshot.into()));
        let timing = self.settings.timeouts;
        let now = self.now;
        let (may_lead, deadline) = (self.may_lead(), self.fetch_deadline());
        if let Role::Unattached { deadline } = &mut self.role
            && !may_lead
        {
            // The voter that this observer asked does not know a leader either, so try again after a short backoff.
            *deadline = (*deadline).min(now.plus(timing.retry_backoff));
        }
        let Role::Follower(following) = &mut self.role else {
            return;
        };
        let is_keep_alive = following
            .keep_alive_fetch
            .take_if(|sent| *sent == response.correlation)
            .is_some();
        if is_leaders && (is_keep_alive || !may_lead) {
            following.deadline = deadline;
        } else if !may_lead && was_abandoned {
            // This observer has already timed out on the leader that the voter reported, and the voter may soon time
            // out on it too. Wait only half the fetch timeout for that leader to respond, because a broker must find
            // the next leader before its session expires.
            following.deadline = now.plus(timing.fetch_timeout / 2);
        }
        if following.leader != from || following.in_flight_fetch != Some(response.correlation) {
            return;
        }
        following.in_flight_fetch = None;
        if !is_leaders && may_lead {
            following.next_fetch_at = now.plus(timing.retry_backoff);
            return;
        }
        if !is_leaders {
            return self.transition_to(
                Role::Unattached {
                    deadline: now.plus(timing.retry_backoff),
                },
                out,
            );
        }
        following.fetched = true;
        following.deadline = deadline;
        (self.must_start_election, self.last_leader) = (false, Some((from, now)));
        if let Some(snapshot) = response.snapshot {
            if has_conflicting_snapshot {
                return self.report_metadata_loss(out);
            }
            following.snapshot_being_fetched = Some(snapshot);
            return out.push(RaftOutput::Load { from, snapshot });
        }
        if let Some(diverging) = response.diverging {
            return self.truncate_diverging_records(diverging, out);
        }
        let is_valid =
            response.records.is_empty() || self.accept_fetched_batches(&response.records);
        if !is_valid {
            pause_fetching(&mut self.role, now.plus(timing.retry_backoff));
            return;
        }
        if !response.records.is_empty() {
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
        let mine = self.log.epoch_end(diverging.epoch);
        let end = if mine.epoch == diverging.epoch {
            mine.end.min(diverging.end)
        } else {
            mine.end
        };
        if self.truncation_loses_metadata(end) {
            return self.report_metadata_loss(out);
        }

        if end < self.log_end() {
            self.log.truncate(end);
            self.durable_end_offset = self.durable_end_offset.min(end);
            self.voters.truncate(end);
            self.on_voters_changed();
            let me = self.local_id();
            if let Some(state) = self.voter_states.get_mut(&me) {
                state.durable_end_offset = state.durable_end_offset.min(end);
            }
            out.push(RaftOutput::Truncate(end));
        }

        self.fetch_from_leader_if_ready(out);
    }

    /// Validates fetched batches and, if all are complete, contiguous and in non-decreasing epoch order, adds them to
    /// the log state. Voter records in them take effect immediately.
    fn accept_fetched_batches(&mut self, records: &[u8]) -> bool {
        let mut log = self.log.clone();
        let mut voters = self.voters.clone();
        for batch in Batches::new(records) {
            let Ok(batch) = batch else { return false };
            let header = &batch.header;
            let epoch = header.leader_epoch;
            let fits = header.base_offset == log.log_end() && header.next_offset() > log.log_end();
            if !fits
                || epoch < log.last_epoch_end().epoch
                || epoch > self.state.epoch
                || batch.verify_crc().is_err()
            {
                return false;
            }
            if header.is_control() && apply_voter_records(&mut voters, &batch).is_none() {
                return false;
            }
            log.append(epoch, header.next_offset());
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
        matches!(&self.role, Role::Follower(following) if following.snapshot_being_fetched == Some(snapshot))
    }

    pub(super) fn on_snapshot_loaded(
        &mut self,
        snapshot: SnapshotId,
        voters: Option<VoterSet>,
        out: &mut Vec<RaftOutput>,
    ) {
        if !self.is_fetching_snapshot(snapshot) {
            return;
        }
        let floor = EpochEnd::from(snapshot);
        self.log = LogEpochs::new(floor, [], floor.end);
        self.durable_end_offset = floor.end;
        let is_in_log = voters.is_some();
        let last = if is_in_log {
            Offset(floor.end.0 - 1)
        } else {
            Offset::NONE
        };
        self.voters =
            VoterHistory::new(last, voters.unwrap_or_else(|| self.settings.voters.clone()));
        self.on_voters_changed();
        self.snapshot = self.snapshot.max(Some(snapshot));
        if floor.end > self.high_watermark {
            self.high_watermark = floor.end;
            out.push(RaftOutput::HighWatermark(floor.end));
        }
        self.on_snapshot_failed();
        self.fetch_from_leader_if_ready(out);
    }

    pub(super) fn on_snapshot_failed(&mut self) {
        let later = self.now.plus(self.settings.timeouts.retry_backoff);
        if let Role::Follower(following) = &mut self.role {
            following.snapshot_being_fetched = None;
            following.next_fetch_at = later;
        }
    }
}

/// Applies the voter records of a control batch. Returns `None` if the batch is malformed.
fn apply_voter_records(voters: &mut VoterHistory, batch: &BatchView<'_>) -> Option<()> {
    let mut scratch = Vec::new();
    for record in batch.records(&mut scratch, CONTROL_BYTES_MAX).ok()? {
        let record = record.ok()?;
        let kind = record.key.and_then(ControlType::from_key);
        voters
            .apply_control_record(record.offset, kind, record.value.unwrap_or_default())
            .ok()?;
    }
    Some(())
}

fn pause_fetching(role: &mut Role, until: MonotonicTime) {
    if let Role::Follower(following) = role {
        following.next_fetch_at = until;
    }
}
