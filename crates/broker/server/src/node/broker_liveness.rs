//! Fast broker failure detection. The active controller keeps a connection to every unfenced broker. When a broker's
//! process exits, that connection closes and the attempt to reconnect is refused. The controller then elects new
//! leaders immediately instead of waiting for the session timeout.
//! If a live broker is mistaken for a dead one, the only cost is a leader change, because the broker's next heartbeat
//! unfences it.

use apis::Broker;
use controller::is_thalweg_incarnation;
use metadata::BrokerRegistration;
use network::{ExitWatchGuard, PeerAddress, PeerWatchEvent};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use types::{BrokerEpoch, NodeId};

/// Decides whether a refused connection means that a broker's process has ended.
struct ExitDetector {
    has_listened: AtomicBool,
    /// Whether the broker is expected to be listening, so that a refused connection counts as an exit even if no
    /// connection has ever succeeded.
    /// The first refused connection clears this flag. Otherwise a live broker would be fenced repeatedly if a firewall
    /// always rejects the controller's connections.
    should_listen: AtomicBool,
}

impl ExitDetector {
    fn new(should_listen: bool) -> Self {
        Self {
            has_listened: AtomicBool::new(false),
            should_listen: AtomicBool::new(should_listen),
        }
    }

    /// Returns whether a refused connection means that the broker's process has exited. `has_listened` is true if the
    /// controller has connected to the broker at least once since it started watching the broker.
    fn has_exited(&self, has_listened: bool) -> bool {
        let had_listened = self.has_listened.fetch_or(has_listened, Ordering::Relaxed);
        if has_listened || had_listened {
            return true;
        }

        self.should_listen.swap(false, Ordering::Relaxed)
    }
}

/// The controller's liveness monitoring state for one broker in one broker epoch.
struct WatchedBroker {
    epoch: BrokerEpoch,
    /// Decides whether a refused connection means that the broker has exited. It is kept while the broker is fenced,
    /// because a heartbeat that was in flight when the broker died may unfence the broker again.
    exit_detector: Arc<ExitDetector>,
    /// The connection that the controller keeps open to detect when the broker exits. Present only while the broker is
    /// unfenced.
    watch: Option<ExitWatchGuard>,
}

impl WatchedBroker {
    /// Creates the state for broker `other`, without a connection. `is_takeover` is true if this node has just become
    /// the active controller.
    fn new(broker: &Broker, other: &BrokerRegistration, is_takeover: bool) -> Self {
        // If a broker was already unfenced when this controller took over, expect it to be listening. It may
        // have died together with the previous controller. A Thalweg broker listens before it is unfenced.
        let has_served = is_takeover && !other.is_fenced();
        let listens = has_served || is_thalweg_incarnation(other.record.incarnation_id);
        let should_listen = listens && inter_broker_endpoint(broker, other).is_some();

        WatchedBroker {
            epoch: other.epoch(),
            exit_detector: Arc::new(ExitDetector::new(should_listen)),
            watch: None,
        }
    }
}

/// The brokers that the controller monitors for process exit. `None` unless this node is the active controller.
#[derive(Default)]
pub(super) struct BrokerLivenessWatches(Option<BTreeMap<NodeId, WatchedBroker>>);

impl BrokerLivenessWatches {
    /// If this node is the active controller, makes it monitor exactly the currently unfenced brokers for process exit.
    pub(super) fn update(&mut self, broker: &Arc<Broker>) {
        if !broker.context.quorum.is_active() {
            self.0 = None;
            return;
        }

        let image = broker.context.image();
        let is_takeover = self.0.is_none();
        let watched_brokers = self.0.get_or_insert_default();

        // A broker that has registered again is a new process, which needs a new watch.
        watched_brokers.retain(|node, watched| match image.broker(*node) {
            Some(other) => other.epoch() == watched.epoch,
            None => false,
        });

        for other in image.brokers() {
            if other.node() == broker.context.node_id {
                continue;
            }

            let watched = watched_brokers
                .entry(other.node())
                .or_insert_with(|| WatchedBroker::new(broker, other, is_takeover));
            if other.is_fenced() {
                watched.watch = None;
            } else if watched.watch.is_none() {
                watched.watch = watch_broker(broker, other, Arc::clone(&watched.exit_detector));
            }
        }
    }
}

/// Returns the inter-broker endpoint of broker `other`. A controller-only node has no inter-broker listener of its own,
/// so it knows that listener's name only if the name is configured.
fn inter_broker_endpoint<'r>(
    broker: &Broker,
    other: &'r BrokerRegistration,
) -> Option<(&'r str, u16)> {
    if let Some(endpoint) = other.endpoint(&broker.context.inter_broker_listener) {
        return Some(endpoint);
    }

    let configured_name = broker.context.config.configured_inter_broker_listener();
    other.endpoint(&configured_name.to_ascii_uppercase())
}

/// Starts watching broker `other`, and fences it when its process exits. Returns `None` if the broker has no listener.
/// If the broker's inter-broker listener is unknown, its first listener is watched instead. The controller may be
/// unable to reach that listener at all, so a refused connection then counts as an exit only if an earlier connection
/// succeeded.
fn watch_broker(
    broker: &Broker,
    other: &BrokerRegistration,
    detector: Arc<ExitDetector>,
) -> Option<ExitWatchGuard> {
    let (host, port) = match inter_broker_endpoint(broker, other) {
        Some(endpoint) => endpoint,
        None => {
            let first = other.record.end_points.first()?;
            (&*first.host, first.port)
        }
    };
    let address = PeerAddress {
        host: host.to_owned(),
        port,
    };

    let node = other.node();
    let epoch = other.epoch();
    let quorum = Arc::downgrade(&broker.context.quorum);
    let on_event = move |event: PeerWatchEvent| {
        let PeerWatchEvent::Refused { has_listened } = event else {
            return;
        };
        if !detector.has_exited(has_listened) {
            return;
        }

        let Some(quorum) = quorum.upgrade() else {
            return;
        };
        if let Err(error) = quorum.fence_exited_broker(node, epoch) {
            tracing::error!(%error, "failed to fence an exited broker");
        }
    };

    let probes = &broker.context.peers.liveness_probes;
    Some(probes.watch_for_exit(&address, Box::new(on_event)))
}

#[cfg(test)]
mod tests {
    use super::ExitDetector;
    use controller::{is_thalweg_incarnation, new_incarnation_id};
    use types::{SeededRng, Uuid};

    #[test]
    fn incarnation_ids_are_distinguishable_from_random_uuids() {
        let mut rng = SeededRng::new(1);
        for _ in 0..100 {
            assert!(is_thalweg_incarnation(new_incarnation_id(&mut rng)));
            assert!(!is_thalweg_incarnation(Uuid::random(&mut rng)));
        }
    }

    #[test]
    fn refused_connection_counts_as_broker_exit_after_an_earlier_connection_succeeded() {
        let detector = ExitDetector::new(false);
        assert_eq!(
            [false, true, false, false].map(|seen| detector.has_exited(seen)),
            [false, true, true, true]
        );
    }

    #[test]
    fn unreachable_broker_is_fenced_at_most_once() {
        let detector = ExitDetector::new(true);
        assert_eq!(
            [false; 3].map(|seen| detector.has_exited(seen)),
            [true, false, false]
        );
    }
}
