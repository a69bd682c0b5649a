//! Sets up and verifies the transaction topic, a compacted topic that transactional producers write to. At the end of a
//! run, each key must hold its last committed value.

use super::Simulation;
use crate::clients::{committed_fetch, committed_records};
use crate::options::TXN_TOPIC_CLIENT_INDEXES;
use crate::partition_keys::partition_key;
use crate::topics::TXN_OUTPUT_TOPIC;
use protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use std::borrow::Cow;

/// The maximum number of fetches for reading a partition to its end.
const MAX_FETCHES: u64 = 5_000;
/// The upper bound of the transaction topic's `delete.retention.ms`.
pub(super) const MAX_DELETE_RETENTION_MS: u64 = 3_000;

impl Simulation {
    /// Returns whether this run includes the clients that write and read the transaction topic.
    pub(super) fn has_transactional_clients(&self) -> bool {
        TXN_TOPIC_CLIENT_INDEXES
            .into_iter()
            .any(|client| self.is_client_enabled(client))
    }

    /// Creates the transaction topic and the transaction state topic.
    pub(super) async fn create_transaction_topics(&mut self) {
        let config = |name: &'static str, value: String| CreatableTopicConfig {
            name: Cow::Borrowed(name),
            value: Some(Cow::Owned(value)),
            ..CreatableTopicConfig::default()
        };
        let topic = CreatableTopic {
            name: Cow::Borrowed(TXN_OUTPUT_TOPIC),
            num_partitions: 2,
            replication_factor: self.options.max_replicas() as i16,
            configs: vec![
                config("cleanup.policy", "compact".to_owned()),
                config("min.cleanable.dirty.ratio", "0".to_owned()),
                config(
                    "delete.retention.ms",
                    self.network.below(MAX_DELETE_RETENTION_MS).to_string(),
                ),
            ],
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: 30_000,
            ..Default::default()
        };
        let created = self
            .send_and_wait(7, &request, |response| {
                response
                    .topics
                    .first()
                    .map(|topic| (topic.error_code, topic.topic_id))
            })
            .await;
        match created {
            Ok(Some((0, id))) => self.model.transactions.topic = Some((id, 2)),
            other => {
                return self.model.record_violation(format!(
                    "failed to create topic {TXN_OUTPUT_TOPIC}: {other:?}"
                ));
            }
        }
        let coordinator_keys = vec![Cow::Borrowed("teller")];
        let request = FindCoordinatorRequest {
            key_type: 1,
            coordinator_keys,
            ..FindCoordinatorRequest::default()
        };
        for _ in 0..10 {
            let found = self
                .send_and_wait(4, &request, |response| {
                    response.coordinators.first().map(|one| one.error_code)
                })
                .await;
            match found {
                Ok(Some(0)) => return,
                Ok(_) => self.run_background_once().await,
                Err(reason) => return self.model.record_violation(reason),
            }
        }
        self.model
            .record_violation("no transaction coordinator was found".to_owned());
    }

    /// Checks that each key holds its last committed value on every replica, each of which has compacted its log on its
    /// own. All transactions must have ended.
    pub(super) async fn verify_last_committed_values(&mut self) {
        for broker in self.options.broker_indexes() {
            self.verify_last_committed_values_on(broker).await;
        }
    }

    async fn verify_last_committed_values_on(&mut self, broker: usize) {
        let Some((topic_id, partitions)) = self.model.transactions.topic else {
            return;
        };
        let image = self.machines[broker]
            .node
            .as_ref()
            .map(server::SteppedNode::metadata);
        let is_hosted_elsewhere = |index: i32| {
            let partition = image
                .as_ref()
                .and_then(|image| image.topics().by_id(topic_id)?.partition(index));
            partition.is_some_and(|partition| {
                !partition
                    .replicas
                    .contains(&types::NodeId(broker as i32 + 1))
            })
        };
        for partition in (0..partitions).filter(|index| !is_hosted_elsewhere(*index)) {
            let (mut at, mut all) = (0, Vec::new());
            for _ in 0..MAX_FETCHES {
                let request = committed_fetch(partition_key(topic_id, partition), -1, at);
                let fetched = self.send_to_and_wait::<FetchRequest<'_>, _>(
                    Some(broker),
                    16,
                    &request,
                    |response| {
                        let data = response
                            .responses
                            .first()
                            .and_then(|topic| topic.partitions.first())?;
                        let is_stable = data.last_stable_offset == data.high_watermark;
                        Some((
                            data.error_code,
                            is_stable,
                            data.last_stable_offset,
                            committed_records(data, at),
                        ))
                    },
                );
                match fetched.await {
                    Ok(Some((0, is_stable, end, Ok((entries, next))))) => {
                        all.extend(entries);
                        if next == at && is_stable && at >= end {
                            break;
                        }
                        if next == at {
                            // Let the nodes make progress before fetching again: the records are not committed yet, or
                            // transaction markers are still in flight.
                            self.run_background_once().await;
                        }
                        at = next;
                    }
                    other => {
                        return self.model.record_violation(format!(
                            "failed to read the ledger at offset {at}: {other:?}"
                        ));
                    }
                }
            }
            let found = self
                .model
                .transactions
                .check_fetched_records(partition, &all)
                .and_then(|()| self.model.transactions.check_full_read(partition, &all));
            let describe = |reason| {
                format!(
                    "ledger partition {partition} on node {}: {reason}",
                    broker + 1
                )
            };
            self.model.record_if_violation(found.map_err(describe));
        }
    }
}
