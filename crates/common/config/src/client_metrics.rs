//! Configs of a client metrics subscription (KIP-714), one row per config, as defined in Kafka 4.4.

use crate::row::{ConfigSupport, Kind, Row, Update};

/// All client metrics configs, sorted by name.
#[rustfmt::skip] // one line a config
pub const ROWS: &[Row] = &[
    Row { name: "interval.ms", kind: Kind::Int, default: Some("300000"), valid: "[100,...,3600000]", update: Update::ClusterWide, honoured: ConfigSupport::Yes },
    Row { name: "match", kind: Kind::List, default: Some(""), valid: "", update: Update::ClusterWide, honoured: ConfigSupport::Yes },
    Row { name: "metrics", kind: Kind::List, default: Some(""), valid: "", update: Update::ClusterWide, honoured: ConfigSupport::Yes },
];

#[cfg(test)]
mod tests {
    use crate::rules::client_patterns;

    #[test]
    fn client_patterns_match_whole_values() {
        let patterns = client_patterns("client_id=a.*, client_software_name=apache-kafka-java").expect("patterns");
        assert_eq!(patterns.len(), 2);
        assert!(patterns[0].1.is_match("ab") && !patterns[0].1.is_match("ba"));
        assert!(client_patterns("").is_ok_and(|none| none.is_empty()));
        for wrong in ["client_id=(", "port=1", "client_id"] {
            assert!(client_patterns(wrong).is_err(), "{wrong}");
        }
    }
}
