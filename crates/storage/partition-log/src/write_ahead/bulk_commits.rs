//! Decides which commits are too large to be worth writing to the write-ahead file as well as to their segment.

use super::WriteAheadLog;
use crate::pending_sync::SMALL_COMMIT_BYTES;
use crate::wal_block::WriteAheadKey;

/// A commit above [`SMALL_COMMIT_BYTES`] uses the file only if a region holds this many such commits per log. Freeing
/// the region syncs each segment once, so with fewer commits the file would save few syncs.
const MIN_COMMITS_PER_REGION: u64 = 4;

impl WriteAheadLog {
    /// Records that a log commits `bytes`. Returns whether it should sync its segment instead of writing them twice.
    pub(crate) fn should_bypass(&self, key: &WriteAheadKey, bytes: u64) -> bool {
        if bytes <= SMALL_COMMIT_BYTES {
            return false;
        }

        let bulk_writers = &self.changes.bulk_writers;
        bulk_writers.set(key.clone(), true);

        let bytes_per_round = bytes * bulk_writers.count() as u64;
        bytes_per_round * MIN_COMMITS_PER_REGION > self.retirement_threshold_bytes()
    }
}
