//! Free space tracking for a log directory: pauses each writer before the disk is full, so that the writes needed to
//! free space can still succeed.
//!
//! A write to a full disk takes the log directory offline. To prevent this, every writer whose output is not small and
//! bounded claims its space first. The more the node depends on a writer, the more of the reserve
//! (`thalweg.disk.reserve.bytes`) it may use; see [`DiskWriter`]. The last eighth is left to the metadata log, indexes
//! and checkpoints, which claim nothing.
//!
//! Inodes have a reserve of their own, which the writers share in the same way.
//!
//! A background task measures the free space periodically. Between measurements, each claim is subtracted from the last
//! result.
//!
//! Transitions:
//!
//! - Not full to full: only the reserve is left, or a producer's or a follower's claim does not fit.
//! - Full to not full: a measurement finds the reserve plus a sixteenth of it. The margin keeps followers from leaving
//!   and rejoining the ISR with every batch.

use partition_log::{Inodes, WalGrowthLimit};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, Ordering};
use types::{ApiError, ErrorCode};

/// The inode reserve is a sixteenth of all inodes, but at most this many. It lets thousands of partitions roll a
/// segment between two measurements.
const MAX_RESERVED_INODES: u64 = 16_384;
/// The inodes of a new partition: its directory, its first segment with indexes, and its small files.
const NEW_PARTITION_INODES: i64 = 8;

/// A component that writes to a log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskWriter {
    /// A producer. Leaves the whole reserve free.
    Producer,
    /// The replica fetcher. Leaves the whole reserve free.
    Follower,
    /// A move of a replica into this log directory. Leaves the whole reserve free.
    LogDirMove,
    /// The growth of the write-ahead file. Leaves the whole reserve free.
    WriteAheadFile,
    /// An upload to a tiered storage directory on the same file system. Leaves the whole reserve free.
    TieredUpload,
    /// The log cleaner. Leaves half of the reserve free.
    Compaction,
    /// The creation of a partition. Leaves half of the reserve free.
    NewPartition,
    /// The leader or a follower of an internal topic. Leaves a quarter of the reserve free.
    InternalTopic,
    /// The log cleaner, on an internal topic. Leaves an eighth of the reserve free.
    InternalCompaction,
    /// A transaction marker. Leaves an eighth of the reserve free.
    TransactionMarker,
    /// The leader epochs and producer state that are restored from tiered storage. Leaves an eighth of the reserve
    /// free.
    TieredState,
    /// A snapshot of the metadata log. Leaves an eighth of the reserve free.
    MetadataSnapshot,
    /// A periodic checkpoint, which only shortens the next recovery. Leaves an eighth of the reserve free.
    PeriodicCheckpoint,
    /// The audit log, if it is on the same file system. Leaves an eighth of the reserve free.
    AuditLog,
}

impl DiskWriter {
    /// The writers whose pauses are logged, each with its name in the log. Producers have a message of their own, and
    /// nothing waits for the write-ahead file.
    const LOGGED: [(DiskWriter, &'static str); 12] = [
        (Self::Follower, "replication"),
        (Self::LogDirMove, "moves between log dirs"),
        (Self::TieredUpload, "uploads to tiered storage"),
        (Self::Compaction, "compaction"),
        (Self::NewPartition, "partition creation"),
        (Self::InternalTopic, "internal topics"),
        (Self::InternalCompaction, "compaction of internal topics"),
        (Self::TransactionMarker, "transaction markers"),
        (Self::TieredState, "recovery from tiered storage"),
        (Self::MetadataSnapshot, "metadata snapshots"),
        (Self::PeriodicCheckpoint, "periodic checkpoints"),
        (Self::AuditLog, "audit log"),
    ];

    /// Returns `n` if the writer must leave one `n`th of the reserve free.
    fn reserve_divisor(self) -> i64 {
        match self {
            Self::Producer
            | Self::Follower
            | Self::LogDirMove
            | Self::WriteAheadFile
            | Self::TieredUpload => 1,
            Self::Compaction | Self::NewPartition => 2,
            Self::InternalTopic => 4,
            Self::InternalCompaction
            | Self::TransactionMarker
            | Self::TieredState
            | Self::MetadataSnapshot
            | Self::PeriodicCheckpoint
            | Self::AuditLog => 8,
        }
    }

    fn bit(self) -> u16 {
        1 << self as u16
    }
}

/// Tracks how many bytes each [`DiskWriter`] may still write to a log directory.
#[derive(Debug)]
pub struct DiskSpaceBudget {
    /// `thalweg.disk.reserve.bytes`. 0 disables all limits.
    reserve_bytes: i64,
    /// The last measured free space, minus later claims and `unwritten_bytes`.
    free_bytes: AtomicI64,
    /// The bytes of all [`SpaceReservation`]s that are not on the disk yet.
    unwritten_bytes: AtomicI64,
    /// The last measured number of free inodes, minus those of the partitions created since.
    free_inodes: AtomicI64,
    reserved_inodes: AtomicI64,
    /// While this is set, even a batch that fits is rejected, so that a producer's batches stay in order.
    is_full: AtomicBool,
    /// One bit for each writer that was denied space since [`DiskSpaceBudget::take_paused_writers`] was last called.
    paused_writers: AtomicU16,
}

/// Disk space that is claimed for a long write. Unlike a plain claim, it outlasts measurements of the free space. The
/// unused part is released on drop.
#[derive(Debug)]
pub struct SpaceReservation<'a> {
    budget: &'a DiskSpaceBudget,
    unwritten_bytes: i64,
}

