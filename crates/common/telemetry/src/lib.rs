//! Metrics and logging.
//!
//! All metrics are defined in one catalog. Their values are plain atomics that callers access directly, so an update
//! costs one relaxed atomic add and no lookup by name or label. The node-wide metrics that every request updates have a
//! copy per thread ([`Sharded`]). A scrape adds these up, and `prometheus-client` encodes the result.

mod catalog;
mod escape;
mod exporter_compat;
mod format;
mod logs;
mod metrics;
mod otlp;
mod rate_limit;
mod sharded;
mod stderr;

pub use catalog::{CATALOG, MetricDefinition, render_markdown_tables};
pub use escape::{is_terminal_control, sanitize_for_terminal, shell_quote};
pub use exporter_compat::{
    ClientMetricLabels, ClientMetricName, EXPORTED, ExportedMetric, PrometheusWriter, ServiceStatus,
};
pub use format::{MetricKind, Sample};
pub use logs::{
    LogFormat, LogLevels, ROOT_LOGGER, STATE_DUMP_LOG_TARGET, change_log_levels, init_logs,
    truncate_and_escape,
};
pub use metrics::{
    BUCKET_BOUNDS_US, CleanerMetrics, CoordinatorMetrics, Counter, EventLoopMetrics,
    EventLoopUsage, FetchSessionMetrics, Gauge, GroupMetrics, HardLimit, Histogram, LabeledGauge,
    LimitMetrics, ListenerConnections, Metrics, PhaseDurations, RecentRatio, ReplicaMetrics,
    RequestKind, RequestMetrics, RequestPhase, ShareMetrics, TieredStorageMetrics, TopicTraffic,
    TransactionMetrics,
};
pub use otlp::{DataPoint, MalformedMetrics, read_points};
pub use platform::{MemoryUsage, memory_limit_bytes, memory_usage};
pub use sharded::{Sharded, ShardedCounter};
pub use stderr::{enable_nonblocking_logging, flush_logs};
