//! One mirrored partition, for as long as this node leads it in one leader epoch.
//!
//! Transitions:
//!
//! - `Unassigned` to `Assigned`: routing has found the source's leader.
//! - `Assigned` to `Unassigned`: an error, a new leader at the source, or a pause.
//! - Any phase to `AwaitingEpoch`: the log was truncated, or the source's epochs have come too close to the local one.
//!   The new epoch replaces this value, and makes followers and consumers check for truncation (KIP-320).

use crate::cluster::MirrorError;
use config::MirrorConfig;
use metadata::MirrorLink;
use mirror_coordinator::TransactionTracker;
use partition::partition::{MirroredLog, Partition};
use protocol::messages::sync_mirror_replicas_request::MirrorReplicaDirective;
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::mirror::{MirrorPartitionState, MirrorState};
use record::{BatchError, BatchHeader, Batches};
use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, LeaderEpoch, Offset, Timestamp, Uuid};

/// What the operator can do about a partition that cannot continue.
pub(super) const COPY_AGAIN_ADVICE: &str = "Save the records that you need first, because this may be their only \
    copy. Deleting the topic on this cluster then destroys them, and mirrors it again";

const INITIAL_BACKOFF: Duration = Duration::from_millis(25);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// The time between two attempts of a failed partition, in case the cause was removed at the source.
const FAILURE_BACKOFF: Duration = Duration::from_secs(30);
/// The position of the leader epoch in a batch. The CRC does not cover it.
const LEADER_EPOCH_FIELD: Range<usize> = 12..16;
/// The highest leader epoch that is accepted from a source, so that the local epochs fit above it.
const MAX_EPOCH: LeaderEpoch = LeaderEpoch(1 << 30);
/// The highest offset that is accepted from a source, so that offset arithmetic cannot overflow.
pub(super) const MAX_OFFSET: i64 = 1 << 62;

/// The partitions of one mirror that this node leads, by topic ID and index.
pub(super) type Leaders = Rc<RefCell<BTreeMap<(Uuid, i32), Rc<MirrorLeader>>>>;

/// Records that were lost or skipped.
#[derive(Clone)]
pub(super) struct Incident {
    pub(super) description: String,
    /// The first offset that was removed, or [`Offset::NONE`] if none was.
    pub(super) truncation_offset: Offset,
}

impl Incident {
    const NONE: Incident = Incident {
        description: String::new(),
        truncation_offset: Offset::NONE,
    };
}

/// The reason why a partition is not making progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Problem {
    /// The problem is expected to end by itself.
    Temporary(String),
    /// Continuing would damage the local log.
    Failure(String),
}

impl<E: Into<MirrorError>> From<E> for Problem {
    fn from(error: E) -> Self {
        Problem::Temporary(error.into().to_string())
    }
}

/// The leader of a partition at the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SourceLeader {
    pub(super) address: String,
    pub(super) epoch: LeaderEpoch,
    pub(super) topic_id: Uuid,
}

enum Phase {
    Unassigned {
        retry_at: Instant,
    },
    Assigned(Rc<SourceLeader>),
    /// The value is the source epoch that the new leader epoch must make room for, or -1 after a truncation.
    AwaitingEpoch(LeaderEpoch),
}

pub(super) struct MirrorLeader {
    pub(super) partition: Arc<Partition>,
    pub(super) epoch: LeaderEpoch,
    pub(super) link: MirrorLink,
    pub(super) state: RefCell<LeaderState>,
}

