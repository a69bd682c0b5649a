//! Brokers that have just died, which librdkafka is still told of.
//!
//! librdkafka ends the thread of a broker that a Metadata answer no longer lists. If the same answer moves that
//! broker's partitions, the ending thread may undo the move. They then stand still until the client's next look at its
//! topics, up to a second later. So it first hears of the new leaders, and one session later that the broker has gone.
//! Apache Kafka lists a dead broker for a session too.

use metadata::{BrokerRegistration, MetadataImage};
use network::ClientSoftware;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{Clock, Monotonic, NodeId};

/// The brokers that serve, and those that have stopped doing so without a handover.
pub struct Departed {
    clock: Arc<dyn Clock>,
    listed_for_ms: i64,
    /// Until when each is listed; `None` while it serves.
    brokers: Mutex<BTreeMap<NodeId, Option<Monotonic>>>,
}

impl Departed {
    /// Creates the list. A fenced broker stays in it for `listed_for_ms`.
    pub fn new(clock: Arc<dyn Clock>, listed_for_ms: i64) -> Self {
        Self { clock, listed_for_ms, brokers: Mutex::default() }
    }

    /// Follows the metadata, and logs each broker that has gone. Must see an image before requests do.
    pub fn publish(&self, image: &MetadataImage) {
        let until = self.clock.monotonic().plus_millis(self.listed_for_ms);
        let mut brokers = self.brokers.lock();
        let state = |broker: &BrokerRegistration| match brokers.get(&broker.node()) {
            _ if broker.is_shutting_down() => None,
            _ if !broker.is_fenced() => Some((broker.node(), None)),
            known => known.map(|listed| (broker.node(), listed.or(Some(until)))),
        };
        let now: BTreeMap<_, _> = image.brokers().filter_map(state).collect();
        for (node, listed) in &now {
            // A node that is alone fences itself at each stop and start.
            if listed.is_some() && brokers.get(node) == Some(&None) && image.brokers().count() > 1 {
                tracing::info!(broker = %node, "the broker is fenced: its process has ended, or its session");
            }
        }
        *brokers = now;
    }

    /// Whether a broker that is fenced is still listed.
    pub(crate) fn is_listed(&self, node: NodeId) -> bool {
        let now = self.clock.monotonic();
        self.brokers.lock().get(&node).is_some_and(|until| until.is_none_or(|until| now < until))
    }
}

/// Whether a client is librdkafka, by the names that it and the libraries around it give themselves.
pub(crate) fn is_librdkafka(software: &ClientSoftware) -> bool {
    software.name.contains("rdkafka") || software.name.starts_with("confluent-kafka")
}

#[cfg(test)]
mod tests {
    use super::Arc;
    use super::Departed;
    use super::MetadataImage;
    use super::NodeId;
    use metadata::Changes;
    use protocol::messages::register_broker_record::RegisterBrokerRecord;
    use test_util::ManualClock;

    fn image(fenced: bool) -> MetadataImage {
        let mut image = MetadataImage::default();
        let record = RegisterBrokerRecord { broker_id: 1, fenced, ..RegisterBrokerRecord::default() };
        image.apply(&record.into(), &mut Changes::default());
        image
    }

    #[test]
    fn a_broker_is_listed_for_one_session_after_it_has_served() {
        let clock = Arc::new(ManualClock::default());
        let departed = Departed::new(Arc::<ManualClock>::clone(&clock), 3_000);
        departed.publish(&image(true));
        assert!(!departed.is_listed(NodeId(1)), "it has not served yet");
        departed.publish(&image(false));
        clock.advance(10_000);
        departed.publish(&image(true));
        clock.advance(2_999);
        departed.publish(&image(true));
        assert!(departed.is_listed(NodeId(1)));
        clock.advance(1);
        assert!(!departed.is_listed(NodeId(1)));
    }
}
