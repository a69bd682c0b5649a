//! Metrics and logs.
//!
//! One table names every metric; a node's registry holds plain atomics, resolved once, so that counting costs one
//! relaxed add and never a look-up. No client library is used: the text format is a page of code, and a label look-up
//! per request is what costs.

mod catalog;
mod exported;
mod format;
mod logs;
mod metrics;
mod otlp;
mod stderr;

pub use catalog::{CATALOG, MetricRow, markdown};
pub use exported::{EXPORTED, ExportedRow, Exposition, PushedLabels, PushedMetric, ServiceStatus};
pub use format::MetricKind;
pub use logs::{ASKED_FOR, LogFormat, LogLevels, ROOT_LOGGER, change_log_levels, init_logs, shown};
pub use metrics::{
    CleanerMetrics, CoordinatorMetrics, Counter, Gauge, Gauges, GroupMetrics, Histogram, Metrics, ReplicaMetrics,
    ShareMetrics, TierMetrics, TopicTraffic, TransactionMetrics,
};
pub use otlp::{Malformed, Point, read_points};
pub use stderr::{defer_logs_of_this_thread, flush_logs};