pub(super) struct LeaderState {
    /// The mirror's state for this partition's topic.
    mirror_state: MirrorState,
    phase: Phase,
    backoff: Duration,
    pub(super) problem: Option<Problem>,
    last_incident: Incident,
    /// Whether alignment has found the log to be a prefix of the source's.
    pub(super) is_verified: bool,
    /// Whether the cutover has ended all transactions.
    pub(super) is_cut_over: bool,
    /// The leader epoch of the last batch.
    pub(super) last_epoch: LeaderEpoch,
    source_end: i64,
    last_timestamp: i64,
    /// When this leader last appended records, by its own clock, or -1.
    last_append_time: i64,
    /// The coordinator's last report of when the partition was caught up. Until it has been, that is when it joined the
    /// mirror, or -1 in a failback.
    caught_up_time: Option<i64>,
    /// The last time at which records were appended to an empty log.
    copy_start_time: i64,
    /// The source's high watermark when it last returned compacted records. The records that replaced them may be
    /// anywhere below it, so no recovery point can be. A new leader assumes that of its first response.
    compacted_source_end: Option<i64>,
    transactions: TransactionTracker,
    pub(super) set_aside: Option<SetAsideRecords>,
}

impl LeaderState {
    /// Returns when the partition last had all of the source's records. See the field for one that never had.
    pub(super) fn caught_up_time(&self) -> Result<i64, Problem> {
        Ok(self
            .caught_up_time
            .ok_or("waiting for the mirror coordinator")?)
    }

    /// Returns the state that the coordinator shows for the partition, and the reason for it.
    fn partition_state(&self, log: &MirroredLog) -> (MirrorPartitionState, &str) {
        if self.is_cut_over {
            return if log.is_fully_replicated {
                (MirrorPartitionState::Stopped, "")
            } else {
                (
                    MirrorPartitionState::Waiting,
                    "waiting for enough replicas to be in sync",
                )
            };
        }
        if self.mirror_state == MirrorState::FailingOver {
            return (MirrorPartitionState::Paused, "");
        }

        // A pause hides a temporary problem, but not a failure.
        match &self.problem {
            Some(Problem::Failure(reason)) => (MirrorPartitionState::Failed, reason),
            _ if self.mirror_state == MirrorState::Paused => (MirrorPartitionState::Paused, ""),
            Some(Problem::Temporary(reason)) => (MirrorPartitionState::Waiting, reason),
            None => (MirrorPartitionState::Mirroring, ""),
        }
    }

    fn has_failed(&self) -> bool {
        matches!(self.problem, Some(Problem::Failure(_)))
    }
}

/// A task's permission to align or fetch a partition. Check [`Assignment::is_current`] after each `await`.
pub(super) struct Assignment {
    pub(super) leader: Rc<MirrorLeader>,
    pub(super) source: Rc<SourceLeader>,
}

impl Assignment {
    pub(super) fn is_current(&self) -> bool {
        self.leader
            .source()
            .is_some_and(|current| Rc::ptr_eq(&current, &self.source))
    }

    /// Sends the partition back to routing, unless it has been assigned again.
    pub(super) fn retry(&self, problem: Problem) {
        if self.is_current() {
            self.leader.retry(problem);
        }
    }
}

impl MirrorLeader {
    /// Creates the state for a new leader epoch, and ends the assignment of the `previous` one.
    pub(super) fn new(
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        link: MirrorLink,
        previous: Option<&MirrorLeader>,
    ) -> Self {
        let mut last_incident = Incident::NONE;
        if let Some(previous) = previous {
            previous.unassign();
            last_incident = previous.state.borrow().last_incident.clone();
        }

        let (config, _) = partition.configs();
        let may_be_compacted = config.is_compacted || link.has_unknown_configs;
        let state = LeaderState {
            mirror_state: MirrorState::Paused,
            phase: Phase::Unassigned {
                retry_at: Instant::now(),
            },
            backoff: INITIAL_BACKOFF,
            problem: Some("connecting to the source".into()),
            last_incident,
            is_verified: false,
            is_cut_over: false,
            last_epoch: LeaderEpoch(0),
            source_end: -1,
            last_timestamp: -1,
            last_append_time: -1,
            caught_up_time: None,
            copy_start_time: 0,
            compacted_source_end: if may_be_compacted { None } else { Some(0) },
            transactions: TransactionTracker::new(
                partition.log_end().0,
                partition.open_transactions(),
            ),
            set_aside: None,
        };

        Self {
            partition,
            epoch,
            link,
            state: RefCell::new(state),
        }
    }

