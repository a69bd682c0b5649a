//! Each group's recent rebalance history: which members joined, left or were fenced and why, how long the rebalance
//! took, and which partitions moved.
//!
//! The history is bounded, kept in memory and lost when the coordinator moves. It is only diagnostic and never affects
//! decisions.

use crate::group_id::GroupId;
use coordinator_core::Now;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::Timestamp;

/// Maximum number of rebalances retained per group.
pub const REBALANCES_MAX: usize = 32;
/// Maximum number of events retained per rebalance. Further events are only counted.
pub const EVENTS_MAX: usize = 64;
/// Maximum length of an event's text in bytes. The text includes client-supplied strings.
pub const TEXT_MAX: usize = 4_096;
/// Maximum number of partition moves retained per rebalance. Further moves are only counted.
pub const MOVES_MAX: usize = 256;
/// Maximum number of partitions per group whose owners are tracked between rebalances. Larger groups report no moves.
pub const OWNED_MAX: usize = 10_000;

/// Approximate memory limit for a shard's history, in bytes. The oldest rebalances across all groups are evicted first.
pub const SHARD_BYTES_MAX: usize = 1 << 20;
/// Estimated sizes of a rebalance, an event and a move, excluding their text.
const REBALANCE_BYTES: usize = 200;
const EVENT_BYTES: usize = 40;
const MOVE_BYTES: usize = 72;

/// The owner of each partition.
pub type Owners = BTreeMap<(Arc<str>, i32), Arc<str>>;

/// An event that triggered a rebalance or occurred during one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Wall-clock time of the event.
    pub at: Timestamp,
    /// Human-readable description.
    pub what: String,
}

/// A change of a partition's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The previous owner, if any.
    pub from: Option<Arc<str>>,
    /// The new owner, if any.
    pub to: Option<Arc<str>>,
}

/// A history entry: one rebalance, or a change that did not need one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebalance {
    /// Time of the first event.
    pub began: Timestamp,
    /// When the group became stable again, or `None` while the rebalance is in progress.
    pub ended: Option<Timestamp>,
    /// Duration in ms, measured by the monotonic clock.
    pub took_ms: Option<u64>,
    /// Whether members had to rejoin or change partitions. False for a returning static member.
    pub is_rebalance: bool,
    /// The resulting generation or epoch.
    pub generation: i32,
    /// The number of members at the end.
    pub members: usize,
    /// The events that triggered the rebalance or occurred during it.
    pub events: Vec<Event>,
    /// Number of events dropped beyond [`EVENTS_MAX`].
    pub events_dropped: usize,
    /// Partitions that changed owner, sorted by topic and partition.
    pub moves: Vec<Move>,
    /// Number of moves dropped beyond [`MOVES_MAX`].
    pub moves_dropped: usize,
    began_mono: types::Monotonic,
    /// Sequence number across all groups of the shard.
    number: u64,
    bytes: usize,
}

/// The rebalance history of one group.
#[derive(Debug, Default)]
struct History {
    rebalances: VecDeque<Rebalance>,
    owners: Owners,
}

impl History {
    /// Removes the oldest rebalance and returns its size in bytes.
    fn pop_front(&mut self, order: &mut BTreeMap<u64, GroupId>) -> usize {
        self.rebalances.pop_front().map_or(0, |oldest| {
            order.remove(&oldest.number);
            oldest.bytes
        })
    }
}

impl Rebalance {
    fn begun(now: Now, number: u64) -> Rebalance {
        Rebalance {
            began: now.wall,
            ended: None,
            took_ms: None,
            is_rebalance: true,
            generation: -1,
            members: 0,
            events: Vec::new(),
            events_dropped: 0,
            moves: Vec::new(),
            moves_dropped: 0,
            began_mono: now.mono,
            number,
            bytes: REBALANCE_BYTES,
        }
    }

    fn charge(&mut self, bytes: usize) -> usize {
        self.bytes += bytes;
        bytes
    }
}

/// The rebalance histories of all groups of a shard.
#[derive(Debug, Default)]
pub struct RebalanceHistories {
    groups: BTreeMap<GroupId, History>,
    /// The group of each retained rebalance by sequence number, oldest first.
    order: BTreeMap<u64, GroupId>,
    next_number: u64,
    bytes: usize,
}

