//! Broker sessions: records heartbeats and process exits without taking the quorum lock, and fences brokers.
//!
//! The controller applies the recorded events before it handles each operation. A heartbeat therefore extends the
//! session from the time it arrived, even if a slow disk delays the controller or this node becomes the active
//! controller only later.

use crate::MetadataQuorum;
use controller::{Controller, VersionedRecord};
use protocol::metadata_record::MetadataRecord;
use types::{ApiError, BrokerEpoch, MonotonicTime, NodeId};

impl MetadataQuorum {
    /// Fences a broker whose process has exited. If that cannot be done immediately, a later call to
    /// [`MetadataQuorum::fence_brokers`] does it.
    ///
    /// # Errors
    /// Returns KAFKA_STORAGE_ERROR if the metadata log has failed.
    pub fn fence_exited_broker(&self, broker: NodeId, epoch: BrokerEpoch) -> Result<(), ApiError> {
        self.sessions.record_exit(broker, epoch);
        self.fence_brokers()
    }

    /// Fences the brokers whose session has expired or whose process has exited. Does not wait for the disk.
    ///
    /// # Errors
    /// Returns KAFKA_STORAGE_ERROR if the metadata log has failed.
    pub fn fence_brokers(&self) -> Result<(), ApiError> {
        if !self.is_active() {
            drop(self.sessions.take_exits());
            return Ok(());
        }

        // Read the clock before applying the recorded heartbeats. In the opposite order, a heartbeat that arrived
        // between the two steps would be missed and its broker's session could appear expired.
        let now = self.deps.clock.monotonic();
        let mut fenced = Vec::new();
        self.try_append(|controller| self.fencing_records(controller, now, &mut fenced))?;

        for (broker, reason) in fenced {
            tracing::warn!(%broker, "fencing a broker: {reason}");
        }
        Ok(())
    }

    /// Returns the records that fence brokers. Adds each broker and the reason to `fenced`, so that the caller can log
    /// them after it has released the quorum lock.
    fn fencing_records(
        &self,
        controller: &mut Controller,
        now: MonotonicTime,
        fenced: &mut Vec<(NodeId, String)>,
    ) -> Vec<VersionedRecord> {
        let exited = self.sessions.take_exits();
        let records = controller.fence_expired_brokers(now, self.node, &exited);

        for (record, _) in &records {
            let MetadataRecord::BrokerRegistrationChange(change) = record else {
                continue;
            };

            let broker = NodeId(change.broker_id);
            let has_exited = exited.get(&broker) == Some(&BrokerEpoch(change.broker_epoch));
            let reason = if has_exited {
                "it refuses connections, so its process has exited".to_owned()
            } else {
                session_expiry_reason(now, controller.last_heartbeat(broker))
            };
            fenced.push((broker, reason));
        }
        records
    }
}

fn session_expiry_reason(now: MonotonicTime, last_heartbeat: Option<MonotonicTime>) -> String {
    match last_heartbeat {
        Some(received_at) => format!(
            "no heartbeat for {} ms (broker.session.timeout.ms)",
            now.since(received_at).as_millis()
        ),
        None => "no heartbeat since this controller became active (broker.session.timeout.ms)"
            .to_owned(),
    }
}
