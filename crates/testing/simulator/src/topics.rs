//! The topics that simulated clients use.

use std::collections::BTreeMap;

/// The name of the topic.
pub(crate) const LEDGER: &str = "ledger";

/// The configs of a tiered topic that keeps nothing on the disk that is in the store.
pub(crate) fn tiered_configs() -> BTreeMap<String, String> {
    let configs = [("remote.storage.enable", "true"), ("local.retention.bytes", "1")];
    configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}
