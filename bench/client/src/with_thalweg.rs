//! The load with `thalweg-client`.

use crate::load::{Load, Next, PENDING_MAX, Result, Sink, Source, TICK};
use std::collections::VecDeque;
use std::ops::ControlFlow;
use thalweg_client::{ClientConfig, GroupConsumer, GroupConsumerEvent, Producer, ProducerRecord};

async fn producer(load: &Load) -> Result<Producer> {
    let config = ClientConfig::from_properties(load.producer_properties())?;

    Ok(Producer::new(config.connect().await?, config.producer).await?)
}

async fn consumer(load: &Load) -> Result<GroupConsumer> {
    let mut config = ClientConfig::from_properties(load.consumer_properties())?;
    config.group_consumer.topics = vec![load.topic.clone()];

    Ok(GroupConsumer::new(
        config.connect().await?,
        config.group_consumer,
    ))
}

/// Produces the load. With `awaits_each`, it awaits every record's delivery. Otherwise the flush reports any error.
pub async fn produce(load: &Load, awaits_each: bool) -> Result<()> {
    let producer = producer(load).await?;
    let mut source = Source::new(load);
    let mut pending = VecDeque::new();

    loop {
        let record = match source.next() {
            Next::Record { key, value } => ProducerRecord {
                key: Some(key),
                value: Some(value),
                ..ProducerRecord::default()
            },
            Next::Wait => {
                tokio::time::sleep(TICK).await;
                continue;
            }
            Next::End => break,
        };

        let delivery = producer.send(&load.topic, &record).await?;
        if awaits_each {
            pending.push_back(delivery);
        }

        if pending.len() == PENDING_MAX {
            let oldest = pending.pop_front().expect("the queue is full");
            oldest.wait().await?;
        }
    }

    for delivery in pending {
        delivery.wait().await?;
    }
    Ok(producer.flush().await?)
}

pub async fn consume_each(load: &Load, sink: &mut Sink) -> Result<()> {
    let mut consumer = consumer(load).await?;

    while !sink.is_complete() {
        sink.receive(consumer.next_record().await?.value.as_deref());
    }

    Ok(consumer.leave().await?)
}

pub async fn consume_batches(load: &Load, sink: &mut Sink) -> Result<()> {
    let mut consumer = consumer(load).await?;

    while !sink.is_complete() {
        let GroupConsumerEvent::Records(polled) = consumer.poll().await? else {
            continue;
        };

        for records in polled {
            records.for_each(&mut |record| {
                sink.receive(record.value);
                ControlFlow::Continue(())
            })?;
        }
    }

    Ok(consumer.leave().await?)
}
