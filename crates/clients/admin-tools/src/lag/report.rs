//! A group's lag report, in the JSON form that coordinators send and that front ends pass on.

use super::{Lag, LagStatus};
use crate::Count;
use client::{Error, GroupDescription, NextRecord};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A group's lag. A summary, as in a list of groups, has no partitions and no history.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct LagReport {
    /// The lag in all topics that the user may describe.
    #[serde(flatten)]
    pub total: Lag,
    /// When the lag was measured, in ms since the Unix epoch. A coordinator's summary is up to a minute old.
    pub at_ms: Option<i64>,
    /// The status, or `None` if too little is known.
    #[serde(skip_deserializing)]
    pub status: Option<LagStatus>,
    /// The lag by topic.
    pub topics: Vec<TopicLag>,
    /// The lag by partition.
    pub partitions: Vec<PartitionLag>,
    /// The trend, if the coordinator keeps a history.
    pub trend: Option<Trend>,
    /// The partition with the longest time lag, or else with the most unread records.
    #[serde(skip_deserializing)]
    pub most_lagging: Option<PartitionLag>,
    /// In a coordinator's summary, the total lag of the last hour.
    pub recent: Option<LagSeries>,
    /// The history that was requested.
    pub history: Vec<LagSeries>,
    /// The number of topics that are left out because the user may not describe them. A summary does not count them.
    pub hidden_topics: usize,
}

/// A group's lag in one topic.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct TopicLag {
    /// The topic.
    pub topic: String,
    /// The sum over the topic's partitions.
    #[serde(flatten)]
    pub lag: Lag,
}

/// A group's position and lag in one partition.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct PartitionLag {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// How the committed offset relates to the log.
    pub state: OffsetState,
    /// The committed offset, or the start offset of a share group.
    pub committed: Option<i64>,
    /// The log start offset, if it is known.
    pub log_start: Option<i64>,
    /// The high watermark, if it is known.
    pub log_end: Option<i64>,
    /// The lag.
    #[serde(flatten)]
    pub lag: Lag,
    /// The member that the partition is assigned to.
    pub member: Option<String>,
    /// The record that the group reads next. Only [`super::measure_lag`] always looks it up.
    #[serde(skip)]
    pub next: Option<NextRecord>,
    /// The metadata of the committed offset. Only [`super::measure_lag`] always looks it up.
    #[serde(skip)]
    pub metadata: String,
}

/// How a committed offset relates to its partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OffsetState {
    /// An offset is committed.
    Committed,
    /// No offset is committed, so the lag counts from the log start offset.
    NothingCommitted,
    /// A negative offset is committed, so the lag counts from the log start offset.
    NegativeOffset,
    /// The committed offset is past the log end.
    PastEnd,
    /// The partition no longer exists.
    Deleted,
    /// The user may not describe the topic.
    Unauthorized,
    /// The partition has no leader, or its leader did not respond.
    Unreachable,
}

/// The direction of a group's lag over the last minutes.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Trend {
    /// The direction.
    pub state: TrendState,
    /// The growth of the lag.
    pub records_per_minute: f64,
    /// The growth of the time lag.
    pub seconds_per_minute: f64,
    /// The estimated time until the group is caught up, in seconds.
    pub caught_up_in_s: Option<f64>,
    /// A phrase that can follow the group's name.
    pub text: String,
}

/// The direction of a [`Trend`], as the coordinator reports it. See [`LagStatus`] for the meanings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TrendState {
    /// Nothing is left to read.
    CaughtUp,
    /// The unread records are recent.
    KeepingUp,
    /// The group waits for an open transaction.
    Waiting,
    /// The lag is shrinking.
    CatchingUp,
    /// The lag does not change.
    Steady,
    /// The group has no consumer.
    Abandoned,
    /// The lag is growing.
    FallingBehind,
    /// The group has waited for an open transaction for minutes.
    Blocked,
    /// The group commits no progress.
    Stalled,
    /// There are too few samples, or the coordinator is newer than this client.
    #[default]
    #[serde(other)]
    Unknown,
}

