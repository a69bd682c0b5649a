//! The planner's input and output.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// No completed plan has filled a broker's disks beyond this share, whatever its goal.
pub const DISK_CEILING_PERCENT: u8 = 95;

/// The brokers and partitions of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterLoad {
    /// The brokers by ID. A broker that has replicas but is not listed here is not eligible.
    pub brokers: BTreeMap<i32, Broker>,
    /// All partitions.
    pub assignments: Vec<ReplicaAssignment>,
    /// The partitions that a plan must not change, as indexes into `assignments`. They still count toward the goals.
    pub pinned: BTreeSet<usize>,
}

/// A broker's rack, availability and disk space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// The rack. All brokers without one count as one rack.
    pub rack: Option<String>,
    /// Whether the broker can take new replicas. Balancing does not change the replicas of other brokers.
    pub is_eligible: bool,
    /// The space of all log directories together, or `None` if it is unknown.
    pub disk: Option<DiskUsage>,
}

impl Broker {
    /// Describes a broker by its online log directories. The broker is eligible if one of them is not cordoned.
    #[must_use]
    pub fn from_log_dirs(rack: Option<String>, dirs: &[OnlineLogDir]) -> Self {
        let add = |sum: DiskUsage, dir: &OnlineLogDir| {
            let DiskUsage {
                total_bytes,
                used_bytes,
            } = dir.disk?;
            // The free space of a cordoned directory is not available to new replicas.
            Some(DiskUsage {
                total_bytes: sum.total_bytes.saturating_add(if dir.is_cordoned {
                    used_bytes
                } else {
                    total_bytes
                }),
                used_bytes: sum.used_bytes.saturating_add(used_bytes),
            })
        };
        let disk = dirs.iter().try_fold(
            DiskUsage {
                total_bytes: 0,
                used_bytes: 0,
            },
            add,
        );
        let is_eligible = dirs.iter().any(|dir| !dir.is_cordoned);
        Self {
            rack,
            is_eligible,
            disk: disk.filter(|disk| disk.total_bytes > 0),
        }
    }
}

/// A log directory that has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnlineLogDir {
    /// The space of the directory's disk, or `None` if it is unknown.
    pub disk: Option<DiskUsage>,
    /// Whether the directory takes no new replicas (KIP-1066).
    pub is_cordoned: bool,
}

/// The size and usage of a broker's disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUsage {
    /// The size in bytes.
    pub total_bytes: u64,
    /// The used space in bytes, including files that are not replicas.
    pub used_bytes: u64,
}

impl DiskUsage {
    /// Describes a disk by its size and its free space, in bytes.
    #[must_use]
    pub fn from_free_space(total_bytes: u64, free_bytes: u64) -> Self {
        Self {
            total_bytes,
            used_bytes: total_bytes.saturating_sub(free_bytes),
        }
    }

    /// Returns the bytes that can be added until the disk is `percent` full. Negative if it is already fuller.
    pub(crate) fn bytes_below(self, percent: i128) -> i128 {
        i128::from(self.total_bytes) * percent / 100 - i128::from(self.used_bytes)
    }
}

/// A partition's replicas and size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaAssignment {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The broker IDs of the replicas, the preferred leader first.
    pub replicas: Vec<i32>,
    /// The size of one replica in bytes, or 0 if it is unknown.
    pub size_bytes: u64,
}

/// A planned reassignment of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedReassignment {
    /// The current assignment.
    pub current: ReplicaAssignment,
    /// The target replicas, the preferred leader first.
    pub target_replicas: Vec<i32>,
    /// The most important goal that the reassignment serves.
    pub reason: Reason,
}

impl PlannedReassignment {
    /// Returns the brokers that must copy the partition. There are none if only the order of the replicas changes.
    pub fn added_replicas(&self) -> impl Iterator<Item = i32> {
        self.target_replicas
            .iter()
            .copied()
            .filter(|broker| !self.current.replicas.contains(broker))
    }
}

/// The goal of a reassignment, in order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The user chose the target replicas.
    Requested,
    /// A replica is on the broker that is being drained.
    Drain,
    /// A replica is on a broker that is unregistered, or has been offline for too long.
    DeadBroker,
    /// The partition's replicas can be spread more evenly over the racks.
    Racks,
    /// A replica is on a broker whose disks are above the limit: 80% used, or 5 points above the cluster's mean if
    /// that is more.
    DiskSpace,
    /// A broker has at least two more of the topic's replicas than another broker.
    TopicReplicas,
    /// The bytes on a broker differ from the mean by more than 10%, and by more than 16 MiB.
    Bytes,
    /// A broker has at least two more replicas in total than another broker.
    ReplicaCount,
    /// A broker is the preferred leader of at least two more partitions than another broker, in the topic or in total.
    Leaders,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::Requested => "requested",
            Reason::Drain => "drain the broker",
            Reason::DeadBroker => "replace a dead broker",
            Reason::Racks => "spread over racks",
            Reason::DiskSpace => "free disk space",
            Reason::TopicReplicas => "spread the topic",
            Reason::Bytes => "even out bytes",
            Reason::ReplicaCount => "even out replicas",
            Reason::Leaders => "even out leaders",
        })
    }
}
