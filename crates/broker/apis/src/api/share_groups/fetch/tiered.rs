//! Share group reads of records that exist only in tiered storage.

use crate::Broker;
use crate::api::share_groups::fetch::plan::ShareFetchPlan;
use crate::request::caller::Caller;
use remote_log_runtime as tiers;
use remote_log_runtime::{RemoteReadRequest, TieredRecords, wait_max};
use std::sync::Arc;
use types::{ApiError, ErrorCode, Offset, TopicIdPartition};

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
    let read = read_with_timeout(broker, caller, plan, topic_partition, fetch_offset).await;

    let metrics = &broker.context.metrics.tiered_storage;
    match &read {
        Ok(read) => metrics.read_bytes.add(read.records.len() as u64),
        Err(error) => {
            metrics.read_failures.add(1);
            tracing::warn!(
                group = %plan.group,
                offset = fetch_offset,
                %error,
                "failed to read from tiered storage for a share group"
            );
        }
    }

    RemoteRead {
        topic_partition,
        fetch_offset,
        read,
    }
}

/// Reads from tiered storage. Returns no records if that takes longer than `remote.fetch.max.wait.ms`.
async fn read_with_timeout(
    broker: &Broker,
    caller: &Caller,
    plan: &ShareFetchPlan,
    tp: TopicIdPartition,
    fetch_offset: i64,
) -> Result<TieredRecords, ApiError> {
    let task = start_remote_fetch(broker, plan, tp, fetch_offset)?;
    let timeout = wait_max(&broker.replica_manager);

    match caller.timers().timeout(timeout, task).await {
        None => Ok(TieredRecords::default()),
        Some(Ok(read)) => read,
        Some(Err(_)) => Err(ApiError::new(
            ErrorCode::UnknownServerError,
            "internal error: the tiered storage read task panicked or was canceled",
        )),
    }
}

/// Starts to read one of the plan's partitions from tiered storage, at `fetch_offset`.
fn start_remote_fetch(
    broker: &Broker,
    plan: &ShareFetchPlan,
    tp: TopicIdPartition,
    fetch_offset: i64,
) -> Result<tokio::task::JoinHandle<Result<TieredRecords, ApiError>>, ApiError> {
    let target = plan
        .targets
        .iter()
        .find(|target| target.topic_partition == tp)
        .expect("the partition was just read, so it is in the fetch plan");
    let share_partition = target.share_partition.as_ref().map_err(Clone::clone)?;

    let isolation = plan.settings.isolation;
    let request = RemoteReadRequest {
        partition: Arc::clone(&share_partition.partition),
        offset: Offset(fetch_offset),
        visible_end: share_partition.partition.visible_end_offset(isolation),
        bytes_max: plan.bytes_max.min(BYTES_MAX),
        min_one_batch: true,
        isolation,
    };

    tiers::start_read(
        &broker.replica_manager,
        broker.remote_log_manager.as_ref(),
        request,
    )
}
