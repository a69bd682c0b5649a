//! Load reports: the disk space and replica sizes that a broker sends to the controller for automatic balancing.
//!
//! A controller may have neither a route to the brokers' listeners nor credentials for them, so it cannot send
//! DescribeLogDirs. Brokers therefore send their load in a tagged field of an otherwise empty AssignReplicasToDirs
//! request, like their [log reports](crate::LogReport).
//!
//! The field has these big-endian values:
//!
//! - the version (`int8`), the bytes of all replicas (`int64`), and the number of log directories (`int16`)
//! - for each directory, whether it is cordoned (`int8`), and its total and used bytes (`int64`, both 0 if unknown)
//! - for each replica, its topic ID, partition index (`int32`), directory index (`int16`) and bytes (`int64`)

use crate::log_report::take;
use balancer::{DiskUsage, OnlineLogDir};
use protocol::custom_tagged_fields::LOAD_REPORT_TAG;
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use protocol::wire::UnknownTags;
use std::cmp::Reverse;
use types::{ApiError, BrokerEpoch, ErrorCode, NodeId, Uuid};

const VERSION: u8 = 1;
/// A report lists the sizes of only this many replicas, the largest ones. The planner counts the others as empty.
const MAX_REPORTED_REPLICAS: usize = 50_000;
/// The encoded length of a [`ReplicaLoad`].
const ENTRY_BYTES: usize = 16 + 4 + 2 + 8;

/// A broker's disk space and replica sizes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadReport {
    pub(crate) summary: LoadSummary,
    /// The encoded replicas. They are parsed only for a plan, and never under the quorum's lock.
    entries: Vec<u8>,
}

/// The size and location of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaLoad {
    /// The topic ID.
    pub topic: Uuid,
    /// The partition index.
    pub partition: i32,
    /// The index of the replica's log directory among those of the report.
    pub dir: u16,
    /// The size in bytes.
    pub size_bytes: u64,
}

/// The totals of a [`LoadReport`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LoadSummary {
    pub(crate) dirs: Vec<OnlineLogDir>,
    replica_bytes: u64,
}

impl LoadReport {
    /// Creates a report. The disk reserve counts as used space in `dirs`, so a disk without free space rejects writes.
    #[must_use]
    pub fn new(dirs: &[OnlineLogDir], mut replicas: Vec<ReplicaLoad>) -> Self {
        let sizes = replicas.iter().map(|replica| replica.size_bytes);
        let summary = LoadSummary {
            dirs: dirs.to_vec(),
            replica_bytes: sizes.fold(0, u64::saturating_add),
        };

        replicas.retain(|replica| replica.size_bytes > 0);
        replicas.sort_by_key(|replica| Reverse(replica.size_bytes));
        replicas.truncate(MAX_REPORTED_REPLICAS);

        let mut entries = Vec::new();
        for replica in replicas {
            entries.extend(replica.topic.0.to_be_bytes());
            entries.extend(replica.partition.to_be_bytes());
            entries.extend(replica.dir.to_be_bytes());
            entries.extend(replica.size_bytes.to_be_bytes());
        }
        Self { summary, entries }
    }

    /// Builds the request that delivers this report.
    #[must_use]
    pub fn build_request(&self, node: NodeId, epoch: BrokerEpoch) -> AssignReplicasToDirsRequest {
        let mut bytes = vec![VERSION];
        self.summary.encode(&mut bytes);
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
        let invalid = |reason: &'static str| ApiError::new(ErrorCode::InvalidRequest, reason);
        if take(&mut bytes) != Some([VERSION]) {
            return Err(invalid("the load report has an unsupported version"));
        }

        let summary = LoadSummary::decode(&mut bytes);
        let is_valid = bytes.len().is_multiple_of(ENTRY_BYTES)
            && bytes.len() <= MAX_REPORTED_REPLICAS * ENTRY_BYTES;
        match summary {
            Some(summary) if is_valid => Ok(Self {
                summary,
                entries: bytes.to_vec(),
            }),
            _ => Err(invalid("the load report is malformed or too large")),
        }
    }

    /// Returns the listed replicas.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = ReplicaLoad> {
        let mut bytes = self.entries.as_slice();
        std::iter::from_fn(move || {
            Some(ReplicaLoad {
                topic: Uuid(u128::from_be_bytes(take(&mut bytes)?)),
                partition: i32::from_be_bytes(take(&mut bytes)?),
                dir: u16::from_be_bytes(take(&mut bytes)?),
                size_bytes: u64::from_be_bytes(take(&mut bytes)?),
            })
        })
    }
}

