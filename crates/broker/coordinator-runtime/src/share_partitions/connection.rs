//! Tracks the share group members whose sessions started on a connection. When the connection closes, the records
//! acquired by those members are released.

use crate::Coordinators;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Weak};

/// The share sessions of one connection.
pub struct ConnectionShareSessions {
    coordinators: Weak<Coordinators>,
    connection_id: u64,
    members: BTreeSet<(Arc<str>, Arc<str>)>,
}

impl ConnectionShareSessions {
    /// Creates the state for a connection that has no share sessions yet.
    pub fn new(coordinators: &Arc<Coordinators>) -> Self {
        Self {
            coordinators: Arc::downgrade(coordinators),
            connection_id: coordinators.share_partitions.next_connection(),
            members: BTreeSet::new(),
        }
    }

    /// Returns the connection's ID, which is unique among share fetch connections.
    pub fn connection_id(&self) -> u64 {
        self.connection_id
    }

    /// Registers a member whose share session started on this connection. A connection usually has only one or a few
    /// such members.
    pub fn add(&mut self, group: &Arc<str>, member: &Arc<str>) {
        self.members.insert((Arc::clone(group), Arc::clone(member)));
    }
}

impl Drop for ConnectionShareSessions {
    fn drop(&mut self) {
        let Some(coordinators) = self.coordinators.upgrade() else {
            return;
        };
        for (group, member) in &self.members {
            coordinators.share_partitions.end_member_session(
                &coordinators,
                group,
                member,
                Some(self.connection_id),
            );
        }
    }
}

impl fmt::Debug for ConnectionShareSessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("number", &self.connection_id)
            .field("members", &self.members)
            .finish()
    }
}
