//! Runs `bench measure`: fills the input topics, starts the application under test, and waits until it has consumed all
//! input.

use crate::TOPICS;
use crate::process::{MeasuredProcess, new_group};
use client::{
    Admin, Client, ClientOptions, Consumer, ConsumerOptions, Isolation, NewTopic, Producer,
    ProducerOptions, ProducerRecord, Start,
};
use std::ops::{ControlFlow, Range};
use thalweg_streams::Error;
use tokio::time::Instant;

const DISTINCT_KEY_COUNT: u64 = 100_000;

pub(crate) async fn run(
    bootstrap: &str,
    operation: &str,
    records: u64,
    command: &[&str],
) -> Result<(), Error> {
    let client = Client::connect(bootstrap, ClientOptions::default()).await?;
    for (topic, count) in TOPICS.into_iter().zip([records, DISTINCT_KEY_COUNT, 0]) {
        fill_topic(&client, topic, count, DISTINCT_KEY_COUNT).await?;
    }
    let (admin, mut results) = (
        Admin::new(client.clone()),
        ResultConsumer::consume_from_latest(&client).await?,
    );
    let started = Instant::now();
    let mut process = MeasuredProcess::start(command, bootstrap, operation, &new_group(operation))?;
    let first = async {
        results
            .next_result_value()
            .await
            .map(|_| started.elapsed().as_millis())
    };
    let (first, ()) = tokio::try_join!(first, process.wait_until_consumed(&admin, TOPICS[0]))?;
    let (all, cost, guarantee) = (
        started.elapsed().as_millis(),
        process.kill_and_report_usage()?,
        command[command.len() - 1],
    );
    println!("{operation:<9} {guarantee:<15} {cost}  first result {first:>6} ms  all {all:>6} ms");
    Ok(())
}

/// A consumer of the applications' committed results.
pub(crate) struct ResultConsumer(Consumer);

impl ResultConsumer {
    pub(crate) async fn consume_from_latest(client: &Client) -> Result<ResultConsumer, Error> {
        let options = ConsumerOptions {
            isolation: Isolation::ReadCommitted,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(client.clone(), options);
        consumer.assign(TOPICS[2], 0, Start::Latest).await?;
        Ok(ResultConsumer(consumer))
    }

    /// Waits until a fetch returns result records, and returns the value of the first record.
    pub(crate) async fn next_result_value(&mut self) -> Result<Vec<u8>, Error> {
        let mut first = None;
        loop {
            for records in self.0.poll().await? {
                records.for_each(&mut |record| {
                    first = record.value.map(<[u8]>::to_vec);
                    ControlFlow::Break(())
                })?;
            }
            if let Some(value) = first {
                return Ok(value);
            }
        }
    }
}

/// Creates a topic and fills it with `records` records that have `keys` distinct keys. Does nothing if the topic
/// already exists.
pub(crate) async fn fill_topic(
    client: &Client,
    topic: &str,
    records: u64,
    keys: u64,
) -> Result<(), Error> {
    if client.refresh_all().await?.topics.contains_key(topic) {
        return Ok(());
    }
    let new = NewTopic {
        name: topic.to_owned(),
        partitions: Some(1),
        ..NewTopic::default()
    };
    Admin::new(client.clone()).create_topic(&new, false).await?;
    produce_records(client, topic, 0..records, keys).await
}

/// Produces one 100-byte record for each number in `numbers`.
pub(crate) async fn produce_records(
    client: &Client,
    topic: &str,
    numbers: Range<u64>,
    keys: u64,
) -> Result<(), Error> {
    let producer = Producer::new(client.clone(), ProducerOptions::default()).await?;
    for number in numbers {
        // Multiplying by a number that is coprime to the key count produces every key, in a scrambled order.
        let key = format!("key-{:06}", number * 7_919 % keys);
        let value = format!("{number:090}");
        let (key, value) = (Some(key.as_bytes()), Some(value.as_bytes()));
        // Give the records of the table topic slightly earlier timestamps than those of the stream topic. The table is
        // then updated first, so every stream record finds a match in the join.
        let age_ms = i64::from(topic == TOPICS[1]);
        let timestamp_ms = 1_790_000_000_000 + i64::try_from(number / 100).unwrap_or(0) - age_ms;
        producer
            .send(
                topic,
                &ProducerRecord {
                    key,
                    value,
                    timestamp_ms: Some(timestamp_ms),
                    ..ProducerRecord::default()
                },
            )
            .await?;
    }
    Ok(producer.flush().await?)
}
