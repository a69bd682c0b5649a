//! Counts the work of the quorum for the node's metrics. Reading the counts never waits for the quorum lock.

use crate::publisher::MetadataLogEntry;
use parking_lot::Mutex;
use telemetry::{Counter, RecentRatio};
use types::{LeaderEpoch, MonotonicTime, Timestamp};

/// What this node has done in the quorum since it started.
#[derive(Debug)]
pub struct QuorumActivity {
    /// Raft requests for other nodes, including those that could not be delivered.
    pub requests: Counter,
    /// Bytes of those requests, without their headers.
    pub request_bytes: Counter,
    /// Responses to those requests.
    pub responses: Counter,
    /// Bytes of those responses, without their headers.
    pub response_bytes: Counter,
    /// Unclean leader elections that this node has decided as the active controller.
    pub unclean_elections: Counter,
    /// Records that this node has written as the leader.
    pub(crate) appended_records: Counter,
    /// Records that this node has fetched from a leader.
    pub(crate) fetched_records: Counter,
    commits: Mutex<CommitTotals>,
    started_at: MonotonicTime,
    append_rate: RecentRatio,
    fetch_rate: RecentRatio,
    commit_latency: RecentRatio,
}

/// The records that this node has both appended and committed as the leader.
#[derive(Clone, Copy, Debug, Default)]
struct CommitTotals {
    records: u64,
    latency_ms: i64,
}

impl QuorumActivity {
    pub(crate) fn new(now: MonotonicTime) -> Self {
        Self {
            requests: Counter::default(),
            request_bytes: Counter::default(),
            responses: Counter::default(),
            response_bytes: Counter::default(),
            unclean_elections: Counter::default(),
            appended_records: Counter::default(),
            fetched_records: Counter::default(),
            commits: Mutex::default(),
            started_at: now,
            append_rate: RecentRatio::default(),
            fetch_rate: RecentRatio::default(),
            commit_latency: RecentRatio::default(),
        }
    }

    /// Returns the records per second that this node has recently written as the leader.
    pub fn recent_append_rate(&self, now: MonotonicTime) -> f64 {
        self.recent_rate(&self.append_rate, &self.appended_records, now)
    }

    /// Returns the records per second that this node has recently fetched from a leader.
    pub fn recent_fetch_rate(&self, now: MonotonicTime) -> f64 {
        self.recent_rate(&self.fetch_rate, &self.fetched_records, now)
    }

    /// Returns the average time from the append of a record to its commit, or `None` if this node has not recently
    /// committed a record as the leader.
    pub fn recent_commit_latency_ms(&self, now: MonotonicTime) -> Option<f64> {
        let totals = *self.commits.lock();
        self.commit_latency
            .update(now, totals.latency_ms as f64, totals.records as f64)
    }

    /// Records that this node has committed `entries` as the leader of `epoch`.
    pub(crate) fn on_committed(
        &self,
        entries: &[MetadataLogEntry],
        epoch: LeaderEpoch,
        now: Timestamp,
    ) {
        // The timestamp of an earlier epoch's record may come from another node's clock.
        let own_entries = entries
            .iter()
            .filter(|entry| entry.provenance.epoch == epoch);

        let mut totals = self.commits.lock();
        for entry in own_entries {
            totals.records += 1;
            totals.latency_ms += (now.0 - entry.provenance.timestamp.0).max(0);
        }
    }

    fn recent_rate(&self, rate: &RecentRatio, records: &Counter, now: MonotonicTime) -> f64 {
        let uptime_seconds = now.since(self.started_at).as_secs_f64();
        rate.update(now, records.get() as f64, uptime_seconds)
            .unwrap_or(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::{MetadataLogEntry, QuorumActivity};
    use metadata::MetadataProvenance;
    use protocol::metadata_record::MetadataRecord;
    use types::{LeaderEpoch, MonotonicTime, Offset, Timestamp};

    #[test]
    fn commit_latency_averages_the_records_of_the_leaders_own_epoch() {
        let entry = |epoch, appended_at| MetadataLogEntry {
            provenance: MetadataProvenance {
                offset: Offset::ZERO,
                epoch: LeaderEpoch(epoch),
                timestamp: Timestamp(appended_at),
            },
            record: MetadataRecord::PartitionChange(Default::default()),
        };
        let now = MonotonicTime(0);
        let activity = QuorumActivity::new(now);
        assert_eq!(activity.recent_commit_latency_ms(now), None);

        let entries = [entry(1, 0), entry(2, 990), entry(2, 996)];
        activity.on_committed(&entries, LeaderEpoch(2), Timestamp(1_000));

        assert_eq!(activity.recent_commit_latency_ms(now), Some(7.0));
    }
}
