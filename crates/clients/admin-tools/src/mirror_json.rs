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
    let known = |number: i64| (number >= 0).then_some(number);
    let partition = |one: &MirroredPartition<'_>| {
        json!({
            "partition": one.partition_index, "state": one.state, "reason": one.reason,
            "last_incident": one.last_incident, "source_end_offset": known(one.source_end_offset),
            "mirrored_end_offset": one.mirrored_end_offset, "rollback_offset": known(one.rollback_offset),
            "lag": MirrorLag::of([one]).records, "time_lag_ms": one.time_lag_ms,
            "missing_oldest": one.missing_oldest,
        })
    };
    let topic = |one: &MirroredTopic<'_>| {
        let lag = MirrorLag::of(&one.partitions);
        let partitions: Value = one.partitions.iter().map(partition).collect();

        json!({
            "name": one.name, "lag": lag.records, "time_lag_ms": lag.time_ms, "partitions": partitions,
            "earlier_cutover": (!one.earlier_cutover.is_empty()).then_some(&one.earlier_cutover),
        })
    };
    let progress = |one: &MirrorProgress<'_>| {
        let lag = one.lag();
        json!({
            "time": one.time, "lag": lag.records, "time_lag_ms": lag.time_ms,
            "failed_partitions": lag.failed_partitions, "source_contact_time": known(one.source_contact_time),
            "has_transactions": one.has_transactions(), "recovery_point_time": known(one.recovery_point_time),
            "has_exact_group_offsets": one.has_exact_group_offsets, "groups": one.group_count, "acls": one.acl_count,
            "problems": one.problems, "notes": one.notes, "waiting_for": one.waiting_for,
            "failover_refusal": (!one.failover_refusal.is_empty()).then_some(&one.failover_refusal),
            "atomicity_caveat": (!one.atomicity_caveat.is_empty()).then_some(&one.atomicity_caveat),
            "topics": one.topics.iter().map(topic).collect::<Value>(),
        })
    };
    json!({
        "name": mirror.name, "state": mirror.state, "source": mirror.source(),
        "source_cluster_id": mirror.source_cluster_id, "selection": mirror.selection,
        "settings": mirror.settings.iter().map(|one| (&*one.name, one.value.as_deref())).collect::<Value>(),
        "progress": mirror.progress.as_ref().map(progress),
    })
}
