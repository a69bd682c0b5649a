//! Each group's recent rebalance history: which members joined, left or were fenced and why, how long the rebalance
//! took, and which partitions moved.
//!
//! The history is bounded in size, kept in memory and lost when the coordinator moves. It is used only for diagnostics
//! and never affects the coordinator's behavior.

use crate::group_id::GroupId;
use coordinator_core::CurrentTime;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use types::Timestamp;

/// Maximum number of rebalances retained per group.
pub const MAX_REBALANCES: usize = 32;
/// Maximum number of events retained per rebalance. Further events are only counted.
pub const EVENTS_MAX: usize = 64;
/// Maximum length of an event's text in bytes. The limit is needed because the text includes strings supplied by
/// clients.
pub const MAX_EVENT_TEXT_BYTES: usize = 4_096;
/// Maximum number of partition moves retained per rebalance. Further moves are only counted.
pub const MAX_PARTITION_MOVES: usize = 256;
/// Maximum number of partitions per group whose owners are tracked between rebalances. For a group with more
/// partitions, the history lists no partition moves.
pub const OWNED_MAX: usize = 10_000;

/// Approximate memory limit, in bytes, for the rebalance histories of all groups in one `__consumer_offsets` partition.
/// The oldest rebalances are evicted first, whichever group they belong to.
pub const SHARD_BYTES_MAX: usize = 1 << 20;
/// Estimated memory use in bytes of a rebalance entry, an event and a partition move, not counting the text that they
/// hold.
const REBALANCE_BYTES: usize = 200;
const EVENT_BYTES: usize = 40;
const BYTES_PER_PARTITION_MOVE: usize = 72;

/// The owner of each partition.
pub type PartitionOwners = BTreeMap<(Arc<str>, i32), Arc<str>>;

/// An event that triggered a rebalance or occurred during one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RebalanceEvent {
    /// Wall-clock time of the event.
    pub timestamp: Timestamp,
    /// Human-readable description.
    pub description: String,
}

/// A change of a partition's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionMove {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The previous owner, if any.
    pub from: Option<Arc<str>>,
    /// The new owner, if any.
    pub to: Option<Arc<str>>,
}

/// An entry in a group's rebalance history. It describes either one rebalance or a membership change that needed no
/// rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebalance {
    /// Time of the first event.
    pub started_at: Timestamp,
    /// When the group became stable again, or `None` while the rebalance is in progress.
    pub ended_at: Option<Timestamp>,
    /// Duration in ms, measured by the monotonic clock.
    pub duration_ms: Option<u64>,
    /// Whether members had to rejoin or change partitions. False if this entry only records that a static member
    /// returned without causing a rebalance.
    pub is_rebalance: bool,
    /// The group's generation (classic group) or epoch (other groups) after the rebalance.
    pub generation: i32,
    /// The number of members in the group when the rebalance ended.
    pub members: usize,
    /// The events that triggered the rebalance or occurred during it.
    pub events: Vec<RebalanceEvent>,
    /// Number of events dropped beyond [`EVENTS_MAX`].
    pub events_dropped: usize,
    /// Partitions that changed owner, sorted by topic and partition.
    pub moves: Vec<PartitionMove>,
    /// Number of moves dropped beyond [`MAX_PARTITION_MOVES`].
    pub moves_dropped: usize,
    started_at_monotonic: types::MonotonicTime,
    /// A sequence number that orders the history entries of all groups in the `__consumer_offsets` partition. Entries
    /// with the lowest numbers are evicted first.
    sequence: u64,
    bytes: usize,
}

/// The rebalance history of one group.
#[derive(Debug, Default)]
struct GroupRebalanceHistory {
    rebalances: VecDeque<Rebalance>,
    owners: PartitionOwners,
}

impl GroupRebalanceHistory {
    /// Removes the oldest rebalance and returns its size in bytes.
    fn evict_oldest(&mut self, order: &mut BTreeMap<u64, GroupId>) -> usize {
        let Some(oldest) = self.rebalances.pop_front() else {
            return 0;
        };

        order.remove(&oldest.sequence);
        oldest.bytes
    }

    /// Returns the rebalance that is in progress, if any.
    fn in_progress_mut(&mut self) -> Option<&mut Rebalance> {
        self.rebalances
            .back_mut()
            .filter(|last| last.ended_at.is_none())
    }
}

