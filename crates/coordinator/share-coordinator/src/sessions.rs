//! Share sessions: the partitions that each member fetches from this node, and its session epoch.
//!
//! A member's ShareFetch and ShareAcknowledge requests share one epoch sequence. A session ends when the connection
//! that opened it closes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ApiError, ErrorCode, TopicIdPartition};

/// The epoch that opens a session.
pub const INITIAL_EPOCH: i32 = 0;
/// The epoch that closes a session.
pub const FINAL_EPOCH: i32 = -1;
/// Maximum total number of partitions across all sessions.
const PARTITIONS_MAX: usize = 1_000_000;

/// A member's share session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The epoch of the next request.
    epoch: i32,
    /// The session's partitions, in the order in which they were added.
    pub partitions: Vec<TopicIdPartition>,
    /// The number of fetches after the first. Unlike the epoch, it does not count acknowledgements.
    fetch_count: usize,
    /// The connection that opened the session.
    pub connection: u64,
}

/// The sessions of a node, by group and member.
#[derive(Debug)]
pub struct Sessions {
    sessions_max: usize,
    groups: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Session>>,
    partitions: usize,
}

fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

fn session_not_found() -> ApiError {
    ApiError::new(
        ErrorCode::ShareSessionNotFound,
        "The share session was not found.",
    )
}

fn invalid_epoch() -> ApiError {
    ApiError::new(
        ErrorCode::InvalidShareSessionEpoch,
        "The share session epoch is invalid.",
    )
}

impl Sessions {
    /// Creates an empty session cache. `sessions_max` is `group.share.max.share.sessions`.
    #[must_use]
    pub fn new(sessions_max: usize) -> Self {
        Self {
            sessions_max,
            groups: BTreeMap::new(),
            partitions: 0,
        }
    }

    /// Returns the number of sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.groups.values().map(BTreeMap::len).sum()
    }

    /// Returns whether there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns whether any member of the group has a session.
    #[must_use]
    pub fn has_group(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// Opens a session, replacing the member's existing one, if any.
    ///
    /// # Errors
    ///
    /// Returns SHARE_SESSION_LIMIT_REACHED if there are too many sessions or partitions.
    pub fn open(
        &mut self,
        group: &Arc<str>,
        member: &Arc<str>,
        partitions: Vec<TopicIdPartition>,
        connection: u64,
    ) -> Result<(), ApiError> {
        // End the old session first, so that it does not count toward the limits.
        self.end(group, member);

        if self.len() >= self.sessions_max || self.partitions + partitions.len() > PARTITIONS_MAX {
            let reason = "The limit of share sessions has been reached.";
            return Err(ApiError::new(ErrorCode::ShareSessionLimitReached, reason));
        }

        let mut session = Session {
            epoch: next_epoch(INITIAL_EPOCH),
            partitions: Vec::new(),
            fetch_count: 0,
            connection,
        };
        session.add_partitions(&partitions);

        self.partitions += session.partitions.len();
        self.groups
            .entry(Arc::clone(group))
            .or_default()
            .insert(Arc::clone(member), session);
        Ok(())
    }

    /// Validates a request's share session epoch and increments the session's epoch. A request with the final epoch
    /// (-1) is valid as long as the session exists.
    ///
    /// # Errors
    ///
    /// Returns SHARE_SESSION_NOT_FOUND or INVALID_SHARE_SESSION_EPOCH.
    pub fn advance_epoch(
        &mut self,
        group: &str,
        member: &str,
        epoch: i32,
    ) -> Result<&mut Session, ApiError> {
        if epoch == INITIAL_EPOCH {
            return Err(invalid_epoch());
        }

        let session = self
            .groups
            .get_mut(group)
            .and_then(|members| members.get_mut(member))
            .ok_or_else(session_not_found)?;

        if epoch == FINAL_EPOCH {
            return Ok(session);
        }
        if epoch != session.epoch {
            return Err(invalid_epoch());
        }

        session.epoch = next_epoch(epoch);
        Ok(session)
    }

    /// Like [`Sessions::advance_epoch`], for a fetch that may add and remove partitions. Returns the session's
    /// partitions, starting one later than for the previous fetch, so that a backlog starves none of them.
    ///
    /// # Errors
    ///
    /// Returns SHARE_SESSION_NOT_FOUND or INVALID_SHARE_SESSION_EPOCH.
    pub fn update_partitions(
        &mut self,
        group: &str,
        member: &str,
        epoch: i32,
        added: &[TopicIdPartition],
        forgotten: &[TopicIdPartition],
    ) -> Result<Vec<TopicIdPartition>, ApiError> {
        let capacity = PARTITIONS_MAX.saturating_sub(self.partitions);
        let session = self.advance_epoch(group, member, epoch)?;
        let previous_count = session.partitions.len();

        if !forgotten.is_empty() {
            let forgotten: BTreeSet<&TopicIdPartition> = forgotten.iter().collect();
            session
                .partitions
                .retain(|partition| !forgotten.contains(partition));
        }

        // Partitions beyond the node's limit are ignored.
        let added = &added[..added.len().min(capacity)];
        session.add_partitions(added);

        session.fetch_count = session.fetch_count.wrapping_add(1);
        let mut partitions = session.partitions.clone();
        if let Some(first) = session.fetch_count.checked_rem(partitions.len()) {
            partitions.rotate_left(first);
        }

        self.partitions = self.partitions + partitions.len() - previous_count;
        Ok(partitions)
    }

    /// Closes a member's session.
    pub fn end(&mut self, group: &str, member: &str) -> Option<Session> {
        let members = self.groups.get_mut(group)?;
        let session = members.remove(member)?;
        if members.is_empty() {
            self.groups.remove(group);
        }
        self.partitions -= session.partitions.len();
        Some(session)
    }

    /// Closes a member's session if it was opened on this connection.
    pub fn close_if_on_connection(
        &mut self,
        group: &str,
        member: &str,
        connection: u64,
    ) -> Option<Session> {
        let session = self.groups.get(group)?.get(member)?;
        if session.connection == connection {
            self.end(group, member)
        } else {
            None
        }
    }
}