    /// Returns whether this is the state for that log in that leader epoch.
    pub(super) fn is_for(&self, partition: &Arc<Partition>, epoch: LeaderEpoch) -> bool {
        self.epoch == epoch && Arc::ptr_eq(&self.partition, partition)
    }

    pub(super) fn mirror_state(&self) -> MirrorState {
        self.state.borrow().mirror_state
    }

    /// Sets the mirror's state for this partition's topic, and stops fetching if that state requires it.
    pub(super) fn set_mirror_state(&self, state: MirrorState) {
        let previous = std::mem::replace(&mut self.state.borrow_mut().mirror_state, state);

        if previous.is_fetching() && !state.is_fetching() {
            self.unassign();
        }
    }

    pub(super) fn needs_routing(&self, now: Instant) -> bool {
        if self.link.is_reserved || !self.mirror_state().is_fetching() {
            return false;
        }

        matches!(self.state.borrow().phase, Phase::Unassigned { retry_at } if retry_at <= now)
    }

    pub(super) fn source(&self) -> Option<Rc<SourceLeader>> {
        if let Phase::Assigned(source) = &self.state.borrow().phase {
            Some(Rc::clone(source))
        } else {
            None
        }
    }

    pub(super) fn awaited_epoch(&self) -> Option<LeaderEpoch> {
        if let Phase::AwaitingEpoch(epoch) = self.state.borrow().phase {
            Some(epoch)
        } else {
            None
        }
    }

    pub(super) fn assign(self: &Rc<Self>, source: SourceLeader) -> Assignment {
        let source = Rc::new(source);
        self.state.borrow_mut().phase = Phase::Assigned(Rc::clone(&source));
        Assignment {
            leader: Rc::clone(self),
            source,
        }
    }

    pub(super) fn unassign(&self) {
        if self.awaited_epoch().is_some() {
            return;
        }

        let mut state = self.state.borrow_mut();
        state.phase = Phase::Unassigned {
            retry_at: Instant::now(),
        };
        if state.problem.is_none() {
            state.problem = Some("connecting to the source".into());
        }
    }

    /// Records that the log was truncated.
    pub(super) fn on_truncated(&self, incident: Option<Incident>) {
        if let Some(incident) = incident {
            self.report_incident(incident);
        }
        self.await_epoch(LeaderEpoch::NONE);
    }

    pub(super) fn report_incident(&self, incident: Incident) {
        tracing::warn!(partition = %self.partition.tp, "mirror {}", incident.description);
        self.state.borrow_mut().last_incident = incident;
    }

    pub(super) fn was_truncated(&self) -> bool {
        self.awaited_epoch() == Some(LeaderEpoch::NONE)
    }

    fn await_epoch(&self, source_epoch: LeaderEpoch) {
        let mut state = self.state.borrow_mut();
        state.phase = Phase::AwaitingEpoch(source_epoch);
        state.is_verified = false;
        state.problem = Some("waiting for a new leader epoch".into());
    }

    /// Routes the partition again after a backoff. A failure stays visible until a fetch succeeds.
    pub(super) fn retry(&self, problem: Problem) {
        let mut state = self.state.borrow_mut();
        let is_failure = matches!(problem, Problem::Failure(_));

        let backoff = if is_failure {
            FAILURE_BACKOFF
        } else {
            state.backoff
        };
        state.phase = Phase::Unassigned {
            retry_at: Instant::now() + backoff,
        };
        state.backoff = MAX_BACKOFF.min(state.backoff * 2);
        if is_failure {
            state.is_verified = false;
        }

        if state.problem.as_ref() != Some(&problem) {
            self.log_problem(&problem);
        }
        if is_failure || !state.has_failed() {
            state.problem = Some(problem);
        }
    }

    fn log_problem(&self, problem: &Problem) {
        let partition = &self.partition.tp;
        match problem {
            Problem::Failure(reason) => {
                tracing::error!(%partition, reason, "stopped mirroring a partition")
            }
            Problem::Temporary(reason) => {
                tracing::debug!(%partition, reason, "mirror fetch failed; retrying")
            }
        }
    }

