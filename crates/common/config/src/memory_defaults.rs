//! Lowers the defaults of memory-related configs on a node that has little memory.

use crate::properties::Properties;
use crate::{node_row, tiered_storage};

const MIB: u64 = 1 << 20;
/// The default `fetch.chunk.cache.size` of tiered storage.
const REMOTE_CACHE_BYTES: u64 = 48 * MIB;
/// The memory of one segment upload with the default chunk and part sizes.
const UPLOAD_BYTES: u64 = 12 * MIB;

/// Sets each memory-related config whose default is too large for `memory_bytes`, unless `properties` already sets it.
/// Returns the names and values that were set.
///
/// The shares add up to less than the whole: an eighth each for requests and responses, a sixteenth each for compaction
/// and the tiered storage cache, a thirty-second for uploads, 1/128 for the tail cache, a quarter for the HTTP
/// services and a third for SQL.
pub fn fit_defaults_to_memory(
    properties: &mut Properties,
    memory_bytes: u64,
) -> Vec<(String, u64)> {
    let mut defaults = LoweredDefaults {
        properties,
        lowered: Vec::new(),
    };
    defaults.lower(
        "log.cleaner.dedupe.buffer.size",
        (memory_bytes / 16).max(4 * MIB),
    );
    defaults.lower(
        "thalweg.log.tail.cache.bytes",
        (memory_bytes / 128).max(MIB),
    );

    let http_services = ["schema.registry", "rest.proxy", "console"];
    if http_services
        .iter()
        .any(|service| runs_service(properties, service))
    {
        defaults.lower(
            "thalweg.services.memory.max.bytes",
            (memory_bytes / 4).max(64 * MIB),
        );
    }
    if runs_service(properties, "sql") {
        defaults.lower(
            "thalweg.sql.memory.max.bytes",
            (memory_bytes / 3).max(64 * MIB),
        );
    }

    defaults.fit_tiered_storage(memory_bytes);
    defaults.fit_requests(memory_bytes);

    let lowered = defaults.lowered;
    for (name, bytes) in &lowered {
        properties.set(name.as_str(), bytes.to_string());
    }
    lowered
}

/// The configs whose defaults have been lowered so far, with their new values.
struct LoweredDefaults<'a> {
    properties: &'a Properties,
    lowered: Vec<(String, u64)>,
}

impl LoweredDefaults<'_> {
    fn fit_tiered_storage(&mut self, memory_bytes: u64) {
        let is_enabled = self
            .properties
            .get("remote.log.storage.system.enable")
            .is_some_and(|text| text.trim().eq_ignore_ascii_case("true"));
        if !is_enabled {
            return;
        }

        let [store_prefix, _] = tiered_storage::plugin_prefixes(self.properties);
        let cache_size = format!("{store_prefix}fetch.chunk.cache.size");
        let cache_bytes = (memory_bytes / 16).max(16 * MIB);
        self.lower_from(&cache_size, REMOTE_CACHE_BYTES, cache_bytes);

        let uploads = (memory_bytes / 32 / UPLOAD_BYTES).max(2);
        self.lower("remote.log.manager.copier.thread.pool.size", uploads);
    }

    /// Lowers the request memory to an eighth of `memory_bytes`, and the maximum request size to match. Does nothing if
    /// the request memory is configured.
    fn fit_requests(&mut self, memory_bytes: u64) {
        const QUEUE_MAX: &str = "queued.max.request.bytes";
        const REQUEST_MAX: &str = "socket.request.max.bytes";
        if self.is_set(QUEUE_MAX) {
            return;
        }

        // The request memory must hold the largest request, which in turn must hold the largest batch.
        let request_bytes = self.effective_value(REQUEST_MAX);
        let min_bytes = if self.is_set(REQUEST_MAX) {
            request_bytes
        } else {
            self.effective_value("message.max.bytes")
                .saturating_add(4 * MIB)
        };

        let queue_bytes = (memory_bytes / 8).max(min_bytes);
        let default_queue_bytes = request_bytes.saturating_mul(2);
        self.lower_from(QUEUE_MAX, default_queue_bytes, queue_bytes);
        self.lower(REQUEST_MAX, queue_bytes);
    }

    /// Lowers a node config to `value`, unless it is set or its default is already that low.
    fn lower(&mut self, name: &str, value: u64) {
        self.lower_from(name, default_value(name), value);
    }

    /// Lowers a config like [`LoweredDefaults::lower`], for a config whose default is not in its definition.
    fn lower_from(&mut self, name: &str, default: u64, value: u64) {
        if value < default && !self.is_set(name) {
            self.lowered.push((name.to_owned(), value));
        }
    }

    fn is_set(&self, name: &str) -> bool {
        self.properties.get(name).is_some()
    }

    fn effective_value(&self, name: &str) -> u64 {
        self.properties
            .get(name)
            .and_then(|text| text.trim().parse().ok())
            .unwrap_or(default_value(name))
    }
}

