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
        let mut reassignments = self.proxy.admin.reassignments().await?;
        if topic != WILDCARD {
            reassignments.retain(|reassignment| reassignment.topic == topic);
        }

        if partition == WILDCARD {
            let path = format!("/topics/{topic}/partitions/-/reassignment");
            let entries = reassignments
                .iter()
                .map(|reassignment| self.reassignment_json(reassignment));
            return Ok(self.list_reply("KafkaReassignmentList", &path, entries));
        }

        let reassignment = reassignments
            .iter()
            .find(|reassignment| reassignment.partition.to_string() == partition)
            .ok_or_else(ProxyError::not_found)?;
        Ok(Reply::ok(self.reassignment_json(reassignment)))
    }

    fn reassignment_json(&self, reassignment: &Reassignment) -> Value {
        let Reassignment {
            topic,
            partition,
            adding,
            removing,
            ..
        } = reassignment;
        let path = format!("/topics/{topic}/partitions/{partition}");

        self.resource_json(
            "KafkaReassignment",
            &format!("{path}/reassignment"),
&format!("/topic={topic}/partition={partition}/reassignment"),
json!({
                "topic_name": topic, "partition_id": partition, "adding_replicas": adding,
                "removing_replicas": removing, "replicas": self.related_link(&format!("{path}/replicas")),
            }),
)
    }
}
