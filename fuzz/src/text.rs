//! Fuzz targets for input from operators and clients: properties files, config values and pushed metrics.

use crate::heap::with_heap_limit;
use config::{NodeConfig, Properties, validate_topic};
use telemetry::read_points;

/// Fuzzes a properties file, both as a node configuration and as topic configs.
pub fn fuzz_properties(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let parsed = with_heap_limit(data.len(), 64 * data.len(), || Properties::parse(&text));
    for (key, value) in parsed.iter() {
        assert_eq!(
            parsed.get(key),
            Some(value),
            "looking up `{key}` should return `{value}`"
        );
    }
    let values = parsed
        .iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    with_heap_limit(data.len(), 64 * data.len(), || {
        drop(validate_topic(&values))
    });
    // The allowance covers the defaults and warnings of a full configuration, regardless of the input.
    with_heap_limit(data.len(), (4 << 20) + 256 * data.len(), || {
        drop(NodeConfig::from_properties(&parsed))
    });
}

/// Fuzzes the parser for metrics that a client pushes. The parser may hold the labels of only one data point in memory
/// at a time.
pub fn fuzz_client_metrics(data: &[u8]) {
    let mut labels = 0;
    let read = with_heap_limit(data.len(), 0, || {
        read_points(data, |point| labels += point.labels.len())
    });
    assert!(
        labels <= data.len(),
        "{labels} labels in {} bytes, {read:?}",
        data.len()
    );
}
