//! The result of a benchmark, and how it is printed.

use crate::cmd::bench::latencies::LatencyHistogram;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure, format_bytes, format_thousands};
use serde_json::{Value, json};
use tokio::time::Duration;

/// The reported latency quantiles, with their labels.
pub(super) const QUANTILES: [(&str, f64); 4] =
    [("50%", 0.5), ("95%", 0.95), ("99%", 0.99), ("99.9%", 0.999)];

/// The result of a measurement.
pub(super) struct BenchResult {
    pub(super) records: u64,
    /// The total size of the records' keys and values, in bytes.
    pub(super) bytes: u64,
    pub(super) elapsed: Duration,
    pub(super) latencies: LatencyHistogram,
    /// The kind of latency that was measured, for the report, such as `fetch latency`.
    pub(super) latency_label: &'static str,
}

pub(super) fn print_result(result: &BenchResult, format: OutputFormat) -> Result<(), Failure> {
    let BenchResult {
        records,
        bytes,
        elapsed,
        latencies,
        latency_label,
    } = result;

    // The lower bound avoids a division by zero.
    let seconds = elapsed.as_secs_f64().max(1e-9);
    let records_per_second = *records as f64 / seconds;
    let bytes_per_second = *bytes as f64 / seconds;

    let quantiles_ms = QUANTILES
        .map(|(label, quantile)| (label, latencies.quantile_us(quantile) as f64 / 1_000.0));
    let mean_ms = latencies.mean_us() / 1_000.0;
    let max_ms = latencies.max_us() as f64 / 1_000.0;

    if format == OutputFormat::Json {
        let quantiles_ms = Value::from_iter(quantiles_ms);
        return output::print_json_line(&json!({
            "records": records, "bytes": bytes, "seconds": seconds, "records_per_second": records_per_second,
            "bytes_per_second": bytes_per_second, "latency_ms": quantiles_ms, "latency_ms_mean": mean_ms,
            "latency_ms_max": max_ms,
        }));
    }

    output::print_line(format_args!(
        "{} records, {} in {seconds:.3} s: {} records/s, {}/s",
        format_thousands(*records),
        format_bytes(*bytes),
        format_thousands(records_per_second as u64),
        format_bytes(bytes_per_second as u64),
    ))?;

    let quantiles_ms = quantiles_ms.map(|(label, millis)| format!("{label} {millis:.2}"));
    output::print_line(format_args!(
        "{latency_label} in ms: {}, mean {mean_ms:.2}, max {max_ms:.2}",
        quantiles_ms.join(", ")
    ))
}
