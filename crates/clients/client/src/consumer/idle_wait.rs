//! Lets an idle consumer wait for new records on a broker through a single fetch, which all idle consumers of the
//! client share.

use crate::client::shared_long_polls::{LongPollStage, LongPollWaiter, SharedFetchKey};
use crate::client::{Client, PoolId};
use crate::consumer::options::ConsumerOptions;
use crate::consumer::requests::{FetchTarget, fetch_request, send_fetch};
use crate::error::Error;
use crate::fetch_types::Isolation;
use channel::ResponseFrame;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response::PartitionData;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Duration;
use types::{TopicPartition, Uuid};

/// Registers an idle consumer with the long-polling fetch that a client's consumers share for one broker. Dropping this
/// value unregisters the consumer.
pub(crate) struct IdleWaitRegistration {
    pub(crate) client: Client,
    pub(crate) group: SharedFetchKey,
    pub(crate) id: u64,
    pub(crate) positions: BTreeMap<TopicPartition, i64>,
    pub(crate) stage: watch::Receiver<LongPollStage>,
}

impl IdleWaitRegistration {
    pub(crate) fn register(
        client: &Client,
        group: SharedFetchKey,
        positions: BTreeMap<TopicPartition, i64>,
    ) -> IdleWaitRegistration {
        let (stage_sender, stage) = watch::channel(LongPollStage::New);
        let waiter = LongPollWaiter {
            positions: positions.clone(),
            stage: stage_sender,
        };

        let mut groups = client.shared_long_polls().0.lock();
        let is_first = !groups.contains_key(&group);
        let waiters = groups.entry(group).or_default();

        let id = waiters.next_id;
        waiters.next_id += 1;
        waiters.by_id.insert(id, waiter);

        if is_first {
            tokio::spawn(run_shared_fetch(client.clone(), group));
        }
        drop(groups);

        IdleWaitRegistration {
            client: client.clone(),
            group,
            id,
            positions,
            stage,
        }
    }

    /// Returns whether the shared fetch that is in flight includes this consumer's partitions. If so, the consumer does
    /// not need to send its own fetch.
    pub(crate) fn is_in_flight(&self) -> bool {
        *self.stage.borrow() != LongPollStage::New
    }

    /// Returns a future that completes when the broker may have new records for this consumer.
    pub(crate) fn wait_for_new_data(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stage = self.stage.clone();
        async move {
            // Ignore the error, which only means that the shared wait has ended. The consumer should fetch again in
            // that case too.
            let _ = stage
                .wait_for(|stage| *stage == LongPollStage::DataAvailable)
                .await;
        }
    }
}

impl Drop for IdleWaitRegistration {
    fn drop(&mut self) {
        let mut groups = self.client.shared_long_polls().0.lock();
        if let Some(waiters) = groups.get_mut(&self.group) {
            waiters.by_id.remove(&self.id);
        }
    }
}

/// Sends shared fetches to a broker for as long as any consumer is waiting.
pub(crate) async fn run_shared_fetch(client: Client, group: SharedFetchKey) {
    let (node, _) = group;
    let pool = client.new_pool();

    while let Some(positions) = client.shared_long_polls().next_fetch_positions(group) {
        let pause = FETCH_DELAY_PER_PARTITION * u32::try_from(positions.len()).unwrap_or(u32::MAX);
        match fetch_end_offsets(&client, *pool, group, positions).await {
            Ok(ends) => client.shared_long_polls().notify_new_data(group, &ends),
            Err(error) => {
                tracing::debug!(%error, "shared fetch from node {node} failed; consumers will fetch individually");
                client.shared_long_polls().notify_all(group);
            }
        }

        tokio::time::sleep(pause).await;
    }
}

/// Waits until a broker has records past one of `positions`, or the wait times out, and returns the end offsets.
async fn fetch_end_offsets(
    client: &Client,
    pool: PoolId,
    (node, isolation): SharedFetchKey,
    positions: BTreeMap<TopicPartition, i64>,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    let targets = fetch_targets(client, positions);
    let names_by_id = targets
        .iter()
        .map(|target| (target.topic_id, Arc::clone(&target.key.topic)))
        .collect();

    // Only the end offsets of the response are used. The consumers fetch the records themselves.
    let options = ConsumerOptions {
        isolation,
        max_wait: MAX_FETCH_WAIT,
        max_bytes: 1,
        partition_bytes: 1,
        ..ConsumerOptions::default()
    };
    let request = fetch_request(&options, &targets);
    let has_topic_ids = targets.iter().all(FetchTarget::has_topic_id);

    let frame = send_fetch(client, pool, node, request, has_topic_ids).await?;
    parse_end_offsets(&frame, &names_by_id, isolation)
}

fn fetch_targets(client: &Client, positions: BTreeMap<TopicPartition, i64>) -> Vec<FetchTarget> {
    let metadata = client.metadata();

    let to_target = |(key, offset): (TopicPartition, i64)| {
        let topic = metadata.topics.get(&*key.topic);
        let partition = metadata.partition(&key.topic, key.partition.0);

        FetchTarget {
            topic_id: topic.map_or(Uuid::ZERO, |topic| topic.id),
            leader_epoch: partition.map_or(-1, |partition| partition.leader_epoch),
            key,
            offset,
        }
    };

    positions.into_iter().map(to_target).collect()
}

/// Returns each partition's end offset under `isolation`, or `i64::MAX` for a partition with an error.
pub(crate) fn parse_end_offsets(
    frame: &ResponseFrame<FetchRequest<'static>>,
    ids: &BTreeMap<Uuid, Arc<str>>,
    isolation: Isolation,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    let response = frame.decode()?;
    Error::check_error_code("cannot wait for records", response.error_code, None)?;

    let mut ends = BTreeMap::new();
    for topic in &response.responses {
        let name = if topic.topic.is_empty() {
            ids.get(&topic.topic_id).cloned()
        } else {
            Some(Arc::from(&*topic.topic))
        };
        let Some(name) = name else { continue };

        for data in &topic.partitions {
            let key = TopicPartition::new(Arc::clone(&name), data.partition_index);
            ends.insert(key, end_offset(data, isolation));
        }
    }

    Ok(ends)
}

fn end_offset(data: &PartitionData<'_>, isolation: Isolation) -> i64 {
    if data.error_code != 0 {
        return i64::MAX;
    }

    match isolation {
        Isolation::ReadUncommitted => data.high_watermark,
        Isolation::ReadCommitted => data.last_stable_offset,
    }
}

/// The maximum wait time of the fetch that idle consumers share. A consumer cannot be added to a fetch that is already
/// in flight, so a newly idle consumer may have to keep sending its own fetches for this long.
pub(crate) const MAX_FETCH_WAIT: Duration = Duration::from_secs(5);

/// After each response, the next shared fetch is delayed by this duration multiplied by the number of partitions in the
/// request. This keeps large requests from being sent back to back.
pub(crate) const FETCH_DELAY_PER_PARTITION: Duration = Duration::from_micros(10);