impl Session {
    fn add_partitions(&mut self, partitions: &[TopicIdPartition]) {
        if partitions.is_empty() {
            return;
        }

        let mut present: BTreeSet<TopicIdPartition> = self.partitions.iter().copied().collect();
        for &partition in partitions {
            let is_new = present.insert(partition);
            if is_new {
                self.partitions.push(partition);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{FINAL_EPOCH, Sessions};
    use std::sync::Arc;
    use types::{ApiError, ErrorCode, PartitionId, TopicIdPartition, Uuid};

    fn topic_partition(index: i32) -> TopicIdPartition {
        TopicIdPartition {
            topic_id: Uuid(1),
            partition: PartitionId(index),
        }
    }

    fn error_code_of<T>(result: Result<T, ApiError>) -> ErrorCode {
        result.map_or_else(|error| error.code, |_| ErrorCode::None)
    }

    #[test]
    fn fetch_and_acknowledge_share_one_epoch_sequence() {
        let mut sessions = Sessions::new(2);
        let (group, a): (Arc<str>, Arc<str>) = ("g".into(), "a".into());
        assert_eq!(
            error_code_of(sessions.advance_epoch("g", "a", 1)),
            ErrorCode::ShareSessionNotFound
        );
        assert_eq!(
            sessions.open(
                &group,
                &a,
                vec![topic_partition(0), topic_partition(1), topic_partition(0)],
                7
            ),
            Ok(())
        );
        assert_eq!(
            error_code_of(sessions.advance_epoch("g", "a", 2)),
            ErrorCode::InvalidShareSessionEpoch
        );
        assert_eq!(
            error_code_of(sessions.advance_epoch("g", "a", 1)),
            ErrorCode::None
        );
        assert_eq!(
            sessions.update_partitions("g", "a", 2, &[topic_partition(2)], &[topic_partition(0)]),
            Ok(vec![topic_partition(2), topic_partition(1)])
        );
        assert_eq!(
            error_code_of(sessions.advance_epoch("g", "a", FINAL_EPOCH)),
            ErrorCode::None
        );
        assert_eq!(
            sessions.close_if_on_connection("g", "a", 8),
            None,
            "another connection should not close the session"
        );
        assert!(sessions.close_if_on_connection("g", "a", 7).is_some());
        assert!(!sessions.has_group("g"));
        assert_eq!(sessions.partitions, 0);
    }

    #[test]
    fn each_partition_comes_first_although_acknowledgements_use_every_other_epoch() {
        let mut sessions = Sessions::new(1);
        let partitions = (0..4).map(topic_partition).collect();
        sessions
            .open(&"g".into(), &"a".into(), partitions, 0)
            .unwrap();

        let firsts = [1, 3, 5, 7].map(|epoch| {
            sessions.advance_epoch("g", "a", epoch).unwrap();
            sessions
                .update_partitions("g", "a", epoch + 1, &[], &[])
                .unwrap()[0]
        });
        assert_eq!(firsts, [1, 2, 3, 0].map(topic_partition));
    }

    #[test]
    fn full_session_cache_rejects_new_members_but_allows_reopening_a_session() {
        let mut sessions = Sessions::new(2);
        let group: Arc<str> = "g".into();
        let mut open = |member: &str| {
            error_code_of(sessions.open(&group, &member.into(), vec![topic_partition(0)], 0))
        };
        assert_eq!([open("a"), open("b"), open("a")], [ErrorCode::None; 3]);
        assert_eq!(open("c"), ErrorCode::ShareSessionLimitReached);
    }
}
