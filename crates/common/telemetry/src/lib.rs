//! Metrics and logging.
//!
//! One catalog defines every metric. A node's registry holds plain atomics that are resolved once, so an update costs
//! one relaxed add and no lookup. No Prometheus client library is used: the text format is simple, and a label lookup
//! per request would be expensive.

mod catalog;
mod exporter_compat;
mod format;
mod logs;
mod metrics;
mod otlp;
mod stderr;

pub use catalog::{CATALOG, MetricDefinition, render_markdown_tables};
pub use exporter_compat::{
    ClientMetricLabels, ClientMetricName, EXPORTED, ExportedMetric, PrometheusWriter, ServiceStatus,
};
pub use format::MetricKind;
pub use logs::{
    LogFormat, LogLevels, ROOT_LOGGER, STATE_DUMP_LOG_TARGET, change_log_levels, init_logs, truncate_and_escape,
};
pub use metrics::{
    CleanerMetrics, CoordinatorMetrics, Counter, Gauge, GroupMetrics, Histogram, LabeledGauge, Metrics, ReplicaMetrics,
    ShareMetrics, TieredStorageMetrics, TopicTraffic, TransactionMetrics,
};
pub use otlp::{DataPoint, MalformedMetrics, read_points};
pub use stderr::{enable_nonblocking_logging, flush_logs};
