//! Tracks recently fenced brokers, which are still listed in Metadata responses to librdkafka.
//! librdkafka terminates a broker's thread when a Metadata response no longer lists that broker. If the same response
//! also assigns new leaders to the broker's partitions, the terminating thread may undo the leader change. The
//! partitions then stall until the client's next topic scan, up to a second later.
//! To avoid this, responses report the new leaders immediately but keep listing the fenced broker for one session
//! timeout. Apache Kafka also lists a dead broker for one session timeout.

use metadata::MetadataImage;
use network::ClientSoftware;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{Clock, MonotonicTime, NodeId};

/// Tracks the active brokers, and the brokers that were recently fenced without a controlled shutdown.
pub struct RecentlyFencedBrokers {
    clock: Arc<dyn Clock>,
    retention_ms: i64,
    brokers: Mutex<BTreeMap<NodeId, Listing>>,
}

/// Why a broker is listed in Metadata responses.
#[derive(Clone, Copy)]
enum Listing {
    Active,
    /// The broker is fenced, and stays listed until this time.
    Fenced {
        until: MonotonicTime,
    },
}

impl RecentlyFencedBrokers {
    /// Creates an empty tracker. A fenced broker stays listed in Metadata responses for `retention_ms`.
    pub fn new(clock: Arc<dyn Clock>, retention_ms: i64) -> Self {
        Self {
            clock,
            retention_ms,
            brokers: Mutex::default(),
        }
    }

    /// Applies a metadata image. Must be called before requests see the image.
    pub fn on_metadata_update(&self, image: &MetadataImage) {
        let until = self.clock.monotonic().plus_millis(self.retention_ms);
        let mut brokers = self.brokers.lock();

        let mut updated = BTreeMap::new();
        for broker in image.brokers() {
            if broker.is_shutting_down() {
                continue;
            }

            let listing = if broker.is_fenced() {
                match brokers.get(&broker.node()) {
                    Some(Listing::Active) => Listing::Fenced { until },
                    Some(already_fenced @ Listing::Fenced { .. }) => *already_fenced,
                    // The broker was never seen active, or it shut down in a controlled way.
                    None => continue,
                }
            } else {
                Listing::Active
            };
            updated.insert(broker.node(), listing);
        }

        *brokers = updated;
    }

    /// Returns whether a fenced broker should still be listed in Metadata responses.
    pub(crate) fn is_listed(&self, node: NodeId) -> bool {
        let now = self.clock.monotonic();

        match self.brokers.lock().get(&node) {
            Some(Listing::Active) => true,
            Some(Listing::Fenced { until }) => now < *until,
            None => false,
        }
    }
}

/// Returns whether the client software name is that of librdkafka or a library that wraps it.
pub(crate) fn is_librdkafka(software: &ClientSoftware) -> bool {
    software.name.contains("rdkafka") || software.name.starts_with("confluent-kafka")
}

#[cfg(test)]
mod tests {
    use super::Arc;
    use super::MetadataImage;
    use super::NodeId;
    use super::RecentlyFencedBrokers;
    use metadata::MetadataChanges;
    use protocol::messages::register_broker_record::RegisterBrokerRecord;
    use test_util::ManualClock;

    fn image_with_broker(fenced: bool) -> MetadataImage {
        let mut image = MetadataImage::default();
        let record = RegisterBrokerRecord {
            broker_id: 1,
            fenced,
            ..RegisterBrokerRecord::default()
        };
        image.apply(&record.into(), &mut MetadataChanges::default());
        image
    }

    #[test]
    fn fenced_broker_stays_listed_for_one_session_timeout() {
        let clock = Arc::new(ManualClock::default());
        let recently_fenced = RecentlyFencedBrokers::new(Arc::<ManualClock>::clone(&clock), 3_000);
        recently_fenced.on_metadata_update(&image_with_broker(true));
        assert!(
            !recently_fenced.is_listed(NodeId(1)),
            "a broker that was never active should not be listed"
        );
        recently_fenced.on_metadata_update(&image_with_broker(false));
        clock.advance(10_000);
        recently_fenced.on_metadata_update(&image_with_broker(true));
        clock.advance(2_999);
        recently_fenced.on_metadata_update(&image_with_broker(true));
        assert!(recently_fenced.is_listed(NodeId(1)));
        clock.advance(1);
        assert!(!recently_fenced.is_listed(NodeId(1)));
    }
}
