//! Tracks the writes and offset commits at the source, because a promotion must wait until they have stopped.

use crate::sample::SourceSample;
use metadata::Mirror;
use protocol::mirror::MirrorState;
use std::collections::BTreeMap;

/// How long the source must have had no writes and no offset commits before a promotion.
const REQUIRED_IDLE_MS: i64 = 2_000;
/// How long a group that has stopped committing is taken for an application that may be about to move.
const RECENT_GROUP_MS: i64 = 3_600_000;

/// The recent writes and offset commits at the source.
#[derive(Debug, Default)]
pub(super) struct SourceActivity {
    /// The time of the first sample since the source last failed to respond.
    watched_since: i64,
    /// The last change of each topic that has not been idle for long enough.
    changes: BTreeMap<String, Change>,
    /// The time of the last commit of each group that has committed within [`RECENT_GROUP_MS`].
    commit_times: BTreeMap<String, i64>,
}

#[derive(Debug)]
struct Change {
    time: i64,
    description: String,
}

impl SourceActivity {
    /// Records the differences between two consecutive samples.
    pub(super) fn record(&mut self, previous: Option<&SourceSample>, sample: &SourceSample) {
        self.changes
            .retain(|_, change| is_recent(change.time, sample));
        self.commit_times.retain(|id, time| {
            sample.time - *time < RECENT_GROUP_MS && sample.groups.contains_key(id)
        });

        let Some(previous) = previous else {
            self.watched_since = sample.time;
            return;
        };

        self.record_commits(previous, sample);
        // Writes come second, so that they replace the commits: a consumer has no more work once its producers stop.
        self.record_writes(previous, sample);
    }

    fn record_commits(&mut self, previous: &SourceSample, sample: &SourceSample) {
        for (id, group) in &sample.groups {
            let earlier = previous.groups.get(id);

            for (name, offset) in &group.offsets {
                if earlier.and_then(|group| group.offsets.get(name)) != Some(offset) {
                    let description = format!(
                        "group {id} is still committing offsets at the source; stop its consumers"
                    );
                    self.set(&name.topic, sample.time, description);
                    self.commit_times.insert(id.clone(), sample.time);
                }
            }
        }
    }

    fn record_writes(&mut self, previous: &SourceSample, sample: &SourceSample) {
        for (name, sampled) in sample.partitions.iter().rev() {
            let earlier_end = previous.partitions.get(name).map(|earlier| earlier.end());

            if earlier_end != Some(sampled.end()) {
                let description =
                    format!("{name} is still receiving records at the source; stop its producers");
                self.set(&name.topic, sample.time, description);
            }
        }
    }

    fn set(&mut self, topic: &str, time: i64, description: String) {
        self.changes
            .insert(topic.to_owned(), Change { time, description });
    }

    /// Returns when a group last committed, if it did so within [`RECENT_GROUP_MS`].
    pub(super) fn last_commit_time(&self, group: &str) -> Option<i64> {
        self.commit_times.get(group).copied()
    }

    /// Returns why the selected topics were not idle at the time of `sample`.
    pub(super) fn blocker(&self, mirror: &Mirror, sample: &SourceSample) -> Option<String> {
        let selected = self
            .changes
            .iter()
            .filter(|(topic, _)| is_selected(mirror, topic));
        if let Some((_, change)) = selected.min_by_key(|(_, change)| -change.time) {
            return Some(change.description.clone());
        }

        if is_recent(self.watched_since, sample) {
            return Some("the source has not been idle for long enough".to_owned());
        }
        None
    }
}

/// Returns whether `time` is too close to `sample` for the source to count as idle since then.
pub(super) fn is_recent(time: i64, sample: &SourceSample) -> bool {
    (0..REQUIRED_IDLE_MS).contains(&(sample.time - time))
}

/// Returns whether a promotion or failover is about to cut `topic` over.
pub(super) fn is_selected(mirror: &Mirror, topic: &str) -> bool {
    matches!(
        mirror.state_of(topic),
        MirrorState::Promoting | MirrorState::FailingOver
    )
}
