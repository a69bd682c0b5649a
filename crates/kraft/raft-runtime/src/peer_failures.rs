//! Tracks the last failed request to each controller, so that a node without a leader can report what to fix.

use network::{PeerAddress, PeerError};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, ErrorCode, NodeId};

/// Maximum number of tracked controllers and bootstrap servers.
const MAX_TRACKED_NODES: usize = 32;

/// The last failure for each node that has not responded successfully since.
#[derive(Default)]
pub(crate) struct PeerFailures(Mutex<BTreeMap<NodeId, ApiError>>);

impl PeerFailures {
    pub(crate) fn record_success(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    pub(crate) fn record_unreachable(
        &self,
        node: NodeId,
        address: &PeerAddress,
        error: &PeerError,
    ) {
        self.record_failure(
            node,
            ApiError::new(ErrorCode::NotController, format!("{address}: {error}")),
        );
    }

    /// Records that `node` rejected a whole request. `cluster_id` is the local cluster ID.
    pub(crate) fn record_rejection(
        &self,
        node: NodeId,
        address: &PeerAddress,
        code: ErrorCode,
        cluster_id: &str,
    ) {
        let reason = match code {
            ErrorCode::InconsistentClusterId => format!(
                "{address} belongs to a different cluster: this node's meta.properties has cluster ID {cluster_id}"
            ),
            _ => format!("{address} returned {}", code.name()),
        };
        self.record_failure(node, ApiError::new(code, reason));
    }

    /// Clears all failures, which are stale once a leader is found.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Summarizes all failures in one message. The code is INCONSISTENT_CLUSTER_ID if every failure has that code, and
    /// NOT_CONTROLLER otherwise.
    pub(crate) fn summary(&self) -> ApiError {
        let failures = self.0.lock();
        let is_foreign_cluster = !failures.is_empty()
            && failures
                .values()
                .all(|failure| failure.code == ErrorCode::InconsistentClusterId);
        let (code, remedy) = if is_foreign_cluster {
            (
                ErrorCode::InconsistentClusterId,
                "format all nodes of a cluster with the same --cluster-id",
            )
        } else {
            (
                ErrorCode::NotController,
                "a majority of the controllers must be running and reachable",
            )
        };

        // Remove duplicate messages. In a static quorum each voter is also a bootstrap server, so the same failure can
        // be recorded twice.
        let messages: BTreeSet<&str> = failures.values().map(|failure| &*failure.message).collect();
        let reasons: String = messages
            .into_iter()
            .flat_map(|message| [message, "; "])
            .collect();
        ApiError::new(
            code,
            format!("no active controller found: {reasons}{remedy}"),
        )
    }

    fn record_failure(&self, node: NodeId, failure: ApiError) {
        let mut failures = self.0.lock();
        failures.insert(node, failure);
        if failures.len() > MAX_TRACKED_NODES {
            failures.pop_last();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ErrorCode, NodeId, PeerAddress, PeerError, PeerFailures};

    #[test]
    fn inconsistent_cluster_id_is_returned_only_if_all_controllers_report_it() {
        let (unanswered, at) = (PeerFailures::default(), |port| PeerAddress {
            host: "host".into(),
            port,
        });
        assert_eq!(unanswered.summary().code, ErrorCode::NotController);
        unanswered.record_rejection(NodeId(1), &at(1), ErrorCode::InconsistentClusterId, "ours");
        unanswered.record_unreachable(NodeId(2), &at(2), &PeerError::PeerExited);
        let both = unanswered.summary();
        assert_eq!(both.code, ErrorCode::NotController);
        assert!(
            both.message
                .contains("host:1 belongs to a different cluster")
                && both.message.contains("host:2"),
            "{both}"
        );
        unanswered.record_success(NodeId(2));
        assert_eq!(unanswered.summary().code, ErrorCode::InconsistentClusterId);
    }
}
