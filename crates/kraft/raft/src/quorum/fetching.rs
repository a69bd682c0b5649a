//! Fetches: followers and observers copy the leader's log, truncate records that the leader does not have, and learn
//! the high watermark.
//!
//! Invariants:
//! - A replica fetches only when its whole log is on disk. So the records that the leader counts for the high watermark
//!   survive a crash.
//! - Only the response to its last fetch changes its log.
//! - It never truncates below its high watermark.
//!
//! A leader that has nothing new keeps a fetch waiting. Both a new record and a new high watermark end the wait: else
//! followers would learn of a commit with the next record.

use super::election::{Following, Role};
use super::{Output, PARKED_MAX, Quorum, RequestId, TestFault};
use crate::log_epochs::{EpochEnd, LogEpochs};
use crate::message::{FetchRequest, FetchResponse, Request, Response};
use crate::snapshot::SnapshotId;
use crate::voters::{VoterHistory, VoterSet};
use record::control::ControlType;
use record::{BatchView, Batches};
use types::{LeaderEpoch, Monotonic, NodeId, Offset};

/// The records of a control batch may have at most this many bytes after decompression.
const CONTROL_BYTES_MAX: usize = 1 << 20;

/// A fetch that waits for news.
#[derive(Clone, Debug)]
pub(super) struct Parked {
    pub(super) request: RequestId,
    pub(super) fetch: FetchRequest,
    /// When it is answered without any.
    pub(super) until: Monotonic,
}

impl Quorum {
    /// Becomes a follower of this leader, which the election state names.
    pub(super) fn follow(&mut self, leader: NodeId, out: &mut Vec<Output>) {
        let deadline = self.now.plus(self.settings.timing.fetch_timeout);
        let fetch_at = self.now;
        let following = Following {
            leader,
            deadline,
            fetch_at,
            in_flight: None,
            fetched: false,
            loading: None,
            wish_at: self.now,
            is_told: false,
        };
        self.take_role(Role::Follower(following), out);
        self.fetch(out);
    }

    pub(super) fn fetch(&mut self, out: &mut Vec<Output>) {
        let is_synced = self.durable_end >= self.log_end() || self.has(TestFault::UnsyncedCounts);
        let again = self.now.plus(self.settings.timing.fetch_wait).plus(self.settings.timing.answer_timeout);
        let correlation = self.correlation + 1;
        let Role::Follower(following) = &mut self.role else { return };
        following.fetch_at = again;
        // Otherwise a sync is under way, and its end sends the fetch (`fetch_when_durable`).
        if is_synced && following.loading.is_none() {
            following.in_flight = Some(correlation);
            let leader = following.leader;
            self.send_fetch(leader, out);
        }
    }

    pub(super) fn send_fetch(&mut self, to: NodeId, out: &mut Vec<Output>) {
        self.correlation += 1;
        let request = FetchRequest {
            correlation: self.correlation,
            epoch: self.state.epoch,
            directory_id: self.settings.me.directory_id,
            last: self.log.last(),
            high_watermark: self.high_watermark,
        };
        Self::ask(to, Request::Fetch(request), out);
    }

    pub(super) fn fetch_when_durable(&mut self, out: &mut Vec<Output>) {
        if let Role::Follower(following) = &self.role
            && following.in_flight.is_none()
        {
            self.fetch(out);
        }
    }

    /// The high watermark for followers; [`Offset::NONE`] until a record of this leader's epoch is committed. Before, a
    /// leader that has just started may know of less than they do. A follower of Apache Kafka ends its process when the
    /// high watermark goes back.
    fn told_high_watermark(&self) -> Offset {
        if self.is_leader() && self.high_watermark <= self.epoch_start { Offset::NONE } else { self.high_watermark }
    }

    /// The response to a fetch, with nothing but what this node always tells.
    pub(super) fn fetch_response(&self, request: &FetchRequest) -> FetchResponse {
        FetchResponse {
            correlation: request.correlation,
            epoch: self.state.epoch,
            leader: self.leader(),
            high_watermark: self.told_high_watermark(),
            diverging: None,
            snapshot: None,
            records: Vec::new(),
        }
    }

