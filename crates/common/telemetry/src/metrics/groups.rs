//! Group coordinator metrics. The names follow Kafka's `group-coordinator-metrics`.
//!
//! Kafka's event queue metrics have no equivalent here, because each request is handled directly on the thread that
//! read it. The time spent handling a request is included in `thalweg_request_seconds`.

use super::coordinator::CoordinatorMetrics;
use crate::format::Series;
use crate::metrics::instruments::{Counter, Gauge, LabeledGauge};

/// The group coordinator's metrics.
#[derive(Debug, Default)]
pub struct GroupMetrics {
    /// Metrics of the coordinator's partitions.
    pub coordinator: CoordinatorMetrics,
    /// Classic groups by state.
    pub classic_groups: LabeledGauge,
    /// Consumer groups by state.
    pub consumer_groups: LabeledGauge,
    /// Streams groups by state.
    pub streams_groups: LabeledGauge,
    /// Share groups by state.
    pub share_groups: LabeledGauge,
    /// Number of committed offsets currently stored for the groups that this node coordinates.
    pub offsets: Gauge,
    /// Number of completed classic group rebalances. A rebalance is complete when the group leader has sent the
    /// assignment for the new generation.
    pub classic_rebalances: Counter,
    /// Consumer group epoch bumps.
    pub consumer_rebalances: Counter,
    /// Streams group epoch bumps.
    pub streams_rebalances: Counter,
    /// Share group epoch bumps.
    pub share_rebalances: Counter,
    /// Total number of offsets that groups have committed.
    pub offset_commits: Counter,
    /// Offsets removed because their retention period expired.
    pub offset_expirations: Counter,
    /// Offsets deleted.
    pub offset_deletions: Counter,
}

impl GroupMetrics {
    /// Reads the metric `name`, if it is a group coordinator metric.
    pub(super) fn series(&self, name: &str) -> Option<Vec<Series>> {
        let series = match name {
            "thalweg_classic_groups" => self.classic_groups.series("state"),
            "thalweg_consumer_groups" => self.consumer_groups.series("state"),
            "thalweg_streams_groups" => self.streams_groups.series("state"),
            "thalweg_share_groups" => self.share_groups.series("state"),
            "thalweg_group_offsets" => Series::single(self.offsets.get()),
            "thalweg_group_rebalances_total" => vec![
                Series::new(&[("type", &"classic")], self.classic_rebalances.get()),
                Series::new(&[("type", &"consumer")], self.consumer_rebalances.get()),
                Series::new(&[("type", &"streams")], self.streams_rebalances.get()),
                Series::new(&[("type", &"share")], self.share_rebalances.get()),
            ],
            "thalweg_offset_commits_total" => Series::single(self.offset_commits.get()),
            "thalweg_offset_expirations_total" => Series::single(self.offset_expirations.get()),
            "thalweg_offset_deletions_total" => Series::single(self.offset_deletions.get()),
            _ => return self.coordinator.series(name, "thalweg_group_coordinator_"),
        };

        Some(series)
    }

    /// Sets every metric to a nonzero value, so that a test can check that it is rendered.
    #[cfg(test)]
    pub(super) fn set_all_nonzero(&self) {
        for gauges in [
            &self.classic_groups,
            &self.consumer_groups,
            &self.streams_groups,
            &self.share_groups,
        ] {
            gauges.set("Stable", 7);
        }
        self.offsets.set(7);
        self.coordinator.set_all_nonzero();
        for counter in [
            &self.classic_rebalances,
            &self.consumer_rebalances,
            &self.streams_rebalances,
            &self.share_rebalances,
            &self.offset_commits,
            &self.offset_expirations,
            &self.offset_deletions,
        ] {
            counter.add(7);
        }
    }
}
