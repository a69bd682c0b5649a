//! Definitions of the client metrics subscription configs (KIP-714), as in Kafka 4.4.

use crate::row::{ConfigDef, ConfigSupport, ConfigType, DynamicUpdateMode};

/// All client metrics configs, sorted by name.
#[rustfmt::skip] // one config per line
pub const CLIENT_METRICS_CONFIG_DEFS: &[ConfigDef] = &[
    ConfigDef { name: "interval.ms", config_type: ConfigType::Int, default: Some("300000"), valid_values_rule: "[100,...,3600000]", update: DynamicUpdateMode::ClusterWide, support: ConfigSupport::Implemented },
    ConfigDef { name: "match", config_type: ConfigType::List, default: Some(""), valid_values_rule: "", update: DynamicUpdateMode::ClusterWide, support: ConfigSupport::Implemented },
    ConfigDef { name: "metrics", config_type: ConfigType::List, default: Some(""), valid_values_rule: "", update: DynamicUpdateMode::ClusterWide, support: ConfigSupport::Implemented },
];

#[cfg(test)]
mod tests {
    use crate::validators::parse_client_patterns;

    #[test]
    fn client_match_pattern_must_match_the_entire_value() {
        let patterns =
            parse_client_patterns("client_id=a.*, client_software_name=apache-kafka-java")
                .expect("patterns");
        assert_eq!(patterns.len(), 2);
        assert!(patterns[0].1.is_match("ab") && !patterns[0].1.is_match("ba"));
        assert!(parse_client_patterns("").is_ok_and(|none| none.is_empty()));
        for invalid in ["client_id=(", "port=1", "client_id"] {
            assert!(parse_client_patterns(invalid).is_err(), "{invalid}");
        }
    }
}
