//! Configs of a client metrics subscription (KIP-714), one row per config, as defined in Kafka 4.4.

use crate::row::{ConfigDef, ConfigSupport, ConfigType, DynamicUpdateMode};

/// All client metrics configs, sorted by name.
#[rustfmt::skip] // one config per line
pub const CLIENT_METRICS_CONFIG_DEFS: &[ConfigDef] = &[
    ConfigDef { name: "interval.ms", config_type: ConfigType::Int, default: Some("300000"), valid_values: "[100,...,3600000]", update: DynamicUpdateMode::ClusterWide, support: ConfigSupport::Implemented },
    ConfigDef { name: "match", config_type: ConfigType::List, default: Some(""), valid_values: "", update: DynamicUpdateMode::ClusterWide, support: ConfigSupport::Implemented },
    ConfigDef { name: "metrics", config_type: ConfigType::List, default: Some(""), valid_values: "", update: DynamicUpdateMode::ClusterWide, support: ConfigSupport::Implemented },
];

#[cfg(test)]
mod tests {
    use crate::validators::parse_client_patterns;

    #[test]
    fn client_patterns_match_whole_values() {
        let patterns =
            parse_client_patterns("client_id=a.*, client_software_name=apache-kafka-java").expect("patterns");
        assert_eq!(patterns.len(), 2);
        assert!(patterns[0].1.is_match("ab") && !patterns[0].1.is_match("ba"));
        assert!(parse_client_patterns("").is_ok_and(|none| none.is_empty()));
        for invalid in ["client_id=(", "port=1", "client_id"] {
            assert!(parse_client_patterns(invalid).is_err(), "{invalid}");
        }
    }
}
