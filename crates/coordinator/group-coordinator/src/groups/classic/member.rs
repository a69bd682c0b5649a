//! A member of a classic group.

use coordinator_core::PendingRequestId;
use protocol::messages::group_metadata_value::MemberMetadata;
use protocol::messages::join_group_request::JoinGroupRequestProtocol;
use std::collections::{BTreeMap, BTreeSet};
use types::MonotonicTime;

/// A member of a classic group.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// The `group.instance.id` of a static member (KIP-345).
    pub instance_id: Option<String>,
    /// The member's client ID.
    pub client_id: String,
    /// The member's address in Kafka's format, such as `/127.0.0.1`.
    pub client_host: String,
    /// Rebalance timeout in ms: how long the member may take to rejoin.
    pub rebalance_timeout_ms: i32,
    /// Session timeout in ms.
    pub session_timeout_ms: i32,
    /// The supported protocols in order of preference, each with its metadata for the leader.
    pub protocols: Vec<(String, Vec<u8>)>,
    /// The assignment received from the leader.
    pub assignment: Vec<u8>,
    /// The member's pending JoinGroup request.
    pub(super) awaiting_join: Option<PendingRequestId>,
    /// The member's pending SyncGroup request.
    pub(super) awaiting_sync: Option<PendingRequestId>,
    /// Whether the member is new: it has not received its first JoinGroup response yet, and therefore cannot send
    /// heartbeats.
    pub(super) is_new: bool,
    /// The time at which the member's session expires. A session cannot expire while the member is waiting for a
    /// JoinGroup or SyncGroup response, so this is set to `None` if the deadline passes during such a wait.
    pub(super) deadline: Option<MonotonicTime>,
}

impl Member {
    pub(super) fn from_record(member: &MemberMetadata<'_>, protocol: Option<&str>) -> Self {
        // Version 0 of the record has no rebalance timeout.
        let rebalance_timeout_ms = if member.rebalance_timeout == -1 {
            member.session_timeout
        } else {
            member.rebalance_timeout
        };
        let protocols = match protocol {
            Some(name) => vec![(name.to_owned(), member.subscription.to_vec())],
            None => Vec::new(),
        };

        Self {
            instance_id: member.group_instance_id.as_deref().map(str::to_owned),
            client_id: member.client_id.to_string(),
            client_host: member.client_host.to_string(),
            rebalance_timeout_ms,
            session_timeout_ms: member.session_timeout,
            protocols,
            assignment: member.assignment.to_vec(),
            awaiting_join: None,
            awaiting_sync: None,
            is_new: false,
            deadline: None,
        }
    }

    /// Returns the member's metadata for `protocol`, or an empty slice if the member does not support it.
    #[must_use]
    pub fn metadata(&self, protocol: &str) -> &[u8] {
        self.protocols
            .iter()
            .find(|(name, _)| name == protocol)
            .map_or(&[], |(_, metadata)| metadata)
    }

    /// Returns whether the member lists `protocol`.
    pub(crate) fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|(name, _)| name == protocol)
    }

    fn protocol_names(&self) -> BTreeSet<&str> {
        self.protocols
            .iter()
            .map(|(name, _)| name.as_str())
            .collect()
    }

    pub(super) fn has_protocols(&self, protocols: &[(String, Vec<u8>)]) -> bool {
        self.protocols == protocols
    }

    /// Returns whether the member has a pending JoinGroup or SyncGroup request, which keeps its session alive without
    /// heartbeats. Always returns `false` for a new member, so that its first JoinGroup request can time out.
    pub(super) fn is_kept_alive_by_request(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }
}

/// The number of members that support each protocol. The counts are cached because every JoinGroup request checks them,
/// and a single member can list a million protocols.
#[derive(Debug, Default)]
pub(super) struct ProtocolSupportCounts(BTreeMap<Box<str>, usize>);

impl ProtocolSupportCounts {
    pub(super) fn add(&mut self, member: &Member) {
        for name in member.protocol_names() {
            match self.0.get_mut(name) {
                Some(count) => *count += 1,
                None => drop(self.0.insert(name.into(), 1)),
            }
        }
    }

    pub(super) fn remove(&mut self, member: &Member) {
        for name in member.protocol_names() {
            match self.0.get_mut(name) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.0.remove(name)),
            }
        }
    }

    pub(super) fn supporter_count(&self, protocol: &str) -> usize {
        self.0.get(protocol).copied().unwrap_or(0)
    }
}

/// Copies the protocols out of a JoinGroup request.
pub(crate) fn copy_protocols(requested: &[JoinGroupRequestProtocol<'_>]) -> Vec<(String, Vec<u8>)> {
    requested
        .iter()
        .map(|protocol| (protocol.name.to_string(), protocol.metadata.to_vec()))
        .collect()
}
