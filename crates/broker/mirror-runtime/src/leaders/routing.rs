//! Finds the source broker of each partition, and hands the partition to alignment and then to a fetcher.

use super::alignment;
use super::fetcher::Fetchers;
use super::leader::{Assignment, COPY_AGAIN_ADVICE, Leaders, MirrorLeader, Problem, SourceLeader};
use crate::cluster::{Cluster, MirrorError};
use crate::manager::MirrorManager;
use crate::timing::TICK;
use client::ClusterMetadata;
use config::MirrorConfig;
use metadata::Mirror;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, LeaderEpoch};

/// How often leaders are looked up without an error. A leader that is cut off from its cluster returns none.
const METADATA_MAX_AGE: Duration = Duration::from_secs(5);

/// The result of a Metadata request to the source.
struct SourceMetadata {
    cluster: Arc<ClusterMetadata>,
    /// The error of each topic that `cluster` lacks.
    topic_errors: BTreeMap<String, ErrorCode>,
}

/// Routes the mirror's partitions to fetchers, until the future is dropped.
pub(super) async fn run(manager: Arc<MirrorManager>, mirror: Mirror, leaders: Leaders) {
    let config = match MirrorConfig::parse(&mirror.settings) {
        Ok(config) => config,
        Err(error) => {
            return tracing::error!(mirror = mirror.name, %error, "invalid mirror settings");
        }
    };
    let fetchers = Rc::new(Fetchers::new(Arc::clone(&manager), config));
    let mut source = None;
    let mut refreshed_at = Instant::now();

    loop {
        let is_stale = refreshed_at.elapsed() >= METADATA_MAX_AGE;
        let topics = topics_to_look_up(&leaders, is_stale);
        if !topics.is_empty() {
            let metadata = refresh(&manager, &mirror, &fetchers.config, &mut source, &topics).await;
            for (address, assignments) in assign(&leaders, &topics, &metadata) {
                let task = start_fetching(
                    Arc::clone(&manager),
                    Rc::clone(&fetchers),
                    address,
                    assignments,
                );
                manager.spawn(task);
            }
        }

        if is_stale {
            refreshed_at = Instant::now();
        }
        tokio::time::sleep(TICK).await;
    }
}

/// Returns the topics with a partition that is waiting for a source broker. If the metadata `is_stale`, also returns
/// those with a partition that has one.
fn topics_to_look_up(leaders: &Leaders, is_stale: bool) -> BTreeSet<Arc<str>> {
    let now = Instant::now();

    let mut topics = BTreeSet::new();
    for leader in leaders.borrow().values() {
        let is_assigned = leader.source().is_some();
        if leader.needs_routing(now) || (is_assigned && is_stale) {
            topics.insert(Arc::clone(&leader.partition.tp.topic));
        }
    }
    topics
}

/// Aligns partitions with the source broker at `address`, and hands those that are ready to a fetcher.
async fn start_fetching(
    manager: Arc<MirrorManager>,
    fetchers: Rc<Fetchers>,
    address: String,
    assignments: Vec<Assignment>,
) {
    match fetchers.connect(&address).await {
        Ok(channel) => {
            let aligned =
                alignment::align_all(&manager, &channel, assignments, &fetchers.config).await;
            fetchers.add(aligned);
        }
        Err(error) => {
            for assignment in &assignments {
                assignment.retry(error.clone().into());
            }
        }
    }
}

/// Requests the metadata of `topics`. Connects first if `source` is `None`, and leaves it `None` after an error.
async fn refresh(
    manager: &MirrorManager,
    mirror: &Mirror,
    config: &MirrorConfig,
    source: &mut Option<Cluster>,
    topics: &BTreeSet<Arc<str>>,
) -> Result<SourceMetadata, MirrorError> {
    let cluster = match source.take() {
        Some(cluster) => cluster,
        None => {
            manager
                .connect_to_source(config, Some(&mirror.source_cluster_id))
                .await?
        }
    };

    let names: Vec<&str> = topics.iter().map(|topic| &**topic).collect();
    let errors = cluster.refresh(Some(&names)).await?;
    let metadata = SourceMetadata {
        cluster: cluster.client.metadata(),
        topic_errors: errors.into_iter().collect(),
    };

    *source = Some(cluster);
    Ok(metadata)
}

/// Assigns the partitions of `topics` that are waiting or have a new leader, and returns them by source address.
fn assign(
    leaders: &Leaders,
    topics: &BTreeSet<Arc<str>>,
    metadata: &Result<SourceMetadata, MirrorError>,
) -> BTreeMap<String, Vec<Assignment>> {
    let mut by_address: BTreeMap<String, Vec<Assignment>> = BTreeMap::new();

    for leader in leaders.borrow().values() {
        if !topics.contains(&leader.partition.tp.topic) {
            continue;
        }

        let is_waiting = leader.needs_routing(Instant::now());
        let source = match metadata {
            Ok(metadata) => find_source(leader, metadata),
            Err(error) => Err(error.clone().into()),
        };

        match source {
            Ok(source) if is_waiting || replaces_current_source(leader, &source) => {
                let assignments = by_address.entry(source.address.clone()).or_default();
                assignments.push(leader.assign(source));
            }
            Err(problem) if is_waiting => leader.retry(problem),
            Ok(_) | Err(_) => {}
        }
    }
    by_address
}

/// Returns whether the partition is assigned to another source leader than `source`, and not to a newer one.
fn replaces_current_source(leader: &MirrorLeader, source: &SourceLeader) -> bool {
    let Some(current) = leader.source() else {
        return false;
    };
    *source != *current && source.epoch >= current.epoch
}

/// Returns the partition's leader at the source, or the reason why the partition cannot be fetched now.
fn find_source(leader: &MirrorLeader, metadata: &SourceMetadata) -> Result<SourceLeader, Problem> {
    leader.partition.check_min_isr()?;

    let name = &*leader.partition.tp.topic;
    let Some(topic) = metadata.cluster.topics.get(name) else {
        let reason = match metadata.topic_errors.get(name) {
            None | Some(ErrorCode::UnknownTopicOrPartition) => {
                "the topic does not exist at the source".to_owned()
            }
            Some(code) => format!("Metadata failed with {}", code.name()),
        };
        return Err(reason.into());
    };
    if leader.link.is_other_topic(topic.id) {
        let reason =
            format!("the topic was deleted and created again at the source. {COPY_AGAIN_ADVICE}");
        return Err(Problem::Failure(reason));
    }

    let partition = metadata
        .cluster
        .partition(name, leader.partition.tp.partition.0)
        .ok_or("the partition does not exist at the source")?;
    let broker = metadata
        .cluster
        .brokers
        .get(&partition.leader)
        .ok_or("the partition has no leader at the source")?;

    Ok(SourceLeader {
        address: broker.address(),
        epoch: LeaderEpoch(partition.leader_epoch),
        topic_id: topic.id,
    })
}