impl DiskSpaceBudget {
    /// Creates a tracker that accepts all writes until the first measurement.
    pub fn new(reserve_bytes: i64) -> Self {
        Self {
            reserve_bytes,
            free_bytes: AtomicI64::new(i64::MAX),
            unwritten_bytes: AtomicI64::new(0),
            free_inodes: AtomicI64::new(i64::MAX),
            reserved_inodes: AtomicI64::new(0),
            is_full: AtomicBool::new(false),
            paused_writers: AtomicU16::new(0),
        }
    }

    /// Returns the size of the reserve in bytes.
    pub fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes.unsigned_abs()
    }

    /// Updates the budget from a new measurement of inodes. Call [`DiskSpaceBudget::update`] afterward.
    pub fn update_inodes(&self, inodes: Option<Inodes>) {
        let (free, reserved) = match inodes {
            Some(inodes) if self.reserve_bytes > 0 => {
                (inodes.usable, MAX_RESERVED_INODES.min(inodes.total / 16))
            }
            _ => (u64::MAX, 0),
        };

        self.free_inodes.store(to_signed(free), Ordering::Relaxed);
        self.reserved_inodes
            .store(to_signed(reserved), Ordering::Relaxed);
    }

    /// Returns the number of inodes that are free beyond one `divisor`th of their reserve.
    fn spare_inodes(&self, divisor: i64) -> i64 {
        self.free_inodes.load(Ordering::Relaxed)
            - self.reserved_inodes.load(Ordering::Relaxed) / divisor
    }

    /// Updates the budget from a new measurement of free disk space, and decides whether the disk is full. Does nothing
    /// if the reserve is disabled.
    pub fn update(&self, usable_bytes: u64) {
        if self.reserve_bytes == 0 {
            return;
        }

        // The measurement does not include the bytes that are yet to be written.
        let free_bytes =
            to_signed(usable_bytes).saturating_sub(self.unwritten_bytes.load(Ordering::Relaxed));
        self.free_bytes.store(free_bytes, Ordering::Relaxed);

        // A full disk must regain a margin beyond its reserve, so that it does not alternate between the two states.
        let mut margin_bytes = 0;
        let mut margin_inodes = 0;
        if self.is_full() {
            margin_bytes = self.resume_margin_bytes();
            margin_inodes = self.reserved_inodes.load(Ordering::Relaxed) / 16;
        }

        let lacks_bytes = free_bytes.saturating_sub(self.reserve_bytes) <= to_signed(margin_bytes);
        let lacks_inodes = self.spare_inodes(1) <= margin_inodes;
        self.is_full
            .store(lacks_bytes || lacks_inodes, Ordering::Relaxed);
    }

    /// Returns whether producers are rejected and followers pause.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Returns how many bytes `writer` may write now.
    pub fn available_bytes(&self, writer: DiskWriter) -> u64 {
        let divisor = writer.reserve_divisor();
        let leaves_whole_reserve = divisor == 1;
        if (leaves_whole_reserve && self.is_full()) || self.spare_inodes(divisor) <= 0 {
            return 0;
        }

        let free_bytes = self.free_bytes.load(Ordering::Relaxed);
        let spare_bytes = free_bytes.saturating_sub(self.reserve_bytes / divisor);
        u64::try_from(spare_bytes).unwrap_or(0)
    }

    /// Returns whether a paused writer has enough space to continue for a while.
    pub fn can_resume(&self, writer: DiskWriter) -> bool {
        self.has_space(writer, self.resume_margin_bytes())
    }

    fn resume_margin_bytes(&self) -> u64 {
        self.reserve_bytes() / 16
    }

    /// Returns whether `writer` may write `bytes`, and at least one byte, without claiming them. If not, records that
    /// the writer is paused.
    pub fn has_space(&self, writer: DiskWriter, bytes: u64) -> bool {
        let fits = self.available_bytes(writer) >= bytes.max(1);
        if !fits {
            self.paused_writers
                .fetch_or(writer.bit(), Ordering::Relaxed);
        }
        fits
    }

    /// Claims `bytes` that `writer` is about to write. Returns false if the writer must pause instead.
    #[must_use]
    pub fn try_claim(&self, writer: DiskWriter, bytes: u64) -> bool {
        let fits = self.has_space(writer, bytes);
        if fits {
            self.record_write(bytes);
        } else if matches!(writer, DiskWriter::Producer | DiskWriter::Follower) {
            self.is_full.store(true, Ordering::Relaxed);
        }
        fits
    }

    /// Works like [`DiskSpaceBudget::try_claim`].
    ///
    /// # Errors
    ///
    /// Returns `KAFKA_STORAGE_ERROR`, which clients retry.
    pub fn claim(&self, writer: DiskWriter, bytes: usize) -> Result<(), ApiError> {
        if self.try_claim(writer, bytes as u64) {
            return Ok(());
        }

        if self.spare_inodes(writer.reserve_divisor()) <= 0 {
            let reason = "not enough free inodes in the log dir; delete files or topics, or use larger segments";
            return Err(ApiError::new(ErrorCode::KafkaStorageError, reason));
        }

        let reason = format!(
            "not enough disk space in the log dir to write {bytes} bytes while keeping {} bytes free \
             (thalweg.disk.reserve.bytes); add disk space, or delete records that are no longer needed",
            self.reserve_bytes / writer.reserve_divisor()
        );
        Err(ApiError::new(ErrorCode::KafkaStorageError, reason))
    }

    /// Subtracts the inodes of a partition that is about to be created, so that one large topic cannot use them all
    /// before the next measurement.
    pub fn record_new_partition(&self) {
        self.free_inodes
            .fetch_sub(NEW_PARTITION_INODES, Ordering::Relaxed);
    }

    /// Subtracts `bytes` that were written after a call of [`DiskSpaceBudget::has_space`].
    pub fn record_write(&self, bytes: u64) {
        self.free_bytes
            .fetch_sub(to_signed(bytes), Ordering::Relaxed);
    }

    /// Claims `bytes` that `writer` will write over a longer time. Returns `None` if the writer must pause instead.
    pub fn try_reserve(&self, writer: DiskWriter, bytes: u64) -> Option<SpaceReservation<'_>> {
        if !self.try_claim(writer, bytes) {
            return None;
        }

        self.unwritten_bytes
            .fetch_add(to_signed(bytes), Ordering::Relaxed);
        Some(SpaceReservation {
            budget: self,
            unwritten_bytes: to_signed(bytes),
        })
    }

    /// Returns the names of the writers that were denied space since the last call.
    pub(crate) fn take_paused_writers(&self) -> impl Iterator<Item = &'static str> {
        let bits = self.paused_writers.swap(0, Ordering::Relaxed);
        DiskWriter::LOGGED
            .into_iter()
            .filter(move |(writer, _)| bits & writer.bit() != 0)
            .map(|(_, name)| name)
    }
}

