//! The progress that the coordinator publishes for DescribeMirrors.

use protocol::messages::describe_mirrors_response::MirrorProgress;

/// The progress of a mirror after its last cycle.
pub(crate) struct PublishedProgress {
    pub(crate) progress: MirrorProgress<'static>,
    /// The time after which the next cycle is overdue, so that caught-up partitions may no longer be.
    pub(crate) valid_until: i64,
}

impl PublishedProgress {
    /// Returns the progress as of `now`. Once the next cycle is overdue, the time lags include the progress's age.
    pub(crate) fn at(&self, now: i64) -> MirrorProgress<'static> {
        let mut progress = MirrorProgress {
            time: now,
            ..self.progress.clone()
        };

        if now > self.valid_until {
            let age_ms = now - self.progress.time;
            for partition in progress
                .topics
                .iter_mut()
                .flat_map(|topic| &mut topic.partitions)
            {
                partition.time_lag_ms += age_ms;
            }
        }
        progress
    }
}
