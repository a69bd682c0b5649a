//! How an application's one limit on memory is divided among all that grows with its records and its state.

/// The limit where none is given.
pub(crate) const DEFAULT_BYTES: usize = 128 * 1024 * 1024;
/// A lower limit would leave no room for a batch of records.
pub(crate) const BYTES_MIN: usize = 1024 * 1024;

/// The parts of a limit. Stores share theirs; the others are for each thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    pub(crate) bytes_max: usize,
    pub(crate) threads: usize,
}

impl Default for Memory {
    fn default() -> Self {
        Memory { bytes_max: DEFAULT_BYTES, threads: 1 }
    }
}

impl Memory {
    /// Committed rows that stores keep in memory.
    pub(crate) fn rows_bytes(self) -> usize {
        self.bytes_max / 2
    }

    /// Blocks of the files of stores.
    pub(crate) fn block_cache_bytes(self) -> usize {
        self.bytes_max / 8
    }

    /// Changes of state that wait for a commit. With more, a thread commits early.
    pub(crate) fn uncommitted_bytes(self) -> usize {
        self.bytes_max / 8 / self.threads
    }

    /// Records that a producer has not sent yet.
    pub(crate) fn producer_bytes(self) -> usize {
        self.bytes_max / 8 / self.threads
    }

    /// Records that wait for their turn. With more, their partitions are not read further.
    pub(crate) fn waiting_bytes(self) -> usize {
        self.bytes_max / 16 / self.threads
    }

    /// The answer to one fetch.
    pub(crate) fn fetch_bytes(self) -> i32 {
        i32::try_from(self.bytes_max / 16 / self.threads).unwrap_or(i32::MAX)
    }
}
