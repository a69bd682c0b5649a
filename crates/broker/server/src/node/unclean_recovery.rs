//! The heartbeat thread's part in unclean recovery: a broker sends its log reports, and the active controller elects
//! leaders from them. Like all code on that thread, it must not block.

use super::background_requests::BackgroundRequests;
use apis::Broker;
use controller::{LogReport, RecoveryEvent};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::{ApiError, BrokerEpoch, ErrorCode, MonotonicTime};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends this broker's log reports, one request at a time. The request in flight holds a clone of the `Arc`.
#[derive(Default)]
pub(super) struct LogReportSender(Arc<()>);

impl LogReportSender {
    /// Sends the reports that the active controller has not acknowledged, if there are any.
    pub(super) fn send(&self, broker: &Arc<Broker>, requests: &mut BackgroundRequests) {
        let epoch = BrokerEpoch(broker.context.epoch.load(Ordering::Acquire));
        if epoch.0 < 0 || Arc::strong_count(&self.0) > 1 {
            return;
        }
        let controller_epoch = broker.context.quorum.epoch();
        let reports = broker
            .replica_manager
            .partitions
            .log_reports
            .next_batch(controller_epoch, epoch);
        if reports.is_empty() {
            return;
        }
        let (broker, in_flight) = (Arc::clone(broker), Arc::clone(&self.0));
        requests.add(async move {
            use ErrorCode::{
                BrokerIdNotRegistered, KafkaStorageError, NotController, RequestTimedOut,
                StaleBrokerEpoch,
            };
            let request = LogReport::build_request(broker.context.node_id, epoch, &reports);
            let code = match broker
                .context
                .controller
                .send_request(0, &request, REQUEST_TIMEOUT)
                .await
            {
                Ok(response) => ErrorCode::from_code(response.error_code)
                    .unwrap_or(ErrorCode::UnknownServerError),
                Err(error) => error.code,
            };
            match code {
                NotController
                | RequestTimedOut
                | StaleBrokerEpoch
                | BrokerIdNotRegistered
                | KafkaStorageError => {
                    return;
                }
                // A Kafka controller returns UNSUPPORTED_VERSION if the metadata does not record log directories.
                ErrorCode::None | ErrorCode::UnsupportedVersion => {}
                _ => tracing::error!(?code, "the controller rejected this broker's log reports"),
            }
            broker
                .replica_manager
                .partitions
                .log_reports
                .mark_processed(&reports);
            drop(in_flight);
        });
    }
}

/// If this node is the active controller, elects leaders for the partitions that can be recovered.
pub(super) fn recover_partitions(broker: &Broker, now: MonotonicTime) -> Result<(), ApiError> {
    let mut events = Vec::new();
    // If the quorum is busy, the next tick tries again.
    broker.context.quorum.try_append(|controller| {
        let result = controller.recover_partitions(now);
        events = result.response;
        result.records
    })?;
    let elected = events
        .iter()
        .filter(|(_, event)| matches!(event, RecoveryEvent::Elected { .. }))
        .count();
    broker
        .context
        .metrics
        .replicas
        .unclean_recoveries
        .add(elected as u64);
    for (partition, event) in &events {
        match event {
            RecoveryEvent::Elected {
                leader,
                log_end_offsets,
            } => {
                tracing::warn!(%partition, %leader, ?log_end_offsets, "no in-sync replica is available; elected the replica with the most complete log");
            }
            RecoveryEvent::Blocked(reason) => {
                tracing::warn!(%partition, %reason, "no in-sync replica is available; cannot elect a leader yet");
            }
        }
    }
    Ok(())
}