impl WalGrowthLimit for DiskSpaceBudget {
    fn try_grow(&self, bytes: u64) -> bool {
        self.try_claim(DiskWriter::WriteAheadFile, bytes)
    }
}

impl SpaceReservation<'_> {
    /// Records that `bytes` of the reservation are on the disk, where the next measurement finds them.
    pub fn record_written(&mut self, bytes: u64) {
        let bytes = to_signed(bytes).min(self.unwritten_bytes);
        self.unwritten_bytes -= bytes;
        self.budget
            .unwritten_bytes
            .fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for SpaceReservation<'_> {
    fn drop(&mut self) {
        self.budget
            .unwritten_bytes
            .fetch_sub(self.unwritten_bytes, Ordering::Relaxed);
        self.budget
            .free_bytes
            .fetch_add(self.unwritten_bytes, Ordering::Relaxed);
    }
}

fn to_signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::DiskSpaceBudget;
    use super::DiskWriter::{
        Compaction, Follower, InternalTopic, MetadataSnapshot, NewPartition, Producer,
    };
    use partition_log::Inodes;
    use types::ErrorCode;

    #[test]
    fn batches_that_would_use_reserved_space_are_rejected_until_space_is_freed() {
        let budget = DiskSpaceBudget::new(1_000);
        assert!(
            budget.try_claim(Producer, 1 << 40),
            "claims should succeed before the first measurement"
        );
        budget.update(1_500);
        assert!(budget.try_claim(Producer, 400) && budget.try_claim(Follower, 100));
        assert_eq!(
            budget.claim(Producer, 1).map_err(|error| error.code),
            Err(ErrorCode::KafkaStorageError)
        );
        assert!(budget.is_full());
        budget.update(1_050);
        assert!(
            !budget.try_claim(Producer, 0) && !budget.can_resume(Follower),
            "resuming should need a margin"
        );
        budget.update(5_000);
        assert!(budget.can_resume(Follower) && budget.try_claim(Producer, 4_000));
    }

    /// If a new producer's second batch were accepted after its first was rejected, the first would be permanently out
    /// of sequence.
    #[test]
    fn batch_that_fits_is_rejected_after_earlier_batch_was_rejected() {
        let budget = DiskSpaceBudget::new(1_000);
        budget.update(1_500);
        assert!(!budget.try_claim(Producer, 501));
        assert!(
            !budget.try_claim(Producer, 100),
            "a batch that fits should be rejected after an earlier rejection"
        );
        budget.update(1_500);
        assert!(budget.try_claim(Producer, 100));
    }

    #[test]
    fn each_writer_leaves_its_part_of_the_reserve() {
        let budget = DiskSpaceBudget::new(800);
        budget.update(900);
        let writers = [Follower, Compaction, InternalTopic, MetadataSnapshot];
        assert_eq!(
            writers.map(|writer| budget.available_bytes(writer)),
            [100, 500, 700, 800]
        );
        assert!(!budget.try_claim(Compaction, 501) && !budget.is_full());
        assert_eq!(
            budget.take_paused_writers().collect::<Vec<_>>(),
            ["compaction"]
        );
        assert_eq!(budget.take_paused_writers().count(), 0);
    }

    #[test]
    fn writers_pause_in_turn_as_inodes_run_out() {
        let budget = DiskSpaceBudget::new(1_000);
        let running = |usable: u64| {
            budget.update_inodes(Some(Inodes {
                total: 1_600,
                usable,
            }));
            budget.update(1 << 30);
            [Producer, NewPartition, MetadataSnapshot].map(|writer| budget.has_space(writer, 1))
        };

        assert_eq!(running(101), [true, true, true]);
        assert_eq!(running(100), [false, true, true]);
        assert!(
            budget
                .claim(Producer, 1)
                .unwrap_err()
                .message
                .contains("inodes")
        );
        assert_eq!(running(50), [false, false, true]);
        assert_eq!(running(12), [false, false, false]);
        assert_eq!(
            running(101),
            [false, true, true],
            "resuming should need a margin"
        );
        assert_eq!(running(110), [true, true, true]);

        (0..8).for_each(|_| budget.record_new_partition());
        assert!(!budget.has_space(NewPartition, 1));
    }

    #[test]
    fn reservation_outlasts_measurements_and_is_not_counted_twice() {
        let budget = DiskSpaceBudget::new(1_000);
        budget.update(2_000);
        let mut reservation = budget
            .try_reserve(Compaction, 600)
            .expect("the reservation should fit");
        budget.update(2_000);
        assert_eq!(budget.available_bytes(Producer), 400);
        reservation.record_written(200);
        budget.update(1_800);
        assert_eq!(budget.available_bytes(Producer), 400);
        drop(reservation);
        assert_eq!(budget.available_bytes(Producer), 800);
    }

    #[test]
    fn no_batch_is_rejected_when_disk_reserve_is_zero() {
        let budget = DiskSpaceBudget::new(0);
        budget.update(0);
        assert!(budget.try_claim(Producer, 1 << 30) && !budget.is_full());
    }
}
