//! The progress of followers that replicate over a stream. The leader collects it outside the partition's lock, and
//! records it when the high watermark may be able to move, or the ISR is checked.

use super::{FollowerIdentity, Replica};
use types::{MonotonicTime, Offset};

/// What a leader knows of a follower on a stream.
#[derive(Clone, Copy, Debug)]
pub struct StreamedProgress {
    /// The follower.
    pub follower: FollowerIdentity,
    /// The offset below which it has acknowledged all records.
    pub acknowledged_end: Offset,
    /// The offset below which all records have been sent to it.
    pub sent_end: Offset,
    /// The latest time at which the leader had no records other than those that are acknowledged now.
    pub caught_up_at: MonotonicTime,
    /// When the last frame that it has acknowledged was sent.
    pub alive_at: MonotonicTime,
}

impl Replica {
    /// Returns whether a follower whose log ends at `log_end` may continue on a stream. Its last fetch in this leader
    /// epoch must have come from the same process, and not from further on.
    #[must_use]
    pub fn may_stream(&self, follower: FollowerIdentity, log_end: Offset) -> bool {
        self.followers().iter().any(|progress| {
            progress.has_fetched() && progress.identity() == follower && progress.end <= log_end
        })
    }

    /// Records the progress of followers on streams. The next call of [`Replica::on_durable`] lets the high watermark
    /// follow.
    pub fn on_streamed(&mut self, streamed: impl Iterator<Item = StreamedProgress>) {
        let log_end = self.log_end;
        let counts_sent_records = self.disabled_checks.count_sent_records.is_active();

        for streamed in streamed {
            let Some(progress) = self.progress_mut(streamed.follower.node) else {
                continue;
            };
            if progress.broker_epoch != streamed.follower.broker_epoch {
                continue;
            }

            let end = if counts_sent_records {
                streamed.sent_end
            } else {
                streamed.acknowledged_end
            };

            if end > progress.end {
                progress.end = end;
                progress.sends_without_progress = 0;
            }
            progress.last_caught_up = progress.last_caught_up.max(streamed.caught_up_at);
            progress.last_fetch_time = progress.last_fetch_time.max(streamed.alive_at);
            progress.last_fetch_log_end = log_end;
        }
    }
}
