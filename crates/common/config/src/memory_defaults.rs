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
    let default = |name: &str| {
        node_row(name)
            .and_then(|row| row.default?.parse::<u64>().ok())
            .unwrap_or(0)
    };
    let is_set = |name: &str| properties.get(name).is_some();
    let number = |name: &str| {
        properties
            .get(name)
            .and_then(|text| text.trim().parse().ok())
            .unwrap_or(default(name))
    };
    let mut lowered = Vec::new();
    let mut lower = |name: &str, default_bytes: u64, bytes: u64| {
        if bytes < default_bytes && !is_set(name) {
            lowered.push((name.to_owned(), bytes));
        }
    };
    let listens = |service: &str| {
        properties
            .get(&format!("thalweg.{service}.listen"))
            .is_some_and(|at| !at.is_empty())
    };
    for (name, divisor, min_bytes, is_used) in [
        ("log.cleaner.dedupe.buffer.size", 16, 4 * MIB, true),
        ("thalweg.log.tail.cache.bytes", 128, MIB, true),
        (
            "thalweg.services.memory.max.bytes",
            4,
            64 * MIB,
            ["schema.registry", "rest.proxy", "console"]
                .into_iter()
                .any(listens),
        ),
        ("thalweg.sql.memory.max.bytes", 3, 64 * MIB, listens("sql")),
    ] {
        if is_used {
            lower(name, default(name), (memory_bytes / divisor).max(min_bytes));
        }
    }
    if properties
        .get("remote.log.storage.system.enable")
        .is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
    {
        let [store_prefix, _] = tiered_storage::plugin_prefixes(properties);
        lower(
            &format!("{store_prefix}fetch.chunk.cache.size"),
            REMOTE_CACHE_BYTES,
            (memory_bytes / 16).max(16 * MIB),
        );
        let upload_pool_size = "remote.log.manager.copier.thread.pool.size";
        lower(
            upload_pool_size,
            default(upload_pool_size),
            (memory_bytes / 32 / UPLOAD_BYTES).max(2),
        );
    }
    // The request memory must hold the largest request, which in turn must hold the largest batch.
    let (queue, request) = ("queued.max.request.bytes", "socket.request.max.bytes");
    if !is_set(queue) {
        let min_bytes = if is_set(request) {
            number(request)
        } else {
            number("message.max.bytes").saturating_add(4 * MIB)
        };
        let queue_bytes = (memory_bytes / 8).max(min_bytes);
        lower(queue, number(request).saturating_mul(2), queue_bytes);
        lower(request, default(request), queue_bytes);
    }
    for (name, bytes) in &lowered {
        properties.set(name.as_str(), bytes.to_string());
    }
    lowered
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
            .get_i64("log.cleaner.dedupe.buffer.size")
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
