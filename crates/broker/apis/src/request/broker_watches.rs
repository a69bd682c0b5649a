//! Watches the other brokers, so that this one notices a death at the same moment as their clients.

use metadata::{BrokerRegistration, MetadataImage};
use network::{ExitWatchGuard, PeerAddress, PeerTransport, PeerWatchEvent};
use node_context::NodeContext;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use types::{BrokerEpoch, Clock, MonotonicTime, NodeId};

/// How long a broker can be suspect. If it is not fenced by then, it is probably alive and only unreachable from here.
const SUSPICION_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which the suspects are checked while responses are waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// This broker's idle connections to the other brokers.
pub struct BrokerWatches {
    local_node: NodeId,
    inter_broker_listener: String,
    transport: Arc<dyn PeerTransport>,
    clock: Arc<dyn Clock>,
    brokers: Mutex<BTreeMap<NodeId, WatchedBroker>>,
    /// Whether a task is checking the suspects on behalf of all waiting responses.
    is_polling: AtomicBool,
    no_suspects: Notify,
}

struct WatchedBroker {
    epoch: BrokerEpoch,
    /// `None` once the broker is fenced. The entry stays, because requests see the new metadata only later.
    connection: Option<ExitWatchGuard>,
    /// When the connection was lost, unless it has been restored.
    lost_at: Arc<Mutex<Option<MonotonicTime>>>,
}

