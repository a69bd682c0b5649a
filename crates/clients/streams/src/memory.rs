//! Divides an application's memory limit among its stores, caches and record buffers.

/// The default memory limit.
pub(crate) const DEFAULT_BYTES: usize = 128 * 1024 * 1024;
/// The smallest allowed memory limit. A lower one would leave no room for a record batch.
pub(crate) const BYTES_MIN: usize = 1024 * 1024;
/// The decompressed size that a batch may have regardless of the memory limit.
const DECOMPRESSED_BYTES_MIN: usize = 64 * 1024 * 1024;

/// An application's total memory limit, which is divided into budgets for stores, caches and buffers. The store budgets
/// are totals for all stores together, while the other budgets apply to each thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryBudget {
    pub(crate) bytes_max: usize,
    pub(crate) threads: usize,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        MemoryBudget {
            bytes_max: DEFAULT_BYTES,
            threads: 1,
        }
    }
}

impl MemoryBudget {
    /// Returns how many bytes of committed key-value data the stores may keep in memory.
    pub(crate) fn rows_bytes(self) -> usize {
        self.bytes_max / 2
    }

    /// Returns the size of the block cache for store files.
    pub(crate) fn block_cache_bytes(self) -> usize {
        self.bytes_max / 8
    }

    /// Returns the budget for uncommitted state changes. A thread that exceeds it commits early.
    pub(crate) fn max_uncommitted_bytes(self) -> usize {
        self.bytes_max / 8 / self.threads
    }

    /// Returns the size of the producer's buffer.
    pub(crate) fn producer_bytes(self) -> usize {
        self.bytes_max / 8 / self.threads
    }

    /// Returns the budget for buffered input records. Partitions that exceed it are paused.
    pub(crate) fn input_buffer_bytes(self) -> usize {
        self.bytes_max / 16 / self.threads
    }

    /// Returns the maximum size of a decompressed batch, and of the records that a thread buffers from one poll. This
    /// is not part of the division of the limit, because only highly compressed records come near it.
    pub(crate) fn decompressed_bytes(self) -> usize {
        self.bytes_max.max(DECOMPRESSED_BYTES_MIN)
    }

    /// Returns the maximum size of a fetch response.
    pub(crate) fn fetch_bytes(self) -> i32 {
        i32::try_from(self.bytes_max / 16 / self.threads).unwrap_or(i32::MAX)
    }
}