impl Rebalance {
    fn start(now: CurrentTime, sequence: u64) -> Rebalance {
        Rebalance {
            started_at: now.wall,
            ended_at: None,
            duration_ms: None,
            is_rebalance: true,
            generation: -1,
            members: 0,
            events: Vec::new(),
            events_dropped: 0,
            moves: Vec::new(),
            moves_dropped: 0,
            started_at_monotonic: now.monotonic,
            sequence,
            bytes: REBALANCE_BYTES,
        }
    }

    fn add_bytes(&mut self, bytes: usize) -> usize {
        self.bytes += bytes;
        bytes
    }
}

/// The rebalance histories of all groups in one `__consumer_offsets` partition.
#[derive(Debug, Default)]
pub struct RebalanceHistories {
    groups: BTreeMap<GroupId, GroupRebalanceHistory>,
    /// Maps the sequence number of each retained rebalance to its group, so that the oldest rebalance across all groups
    /// can be found.
    groups_by_sequence: BTreeMap<u64, GroupId>,
    next_sequence: u64,
    bytes: usize,
}

impl RebalanceHistories {
    /// Records an event, starting a new rebalance entry if none is in progress.
    pub(crate) fn record_event(
        &mut self,
        group: &GroupId,
        now: CurrentTime,
        mut description: String,
    ) {
        if description.len() > MAX_EVENT_TEXT_BYTES {
            description.truncate(description.floor_char_boundary(MAX_EVENT_TEXT_BYTES));
            description.push_str("..");
            description.shrink_to_fit();
        }

        self.ensure_rebalance_in_progress(group, now);
        let history = self
            .groups
            .get_mut(group)
            .expect("the group has a rebalance in progress");

        if let Some(last) = history.rebalances.back_mut() {
            if last.events.len() < EVENTS_MAX {
                self.bytes += last.add_bytes(EVENT_BYTES + description.len());
                last.events.push(RebalanceEvent {
                    timestamp: now.wall,
                    description,
                });
            } else {
                last.events_dropped += 1;
            }
        }

        self.evict_to_limit();
    }

    /// Starts a rebalance entry unless one is in progress. It replaces the oldest one if the group's history is full.
    fn ensure_rebalance_in_progress(&mut self, group: &GroupId, now: CurrentTime) {
        let history = self.groups.entry(GroupId::clone(group)).or_default();
        if history.in_progress_mut().is_some() {
            return;
        }

        if history.rebalances.len() == MAX_REBALANCES {
            self.bytes -= history.evict_oldest(&mut self.groups_by_sequence);
        }

        history
            .rebalances
            .push_back(Rebalance::start(now, self.next_sequence));
        self.groups_by_sequence
            .insert(self.next_sequence, GroupId::clone(group));
        self.next_sequence += 1;
        self.bytes += REBALANCE_BYTES;
    }

    /// Records an event that needs no rebalance. An example is a static member that returns and fences the previous
    /// holder of its instance ID.
    pub(crate) fn record_standalone_event(
        &mut self,
        group: &GroupId,
        now: CurrentTime,
        description: String,
        generation: i32,
        members: usize,
    ) {
        self.record_event(group, now, description);

        let Some(last) = self.in_progress_mut(group) else {
            return;
        };
        let is_only_event = last.events.len() + last.events_dropped == 1;
        if is_only_event {
            last.is_rebalance = false;
            self.finish_rebalance(group, now, generation, members);
        }
    }

    /// Returns the group's rebalance that is in progress, if any.
    fn in_progress_mut(&mut self, group: &str) -> Option<&mut Rebalance> {
        self.groups.get_mut(group)?.in_progress_mut()
    }

    /// Evicts the oldest rebalances until the histories of all groups together fit within the memory limit.
    fn evict_to_limit(&mut self) {
        while self.bytes > SHARD_BYTES_MAX && self.groups_by_sequence.len() > 1 {
            let Some((_, oldest_group)) = self.groups_by_sequence.first_key_value() else {
                return;
            };
            let Some(history) = self.groups.get_mut(oldest_group) else {
                return;
            };
            self.bytes -= history.evict_oldest(&mut self.groups_by_sequence);
        }
    }

