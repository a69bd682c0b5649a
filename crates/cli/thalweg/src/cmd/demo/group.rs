//! Consumer group demo: a group that has consumed half of the demo's ride events rebalances when a second consumer
//! joins.

use super::rides::DemoPlan;
use crate::cmd::storage::new_cluster_id as random_id;
use cli_common::output::Failure;
use cli_common::runtime::block_on;
use client::{Admin, Client, ClientOptions, CommittedOffset, Isolation, PoolId, TopicPartition};
use protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use std::borrow::Cow;
use std::collections::BTreeMap;
use tokio::time::{Duration, Instant};
use types::{CollectMap, Uuid};

/// Timeout for the rebalance.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Heartbeat interval. Shorter than a real consumer's, to keep the demo fast.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(1);
/// Member epochs that signal joining and leaving (KIP-848).
const JOIN_GROUP_EPOCH: i32 = 0;
const LEAVE_GROUP_EPOCH: i32 = -1;

/// Results of the group demo.
#[derive(Debug)]
pub(super) struct RebalanceReport {
    pub(super) name: String,
    /// Records that the group has not read.
    pub(super) lag: i64,
    /// Number of partitions that moved to the second consumer.
    pub(super) moved_partitions: usize,
    pub(super) retained_partitions: usize,
    /// Time from the second consumer's first heartbeat until both had their assignments.
    pub(super) elapsed: Duration,
}

pub(super) fn run(plan: &DemoPlan) -> Result<RebalanceReport, Failure> {
    block_on(run_rebalance(plan))
}

/// Gives a group some lag and one member, and measures the rebalance when a second member joins. Both then leave.
async fn run_rebalance(plan: &DemoPlan) -> Result<RebalanceReport, Failure> {
    let client = Client::connect(&plan.bootstrap, ClientOptions::default()).await?;
    let admin = Admin::new(client.clone());
    let name = format!("{}-pricing", plan.topic);
    let lag = commit_midpoint_offsets(&client, &admin, plan, &name).await?;

    let coordinator = admin.describe_group(&name, false).await?.coordinator;
    let topic = client.refresh_topic(&plan.topic, false).await?;
    let group = DemoGroup {
        client,
        coordinator,
        name,
        topic: plan.topic.clone(),
        topic_id: topic.id,
    };
    let partitions = topic.partitions.len();

    let mut first = group.new_member()?;
    let mut second = group.new_member()?;
    group
        .heartbeat_until_balanced(&mut [&mut first], partitions)
        .await?;

    let started = Instant::now();
    group
        .heartbeat_until_balanced(&mut [&mut first, &mut second], partitions)
        .await?;
    let elapsed = started.elapsed();
    let moved_partitions = second.partitions.len();
    let retained_partitions = first.partitions.len();

    for mut member in [first, second] {
        member.epoch = LEAVE_GROUP_EPOCH;
        group.heartbeat(&mut member).await?;
    }

    Ok(RebalanceReport {
        name: group.name,
        lag,
        moved_partitions,
        retained_partitions,
        elapsed,
    })
}

/// Commits the offset halfway through each partition as the group's position. Returns the group's remaining lag in
/// records.
async fn commit_midpoint_offsets(
    client: &Client,
    admin: &Admin,
    plan: &DemoPlan,
    group: &str,
) -> Result<i64, Failure> {
    let mut offsets: BTreeMap<TopicPartition, CommittedOffset> = BTreeMap::new();
    for partition in &client.refresh_topic(&plan.topic, false).await?.partitions {
        let (start, end) = client
            .offset_range(&plan.topic, partition.partition, Isolation::ReadUncommitted)
            .await?;
        let committed = CommittedOffset {
            offset: start + (end - start) / 2,
            leader_epoch: -1,
            metadata: String::new(),
        };
        offsets.insert((plan.topic.clone(), partition.partition), committed);
    }
    admin.commit_group_offsets(group, &offsets).await?;

    let committed = offsets
        .iter()
        .map(|(tp, committed)| (tp.clone(), Some(committed.offset)))
        .collect_map();
    let lags = admin.group_lag(&committed).await?;
    Ok(lags.values().filter_map(client::GroupLag::records).sum())
}

struct DemoGroup {
    client: Client,
    coordinator: i32,
    name: String,
    topic: String,
    topic_id: Uuid,
}

struct DemoGroupMember {
    id: String,
    epoch: i32,
    partitions: Vec<i32>,
}

impl DemoGroup {
    fn new_member(&self) -> Result<DemoGroupMember, Failure> {
        Ok(DemoGroupMember {
            id: random_id()?.to_string(),
            epoch: JOIN_GROUP_EPOCH,
            partitions: Vec::new(),
        })
    }

    /// Sends heartbeats until all `partitions` are assigned evenly across the members.
    async fn heartbeat_until_balanced(
        &self,
        members: &mut [&mut DemoGroupMember],
        partitions: usize,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + REBALANCE_TIMEOUT;
        loop {
            for member in members.iter_mut() {
                self.heartbeat(member).await?;
            }

            let assigned: usize = members.iter().map(|member| member.partitions.len()).sum();
            let is_fair = members
                .iter()
                .all(|member| member.partitions.len() >= partitions / members.len());
            if assigned == partitions && is_fair {
                return Ok(());
            }

            if Instant::now() > deadline {
                return Err(Failure::msg(format!(
                    "timed out waiting for partition assignments in group {}",
                    self.name
                )));
            }
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Sends a heartbeat with the member's owned partitions and applies the returned assignment.
    async fn heartbeat(&self, member: &mut DemoGroupMember) -> Result<(), Failure> {
        let mut owned = Vec::new();
        if !member.partitions.is_empty() {
            owned.push(TopicPartitions {
                topic_id: self.topic_id,
                partitions: member.partitions.clone(),
                ..TopicPartitions::default()
            });
        }
        let request = ConsumerGroupHeartbeatRequest {
            group_id: Cow::Borrowed(&self.name),
            member_id: Cow::Borrowed(&member.id),
            member_epoch: member.epoch,
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: Some(vec![Cow::Borrowed(&self.topic)]),
            topic_partitions: Some(owned),
            ..ConsumerGroupHeartbeatRequest::default()
        };

        let channel = self
            .client
            .channel(PoolId::SHARED, self.coordinator)
            .await?;
        let frame = self.client.send(&channel, &request).await?;
        let response = frame.decode().map_err(client::Error::from)?;
        if response.error_code != 0 {
            let reason = response.error_message.unwrap_or_default();
            return Err(Failure::msg(format!(
                "group {} rejected a consumer: {reason}",
                self.name
            )));
        }

        member.epoch = response.member_epoch;
        // The coordinator omits the assignment if it has not changed (KIP-848).
        if let Some(assignment) = response.assignment {
            member.partitions = assignment
                .topic_partitions
                .into_iter()
                .flat_map(|topic| topic.partitions)
                .collect();
        }
        Ok(())
    }
}
