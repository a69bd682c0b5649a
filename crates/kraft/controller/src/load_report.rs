//! Load reports: the disk space and replica sizes that a broker sends to the controller for automatic balancing.
//!
//! A controller may have neither a route to the brokers' listeners nor credentials for them, so it cannot send
//! DescribeLogDirs. Brokers therefore send their load in a tagged field of an otherwise empty AssignReplicasToDirs
//! request, like their [log reports](crate::LogReport).

use crate::log_report::take;
use balancer::{Broker, DiskUsage, OnlineLogDir};
use protocol::custom_tagged_fields::LOAD_REPORT_TAG;
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use protocol::wire::UnknownTags;
use std::cmp::Reverse;
use types::{ApiError, BrokerEpoch, ErrorCode, NodeId, Uuid};

/// A report lists the sizes of only this many replicas, the largest ones. The planner counts the others as empty.
const MAX_REPORTED_REPLICAS: usize = 50_000;
/// The encoded length of a topic ID, a partition index and a size.
const ENTRY_BYTES: usize = 16 + 4 + 8;

/// A broker's disk space and replica sizes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadReport {
    pub(crate) summary: LoadSummary,
    /// The encoded replica sizes. They are parsed only for a plan, and never under the quorum's lock.
    entries: Vec<u8>,
}

/// The totals of a [`LoadReport`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoadSummary {
    /// Whether the broker has a log directory that can take new replicas.
    pub(crate) is_eligible: bool,
    pub(crate) disk: Option<DiskUsage>,
    pub(crate) replica_bytes: u64,
}

impl LoadReport {
    /// Creates a report. `sizes` has the size in bytes of each replica, by topic ID and partition index.
    #[must_use]
    pub fn new(dirs: &[OnlineLogDir], mut sizes: Vec<((Uuid, i32), u64)>) -> Self {
        let Broker {
            is_eligible, disk, ..
        } = Broker::from_log_dirs(None, dirs);
        let replica_bytes = sizes
            .iter()
            .map(|(_, size)| *size)
            .fold(0, u64::saturating_add);
        sizes.retain(|(_, size)| *size > 0);
        sizes.sort_by_key(|(_, size)| Reverse(*size));
        let mut entries = Vec::new();
        for ((topic, index), size) in sizes.into_iter().take(MAX_REPORTED_REPLICAS) {
            entries.extend(topic.0.to_be_bytes());
            entries.extend(index.to_be_bytes());
            entries.extend(size.to_be_bytes());
        }
        Self {
            summary: LoadSummary {
                is_eligible,
                disk,
                replica_bytes,
            },
            entries,
        }
    }

    /// Builds the request that delivers this report.
    #[must_use]
    pub fn build_request(&self, node: NodeId, epoch: BrokerEpoch) -> AssignReplicasToDirsRequest {
        // A total of 0 means that the disk space is unknown.
        let disk = self.summary.disk.unwrap_or(DiskUsage {
            total_bytes: 0,
            used_bytes: 0,
        });
        let mut bytes = vec![u8::from(self.summary.is_eligible)];
        for number in [
            disk.total_bytes,
            disk.used_bytes,
            self.summary.replica_bytes,
        ] {
            bytes.extend(number.to_be_bytes());
        }
        bytes.extend_from_slice(&self.entries);
        AssignReplicasToDirsRequest {
            broker_id: node.0,
            broker_epoch: epoch.0,
            unknown_tags: UnknownTags::single(LOAD_REPORT_TAG, bytes),
            ..AssignReplicasToDirsRequest::default()
        }
    }

    /// Parses the value of the tagged field.
    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, ApiError> {
        let summary = LoadSummary::decode(&mut bytes);
        let is_valid = bytes.len().is_multiple_of(ENTRY_BYTES)
            && bytes.len() <= MAX_REPORTED_REPLICAS * ENTRY_BYTES;
        match summary {
            Some(summary) if is_valid => Ok(Self {
                summary,
                entries: bytes.to_vec(),
            }),
            _ => Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "the load report is malformed or too large",
            )),
        }
    }

    /// Returns the size in bytes of each listed replica, by topic ID and partition index.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = ((Uuid, i32), u64)> {
        let mut bytes = self.entries.as_slice();
        std::iter::from_fn(move || {
            let key = (
                Uuid(u128::from_be_bytes(take(&mut bytes)?)),
                i32::from_be_bytes(take(&mut bytes)?),
            );
            Some((key, u64::from_be_bytes(take(&mut bytes)?)))
        })
    }
}

impl LoadSummary {
    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let [flag] = take::<1>(bytes)?;
        let mut number = || take(bytes).map(u64::from_be_bytes);
        let (total_bytes, used_bytes, replica_bytes) = (number()?, number()?, number()?);
        let disk = (total_bytes > 0).then_some(DiskUsage {
            total_bytes,
            used_bytes,
        });
        Some(Self {
            is_eligible: flag != 0,
            disk,
            replica_bytes,
        })
    }

    /// Returns whether the load has changed too little since `earlier` to justify a new plan: the replicas by at most
    /// 2% or 1 MiB, and the disk usage by at most 1% of the disks' size.
    pub(crate) fn is_close_to(&self, earlier: &LoadSummary) -> bool {
        let is_disk_close = match (self.disk, earlier.disk) {
            (Some(now), Some(then)) => {
                now.total_bytes == then.total_bytes
                    && now.used_bytes.abs_diff(then.used_bytes) <= now.total_bytes / 100
            }
            (now, then) => now == then,
        };
        let tolerance_bytes = (earlier.replica_bytes / 50).max(1 << 20);
        self.is_eligible == earlier.is_eligible
            && is_disk_close
            && self.replica_bytes.abs_diff(earlier.replica_bytes) <= tolerance_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::{DiskUsage, LOAD_REPORT_TAG, LoadReport, MAX_REPORTED_REPLICAS, OnlineLogDir};
    use types::{BrokerEpoch, NodeId, Uuid};

    #[test]
    fn report_lists_the_largest_replicas_and_is_rejected_if_truncated() {
        let dir = OnlineLogDir {
            disk: Some(DiskUsage::from_free_space(100, 30)),
            is_cordoned: false,
        };
        let sizes =
            (0..60_000_i32).map(|index| ((Uuid(7), index), u64::from(index.unsigned_abs())));
        let report = LoadReport::new(&[dir], sizes.collect());
        assert_eq!(report.sizes().count(), MAX_REPORTED_REPLICAS);
        assert_eq!(report.sizes().next(), Some(((Uuid(7), 59_999), 59_999)));
        let request = report.build_request(NodeId(1), BrokerEpoch(1));
        let bytes = request.unknown_tags.get(LOAD_REPORT_TAG).unwrap();
        assert!(LoadReport::decode(bytes).is_ok_and(|decoded| decoded == report));
        for len in [0, 24, bytes.len() - 1] {
            assert!(LoadReport::decode(&bytes[..len]).is_err(), "{len}");
        }
    }
}
