//! The parts of Prometheus' text format that all metrics share.

use std::fmt::Write;

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// Counts of observations in buckets.
    Histogram,
    /// A metric with no declared type. Used when the metric's name ends in a suffix, such as `_sum`, that Prometheus
    /// reserves for another metric type.
    Untyped,
}

/// Writes the `# HELP` and `# TYPE` lines that precede a metric's series.
pub(crate) fn write_metric_header(out: &mut String, name: &str, kind: MetricKind, help: &str) {
    let kind = format!("{kind:?}").to_lowercase();
    let head = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
    head.expect("writing to a string cannot fail");
}