    /// Deletes the records below the source's log start offset, unless the topic has a standby retention.
    pub(super) fn follow_log_start(&self, config: &MirrorConfig, source_start: Offset) {
        let has_own_retention = config
            .standby_retention_ms(&self.partition.tp.topic)
            .is_some();

        if self.state.borrow().is_verified && !has_own_retention {
            self.partition
                .follow_source_log_start(self.epoch, source_start);
        }
    }

    /// Applies the coordinator's directive, and returns the status unless the partition cannot be served.
    pub(super) fn sync(
        &self,
        directive: &MirrorReplicaDirective,
    ) -> Option<MirrorLeaderStatus<'static>> {
        let log = self.partition.mirrored_log(self.epoch).ok()?;

        let mut state = self.state.borrow_mut();
        state.caught_up_time = Some(directive.caught_up_time);
        state
            .transactions
            .forget_before(directive.transactions_from);

        // No recovery point can lie below the records that compaction at the source may have replaced.
        let compacted_end = state.compacted_source_end.unwrap_or(i64::MAX);
        let transactions_from = state.transactions.start().max(compacted_end);

        let (partition_state, reason) = state.partition_state(&log);
        Some(MirrorLeaderStatus {
            topic_id: directive.topic_id,
            partition_index: directive.partition_index,
            leader_epoch: self.epoch.0,
            state: partition_state.name().into(),
            reason: reason.to_owned().into(),
            last_incident: state.last_incident.description.clone().into(),
            truncation_offset: state.last_incident.truncation_offset.0,
            is_verified: state.is_verified,
            log_start_offset: log.log_start.0,
            log_end_offset: log.log_end.0,
            mirrored_end_offset: log.mirrored_end.0,
            source_end_offset: state.source_end,
            last_timestamp: state.last_timestamp,
            last_append_time: state.last_append_time,
            has_transactions: log.has_transactions,
            transactions_from,
            transactions: state.transactions.fragments().cloned().collect(),
            ..MirrorLeaderStatus::default()
        })
    }

    /// Appends the batches that the source returned for `fetch_offset`, and returns the new log end offset.
    pub(super) fn append(
        &self,
        fetch_offset: Offset,
        bytes: &[u8],
        source_end: i64,
        now: Timestamp,
    ) -> Result<Offset, Problem> {
        let epochs = self.state.borrow().last_epoch..=self.max_batch_epoch();
        let checked = check_batches(bytes, fetch_offset..Offset(source_end), epochs)?;
        // The local epoch must stay `CLUSTER_GAP` above those of the batches (RFC 0004). They are fetched again once
        // the controller has raised it.
        if !self.epoch.is_past_cluster_gap(checked.last_epoch) {
            self.await_epoch(checked.last_epoch);
            return Ok(fetch_offset);
        }

        let mut state = self.state.borrow_mut();
        state.source_end = source_end;
        // The records that replaced the compacted ones may be anywhere below the source's high watermark. A new leader
        // does not know what its predecessor has seen, so it assumes that of its first response.
        if checked.has_gap || state.compacted_source_end.is_none() {
            state.compacted_source_end = Some(source_end);
        }

        let log_end = if checked.bytes.is_empty() {
            fetch_offset
        } else {
            self.append_checked(&mut state, fetch_offset, &checked, now)?
        };

        // An empty response for a partition that is behind only means that other partitions filled it, so it does not
        // show that a failure has ended.
        let has_progressed = log_end > fetch_offset || log_end.0 >= source_end;
        if has_progressed || !state.has_failed() {
            state.problem = None;
            state.backoff = INITIAL_BACKOFF;
        }
        Ok(log_end)
    }

    /// Returns the highest leader epoch that a fetched batch can have: the source's current one, if that is usable.
    fn max_batch_epoch(&self) -> LeaderEpoch {
        match self.source() {
            Some(source) if (1..MAX_EPOCH.0).contains(&source.epoch.0) => source.epoch,
            _ => MAX_EPOCH,
        }
    }

    /// Appends batches to the log, and returns the new log end offset.
    fn append_checked(
        &self,
        state: &mut LeaderState,
        fetch_offset: Offset,
        checked: &CheckedBatches<'_>,
        now: Timestamp,
    ) -> Result<Offset, Problem> {
        if self.partition.is_empty() {
            state.copy_start_time = now.0;
        }
        if checked.has_gap {
            self.check_no_missed_tombstones(state, now)?;
        }

        let appended = self
            .partition
            .append_mirrored(self.epoch, &checked.bytes, now);
        let log_end = self.partition.log_end();
        state.last_append_time = now.0;

        // Even a failed append may have written its first batches.
        if log_end > fetch_offset {
            self.on_appended(state, &checked.bytes, log_end);
        }

        match appended {
            Ok(_) => Ok(log_end),
            Err(error) if error.code == ErrorCode::CorruptMessage => {
                Err(Problem::Failure(error.message.into_owned()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Updates the metrics and the state for the batches in `bytes` that start below `log_end`.
    fn on_appended(&self, state: &mut LeaderState, bytes: &[u8], log_end: Offset) {
        let traffic = &self.partition.topic_traffic_stats;

        for batch in Batches::new(bytes).map_while(Result::ok) {
            if batch.header.base_offset >= log_end {
                break;
            }

            traffic.produced_batches.add(1);
            traffic.produced_bytes.add(batch.header.size as u64);
            traffic
                .produced_records
                .add(batch.header.record_count.unsigned_abs().into());

            state.transactions.on_batch(&batch);
            state.last_epoch = batch.header.leader_epoch;
            state.last_timestamp = batch.header.max_timestamp.0;
        }
    }

    /// Fails if compaction at the source may have removed a tombstone or transaction marker for records in this log.
    fn check_no_missed_tombstones(
        &self,
        state: &LeaderState,
        now: Timestamp,
    ) -> Result<(), Problem> {
        let (config, _) = self.partition.configs();
        if !config.is_compacted {
            return Ok(());
        }

        let mut caught_up_time = state.caught_up_time()?;
        let has_only_earlier_records =
            caught_up_time < 0 && self.link.is_failback && state.copy_start_time == 0;
        if has_only_earlier_records {
            // The records predate the mirror, so only their timestamps say since when tombstones can be missing.
            caught_up_time = self.last_batch_timestamp()?;
        }

        if caught_up_time < 0 && state.copy_start_time == 0 {
            return Err("waiting for a mirror coordinator that knows when the copy started".into());
        }

        // A tombstone that was removed before the copy started has taken the earlier records of its key with it.
        let behind_since = caught_up_time.max(state.copy_start_time);
        if now.0.saturating_sub(behind_since) <= config.delete_retention_ms {
            return Ok(());
        }

        Err(Problem::Failure(format!(
            "the mirror has been behind for longer than delete.retention.ms ({} ms), and the source has compacted the \
             missing records, so deleted keys could remain here. {COPY_AGAIN_ADVICE}. Raise that config at the source \
             if a full copy takes longer",
            config.delete_retention_ms
        )))
    }

    /// Returns the highest timestamp in the log's last batch, or 0 if it has none.
    fn last_batch_timestamp(&self) -> Result<i64, Problem> {
        let last_batch = self
            .partition
            .read_internal(self.partition.log_end().plus(-1), 1)?;

        Ok(BatchHeader::parse(&last_batch).map_or(0, |header| header.max_timestamp.0.max(0)))
    }
}

/// The complete batches of a fetch response.
struct CheckedBatches<'a> {
    bytes: Cow<'a, [u8]>,
    last_epoch: LeaderEpoch,
    /// Whether compaction has removed any record.
    has_gap: bool,
}

/// Parses fetched batches, and checks the fields that their CRC does not cover. `offsets` goes from the fetch offset to
/// the source's high watermark, and `epochs` from the last batch's leader epoch to the source's current one.
///
/// A batch with a lower epoch, which Apache Kafka never writes, gets that of its predecessor, because local replication
/// depends on the epochs.
fn check_batches(
    bytes: &[u8],
    offsets: Range<Offset>,
    epochs: RangeInclusive<LeaderEpoch>,
) -> Result<CheckedBatches<'_>, Problem> {
    let mut run = BatchRun {
        positions: 0..0,
        next_offset: offsets.start,
        last_epoch: *epochs.start(),
        has_gap: false,
        replaced_epochs: Vec::new(),
    };

    for batch in Batches::new(bytes) {
        let is_first = run.positions.is_empty();
        let header = match batch.map(|batch| batch.header) {
            Ok(header) if is_in_range(&header) && header.leader_epoch <= *epochs.end() => header,
            Err(BatchError::Truncated { .. }) => break,
            // Keep the valid batches. The next fetch starts at the invalid one, and reports it.
            _ if !is_first => break,
            invalid => return Err(invalid_batch(run.next_offset, invalid.err())),
        };

        // Some Kafka-compatible brokers return batches from before the fetch offset, which consumers skip.
        if is_first && header.last_offset() < offsets.start {
            run.skip(&header);
        } else if run.can_continue_with(&header, offsets.end) {
            run.push(&header);
        } else {
            return Err(invalid_batch(offsets.start, None));
        }
    }

    Ok(CheckedBatches {
        bytes: replace_epochs(&bytes[run.positions], &run.replaced_epochs),
        last_epoch: run.last_epoch,
        has_gap: run.has_gap,
    })
}

/// The consecutive batches of a fetch response that have been accepted so far.
struct BatchRun {
    /// The positions of the batches in the response. They start after any skipped batches.
    positions: Range<usize>,
    /// The offset after the last batch, or the fetch offset if there is none.
    next_offset: Offset,
    last_epoch: LeaderEpoch,
    /// Whether compaction has removed any record.
    has_gap: bool,
    /// The batches whose leader epoch is too low, each with its position within the run and the epoch that it gets.
    replaced_epochs: Vec<(usize, LeaderEpoch)>,
}

impl BatchRun {
    /// Moves the start of an empty run past a batch.
    fn skip(&mut self, header: &BatchHeader) {
        self.positions.end += header.size;
        self.positions.start = self.positions.end;
    }

    /// Returns whether a batch's base offset is plausible after the run, given the source's high watermark.
    fn can_continue_with(&self, header: &BatchHeader, source_end: Offset) -> bool {
        let is_first = self.positions.is_empty();
        if header.base_offset <= self.next_offset {
            // Only the first batch may start earlier, because the fetch offset can be inside it.
            return is_first || header.base_offset == self.next_offset;
        }

        // Compaction leaves gaps, but so does a corrupt base offset.
        let follows_skipped_batch = is_first && self.positions.start > 0;
        header.base_offset < source_end && !follows_skipped_batch
    }

    fn push(&mut self, header: &BatchHeader) {
        if header.leader_epoch < self.last_epoch {
            self.replaced_epochs
                .push((self.positions.len(), self.last_epoch));
        }

        self.last_epoch = self.last_epoch.max(header.leader_epoch);
        self.has_gap |= lacks_records(header, self.next_offset);
        self.next_offset = header.next_offset();
        self.positions.end += header.size;
    }
}

/// Returns `bytes` with a new leader epoch in the batch at each given position. Copies them only if there is one.
fn replace_epochs<'a>(bytes: &'a [u8], replacements: &[(usize, LeaderEpoch)]) -> Cow<'a, [u8]> {
    let mut bytes = Cow::Borrowed(bytes);
    for &(position, epoch) in replacements {
        bytes.to_mut()[position..][LEADER_EPOCH_FIELD].copy_from_slice(&epoch.0.to_be_bytes());
    }
    bytes
}

