//! Collects the facts that explain health problems. A failed query makes the explanation less specific, but does not
//! fail the health check, which is needed most when brokers do not respond.

use super::partitions::{ClusterFacts, ReplicaStatuses, out_of_sync};
use super::{certificates, clocks};
use crate::topic_limits::{MAX_TOPICS_PER_REQUEST, topic_limits};
use client::{
    Admin, BrokerNode, Channel, ChannelError, ChannelOptions, Error, ErrorCode, PartitionMetadata,
    TopicMetadata,
};
use protocol::custom_tagged_fields::{
    FULL_LOG_DIR_TAG, REPLICA_STATUS_TAG, SLOW_LOG_DIR_TAG, STALLED_LOG_DIR_TAG,
};
use protocol::messages::describe_log_dirs_request::{
    DescribableLogDirTopic, DescribeLogDirsRequest,
};
use protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use protocol::messages::describe_topic_partitions_request::{
    Cursor, DescribeTopicPartitionsRequest, TopicRequest,
};
use protocol::replica_status::ReplicaStatus;
use protocol::wire::UnknownTags;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinSet;

/// The timeout for connecting to a broker, and for each request.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks all unfenced brokers concurrently about their out-of-sync replicas, damaged replicas and disks.
pub(super) async fn collect_facts(
    admin: &Admin,
    brokers: &[(BrokerNode, bool)],
    topics: &[TopicMetadata],
) -> ClusterFacts {
    let mut facts = ClusterFacts::default();
    let mut queries = JoinSet::new();

    let mut out_of_sync_by_broker = out_of_sync_replicas(topics);
    for (node, _) in brokers.iter().filter(|(_, is_fenced)| !is_fenced) {
        facts.serving.insert(node.id);

        let partitions = out_of_sync_by_broker.remove(&node.id).unwrap_or_default();
        let id = node.id;
        let query = query_broker(
            node.address(),
            query_options(admin),
            status_request(partitions),
        );
        queries.spawn(async move { (id, query.await) });
    }

    find_min_isr(admin, topics, &mut facts).await;

    // Without the reassignments, all replicas count toward the minimum ISR, which errs on the side of an alarm.
    let query = uncounted_replicas(admin, &facts, topics);
    if let Ok(Ok(uncounted)) = tokio::time::timeout(QUERY_TIMEOUT, query).await {
        facts.uncounted_replicas = uncounted;
    }

    // Without the answer, no replica counts as complete. Kafka before 3.8 cannot give one.
    let query = find_eligible_replicas(admin, topics, &mut facts);
    let _may_be_incomplete = tokio::time::timeout(QUERY_TIMEOUT, query).await;

    for (id, report) in queries.join_all().await {
        facts.add_report(id, report);
    }
    facts
}

/// Returns the partitions that have a leader and an out-of-sync replica, by that replica's broker and by topic.
fn out_of_sync_replicas(topics: &[TopicMetadata]) -> BTreeMap<i32, BTreeMap<&str, Vec<i32>>> {
    let mut by_broker: BTreeMap<i32, BTreeMap<&str, Vec<i32>>> = BTreeMap::new();

    for topic in topics {
        for partition in &topic.partitions {
            if partition.leader < 0 {
                continue;
            }

            for broker in out_of_sync(partition) {
                let by_topic = by_broker.entry(broker).or_default();
                by_topic
                    .entry(&topic.name)
                    .or_default()
                    .push(partition.partition);
            }
        }
    }

    by_broker
}

/// Fills in [`ClusterFacts::min_isr`] for the topics that have an under-replicated partition with a leader.
async fn find_min_isr(admin: &Admin, topics: &[TopicMetadata], facts: &mut ClusterFacts) {
    let mut affected: Vec<&str> = Vec::new();
    for topic in topics {
        if topic.partitions.iter().any(is_under_replicated) {
            affected.push(&topic.name);
        }
    }

    for names in affected.chunks(MAX_TOPICS_PER_REQUEST) {
        // Without the config, a partition below its minimum ISR is still reported as under-replicated.
        let query = topic_limits(admin, names, "min.insync.replicas");
        let Ok(Ok(min_isr)) = tokio::time::timeout(QUERY_TIMEOUT, query).await else {
            break;
        };
        facts.min_isr.extend(min_isr);
    }
}

fn is_under_replicated(partition: &PartitionMetadata) -> bool {
    partition.leader >= 0 && out_of_sync(partition).next().is_some()
}

