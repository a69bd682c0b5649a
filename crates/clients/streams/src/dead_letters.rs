//! Dead-letter handling. Records that cannot be decoded or processed can go to a dead-letter topic, with the reason in
//! their headers, while the application continues.
//!
//! The headers match Kafka Streams (KIP-1034).

use crate::error::Error;
use client::{Producer, ProducerRecord};
use record::Header;
use streams_dsl::Headers;

/// The maximum size of the key, value and headers that a dead-letter record copies, in bytes. Leaves room for the error
/// headers below the default `max.message.bytes`.
const CONTENT_BYTES_MAX: usize = 1_000_000;
/// The maximum number of bytes that encode the lengths of a header's name and value.
const HEADER_OVERHEAD_BYTES: usize = 10;
const REASON_CHARS_MAX: usize = 1_000;
/// The header that marks a dead-letter record without the original key, value and headers, and gives the cause.
const OMITTED_HEADER: &str = "__streams.errors.record.omitted";

/// Converts the value of a record in an internal topic to a readable form, or returns `None` to keep it unchanged.
pub type InternalValueFormatter = fn(&[u8]) -> Option<Vec<u8>>;

/// Settings for dead-letter topics and their records.
#[derive(Clone, Debug)]
pub struct DeadLetterOptions {
    /// The configs with which a dead-letter topic is created.
    pub topic_configs: Vec<(&'static str, &'static str)>,
    /// Whether a dead-letter record has the key, value and headers of the original record. Default: `true`. A record of
    /// more than 1,000,000 bytes is never copied. If `false`, only the log has the error message, which can quote them.
    pub copies_records: bool,
    /// Whether to only log a record if the cluster refuses to create the dead-letter topic. By default, the application
    /// stops.
    pub is_topic_optional: bool,
    /// Formats the values of records that were read from a repartition topic.
    pub format_internal_value: Option<InternalValueFormatter>,
}

impl Default for DeadLetterOptions {
    fn default() -> Self {
        DeadLetterOptions {
            topic_configs: Vec::new(),
            copies_records: true,
            is_topic_optional: false,
            format_internal_value: None,
        }
    }
}

/// The error policy for a record that cannot be decoded or processed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErrorPolicy {
    /// Send the record to this dead-letter topic (`errors.dead.letter.queue.topic.name`), which is created on first
    /// use. If `None`, the topic name is the application ID followed by `-dead`.
    DeadLetter(Option<String>),
    /// Log and skip the record.
    Skip,
    /// Stop the application, as Kafka Streams does.
    Stop,
}

impl ErrorPolicy {
    /// Returns the dead-letter topic, if the policy uses one.
    #[must_use]
    pub fn dead_letter_topic(&self, application: &str) -> Option<String> {
        let ErrorPolicy::DeadLetter(name) = self else {
            return None;
        };
        Some(
            name.clone()
                .unwrap_or_else(|| format!("{application}-dead")),
        )
    }
}

/// The kind of failure, which selects the error policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    Decoding,
    Processing,
    /// A processor has left a row out of its results.
    Rejected,
    Late,
}

/// A record that was late or could not be decoded or processed, with its origin and the reason.
pub(crate) struct DeadLetter {
    pub(crate) kind: FailureKind,
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) timestamp_ms: i64,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Headers,
    pub(crate) reason: String,
}

impl DeadLetter {
    /// Sends the record to `topic` in the open transaction.
    pub(crate) async fn send(
        &self,
        producer: &Producer,
        topic: &str,
        copies_record: bool,
    ) -> Result<(), Error> {
        let omission_cause = self.cause_of_omission(copies_record);
        let (key, value, original_headers) = match omission_cause {
            None => (self.key.as_deref(), self.value.as_deref(), &self.headers),
            Some(_) => (None, None, Headers::NONE),
        };

        let mut headers = Vec::new();
        for (key, value) in &original_headers.0 {
            headers.push(Header {
                key,
                value: value.as_deref(),
            });
        }

        let partition = self.partition.to_string();
        let offset = self.offset.to_string();
        let reason = self.message(copies_record);
        headers.extend([
            text_header("__streams.errors.message", &reason),
            text_header("__streams.errors.topic", &self.topic),
            text_header("__streams.errors.partition", &partition),
            text_header("__streams.errors.offset", &offset),
        ]);
        if let Some(cause) = omission_cause {
            headers.push(text_header(OMITTED_HEADER, cause));
        }

        let dead_letter = ProducerRecord {
            partition: None,
            key,
            value,
            headers: &headers,
            timestamp_ms: Some(self.timestamp_ms.max(0)),
        };
        producer.send(topic, &dead_letter).await?;
        Ok(())
    }

    /// Returns the error message, or only the kind of failure if the message must not quote the record.
    fn message(&self, copies_record: bool) -> String {
        if copies_record {
            return self.reason.chars().take(REASON_CHARS_MAX).collect();
        }

        let failure = match self.kind {
            FailureKind::Decoding => "could not be decoded",
            FailureKind::Processing | FailureKind::Rejected => "could not be processed",
            FailureKind::Late => "arrived too late",
        };
        format!("the record {failure}; the log has the details")
    }

    /// Returns why the original key, value and headers are not copied, or `None` if they are.
    fn cause_of_omission(&self, copies_record: bool) -> Option<&'static str> {
        if !copies_record {
            return Some("copying is disabled");
        }

        let length = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let mut size_bytes = length(&self.key) + length(&self.value);
        for (name, value) in &self.headers.0 {
            size_bytes += name.len() + length(value) + HEADER_OVERHEAD_BYTES;
        }

        (size_bytes > CONTENT_BYTES_MAX).then_some("too large")
    }
}

fn text_header<'a>(key: &'a str, value: &'a str) -> Header<'a> {
    Header {
        key,
        value: Some(value.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::{CONTENT_BYTES_MAX, DeadLetter, FailureKind, Headers};

    #[test]
    fn message_does_not_quote_a_record_that_may_not_be_copied() {
        let dead_letter = DeadLetter {
            kind: FailureKind::Rejected,
            topic: "t".to_owned(),
            partition: 0,
            offset: 0,
            timestamp_ms: 0,
            key: None,
            value: None,
            headers: Headers(Vec::new()),
            reason: "cannot cast 'secret' to INT".to_owned(),
        };

        assert!(dead_letter.message(true).contains("secret"));
        assert!(!dead_letter.message(false).contains("secret"));
    }

    #[test]
    fn oversized_record_is_not_copied() {
        let dead_letter = |value_bytes: usize, header_count: usize| DeadLetter {
            kind: FailureKind::Decoding,
            topic: "t".to_owned(),
            partition: 0,
            offset: 0,
            timestamp_ms: 0,
            key: None,
            value: Some(vec![0; value_bytes]),
            headers: Headers(vec![(String::new(), None); header_count]),
            reason: String::new(),
        };
        assert_eq!(
            dead_letter(CONTENT_BYTES_MAX, 0).cause_of_omission(true),
            None
        );
        assert_eq!(
            dead_letter(CONTENT_BYTES_MAX, 1).cause_of_omission(true),
            Some("too large")
        );
        assert_eq!(
            dead_letter(1, 0).cause_of_omission(false),
            Some("copying is disabled")
        );
    }
}