/// Returns whether any record is missing from `expected_offset` to the end of the batch, as after compaction.
pub(super) fn lacks_records(header: &BatchHeader, expected_offset: Offset) -> bool {
    let starts_late = header.base_offset > expected_offset;
    let has_inner_gap = header.record_count <= header.last_offset_delta;
    starts_late || has_inner_gap
}

pub(super) fn is_in_range(header: &BatchHeader) -> bool {
    (0..MAX_OFFSET).contains(&header.base_offset.0) && header.last_offset_delta >= 0
}

fn invalid_batch(offset: Offset, error: Option<BatchError>) -> Problem {
    Problem::Failure(match error {
        Some(BatchError::UnsupportedMagic(magic @ 0..2)) => format!(
            "the source stores offset {offset} in message format v{magic}, from before Kafka 0.11. Mirroring continues \
             once the source has deleted those records"
        ),
        Some(error) => format!("the source sent an invalid batch at offset {offset}: {error}"),
        None => format!(
            "the source sent a batch with an impossible offset or leader epoch after offset {offset}"
        ),
    })
}

/// A copy of records whose truncation has not succeeded yet.
pub(super) struct SetAsideRecords {
    pub(super) offsets: Range<Offset>,
    pub(super) dir: PathBuf,
}

#[cfg(test)]
mod tests {
    use super::{Problem, check_batches};
    use record::{BatchBuilder, BatchOptions, Batches, NewRecord};
    use std::borrow::Cow;
    use types::{LeaderEpoch, Offset};

