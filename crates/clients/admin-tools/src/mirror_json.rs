//! The JSON description of a mirror.

use protocol::messages::describe_mirrors_response::{
    DescribedMirror, MirrorProgress, MirroredPartition, MirroredTopic,
};
use protocol::mirror::MirrorLag;
use serde_json::{Value, json};

/// Returns a mirror in the JSON form of `thalweg mirror describe`. Unknown values and secrets are null, and times are
/// in milliseconds since the Unix epoch.
#[must_use]
pub fn mirror_to_json(mirror: &DescribedMirror<'_>) -> Value {
    let settings = mirror.settings.iter();
    let settings: Value = settings
        .map(|setting| (&*setting.name, setting.value.as_deref()))
        .collect();

    json!({
        "name": mirror.name,
        "state": mirror.state,
        "source": mirror.source(),
        "source_cluster_id": mirror.source_cluster_id,
        "selection": mirror.selection,
        "settings": settings,
        "progress": mirror.progress.as_ref().map(progress_to_json),
    })
}

fn progress_to_json(progress: &MirrorProgress<'_>) -> Value {
    let lag = progress.lag();

    json!({
        "time": progress.time,
        "lag": lag.records,
        "time_lag_ms": lag.time_ms,
        "failed_partitions": lag.failed_partitions,
        "source_contact_time": non_negative(progress.source_contact_time),
        "has_transactions": progress.has_transactions(),
        "recovery_point_time": non_negative(progress.recovery_point_time),
        "has_exact_group_offsets": progress.has_exact_group_offsets,
        "groups": progress.group_count,
        "acls": progress.acl_count,
        "problems": progress.problems,
        "notes": progress.notes,
        "waiting_for": progress.waiting_for,
        "failover_refusal": non_empty(&progress.failover_refusal),
        "atomicity_caveat": non_empty(&progress.atomicity_caveat),
        "topics": progress.topics.iter().map(topic_to_json).collect::<Value>(),
    })
}

fn topic_to_json(topic: &MirroredTopic<'_>) -> Value {
    let lag = MirrorLag::of(&topic.partitions);
    let partitions: Value = topic.partitions.iter().map(partition_to_json).collect();

    json!({
        "name": topic.name,
        "lag": lag.records,
        "time_lag_ms": lag.time_ms,
        "partitions": partitions,
        "earlier_cutover": non_empty(&topic.earlier_cutover),
    })
}

fn partition_to_json(partition: &MirroredPartition<'_>) -> Value {
    json!({
        "partition": partition.partition_index,
        "state": partition.state,
        "reason": partition.reason,
        "last_incident": partition.last_incident,
        "source_end_offset": non_negative(partition.source_end_offset),
        "mirrored_end_offset": partition.mirrored_end_offset,
        "rollback_offset": non_negative(partition.rollback_offset),
        "lag": MirrorLag::of([partition]).records,
        "time_lag_ms": partition.time_lag_ms,
        "missing_oldest": partition.missing_oldest,
    })
}

fn non_negative(number: i64) -> Option<i64> {
    (number >= 0).then_some(number)
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}
