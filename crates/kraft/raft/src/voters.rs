//! The voters of the quorum (KIP-853): a fold over the control records of the log, which a truncation undoes.
//!
//! Invariant: the voters in force are those of the newest record in the log, committed or not.

use record::control::{ControlType, KRaftVersion, MalformedControl, Voter, Voters};
use std::collections::BTreeMap;
use types::{NodeId, Offset, Uuid};

/// The voters, and the level of kraft.version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterSet {
    /// kraft.version. At level 0 the voters are those of `controller.quorum.voters`; from level 1 on they are in the
    /// log.
    pub kraft_version: i16,
    /// Each voter by its id. In a static quorum their metadata directories are [`Uuid::ZERO`]: it knows none.
    pub voters: BTreeMap<NodeId, Voter>,
}

impl VoterSet {
    /// The voters of a VotersRecord.
    #[must_use]
    pub fn dynamic(record: Voters) -> VoterSet {
        VoterSet { kraft_version: 1, voters: record.voters.into_iter().map(|voter| (voter.node, voter)).collect() }
    }

    /// The VotersRecord of a dynamic quorum; `None` for a static one.
    #[must_use]
    pub fn record(&self) -> Option<Voters> {
        (self.kraft_version > 0).then(|| Voters { voters: self.voters.values().cloned().collect() })
    }

    /// Whether a replica is the voter of its id. With another metadata directory it does not have what the voter had.
    #[must_use]
    pub fn has(&self, node: NodeId, directory_id: Uuid) -> bool {
        let known = self.voters.get(&node).map(|voter| voter.directory_id);
        known.is_some_and(|known| known == directory_id || known == Uuid::ZERO)
    }
}

/// The voters at each offset of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterHistory {
    /// Each set with the offset of its record. The first one is older than the log, and its offset is the last one that
    /// it was known to hold at.
    sets: Vec<(Offset, VoterSet)>,
}

impl VoterHistory {
    /// Begins with the voters of a snapshot, which holds everything up to `last`. That is [`Offset::NONE`] for voters
    /// that no log has yet: those of the configuration, or of `storage format`.
    #[must_use]
    pub fn new(last: Offset, first: VoterSet) -> VoterHistory {
        VoterHistory { sets: vec![(last, first)] }
    }

    /// The voters in force, and the offset of their record.
    fn newest(&self) -> &(Offset, VoterSet) {
        self.sets.last().expect("a voter history is never empty")
    }

    /// The voters in force.
    #[must_use]
    pub fn latest(&self) -> &VoterSet {
        &self.newest().1
    }

    /// The offset of the record that made them; [`Offset::NONE`] when no log has one.
    pub(crate) fn latest_offset(&self) -> Offset {
        self.newest().0
    }

    /// The voters after all records below `end`.
    #[must_use]
    pub fn at(&self, end: Offset) -> &VoterSet {
        let known = self.sets.partition_point(|(offset, _)| *offset < end);
        &self.sets[known.saturating_sub(1)].1
    }

    /// Whether a record below `end` names this node with this metadata directory as a voter.
    pub(crate) fn has_had(&self, node: NodeId, directory_id: Uuid, end: Offset) -> bool {
        let mut earlier = self.sets.iter().take_while(|(offset, _)| *offset < end);
        earlier.any(|(_, set)| set.voters.get(&node).is_some_and(|voter| voter.directory_id == directory_id))
    }

    /// Takes a control record of the log into account.
    ///
    /// # Errors
    /// When a record about the voters is malformed.
    pub fn note(&mut self, offset: Offset, kind: Option<ControlType>, value: &[u8]) -> Result<(), MalformedControl> {
        let latest = self.latest();
        let next = match kind {
            Some(ControlType::KRaftVersion) => {
                VoterSet { kraft_version: KRaftVersion::decode(value)?.level, voters: latest.voters.clone() }
            }
            Some(ControlType::KRaftVoters) => {
                VoterSet { kraft_version: latest.kraft_version.max(1), ..VoterSet::dynamic(Voters::decode(value)?) }
            }
            _ => return Ok(()),
        };
        self.push(offset, next);
        Ok(())
    }

    pub(crate) fn push(&mut self, offset: Offset, set: VoterSet) {
        assert!(
            offset > self.latest_offset(),
            "voter set at offset {offset} must come after the latest one at {}",
            self.latest_offset()
        );
        self.sets.push((offset, set));
    }

    /// Notes that the log was truncated to `end`.
    pub(crate) fn truncate(&mut self, end: Offset) {
        let kept = self.sets.partition_point(|(offset, _)| *offset < end);
        self.sets.truncate(kept.max(1));
    }

    /// Forgets the voters that were replaced below `end`, where nothing is truncated any more.
    pub(crate) fn trim(&mut self, end: Offset) {
        let replaced = self.sets.partition_point(|(offset, _)| *offset < end).saturating_sub(1);
        self.sets.drain(..replaced);
    }
}

#[cfg(test)]
mod tests {
    use super::{VoterHistory, VoterSet};
    use record::control::{ControlType, KRaftVersion, Voter, Voters};
    use types::{NodeId, Offset, Uuid};

    fn voters(ids: &[i32]) -> Voters {
        let voter = |id: &i32| Voter {
            node: NodeId(*id),
            directory_id: Uuid(*id as u128),
            endpoints: vec![],
            kraft_version_min: 0,
            kraft_version_max: 1,
        };
        Voters { voters: ids.iter().map(voter).collect() }
    }

    #[test]
    fn the_newest_record_counts_until_it_is_truncated() {
        let fixed = VoterSet { kraft_version: 0, ..VoterSet::dynamic(voters(&[1])) };
        let mut history = VoterHistory::new(Offset::NONE, fixed.clone());
        assert_eq!((history.latest(), history.latest().record()), (&fixed, None));
        let note = |history: &mut VoterHistory, at, ids: &[i32]| {
            history.note(Offset(at), Some(ControlType::KRaftVoters), &voters(ids).encode()).unwrap();
        };
        history.note(Offset(4), Some(ControlType::KRaftVersion), &KRaftVersion { level: 1 }.encode()).unwrap();
        note(&mut history, 5, &[1]);
        note(&mut history, 9, &[1, 2]);
        assert_eq!(history.latest().record(), Some(voters(&[1, 2])));
        assert!(history.latest().has(NodeId(2), Uuid(2)) && !history.latest().has(NodeId(2), Uuid(3)));
        assert_eq!((history.at(Offset(4)), history.at(Offset(9)).record()), (&fixed, Some(voters(&[1]))));
        history.truncate(Offset(9));
        assert_eq!(history.latest().record(), Some(voters(&[1])));
        note(&mut history, 10, &[1, 3]);
        history.trim(Offset(10));
        history.truncate(Offset(2));
        assert_eq!(history.latest().record(), Some(voters(&[1])), "what a snapshot holds is never undone");
    }
}
