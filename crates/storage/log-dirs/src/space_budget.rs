//! Free space tracking for a log directory: rejects produce requests before the disk is full, so that the writes needed
//! to free space can still succeed.
//!
//! A write to a full disk takes the log directory offline. Deletions, commits and snapshots also need to write a few
//! bytes, so they would stop too. To prevent this, some disk space is reserved and cannot be used by producers.
//!
//! A background task measures the free space periodically. Between measurements, each append is subtracted from the
//! last result. Internal topics and the metadata log may use the reserve.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use types::{ApiError, ErrorCode};

/// Tracks how many bytes producers may still write to a log directory before only the reserved disk space is left.
#[derive(Debug)]
pub struct DiskSpaceBudget {
    /// Bytes withheld from producers. 0 disables the reserve.
    reserve_bytes: i64,
    /// Bytes that producers may still write, counted down from the last measurement. If negative, all batches are
    /// rejected.
    remaining_bytes: AtomicI64,
    /// Whether a batch has been rejected since free space was last measured. If so, later batches are rejected too,
    /// even if they fit, so that a producer's batches are not appended out of order.
    has_rejected: AtomicBool,
}

impl DiskSpaceBudget {
    /// Creates a tracker that accepts all writes until the first measurement.
    pub fn new(reserve_bytes: i64) -> Self {
        Self { reserve_bytes, remaining_bytes: AtomicI64::new(i64::MAX), has_rejected: AtomicBool::new(false) }
    }

    /// Updates the budget from a new measurement of free disk space. Returns true if the disk has just become full or
    /// has just stopped being full, so that the caller can log the change.
    pub fn update(&self, usable_bytes: u64) -> bool {
        if self.reserve_bytes == 0 {
            return false;
        }
        let usable = i64::try_from(usable_bytes).unwrap_or(i64::MAX);
        let left = usable - self.reserve_bytes;
        let before = self.remaining_bytes.swap(left, Ordering::Relaxed);
        self.has_rejected.store(false, Ordering::Relaxed);
        (before <= 0) != (left <= 0)
    }

    /// Returns whether producers are being rejected.
    pub fn is_full(&self) -> bool {
        self.remaining_bytes.load(Ordering::Relaxed) <= 0
    }

    /// Claims `bytes` for a producer's batch. After one batch is rejected, all are rejected until the next measurement.
    ///
    /// # Errors
    ///
    /// Returns `KAFKA_STORAGE_ERROR`, which clients retry.
    pub fn claim(&self, bytes: usize) -> Result<(), ApiError> {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        if self.remaining_bytes.load(Ordering::Relaxed) >= bytes && !self.has_rejected.load(Ordering::Relaxed) {
            self.remaining_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Ok(());
        }
        self.has_rejected.store(true, Ordering::Relaxed);
        let reason = format!(
            "not enough disk space in the log dir to write {bytes} bytes while keeping {} bytes free \
             (thalweg.disk.reserve.bytes); delete records or topics, or add disk space",
            self.reserve_bytes
        );
        Err(ApiError::new(ErrorCode::KafkaStorageError, reason))
    }
}

#[cfg(test)]
mod tests {
    use super::DiskSpaceBudget;
    use types::ErrorCode;

    #[test]
    fn batches_that_would_use_reserved_space_are_rejected_until_space_is_freed() {
        let budget = DiskSpaceBudget::new(1_000);
        assert!(budget.claim(1 << 40).is_ok(), "claims should succeed before the first measurement");
        assert!(!budget.update(1_500));
        assert!(budget.claim(400).is_ok());
        assert!(budget.claim(100).is_ok());
        assert_eq!(budget.claim(1).map_err(|error| error.code), Err(ErrorCode::KafkaStorageError));
        assert!(budget.is_full());
        assert!(!budget.update(900), "the disk was already full, so nothing should change");
        assert!(budget.claim(0).is_err());
        assert!(budget.update(5_000) && !budget.is_full());
        assert!(budget.claim(4_000).is_ok());
    }

    /// If a new producer's second batch were accepted after its first was rejected, the first would be permanently out
    /// of sequence.
    #[test]
    fn batch_that_fits_is_rejected_after_earlier_batch_was_rejected() {
        let budget = DiskSpaceBudget::new(1_000);
        budget.update(1_500);
        assert!(budget.claim(501).is_err());
        assert!(budget.claim(100).is_err(), "a batch that fits should be rejected after an earlier rejection");
        budget.update(1_500);
        assert!(budget.claim(100).is_ok());
    }

    #[test]
    fn no_batch_is_rejected_when_disk_reserve_is_zero() {
        let budget = DiskSpaceBudget::new(0);
        assert!(!budget.update(0));
        assert!(budget.claim(1 << 30).is_ok());
    }
}
