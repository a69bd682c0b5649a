//! The settings of a log.

/// The settings of a log, from its topic's configs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// `segment.bytes`.
    pub segment_bytes: u64,
    /// `segment.ms`.
    pub segment_ms: i64,
    /// `segment.index.bytes`.
    pub segment_index_bytes: u64,
    /// `index.interval.bytes`.
    pub index_interval_bytes: u64,
    /// `retention.ms`, or `local.retention.ms` of a tiered topic; -1 for ever.
    pub retention_ms: i64,
    /// `retention.bytes`, or `local.retention.bytes` of a tiered topic; -1 for any size.
    pub retention_bytes: i64,
    /// `remote.storage.enable`: retention drops only segments that tiered storage holds.
    pub tiered: bool,
    /// `cleanup.policy` contains `delete`.
    pub delete: bool,
    /// `cleanup.policy` contains `compact`: offsets may be missing.
    pub compact: bool,
    /// `min.cleanable.dirty.ratio`, in millionths.
    pub min_cleanable_millionths: u64,
    /// `min.compaction.lag.ms`.
    pub min_compaction_lag_ms: i64,
    /// `max.compaction.lag.ms`.
    pub max_compaction_lag_ms: i64,
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
    /// `file.delete.delay.ms`.
    pub file_delete_delay_ms: i64,
    /// `producer.id.expiration.ms`, counted by [`ProducerStates::expire`].
    pub producer_id_expiration_ms: i64,
    /// `max.decompressed.message.bytes`: what one record of a compressed batch may hold when it is looked up by time.
    pub decompressed_bytes_max: usize,
    /// Nothing, but in negative controls.
    pub disabled_checks: DisabledSafetyChecks,
}

impl Default for LogConfig {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3_600_000,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4_096,
            retention_ms: 7 * 24 * 3_600_000,
            retention_bytes: -1,
            tiered: false,
            delete: true,
            compact: false,
            min_cleanable_millionths: 500_000,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX,
            delete_retention_ms: 86_400_000,
            file_delete_delay_ms: 60_000,
            producer_id_expiration_ms: 86_400_000,
            decompressed_bytes_max: i32::MAX as usize - 8,
            disabled_checks: DisabledSafetyChecks::default(),
        }
    }
}

/// Measures of recovery that are left out, so that a test can show that it would notice. The product leaves out none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DisabledSafetyChecks {
    /// Indexes above the recovery point are taken as they are found.
    pub skip_index_rebuild: types::NegativeControl,
    /// A torn tail stays where it is.
    pub skip_torn_tail_truncation: types::NegativeControl,
    /// Producers are what the last snapshot says.
    pub skip_producer_replay: types::NegativeControl,
    /// The cleaner takes the records of aborted transactions for committed ones.
    pub skip_aborted_record_check: types::NegativeControl,
}