fn default_value(name: &str) -> u64 {
    node_row(name)
        .and_then(|row| row.default?.parse::<u64>().ok())
        .unwrap_or(0)
}

fn runs_service(properties: &Properties, service: &str) -> bool {
    properties
        .get(&format!("thalweg.{service}.listen"))
        .is_some_and(|address| !address.is_empty())
}

#[cfg(test)]
mod tests {
    use super::{MIB, fit_defaults_to_memory};
    use crate::{NodeConfig, Properties};

    /// Returns the request size limit, the request memory and the cleaner's memory, in MiB.
    fn sizes_mib(memory_mib: u64, more: &str) -> [u64; 3] {
        let node = "process.roles=broker,controller\nnode.id=1\nlog.dirs=/d\nlisteners=PLAINTEXT://127.0.0.1:0\n";
        let mut properties = Properties::parse(&format!("{node}{more}"));
        fit_defaults_to_memory(&mut properties, memory_mib * MIB);
        let config = NodeConfig::from_properties(&properties)
            .expect("the lowered configs should be valid")
            .config;
        let cleaner_bytes = config
            .file_value::<i64>(crate::keys::LOG_CLEANER_DEDUPE_BUFFER_SIZE)
            .unsigned_abs();
        [
            config.request_bytes_max as u64,
            config.request_memory_bytes as u64,
            cleaner_bytes,
        ]
        .map(|bytes| bytes / MIB)
    }

    #[test]
    fn defaults_shrink_with_the_memory_and_never_grow() {
        assert_eq!(sizes_mib(16, ""), [5, 5, 4]);
        assert_eq!(sizes_mib(256, ""), [32, 32, 16]);
        assert_eq!(sizes_mib(1_024, ""), [100, 128, 64]);
        assert_eq!(
            fit_defaults_to_memory(&mut Properties::default(), 4_096 * MIB),
            []
        );
        let mut with_sql = Properties::parse("thalweg.sql.listen=127.0.0.1:8088");
        let lowered = fit_defaults_to_memory(&mut with_sql, 3_072 * MIB);
        assert_eq!(
            lowered,
            [
                ("thalweg.log.tail.cache.bytes".to_owned(), 24 * MIB),
                ("thalweg.sql.memory.max.bytes".to_owned(), 1_024 * MIB)
            ]
        );
    }

    #[test]
    fn concurrent_uploads_are_limited_by_the_memory() {
        let upload_pool_size = |memory_mib: u64| {
            let mut properties = Properties::parse("remote.log.storage.system.enable=true");
            let lowered = fit_defaults_to_memory(&mut properties, memory_mib * MIB);
            lowered
                .into_iter()
                .find(|(name, _)| name.ends_with("copier.thread.pool.size"))
                .map(|(_, count)| count)
        };
        assert_eq!(
            [256, 2_048, 4_096].map(upload_pool_size),
            [Some(2), Some(5), None]
        );
    }

    #[test]
    fn explicit_values_are_kept_and_stay_valid() {
        assert_eq!(
            sizes_mib(256, "log.cleaner.dedupe.buffer.size=104857600"),
            [32, 32, 100]
        );
        assert_eq!(
            sizes_mib(256, "socket.request.max.bytes=52428800"),
            [50, 50, 16]
        );
        assert_eq!(
            sizes_mib(256, "queued.max.request.bytes=104857600"),
            [100, 100, 16]
        );
        assert_eq!(sizes_mib(256, "message.max.bytes=52428800"), [54, 54, 16]);
    }
}
