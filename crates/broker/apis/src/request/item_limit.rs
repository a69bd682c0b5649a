//! Limits the number of topics and partitions that one request may list.

use network::ProtocolError;
use telemetry::{HardLimit, LimitMetrics};

/// The maximum number of topics or partitions in one request. The limit bounds memory use, because each item adds a few
/// hundred bytes to the response. No real client lists this many. See attack S08 in `docs/internals/attacks.md`.
pub(crate) const MAX_REQUEST_ITEMS: usize = 200_000;

/// Checks that a request lists at most [`MAX_REQUEST_ITEMS`] topics or partitions.
///
/// # Errors
/// Returns the reason to log. The connection is then closed.
pub(crate) fn check_item_count(limits: &LimitMetrics, named: usize) -> Result<(), ProtocolError> {
    if named <= MAX_REQUEST_ITEMS {
        return Ok(());
    }

    limits.record(HardLimit::RequestItems, 1);
    Err(
        format!("request contains {named} topics or partitions; the limit is {MAX_REQUEST_ITEMS}")
            .into(),
    )
}

/// Works like [`check_item_count`], given the number of partitions in each topic. A topic without partitions counts as
/// one item, so that empty topics cannot evade the limit.
pub(crate) fn check_partition_counts(
    limits: &LimitMetrics,
    partition_counts: impl Iterator<Item = usize>,
) -> Result<(), ProtocolError> {
    check_item_count(limits, partition_counts.map(|count| count.max(1)).sum())
}
#[cfg(test)]
mod tests {
    use super::MAX_REQUEST_ITEMS;
    use super::check_item_count;

    /// Covers attack S08 of `docs/internals/attacks.md`.
    #[test]
    fn request_listing_too_many_topics_or_partitions_is_rejected() {
        let metrics = telemetry::Metrics::default();
        assert_eq!(check_item_count(&metrics.limits, MAX_REQUEST_ITEMS), Ok(()));
        assert!(check_item_count(&metrics.limits, MAX_REQUEST_ITEMS + 1).is_err());
        assert!(
            metrics
                .render(&|_| None)
                .contains("{limit=\"request_items\"} 1\n")
        );
    }
}
