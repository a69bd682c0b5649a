//! Kafka's rules for topic names.

/// Maximum topic name length. The name plus a partition number and a suffix must fit in a file name.
const MAX_TOPIC_NAME_LENGTH: usize = 249;

/// The topic that stores the progress of mirrors. The leader of its first partition is the mirror coordinator.
pub const MIRROR_STATE_TOPIC: &str = "__thalweg_mirrors";

/// Topics that only brokers write to.
const INTERNAL_TOPIC_NAMES: &[&str] = &[
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    MIRROR_STATE_TOPIC,
];

/// The error for an invalid topic name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Topic name is invalid: {violation}")]
pub struct InvalidTopicName {
    /// The rule that the name breaks.
    pub violation: NameViolation,
}

/// A rule that a name breaks. A variant holds the name, shortened and escaped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameViolation {
    /// The name is empty.
    #[error("the empty string is not allowed")]
    Empty,
    /// The name is `.` or `..`.
    #[error("'.' and '..' are not allowed")]
    Reserved,
    /// The name does not fit in a file name.
    #[error("the length of '{0}' is longer than the max allowed length {MAX_TOPIC_NAME_LENGTH}")]
    TooLong(String),
    /// The name has a character that is not allowed.
    #[error(
        "'{0}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
    )]
    IllegalCharacter(String),
}

/// Validates a topic name.
///
/// # Errors
/// Returns the first rule that the name breaks.
pub fn check_topic_name(name: &str) -> Result<(), InvalidTopicName> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');

    let violation = if name.is_empty() {
        NameViolation::Empty
    } else if name == "." || name == ".." {
        NameViolation::Reserved
    } else if name.len() > MAX_TOPIC_NAME_LENGTH {
        NameViolation::TooLong(escape(name))
    } else if !name.bytes().all(is_legal) {
        NameViolation::IllegalCharacter(escape(name))
    } else {
        return Ok(());
    };
    Err(InvalidTopicName { violation })
}

/// Shortens and escapes an invalid name for an error message.
fn escape(name: &str) -> String {
    let shortened: String = name.chars().take(MAX_TOPIC_NAME_LENGTH).collect();
    shortened.escape_debug().to_string()
}

/// Returns whether two topic names collide in metric names, where `.` is written as `_`.
#[must_use]
pub fn has_collision(a: &str, b: &str) -> bool {
    let in_metric_name = |byte: u8| if byte == b'.' { b'_' } else { byte };

    a.len() == b.len()
        && a.bytes()
            .map(in_metric_name)
            .eq(b.bytes().map(in_metric_name))
}

/// Returns whether the topic is internal, meaning that only brokers write to it.
#[must_use]
pub fn is_internal_topic(name: &str) -> bool {
    INTERNAL_TOPIC_NAMES.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::{check_topic_name, has_collision};

    /// Covers attack S46 of `docs/internals/attacks.md`.
    #[test]
    fn topic_names_follow_kafka_rules() {
        for good in [
            "a",
            "A-b_c.9",
            &"x".repeat(249),
            "...",
            "__consumer_offsets",
        ] {
            assert!(check_topic_name(good).is_ok(), "{good}");
        }
        for bad in [
            "",
            ".",
            "..",
            "a/b",
            "a b",
            "é",
            "a\n",
            "%2f",
            &"x".repeat(250),
        ] {
            assert!(check_topic_name(bad).is_err(), "{bad}");
        }
        assert!(has_collision("a.b", "a_b") && !has_collision("a.b", "a-b"));
    }
}
