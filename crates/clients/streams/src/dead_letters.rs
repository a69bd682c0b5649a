//! Dead-letter handling. Records that cannot be decoded or processed can go to a dead-letter topic, with the reason in
//! their headers, while the application continues.
//!
//! The headers match Kafka Streams (KIP-1034).

use crate::error::Error;
use client::{Producer, ProducerRecord};
use record::Header;
use streams_dsl::Headers;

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
    pub(crate) fn dead_letter_topic(&self, application: &str) -> Option<String> {
        let ErrorPolicy::DeadLetter(name) = self else { return None };
        Some(name.clone().unwrap_or_else(|| format!("{application}-dead")))
    }
}

/// A record that could not be decoded or processed, with its origin and the reason.
pub(crate) struct DeadLetter {
    pub(crate) is_decode_error: bool,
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
    pub(crate) async fn send(&self, producer: &Producer, topic: &str) -> Result<(), Error> {
        let (partition, offset) = (self.partition.to_string(), self.offset.to_string());
        let reasons = [
            ("__streams.errors.message", &self.reason),
            ("__streams.errors.topic", &self.topic),
            ("__streams.errors.partition", &partition),
            ("__streams.errors.offset", &offset),
        ];
        let original = self.headers.0.iter().map(|(key, value)| Header { key, value: value.as_deref() });
        let reasons = reasons.into_iter().map(|(key, value)| Header { key, value: Some(value.as_bytes()) });
        let headers: Vec<Header<'_>> = original.chain(reasons).collect();
        let (key, value) = (self.key.as_deref(), self.value.as_deref());
        let dead_letter =
            ProducerRecord { partition: None, key, value, headers: &headers, timestamp_ms: self.timestamp_ms.max(0) };
        producer.send(topic, &dead_letter).await?;
        Ok(())
    }
}
