//! Share group reads of records that exist only in tiered storage.

use super::Plan;
use crate::Broker;
use crate::request::caller::Caller;
use remote_log_runtime as tiers;
use remote_log_runtime::{TieredRecords, Wanted, wait_max};
use share_coordinator::sessions::Place;
use std::sync::Arc;
use types::{ErrorCode, Offset, Refusal};

/// The maximum bytes per remote read. The first batch is returned in full regardless of size.
const BYTES_MAX: usize = 1 << 20;

/// The result of a remote read of one partition from an offset.
pub(super) struct Brought {
    pub(super) place: Place,
    pub(super) from: i64,
    pub(super) read: Result<TieredRecords, Refusal>,
}

/// Fetches records from tiered storage, starting at an offset. Returns no records if the store takes too long.
pub(super) async fn bring(broker: &Broker, caller: &Caller, plan: &Plan, (place, from): (Place, i64)) -> Brought {
    let read = match begin(broker, plan, place, from) {
        Ok(reading) => match caller.timers().within(wait_max(&broker.manager), reading).await {
            None => Ok(TieredRecords::default()),
            Some(read) => read.unwrap_or_else(|_| {
                Err(Refusal::new(
                    ErrorCode::UnknownServerError,
                    "internal error: a tiered storage read broke an invariant",
                ))
            }),
        },
        Err(refusal) => Err(refusal),
    };
    match &read {
        Ok(read) => broker.context.metrics.tiers.read_bytes.add(read.records.len() as u64),
        Err(refusal) => {
            broker.context.metrics.tiers.read_failures.add(1);
            tracing::warn!(group = %plan.group, offset = from, %refusal, "failed to read from tiered storage for a share group");
        }
    }
    Brought { place, from, read }
}

fn begin(
    broker: &Broker,
    plan: &Plan,
    place: Place,
    from: i64,
) -> Result<tokio::task::JoinHandle<Result<TieredRecords, Refusal>>, Refusal> {
    let target = plan
        .targets
        .iter()
        .find(|target| target.place == place)
        .expect("the partition was just read, so it is in the fetch plan");
    let partition = Arc::clone(&target.held.as_ref().map_err(Clone::clone)?.partition);
    let (offset, bytes_max) = (Offset(from), plan.bytes_max.min(BYTES_MAX));
    let isolation = plan.settings.isolation;
    tiers::begin(
        &broker.manager,
        broker.tiers.as_ref(),
        Wanted { partition, offset, bytes_max, at_least_one: true, isolation },
    )
}
