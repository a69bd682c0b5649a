//! The commands that produce records, with and without transactions.

use super::admin::parse_offset;
use super::notation::{Lines, parse_bytes, parse_text, reply};
use crate::arguments::{Arguments, parse_number};
use crate::failure::Failure;
use client::{
    Acks, Client, Codec, Compression, GroupMetadata, Header, Producer, ProducerOptions,
    ProducerRecord, TransactionOptions,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// The timestamp of the first record of `fill`. Each later one is a second newer.
const FIRST_TIMESTAMP_MS: i64 = 1_700_000_000_000;
const FILL_KEY_COUNT: i64 = 23;
const TRANSACTION_TIMEOUT_MS: u64 = 60_000;
/// Long enough that only a flush sends the batch.
const BATCH_LINGER: Duration = Duration::from_secs(20);

pub(super) struct Producers {
    client: Client,
    /// One producer for each set of options, which lasts as in an application.
    by_options: BTreeMap<String, Producer>,
    transactional: BTreeMap<String, Producer>,
}

impl Producers {
    pub(super) fn new(client: Client) -> Producers {
        Producers {
            client,
            by_options: BTreeMap::new(),
            transactional: BTreeMap::new(),
        }
    }

    pub(super) async fn send(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let producer = self.with_options(arguments).await?;

        send_in_turn(producer, arguments.word(0)?, arguments).await
    }

    pub(super) async fn fill(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let topic = arguments.word(0)?;
        let count: i64 = arguments.number(1)?;
        let value_bytes: usize = arguments.number(2)?;
        let producer = self.with_options(arguments).await?;

        let mut deliveries = Vec::new();
        for index in 0..count {
            let key = format!("key-{}", index % FILL_KEY_COUNT);
            let value = format!("{:x<value_bytes$}", format!("value-{index}-"));

            let record = ProducerRecord {
                key: Some(key.as_bytes()),
                value: Some(value.as_bytes()),
                timestamp_ms: Some(FIRST_TIMESTAMP_MS + index * 1000),
                ..ProducerRecord::default()
            };
            deliveries.push(producer.send(topic, &record).await?);
        }

        // A flush would also report the failures that earlier rows have provoked.
        for delivery in deliveries {
            delivery.wait().await?;
        }
        reply(format!("filled {count}"))
    }

    pub(super) async fn batch(&self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let count = arguments.number(1)?;
        let timestamp_ms = arguments.number_option("ts")?;

        self.send_batch(arguments.word(0)?, count, arguments.word(2)?, timestamp_ms)
            .await?;
        reply(format!("filled {count}"))
    }

    /// Sends one batch of `count` equal records to partition 0.
    pub(super) async fn send_batch(
        &self,
        topic: &str,
        count: usize,
        value: &str,
        timestamp_ms: Option<i64>,
    ) -> Result<(), Failure> {
        let options = ProducerOptions {
            linger: BATCH_LINGER,
            ..ProducerOptions::default()
        };
        let producer = Producer::new(self.client.clone(), options).await?;

        let record = ProducerRecord {
            partition: Some(0),
            value: Some(value.as_bytes()),
            timestamp_ms,
            ..ProducerRecord::default()
        };
        for _ in 0..count {
            producer.send(topic, &record).await?;
        }

        Ok(producer.flush().await?)
    }

    /// Begins a transaction. A producer's first transaction sets its transactional ID.
    pub(super) async fn begin(&mut self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let name = arguments.word(0)?;

        if !self.transactional.contains_key(name) {
            let timeout_ms = arguments.number_option("timeout")?;
            let options = ProducerOptions {
                linger: Duration::ZERO,
                transactional: Some(TransactionOptions {
                    id: arguments.word(1)?.to_owned(),
                    timeout: Duration::from_millis(timeout_ms.unwrap_or(TRANSACTION_TIMEOUT_MS)),
                }),
                ..ProducerOptions::default()
            };

            let producer = Producer::new(self.client.clone(), options).await?;
            self.transactional.insert(name.to_owned(), producer);
        }

        self.named(arguments)?.begin_transaction()?;
        reply("begun")
    }

    pub(super) async fn send_in_transaction(
        &self,
        arguments: Arguments<'_>,
    ) -> Result<Lines, Failure> {
        send_in_turn(self.named(arguments)?, arguments.word(1)?, arguments).await
    }

    pub(super) async fn commit_offset(&self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let group = GroupMetadata::without_members(arguments.word(1)?);
        let offsets = parse_offset(arguments, 2)?;

        self.named(arguments)?
            .commit_offsets(&group, &offsets)
            .await?;
        reply("carried")
    }

    pub(super) async fn end(&self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let producer = self.named(arguments)?;

        match arguments.word(1)? {
            "commit" => producer.commit().await?,
            "abort" => producer.abort().await?,
            other => return Err(Failure::unknown("outcome", other)),
        }
        reply("ended")
    }

    /// Returns the transactional producer that the first argument names.
    fn named(&self, arguments: Arguments<'_>) -> Result<&Producer, Failure> {
        let name = arguments.word(0)?;

        self.transactional
            .get(name)
            .ok_or_else(|| Failure::unknown("producer", name))
    }

    async fn with_options(&mut self, arguments: Arguments<'_>) -> Result<&Producer, Failure> {
        let options = parse_options(arguments)?;
        let key = format!("{options:?}");

        if !self.by_options.contains_key(&key) {
            let producer = Producer::new(self.client.clone(), options).await?;
            self.by_options.insert(key.clone(), producer);
        }

        Ok(&self.by_options[&key])
    }
}

fn parse_options(arguments: Arguments<'_>) -> Result<ProducerOptions, Failure> {
    let mut options = ProducerOptions {
        linger: Duration::ZERO,
        ..ProducerOptions::default()
    };

    for (name, value) in arguments.options() {
        match (name, value) {
            ("acks", "0") => options.acks = Acks::None,
            ("acks", "1") => options.acks = Acks::Leader,
            ("acks", "all") => options.acks = Acks::All,
            ("idempotent", "true") => options.idempotent = true,
            ("idempotent", "false") => options.idempotent = false,
            ("codec", _) => {
                let codec =
                    Codec::from_name(value).ok_or_else(|| Failure::unknown("codec", value))?;
                options.compression = Compression::new(codec);
            }
            _ => return Err(Failure::unknown("option", &format!("{name}={value}"))),
        }
    }

    Ok(options)
}

/// Sends the records among `arguments` one at a time, and waits for each.
async fn send_in_turn(
    producer: &Producer,
    topic: &str,
    arguments: Arguments<'_>,
) -> Result<Lines, Failure> {
    let mut lines = Lines::new();

    for word in arguments.records() {
        let parsed = ParsedRecord::parse(word)?;
        let headers = Vec::from_iter(parsed.headers.iter().map(|(key, value)| Header {
            key,
            value: value.as_deref(),
        }));

        let record = ProducerRecord {
            partition: parsed.partition,
            key: parsed.key.as_deref(),
            value: parsed.value.as_deref(),
            headers: &headers,
            timestamp_ms: parsed.timestamp_ms,
        };
        let sent = producer.send(topic, &record).await?.wait().await?;

        lines.push(match sent.offset {
            ..0 => format!("sent {} unknown", sent.partition),
            offset => format!("sent {} {offset}", sent.partition),
        });
    }

    Ok(lines)
}

#[derive(Default)]
struct ParsedRecord {
    partition: Option<i32>,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
    timestamp_ms: Option<i64>,
}

impl ParsedRecord {
    fn parse(word: &str) -> Result<ParsedRecord, Failure> {
        let mut record = ParsedRecord::default();

        for field in word.split(';') {
            let malformed = || Failure::unknown("field", field);

            match field.split_once('=').ok_or_else(malformed)? {
                ("partition", number) => record.partition = Some(parse_number(number)?),
                ("ts", number) => record.timestamp_ms = Some(parse_number(number)?),
                ("key", bytes) => record.key = parse_bytes(bytes)?,
                ("value", bytes) => record.value = parse_bytes(bytes)?,
                ("header", header) => {
                    let (key, value) = header.split_once(':').ok_or_else(malformed)?;
                    record.headers.push((parse_text(key), parse_bytes(value)?));
                }
                _ => return Err(malformed()),
            }
        }

        Ok(record)
    }
}
