//! v3 endpoints for consumer groups, their members and their lag.

use super::{HandlerResult, V3Request};
use crate::clock;
use crate::reply::{ProxyError, Reply};
use admin_tools::lag::{self, OffsetState};
use axum::extract::Path;
use client::{GroupMember, ListedGroup};
use schema_formats::rest::percent_encode;
use serde_json::{Value, json};

/// A group's lag in one partition.
struct PartitionLag {
    topic: String,
    partition: i32,
    committed: i64,
    end: i64,
    /// The unread records, including those behind an open transaction, for which the API has no separate field.
    records: u64,
    /// The member that the partition is assigned to.
    member: Option<GroupMember>,
}

impl PartitionLag {
    /// Returns `None` for a partition that has no committed offset or no longer exists. Fails if the lag is unknown,
    /// which the API cannot express.
    fn new(
        entry: lag::PartitionLag,
        members: &[GroupMember],
    ) -> Result<Option<PartitionLag>, ProxyError> {
        let Some(committed) = entry
            .committed
            .filter(|_| entry.state != OffsetState::Deleted)
        else {
            return Ok(None);
        };
        let (Some(end), Some(records)) = (entry.log_end, entry.lag.records) else {
            let reason = format!(
                "the lag in {}-{} is unknown, because the partition's leader is unavailable",
                entry.topic, entry.partition
            );
            return Err(ProxyError::new(503, reason));
        };

        let member = members
            .iter()
            .find(|member| entry.member.as_ref() == Some(&member.id));
        Ok(Some(PartitionLag {
            topic: entry.topic,
            partition: entry.partition,
            committed,
            end,
            records: records.saturating_add(entry.lag.in_transactions.unwrap_or(0)),
            member: member.cloned(),
        }))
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

        let path = format!("{}/consumers", group_path(&group));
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
        let lags = self.lags(&group, |_| true).await?;

        let path = format!("{}/lags", group_path(&group));
        let lags = lags.iter().map(|lag| self.lag_json(&group, lag));
        Ok(self.list_reply("KafkaConsumerLagList", &path, lags))
    }

    pub(crate) async fn get_lag(
        self,
        Path((_cluster, group, topic, partition)): Path<(String, String, String, String)>,
    ) -> HandlerResult {
        let is_selected = |entry: &lag::PartitionLag| {
            entry.topic == topic && entry.partition.to_string() == partition
        };
        let lags = self.lags(&group, is_selected).await?;
        let lag = lags.first().ok_or_else(ProxyError::not_found)?;

        Ok(Reply::ok(self.lag_json(&group, lag)))
    }

    pub(crate) async fn get_lag_summary(
        self,
        Path((_cluster, group)): Path<(String, String)>,
    ) -> HandlerResult {
        let lags = self.lags(&group, |_| true).await?;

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
        let path = group_path(&group.id);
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
        let path = consumer_path(group, &member.id);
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
        let path = format!("{}/assignments", consumer_path(group, &member.id));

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
        let path = format!("{}/assignments/{location}", consumer_path(group, consumer));
        let name = format!(
            "/consumer-group={group}/consumer={consumer}/assignment={topic}/partition={partition}"
        );

        let fields = json!({
            "consumer_group_id": group, "consumer_id": consumer, "topic_name": topic, "partition_id": partition,
            "partition": self.related_link(&format!("/topics/{location}")),
            "lag": self.related_link(&format!("{}/lags/{location}", group_path(group))),
        });
        self.resource_json("KafkaConsumerAssignment", &path, &name, fields)
    }

    /// Returns the lag in each selected partition for which the group has committed an offset.
    async fn lags(
        &self,
        group: &str,
        is_selected: impl Fn(&lag::PartitionLag) -> bool,
    ) -> Result<Vec<PartitionLag>, ProxyError> {
        self.find_group(group).await?;
        let admin = &self.proxy.admin;
        let description = lag::describe_group(admin, group).await?;
        let report =
            lag::current_lag(admin, &description, || clock::to_millis(clock::now())).await?;

        let mut lags = Vec::new();
        for entry in report.partitions.into_iter().filter(is_selected) {
            lags.extend(PartitionLag::new(entry, &description.members)?);
        }
        Ok(lags)
    }

    fn lag_json(&self, group: &str, lag: &PartitionLag) -> Value {
        let PartitionLag {
            topic,
            partition,
            committed,
            end,
            records,
            member,
        } = lag;
        let member = member.as_ref();

        let path = format!("{}/lags/{topic}/partitions/{partition}", group_path(group));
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
                "current_offset": committed, "log_end_offset": end, "lag": records,
            }),
        )
    }

    /// Returns the maximum and total lag.
    fn lag_summary_json(&self, group: &str, lags: &[PartitionLag]) -> Result<Value, ProxyError> {
        let largest = lags
            .iter()
            .max_by_key(|lag| lag.records)
            .ok_or_else(ProxyError::not_found)?;
        let member = largest.member.as_ref();
        let consumer = member.map(|member| self.related_link(&consumer_path(group, &member.id)));

        let path = format!("{}/lag-summary", group_path(group));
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
                "max_lag": largest.records,
                "total_lag": lags.iter().map(|lag| lag.records).sum::<u64>(),
                "max_lag_consumer": consumer,
                "max_lag_partition":
                    self.related_link(&format!("/topics/{}/partitions/{}", largest.topic, largest.partition)),
            }),
        ))
    }
}

fn group_path(group: &str) -> String {
    format!("/consumer-groups/{}", percent_encode(group))
}

fn consumer_path(group: &str, consumer: &str) -> String {
    format!(
        "{}/consumers/{}",
        group_path(group),
        percent_encode(consumer)
    )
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

#[cfg(test)]
mod tests {
    use super::{PartitionLag, consumer_path};
    use serde_json::json;

    #[test]
    fn unknown_or_blocked_lag_is_not_reported_as_zero() {
        let records = |state: &str, log_end: Option<i64>, records: Option<u64>| {
            let entry = json!({
                "topic": "t", "partition": 0, "state": state, "committed": 5, "log_end": log_end, "records": records,
                "in_transactions": 30,
            });
            let lag = PartitionLag::new(serde_json::from_value(entry).unwrap(), &[]);
            lag.map(|lag| lag.map(|lag| lag.records))
                .map_err(|error| error.status())
        };

        assert_eq!(records("committed", Some(35), Some(0)), Ok(Some(30)));
        assert_eq!(records("unreachable", None, None), Err(503));
        assert_eq!(records("deleted", None, None), Ok(None));
    }

    #[test]
    fn names_in_links_are_percent_encoded() {
        assert_eq!(
            consumer_path("a/b c", "m?"),
            "/consumer-groups/a%2Fb%20c/consumers/m%3F"
        );
    }
}
