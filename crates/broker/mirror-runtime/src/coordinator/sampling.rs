//! Takes a [`SourceSample`]. The order of the requests is what makes a recovery point provable.

use super::MirrorTask;
use crate::cluster::{Cluster, MirrorError, OffsetKind, PartitionsByTopic, check_code};
use futures_util::future::join_all;
use mirror_coordinator::{PartitionName, SampledPartition, SourceSample};
use protocol::messages::describe_producers_request::{DescribeProducersRequest, TopicRequest};
use protocol::messages::describe_producers_response::PartitionResponse;
use protocol::messages::list_transactions_request::ListTransactionsRequest;
use protocol::messages::metadata_request::MetadataRequest;
use protocol::mirror::MirrorState;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Duration;

/// The number of rounds between the first and the last one, in which only transactional partitions take part.
const INNER_ROUNDS: usize = 6;
/// The pauses between rounds in successive samples. Short gaps fit between fast transactions, and a long sample
/// outlasts slow commits.
const ROUND_PAUSES_MS: [u64; 4] = [0, 3, 0, 20];

impl MirrorTask {
    pub(super) async fn sample(&mut self, source: &Cluster) -> SourceSample {
        let (time, is_paused) = (self.manager.now(), self.mirror.state == MirrorState::Paused);
        let existing = || {
            self.core
                .partitions()
                .filter(|(name, _)| !self.topics.orphans.contains(&name.0))
        };
        let mut all = source.by_leader(existing().map(|(name, _)| name));
        let partitions = existing()
            .map(|(name, _)| (name.clone(), SampledPartition::default()))
            .collect();
        let mut sample = SourceSample {
            time,
            partitions,
            deleted_topics: self.topics.orphans.clone(),
            ..SourceSample::default()
        };
        apply(
            &mut sample,
            source.list_offsets(&mut all, OffsetKind::LogStart).await,
            |one, start| one.start = Some(start),
        );
        let groups = self.list_source_groups(source).await;
        let mut is_complete =
            add_round(source, &mut all, &mut sample).await == sample.partitions.len();
        let problems = self.read_source_groups(source, groups, &mut sample).await;
        let transactional: Vec<_> = existing()
            .filter(|(_, has_transactions)| *has_transactions)
            .map(|(name, _)| name)
            .collect();
        let (mut inner, pause) = (
            source.by_leader(transactional.iter().copied()),
            ROUND_PAUSES_MS[self.cycles % ROUND_PAUSES_MS.len()],
        );
        let has_inner_rounds = !transactional.is_empty() && !is_paused;
        while has_inner_rounds && is_complete {
            sample.ongoing.push(ongoing_producers(source).await);
            if sample.ongoing.len() > INNER_ROUNDS {
                break;
            }
            is_complete = add_round(source, &mut inner, &mut sample).await == transactional.len();
            if pause > 0 {
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
        }
        is_complete &= add_round(source, &mut all, &mut sample).await == sample.partitions.len();
        if self.mirror.state == MirrorState::Promoting {
            apply(
                &mut sample,
                source.list_offsets(&mut all, OffsetKind::LastStable).await,
                |one, end| one.stable_end = Some(end),
            );
        }
        if has_inner_rounds && is_complete {
            let lagging = existing()
                .map(|(name, _)| name)
                .filter(|name| self.core.should_check_producers(time, name));
            apply(
                &mut sample,
                without_transactions(source, &source.by_leader(lagging)).await,
                |one, ()| one.has_no_transactions = true,
            );
        }
        sample.is_consistent = is_complete && brokers_agree(source).await;
        self.messages.problems.extend(problems);
        sample
    }
}

/// Applies a result to each partition that is in the sample, and returns their number.
fn apply<T>(
    sample: &mut SourceSample,
    results: BTreeMap<PartitionName, T>,
    set: impl Fn(&mut SampledPartition, T),
) -> usize {
    results
        .into_iter()
        .filter_map(|(name, result)| sample.partitions.get_mut(&name).map(|one| set(one, result)))
        .count()
}

async fn add_round(
    source: &Cluster,
    by_leader: &mut BTreeMap<i32, PartitionsByTopic<'_>>,
    sample: &mut SourceSample,
) -> usize {
    apply(
        sample,
        source
            .list_offsets(by_leader, OffsetKind::HighWatermark)
            .await,
        |one, end| one.ends.push(end),
    )
}

/// Returns the producers that are known to be in the middle of a transaction (KIP-664). An error only makes the result
/// smaller, which is safe.
async fn ongoing_producers(source: &Cluster) -> BTreeSet<i64> {
    let request = ListTransactionsRequest {
        state_filters: vec!["Ongoing".into()],
        ..Default::default()
    };
    let list = async |node| {
        let frame = source.send(node, &request).await?;
        let ongoing = frame
            .decode()?
            .transaction_states
            .into_iter()
            .filter(|one| one.transaction_state == "Ongoing");
        Ok::<Vec<_>, MirrorError>(ongoing.map(|one| one.producer_id).collect())
    };
    join_all(source.brokers().into_iter().map(list))
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

/// Returns the partitions that are known to have no transactional producer. An error only makes the result smaller.
async fn without_transactions(
    source: &Cluster,
    by_leader: &BTreeMap<i32, PartitionsByTopic<'_>>,
) -> BTreeMap<PartitionName, ()> {
    let has_none = |partition: &&PartitionResponse<'_>| {
        partition.error_code == 0
            && partition
                .active_producers
                .iter()
                .all(|one| one.coordinator_epoch < 0 && one.current_txn_start_offset < 0)
    };
    let describe = async |(node, topics): (&i32, &PartitionsByTopic<'_>)| {
        let topics = topics.iter().map(|(name, partitions)| TopicRequest {
            name: (*name).into(),
            partition_indexes: partitions.iter().map(|(index, _)| *index).collect(),
            ..TopicRequest::default()
        });
        let frame = source
            .send(
                *node,
                &DescribeProducersRequest {
                    topics: topics.collect(),
                    ..Default::default()
                },
            )
            .await?;
        let mut found = Vec::new();
        for topic in frame.decode()?.topics {
            found.extend(
                topic
                    .partitions
                    .iter()
                    .filter(has_none)
                    .map(|one| ((topic.name.to_string(), one.partition_index), ())),
            );
        }
        Ok::<_, MirrorError>(found)
    };
    join_all(by_leader.iter().map(describe))
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

/// Returns whether all brokers list the same brokers. One that has been fenced without noticing would report stale
/// offsets and transactions.
async fn brokers_agree(source: &Cluster) -> bool {
    let (brokers, request) = (
        source.brokers(),
        MetadataRequest {
            topics: Some(Vec::new()),
            ..Default::default()
        },
    );
    let agrees = async |node: &i32| {
        let frame = source.send(*node, &request).await?;
        let response = frame.decode()?;
        let listed: BTreeSet<i32> = response
            .brokers
            .iter()
            .map(|broker| broker.node_id)
            .collect();
        check_code("Metadata", response.error_code).map(|()| listed.iter().eq(&brokers))
    };
    join_all(brokers.iter().map(agrees))
        .await
        .into_iter()
        .all(|result| result == Ok(true))
}
