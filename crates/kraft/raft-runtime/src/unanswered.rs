//! Tracks the last failed request to each controller, so that a node without a leader can report what to fix.

use network::{Address, PeerError};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, NodeId, Refusal};

/// Maximum number of tracked controllers and bootstrap servers.
const KEPT_MAX: usize = 32;

/// The last failure for each node that has not responded successfully since.
#[derive(Default)]
pub(crate) struct Unanswered(Mutex<BTreeMap<NodeId, Refusal>>);

impl Unanswered {
    pub(crate) fn answered(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    pub(crate) fn unreachable(&self, node: NodeId, address: &Address, error: &PeerError) {
        self.keep(node, Refusal::new(ErrorCode::NotController, format!("{address}: {error}")));
    }

    /// Records that `node` rejected a whole request. `cluster_id` is the local cluster ID.
    pub(crate) fn refused(&self, node: NodeId, address: &Address, code: ErrorCode, cluster_id: &str) {
        let why = match code {
            ErrorCode::InconsistentClusterId => format!(
                "{address} belongs to another cluster than {cluster_id}, which meta.properties of this node names"
            ),
            _ => format!("{address} answers {}", code.name()),
        };
        self.keep(node, Refusal::new(code, why));
    }

    /// Clears all failures, which are stale once a leader is found.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Summarizes all failures in one message. The code is INCONSISTENT_CLUSTER_ID if every failure has that code, and
    /// NOT_CONTROLLER otherwise.
    pub(crate) fn summary(&self) -> Refusal {
        let failures = self.0.lock();
        let is_foreign = |failure: &Refusal| failure.code == ErrorCode::InconsistentClusterId;
        let (code, cure) = match !failures.is_empty() && failures.values().all(is_foreign) {
            true => (ErrorCode::InconsistentClusterId, "format all nodes of a cluster with the same --cluster-id"),
            false => (ErrorCode::NotController, "a majority of the controllers must run and be reached"),
        };
        // Deduplicate: a voter of a static quorum is also a bootstrap server.
        let whys: BTreeSet<&str> = failures.values().map(|failure| &*failure.message).collect();
        let whys: String = whys.into_iter().flat_map(|why| [why, "; "]).collect();
        Refusal::new(code, format!("no active controller found: {whys}{cure}"))
    }

    fn keep(&self, node: NodeId, failure: Refusal) {
        let mut failures = self.0.lock();
        failures.insert(node, failure);
        if failures.len() > KEPT_MAX {
            failures.pop_last();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Address, ErrorCode, NodeId, PeerError, Unanswered};

    #[test]
    fn cluster_id_mismatch_is_reported_only_if_all_failures_agree() {
        let (unanswered, at) = (Unanswered::default(), |port| Address { host: "host".into(), port });
        assert_eq!(unanswered.summary().code, ErrorCode::NotController);
        unanswered.refused(NodeId(1), &at(1), ErrorCode::InconsistentClusterId, "ours");
        unanswered.unreachable(NodeId(2), &at(2), &PeerError::Gone);
        let both = unanswered.summary();
        assert_eq!(both.code, ErrorCode::NotController);
        assert!(both.message.contains("host:1 belongs to another") && both.message.contains("host:2"), "{both}");
        unanswered.answered(NodeId(2));
        assert_eq!(unanswered.summary().code, ErrorCode::InconsistentClusterId);
    }
}
