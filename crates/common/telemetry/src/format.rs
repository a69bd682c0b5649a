//! The parts of Prometheus' text format that all metrics share.

use std::fmt::Write;

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// Only grows.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts of values by size.
    Histogram,
    /// Not told: Prometheus keeps some endings of names for other types.
    Untyped,
}

/// Writes the two lines that stand before the series of a metric.
pub(crate) fn write_head(out: &mut String, name: &str, kind: MetricKind, help: &str) {
    let kind = format!("{kind:?}").to_lowercase();
    let head = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
    head.expect("writing to a string cannot fail");
}
