//! Share groups (KIP-932): queues over topics. The members of a share group take records of the same partitions, each
//! record by one member at a time, and say of each what became of it.
//!
//! Three machines, apart from the group's membership, which the `group` crate has:
//! - [`ShareStates`] is one partition of `__share_group_state`: it remembers, for a group and a partition, where the
//!   group begins and what has been decided about the records after that.
//! - [`SharePartition`] is what the leader of a partition knows for one group: who holds which records, and until when.
//! - [`Sessions`] are the members that fetch from this node, and which partitions each of them reads.
//!
//! Invariants: a record is held by one member at most; what a member has decided is confirmed once it is written; a
//! record that nobody confirms comes again, up to the group's limit.
//!
//! Pure: no clock, lock, socket, log or thread. Nothing here reads records: their offsets are enough.

pub mod coordinator;
pub mod partition;
pub mod sessions;

pub use coordinator::{Initial, Record, ShareStates, Summary, Written, check_offsets};
pub use partition::{
    Acknowledgement, AcquireMode, Acquired, DeadLetters, Limits, LogBatch, SharePartition, Wish, Write,
};
pub use sessions::{Session, Sessions};

use std::fmt;
use std::sync::Arc;
use types::Uuid;

/// A partition as one share group reads it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The group.
    pub group: Arc<str>,
    /// The topic's id.
    pub topic: Uuid,
    /// The partition.
    pub partition: i32,
}

impl Key {
    /// Reads what [`Key`] displays as; a group's id may have colons of its own.
    #[must_use]
    pub fn parse(text: &str) -> Option<Key> {
        let mut parts = text.rsplitn(3, ':');
        let partition = parts.next()?.parse().ok()?;
        let topic = parts.next()?.parse().ok()?;
        let group = parts.next().filter(|group| !group.trim().is_empty())?;
        Some(Key { group: group.into(), topic, partition })
    }
}

impl fmt::Display for Key {
    /// The form whose hash says which shard has the state, and which FindCoordinator takes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.group, self.topic, self.partition)
    }
}

/// The states of records, with Kafka's numbers.
pub mod delivery_state {
    /// The next member that asks may have them.
    pub const AVAILABLE: i8 = 0;
    /// A member has dealt with them.
    pub const ACKNOWLEDGED: i8 = 2;
    /// The group has given up on them, and they are on their way to its dead letters.
    pub const ARCHIVING: i8 = 3;
    /// The group has given up on them.
    pub const ARCHIVED: i8 = 4;
}

/// Records of which the same has been decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateBatch {
    /// The first offset.
    pub first: i64,
    /// The last offset.
    pub last: i64,
    /// One of [`delivery_state`].
    pub state: i8,
    /// How often they were delivered.
    pub count: i16,
}

#[cfg(test)]
mod tests {
    use super::Key;

    #[test]
    fn a_key_is_read_as_it_is_written() {
        let key = Key { group: "a:b".into(), topic: types::Uuid(7), partition: 3 };
        assert_eq!(Key::parse(&key.to_string()), Some(key));
        for wrong in ["", "a", "a:3", ":AAAAAAAAAAAAAAAAAAAABw:3", "a:AAAAAAAAAAAAAAAAAAAABw:x", "a:-:3"] {
            assert_eq!(Key::parse(wrong), None, "{wrong}");
        }
    }
}
