//! The load with rust-rdkafka.

use crate::load::{Load, Next, PENDING_MAX, Result, Sink, Source, TICK};
use rdkafka::consumer::{BaseConsumer, Consumer, StreamConsumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{
    BaseRecord, DeliveryResult, FutureProducer, FutureRecord, Producer, ProducerContext,
    ThreadedProducer,
};
use rdkafka::{ClientConfig, ClientContext, Message};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(120);

fn config(properties: [(&str, &str); 4]) -> ClientConfig {
    let mut config = ClientConfig::new();
    for (name, value) in properties {
        config.set(name, value);
    }

    config
}

fn consumer_config(load: &Load) -> ClientConfig {
    let mut config = config(load.consumer_properties());

    // By default, a consumer whose queue is full stops fetching for a whole second.
    config.set("fetch.queue.backoff.ms", "10");
    config
}

pub async fn produce_with_futures(load: &Load) -> Result<()> {
    // The room keeps the queue from rejecting a record while the oldest delivery is being reported.
    let queue_max = (2 * PENDING_MAX).to_string();
    let producer: FutureProducer = config(load.producer_properties())
        .set("queue.buffering.max.messages", queue_max)
        .create()?;

    let mut source = Source::new(load);
    let mut pending = VecDeque::new();

    loop {
        let record = match source.next() {
            Next::Record { key, value } => FutureRecord::to(&load.topic).key(key).payload(value),
            Next::Wait => {
                tokio::time::sleep(TICK).await;
                continue;
            }
            Next::End => break,
        };
        pending.push_back(producer.send_result(record).map_err(|(error, _)| error)?);

        if pending.len() == PENDING_MAX {
            let oldest = pending.pop_front().expect("the queue is full");
            oldest.await?.map_err(|(error, _)| error)?;
        }
    }

    for delivery in pending {
        delivery.await?.map_err(|(error, _)| error)?;
    }
    Ok(())
}

#[derive(Default)]
struct DeliveryCount(AtomicU64);

impl ClientContext for DeliveryCount {}

impl ProducerContext for DeliveryCount {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        if result.is_ok() {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

pub fn produce_with_callbacks(load: &Load) -> Result<()> {
    let producer: ThreadedProducer<DeliveryCount> =
        config(load.producer_properties()).create_with_context(DeliveryCount::default())?;
    let mut source = Source::new(load);

    loop {
        let mut record = match source.next() {
            Next::Record { key, value } => BaseRecord::to(&load.topic).key(key).payload(value),
            Next::Wait => {
                std::thread::sleep(TICK);
                continue;
            }
            Next::End => break,
        };

        while let Err((error, returned)) = producer.send(record) {
            if error != KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) {
                return Err(error.into());
            }

            record = returned;
            std::thread::sleep(TICK);
        }
    }

    producer.flush(FLUSH_TIMEOUT)?;

    let delivered = producer.context().0.load(Ordering::Relaxed);
    assert_eq!(delivered, load.record_count);
    Ok(())
}

pub async fn consume_as_stream(load: &Load, sink: &mut Sink) -> Result<()> {
    let consumer: StreamConsumer = consumer_config(load).create()?;
    consumer.subscribe(&[&load.topic])?;

    while !sink.is_complete() {
        sink.receive(consumer.recv().await?.payload());
    }

    Ok(())
}

pub fn consume_by_polling(load: &Load, sink: &mut Sink) -> Result<()> {
    let consumer: BaseConsumer = consumer_config(load).create()?;
    consumer.subscribe(&[&load.topic])?;

    while !sink.is_complete() {
        if let Some(message) = consumer.poll(Duration::from_secs(1)) {
            sink.receive(message?.payload());
        }
    }

    Ok(())
}
