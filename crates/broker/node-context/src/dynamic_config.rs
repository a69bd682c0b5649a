//! Typed access to the dynamic broker configs (KIP-226) that a component reads each time it needs them.
//!
//! Do not store these values, or a change would need a restart. The other dynamic configs (topic defaults, connection
//! limits, replication throttles, TLS and SASL) are passed to their components when the metadata changes.

use crate::broker_config;
use config::{DynamicKey, NodeConfig, keys};
use metadata::MetadataImage;
use std::str::FromStr;
use std::time::Duration;

/// The effective dynamic configs of this broker in one metadata image.
#[derive(Clone, Copy)]
pub struct DynamicConfig<'a> {
    config: &'a NodeConfig,
    image: &'a MetadataImage,
}

impl<'a> DynamicConfig<'a> {
    /// Returns the configs that result from applying the overrides in `image` to the static `config`.
    pub fn new(config: &'a NodeConfig, image: &'a MetadataImage) -> Self {
        Self { config, image }
    }

    /// Returns `thalweg.balancer.enable`.
    pub fn is_balancer_enabled(self) -> bool {
        self.get(keys::THALWEG_BALANCER_ENABLE)
    }

    /// Returns `thalweg.balancer.dead.broker.timeout.ms`.
    pub fn balancer_dead_broker_timeout_ms(self) -> i64 {
        self.get(keys::THALWEG_BALANCER_DEAD_BROKER_TIMEOUT_MS)
    }

    /// Returns `thalweg.balancer.interval.ms`.
    pub fn balancer_interval_ms(self) -> i64 {
        self.get(keys::THALWEG_BALANCER_INTERVAL_MS)
    }

    /// Returns `thalweg.balancer.max.concurrent.moves`.
    pub fn balancer_max_concurrent_moves(self) -> usize {
        self.get(keys::THALWEG_BALANCER_MAX_CONCURRENT_MOVES)
    }

    /// Returns `thalweg.balancer.throttle.bytes.per.second`.
    pub fn balancer_throttle_bytes_per_second(self) -> f64 {
        self.get(keys::THALWEG_BALANCER_THROTTLE_BYTES_PER_SECOND)
    }

    /// Returns `log.segment.bytes`, which applies to the topics that do not set `segment.bytes`.
    pub fn default_segment_bytes(self) -> u64 {
        self.get(keys::LOG_SEGMENT_BYTES)
    }

    /// Returns `log.segment.delete.delay.ms`, which applies to the topics that do not set `file.delete.delay.ms`.
    pub fn default_file_delete_delay_ms(self) -> i64 {
        self.get(keys::LOG_SEGMENT_DELETE_DELAY_MS)
    }

    /// Returns `log.cleaner.backoff.ms`.
    pub fn cleaner_backoff(self) -> Duration {
        Duration::from_millis(self.get(keys::LOG_CLEANER_BACKOFF_MS))
    }

    /// Returns `log.cleaner.dedupe.buffer.size`.
    pub fn cleaner_buffer_bytes(self) -> usize {
        self.get(keys::LOG_CLEANER_DEDUPE_BUFFER_SIZE)
    }

    /// Returns `log.cleaner.io.max.bytes.per.second`, or `f64::MAX` if it is not positive.
    pub fn cleaner_bytes_per_second(self) -> f64 {
        let limit: f64 = self.get(keys::LOG_CLEANER_IO_MAX_BYTES_PER_SECOND);
        if limit > 0.0 { limit } else { f64::MAX }
    }

    /// Returns `log.cleaner.threads`.
    pub fn cleaner_threads(self) -> usize {
        self.get(keys::LOG_CLEANER_THREADS)
    }

    /// Returns `num.io.threads`, which is at least 1.
    pub fn cold_read_threads(self) -> usize {
        self.get::<usize>(keys::NUM_IO_THREADS).max(1)
    }

    /// Returns `errors.deadletterqueue.topic.name.prefix`.
    pub fn dead_letter_topic_prefix(self) -> String {
        self.get(keys::ERRORS_DEADLETTERQUEUE_TOPIC_NAME_PREFIX)
    }

    /// Returns `thalweg.backup.interval.ms`.
    pub fn backup_interval_ms(self) -> u64 {
        self.get(keys::THALWEG_BACKUP_INTERVAL_MS)
    }

