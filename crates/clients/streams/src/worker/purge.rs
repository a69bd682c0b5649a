//! Deletes the records of internal topics that the application no longer needs. Their retention is unlimited, because
//! a broker's clock says nothing about how far an application has come.

use super::Worker;
use crate::resolved_topology::EXTRA_CHANGELOG_RETENTION_MS;
use client::{Admin, Isolation};
use std::sync::Arc;
use tokio::time::Instant;

/// The records to delete from the start of a partition.
struct Purge {
    topic: Arc<str>,
    partition: i32,
    until: PurgeLimit,
}

enum PurgeLimit {
    Offset(i64),
    /// The first record with at least this timestamp, in milliseconds since the Unix epoch.
    Time(i64),
}

impl Worker {
    /// Periodically deletes processed repartition records and the changelog records of expired windows, in the
    /// background.
    ///
    /// Only what is committed counts, because the application resumes there after a restart. The consumer's position
    /// would not be a safe limit: skipping transaction markers and aborted records can move it past the committed
    /// offset without triggering a commit.
    ///
    /// A record also stays for one interval after its commit, so that a mirror that lags by less than that copies it.
    /// Such a mirror fails over to earlier offsets, from which the application needs the record again.
    pub(super) fn purge_internal_topics(&mut self) {
        if self.purged_at.elapsed() < self.shared.options.purge_interval {
            return;
        }
        self.purged_at = Instant::now();

        let topology = &self.shared.topology;
        let mut purges = Vec::new();

        for task in self.tasks.values_mut() {
            let partition = task.id.partition;
            let mut add = |topic: usize, until| {
                let topic = Arc::clone(&topology.topics()[topic]);
                purges.push(Purge {
                    topic,
                    partition,
                    until,
                });
            };

            for input in &mut task.inputs {
                let offset = std::mem::replace(&mut input.purgeable, input.committed);
                if offset > 0 && topology.is_internal(input.topic) {
                    add(input.topic, PurgeLimit::Offset(offset));
                }
            }

            let expired = std::mem::take(&mut task.expired_windows);
            for (changelog, time) in std::mem::replace(&mut task.purgeable_windows, expired) {
                let time_ms = time.0 - EXTRA_CHANGELOG_RETENTION_MS;
                if time_ms > 0 {
                    add(changelog, PurgeLimit::Time(time_ms));
                }
            }
        }

        let admin = Admin::new(self.client.clone());
        tokio::task::spawn_local(async move {
            for purge in purges {
                if let Err(error) = purge.run(&admin).await {
                    let Purge {
                        topic, partition, ..
                    } = purge;
                    tracing::warn!(%topic, partition, %error, "failed to purge an internal topic; will retry");
                }
            }
        });
    }
}

impl Purge {
    async fn run(&self, admin: &Admin) -> Result<(), client::Error> {
        let offset = match self.until {
            PurgeLimit::Offset(offset) => offset,
            PurgeLimit::Time(time_ms) => {
                let isolation = Isolation::ReadCommitted;
                let client = admin.client();
                let (offset, _) = client
                    .list_offset(&self.topic, self.partition, time_ms, isolation)
                    .await?;
                offset
            }
        };

        // DeleteRecords would take the -1 of a failed search for the end of the log.
        if offset > 0 {
            admin
                .delete_records(&self.topic, self.partition, offset)
                .await?;
        }
        Ok(())
    }
}