    /// Stores the new owners of a group's partitions. Each partition whose owner changed is recorded as a move in the
    /// current rebalance.
    pub(crate) fn record_assignment(&mut self, group: &GroupId, mut owners: PartitionOwners) {
        let history = self.groups.entry(GroupId::clone(group)).or_default();
        if owners.len() > OWNED_MAX {
            owners.clear();
        }

        let old_owners = std::mem::replace(&mut history.owners, owners);
        let Some(rebalance) = history.rebalances.back_mut() else {
            return;
        };
        if rebalance.ended_at.is_some() {
            return;
        }

        let mut moves = partition_moves(&old_owners, &history.owners);
        rebalance.moves_dropped += moves.len().saturating_sub(MAX_PARTITION_MOVES);
        moves.truncate(MAX_PARTITION_MOVES);

        self.bytes += rebalance.add_bytes(moves.len() * BYTES_PER_PARTITION_MOVE);
        rebalance.moves = moves;
        self.evict_to_limit();
    }

    /// Returns whether the group has a rebalance in progress.
    pub(crate) fn is_rebalancing(&self, group: &str) -> bool {
        let last = self
            .groups
            .get(group)
            .and_then(|history| history.rebalances.back());
        last.is_some_and(|last| last.ended_at.is_none())
    }

    /// Transfers the tracked partition ownership from member ID `old` to `new`, after a member's ID has changed.
    pub(crate) fn replace_member_id(&mut self, group: &GroupId, old: &str, new: &str) {
        let Some(history) = self.groups.get_mut(group) else {
            return;
        };

        let new: Arc<str> = new.into();
        for owner in history.owners.values_mut() {
            if **owner == *old {
                *owner = Arc::clone(&new);
            }
        }
    }