impl RebalanceHistories {
    /// Records an event, starting a new rebalance entry if none is in progress.
    pub(crate) fn event(&mut self, group: &GroupId, now: Now, mut what: String) {
        if what.len() > TEXT_MAX {
            what.truncate(what.floor_char_boundary(TEXT_MAX));
            what.push_str("..");
            what.shrink_to_fit();
        }
        let history = self.groups.entry(GroupId::clone(group)).or_default();
        if history.rebalances.back().is_none_or(|last| last.ended.is_some()) {
            if history.rebalances.len() == REBALANCES_MAX {
                self.bytes -= history.pop_front(&mut self.order);
            }
            history.rebalances.push_back(Rebalance::begun(now, self.next_number));
            self.order.insert(self.next_number, GroupId::clone(group));
            self.next_number += 1;
            self.bytes += REBALANCE_BYTES;
        }
        if let Some(last) = history.rebalances.back_mut() {
            if last.events.len() < EVENTS_MAX {
                self.bytes += last.charge(EVENT_BYTES + what.len());
                last.events.push(Event { at: now.wall, what });
            } else {
                last.events_dropped += 1;
            }
        }
        self.shrink();
    }

    /// Records an event that needs no rebalance, such as a static member returning and fencing the previous holder of
    /// its instance ID.
    pub(crate) fn note(&mut self, group: &GroupId, now: Now, what: String, generation: i32, members: usize) {
        self.event(group, now, what);
        let last = self.groups.get_mut(group).and_then(|history| history.rebalances.back_mut());
        if let Some(last) = last.filter(|last| last.events.len() + last.events_dropped == 1) {
            last.is_rebalance = false;
            self.ended(group, now, generation, members);
        }
    }

    /// Evicts the oldest rebalances until the shard is within its memory limit.
    fn shrink(&mut self) {
        while self.bytes > SHARD_BYTES_MAX && self.order.len() > 1 {
            let Some(group) = self.order.first_entry().map(|oldest| GroupId::clone(oldest.get())) else { return };
            let Some(history) = self.groups.get_mut(&group) else { return };
            self.bytes -= history.pop_front(&mut self.order);
        }
    }

    /// Stores the new owners of a group's partitions, and records the differences as moves of the current rebalance.
    pub(crate) fn assigned(&mut self, group: &GroupId, mut owners: Owners) {
        let history = self.groups.entry(GroupId::clone(group)).or_default();
        if owners.len() > OWNED_MAX {
            owners.clear();
        }
        let before = std::mem::replace(&mut history.owners, owners);
        let Some(running) = history.rebalances.back_mut().filter(|last| last.ended.is_none()) else { return };
        let places = before.keys().chain(history.owners.keys().filter(|place| !before.contains_key(*place)));
        let mut moves: Vec<Move> = places
            .map(|place| Move {
                topic: Arc::clone(&place.0),
                partition: place.1,
                from: before.get(place).cloned(),
                to: history.owners.get(place).cloned(),
            })
            .filter(|one| one.from != one.to)
            .collect();
        moves.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        running.moves_dropped += moves.len().saturating_sub(MOVES_MAX);
        moves.truncate(MOVES_MAX);
        self.bytes += running.charge(moves.len() * MOVE_BYTES);
        running.moves = moves;
        self.shrink();
    }

    /// Returns whether the group has a rebalance in progress.
    pub(crate) fn is_running(&self, group: &str) -> bool {
        let last = self.groups.get(group).and_then(|history| history.rebalances.back());
        last.is_some_and(|last| last.ended.is_none())
    }

    /// Updates the tracked owners after a member's ID changed.
    pub(crate) fn renamed(&mut self, group: &GroupId, old: &str, new: &str) {
        let Some(history) = self.groups.get_mut(group) else { return };
        let new: Arc<str> = new.into();
        history.owners.values_mut().filter(|owner| ***owner == *old).for_each(|owner| *owner = Arc::clone(&new));
    }

    /// Closes the current rebalance entry, because the group is stable or empty.
    pub(crate) fn ended(&mut self, group: &GroupId, now: Now, generation: i32, members: usize) {
        let last = self.groups.get_mut(group).and_then(|history| history.rebalances.back_mut());
        if let Some(last) = last.filter(|last| last.ended.is_none()) {
            last.ended = Some(now.wall);
            last.took_ms = Some(u64::try_from(now.mono.since(last.began_mono).as_millis()).unwrap_or(u64::MAX));
            last.generation = generation;
            last.members = members;
        }
    }

    /// Removes the history of a deleted group.
    pub(crate) fn forget(&mut self, group: &str) {
        let Some(mut history) = self.groups.remove(group) else { return };
        while !history.rebalances.is_empty() {
            self.bytes -= history.pop_front(&mut self.order);
        }
    }

