use super::is_software_name;

#[test]
fn client_software_name_with_invalid_characters_is_rejected() {
    for good in ["librdkafka", "apache-kafka-java", "2.0.2", "a"] {
        assert!(is_software_name(good), "{good}");
    }
    for bad in ["", "-a", "a-", "a b", "a\n", "é", ".1"] {
        assert!(!is_software_name(bad), "{bad:?}");
    }
}