    /// Closes the current rebalance entry, because the group is stable or empty.
    pub(crate) fn finish_rebalance(
        &mut self,
        group: &GroupId,
        now: CurrentTime,
        generation: i32,
        members: usize,
    ) {
        let Some(rebalance) = self.in_progress_mut(group) else {
            return;
        };

        let duration = now.monotonic.since(rebalance.started_at_monotonic);
        rebalance.ended_at = Some(now.wall);
        rebalance.duration_ms = Some(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
        rebalance.generation = generation;
        rebalance.members = members;
    }

    /// Removes the history of a deleted group.
    pub(crate) fn remove_group(&mut self, group: &str) {
        let Some(mut history) = self.groups.remove(group) else {
            return;
        };
        while !history.rebalances.is_empty() {
            self.bytes -= history.evict_oldest(&mut self.groups_by_sequence);
        }
    }

    /// Returns a group's recent rebalances, oldest first.
    pub fn rebalances(&self, group: &str) -> impl Iterator<Item = &Rebalance> {
        self.groups
            .get(group)
            .into_iter()
            .flat_map(|history| &history.rebalances)
    }

    /// Returns a group's recent rebalances as JSON, in the format of
    /// [`protocol::custom_tagged_fields::REBALANCE_HISTORY_TAG`].
    #[must_use]
    pub fn rebalances_json(&self, group: &str) -> Vec<u8> {
        let rebalances: Vec<serde_json::Value> =
            self.rebalances(group).map(rebalance_json).collect();
        serde_json::Value::Array(rebalances)
            .to_string()
            .into_bytes()
    }
}

/// Returns the partitions whose owner differs between two assignments, sorted by topic and partition.
fn partition_moves(old: &PartitionOwners, new: &PartitionOwners) -> Vec<PartitionMove> {
    let partitions: BTreeSet<_> = old.keys().chain(new.keys()).collect();

    let mut moves = Vec::new();
    for key @ (topic, partition) in partitions {
        let from = old.get(key);
        let to = new.get(key);
        if from != to {
            moves.push(PartitionMove {
                topic: Arc::clone(topic),
                partition: *partition,
                from: from.cloned(),
                to: to.cloned(),
            });
        }
    }

    moves
}

fn move_json(moved: &PartitionMove) -> serde_json::Value {
    json!({
        "topic": &*moved.topic,
        "partition": moved.partition,
        "from": moved.from.as_deref(),
        "to": moved.to.as_deref(),
    })
}

fn rebalance_json(rebalance: &Rebalance) -> serde_json::Value {
    let events: Vec<_> = rebalance
        .events
        .iter()
        .map(|event| json!({"at_ms": event.timestamp.0, "description": event.description}))
        .collect();
    let moves: Vec<_> = rebalance.moves.iter().map(move_json).collect();

    json!({
        "started_ms": rebalance.started_at.0, "ended_ms": rebalance.ended_at.map(|at| at.0), "took_ms": rebalance.duration_ms,
        "is_rebalance": rebalance.is_rebalance, "generation": rebalance.generation, "members": rebalance.members,
        "events": events, "events_dropped": rebalance.events_dropped,
        "moves": moves, "moves_dropped": rebalance.moves_dropped,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::MonotonicTime;

    const NOW: CurrentTime = CurrentTime {
        monotonic: MonotonicTime(1),
        wall: Timestamp(7),
        correction: coordinator_core::ClockCorrection::NONE,
    };

    fn total_rebalance_bytes(histories: &RebalanceHistories) -> usize {
        histories
            .groups
            .values()
            .flat_map(|history| &history.rebalances)
            .map(|one| one.bytes)
            .sum()
    }

    #[test]
    fn oldest_rebalances_are_evicted_when_shard_history_exceeds_memory_limit() {
        let mut histories = RebalanceHistories::default();
        let groups: Vec<GroupId> = (0..200)
            .map(|number| GroupId::from(format!("group-{number}")))
            .collect();
        for round in 0..40 {
            for group in &groups {
                (0..EVENTS_MAX + 2)
                    .for_each(|_| histories.record_event(group, NOW, "x".repeat(200)));
                histories.finish_rebalance(group, NOW, round, 1);
                assert!(
                    histories.bytes <= SHARD_BYTES_MAX,
                    "{} bytes",
                    histories.bytes
                );
            }
        }
        assert_eq!(histories.bytes, total_rebalance_bytes(&histories));
        let newest = histories
            .rebalances("group-199")
            .last()
            .expect("the newest rebalance should be retained");
        assert_eq!(
            (
                newest.generation,
                newest.events.len(),
                newest.events_dropped
            ),
            (39, EVENTS_MAX, 2)
        );
        assert_eq!(
            histories.rebalances("group-0").count(),
            0,
            "the oldest rebalance should be evicted first"
        );
        groups
            .iter()
            .for_each(|group| histories.remove_group(group));
        assert_eq!(
            (histories.bytes, histories.groups_by_sequence.len()),
            (0, 0)
        );
    }

    /// Event text must be truncated because it includes the client's join reason, which can be a hundred megabytes
    /// long.
    #[test]
    fn long_event_text_is_truncated() {
        let mut histories = RebalanceHistories::default();
        let group = GroupId::from("g");
        (0..EVENTS_MAX).for_each(|_| histories.record_event(&group, NOW, "\u{e9}".repeat(1 << 20)));
        assert!(
            histories.bytes <= SHARD_BYTES_MAX,
            "{} bytes",
            histories.bytes
        );
        let event = &histories
            .rebalances("g")
            .last()
            .expect("the rebalance should be retained")
            .events[0];
        assert!(
            event.description.ends_with("\u{e9}..")
                && event.description.len() <= MAX_EVENT_TEXT_BYTES + 2,
            "{}",
            event.description.len()
        );
    }

    #[test]
    fn group_retains_its_most_recent_rebalances() {
        let mut histories = RebalanceHistories::default();
        let group = GroupId::from("g");
        for generation in 0..100 {
            histories.record_event(&group, NOW, "joins".to_owned());
            let owners = (0..1000)
                .map(|partition| (("t".into(), partition), format!("m{generation}").into()));
            histories.record_assignment(&group, owners.collect());
            histories.finish_rebalance(&group, NOW, generation, 1);
        }
        assert_eq!(histories.rebalances("g").count(), MAX_REBALANCES);
        assert_eq!(
            histories
                .rebalances("g")
                .next()
                .map(|oldest| oldest.generation),
            Some(68)
        );
        let last = histories.rebalances("g").last().expect("kept");
        assert_eq!(
            (last.moves.len(), last.moves_dropped),
            (MAX_PARTITION_MOVES, 1000 - MAX_PARTITION_MOVES)
        );
        assert_eq!(histories.bytes, total_rebalance_bytes(&histories));
    }
}
