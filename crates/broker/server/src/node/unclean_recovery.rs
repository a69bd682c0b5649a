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
        let is_in_flight = Arc::strong_count(&self.0) > 1;
        if epoch.0 < 0 || is_in_flight {
            return;
        }

        let log_reports = &broker.replica_manager.partitions.log_reports;
        let reports = log_reports.next_batch(broker.context.quorum.epoch(), epoch);
        if reports.is_empty() {
            return;
        }

        let broker = Arc::clone(broker);
        let in_flight = Arc::clone(&self.0);
        requests.add(async move {
            send_reports(&broker, epoch, &reports).await;
            drop(in_flight);
        });
    }
}

/// Sends one batch of log reports. After a retriable error they stay pending, and are sent again on a later tick.
async fn send_reports(broker: &Broker, epoch: BrokerEpoch, reports: &[LogReport]) {
    let request = LogReport::build_request(broker.context.node_id, epoch, reports);
    let controller = &broker.context.controller;
    let code = match controller.send_request(0, &request, REQUEST_TIMEOUT).await {
        Ok(response) => {
            ErrorCode::from_code(response.error_code).unwrap_or(ErrorCode::UnknownServerError)
        }
        Err(error) => error.code,
    };

    match code {
        ErrorCode::NotController
        | ErrorCode::RequestTimedOut
        | ErrorCode::StaleBrokerEpoch
        | ErrorCode::BrokerIdNotRegistered
        | ErrorCode::KafkaStorageError => return,
        // A Kafka controller returns UNSUPPORTED_VERSION if the metadata does not record log directories.
        ErrorCode::None | ErrorCode::UnsupportedVersion => {}
        _ => tracing::error!(?code, "the controller rejected this broker's log reports"),
    }

    let log_reports = &broker.replica_manager.partitions.log_reports;
    log_reports.mark_processed(reports);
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
        .filter(|(_, event)| !matches!(event, RecoveryEvent::Blocked(_)))
        .count();
    let metrics = &broker.context.metrics.replicas;
    metrics.unclean_recoveries.add(elected as u64);

    for (partition, event) in &events {
        match event {
            RecoveryEvent::Elected {
                leader,
                log_end_offsets,
            } => {
                tracing::warn!(%partition, %leader, ?log_end_offsets, "no in-sync replica is available; elected the replica with the most complete log");
            }
            RecoveryEvent::ElectedWithoutReport(leader) => {
                tracing::warn!(%partition, %leader, "no in-sync replica is available; elected a replica that has not reported its log");
            }
            RecoveryEvent::Blocked(reason) => {
                tracing::warn!(%partition, %reason, "no in-sync replica is available; cannot elect a leader yet");
            }
        }
    }

    Ok(())
}