/// Tries to connect to each fenced broker, concurrently.
pub(super) async fn probe_fenced_brokers(
    admin: &Admin,
    brokers: &[(BrokerNode, bool)],
) -> Vec<(BrokerNode, Result<(), ChannelError>)> {
    let mut probes = JoinSet::new();

    for (node, _) in brokers.iter().filter(|(_, is_fenced)| *is_fenced) {
        let node = node.clone();
        let options = query_options(admin);
        probes.spawn(async move {
            let outcome = Channel::connect(&node.address(), options).await.map(drop);
            (node, outcome)
        });
    }

    probes.join_all().await
}

fn query_options(admin: &Admin) -> ChannelOptions {
    let options = admin.client().options().channel.clone();
    ChannelOptions {
        connect_timeout: QUERY_TIMEOUT,
        request_timeout: QUERY_TIMEOUT,
        ..options
    }
}

/// Fills in [`ClusterFacts::eligible_replicas`].
async fn find_eligible_replicas(
    admin: &Admin,
    topics: &[TopicMetadata],
    facts: &mut ClusterFacts,
) -> Result<(), Error> {
    let mut request = DescribeTopicPartitionsRequest::default();
    for topic in topics {
        if topic
            .partitions
            .iter()
            .any(|partition| partition.leader < 0)
        {
            request.topics.push(TopicRequest {
                name: topic.name.clone().into(),
                ..TopicRequest::default()
            });
        }
    }

    while !request.topics.is_empty() {
        let channel = admin.client().any_channel().await?;
        let frame = admin.client().send(&channel, &request).await?;
        let response = frame.decode()?;

        for topic in response.topics {
            let name = topic.name.unwrap_or_default();
            for partition in topic.partitions {
                let key = (name.to_string(), partition.partition_index);
                let eligible = partition.eligible_leader_replicas.unwrap_or_default();
                facts.eligible_replicas.insert(key, eligible);
            }
        }

        let Some(next) = response.next_cursor else {
            break;
        };
        request.cursor = Some(Cursor {
            topic_name: next.topic_name.into_owned().into(),
            partition_index: next.partition_index,
            ..Cursor::default()
        });
    }
    Ok(())
}

/// Returns [`ClusterFacts::uncounted_replicas`] for the partitions that would otherwise be below their minimum ISR.
async fn uncounted_replicas(
    admin: &Admin,
    facts: &ClusterFacts,
    topics: &[TopicMetadata],
) -> Result<BTreeMap<(String, i32), usize>, Error> {
    let mut leaders = BTreeMap::new();
    for topic in topics {
        for partition in &topic.partitions {
            if partition.leader >= 0 && facts.is_below_min_isr(&topic.name, partition) {
                leaders.insert((topic.name.clone(), partition.partition), partition.leader);
            }
        }
    }

    let mut uncounted = BTreeMap::new();
    if leaders.is_empty() {
        return Ok(uncounted);
    }

    let mut runs_thalweg: BTreeMap<i32, bool> = BTreeMap::new();
    for reassignment in admin.reassignments().await? {
        let key = (reassignment.topic, reassignment.partition);
        let Some(leader) = leaders.get(&key) else {
            continue;
        };

        // An Apache Kafka leader counts the replicas that are being added. Only Thalweg reports a version.
        if !runs_thalweg.contains_key(leader) {
            let status = admin.broker_status(*leader, 0).await?;
            runs_thalweg.insert(*leader, status.version.is_some());
        }
        if runs_thalweg[leader] {
            uncounted.insert(key, reassignment.adding.len());
        }
    }
    Ok(uncounted)
}

impl ClusterFacts {
    /// Records what `broker` has reported, or why it has not.
    fn add_report(&mut self, broker: i32, report: Result<BrokerReport, Error>) {
        let report = match report {
            Ok(report) => report,
            Err(error) => {
                // A broker that rejects the request may still serve its clients.
                if let Error::Channel(_) = error
                    && !error.is_unsupported()
                {
                    self.unreachable.insert(broker, error.to_string());
                }
                self.status_errors.insert(broker, error.to_string());
                return;
            }
        };

        self.certificate_problems
            .extend(certificates::diagnose(broker, &report.tags));
        self.clock_problems
            .extend(clocks::diagnose(broker, &report.tags));

        let with_broker = |dir: String| (broker, dir);
        self.full_dirs
            .extend(report.full_dirs.into_iter().map(with_broker));
        self.stalled_dirs
            .extend(report.stalled_dirs.into_iter().map(with_broker));
        self.slow_dirs
            .extend(report.slow_dirs.into_iter().map(with_broker));

        if report.is_cordoned {
            self.cordoned.insert(broker);
        }

        self.slow_replicas.insert(broker, report.slow_replicas);
        self.statuses.insert(broker, report.statuses);
    }
}

