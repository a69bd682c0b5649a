//! Records that cannot be read or processed. They may go to a topic of their own with the reason in their headers,
//! while the application goes on.
//!
//! The headers are those of Kafka Streams (KIP-1034).

use crate::error::Error;
use client::{Producer, ToSend};
use record::Header;
use streams_dsl::Headers;

/// The fate of a record that cannot be read or processed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It goes to this topic (`errors.dead.letter.queue.topic.name`), which is made with the first one. `None` is the
    /// application's id with `-dead`.
    DeadLetter(Option<String>),
    /// It is left out, and the log says so.
    Skip,
    /// The application stops, as Kafka Streams does.
    Stop,
}

impl Fate {
    /// The topic that such records go to, if there is one.
    pub(crate) fn topic(&self, application: &str) -> Option<String> {
        let Fate::DeadLetter(name) = self else { return None };
        Some(name.clone().unwrap_or_else(|| format!("{application}-dead")))
    }
}

/// A record that could not be read or processed, from where and why.
pub(crate) struct DeadLetter {
    pub(crate) is_unreadable: bool,
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) timestamp_ms: i64,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Headers,
    pub(crate) why: String,
}

impl DeadLetter {
    /// Sends it to `topic`, in the transaction that is open.
    pub(crate) async fn send(&self, producer: &Producer, topic: &str) -> Result<(), Error> {
        let (partition, offset) = (self.partition.to_string(), self.offset.to_string());
        let reasons = [
            ("__streams.errors.message", &self.why),
            ("__streams.errors.topic", &self.topic),
            ("__streams.errors.partition", &partition),
            ("__streams.errors.offset", &offset),
        ];
        let own = self.headers.0.iter().map(|(key, value)| Header { key, value: value.as_deref() });
        let reasons = reasons.into_iter().map(|(key, value)| Header { key, value: Some(value.as_bytes()) });
        let headers: Vec<Header<'_>> = own.chain(reasons).collect();
        let (key, value) = (self.key.as_deref(), self.value.as_deref());
        let letter = ToSend { partition: None, key, value, headers: &headers, timestamp_ms: self.timestamp_ms.max(0) };
        producer.send(topic, &letter).await?;
        Ok(())
    }
}