    /// Returns `thalweg.backup.compacted.max.bytes`.
    pub fn backup_compacted_max_bytes(self) -> u64 {
        self.get(keys::THALWEG_BACKUP_COMPACTED_MAX_BYTES)
    }

    /// Returns `thalweg.remote.log.deleted.topic.retention.ms`.
    pub fn deleted_topic_remote_retention_ms(self) -> i64 {
        self.get(keys::THALWEG_REMOTE_LOG_DELETED_TOPIC_RETENTION_MS)
    }

    /// Returns `follower.fetch.last.tiered.offset.enable`.
    pub fn follower_starts_at_last_tiered_offset(self) -> bool {
        self.get(keys::FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE)
    }

    /// Returns `replica.alter.log.dirs.io.max.bytes.per.second`, which is at least 1, or `u64::MAX` if it is not set.
    pub fn log_dir_move_bytes_per_second(self) -> u64 {
        let limit = broker_config(
            self.config,
            self.image,
            "replica.alter.log.dirs.io.max.bytes.per.second",
        );
        limit
            .and_then(|limit| limit.parse().ok())
            .unwrap_or(u64::MAX)
            .max(1)
    }

    /// Returns `producer.id.expiration.ms`.
    pub fn producer_id_expiration_ms(self) -> i64 {
        self.get(keys::PRODUCER_ID_EXPIRATION_MS)
    }

    /// Returns `num.recovery.threads.per.data.dir`, which is at least 1.
    pub fn recovery_threads_per_dir(self) -> usize {
        self.get::<usize>(keys::NUM_RECOVERY_THREADS_PER_DATA_DIR)
            .max(1)
    }

    /// Returns `remote.log.manager.copy.max.bytes.per.second`.
    pub fn remote_copy_bytes_per_second(self) -> u64 {
        self.get(keys::REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND)
    }

    /// Returns `remote.log.manager.copier.thread.pool.size`, which is at least 1.
    pub fn remote_copier_threads(self) -> usize {
        self.get::<usize>(keys::REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE)
            .max(1)
    }

    /// Returns `remote.log.reader.threads`, which is at least 1.
    pub fn remote_reader_threads(self) -> usize {
        self.get::<usize>(keys::REMOTE_LOG_READER_THREADS).max(1)
    }

    /// Returns `remote.log.manager.fetch.max.bytes.per.second`.
    pub fn remote_fetch_bytes_per_second(self) -> f64 {
        self.get(keys::REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND)
    }

    /// Returns `remote.fetch.max.wait.ms`.
    pub fn remote_fetch_max_wait(self) -> Duration {
        Duration::from_millis(self.get(keys::REMOTE_FETCH_MAX_WAIT_MS))
    }

    /// Returns `remote.list.offsets.request.timeout.ms`.
    pub fn remote_list_offsets_timeout(self) -> Duration {
        Duration::from_millis(self.get(keys::REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS))
    }

    /// Returns `num.replica.fetchers`.
    pub fn replica_fetchers(self) -> usize {
        self.get(keys::NUM_REPLICA_FETCHERS)
    }

    /// Returns `thalweg.slow.request.threshold.ms`, or `None` if slow requests are not logged.
    pub fn slow_request_threshold_ms(self) -> Option<u64> {
        u64::try_from(self.get::<i64>(keys::THALWEG_SLOW_REQUEST_THRESHOLD_MS)).ok()
    }

    /// Returns `transaction.partition.verification.enable`.
    pub fn verifies_transaction_partitions(self) -> bool {
        self.get(keys::TRANSACTION_PARTITION_VERIFICATION_ENABLE)
    }

    /// Returns a config's effective value. Values are validated when they are set, so only another Kafka version can
    /// have written one that does not parse. The default is used in its place.
    fn get<T: FromStr>(self, key: DynamicKey) -> T {
        let name = key.name();
        let effective =
            broker_config(self.config, self.image, name).and_then(|value| value.parse().ok());
        let default = || config::node_row(name)?.default?.parse().ok();
        effective
            .or_else(default)
            .unwrap_or_else(|| panic!("{name} should have a default of the requested type"))
    }
}
