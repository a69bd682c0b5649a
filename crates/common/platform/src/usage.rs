//! What the system reports about the use of memory, CPU time and disk space.

/// A sample of the memory that this process can still use. Each field is the lowest value among the machine and the
/// process's cgroups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUsage {
    /// The memory limit, as returned by `memory_limit_bytes`.
    pub limit_bytes: u64,
    /// Memory that is not used at all, not even by the page cache.
    pub free_bytes: u64,
    /// Free memory plus the page cache, which the kernel can reclaim.
    pub available_bytes: u64,
}

/// The process to measure.
#[derive(Clone, Copy, Debug)]
pub enum Process {
    /// The calling process.
    Current,
    /// The process with this ID.
    Id(u32),
}

/// The resources that this process uses. A field is `None` if the system does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessUsage {
    /// User and system CPU time.
    pub cpu_seconds: Option<f64>,
    /// The start time, since the Unix epoch.
    pub start_time_seconds: Option<f64>,
    /// All resident memory.
    pub resident_bytes: Option<u64>,
    /// The resident memory that is not backed by a file.
    pub anonymous_bytes: Option<u64>,
    /// The number of open file descriptors.
    pub open_descriptors: Option<usize>,
    /// All that the process has read from disks. Reads from the page cache do not count.
    pub disk_read_bytes: Option<u64>,
    /// All that the process has caused to be written to disks.
    pub disk_written_bytes: Option<u64>,
}

/// The quota of a user or a group on one file system. A limit of 0 means that there is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskQuota {
    /// The space that can never be exceeded.
    pub hard_limit_bytes: u64,
    /// The space that can be exceeded only for a grace period.
    pub soft_limit_bytes: u64,
    /// The space that counts toward the limits.
    pub used_bytes: u64,
    /// The number of inodes that can never be exceeded.
    pub hard_limit_inodes: u64,
    /// The number of inodes that can be exceeded only for a grace period.
    pub soft_limit_inodes: u64,
    /// The number of inodes that count toward the limits.
    pub used_inodes: u64,
}