/// Lag samples at regular intervals. An unknown sample is `None`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct LagSeries {
    /// The topic, or `None` for the whole group.
    pub topic: Option<String>,
    /// The partition, or `None` for the whole topic.
    pub partition: Option<i32>,
    /// The time of the first sample, in ms since the Unix epoch.
    pub from_ms: i64,
    /// The time between two samples.
    pub step_ms: i64,
    /// The unread records.
    pub records: Vec<Option<u64>>,
    /// The time lags.
    pub seconds: Vec<Option<f64>>,
}

/// What a coordinator sends: a report, or the reason that it has rejected the request's options.
#[derive(Deserialize)]
struct CoordinatorResponse {
    error: Option<String>,
    #[serde(flatten)]
    report: LagReport,
}

impl LagReport {
    /// Returns the report in a group's description, or `None` if the coordinator sends none, as in Apache Kafka.
    ///
    /// # Errors
    /// Fails if the report is malformed.
    pub fn of_coordinator(group: &GroupDescription) -> Result<Option<LagReport>, Error> {
        let json = group.lag.as_deref();
        json.map(|json| LagReport::parse(json.as_bytes(), &group.state))
            .transpose()
    }

    /// Parses the report or summary that the coordinator has sent for a group in `group_state`, such as `Empty`.
    ///
    /// # Errors
    /// Fails if it is malformed.
    pub fn parse(json: &[u8], group_state: &str) -> Result<LagReport, Error> {
        let unreadable = |reason: String| {
            Error::Invalid(format!(
                "the group coordinator's lag report cannot be read: {reason}"
            ))
        };
        let response: CoordinatorResponse =
            serde_json::from_slice(json).map_err(|error| unreadable(error.to_string()))?;
        if let Some(reason) = response.error {
            return Err(unreadable(reason));
        }

        let mut report = response.report;
        // A coordinator that has loaded a group's history, but not sampled the group yet, reports the time 0.
        report.at_ms = report.at_ms.filter(|at_ms| *at_ms > 0);
        for partition in &mut report.partitions {
            if partition.state == OffsetState::Unreachable {
                partition.lag = Lag::UNREACHABLE;
            }
        }

        Ok(report.with_derived_fields(group_state))
    }

    /// Returns what is known about the group's unread records, including those in hidden topics.
    #[must_use]
    pub fn count(&self) -> Count {
        let visible = self.total.count();
        if self.hidden_topics > 0 {
            visible.plus_unknown()
        } else {
            visible
        }
    }

    /// Computes the totals and the status from the partitions, or from the topics in a summary.
    pub(super) fn with_derived_fields(mut self, group_state: &str) -> LagReport {
        if !self.partitions.is_empty() {
            let lags = self
                .partitions
                .iter()
                .map(|entry| (entry.topic.as_str(), entry.lag));
            self.topics = sum_by_topic(lags);
        }
        self.total = self.topics.iter().map(|topic| topic.lag).sum();

        let lagging = self
            .partitions
            .iter()
            .filter(|entry| entry.lag.has_records());
        let most_lagging = lagging.max_by_key(|entry| {
            let time_lag_ms = entry.lag.seconds.map(|seconds| (seconds * 1e3) as i64);
            (time_lag_ms, entry.lag.records)
        });
        self.most_lagging = most_lagging.cloned();

        self.status = self.classify(group_state);
        self
    }
}

pub(super) fn sum_by_topic<'t>(lags: impl Iterator<Item = (&'t str, Lag)>) -> Vec<TopicLag> {
    let mut by_topic: BTreeMap<&str, Vec<Lag>> = BTreeMap::new();
    for (topic, lag) in lags {
        by_topic.entry(topic).or_default().push(lag);
    }

    let totals = by_topic.into_iter().map(|(topic, lags)| TopicLag {
        topic: topic.to_owned(),
        lag: lags.into_iter().sum(),
    });
    totals.collect()
}
