//! v3 endpoints for consumer groups, their members and their lag.

use super::{HandlerResult, V3Request};
use crate::reply::{ProxyError, Reply};
use crate::user_proxy::UserProxy;
use axum::extract::Path;
use client::{GroupMember, Isolation, ListedGroup};
use serde_json::{Value, json};

/// A group's lag in one partition.
struct PartitionLag<'a> {
    topic: String,
    partition: i32,
    committed: i64,
    end: i64,
    /// The member that the partition is assigned to.
    member: Option<&'a GroupMember>,
}

impl PartitionLag<'_> {
    fn record_count(&self) -> i64 {
        (self.end - self.committed).max(0)
    }
}

impl V3Request {
    pub(crate) async fn list_groups(self) -> HandlerResult {
        let mut groups = Vec::new();
        for group in self.proxy.admin.list_groups(&[], &[]).await? {
            groups.push(self.group_json(&group).await?);
        }

        Ok(self.list_reply(
            "KafkaConsumerGroupList",
            "/consumer-groups",
            groups.into_iter(),
        ))
    }

    pub(crate) async fn get_group(
        self,
        Path((_cluster, group)): Path<(String, String)>,
    ) -> HandlerResult {
        let group = self.find_group(&group).await?;

        Ok(Reply::ok(self.group_json(&group).await?))
    }

    pub(crate) async fn list_consumers(
        self,
        Path((_cluster, group)): Path<(String, String)>,
    ) -> HandlerResult {
        let members = self.members(&group).await?;

        let path = format!("/consumer-groups/{group}/consumers");
        let consumers = members
            .iter()
            .map(|member| self.consumer_json(&group, member));
        Ok(self.list_reply("KafkaConsumerList", &path, consumers))
    }

    pub(crate) async fn get_consumer(
        self,
        Path((_cluster, group, consumer)): Path<(String, String, String)>,
    ) -> HandlerResult {
        let member = self.find_member(&group, &consumer).await?;

        Ok(Reply::ok(self.consumer_json(&group, &member)))
    }

    pub(crate) async fn list_assignments(
        self,
        Path((_cluster, group, consumer)): Path<(String, String, String)>,
    ) -> HandlerResult {
        let member = self.find_member(&group, &consumer).await?;

        Ok(Reply::ok(self.assignments_json(&group, &member)))
    }

    pub(crate) async fn list_lags(
        self,
        Path((_cluster, group)): Path<(String, String)>,
    ) -> HandlerResult {
        let members = self.members(&group).await?;
        let lags = self.lags(&group, &members).await?;

        let path = format!("/consumer-groups/{group}/lags");
        let lags = lags.iter().map(|lag| self.lag_json(&group, lag));
        Ok(self.list_reply("KafkaConsumerLagList", &path, lags))
    }

    pub(crate) async fn get_lag(
        self,
        Path((_cluster, group, topic, partition)): Path<(String, String, String, String)>,
    ) -> HandlerResult {
        let members = self.members(&group).await?;
        let lags = self.lags(&group, &members).await?;
        let lag = lags
            .iter()
            .find(|lag| lag.topic == topic && lag.partition.to_string() == partition)
            .ok_or_else(ProxyError::not_found)?;

        Ok(Reply::ok(self.lag_json(&group, lag)))
    }

    pub(crate) async fn get_lag_summary(
        self,
        Path((_cluster, group)): Path<(String, String)>,
    ) -> HandlerResult {
        let members = self.members(&group).await?;
        let lags = self.lags(&group, &members).await?;

        Ok(Reply::ok(self.lag_summary_json(&group, &lags)?))
    }

    async fn find_group(&self, id: &str) -> Result<ListedGroup, ProxyError> {
        let groups = self.proxy.admin.list_groups(&[], &[]).await?;

        groups
            .into_iter()
            .find(|group| group.id == id)
            .ok_or_else(ProxyError::not_found)
    }

    /// Returns the members of a group, or 404 if the brokers do not list it.
    async fn members(&self, group: &str) -> Result<Vec<GroupMember>, ProxyError> {
        self.find_group(group).await?;

        Ok(self.proxy.admin.describe_group(group, false).await?.members)
    }

    async fn find_member(&self, group: &str, id: &str) -> Result<GroupMember, ProxyError> {
        let members = self.members(group).await?;

        members
            .into_iter()
            .find(|member| member.id == id)
            .ok_or_else(ProxyError::not_found)
    }

    async fn group_json(&self, group: &ListedGroup) -> Result<Value, ProxyError> {
        let path = format!("/consumer-groups/{}", group.id);
        let described = self.proxy.admin.describe_group(&group.id, false).await?;
        Ok(self.resource_json("KafkaConsumerGroup", &path, &format!("/consumer-group={}", group.id), json!({
            "consumer_group_id": group.id,
            "is_simple": group.protocol_type.is_empty(),
            "partition_assignor": described.assignor,
            "state": to_upper_snake_case(&group.state),
            "type": if group.group_type.is_empty() { "CLASSIC".to_owned() } else { group.group_type.to_ascii_uppercase() },
            "is_mixed_consumer_group": false,
            "coordinator": self.related_link(&format!("/brokers/{}", described.coordinator)),
            "consumers": self.related_link(&format!("{path}/consumers")),
            "lag_summary": self.related_link(&format!("{path}/lag-summary")),
        })))
    }

