//! The producer's background task, which does what the accumulator asks for and reports the results to it.

use super::accumulator::OutgoingBatch;
use super::broker_sender::BrokerSender;
use super::sequence::ProducerIdAndEpoch;
use super::shared_state::Shared;
use crate::client::Client;
use crate::error::Error;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::{ProducerEpoch, ProducerId};

/// Sends batches until the producer is closed and none is left.
pub(super) async fn run(shared: Arc<Shared>) {
    // Each broker has its own task, so one that is unreachable does not delay the others.
    let mut brokers: BTreeMap<i32, mpsc::Sender<Vec<OutgoingBatch>>> = BTreeMap::new();

    loop {
        let (work, is_closed) = {
            let cache = shared.client.metadata_cache();
            let mut accumulator = shared.accumulator.lock();

            accumulator.update_topics(&cache);
            (accumulator.drain(Instant::now()), accumulator.is_closed())
        };

        if work.has_completions {
            shared.caller_wakeup.notify_waiters();
        }
        if is_closed {
            return;
        }

        if !work.topics_to_refresh.is_empty() {
            tokio::spawn(refresh_metadata(
                Arc::clone(&shared),
                work.topics_to_refresh,
            ));
        }
        if work.needs_producer_id {
            tokio::spawn(replace_producer_id(Arc::clone(&shared)));
        }

        if work.requests.is_empty() {
            wait_for_work(&shared, work.wake_at).await;
        }

        for (broker, batches) in work.requests {
            let requests = brokers
                .entry(broker)
                .or_insert_with(|| BrokerSender::spawn(Arc::clone(&shared), broker));

            // The queue holds as many requests as the accumulator allows, and closes only with the runtime.
            if requests.send(batches).await.is_err() {
                return;
            }
        }
    }
}

async fn wait_for_work(shared: &Shared, wake_at: Option<Instant>) {
    let woken = shared.sender_wakeup.notified();

    match wake_at {
        Some(wake_at) => drop(tokio::time::timeout_at(wake_at, woken).await),
        None => woken.await,
    }
}

async fn refresh_metadata(shared: Arc<Shared>, topics: Vec<Arc<str>>) {
    let may_create = shared.options.auto_create_topics;
    let errors = shared.client.refresh_for_routing(&topics, may_create).await;

    shared
        .accumulator
        .lock()
        .on_metadata_result(Instant::now(), &errors);
    shared.sender_wakeup.notify_one();
}

async fn replace_producer_id(shared: Arc<Shared>) {
    let result = request_producer_id(&shared.client).await;

    shared
        .accumulator
        .lock()
        .on_producer_id_result(Instant::now(), result);
    shared.sender_wakeup.notify_one();
}

/// Requests an ID for a producer that is idempotent but not transactional.
pub(super) async fn request_producer_id(client: &Client) -> Result<ProducerIdAndEpoch, Error> {
    const CONTEXT: &str = "cannot get a producer ID";

    // The broker ignores the timeout if there is no transactional ID.
    let request = InitProducerIdRequest {
        transactional_id: None,
        transaction_timeout_ms: i32::MAX,
        ..Default::default()
    };

    let attempt = async || {
        let channel = client.any_channel().await?;
        let frame = client.send(&channel, &request).await?;

        let response = frame.decode()?;
        Error::check_error_code(CONTEXT, response.error_code, None)?;

        Ok((
            ProducerId(response.producer_id),
            ProducerEpoch(response.producer_epoch),
        ))
    };

    client.with_retries(CONTEXT, attempt).await
}
