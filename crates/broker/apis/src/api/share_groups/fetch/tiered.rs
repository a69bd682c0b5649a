//! Share group reads of records that exist only in tiered storage.

use super::ShareFetchPlan;
use crate::Broker;
use crate::request::caller::Caller;
use remote_log_runtime as tiers;
use remote_log_runtime::{RemoteReadRequest, TieredRecords, wait_max};
use share_coordinator::sessions::TopicIdPartition;
use std::sync::Arc;
use types::{ApiError, ErrorCode, Offset};

/// The maximum bytes per remote read. The first batch is returned in full regardless of size.
const BYTES_MAX: usize = 1 << 20;

/// The result of a remote read of one partition from an offset.
pub(super) struct RemoteRead {
    pub(super) topic_partition: TopicIdPartition,
    pub(super) fetch_offset: i64,
    pub(super) read: Result<TieredRecords, ApiError>,
}

/// Fetches records from tiered storage, starting at an offset. Returns no records if the store takes too long.
pub(super) async fn fetch_remote(
    broker: &Broker,
    caller: &Caller,
    plan: &ShareFetchPlan,
    (topic_partition, fetch_offset): (TopicIdPartition, i64),
) -> RemoteRead {
    let read = match start_remote_fetch(broker, plan, topic_partition, fetch_offset) {
        Ok(reading) => match caller
            .timers()
            .timeout(wait_max(&broker.replica_manager), reading)
            .await
        {
            None => Ok(TieredRecords::default()),
            Some(read) => read.unwrap_or_else(|_| {
                Err(ApiError::new(
                    ErrorCode::UnknownServerError,
                    "internal error: the tiered storage read task panicked or was canceled",
                ))
            }),
        },
        Err(error) => Err(error),
    };
    match &read {
        Ok(read) => broker
            .context
            .metrics
            .tiered_storage
            .read_bytes
            .add(read.records.len() as u64),
        Err(error) => {
            broker.context.metrics.tiered_storage.read_failures.add(1);
            tracing::warn!(group = %plan.group, offset = fetch_offset, %error, "failed to read from tiered storage for a share group");
        }
    }
    RemoteRead {
        topic_partition,
        fetch_offset,
        read,
    }
}

fn start_remote_fetch(
    broker: &Broker,
    plan: &ShareFetchPlan,
    tp: TopicIdPartition,
    from: i64,
) -> Result<tokio::task::JoinHandle<Result<TieredRecords, ApiError>>, ApiError> {
    let target = plan
        .targets
        .iter()
        .find(|target| target.topic_partition == tp)
        .expect("the partition was just read, so it is in the fetch plan");
    let partition = Arc::clone(
        &target
            .share_partition
            .as_ref()
            .map_err(Clone::clone)?
            .partition,
    );
    let (offset, bytes_max) = (Offset(from), plan.bytes_max.min(BYTES_MAX));
    let isolation = plan.settings.isolation;
    let visible_end = partition.visible_end_offset(isolation);
    tiers::start_read(
        &broker.replica_manager,
        broker.remote_log_manager.as_ref(),
        RemoteReadRequest {
            partition,
            offset,
            visible_end,
            bytes_max,
            min_one_batch: true,
            isolation,
        },
    )
}
