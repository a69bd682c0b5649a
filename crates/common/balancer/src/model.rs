//! The planner's input and output.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// No completed plan has filled a disk beyond this share, whatever its goal.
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
    /// `segment.bytes` by topic name. Retention and compaction change the size of a replica in steps of that size. The
    /// sizes of a topic that is not listed count as steady.
    pub segment_bytes: BTreeMap<String, u64>,
}

/// A broker's rack, availability and disk space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// The rack. A broker without one may be in any rack.
    pub rack: Option<String>,
    /// Whether the broker can take new replicas. Balancing does not change the replicas of other brokers.
    pub is_eligible: bool,
    /// The online log directories.
    pub log_dirs: Vec<OnlineLogDir>,
    /// The index into `log_dirs` of each replica, by topic name and partition index.
    replica_dirs: BTreeMap<String, BTreeMap<i32, usize>>,
}

impl Broker {
    /// Describes a broker by its online log directories. The broker is eligible if one of them is not cordoned.
    #[must_use]
    pub fn from_log_dirs(rack: Option<String>, dirs: &[OnlineLogDir]) -> Self {
        Self {
            rack,
            is_eligible: dirs.iter().any(|dir| !dir.is_cordoned),
            log_dirs: dirs.to_vec(),
            replica_dirs: BTreeMap::new(),
        }
    }

    /// Returns whether every log directory that could take a new replica is above [`DISK_CEILING_PERCENT`].
    #[must_use]
    pub fn is_full(&self) -> bool {
        let mut open_dirs = self.log_dirs.iter().filter(|dir| !dir.is_cordoned);
        open_dirs.all(|dir| dir.disk.is_some_and(|disk| disk.bytes_below_ceiling() < 0))
    }

    /// Records that a replica is in the log directory with index `dir`. Ignores an index that is out of range.
    pub fn locate_replica(&mut self, topic: &str, partition: i32, dir: usize) {
        // With one log directory, old and new replicas share a disk, so their location makes no difference.
        if self.log_dirs.len() > 1 && dir < self.log_dirs.len() {
            let partitions = self.replica_dirs.entry(topic.to_owned()).or_default();
            partitions.insert(partition, dir);
        }
    }

    /// Returns where the broker stores its replica of a partition, or would store a new one.
    pub(crate) fn location_of(&self, assignment: &ReplicaAssignment) -> Location {
        let partitions = self.replica_dirs.get(&assignment.topic);
        match partitions.and_then(|partitions| partitions.get(&assignment.partition)) {
            Some(dir) => Location::LogDir(*dir),
            None => Location::ChosenByBroker,
        }
    }
}

/// The place of a replica on its broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// The log directory with this index in [`Broker::log_dirs`].
    LogDir(usize),
    /// The log directory with the most [free space](DiskUsage::bytes_below_ceiling) when the replica is created.
    ChosenByBroker,
}

/// A log directory that has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnlineLogDir {
    /// The space of the directory's disk, or `None` if it is unknown.
    pub disk: Option<DiskUsage>,
    /// Whether the directory takes no new replicas (KIP-1066).
    pub is_cordoned: bool,
}

/// The size and usage of a disk.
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

    /// Returns the bytes that can be added until the disk reaches [`DISK_CEILING_PERCENT`]. Negative if it is already
    /// fuller. A broker creates a reassigned replica in the log directory for which this is highest.
    #[must_use]
    pub fn bytes_below_ceiling(self) -> i128 {
        self.bytes_below(i128::from(DISK_CEILING_PERCENT))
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
    /// A replica is on a disk that is above the limit: 80% used, or 5 points above the cluster's mean if that is more.
    DiskSpace,
    /// A broker has at least two more of the topic's replicas than another broker.
    TopicReplicas,
    /// The bytes on a broker differ from the mean by more than 10% or 16 MiB, beyond what retention explains.
    Bytes,
    /// A broker has at least two more replicas in total than another broker.
    ReplicaCount,
    /// A broker is the preferred leader of at least two more partitions than another broker, in the topic or in total.
    Leaders,
}

impl Reason {
    /// Returns whether the reassignment prevents an outage or restores redundancy, and so must not wait for a healthy
    /// cluster.
    #[must_use]
    pub fn is_urgent(self) -> bool {
        matches!(self, Reason::DeadBroker | Reason::DiskSpace)
    }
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
