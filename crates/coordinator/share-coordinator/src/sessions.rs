//! Share sessions: which partitions each member fetches from this node, and how far its requests are.
//!
//! ShareFetch and ShareAcknowledge of a member count one epoch together. A session ends with the connection that it was
//! begun on.

use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ErrorCode, Refusal, Uuid};

/// The epoch that begins a session.
pub const FIRST: i32 = 0;
/// The epoch that ends it.
pub const FINAL: i32 = -1;
/// Partitions that all sessions may have together.
const PARTITIONS_MAX: usize = 1_000_000;

/// A partition: its topic's id and its index.
pub type Place = (Uuid, i32);

/// The fetch session of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The epoch of the next request.
    epoch: i32,
    /// The partitions that it reads, in the order in which they were named.
    pub partitions: Vec<Place>,
    /// The connection that it was begun on.
    pub connection: u64,
}

/// The sessions of a node, by group and member.
#[derive(Debug)]
pub struct Sessions {
    sessions_max: usize,
    groups: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Session>>,
    partitions: usize,
}

fn after(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

fn not_found() -> Refusal {
    Refusal::new(ErrorCode::ShareSessionNotFound, "The share session was not found.")
}

fn invalid_epoch() -> Refusal {
    Refusal::new(ErrorCode::InvalidShareSessionEpoch, "The share session epoch is invalid.")
}

impl Sessions {
    /// No session yet; `sessions_max` is `group.share.max.share.sessions`.
    #[must_use]
    pub fn new(sessions_max: usize) -> Self {
        Self { sessions_max, groups: BTreeMap::new(), partitions: 0 }
    }

    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.groups.values().map(BTreeMap::len).sum()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Whether a member of the group has one.
    #[must_use]
    pub fn has_group(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// Begins a session, in the place of one that the member may have had.
    ///
    /// # Errors
    /// SHARE_SESSION_LIMIT_REACHED.
    pub fn begin(
        &mut self,
        group: &Arc<str>,
        member: &Arc<str>,
        partitions: Vec<Place>,
        connection: u64,
    ) -> Result<(), Refusal> {
        self.end(group, member);
        if self.len() >= self.sessions_max || self.partitions + partitions.len() > PARTITIONS_MAX {
            let why = "The limit of share sessions has been reached.";
            return Err(Refusal::new(ErrorCode::ShareSessionLimitReached, why));
        }
        let mut session = Session { epoch: after(FIRST), partitions: Vec::new(), connection };
        session.add(&partitions);
        self.partitions += session.partitions.len();
        self.groups.entry(Arc::clone(group)).or_default().insert(Arc::clone(member), session);
        Ok(())
    }

    /// Checks a request's epoch, and counts it. The final one only needs a session.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND, INVALID_SHARE_SESSION_EPOCH.
    pub fn count(&mut self, group: &str, member: &str, epoch: i32) -> Result<&mut Session, Refusal> {
        if epoch == FIRST {
            return Err(invalid_epoch());
        }
        let session = self.groups.get_mut(group).and_then(|members| members.get_mut(member)).ok_or_else(not_found)?;
        if epoch == FINAL {
            return Ok(session);
        }
        if epoch != session.epoch {
            return Err(invalid_epoch());
        }
        session.epoch = after(epoch);
        Ok(session)
    }

    /// As [`Sessions::count`] for a fetch, which may read other partitions from now on. The partitions that it reads.
    ///
    /// # Errors
    /// As there.
    pub fn go_on(
        &mut self,
        group: &str,
        member: &str,
        epoch: i32,
        added: &[Place],
        forgotten: &[Place],
    ) -> Result<Vec<Place>, Refusal> {
        let room = PARTITIONS_MAX.saturating_sub(self.partitions);
        let session = self.count(group, member, epoch)?;
        let before = session.partitions.len();
        if !forgotten.is_empty() {
            let forgotten: std::collections::BTreeSet<&Place> = forgotten.iter().collect();
            session.partitions.retain(|place| !forgotten.contains(place));
        }
        session.add(&added[..added.len().min(room)]);
        let partitions = session.partitions.clone();
        self.partitions = self.partitions + partitions.len() - before;
        Ok(partitions)
    }

    /// Ends a member's session.
    pub fn end(&mut self, group: &str, member: &str) -> Option<Session> {
        let members = self.groups.get_mut(group)?;
        let session = members.remove(member)?;
        if members.is_empty() {
            self.groups.remove(group);
        }
        self.partitions -= session.partitions.len();
        Some(session)
    }

    /// Ends a member's session if it was begun on this connection.
    pub fn end_with(&mut self, group: &str, member: &str, connection: u64) -> Option<Session> {
        let session = self.groups.get(group)?.get(member)?;
        if session.connection == connection { self.end(group, member) } else { None }
    }
}

impl Session {
    fn add(&mut self, places: &[Place]) {
        if places.is_empty() {
            return;
        }
        let mut known: std::collections::BTreeSet<Place> = self.partitions.iter().copied().collect();
        self.partitions.extend(places.iter().filter(|place| known.insert(**place)));
    }
}

#[cfg(test)]
mod tests {
    use super::{FINAL, Place, Sessions};
    use std::sync::Arc;
    use types::{ErrorCode, Refusal, Uuid};

    fn place(index: i32) -> Place {
        (Uuid(1), index)
    }

    fn code<T>(result: Result<T, Refusal>) -> ErrorCode {
        result.map_or_else(|refusal| refusal.code, |_| ErrorCode::None)
    }

    #[test]
    fn a_fetch_and_an_acknowledgement_count_one_epoch() {
        let mut sessions = Sessions::new(2);
        let (group, a): (Arc<str>, Arc<str>) = ("g".into(), "a".into());
        assert_eq!(code(sessions.count("g", "a", 1)), ErrorCode::ShareSessionNotFound);
        assert_eq!(sessions.begin(&group, &a, vec![place(0), place(1), place(0)], 7), Ok(()));
        assert_eq!(code(sessions.count("g", "a", 2)), ErrorCode::InvalidShareSessionEpoch);
        assert_eq!(code(sessions.count("g", "a", 1)), ErrorCode::None);
        assert_eq!(sessions.go_on("g", "a", 2, &[place(2)], &[place(0)]), Ok(vec![place(1), place(2)]));
        assert_eq!(code(sessions.count("g", "a", FINAL)), ErrorCode::None);
        assert_eq!(sessions.end_with("g", "a", 8), None, "another connection has it");
        assert!(sessions.end_with("g", "a", 7).is_some());
        assert!(!sessions.has_group("g"));
        assert_eq!(sessions.partitions, 0);
    }

    #[test]
    fn sessions_have_a_limit_and_a_member_has_one() {
        let mut sessions = Sessions::new(2);
        let group: Arc<str> = "g".into();
        let mut begin = |member: &str| code(sessions.begin(&group, &member.into(), vec![place(0)], 0));
        assert_eq!([begin("a"), begin("b"), begin("a")], [ErrorCode::None; 3]);
        assert_eq!(begin("c"), ErrorCode::ShareSessionLimitReached);
    }
}
