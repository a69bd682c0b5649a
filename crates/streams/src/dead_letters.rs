//! Records that cannot be read. By default they go to a topic of their own with the reason in their headers, and the
//! application goes on.
//!
//! The headers are those of Kafka Streams (KIP-1034).

use crate::error::Error;
use base::ErrorCode;
use client::{Admin, NewTopic, Producer, ToSend};
use record::Header;
use topology::Headers;

/// The fate of a record that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// It goes to this topic (`errors.dead.letter.queue.topic.name`), which is made with the first one. `None` is the
    /// application's id with `-dead`.
    DeadLetter(Option<String>),
    /// It is left out, and the log says so.
    Skip,
    /// The application stops, as Kafka Streams does.
    Stop,
}

impl Default for Unreadable {
    fn default() -> Self {
        Unreadable::DeadLetter(None)
    }
}

impl Unreadable {
    /// The topic that such records go to, if there is one.
    pub(crate) fn topic(&self, application: &str) -> Option<String> {
        let Unreadable::DeadLetter(name) = self else { return None };
        Some(name.clone().unwrap_or_else(|| format!("{application}-dead")))
    }
}

/// A record that could not be read, from where and why.
pub(crate) struct DeadLetter {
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

/// Makes the topic of dead letters unless it is there.
pub(crate) async fn make_topic(admin: &Admin, name: &str, replication_factor: Option<i16>) -> Result<(), Error> {
    let topic = NewTopic { name: name.to_owned(), partitions: Some(1), replication_factor, ..NewTopic::default() };
    match admin.create_topic(&topic, false).await {
        Err(error) if error.code() != Some(ErrorCode::TopicAlreadyExists) => Err(error.into()),
        _ => Ok(()),
    }
}
