//! The description of a mirror, with the totals of its partitions.

use crate::Count;
use protocol::messages::describe_mirrors_response::{
    DescribedMirror, MirrorProgress, MirroredPartition, MirroredTopic,
};
use protocol::mirror::{MirrorLag, MirrorPartitionState};
use serde::{Serialize, Serializer};
use std::borrow::Cow;

/// A mirror in the JSON form of `thalweg mirror describe`. Unknown values and secrets are null, and times are in
/// milliseconds since the Unix epoch.
#[derive(Serialize)]
pub struct MirrorReport<'a> {
    name: &'a str,
    state: &'a str,
    source: &'a str,
    source_cluster_id: &'a str,
    selection: &'a [Cow<'a, str>],
    #[serde(serialize_with = "serialize_as_map")]
    settings: Vec<(&'a str, Option<&'a str>)>,
    progress: Option<ProgressReport<'a>>,
}

/// The combined lag of mirrored partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct MirrorTotals {
    /// The number of offsets that the source is known to have and this cluster lacks.
    pub lag: u64,
    /// Whether the source may have more than that, because some partition is out of contact with it.
    pub is_lower_bound: bool,
    /// The longest time since a partition had all of the source's records.
    pub time_lag_ms: i64,
    /// The number of partitions that cannot continue without an operator.
    pub failed_partitions: usize,
    /// The number of partitions that are connecting to the source, or waiting for a temporary problem to end.
    pub waiting_partitions: usize,
}

#[derive(Serialize)]
struct ProgressReport<'a> {
    time: i64,
    #[serde(flatten)]
    totals: MirrorTotals,
    source_contact_time: Option<i64>,
    has_transactions: bool,
    recovery_point_time: Option<i64>,
    has_exact_group_offsets: bool,
    groups: i32,
    acls: i32,
    problems: &'a [Cow<'a, str>],
    notes: &'a [Cow<'a, str>],
    waiting_for: &'a [Cow<'a, str>],
    failover_refusal: Option<&'a str>,
    atomicity_caveat: Option<&'a str>,
    topics: Vec<TopicReport<'a>>,
}

#[derive(Serialize)]
struct TopicReport<'a> {
    name: &'a str,
    lag: u64,
    is_lower_bound: bool,
    time_lag_ms: i64,
    partitions: Vec<PartitionReport<'a>>,
    earlier_cutover: Option<&'a str>,
}

#[derive(Serialize)]
struct PartitionReport<'a> {
    partition: i32,
    state: &'a str,
    reason: &'a str,
    last_incident: &'a str,
    source_end_offset: Option<i64>,
    mirrored_end_offset: i64,
    rollback_offset: Option<i64>,
    lag: u64,
    is_lower_bound: bool,
    time_lag_ms: i64,
    missing_oldest: i64,
}

impl<'a> MirrorReport<'a> {
    /// Describes `mirror`.
    #[must_use]
    pub fn new(mirror: &'a DescribedMirror<'_>) -> MirrorReport<'a> {
        let settings = mirror.settings.iter();

        MirrorReport {
            name: &mirror.name,
            state: &mirror.state,
            source: mirror.source(),
            source_cluster_id: &mirror.source_cluster_id,
            selection: &mirror.selection,
            settings: settings
                .map(|setting| (&*setting.name, setting.value.as_deref()))
                .collect(),
            progress: mirror.progress.as_ref().map(progress_report),
        }
    }
}

impl MirrorTotals {
    /// Combines the lag of a mirror's current topics.
    #[must_use]
    pub fn of_mirror(progress: &MirrorProgress<'_>) -> MirrorTotals {
        MirrorTotals::of(progress.partitions().map(|(_, partition)| partition))
    }

    /// Combines the lag of `partitions`.
    pub fn of<'a>(partitions: impl IntoIterator<Item = &'a MirroredPartition<'a>>) -> MirrorTotals {
        let mut waiting_partitions = 0;
        let lag = MirrorLag::of(partitions.into_iter().inspect(|partition| {
            waiting_partitions +=
                usize::from(partition.state == MirrorPartitionState::Waiting.name());
        }));

        MirrorTotals {
            lag: lag.records,
            is_lower_bound: waiting_partitions + lag.failed_partitions > 0,
            time_lag_ms: lag.time_ms,
            failed_partitions: lag.failed_partitions,
            waiting_partitions,
        }
    }

    /// Returns what is known about the number of offsets that this cluster lacks.
    #[must_use]
    pub fn count(&self) -> Count {
        if self.is_lower_bound {
            Count::AtLeast(self.lag)
        } else {
            Count::Exact(self.lag)
        }
    }
}

fn progress_report<'a>(progress: &'a MirrorProgress<'_>) -> ProgressReport<'a> {
    ProgressReport {
        time: progress.time,
        totals: MirrorTotals::of_mirror(progress),
        source_contact_time: non_negative(progress.source_contact_time),
        has_transactions: progress.has_transactions(),
        recovery_point_time: non_negative(progress.recovery_point_time),
        has_exact_group_offsets: progress.has_exact_group_offsets,
        groups: progress.group_count,
        acls: progress.acl_count,
        problems: &progress.problems,
        notes: &progress.notes,
        waiting_for: &progress.waiting_for,
        failover_refusal: non_empty(&progress.failover_refusal),
        atomicity_caveat: non_empty(&progress.atomicity_caveat),
        topics: progress.topics.iter().map(topic_report).collect(),
    }
}

fn topic_report<'a>(topic: &'a MirroredTopic<'_>) -> TopicReport<'a> {
    let totals = MirrorTotals::of(&topic.partitions);

    TopicReport {
        name: &topic.name,
        lag: totals.lag,
        is_lower_bound: totals.is_lower_bound,
        time_lag_ms: totals.time_lag_ms,
        partitions: topic.partitions.iter().map(partition_report).collect(),
        earlier_cutover: non_empty(&topic.earlier_cutover),
    }
}

fn partition_report<'a>(partition: &'a MirroredPartition<'_>) -> PartitionReport<'a> {
    let totals = MirrorTotals::of([partition]);

    PartitionReport {
        partition: partition.partition_index,
        state: &partition.state,
        reason: &partition.reason,
        last_incident: &partition.last_incident,
        source_end_offset: non_negative(partition.source_end_offset),
        mirrored_end_offset: partition.mirrored_end_offset,
        rollback_offset: non_negative(partition.rollback_offset),
        lag: totals.lag,
        is_lower_bound: totals.is_lower_bound,
        time_lag_ms: partition.time_lag_ms,
        missing_oldest: partition.missing_oldest,
    }
}

fn serialize_as_map<S: Serializer>(
    settings: &[(&str, Option<&str>)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(settings.iter().copied())
}

fn non_negative(number: i64) -> Option<i64> {
    (number >= 0).then_some(number)
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}
