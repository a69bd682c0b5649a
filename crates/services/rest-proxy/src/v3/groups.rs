//! v3 endpoints for consumer groups, their members and their lag.

use super::{HandlerResult, V3Request};
use crate::reply::{ProxyError, Reply};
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

impl V3Request<'_> {
    pub(super) async fn route_groups(&self, path: &[&str]) -> HandlerResult {
        if self.method != "GET" {
            return Err(ProxyError::method_not_allowed());
        }
        let groups = self.proxy.admin.list_groups(&[], &[]).await?;
        let [id, rest @ ..] = path else {
            let mut rendered = Vec::with_capacity(groups.len());
            for group in &groups {
                rendered.push(self.group_json(group).await?);
            }
            return Ok(Reply::ok(self.list_json(
                "KafkaConsumerGroupList",
                &self.cluster_path("/consumer-groups"),
                rendered,
            )));
        };
        let group = groups
            .iter()
            .find(|group| group.id == *id)
            .ok_or_else(ProxyError::not_found)?;
        if rest.is_empty() {
            return Ok(Reply::ok(self.group_json(group).await?));
        }
        let members = self.proxy.admin.describe_group(id, false).await?.members;
        let location = format!("/consumer-groups/{id}");
        Ok(Reply::ok(match rest {
            ["consumers"] => {
                let consumers = members
                    .iter()
                    .map(|member| self.consumer_json(id, member))
                    .collect();
                self.list_json(
                    "KafkaConsumerList",
                    &self.cluster_path(&format!("{location}/consumers")),
                    consumers,
                )
            }
            ["consumers", member, rest @ ..] => {
                let member = members
                    .iter()
                    .find(|known| known.id == *member)
                    .ok_or_else(ProxyError::not_found)?;
                match rest {
                    [] => self.consumer_json(id, member),
                    ["assignments"] => self.assignments_json(id, member),
                    _ => return Err(ProxyError::not_found()),
                }
            }
            ["lags"] => {
                let lags = self.lags(id, &members).await?;
                let lags = lags.iter().map(|lag| self.lag_json(id, lag)).collect();
                self.list_json(
                    "KafkaConsumerLagList",
                    &self.cluster_path(&format!("{location}/lags")),
                    lags,
                )
            }
            ["lags", topic, "partitions", partition] => {
                let lags = self.lags(id, &members).await?;
                let is_match = |lag: &&PartitionLag<'_>| {
                    lag.topic == *topic && lag.partition.to_string() == **partition
                };
                self.lag_json(
                    id,
                    lags.iter()
                        .find(is_match)
                        .ok_or_else(ProxyError::not_found)?,
                )
            }
            ["lag-summary"] => self.lag_summary_json(id, &self.lags(id, &members).await?)?,
            _ => return Err(ProxyError::not_found()),
        }))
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
        let one = |topic: &str, partition: i32| {
            let location = format!("{topic}/partitions/{partition}");
            let name = format!(
                "/consumer-group={group}/consumer={}/assignment={topic}/partition={partition}",
                member.id
            );
            self.resource_json("KafkaConsumerAssignment", &format!("{path}/{location}"), &name, json!({
                "consumer_group_id": group, "consumer_id": member.id, "topic_name": topic, "partition_id": partition,
                "partition": self.related_link(&format!("/topics/{location}")),
                "lag": self.related_link(&format!("/consumer-groups/{group}/lags/{location}")),
            }))
        };
        let assigned = member.assignment.iter().flatten();
        let all = assigned
            .flat_map(|(topic, numbers)| numbers.iter().map(move |number| (topic, *number)));
        let all = all.map(|(topic, number)| one(topic, number)).collect();
        self.list_json(
            "KafkaConsumerAssignmentList",
            &self.cluster_path(&path),
            all,
        )
    }

    async fn lags<'m>(
        &self,
        group: &str,
        members: &'m [GroupMember],
    ) -> Result<Vec<PartitionLag<'m>>, ProxyError> {
        let mut lags = Vec::new();
        for ((topic, partition), committed) in self
            .proxy
            .admin
            .group_offsets(group, Isolation::ReadCommitted)
            .await?
        {
            let end = self
                .proxy
                .client
                .offset_range(&topic, partition, Isolation::ReadUncommitted)
                .await?
                .1;
            let reads = |member: &&GroupMember| {
                let assigned = member
                    .assignment
                    .as_ref()
                    .and_then(|assignment| assignment.get(&topic));
                assigned.is_some_and(|numbers| numbers.contains(&partition))
            };
            let member = members.iter().find(reads);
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
        let most = lags
            .iter()
            .max_by_key(|lag| lag.record_count())
            .ok_or_else(ProxyError::not_found)?;
        let member = most.member;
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
                "max_lag_topic_name": most.topic, "max_lag_partition_id": most.partition, "max_lag": most.record_count(),
                "total_lag": lags.iter().map(PartitionLag::record_count).sum::<i64>(),
                "max_lag_consumer": consumer,
                "max_lag_partition": self.related_link(&format!("/topics/{}/partitions/{}", most.topic, most.partition)),
            }),
        ))
    }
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
