//! The free space of one broker's disks while a plan adds and removes replicas.
//!
//! A reassignment names a broker, not a log directory. The broker creates the replica in the directory that has the
//! most free space at that moment, which a plan cannot predict. This module therefore computes a lower bound for that
//! space. It holds wherever the earlier replicas went: the emptiest of any `n` disks has at least an `n`th of their
//! free space.

use crate::model::{Broker, ClusterLoad, DISK_CEILING_PERCENT, DiskUsage, Location};

/// Replicas move off a disk that is fuller than this.
const DISK_LIMIT_PERCENT: i128 = 80;
/// The disk limit is at least this far above the cluster's mean, so that a nearly full cluster can still be balanced.
const DISK_MARGIN_PERCENT: i128 = 5;
/// Goals below [`crate::Reason::DiskSpace`] stop filling a disk this far below the limit. Without that gap, a disk
/// whose usage varies around the limit would gain and lose replicas in turn.
const DISK_HEADROOM_PERCENT: i128 = 3;

/// The free space of a broker that does not report its disks.
const UNLIMITED: FreeSpace = FreeSpace {
    below_headroom: u64::MAX as i128,
    below_limit: u64::MAX as i128,
    below_ceiling: u64::MAX as i128,
};

/// The usage above which replicas move off a disk, and the usage up to which the lower goals may fill it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskLimits {
    limit_percent: i128,
    fill_percent: i128,
}

impl DiskLimits {
    /// Derives the limits from the mean usage of the disks that can take new replicas.
    pub(crate) fn for_cluster(cluster: &ClusterLoad) -> Self {
        let mut used_bytes = 0_i128;
        let mut total_bytes = 0_i128;
        for broker in cluster.brokers.values().filter(|broker| broker.is_eligible) {
            let open_dirs = broker.log_dirs.iter().filter(|dir| !dir.is_cordoned);
            for disk in open_dirs.filter_map(|dir| dir.disk) {
                used_bytes += i128::from(disk.used_bytes);
                total_bytes += i128::from(disk.total_bytes);
            }
        }

        let mean_percent = used_bytes * 100 / total_bytes.max(1);
        let limit_percent = (mean_percent + DISK_MARGIN_PERCENT).max(DISK_LIMIT_PERCENT);
        let ceiling_percent = i128::from(DISK_CEILING_PERCENT);
        Self {
            limit_percent: limit_percent.min(ceiling_percent),
            fill_percent: (limit_percent - DISK_HEADROOM_PERCENT).min(ceiling_percent),
        }
    }

    fn free_space(self, disk: DiskUsage) -> FreeSpace {
        FreeSpace {
            below_headroom: disk.bytes_below(self.fill_percent),
            below_limit: disk.bytes_below(self.limit_percent),
            below_ceiling: disk.bytes_below_ceiling(),
        }
    }
}

/// The bytes that fit on a disk below each threshold. A number is negative if the disk is above the threshold.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreeSpace {
    pub(crate) below_headroom: i128,
    pub(crate) below_limit: i128,
    pub(crate) below_ceiling: i128,
}

impl FreeSpace {
    fn plus(self, bytes: i128) -> Self {
        Self {
            below_headroom: self.below_headroom + bytes,
            below_limit: self.below_limit + bytes,
            below_ceiling: self.below_ceiling + bytes,
        }
    }

    fn min(self, other: Self) -> Self {
        Self {
            below_headroom: self.below_headroom.min(other.below_headroom),
            below_limit: self.below_limit.min(other.below_limit),
            below_ceiling: self.below_ceiling.min(other.below_ceiling),
        }
    }
}

#[derive(Clone, Debug)]
struct LogDirSpace {
    /// The free space, without the replicas that the plan adds.
    free: FreeSpace,
    total_bytes: u64,
    is_cordoned: bool,
}

/// The disks of one broker.
#[derive(Clone, Debug)]
pub(crate) struct BrokerSpace {
    /// The log directories, in the order of [`Broker::log_dirs`]. Empty if the space of any of them is unknown.
    dirs: Vec<LogDirSpace>,
    /// The bytes that the plan adds at [`Location::ChosenByBroker`], minus those that it removes there.
    added_bytes: i128,
    /// The lower bound for the free space at [`Location::ChosenByBroker`].
    for_new_replica: FreeSpace,
}

impl BrokerSpace {
    /// Returns the space of a broker whose disks are unknown. Everything fits.
    pub(crate) fn unlimited() -> Self {
        Self {
            dirs: Vec::new(),
            added_bytes: 0,
            for_new_replica: UNLIMITED,
        }
    }

    pub(crate) fn new(broker: &Broker, limits: DiskLimits) -> Self {
        let mut space = Self::unlimited();
        for dir in &broker.log_dirs {
            let Some(disk) = dir.disk.filter(|disk| disk.total_bytes > 0) else {
                return Self::unlimited();
            };
            space.dirs.push(LogDirSpace {
                free: limits.free_space(disk),
                total_bytes: disk.total_bytes,
                is_cordoned: dir.is_cordoned,
            });
        }

        space.update_bound();
        space
    }

    /// Returns the free space of the disk that holds a replica at `location`.
    pub(crate) fn at(&self, location: Location) -> FreeSpace {
        match location {
            Location::LogDir(index) => self.dirs.get(index).map_or(UNLIMITED, |dir| dir.free),
            Location::ChosenByBroker => self.for_new_replica,
        }
    }

    /// Returns the space for adding a replica at `location`. A specific log directory occurs if a plan takes back its
    /// own move. The replica must then also leave enough space for those that the plan has added meanwhile.
    pub(crate) fn available_at(&self, location: Location) -> FreeSpace {
        self.at(location).min(self.for_new_replica)
    }

    /// Records that `bytes` are added at `location`, or removed if the number is negative.
    pub(crate) fn add(&mut self, location: Location, bytes: i128) {
        if self.dirs.is_empty() {
            return;
        }

        match location {
            Location::LogDir(index) => self.dirs[index].free = self.dirs[index].free.plus(-bytes),
            Location::ChosenByBroker => self.added_bytes += bytes,
        }
        self.update_bound();
    }

    /// Recomputes the lower bound for the free space of the disk that a new replica gets.
    fn update_bound(&mut self) {
        // A broker uses a cordoned directory only if it has no other.
        let has_open_dir = self.dirs.iter().any(|dir| !dir.is_cordoned);
        let mut candidates: Vec<&LogDirSpace> = self.dirs.iter().collect();
        candidates.retain(|dir| !dir.is_cordoned || !has_open_dir);
        candidates.sort_by_key(|dir| -dir.free.below_ceiling);

        let Some(largest) = candidates.iter().max_by_key(|dir| dir.total_bytes) else {
            return;
        };

        let below_ceiling = guaranteed_free_bytes(&candidates, self.added_bytes);

        // The other thresholds are farthest below the ceiling on the largest disk.
        self.for_new_replica = largest
            .free
            .plus(below_ceiling - largest.free.below_ceiling);
    }
}

/// Returns a lower bound for the space below the ceiling on the emptiest of `dirs`, after `added_bytes` have gone to
/// unknown ones among them. `dirs` must be sorted by that space, in descending order.
fn guaranteed_free_bytes(dirs: &[&LogDirSpace], added_bytes: i128) -> i128 {
    // The emptiest of any `count` disks has at least its share of their free space, wherever the added bytes went.
    let mut free_bytes = -added_bytes;
    let mut bound = i128::MIN;
    for (count, dir) in (1..).zip(dirs) {
        free_bytes += dir.free.below_ceiling;
        bound = bound.max(free_bytes.div_euclid(count));
    }
    bound
}