impl BrokerWatches {
    /// Creates the watches of broker `local_node`. No connection is opened before the first metadata update.
    pub fn new(
        local_node: NodeId,
        inter_broker_listener: &str,
        transport: Arc<dyn PeerTransport>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            local_node,
            inter_broker_listener: inter_broker_listener.to_owned(),
            transport,
            clock,
            brokers: Mutex::default(),
            is_polling: AtomicBool::new(false),
            no_suspects: Notify::new(),
        }
    }

    /// Watches exactly the other brokers that are unfenced in `image`.
    pub fn on_metadata_update(&self, image: &MetadataImage) {
        let mut brokers = self.brokers.lock();
        brokers.retain(|node, _| image.broker(*node).is_some());

        for other in image.brokers() {
            let node = other.node();
            if node == self.local_node {
                continue;
            }

            // The entry stays, because requests see this image only later and must still treat the broker as suspect.
            if other.is_fenced() {
                if let Some(watched) = brokers.get_mut(&node) {
                    watched.connection = None;
                }
                continue;
            }

            let is_watched = brokers.get(&node).is_some_and(|watched| {
                watched.epoch == other.epoch() && watched.connection.is_some()
            });
            if !is_watched {
                brokers.insert(node, self.watch(other));
            }
        }
    }

    /// Opens an idle connection to another broker, and tracks since when that connection has been lost.
    fn watch(&self, other: &BrokerRegistration) -> WatchedBroker {
        let lost_at: Arc<Mutex<Option<MonotonicTime>>> = Arc::default();

        let shared_lost_at = Arc::clone(&lost_at);
        let clock = Arc::clone(&self.clock);
        let on_event = move |event: PeerWatchEvent| {
            let mut lost_at = shared_lost_at.lock();
            match event {
                PeerWatchEvent::Connected => *lost_at = None,
                PeerWatchEvent::Closed | PeerWatchEvent::Refused { .. } => {
                    // Failed reconnections do not extend the suspicion.
                    lost_at.get_or_insert_with(|| clock.monotonic());
                }
            }
        };

        let endpoint = other.endpoint(&self.inter_broker_listener);
        let connection = endpoint.map(|(host, port)| {
            let address = PeerAddress {
                host: host.to_owned(),
                port,
            };
            self.transport.watch_for_exit(&address, Box::new(on_event))
        });

        WatchedBroker {
            epoch: other.epoch(),
            connection,
            lost_at,
        }
    }

    /// Waits until no broker is suspect. All waiting callers share one task that polls for this.
    pub(crate) async fn wait_for_no_suspects(self: &Arc<Self>, context: &Arc<NodeContext>) {
        loop {
            // Subscribe before the check, so that no notification is lost in between.
            let notified = self.no_suspects.notified();
            if !self.has_suspects(&context.quorum.borrow_image()) {
                return;
            }

            let was_polling = self.is_polling.swap(true, Ordering::AcqRel);
            if !was_polling {
                tokio::task::spawn_local(Arc::clone(self).poll_suspects(Arc::clone(context)));
            }

            notified.await;
        }
    }

    async fn poll_suspects(self: Arc<Self>, context: Arc<NodeContext>) {
        while self.has_suspects(&context.quorum.borrow_image()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        self.is_polling.store(false, Ordering::Release);
        self.no_suspects.notify_waiters();
    }

    /// Returns whether a broker that is unfenced in `image` is suspect.
    pub(crate) fn has_suspects(&self, image: &MetadataImage) -> bool {
        let brokers = self.brokers.lock();

        brokers.iter().any(|(node, watched)| {
            let Some(lost_at) = *watched.lost_at.lock() else {
                return false;
            };
            if self.clock.monotonic().since(lost_at) >= SUSPICION_TIMEOUT {
                return false;
            }

            image
                .broker(*node)
                .is_some_and(|other| other.epoch() == watched.epoch && !other.is_fenced())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::BrokerWatches;
    use metadata::{MetadataChanges, MetadataImage};
    use network::{
        ExitWatchGuard, PeerAddress, PeerExitCallback, PeerRequest, PeerTransport, PeerWatchEvent,
        ResponseCallback,
    };
    use parking_lot::Mutex;
    use protocol::messages::register_broker_record::{BrokerEndpoint, RegisterBrokerRecord};
    use std::sync::Arc;
    use test_util::ManualClock;
    use types::NodeId;

    #[derive(Default)]
    struct WatchOnlyTransport(Mutex<Vec<PeerExitCallback>>);

    impl std::fmt::Debug for WatchOnlyTransport {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("WatchOnlyTransport")
        }
    }

    impl PeerTransport for WatchOnlyTransport {
        fn send(&self, _: &PeerAddress, request: PeerRequest, _: ResponseCallback) {
            panic!("a broker was probed: {request:?}");
        }

        fn watch_for_exit(&self, _: &PeerAddress, on_exit: PeerExitCallback) -> ExitWatchGuard {
            self.0.lock().push(on_exit);
            Box::new(())
        }
    }

    fn image_with_broker(fenced: bool) -> MetadataImage {
        let end_points = vec![BrokerEndpoint {
            name: "PLAINTEXT".into(),
            ..BrokerEndpoint::default()
        }];
        let record = RegisterBrokerRecord {
            broker_id: 2,
            fenced,
            end_points,
            ..RegisterBrokerRecord::default()
        };
        let mut image = MetadataImage::default();
        image.apply(&record.into(), &mut MetadataChanges::default());
        image
    }

    #[test]
    fn broker_is_suspect_until_it_reconnects_is_fenced_or_has_been_unreachable_for_long() {
        let (transport, clock) = (
            Arc::new(WatchOnlyTransport::default()),
            Arc::new(ManualClock::default()),
        );
        let watches = BrokerWatches::new(
            NodeId(1),
            "PLAINTEXT",
            Arc::<WatchOnlyTransport>::clone(&transport),
            Arc::<ManualClock>::clone(&clock),
        );
        let (serving, fenced) = (image_with_broker(false), image_with_broker(true));
        (0..2).for_each(|_| watches.on_metadata_update(&serving));
        assert_eq!(
            (transport.0.lock().len(), watches.has_suspects(&serving)),
            (1, false)
        );
        let is_suspect_after = |event| {
            (transport.0.lock()[0])(event);
            watches.has_suspects(&serving)
        };
        assert!(is_suspect_after(PeerWatchEvent::Closed));
        clock.advance(4_999);
        assert!(is_suspect_after(PeerWatchEvent::Refused {
            has_listened: true
        }));
        clock.advance(1);
        assert!(!is_suspect_after(PeerWatchEvent::Refused {
            has_listened: true
        }));
        assert!(!is_suspect_after(PeerWatchEvent::Connected));
        assert!(is_suspect_after(PeerWatchEvent::Closed));
        watches.on_metadata_update(&fenced);
        assert!(
            watches.has_suspects(&serving),
            "responses should wait until the fencing is published"
        );
        assert!(!watches.has_suspects(&fenced));
        watches.on_metadata_update(&serving);
        assert_eq!(
            (transport.0.lock().len(), watches.has_suspects(&serving)),
            (2, false)
        );
    }
}