    pub(super) fn on_fetch(&mut self, from: NodeId, id: RequestId, request: FetchRequest, out: &mut Vec<Output>) {
        let mut response = self.fetch_response(&request);
        if !self.is_leader() || request.epoch != self.state.epoch {
            return out.push(Output::Respond { request: id, response: Response::Fetch(response) });
        }
        let is_voter = self.has_voter(from, request.directory_id);
        self.note_fetch(from, &request);
        let floor = self.log.floor();
        if request.last.end < floor.end || request.last.epoch < floor.epoch {
            response.snapshot = self.snapshot;
            return out.push(Output::Respond { request: id, response: Response::Fetch(response) });
        }
        let known = self.log.end_of(request.last.epoch);
        let is_ignored = self.has(TestFault::DivergenceIgnored) && request.last.end <= self.log_end();
        if (known.epoch != request.last.epoch || known.end < request.last.end) && !is_ignored {
            // Kafka's followers take an epoch below 0 for no divergence at all, and would ask for the same for ever. Of
            // an epoch that is older than this log nothing is in it: it ends where the log begins.
            let epoch = if known.epoch == LeaderEpoch::NONE { request.last.epoch } else { known.epoch };
            response.diverging = Some(EpochEnd { epoch, ..known });
            return out.push(Output::Respond { request: id, response: Response::Fetch(response) });
        }
        if is_voter && from != self.me() {
            self.on_durable(from, request.last.end, out);
        }
        self.park(from, id, request, out);
        self.respond_to_parked(out);
    }

    /// Lets a fetch wait for news. A replica has one at a time: it has given up an earlier one.
    fn park(&mut self, from: NodeId, request: RequestId, fetch: FetchRequest, out: &mut Vec<Output>) {
        let until = self.now.plus(self.settings.timing.fetch_wait);
        let now = self.now;
        let Role::Leader { parked, .. } = &mut self.role else { return };
        let until = if parked.len() < PARKED_MAX { until } else { now };
        if let Some(earlier) = parked.insert(from, Parked { request, fetch, until }) {
            let response = Response::Fetch(self.fetch_response(&earlier.fetch));
            out.push(Output::Respond { request: earlier.request, response });
        }
    }

    /// Responds to the fetches that this node has news for.
    pub(super) fn respond_to_parked(&mut self, out: &mut Vec<Output>) {
        let (log_end, high_watermark) = (self.log_end(), self.told_high_watermark());
        self.respond_where(out, |parked| {
            parked.fetch.last.end < log_end || parked.fetch.high_watermark < high_watermark
        });
    }

    /// Responds to the fetches that have waited for long enough.
    pub(super) fn respond_to_overdue(&mut self, out: &mut Vec<Output>) {
        let now = self.now;
        self.respond_where(out, |parked| parked.until <= now);
    }

    fn respond_where(&mut self, out: &mut Vec<Output>, is_due: impl Fn(&Parked) -> bool) {
        let Role::Leader { parked, .. } = &mut self.role else { return };
        let due: Vec<Parked> = parked.extract_if(.., |_, parked| is_due(parked)).map(|(_, parked)| parked).collect();
        for Parked { request, fetch, .. } in due {
            let response = self.fetch_response(&fetch);
            out.push(if fetch.last.end < self.log_end() {
                Output::RespondWithRecords { request, from: fetch.last.end, response }
            } else {
                Output::Respond { request, response: Response::Fetch(response) }
            });
        }
    }

    pub(super) fn on_fetch_response(&mut self, from: NodeId, response: FetchResponse, out: &mut Vec<Output>) {
        let was_given_up = matches!(self.role, Role::Unattached { .. }) && response.leader == self.state.leader;
        self.learn_leader(response.epoch, response.leader, out);
        let is_leaders = response.epoch == self.state.epoch && response.leader == Some(from);
        let timing = self.settings.timing;
        let now = self.now;
        let (may_lead, deadline) = (self.may_lead(), self.silence_deadline());
        if let Role::Unattached { deadline } = &mut self.role
            && !may_lead
        {
            // The asked voter knows no leader either.
            *deadline = (*deadline).min(now.plus(timing.pause));
        }
        let Role::Follower(following) = &mut self.role else { return };
        if !may_lead && is_leaders {
            following.deadline = deadline;
        } else if !may_lead && was_given_up {
            // The asked voter may be about to give this leader up too. A broker has one session to find the next one,
            // so it waits only half as long this time, unless the leader itself answers.
            following.deadline = now.plus(timing.fetch_timeout / 2);
        }
        if following.leader != from || following.in_flight != Some(response.correlation) {
            return;
        }
        following.in_flight = None;
        if !is_leaders && may_lead {
            following.fetch_at = now.plus(timing.pause);
            return;
        }
        if !is_leaders {
            return self.take_role(Role::Unattached { deadline: now.plus(timing.pause) }, out);
        }
        following.fetched = true;
        following.deadline = deadline;
        (self.is_needed, self.last_leader) = (false, Some((from, now)));
        if let Some(snapshot) = response.snapshot {
            following.loading = Some(snapshot);
            return out.push(Output::Load { from, snapshot });
        }
        if let Some(diverging) = response.diverging {
            self.truncate(diverging, out);
            return self.fetch(out);
        }
        let is_sound = response.records.is_empty() || self.accept(&response.records);
        if !is_sound {
            following_pause(&mut self.role, now.plus(timing.pause));
            return;
        }
        if !response.records.is_empty() {
            out.push(Output::Append(response.records));
        }
        self.leader_high_watermark = response.high_watermark;
        self.advance_follower_high_watermark(out);
        self.fetch(out);
        self.tell_wish(out);
    }

