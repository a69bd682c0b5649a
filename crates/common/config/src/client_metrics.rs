//! Configs of a subscription to clients' metrics (KIP-714). One row a config; facts are Kafka 4.4's.

use crate::list::words;
use crate::row::{Honoured, Kind, Row, Update};
use regex::{Regex, RegexBuilder};

/// Every config of this scope, in order of name.
#[rustfmt::skip] // one line a config
pub const ROWS: &[Row] = &[
    Row { name: "interval.ms", kind: Kind::Int, default: Some("300000"), valid: "[100,...,3600000]", update: Update::ClusterWide, honoured: Honoured::Yes },
    Row { name: "match", kind: Kind::List, default: Some(""), valid: "", update: Update::ClusterWide, honoured: Honoured::Yes },
    Row { name: "metrics", kind: Kind::List, default: Some(""), valid: "", update: Update::ClusterWide, honoured: Honoured::Yes },
];

/// The keys that a subscription may choose clients by. Kafka also knows their ports, which tell nothing of a client.
const KEYS: [&str; 5] =
    ["client_id", "client_instance_id", "client_software_name", "client_software_version", "client_source_address"];
/// Expressions of a subscription, and bytes that each may take compiled and while it runs.
const PATTERNS_MAX: usize = 16;
const COMPILED_BYTES_MAX: usize = 1 << 18;

/// The expressions of a value of `match`, each with what it is about.
///
/// # Errors
/// A sentence about a word that is no `KEY=EXPRESSION`.
pub fn client_patterns(value: &str) -> Result<Vec<(&'static str, Regex)>, String> {
    let pattern = |word: &str| {
        let known = |key: &str| KEYS.into_iter().find(|known| *known == key.trim());
        let Some((key, expression)) = word.split_once('=').and_then(|(key, rest)| Some((known(key)?, rest))) else {
            return Err(format!("clients are chosen by KEY=EXPRESSION, where KEY is one of {}", KEYS.join(", ")));
        };
        let whole = format!("^(?:{})$", expression.trim());
        let built = RegexBuilder::new(&whole).size_limit(COMPILED_BYTES_MAX).dfa_size_limit(COMPILED_BYTES_MAX).build();
        built.map(|regex| (key, regex)).map_err(|_| format!("what {key} is to match is no regular expression"))
    };
    if words(value).count() > PATTERNS_MAX {
        return Err(format!("a subscription chooses its clients by at most {PATTERNS_MAX} expressions"));
    }
    words(value).map(pattern).collect()
}

#[cfg(test)]
mod tests {
    use super::client_patterns;

    #[test]
    fn clients_are_chosen_by_whole_values() {
        let patterns = client_patterns("client_id=a.*, client_software_name=apache-kafka-java").expect("patterns");
        assert_eq!(patterns.len(), 2);
        assert!(patterns[0].1.is_match("ab") && !patterns[0].1.is_match("ba"));
        assert!(client_patterns("").is_ok_and(|none| none.is_empty()));
        for wrong in ["client_id=(", "port=1", "client_id"] {
            assert!(client_patterns(wrong).is_err(), "{wrong}");
        }
    }
}
