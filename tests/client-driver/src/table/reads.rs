//! The commands that look up offsets, or read a partition with a consumer that ends with the command.

use super::notation::{Lines, Record, reply, sha256_hex};
use crate::arguments::Arguments;
use crate::failure::Failure;
use client::{Client, Consumer, ConsumerOptions, Isolation, Start};
use std::ops::Range;

pub(super) struct Reader {
    client: Client,
    options: ConsumerOptions,
}

impl Reader {
    pub(super) fn new(client: Client, options: ConsumerOptions) -> Reader {
        Reader { client, options }
    }

    pub(super) async fn read(&self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let offsets = arguments.number(2)?..arguments.number(3)?;

        self.read_range(arguments.word(0)?, arguments.number(1)?, offsets)
            .await
    }

    pub(super) async fn digest(&self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let topic = arguments.word(0)?;
        let mut digests = Lines::new();

        for partition in 0..arguments.number::<i32>(1)? {
            let (start, end) = self
                .client
                .offset_range(topic, partition, Isolation::ReadUncommitted)
                .await?;
            let lines = self.read_range(topic, partition, start..end).await?;

            let text = String::from_iter(lines.iter().flat_map(|line| [line.as_str(), "\n"]));
            let digest = sha256_hex(text.as_bytes());
            digests.push(format!(
                "digest {partition} {} {}",
                lines.len(),
                &digest[..16]
            ));
        }

        Ok(digests)
    }

    async fn read_range(
        &self,
        topic: &str,
        partition: i32,
        offsets: Range<i64>,
    ) -> Result<Lines, Failure> {
        let mut consumer = Consumer::new(self.client.clone(), self.options.clone());
        consumer
            .assign(topic, partition, Start::Offset(offsets.start))
            .await?;

        let mut records = Vec::new();
        while consumer.position(topic, partition) < Some(offsets.end) {
            for polled in consumer.poll().await? {
                records.extend(Record::decode_all(&polled)?);
            }
        }

        records.retain(|record| record.offset < offsets.end);
        Ok(records.into_iter().map(|record| record.line).collect())
    }

    pub(super) async fn read_committed(&self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let count: usize = arguments.number(2)?;

        let options = ConsumerOptions {
            isolation: Isolation::ReadCommitted,
            ..self.options.clone()
        };
        let mut consumer = Consumer::new(self.client.clone(), options);
        consumer
            .assign(arguments.word(0)?, arguments.number(1)?, Start::Offset(0))
            .await?;

        let mut records = Vec::new();
        while records.len() < count {
            for polled in consumer.poll().await? {
                records.extend(Record::decode_all(&polled)?);
            }
        }

        records.truncate(count);
        Ok(records.into_iter().map(|record| record.line).collect())
    }

    pub(super) async fn offset_range(&self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let partition = arguments.number(1)?;
        let (start, end) = self
            .client
            .offset_range(arguments.word(0)?, partition, Isolation::ReadUncommitted)
            .await?;

        reply(format!("offsets {partition} {start} {end}"))
    }

    pub(super) async fn offset_at(&self, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let topic = arguments.word(0)?;
        let partition = arguments.number(1)?;
        let timestamp_ms = arguments.number(2)?;

        match self
            .client
            .list_offset(topic, partition, timestamp_ms, Isolation::ReadUncommitted)
            .await?
        {
            (..0, _) => reply(format!("at {partition} none")),
            (offset, _) => reply(format!("at {partition} {offset}")),
        }
    }
}
