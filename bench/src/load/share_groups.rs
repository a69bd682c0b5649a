//! Share group loads. In one load, many members consume a backlog. In the other, two members take turns acquiring and
//! releasing the same record.
//! Both loads use Thalweg's client library, which sends the same requests to Thalweg and to Kafka.

use super::stats::LoadStats;
use super::transactions::block_on;
use client::{
    AcknowledgeType, Admin, Client, ClientOptions, ConfigResource, Error, Producer, ProducerOptions, ProducerRecord,
    ShareConsumer, ShareConsumerOptions, ShareRecords,
};
use conformance::error::{ErrorContext, TestError};
use conformance::process::now;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Barrier;

/// The record size in bytes.
const RECORD_BYTES: usize = 100;
/// The value of the record that is passed between members.
const REDELIVERED_RECORD_VALUE: &[u8] = b"once more";
/// How many times the same record is delivered before the benchmark switches to a new record. Brokers stop redelivering
/// a record after five deliveries.
const MAX_DELIVERIES: i16 = 4;

/// The parameters of a share group load. The topic must have enough records to last for the whole run.
pub struct ShareLoadPlan<'a> {
    /// The topic, which is also the group's name.
    pub topic: &'a str,
    /// The number of concurrent members.
    pub members: usize,
    /// How long the members consume.
    pub time: Duration,
}

/// Writes `records` records, split evenly across the partitions.
pub fn fill_topic(address: &str, topic: &str, partitions: i32, records: usize) -> Result<(), TestError> {
    block_on(async {
        let client = Client::connect(address, ClientOptions::default()).await?;
        let producer = Producer::new(client, ProducerOptions::default()).await?;
        for number in 0..records {
            // Send consecutive records to the same partition, so that the producer builds large batches.
            let partition = (number * partitions as usize / records) as i32;
            send(&producer, topic, partition, &[b'x'; RECORD_BYTES]).await?;
        }
        producer.flush().await
    })
}

async fn send(producer: &Producer, topic: &str, partition: i32, value: &[u8]) -> Result<(), Error> {
    let record = ProducerRecord { partition: Some(partition), value: Some(value), ..ProducerRecord::default() };
    producer.send(topic, &record).await.map(drop)
}

/// Connects a client and configures `group` to start at the earliest offset.
async fn connect(address: &str, group: &str) -> Result<Client, Error> {
    let client = Client::connect(address, ClientOptions::default()).await?;
    let earliest = BTreeMap::from([("share.auto.offset.reset".to_owned(), Some("earliest".to_owned()))]);
    Admin::new(client.clone()).alter_configs(&ConfigResource::Group(group.to_owned()), &earliest).await?;
    Ok(client)
}

fn new_share_consumer(client: &Client, topic: &str, max_records: i32) -> ShareConsumer {
    let options = ShareConsumerOptions {
        group: topic.to_owned(),
        topics: vec![topic.to_owned()],
        max_records,
        ..ShareConsumerOptions::default()
    };
    ShareConsumer::new(client.clone(), options)
}

/// Consumes and accepts records. Calls `on_start` once every member has received its first records; counting starts
/// after that.
pub fn consume(
    address: &str,
    plan: &ShareLoadPlan<'_>,
    on_start: impl FnOnce() -> Result<(), TestError>,
) -> Result<u64, TestError> {
    let mut start_result = Ok(());
    let count = block_on(async {
        let client = connect(address, plan.topic).await?;
        let ready = Rc::new(Barrier::new(plan.members + 1));
        let tasks: Vec<_> = (0..plan.members)
            .map(|_| {
                let (member, ready, time) =
                    (new_share_consumer(&client, plan.topic, 500), Rc::clone(&ready), plan.time);
                tokio::task::spawn_local(count_consumed_records(member, ready, time))
            })
            .collect();
        ready.wait().await;
        start_result = on_start();
        ready.wait().await;
        let mut count = 0;
        for task in tasks {
            count += task.await.map_err(|error| Error::Invalid(error.to_string()))??;
        }
        Ok(count)
    })?;
    start_result.context("starting the measurement").map(|()| count)
}

async fn count_consumed_records(mut member: ShareConsumer, ready: Rc<Barrier>, time: Duration) -> Result<u64, Error> {
    let mut records = poll_until_records(&mut member).await?;
    ready.wait().await;
    ready.wait().await;
    let (until, mut count) = (now() + time, 0);
    while now() < until {
        records.iter().for_each(|records| member.acknowledge(records, AcknowledgeType::Accepted));
        records = member.poll().await?;
        count += records.iter().map(ShareRecords::count).sum::<u64>();
    }
    member.leave().await?;
    Ok(count)
}

async fn poll_until_records(member: &mut ShareConsumer) -> Result<Vec<ShareRecords>, Error> {
    loop {
        let records = member.poll().await?;
        if !records.is_empty() {
            return Ok(records);
        }
    }
}

/// Measures the time from when one member releases a record until a waiting member receives it. The first redelivery is
/// not measured, because the waiting member is still joining the group.
pub fn measure_redelivery_latency(address: &str, topic: &str, time: Duration) -> Result<LoadStats, TestError> {
    block_on(async {
        let client = connect(address, topic).await?;
        let producer = Producer::new(client.clone(), ProducerOptions::default()).await?;
        let (mut holder, mut other) = (new_share_consumer(&client, topic, 1), new_share_consumer(&client, topic, 1));
        send(&producer, topic, 0, REDELIVERED_RECORD_VALUE).await?;
        let mut record = poll_until_records(&mut holder).await?;
        let (mut counts, mut until) = (LoadStats::default(), None);
        while until.is_none_or(|until| now() < until) {
            let mut deliveries = 0;
            record[0].for_each(&mut |_, count| {
                deliveries = count;
                ControlFlow::Break(())
            })?;
            let ack_type =
                if deliveries < MAX_DELIVERIES { AcknowledgeType::Released } else { AcknowledgeType::Accepted };
            holder.acknowledge(&record[0], ack_type);
            let started = now();
            let ack = async {
                holder.commit().await?;
                if ack_type == AcknowledgeType::Accepted {
                    send(&producer, topic, 0, REDELIVERED_RECORD_VALUE).await
                } else {
                    Ok(())
                }
            };
            let (ack, received) = tokio::join!(ack, poll_until_records(&mut other));
            ack?;
            record = received?;
            if ack_type == AcknowledgeType::Released && until.is_some() {
                counts.record_request(REDELIVERED_RECORD_VALUE.len(), now() - started);
            }
            until.get_or_insert_with(|| now() + time);
            std::mem::swap(&mut holder, &mut other);
        }
        Ok(counts)
    })
}
