//! Checks that a response of a read-ahead series continues a follower's log.

use partition::partition::{FetchPosition, Partition};
use protocol::custom_tagged_fields::FETCH_PURPOSE_TAG;
use protocol::messages::fetch_response::PartitionData;
use replication::ReadPosition;

/// Returns the position from which the leader has read a partition in a continuation, if the local log ends there.
/// `data` is then the response to the fetch that this follower would send now. `listed` is the session's position.
pub(super) fn continued_position(
    partition: &Partition,
    listed: FetchPosition,
    data: &PartitionData<'_>,
) -> Option<FetchPosition> {
    let read_from = ReadPosition::from_bytes(data.unknown_tags.get(FETCH_PURPOSE_TAG)?)?;
    let current = partition.fetch_position()?;

    let log_end = ReadPosition {
        offset: current.log_end,
        last_epoch: current.last_epoch,
    };
    let is_continued = read_from == log_end && current.leader_epoch == listed.leader_epoch;

    is_continued.then_some(FetchPosition {
        next: current.log_end,
        log_start: listed.log_start,
        ..current
    })
}
