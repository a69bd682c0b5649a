//! The members whose sessions were begun on a connection. When it ends, others may have what they held.

use crate::broker::Broker;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Weak};

/// The share sessions of one connection.
pub(crate) struct Connection {
    broker: Weak<Broker>,
    number: u64,
    members: BTreeSet<(Arc<str>, Arc<str>)>,
}

impl Connection {
    pub(crate) fn new(broker: &Arc<Broker>) -> Self {
        Self { broker: Arc::downgrade(broker), number: broker.shares.next_connection(), members: BTreeSet::new() }
    }

    /// Its number among all that members have fetched on.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// A member has begun its session here. A client has one or few.
    pub(crate) fn add(&mut self, group: &Arc<str>, member: &Arc<str>) {
        self.members.insert((Arc::clone(group), Arc::clone(member)));
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let Some(broker) = self.broker.upgrade() else { return };
        for (group, member) in &self.members {
            broker.shares.leave(&broker, group, member, Some(self.number));
        }
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("number", &self.number).field("members", &self.members).finish()
    }
}
