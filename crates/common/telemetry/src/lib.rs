//! Metrics and logging.
//!
//! One catalog defines every metric. A node's registry holds plain atomics that are resolved once, so an update costs
//! one relaxed add and no lookup. No Prometheus client library is used: the text format is simple, and a label lookup
//! per request would be expensive.

mod catalog;
mod exported;
mod format;
mod logs;
mod metrics;
mod otlp;
mod stderr;

pub use catalog::{CATALOG, MetricDefinition, markdown};
pub use exported::{EXPORTED, ExportedMetric, Exposition, PushedLabels, PushedMetric, ServiceStatus};
pub use format::MetricKind;
pub use logs::{ASKED_FOR, LogFormat, LogLevels, ROOT_LOGGER, change_log_levels, init_logs, shown};
pub use metrics::{
    CleanerMetrics, CoordinatorMetrics, Counter, Gauge, GroupMetrics, Histogram, LabeledGauge, Metrics, ReplicaMetrics,
    ShareMetrics, TieredStorageMetrics, TopicTraffic, TransactionMetrics,
};
pub use otlp::{Malformed, Point, read_points};
pub use stderr::{defer_logs_of_this_thread, flush_logs};
