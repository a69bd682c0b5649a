//! Log configuration.

use types::{Offset, SeededRng};

/// The configuration of a log, derived from its topic configs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// `segment.bytes`.
    pub segment_bytes: u64,
    /// `segment.ms`.
    pub segment_ms: i64,
    /// `segment.jitter.ms`: the maximum time by which a segment is rolled earlier than `segment_ms`.
    pub segment_jitter_ms: i64,
    /// `segment.index.bytes`.
    pub segment_index_bytes: u64,
    /// `index.interval.bytes`.
    pub index_interval_bytes: u64,
    /// `retention.ms`, or `local.retention.ms` for a tiered topic. -1 means no time limit.
    pub retention_ms: i64,
    /// `retention.bytes`, or `local.retention.bytes` for a tiered topic. -1 means no size limit.
    pub retention_bytes: i64,
    /// `remote.storage.enable`. If true, retention deletes only segments that are in tiered storage.
    pub tiered: bool,
    /// Whether `cleanup.policy` contains `delete`.
    pub delete: bool,
    /// Whether `cleanup.policy` contains `compact`, in which case offsets may have gaps.
    pub is_compacted: bool,
    /// `min.cleanable.dirty.ratio`, in millionths.
    pub min_cleanable_ratio_ppm: u64,
    /// `min.compaction.lag.ms`.
    pub min_compaction_lag_ms: i64,
    /// `max.compaction.lag.ms`.
    pub max_compaction_lag_ms: i64,
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
    /// `file.delete.delay.ms`.
    pub file_delete_delay_ms: i64,
    /// `producer.id.expiration.ms`, enforced by [`crate::ProducerStates::expire_idle_producers`].
    pub producer_id_expiration_ms: i64,
    /// `max.decompressed.message.bytes`: the maximum size of one record of a compressed batch during a timestamp
    /// lookup.
    pub max_decompressed_bytes: usize,
    /// Safety checks to disable. Only tests set this, to prove that they fail when a check is missing.
    pub disabled_checks: DisabledSafetyChecks,
}

impl LogConfig {
    /// Returns the age in ms beyond which a segment is rolled. The jitter is derived from the partition directory's
    /// name and the segment's base offset, so it differs between partitions and needs no state.
    pub(crate) fn max_segment_age_ms(&self, partition: &str, base_offset: Offset) -> i64 {
        let max_jitter_ms = self.segment_jitter_ms.min(self.segment_ms);
        if max_jitter_ms <= 0 {
            return self.segment_ms;
        }

        let mut seed = base_offset.0.unsigned_abs();
        for byte in partition.bytes() {
            seed = seed.wrapping_mul(257).wrapping_add(u64::from(byte));
        }

        let jitter_ms = SeededRng::new(seed).next_u64() % max_jitter_ms.unsigned_abs();
        self.segment_ms - jitter_ms.cast_signed()
    }
}

impl Default for LogConfig {
    /// Returns Kafka's defaults.
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3_600_000,
            segment_jitter_ms: 0,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4_096,
            retention_ms: 7 * 24 * 3_600_000,
            retention_bytes: -1,
            tiered: false,
            delete: true,
            is_compacted: false,
            min_cleanable_ratio_ppm: 500_000,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX,
            delete_retention_ms: 86_400_000,
            file_delete_delay_ms: 60_000,
            producer_id_expiration_ms: 86_400_000,
            max_decompressed_bytes: i32::MAX as usize - 8,
            disabled_checks: DisabledSafetyChecks::default(),
        }
    }
}

/// Switches that disable safety measures, so that a test can show that it detects their absence. All measures are
/// enabled in production.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DisabledSafetyChecks {
    /// Trust the indexes above the recovery point instead of rebuilding them.
    pub skip_index_rebuild: types::NegativeControl,
    /// Do not truncate a partially written batch at the end of the log during recovery.
    pub skip_torn_tail_truncation: types::NegativeControl,
    /// Use the last producer snapshot without replaying later batches.
    pub skip_producer_replay: types::NegativeControl,
    /// Make the cleaner treat aborted records as committed.
    pub skip_aborted_record_check: types::NegativeControl,
    /// Ignore the segment list, so that a removed segment looks like one that retention or compaction deleted.
    pub skip_segment_list: types::NegativeControl,
}
