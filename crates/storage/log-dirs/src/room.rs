//! Free space tracking for a log directory: rejects producers before the disk is full, so that the writes needed to
//! free space can still succeed.
//!
//! A write to a full disk takes the log directory offline, which also stops the deletions, commits and snapshots that
//! need a few bytes themselves. A reserve is therefore withheld from producers. Housekeeping measures the free space
//! periodically, and appends count it down in between. Internal topics and the metadata log are exempt.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use types::{ErrorCode, Refusal};

/// Counts the bytes that producers may still write to a log dir before its reserve is touched.
#[derive(Debug)]
pub struct DiskSpaceBudget {
    /// Bytes withheld from producers. 0 disables the reserve.
    reserve_bytes: i64,
    /// Bytes that producers may still write, counted down from the last measurement. If negative, all batches are
    /// rejected.
    left: AtomicI64,
    /// Whether a batch was rejected since the last measurement. Smaller batches sent after it must not overtake it.
    has_refused: AtomicBool,
}

impl DiskSpaceBudget {
    /// Creates a tracker that accepts all writes until the first measurement.
    pub fn new(reserve_bytes: i64) -> Self {
        Self { reserve_bytes, left: AtomicI64::new(i64::MAX), has_refused: AtomicBool::new(false) }
    }

    /// Updates the free space from a disk measurement. Returns true if a shortage starts or ends, so that the caller
    /// can log it.
    pub fn measure(&self, usable_bytes: u64) -> bool {
        if self.reserve_bytes == 0 {
            return false;
        }
        let usable = i64::try_from(usable_bytes).unwrap_or(i64::MAX);
        let left = usable - self.reserve_bytes;
        let before = self.left.swap(left, Ordering::Relaxed);
        self.has_refused.store(false, Ordering::Relaxed);
        (before <= 0) != (left <= 0)
    }

    /// Returns whether producers are being rejected.
    pub fn is_full(&self) -> bool {
        self.left.load(Ordering::Relaxed) <= 0
    }

    /// Claims `bytes` for a producer's batch. After one batch is rejected, all are rejected until the next measurement.
    ///
    /// # Errors
    ///
    /// Returns `KAFKA_STORAGE_ERROR`, which clients retry.
    pub fn take(&self, bytes: usize) -> Result<(), Refusal> {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        if self.left.load(Ordering::Relaxed) >= bytes && !self.has_refused.load(Ordering::Relaxed) {
            self.left.fetch_sub(bytes, Ordering::Relaxed);
            return Ok(());
        }
        self.has_refused.store(true, Ordering::Relaxed);
        let why = format!(
            "the log dir's disk has no room for {bytes} more bytes above the {} of thalweg.disk.reserve.bytes; delete records or topics, or \
             give it more",
            self.reserve_bytes
        );
        Err(Refusal::new(ErrorCode::KafkaStorageError, why))
    }
}

#[cfg(test)]
mod tests {
    use super::DiskSpaceBudget;
    use types::ErrorCode;

    #[test]
    fn reserve_is_enforced_until_space_is_freed() {
        let room = DiskSpaceBudget::new(1_000);
        assert!(room.take(1 << 40).is_ok(), "not measured yet");
        assert!(!room.measure(1_500));
        assert!(room.take(400).is_ok());
        assert!(room.take(100).is_ok());
        assert_eq!(room.take(1).map_err(|refusal| refusal.code), Err(ErrorCode::KafkaStorageError));
        assert!(room.is_full());
        assert!(!room.measure(900), "it was full already");
        assert!(room.take(0).is_err());
        assert!(room.measure(5_000) && !room.is_full());
        assert!(room.take(4_000).is_ok());
    }

    /// If a new producer's second batch were accepted after its first was rejected, the first would be permanently out
    /// of sequence.
    #[test]
    fn later_batch_does_not_overtake_rejected_batch() {
        let room = DiskSpaceBudget::new(1_000);
        room.measure(1_500);
        assert!(room.take(501).is_err());
        assert!(room.take(100).is_err(), "it would fit");
        room.measure(1_500);
        assert!(room.take(100).is_ok());
    }

    #[test]
    fn nothing_is_rejected_without_reserve() {
        let room = DiskSpaceBudget::new(0);
        assert!(!room.measure(0));
        assert!(room.take(1 << 30).is_ok());
    }
}
