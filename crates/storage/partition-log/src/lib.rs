//! Partition logs in Kafka's exact on-disk format: segments and their indexes, producer state, leader epochs,
//! checkpoints, recovery and retention.
//!
//! Invariants:
//!
//! - A crash can lose only records at or above the synced offset, and recovery never truncates below it.
//! - An I/O error takes its log offline permanently.
//!
//! This crate spawns no threads, reads no clock, and does all I/O through a [`Disk`]. It handles record batches and
//! knows nothing about producers' or consumers' connections.

mod batch_scan;
mod big_endian;
mod bulk_sync;
mod changes;
mod checkpoint;
mod checkpoint_delta;
mod cleaner;
mod commit;
mod deletion;
mod dir;
mod disk;
mod epochs;
mod error;
mod file_names;
mod index;
mod journal;
mod legacy_format;
mod log;
mod log_config;
mod mem_disk;
mod open_files;
mod partition_dir;
mod pending_sync;
mod prefetch;
mod producers;
mod removal;
mod segment;
mod topic_id;
mod txn_index_checksum;
mod wal_block;
mod write_ahead;

pub use bulk_sync::{BulkSync, ParallelRunner};
pub use changes::{LogDirChanges, LogSet};
pub use checkpoint::{OffsetCheckpoint, checkpoint_name};
pub use checkpoint_delta::{CheckpointDelta, CheckpointUpdate};
pub use cleaner::{
    CleanedSegment, CleaningPlan, CleaningStats, CompactionRun, CompactionThrottle, KeyMapConfig,
};
pub use commit::{
    SyncMethod, commit_pending_syncs, flush_files, flush_names, sync_files, sync_new_logs,
    try_group_commit,
};
pub use deletion::{DelayedDeletion, ReleasedFiles};
pub use dir::{
    CleanShutdownMarker, LogDir, LogDirState, MetaProperties, MetaPropertiesError, PartitionDir,
    is_empty_dir, parse_partition_dir,
};
pub use disk::{
    DirEntry, Disk, DiskFile, DiskFileWrapper, DiskLock, DiskSpace, DiskWrapper, Inodes, OpenFile,
    OpenMode, RealDisk, SegmentReader, TailCache, is_out_of_space, is_same_file_system,
    segments_open_max,
};
pub use epochs::{EpochEntry, LeaderEpochs};
pub use error::{AppendError, DiskError, LogError, ReadError};
pub use file_names::parse_file_name;
pub use index::{OffsetEntry, TimeEntry, TxnEntry};
pub use journal::{EntryOutcome, Journal, JournalRound, JournalTag, RoundNumber};
pub use legacy_format::check_message_format;
pub use log::{
    AppendInfo, CleanableStats, ClosedSegment, Log, LogOptions, RecoveryListener, RecoveryStats,
    SegmentFiles, SegmentIndexes, SegmentSlice, TimestampLookupResult, has_move_marker,
    remove_move_marker,
};
pub use log::{
    CommitProgress, Corruption, DamagedSuffix, InterruptedTxn, PatchOutcome, PendingReopen,
    RetentionRole, SEGMENT_LIST_FILE, SegmentScan, SegmentStart, Unlisting, forget_segment_size,
    listed_segments,
};
pub use log_config::{DisabledSafetyChecks, LogConfig};
pub use mem_disk::{DiskFault, FaultyMemDisk};
pub use open_files::FileLimitedDisk;
pub use partition_dir::PartitionDirPath;
pub use pending_sync::{FlushScope, PendingLogFlush, PendingLogSync, UnsyncedWrite};
pub use prefetch::{prefetch, prefetch_spare};
pub use producers::{
    ProducerBatch, ProducerEntry, ProducerStateError, ProducerStates, TxnVerificationGuard,
};
pub use removal::{RemovalReason, log_remote_removal};
pub use segment::WriteMode;
pub use topic_id::{PartitionDirOwner, read_dir_owner, topic_id};
pub use wal_block::WriteAheadKey;
pub use write_ahead::{
    STALE_WAL_FILE, WAL_MARKER_DIR, WAL_REGION_BYTES, WRITE_AHEAD_FILE, WalGrowthLimit,
    WalReplayStats, WriteAheadLog, replay,
};
