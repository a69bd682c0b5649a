//! Finds the source broker of each partition, and hands the partition to alignment and then to a fetcher.

use super::COPY_AGAIN_ADVICE;
use super::alignment;
use super::fetcher::Fetchers;
use super::leader::{Assignment, Leaders, MirrorLeader, Problem, SourceLeader};
use crate::cluster::{Cluster, MirrorError};
use crate::{MirrorManager, TICK};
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

/// The source's metadata, and the error of each topic that it lacks.
type SourceMetadata = (Arc<ClusterMetadata>, BTreeMap<String, ErrorCode>);

pub(super) async fn run(manager: Arc<MirrorManager>, mirror: Mirror, leaders: Leaders) {
    let config = match MirrorConfig::parse(&mirror.settings) {
        Ok(config) => config,
        Err(error) => {
            return tracing::error!(mirror = mirror.name, %error, "invalid mirror settings");
        }
    };
    let fetchers = Rc::new(Fetchers::new(Arc::clone(&manager), config));
    let (mut source, mut refreshed_at) = (None, Instant::now());
    loop {
        let (now, is_stale) = (Instant::now(), refreshed_at.elapsed() >= METADATA_MAX_AGE);
        let is_due = |leader: &&Rc<MirrorLeader>| {
            leader.needs_routing(now) || is_stale && leader.source().is_some()
        };
        let topics: BTreeSet<Arc<str>> = leaders
            .borrow()
            .values()
            .filter(is_due)
            .map(|one| one.partition.tp.topic.clone())
            .collect();
        if !topics.is_empty() {
            let metadata = refresh(&manager, &mirror, &fetchers.config, &mut source, &topics).await;
            let leaders = leaders.borrow();
            let refreshed = leaders
                .values()
                .filter(|leader| topics.contains(&leader.partition.tp.topic));
            for (address, assignments) in assign(refreshed, &metadata) {
                let (task_manager, fetchers) = (Arc::clone(&manager), Rc::clone(&fetchers));
                manager.spawn(async move {
                    match fetchers.connect(&address).await {
                        Ok(channel) => fetchers.add(
                            alignment::align_all(
                                &task_manager,
                                &channel,
                                assignments,
                                &fetchers.config,
                            )
                            .await,
                        ),
                        Err(error) => assignments
                            .iter()
                            .for_each(|one| one.retry(error.clone().into())),
                    }
                });
            }
        }
        if is_stale {
            refreshed_at = Instant::now();
        }
        tokio::time::sleep(TICK).await;
    }
}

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
    let errors = cluster
        .refresh(Some(
            &topics.iter().map(|topic| &**topic).collect::<Vec<_>>(),
        ))
        .await?;
    Ok((
        source.insert(cluster).client.metadata(),
        errors.into_iter().collect(),
    ))
}

/// Assigns the partitions that are waiting or have a new leader, and returns them by source address.
fn assign<'a>(
    leaders: impl Iterator<Item = &'a Rc<MirrorLeader>>,
    metadata: &Result<SourceMetadata, MirrorError>,
) -> BTreeMap<String, Vec<Assignment>> {
    let mut by_address: BTreeMap<String, Vec<Assignment>> = BTreeMap::new();
    for leader in leaders {
        let is_waiting = leader.needs_routing(Instant::now());
        match metadata
            .as_ref()
            .map_err(|error| error.clone().into())
            .and_then(|metadata| find_source(leader, metadata))
        {
            Ok(found)
                if is_waiting
                    || leader
                        .source()
                        .is_some_and(|known| found != *known && found.epoch >= known.epoch) =>
            {
                by_address
                    .entry(found.address.clone())
                    .or_default()
                    .push(leader.assign(found));
            }
            Err(problem) if is_waiting => leader.retry(problem),
            Ok(_) | Err(_) => {}
        }
    }
    by_address
}

fn find_source(
    leader: &MirrorLeader,
    (metadata, errors): &SourceMetadata,
) -> Result<SourceLeader, Problem> {
    leader.partition.check_min_isr()?;
    let (name, index) = (&*leader.partition.tp.topic, leader.partition.tp.partition.0);
    let topic = metadata
        .topics
        .get(name)
        .ok_or_else(|| match errors.get(name) {
            None | Some(ErrorCode::UnknownTopicOrPartition) => {
                "the topic does not exist at the source".to_owned()
            }
            Some(code) => format!("Metadata failed with {}", code.name()),
        })?;
    if leader.link.is_other_topic(topic.id) {
        let reason =
            format!("the topic was deleted and created again at the source. {COPY_AGAIN_ADVICE}");
        return Err(Problem::Failure(reason));
    }
    let partition = metadata
        .partition(name, index)
        .ok_or("the partition does not exist at the source")?;
    let broker = metadata
        .brokers
        .get(&partition.leader)
        .ok_or("the partition has no leader at the source")?;
    Ok(SourceLeader {
        address: broker.address(),
        epoch: LeaderEpoch(partition.leader_epoch),
        topic_id: topic.id,
    })
}