impl LoadSummary {
    fn encode(&self, bytes: &mut Vec<u8>) {
        let count = u16::try_from(self.dirs.len()).unwrap_or(u16::MAX);
        bytes.extend(self.replica_bytes.to_be_bytes());
        bytes.extend(count.to_be_bytes());

        for dir in &self.dirs[..usize::from(count)] {
            let disk = dir.disk.unwrap_or(DiskUsage::from_free_space(0, 0));
            bytes.push(u8::from(dir.is_cordoned));
            bytes.extend(disk.total_bytes.to_be_bytes());
            bytes.extend(disk.used_bytes.to_be_bytes());
        }
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let replica_bytes = u64::from_be_bytes(take(bytes)?);
        let count = u16::from_be_bytes(take(bytes)?);

        let mut dirs = Vec::new();
        for _ in 0..count {
            let is_cordoned = take(bytes)? != [0];
            let disk = DiskUsage {
                total_bytes: u64::from_be_bytes(take(bytes)?),
                used_bytes: u64::from_be_bytes(take(bytes)?),
            };
            dirs.push(OnlineLogDir {
                disk: (disk.total_bytes > 0).then_some(disk),
                is_cordoned,
            });
        }
        Some(Self {
            dirs,
            replica_bytes,
        })
    }

    /// Returns whether a log directory rejects writes for lack of space.
    pub(crate) fn has_full_dir(&self) -> bool {
        let mut disks = self.dirs.iter().filter_map(|dir| dir.disk);
        disks.any(|disk| disk.used_bytes >= disk.total_bytes)
    }

    /// Returns whether the load has changed too little since `earlier` to justify a new plan: the replicas by at most
    /// 2% or 1 MiB, and the usage of each disk by at most 1% of its size.
    pub(crate) fn is_close_to(&self, earlier: &LoadSummary) -> bool {
        let tolerance_bytes = (earlier.replica_bytes / 50).max(1 << 20);
        let mut dirs = self.dirs.iter().zip(&earlier.dirs);

        self.replica_bytes.abs_diff(earlier.replica_bytes) <= tolerance_bytes
            && self.dirs.len() == earlier.dirs.len()
            && dirs.all(|(now, then)| is_dir_close(now, then))
    }
}

fn is_dir_close(now: &OnlineLogDir, then: &OnlineLogDir) -> bool {
    if now.is_cordoned != then.is_cordoned {
        return false;
    }

    match (now.disk, then.disk) {
        (Some(now), Some(then)) => {
            now.total_bytes == then.total_bytes
                && now.used_bytes.abs_diff(then.used_bytes) <= now.total_bytes / 100
        }
        (now, then) => now == then,
    }
}

#[cfg(test)]
mod tests {
    use super::{
        DiskUsage, LOAD_REPORT_TAG, LoadReport, MAX_REPORTED_REPLICAS, OnlineLogDir, ReplicaLoad,
        VERSION,
    };
    use types::{BrokerEpoch, NodeId, Uuid};

    #[test]
    fn report_lists_the_largest_replicas_and_is_rejected_if_truncated_or_newer() {
        let dirs = [
            OnlineLogDir {
                disk: Some(DiskUsage::from_free_space(100, 30)),
                is_cordoned: false,
            },
            OnlineLogDir {
                disk: None,
                is_cordoned: true,
            },
        ];
        let replica = |partition: i32| ReplicaLoad {
            topic: Uuid(7),
            partition,
            dir: 1,
            size_bytes: u64::from(partition.unsigned_abs()),
        };
        let report = LoadReport::new(&dirs, (0..60_000).map(replica).collect());
        assert_eq!(report.replicas().count(), MAX_REPORTED_REPLICAS);
        assert_eq!(report.replicas().next(), Some(replica(59_999)));

        let request = report.build_request(NodeId(1), BrokerEpoch(1));
        let mut bytes = request.unknown_tags.get(LOAD_REPORT_TAG).unwrap().to_vec();
        assert!(LoadReport::decode(&bytes).is_ok_and(|decoded| decoded == report));
        for len in [0, 24, bytes.len() - 1] {
            assert!(LoadReport::decode(&bytes[..len]).is_err(), "{len}");
        }

        bytes[0] = VERSION + 1;
        assert!(LoadReport::decode(&bytes).is_err());
    }
}