    fn batches(offsets_and_epochs: &[(i64, i32)]) -> Vec<u8> {
        let batch = |(offset, epoch): &(i64, i32)| {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.append(&NewRecord::default());
            let bytes = builder.build();
            [
                &offset.to_be_bytes(),
                &bytes[8..12],
                &epoch.to_be_bytes(),
                &bytes[16..],
            ]
            .concat()
        };
        offsets_and_epochs.iter().flat_map(batch).collect()
    }

    #[test]
    fn earlier_and_partial_batches_are_dropped_without_copying() {
        let bytes = batches(&[(4, 1), (5, 1), (6, 3), (9, 3)]);
        let checked = check_batches(
            &bytes[..bytes.len() - 1],
            Offset(5)..Offset(10),
            LeaderEpoch(1)..=LeaderEpoch(3),
        )
        .unwrap();
        assert!(matches!(checked.bytes, Cow::Borrowed(kept) if kept == batches(&[(5, 1), (6, 3)])));
        assert_eq!(
            (checked.last_epoch, checked.has_gap),
            (LeaderEpoch(3), false)
        );
        assert!(
            check_batches(
                &bytes,
                Offset(5)..Offset(10),
                LeaderEpoch(1)..=LeaderEpoch(3)
            )
            .unwrap()
            .has_gap
        );
    }