    /// Truncates records that the leader does not have (KIP-595). The two logs agree up to the end of the epoch that
    /// they share, in the log in which it is shorter.
    fn truncate(&mut self, diverging: EpochEnd, out: &mut Vec<Output>) {
        let mine = self.log.end_of(diverging.epoch);
        let end = if mine.epoch == diverging.epoch { mine.end.min(diverging.end) } else { mine.end };
        assert!(
            end >= self.high_watermark,
            "the leader would have committed records cut: at {end}, below the high watermark {}. The controllers \
             have lost metadata: were their disks formatted anew?",
            self.high_watermark
        );
        if end < self.log_end() {
            self.log.truncate(end);
            self.durable_end = self.durable_end.min(end);
            self.voters.truncate(end);
            self.on_voters_changed();
            let me = self.me();
            if let Some(state) = self.voter_states.get_mut(&me) {
                state.durable_end = state.durable_end.min(end);
            }
            out.push(Output::Truncate(end));
        }
    }

    /// Checks fetched batches, and counts them as part of the log when all are sound: whole, contiguous, with epochs
    /// that do not decrease. Voters in them count at once.
    fn accept(&mut self, records: &[u8]) -> bool {
        let mut log = self.log.clone();
        let mut voters = self.voters.clone();
        for batch in Batches::new(records) {
            let Ok(batch) = batch else { return false };
            let header = &batch.header;
            let epoch = header.leader_epoch;
            let fits = header.base_offset == log.log_end() && header.next_offset() > log.log_end();
            if !fits || epoch < log.last().epoch || epoch > self.state.epoch || batch.verify_crc().is_err() {
                return false;
            }
            if header.is_control() && note_voters(&mut voters, &batch).is_none() {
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

    /// Moves a follower's high watermark to the leader's, but not beyond the part of its own log that is on disk.
    pub(super) fn advance_follower_high_watermark(&mut self, out: &mut Vec<Output>) {
        let committed = self.leader_high_watermark.min(self.durable_end);
        if matches!(self.role, Role::Follower(_)) && committed > self.high_watermark {
            self.high_watermark = committed;
            out.push(Output::HighWatermark(committed));
        }
    }

    /// The leader is there: it sends a snapshot.
    pub(super) fn on_loading(&mut self) {
        let deadline = self.now.plus(self.settings.timing.fetch_timeout);
        if let Role::Follower(following) = &mut self.role {
            following.deadline = deadline;
        }
    }

    /// Whether this snapshot is still wanted: the leader may have changed while it was copied.
    #[must_use]
    pub fn is_loading(&self, snapshot: SnapshotId) -> bool {
        matches!(&self.role, Role::Follower(following) if following.loading == Some(snapshot))
    }

    pub(super) fn on_loaded(&mut self, snapshot: SnapshotId, voters: Option<VoterSet>, out: &mut Vec<Output>) {
        if !self.is_loading(snapshot) {
            return;
        }
        let floor = EpochEnd::from(snapshot);
        self.log = LogEpochs::new(floor, [], floor.end);
        self.durable_end = floor.end;
        let is_in_log = voters.is_some();
        let last = if is_in_log { Offset(floor.end.0 - 1) } else { Offset::NONE };
        self.voters = VoterHistory::new(last, voters.unwrap_or_else(|| self.settings.voters.clone()));
        self.on_voters_changed();
        self.snapshot = self.snapshot.max(Some(snapshot));
        if floor.end > self.high_watermark {
            self.high_watermark = floor.end;
            out.push(Output::HighWatermark(floor.end));
        }
        self.on_not_loaded();
        self.fetch(out);
    }

    pub(super) fn on_not_loaded(&mut self) {
        let later = self.now.plus(self.settings.timing.pause);
        if let Role::Follower(following) = &mut self.role {
            following.loading = None;
            following.fetch_at = later;
        }
    }
}

/// Takes the voters of a control batch into account; `None` when it cannot be read.
fn note_voters(voters: &mut VoterHistory, batch: &BatchView<'_>) -> Option<()> {
    let mut scratch = Vec::new();
    for record in batch.records(&mut scratch, CONTROL_BYTES_MAX).ok()? {
        let record = record.ok()?;
        let kind = record.key.and_then(ControlType::from_key);
        voters.note(record.offset, kind, record.value.unwrap_or_default()).ok()?;
    }
    Some(())
}

fn following_pause(role: &mut Role, until: Monotonic) {
    if let Role::Follower(following) = role {
        following.fetch_at = until;
    }
}
