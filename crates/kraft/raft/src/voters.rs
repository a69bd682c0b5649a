//! The quorum's voter set (KIP-853), built by replaying the log's control records and rolled back on truncation.
//!
//! Invariant: the current voters are those of the latest record in the log, whether or not it is committed.

use record::control::{ControlType, KRaftVersion, MalformedControlRecord, Voter, Voters};
use std::collections::BTreeMap;
use types::{NodeId, Offset, Uuid};

/// The voters and the kraft.version level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterSet {
    /// kraft.version. At level 0 the voters are those of `controller.quorum.voters`; from level 1 on they are in the
    /// log.
    pub kraft_version: i16,
    /// The voters by node ID. In a static quorum, directory IDs are unknown and set to [`Uuid::ZERO`].
    pub voters: BTreeMap<NodeId, Voter>,
}

impl VoterSet {
    /// Creates a voter set from a VotersRecord.
    #[must_use]
    pub fn from_voters_record(record: Voters) -> VoterSet {
        VoterSet {
            kraft_version: 1,
            voters: record
                .voters
                .into_iter()
                .map(|voter| (voter.node, voter))
                .collect(),
        }
    }

    /// Returns the VotersRecord of a dynamic quorum, or `None` for a static one.
    #[must_use]
    pub fn to_voters_record(&self) -> Option<Voters> {
        (self.kraft_version > 0).then(|| Voters {
            voters: self.voters.values().cloned().collect(),
        })
    }

    /// Returns whether the replica with this node ID and directory ID is a voter. A replica with a voter's node ID but
    /// a different directory ID is not a voter, because it lacks that voter's data.
    #[must_use]
    pub fn contains_replica(&self, node: NodeId, directory_id: Uuid) -> bool {
        let Some(voter) = self.voters.get(&node) else {
            return false;
        };
        voter.directory_id == directory_id || voter.directory_id == Uuid::ZERO
    }
}

/// The history of the voter set, which tells who the voters were at any offset of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterHistory {
    /// Each voter set, with the offset of the record that defined it. The first set comes from a snapshot or the
    /// configuration and has no record. Its offset is the last offset that the snapshot covers, or [`Offset::NONE`] if
    /// there is no snapshot.
    voter_sets: Vec<(Offset, VoterSet)>,
}

impl VoterHistory {
    /// Creates a history whose initial voter set is `first`. If that set comes from a snapshot, `last` is the last
    /// offset that the snapshot covers. If it comes from the configuration or the `storage format` command, pass
    /// [`Offset::NONE`].
    #[must_use]
    pub fn new(last: Offset, first: VoterSet) -> VoterHistory {
        VoterHistory {
            voter_sets: vec![(last, first)],
        }
    }

    /// Returns the current voters and the offset of their record.
    fn latest_entry(&self) -> &(Offset, VoterSet) {
        self.voter_sets
            .last()
            .expect("a voter history is never empty")
    }

    /// Returns the current voters.
    #[must_use]
    pub fn latest(&self) -> &VoterSet {
        let (_, voters) = self.latest_entry();
        voters
    }

    /// Returns the offset of the record that defined the current voters, or [`Offset::NONE`] if they have not been
    /// written to the log yet.
    pub(crate) fn latest_offset(&self) -> Offset {
        let (offset, _) = self.latest_entry();
        *offset
    }

    /// Returns the voters after applying all records below `end`.
    #[must_use]
    pub fn voters_at(&self, end: Offset) -> &VoterSet {
        let (_, voters) = &self.voter_sets[self.index_at(end)];
        voters
    }

    /// Returns the index of the voter set that is in effect after all records below `end`. The first set also stands
    /// for all earlier offsets.
    fn index_at(&self, end: Offset) -> usize {
        let sets_below_end = self.voter_sets.partition_point(|(offset, _)| *offset < end);
        sets_below_end.saturating_sub(1)
    }

    /// Returns whether a record below `end` lists this node and directory ID as a voter.
    pub(crate) fn was_voter(&self, node: NodeId, directory_id: Uuid, end: Offset) -> bool {
        for (offset, set) in &self.voter_sets {
            if *offset >= end {
                break;
            }
            if let Some(voter) = set.voters.get(&node)
                && voter.directory_id == directory_id
            {
                return true;
            }
        }
        false
    }

    /// Applies a control record from the log.
    ///
    /// # Errors
    /// Returns an error if a voters or kraft.version record is malformed.
    pub fn apply_control_record(
        &mut self,
        offset: Offset,
        kind: Option<ControlType>,
        value: &[u8],
    ) -> Result<(), MalformedControlRecord> {
        let latest = self.latest();
        let next = match kind {
            Some(ControlType::KRaftVersion) => VoterSet {
                kraft_version: KRaftVersion::decode(value)?.level,
                voters: latest.voters.clone(),
            },
            Some(ControlType::KRaftVoters) => VoterSet {
                kraft_version: latest.kraft_version.max(1),
                ..VoterSet::from_voters_record(Voters::decode(value)?)
            },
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
        self.voter_sets.push((offset, set));
    }

    /// Drops the voter sets whose records were removed when the log was truncated to `end`.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.voter_sets.truncate(self.index_at(end) + 1);
    }

    /// Drops the voter sets that were already superseded before offset `end`. The log can no longer be truncated below
    /// `end`, so those sets can never become current again.
    pub(crate) fn prune_before(&mut self, end: Offset) {
        self.voter_sets.drain(..self.index_at(end));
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
            min_kraft_version: 0,
            max_kraft_version: 1,
        };
        Voters {
            voters: ids.iter().map(voter).collect(),
        }
    }

    #[test]
    fn latest_voters_record_applies_until_truncation_removes_it() {
        let fixed = VoterSet {
            kraft_version: 0,
            ..VoterSet::from_voters_record(voters(&[1]))
        };
        let mut history = VoterHistory::new(Offset::NONE, fixed.clone());
        assert_eq!(
            (history.latest(), history.latest().to_voters_record()),
            (&fixed, None)
        );
        let apply = |history: &mut VoterHistory, at, ids: &[i32]| {
            history
                .apply_control_record(
                    Offset(at),
                    Some(ControlType::KRaftVoters),
                    &voters(ids).encode(),
                )
                .unwrap();
        };
        history
            .apply_control_record(
                Offset(4),
                Some(ControlType::KRaftVersion),
                &KRaftVersion { level: 1 }.encode(),
            )
            .unwrap();
        apply(&mut history, 5, &[1]);
        apply(&mut history, 9, &[1, 2]);
        assert_eq!(history.latest().to_voters_record(), Some(voters(&[1, 2])));
        assert!(
            history.latest().contains_replica(NodeId(2), Uuid(2))
                && !history.latest().contains_replica(NodeId(2), Uuid(3))
        );
        assert_eq!(
            (
                history.voters_at(Offset(4)),
                history.voters_at(Offset(9)).to_voters_record()
            ),
            (&fixed, Some(voters(&[1])))
        );
        assert!(history.was_voter(NodeId(2), Uuid(2), Offset(10)));
        assert!(!history.was_voter(NodeId(2), Uuid(2), Offset(9)));
        assert!(!history.was_voter(NodeId(2), Uuid(3), Offset(10)));
        history.truncate(Offset(9));
        assert_eq!(history.latest().to_voters_record(), Some(voters(&[1])));
        apply(&mut history, 10, &[1, 3]);
        history.prune_before(Offset(10));
        history.truncate(Offset(2));
        assert_eq!(
            history.latest().to_voters_record(),
            Some(voters(&[1])),
            "voters from a snapshot should never be rolled back"
        );
    }
}