    #[test]
    fn missing_epochs_are_replaced() {
        let bytes = batches(&[(0, -1), (1, 2), (2, -1)]);
        let checked = check_batches(
            &bytes,
            Offset(0)..Offset(10),
            LeaderEpoch(0)..=LeaderEpoch(3),
        )
        .unwrap();
        assert_eq!(checked.bytes, batches(&[(0, 0), (1, 2), (2, 2)]));
        Batches::new(&checked.bytes).for_each(|batch| batch.unwrap().verify_crc().unwrap());
    }

    #[test]
    fn old_formats_and_impossible_offsets_stop_the_partition() {
        let mut old = batches(&[(0, 0)]);
        old[16] = 1;
        let corrupt: [&[_]; 4] = [
            &[(i64::MAX, 0)],
            &[(0, 0), (65, 0)],
            &[(0, 0), (5, 0), (2, 0)],
            &[(0, 4)],
        ];
        for (bytes, expected) in corrupt
            .map(|one| (batches(one), "impossible"))
            .into_iter()
            .chain([(old, "message format v1")])
        {
            let problem = check_batches(
                &bytes,
                Offset(0)..Offset(10),
                LeaderEpoch(0)..=LeaderEpoch(3),
            )
            .err();
            assert!(
                matches!(&problem, Some(Problem::Failure(reason)) if reason.contains(expected)),
                "{problem:?}"
            );
        }
    }
}
