//! The topics that simulated clients use.

use std::collections::BTreeMap;

/// The name of the compacted topic that transactional producers write to.
pub(crate) const TXN_OUTPUT_TOPIC: &str = "ledger";

/// Returns the configs of a tiered topic that deletes local segments once they are uploaded.
pub(crate) fn tiered_configs() -> BTreeMap<String, String> {
    let configs = [
        ("remote.storage.enable", "true"),
        ("local.retention.bytes", "1"),
    ];
    configs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}

/// Returns whether a topic of the simulated clients, or an internal topic, is compacted.
pub(crate) fn is_compacted(topic: &str) -> bool {
    topic.starts_with("__") || topic == TXN_OUTPUT_TOPIC
}
