//! Dead-letter records: records that an application failed to process, with headers that identify their source. This
//! module does no I/O.
//!
//! Kafka Connect, Spring, Kafka Streams and the broker (for share groups) all write dead-letter records. A record that
//! was redriven (sent back to its source topic) and failed again has several sets of these headers, and the last set is
//! the newest.

use record_filter::filter::Headers;

/// A framework's dead-letter header names, relative to its prefix.
struct DeadLetterHeaderNames {
    name: &'static str,
    prefix: &'static str,
    topic: &'static str,
    partition: &'static str,
    offset: &'static str,
    /// The name of the header that holds the original record's timestamp. `None` if the framework instead reuses the
    /// original timestamp as the dead-letter record's own timestamp.
    timestamp: Option<&'static str>,
    reason: &'static str,
}

const HEADER_NAMES_BY_FRAMEWORK: [DeadLetterHeaderNames; 4] = [
    DeadLetterHeaderNames {
        name: "Kafka Connect",
        prefix: "__connect.errors.",
        topic: "topic",
        partition: "partition",
        offset: "offset",
        timestamp: None,
        reason: "exception.message",
    },
    DeadLetterHeaderNames {
        name: "Spring",
        prefix: "kafka_dlt-",
        topic: "original-topic",
        partition: "original-partition",
        offset: "original-offset",
        timestamp: Some("original-timestamp"),
        reason: "exception-message",
    },
    DeadLetterHeaderNames {
        name: "Kafka Streams",
        prefix: "__streams.errors.",
        topic: "topic",
        partition: "partition",
        offset: "offset",
        timestamp: None,
        reason: "message",
    },
    DeadLetterHeaderNames {
        name: SHARE_GROUP,
        prefix: "__dlq.errors.",
        topic: "topic",
        partition: "partition",
        offset: "offset",
        timestamp: None,
        reason: "message",
    },
];
const SHARE_GROUP: &str = "a share group";

/// The source of a dead-letter record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeadLetterOrigin {
    /// The framework that dead-lettered the record.
    pub(crate) framework: &'static str,
    pub(crate) topic: String,
    pub(crate) partition: Option<i32>,
    pub(crate) offset: Option<i64>,
    /// The timestamp of the original record. Set only if it is not the dead-letter record's own timestamp, because the
    /// framework uses the time of the failure for that.
    pub(crate) timestamp: Option<i64>,
    /// The error message from the framework.
    pub(crate) reason: Option<String>,
    /// Whether the dead-letter record is marked as not containing the original key, value and headers.
    is_record_omitted: bool,
}

impl DeadLetterOrigin {
    /// Returns whether the original record must be read in order to send it back to its source topic. This is the case
    /// for share groups, whose dead-letter records may lack the original content, and for records that were not copied.
    pub(crate) fn needs_original_record(&self) -> bool {
        self.framework == SHARE_GROUP || self.is_record_omitted
    }
}

/// Returns the source of a record, or `None` if it is not a dead-letter record.
pub(crate) fn parse_origin(headers: &Headers) -> Option<DeadLetterOrigin> {
    // If the record has dead-letter headers from several frameworks, the last such header belongs to the most recent
    // failure.
    let framework = headers
        .iter()
        .rev()
        .find_map(|(name, _)| framework_for(name))?;

    let topic = framework.text(headers, framework.topic)?;
    if topic.is_empty() {
        return None;
    }

    let partition = framework.number(headers, framework.partition);
    Some(DeadLetterOrigin {
        framework: framework.name,
        topic,
        partition: partition.and_then(|partition| i32::try_from(partition).ok()),
        offset: framework.number(headers, framework.offset),
        timestamp: framework
            .timestamp
            .and_then(|name| framework.number(headers, name)),
        reason: framework.text(headers, framework.reason),
        is_record_omitted: framework.text(headers, "record.omitted").is_some(),
    })
}

impl DeadLetterHeaderNames {
    /// Returns the text of the last header that has this framework's prefix followed by `suffix`.
    fn text(&self, headers: &Headers, suffix: &str) -> Option<String> {
        let full_name = format!("{}{suffix}", self.prefix);
        let (_, value) = headers.iter().rev().find(|(name, _)| *name == full_name)?;
        Some(record_filter::filter::to_plain_text(value.as_deref()?).into_owned())
    }

