//! Collects the clocks of other nodes for the [`ClusterClock`](node_context::ClusterClock): the active controller's from
//! the metadata log, and those of a few brokers by asking them.
//!
//! Brokers ask each other directly, because the active controller may be the wrong node, or may be a Kafka node.

use super::background_requests::BackgroundRequests;
use node_context::{NodeContext, OtherNodes};
use parking_lot::Mutex;
use protocol::clock_problem::ClockProblem;
use protocol::custom_tagged_fields::NODE_CLOCK_TAG;
use protocol::messages::describe_cluster_request::DescribeClusterRequest;
use protocol::messages::describe_cluster_response::DescribeClusterResponse;
use protocol::wire::UnknownTags;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, MonotonicTime, NodeId, Timestamp};

/// The number of brokers that a broker asks.
const MAX_PEERS: usize = 4;
/// The pause between two requests to a broker, while the clocks agree.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failed request, and while the clocks do not agree.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a request, and with it the largest error of a reading.
const TIMEOUT: Duration = Duration::from_secs(5);
const DESCRIBE_CLUSTER_VERSION: i16 = 1;

/// How a broker has responded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Time(Timestamp),
    /// The broker is a Kafka node, or of an earlier release.
    NoTime,
    Failed,
}

/// The requests to one broker.
#[derive(Default)]
struct Peer {
    is_in_flight: bool,
    /// The outcome of the last request, and when it ended.
    last: Option<(Outcome, MonotonicTime)>,
}

impl Peer {
    fn is_due(&self, now: MonotonicTime, has_problem: bool) -> bool {
        match self.last {
            _ if self.is_in_flight => false,
            None => true,
            Some((outcome, ended_at)) if has_problem || outcome == Outcome::Failed => {
                now.since(ended_at) >= RETRY_INTERVAL
            }
            Some((_, ended_at)) => now.since(ended_at) >= INTERVAL,
        }
    }
}

/// The state of a node's clock checks.
#[derive(Default)]
pub(super) struct ClockChecks {
    peers: BTreeMap<NodeId, Arc<Mutex<Peer>>>,
    problem: Option<ClockProblem>,
}

impl ClockChecks {
    /// Updates the cluster's time, and sends the requests that are due.
    pub(super) fn tick(
        &mut self,
        context: &Arc<NodeContext>,
        now: MonotonicTime,
        requests: &mut BackgroundRequests,
    ) {
        if let Some(leader) = context.quorum.take_leader_clock() {
            let clock = &context.cluster_clock;
            clock.on_heard(leader.node, leader.time, leader.heard_at);
        }

        self.choose_peers(context);
        let problem = context.cluster_clock.update(self.other_nodes(context));
        self.log_change(problem);

        for (node, peer) in &self.peers {
            if peer.lock().is_due(now, problem.is_some()) {
                peer.lock().is_in_flight = true;
                requests.add(read_clock(Arc::clone(context), *node, Arc::clone(peer)));
            }
        }
    }

    /// Chooses the unfenced brokers that follow this one in the order of their IDs, which spreads the requests evenly.
    fn choose_peers(&mut self, context: &NodeContext) {
        // A controller has no credentials for the brokers' listeners.
        if !context.config.roles.broker {
            return;
        }

        let image = context.quorum.borrow_image();
        let unfenced = || {
            let brokers = image.brokers().filter(|broker| !broker.is_fenced());
            brokers.map(|broker| broker.node())
        };
        let chosen = || {
            let later = unfenced().filter(|node| *node > context.node_id);
            let earlier = unfenced().filter(|node| *node < context.node_id);
            later.chain(earlier).take(MAX_PEERS)
        };

        self.peers
            .retain(|node, _| chosen().any(|other| other == *node));
        for node in chosen() {
            self.peers.entry(node).or_default();
        }
    }

    fn other_nodes(&self, context: &NodeContext) -> OtherNodes {
        let quorum = &context.quorum;
        let is_broker = context.config.roles.broker;

        // Until a broker is unfenced, its metadata may lack the other brokers.
        let has_current_metadata = !is_broker || context.was_ever_unfenced();
        if !has_current_metadata || (quorum.has_other_voters() && !quorum.is_active()) {
            return OtherNodes::Expected;
        }

        let image = quorum.borrow_image();
        let has_other_brokers = image.brokers().any(|other| other.node() != context.node_id);
        if !has_other_brokers && !quorum.has_other_voters() {
            return OtherNodes::Absent;
        }

        let can_ask = is_broker && has_other_brokers;
        let is_silent =
            |peer: &Arc<Mutex<Peer>>| matches!(peer.lock().last, Some((Outcome::NoTime, _)));
        let are_all_silent = !self.peers.is_empty() && self.peers.values().all(is_silent);
        if !can_ask || are_all_silent {
            OtherNodes::Silent
        } else {
            OtherNodes::Expected
        }
    }

    fn log_change(&mut self, problem: Option<ClockProblem>) {
        match (self.problem, problem) {
            (None, Some(problem)) => {
                tracing::warn!(
                    ?problem,
                    "not deleting data by this node's clock; run `thalweg cluster health`"
                );
            }
            (Some(_), None) => tracing::info!("deleting data by this node's clock again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        self.problem = problem;
    }
}

/// Asks broker `node` for the time, and records the outcome.
async fn read_clock(context: Arc<NodeContext>, node: NodeId, peer: Arc<Mutex<Peer>>) {
    let sent_at = context.clock.monotonic();
    let outcome = request_time(&context, node).await;

    // This process may have been paused after the response had arrived.
    let now = context.clock.monotonic();
    if let Outcome::Time(time) = outcome
        && now.since(sent_at) <= TIMEOUT
    {
        context.cluster_clock.on_heard(node, time, now);
    }

    *peer.lock() = Peer {
        is_in_flight: false,
        last: Some((outcome, now)),
    };
}

async fn request_time(context: &NodeContext, node: NodeId) -> Outcome {
    let Some(address) = context.broker_address(node) else {
        return Outcome::Failed;
    };

    let request = DescribeClusterRequest {
        unknown_tags: UnknownTags::single(NODE_CLOCK_TAG, Vec::new()),
        ..DescribeClusterRequest::default()
    };
    let response = context.peers.epochs.send_request(
        &address,
        &request,
        DESCRIBE_CLUSTER_VERSION,
        TIMEOUT,
        |response| read_response(&response, &context.cluster_id),
    );

    response.await.unwrap_or_else(|error| {
        tracing::debug!(%node, %error, "failed to read a broker's clock");
        Outcome::Failed
    })
}

fn read_response(response: &DescribeClusterResponse<'_>, cluster_id: &str) -> Outcome {
    if response.error_code != ErrorCode::None.code() || response.cluster_id != cluster_id {
        return Outcome::Failed;
    }

    let value = response.unknown_tags.get(NODE_CLOCK_TAG);
    match value.and_then(<[u8]>::first_chunk) {
        Some(millis) => Outcome::Time(Timestamp(i64::from_be_bytes(*millis))),
        None => Outcome::NoTime,
    }
}
