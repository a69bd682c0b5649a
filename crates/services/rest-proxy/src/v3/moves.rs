//! v3 endpoints for partition reassignments in progress.

use super::{Call, Routed};
use crate::reply::{Failure, Reply};
use client::Reassignment;
use serde_json::{Value, json};

/// The path wildcard for all topics or partitions.
const EVERY: &str = "-";

impl Call<'_> {
    /// Returns the reassignments of one partition, one topic, or all topics.
    pub(super) async fn moves(&self, topic: &str, partition: &str) -> Routed {
        let is_meant = |found: &Reassignment| {
            (topic == EVERY || found.topic == topic) && (partition == EVERY || found.partition.to_string() == partition)
        };
        let mut moves = self.proxy.admin.reassignments().await?;
        moves.retain(is_meant);
        if partition == EVERY {
            let path = self.path(&format!("/topics/{topic}/partitions/-/reassignment"));
            let moves = moves.iter().map(|found| self.reassignment(found)).collect();
            return Ok(Reply::ok(self.list("KafkaReassignmentList", &path, moves)));
        }
        moves.first().map(|found| Reply::ok(self.reassignment(found))).ok_or_else(Failure::not_found)
    }

    fn reassignment(&self, found: &Reassignment) -> Value {
        let path = format!("/topics/{}/partitions/{}", found.topic, found.partition);
        self.resource(
            "KafkaReassignment",
            &format!("{path}/reassignment"),
            &format!("/topic={}/partition={}/reassignment", found.topic, found.partition),
            json!({
                "topic_name": found.topic, "partition_id": found.partition, "adding_replicas": found.adding,
                "removing_replicas": found.removing, "replicas": self.related(&format!("{path}/replicas")),
            }),
        )
    }
}