    /// Returns the number in such a header, unless it is negative.
    fn number(&self, headers: &Headers, suffix: &str) -> Option<i64> {
        let number: i64 = self.text(headers, suffix)?.parse().ok()?;
        (number >= 0).then_some(number)
    }
}

/// Returns the record's original headers in order, without the dead-letter headers.
pub(crate) fn original_headers(headers: &Headers) -> Headers {
    headers
        .iter()
        .filter(|(name, _)| framework_for(name).is_none())
        .cloned()
        .collect()
}

fn framework_for(header: &str) -> Option<&'static DeadLetterHeaderNames> {
    HEADER_NAMES_BY_FRAMEWORK
        .iter()
        .find(|family| header.starts_with(family.prefix))
}

#[cfg(test)]
mod tests {
    use super::{original_headers, parse_origin};
    use record_filter::filter::Headers;

    fn headers(all: &[(&str, &[u8])]) -> Headers {
        all.iter()
            .map(|(name, value)| ((*name).to_owned(), Some(value.to_vec())))
            .collect()
    }

    #[test]
    fn spring_dead_letter_partition_and_offset_headers_are_parsed_as_binary() {
        let mut dead_letter = headers(&[
            ("trace", b"a"),
            ("kafka_dlt-original-topic", b"old"),
            ("trace", b"b"),
            ("kafka_dlt-original-topic", b"orders"),
            ("kafka_dlt-original-partition", &[0, 0, 0, 2]),
            ("kafka_dlt-original-offset", &[0, 0, 0, 0, 0, 0, 1, 0]),
            (
                "kafka_dlt-original-timestamp",
                &1_795_514_400_000_i64.to_be_bytes(),
            ),
            ("kafka_dlt-exception-message", b"no such customer"),
        ]);
        dead_letter.push(("empty".to_owned(), None));
        let found = parse_origin(&dead_letter).expect("the record should be a dead-letter record");
        assert_eq!(
            (
                found.framework,
                &*found.topic,
                found.partition,
                found.offset
            ),
            ("Spring", "orders", Some(2), Some(256))
        );
        assert_eq!(
            (found.timestamp, found.reason.as_deref()),
            (Some(1_795_514_400_000), Some("no such customer"))
        );
        let mut original = headers(&[("trace", b"a"), ("trace", b"b")]);
        original.push(("empty".to_owned(), None));
        assert_eq!(
            original_headers(&dead_letter),
            original,
            "duplicate and null headers should be preserved"
        );
    }

    #[test]
    fn connect_streams_and_share_group_dead_letters_are_recognized() {
        for (prefix, by) in [
            ("__connect.errors.", "Kafka Connect"),
            ("__streams.errors.", "Kafka Streams"),
            ("__dlq.errors.", "a share group"),
        ] {
            let named = |name: &str| format!("{prefix}{name}");
            let (topic, partition, offset) = (named("topic"), named("partition"), named("offset"));
            let dead_letter = headers(&[(&topic, b"orders"), (&partition, b"1"), (&offset, b"70")]);
            let found =
                parse_origin(&dead_letter).expect("the record should be a dead-letter record");
            assert_eq!(
                (
                    found.framework,
                    &*found.topic,
                    found.partition,
                    found.offset
                ),
                (by, "orders", Some(1), Some(70))
            );
            assert_eq!(found.needs_original_record(), by == "a share group");
            assert!(original_headers(&dead_letter).is_empty());
        }
    }

    #[test]
    fn dead_letter_without_content_needs_original_record() {
        let dead_letter = headers(&[
            ("__streams.errors.topic", b"t"),
            ("__streams.errors.record.omitted", b"x"),
        ]);
        assert!(
            parse_origin(&dead_letter)
                .expect("the record should be a dead-letter record")
                .needs_original_record()
        );
    }

    #[test]
    fn ordinary_records_are_not_dead_letters() {
        assert_eq!(parse_origin(&headers(&[("topic", b"x")])), None);
        assert_eq!(
            parse_origin(&headers(&[("__dlq.errors.group", b"g")])),
            None,
            "the headers do not identify a source topic"
        );
    }
}