    fn consumer_json(&self, group: &str, member: &GroupMember) -> Value {
        let path = format!("/consumer-groups/{group}/consumers/{}", member.id);
        let name = format!("/consumer-group={group}/consumer={}", member.id);
        self.resource_json(
            "KafkaConsumer",
            &path,
            &name,
            json!({
                "consumer_group_id": group, "consumer_id": member.id, "instance_id": member.instance_id,
                "client_id": member.client_id, "assignments": self.related_link(&format!("{path}/assignments")),
            }),
        )
    }

    fn assignments_json(&self, group: &str, member: &GroupMember) -> Value {
        let path = format!(
            "/consumer-groups/{group}/consumers/{}/assignments",
            member.id
        );

        let mut assignments = Vec::new();
        for (topic, partitions) in member.assignment.iter().flatten() {
            for partition in partitions {
                assignments.push(self.assignment_json(group, &member.id, topic, *partition));
            }
        }

        self.list_json(
            "KafkaConsumerAssignmentList",
            &self.cluster_path(&path),
            assignments,
        )
    }

    fn assignment_json(&self, group: &str, consumer: &str, topic: &str, partition: i32) -> Value {
        let location = format!("{topic}/partitions/{partition}");
        let path = format!("/consumer-groups/{group}/consumers/{consumer}/assignments/{location}");
        let name = format!(
            "/consumer-group={group}/consumer={consumer}/assignment={topic}/partition={partition}"
        );

        let fields = json!({
            "consumer_group_id": group, "consumer_id": consumer, "topic_name": topic, "partition_id": partition,
            "partition": self.related_link(&format!("/topics/{location}")),
            "lag": self.related_link(&format!("/consumer-groups/{group}/lags/{location}")),
        });
        self.resource_json("KafkaConsumerAssignment", &path, &name, fields)
    }

    /// Returns the lag in each partition for which the group has committed an offset.
    async fn lags<'m>(
        &self,
        group: &str,
        members: &'m [GroupMember],
    ) -> Result<Vec<PartitionLag<'m>>, ProxyError> {
        let UserProxy { admin, client, .. } = &*self.proxy;
        let offsets = admin.group_offsets(group, Isolation::ReadCommitted).await?;

        let mut lags = Vec::new();
        for ((topic, partition), committed) in offsets {
            let (_, end) = client
                .offset_range(&topic, partition, Isolation::ReadUncommitted)
                .await?;
            let member = members
                .iter()
                .find(|member| is_assigned(member, &topic, partition));

            lags.push(PartitionLag {
                topic,
                partition,
                committed: committed.offset,
                end,
                member,
            });
        }

        Ok(lags)
    }

    fn lag_json(&self, group: &str, lag: &PartitionLag<'_>) -> Value {
        let PartitionLag {
            topic,
            partition,
            committed,
            end,
            member,
        } = lag;

        let path = format!("/consumer-groups/{group}/lags/{topic}/partitions/{partition}");
        let name = format!("/consumer-group={group}/lag={topic}/partition={partition}");

        self.resource_json(
            "KafkaConsumerLag",
            &path,
            &name,
            json!({
                "consumer_group_id": group, "topic_name": topic, "partition_id": partition,
                "consumer_id": member.map_or("", |member| &member.id),
                "instance_id": member.and_then(|member| member.instance_id.as_ref()),
                "client_id": member.map_or("", |member| &member.client_id),
                "current_offset": committed, "log_end_offset": end, "lag": lag.record_count(),
            }),
        )
    }

    /// Returns the maximum and total lag.
    fn lag_summary_json(
        &self,
        group: &str,
        lags: &[PartitionLag<'_>],
    ) -> Result<Value, ProxyError> {
        let largest = lags
            .iter()
            .max_by_key(|lag| lag.record_count())
            .ok_or_else(ProxyError::not_found)?;
        let member = largest.member;
        let consumer = member.map(|member| {
            self.related_link(&format!("/consumer-groups/{group}/consumers/{}", member.id))
        });

        let path = format!("/consumer-groups/{group}/lag-summary");
        Ok(self.resource_json(
            "KafkaConsumerGroupLagSummary",
            &path,
            &format!("/consumer-group={group}/lag-summary"),
            json!({
                "consumer_group_id": group,
                "max_lag_consumer_id": member.map_or("", |member| &member.id),
                "max_lag_instance_id": member.and_then(|member| member.instance_id.as_ref()),
                "max_lag_client_id": member.map_or("", |member| &member.client_id),
                "max_lag_topic_name": largest.topic,
                "max_lag_partition_id": largest.partition,
                "max_lag": largest.record_count(),
                "total_lag": lags.iter().map(PartitionLag::record_count).sum::<i64>(),
                "max_lag_consumer": consumer,
                "max_lag_partition":
                    self.related_link(&format!("/topics/{}/partitions/{}", largest.topic, largest.partition)),
            }),
        ))
    }
}

fn is_assigned(member: &GroupMember, topic: &str, partition: i32) -> bool {
    let Some(assignment) = &member.assignment else {
        return false;
    };

    assignment
        .get(topic)
        .is_some_and(|partitions| partitions.contains(&partition))
}

/// Converts a name such as `PreparingRebalance` to `PREPARING_REBALANCE`.
fn to_upper_snake_case(name: &str) -> String {
    let mut capitals = String::with_capacity(name.len() + 1);
    for ch in name.chars() {
        if ch.is_ascii_uppercase() && !capitals.is_empty() {
            capitals.push('_');
        }
        capitals.push(ch.to_ascii_uppercase());
    }
    capitals
}