    /// Returns a group's recent rebalances, oldest first.
    pub fn rebalances(&self, group: &str) -> impl Iterator<Item = &Rebalance> {
        self.groups.get(group).into_iter().flat_map(|history| &history.rebalances)
    }

    /// Returns a group's recent rebalances as JSON, in the format of [`protocol::extension::GROUP_JOURNAL`].
    #[must_use]
    pub fn json(&self, group: &str) -> Vec<u8> {
        let rebalances: Vec<serde_json::Value> = self.rebalances(group).map(rebalance_json).collect();
        serde_json::Value::Array(rebalances).to_string().into_bytes()
    }
}

fn rebalance_json(rebalance: &Rebalance) -> serde_json::Value {
    let events: Vec<_> =
        rebalance.events.iter().map(|event| json!({"at_ms": event.at.0, "what": event.what})).collect();
    let moves: Vec<_> = rebalance
        .moves
        .iter()
        .map(|one| {
            json!({
                "topic": &*one.topic, "partition": one.partition, "from": one.from.as_deref(), "to": one.to.as_deref(),
            })
        })
        .collect();
    json!({
        "began_ms": rebalance.began.0, "ended_ms": rebalance.ended.map(|at| at.0), "took_ms": rebalance.took_ms,
        "is_rebalance": rebalance.is_rebalance, "generation": rebalance.generation, "members": rebalance.members,
        "events": events, "events_dropped": rebalance.events_dropped,
        "moves": moves, "moves_dropped": rebalance.moves_dropped,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Monotonic;

    const NOW: Now = Now { mono: Monotonic(1), wall: Timestamp(7) };

    fn counted(journal: &RebalanceHistories) -> usize {
        journal.groups.values().flat_map(|history| &history.rebalances).map(|one| one.bytes).sum()
    }

    #[test]
    fn full_shard_evicts_oldest_rebalances() {
        let mut journal = RebalanceHistories::default();
        let groups: Vec<GroupId> = (0..200).map(|number| GroupId::from(format!("group-{number}"))).collect();
        for round in 0..40 {
            for group in &groups {
                (0..EVENTS_MAX + 2).for_each(|_| journal.event(group, NOW, "x".repeat(200)));
                journal.ended(group, NOW, round, 1);
                assert!(journal.bytes <= SHARD_BYTES_MAX, "{} bytes", journal.bytes);
            }
        }
        assert_eq!(journal.bytes, counted(&journal));
        let newest = journal.rebalances("group-199").last().expect("the newest is kept");
        assert_eq!((newest.generation, newest.events.len(), newest.events_dropped), (39, EVENTS_MAX, 2));
        assert_eq!(journal.rebalances("group-0").count(), 0, "the oldest went first");
        groups.iter().for_each(|group| journal.forget(group));
        assert_eq!((journal.bytes, journal.order.len()), (0, 0));
    }

    /// Clients supply a join reason, which can be a hundred megabytes long.
    #[test]
    fn long_event_text_is_truncated() {
        let mut journal = RebalanceHistories::default();
        let group = GroupId::from("g");
        (0..EVENTS_MAX).for_each(|_| journal.event(&group, NOW, "\u{e9}".repeat(1 << 20)));
        assert!(journal.bytes <= SHARD_BYTES_MAX, "{} bytes", journal.bytes);
        let event = &journal.rebalances("g").last().expect("is kept").events[0];
        assert!(event.what.ends_with("\u{e9}..") && event.what.len() <= TEXT_MAX + 2, "{}", event.what.len());
    }

    #[test]
    fn group_retains_its_most_recent_rebalances() {
        let mut journal = RebalanceHistories::default();
        let group = GroupId::from("g");
        for generation in 0..100 {
            journal.event(&group, NOW, "joins".to_owned());
            let owners = (0..1000).map(|partition| (("t".into(), partition), format!("m{generation}").into()));
            journal.assigned(&group, owners.collect());
            journal.ended(&group, NOW, generation, 1);
        }
        assert_eq!(journal.rebalances("g").count(), REBALANCES_MAX);
        assert_eq!(journal.rebalances("g").next().map(|oldest| oldest.generation), Some(68));
        let last = journal.rebalances("g").last().expect("kept");
        assert_eq!((last.moves.len(), last.moves_dropped), (MOVES_MAX, 1000 - MOVES_MAX));
        assert_eq!(journal.bytes, counted(&journal));
    }
}