fn status_request(partitions: BTreeMap<&str, Vec<i32>>) -> DescribeLogDirsRequest<'static> {
    let topics = partitions
        .into_iter()
        .map(|(topic, partitions)| DescribableLogDirTopic {
            topic: topic.to_owned().into(),
            partitions,
            ..DescribableLogDirTopic::default()
        });
    DescribeLogDirsRequest {
        topics: Some(topics.collect()),
        unknown_tags: UnknownTags::single(REPLICA_STATUS_TAG, Vec::new()),
    }
}

/// What one broker reports about its replicas and log directories.
#[derive(Default)]
struct BrokerReport {
    statuses: ReplicaStatuses,
    /// The tagged fields of the response, which describe the certificates.
    tags: UnknownTags,
    /// Whether all of the broker's online log directories are cordoned.
    is_cordoned: bool,
    full_dirs: Vec<String>,
    stalled_dirs: Vec<String>,
    slow_dirs: Vec<String>,
    /// The listed replicas that are in one of `slow_dirs`, by topic and partition.
    slow_replicas: BTreeSet<(String, i32)>,
}

/// Sends `request` on a connection of its own, so that an unresponsive broker delays no other request.
async fn query_broker(
    address: String,
    options: ChannelOptions,
    request: DescribeLogDirsRequest<'static>,
) -> Result<BrokerReport, Error> {
    // A broker that fails to respond is reported as an outage, which a single slow response does not justify.
    match query_broker_once(&address, options.clone(), &request).await {
        Err(error) if error.is_retriable() => query_broker_once(&address, options, &request).await,
        result => result,
    }
}

/// Sends `request` on a new connection to the broker at `address`, and returns the report in its response.
async fn query_broker_once(
    address: &str,
    options: ChannelOptions,
    request: &DescribeLogDirsRequest<'static>,
) -> Result<BrokerReport, Error> {
    let channel = Channel::connect(address, options).await?;
    let version = channel.negotiate_version::<DescribeLogDirsRequest>(0..=i16::MAX)?;
    let frame = channel.send(request, version).await?;
    let response = frame.decode()?;
    Error::check_error_code("cannot describe the log dirs", response.error_code, None)?;

    let mut report = BrokerReport {
        tags: response.unknown_tags.clone(),
        is_cordoned: is_cordoned(&response.results),
        ..BrokerReport::default()
    };
    for dir in &response.results {
        report.add_log_dir(dir);
    }
    Ok(report)
}

/// Returns whether a broker with these log directories gets no new replicas because of a cordon (KIP-1066).
fn is_cordoned(dirs: &[DescribeLogDirsResult<'_>]) -> bool {
    let has_cordon = dirs.iter().any(|dir| dir.is_cordoned);
    let has_usable_dir = dirs
        .iter()
        .any(|dir| dir.error_code == ErrorCode::None.code() && !dir.is_cordoned);

    has_cordon && !has_usable_dir
}

impl BrokerReport {
    /// Records the conditions that a log directory's tags flag, and the statuses of its replicas.
    fn add_log_dir(&mut self, dir: &DescribeLogDirsResult<'_>) {
        let has_tag = |tag| dir.unknown_tags.get(tag).is_some();
        if has_tag(FULL_LOG_DIR_TAG) {
            self.full_dirs.push(dir.log_dir.to_string());
        }
        if has_tag(STALLED_LOG_DIR_TAG) {
            self.stalled_dirs.push(dir.log_dir.to_string());
        }
        let is_slow = has_tag(SLOW_LOG_DIR_TAG);
        if is_slow {
            self.slow_dirs.push(dir.log_dir.to_string());
        }

        for topic in &dir.topics {
            let statuses = self.statuses.entry(topic.name.to_string()).or_default();
            // A future replica (a move between log directories) must not hide the current one's status.
            for replica in topic
                .partitions
                .iter()
                .filter(|replica| !replica.is_future_key)
            {
                let index = replica.partition_index;
                let status = replica.unknown_tags.get(REPLICA_STATUS_TAG);
                statuses.insert(index, status.and_then(ReplicaStatus::decode));

                if is_slow {
                    self.slow_replicas.insert((topic.name.to_string(), index));
                }
            }
        }
    }
}
