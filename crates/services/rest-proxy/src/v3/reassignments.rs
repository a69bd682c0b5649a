//! v3 endpoints for partition reassignments in progress.

use super::{HandlerResult, V3Request};
use crate::reply::{ProxyError, Reply};
use axum::extract::Path;
use client::Reassignment;
use serde_json::{Value, json};

/// The path wildcard for all topics or partitions.
const WILDCARD: &str = "-";

impl V3Request {
    /// Returns the reassignments of one partition, one topic, or all topics.
    pub(crate) async fn list_reassignments(
        self,
        Path((_cluster, topic, partition)): Path<(String, String, String)>,
    ) -> HandlerResult {
        let is_match = |found: &Reassignment| {
            (topic == WILDCARD || found.topic == topic)
                && (partition == WILDCARD || found.partition.to_string() == partition)
        };
        let mut moves = self.proxy.admin.reassignments().await?;
        moves.retain(is_match);
        if partition == WILDCARD {
            let path = format!("/topics/{topic}/partitions/-/reassignment");
            let moves = moves.iter().map(|found| self.reassignment_json(found));
            return Ok(self.list_reply("KafkaReassignmentList", &path, moves));
        }
        moves
            .first()
            .map(|found| Reply::ok(self.reassignment_json(found)))
            .ok_or_else(ProxyError::not_found)
    }

    fn reassignment_json(&self, found: &Reassignment) -> Value {
        let path = format!("/topics/{}/partitions/{}", found.topic, found.partition);
        self.resource_json(
            "KafkaReassignment",
            &format!("{path}/reassignment"),
            &format!("/topic={}/partition={}/reassignment", found.topic, found.partition),
            json!({
                "topic_name": found.topic, "partition_id": found.partition, "adding_replicas": found.adding,
                "removing_replicas": found.removing, "replicas": self.related_link(&format!("{path}/replicas")),
            }),
        )
    }
}
