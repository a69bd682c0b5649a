//! Opens or creates partition logs and brings the partitions online.
//!
//! New logs are created in groups on the metadata publisher thread, which syncs once per group. No other topic's commit
//! has to sync them, and the file system never has much to write back at once.

use super::Partitions;
use super::partition::Partition;
use super::placement::{OfflineLogDirId, tell_away};
use crate::placement::UnopenedPartition;
use log_dirs::{Commit, LogDirHandle};
use partition_log::{Log, LogConfig, LogError, LogOptions, PendingLogSync};
use replication::Replica;
use std::path::PathBuf;
use std::sync::Arc;
use types::{Offset, TopicPartition};

/// The number of partitions opened before the first of them is served, so that new ones share their syncs. Each costs a
/// few hundred bytes in the meantime, plus file system writeback that other writers wait for.
const OPENED_AT_ONCE: usize = 512;

/// A partition's log, before it is served.
struct Opened {
    dir: usize,
    log: Log,
    /// Whether the topic ID file still has its temporary name.
    is_new: bool,
    /// The checkpointed high watermark.
    high_watermark: Offset,
}

/// The new partitions of one group that are in the same log directory and share its syncs.
struct NewPartitionsInDir {
    /// Set if no partition can be created because the log directory no longer exists.
    absent: Option<LogError>,
    /// The temporary topic ID files, which are synced before they are renamed.
    beside: Vec<PathBuf>,
    /// Sync tickets for the new directory entries.
    names: Vec<PendingLogSync>,
}

impl NewPartitionsInDir {
    /// Checks that the log directory exists, once for the whole group.
    fn look(handle: &LogDirHandle) -> NewPartitionsInDir {
        let absent = if handle.is_offline() { None } else { handle.failing(handle.dir.check_present()).err() };
        NewPartitionsInDir { absent, beside: Vec::new(), names: Vec::new() }
    }
}

impl Partitions {
    /// Opens or creates the partitions' logs and serves those that succeed.
    pub(super) fn open_all(&self, missing: Vec<UnopenedPartition<'_>>) {
        if missing.is_empty() {
            return;
        }
        let mut counts = self.counts();
        let mut missing = missing.into_iter().peekable();
        while missing.peek().is_some() {
            self.open_some(missing.by_ref().take(OPENED_AT_ONCE), &mut counts);
        }
    }

    fn open_some<'i>(&self, missing: impl Iterator<Item = UnopenedPartition<'i>>, counts: &mut [usize]) {
        let (mut opened, mut away) = (Vec::new(), Vec::new());
        let mut dirs: Vec<NewPartitionsInDir> = self.dirs.iter().map(NewPartitionsInDir::look).collect();
        for missing in missing {
            match self.open(&missing, counts, &mut dirs) {
                Ok(Ok(log)) => opened.push((missing, log)),
                Ok(Err(dir)) => {
                    self.note_away(&missing, dir);
                    away.push((missing.tp, dir));
                }
                Err(error) => tell_unopened(&missing.tp, &error),
            }
        }
        tell_away(&away);
        let mut names: Vec<TopicPartition> = opened.iter().map(|(missing, _)| missing.tp.clone()).collect();
        names.sort_unstable();
        self.settle_new(&mut opened, &mut dirs);
        opened.into_iter().for_each(|(missing, log)| self.serve(missing, log));
        // Remove them only now, because a checkpoint written in the meantime must still list them.
        self.found.lock().retain(|tp, _| names.binary_search(tp).is_err());
    }

    /// Makes the new partitions durable with two syncs per log directory: first the topic IDs, then all directory
    /// entries. Removes the partitions that fail from `opened`.
    fn settle_new(&self, opened: &mut Vec<(UnopenedPartition<'_>, Opened)>, dirs: &mut [NewPartitionsInDir]) {
        let written = self.each_dir(dirs, |handle, new| {
            partition_log::sync_files(handle.dir.disk().as_ref(), handle.dir.path(), &new.beside)
        });
        self.keep_made(opened, |missing, Opened { dir, log, is_new, .. }| {
            let named = match is_new {
                false => return true,
                true if written[*dir] => self.dirs[*dir].failing(log.name_topic_id().and_then(|()| log.ticket())),
                // The failure was logged once for the whole directory.
                true => return false,
            };
            named
                .map(|ticket| dirs[*dir].names.extend(ticket))
                .inspect_err(|error| tell_unopened(&missing.tp, error))
                .is_ok()
        });
        let named = self.each_dir(dirs, |handle, new| {
            // Sync outside the committer's group commit, which would otherwise have to wait for this.
            partition_log::commit(handle.dir.disk().as_ref(), handle.dir.path(), None, &new.names)?;
            handle.write_ahead.settle()
        });
        self.keep_made(opened, |_, log| !log.is_new || named[log.dir]);
    }

    /// Runs one creation step on every partition and removes those for which it fails.
    fn keep_made(
        &self,
        opened: &mut Vec<(UnopenedPartition<'_>, Opened)>,
        mut step: impl FnMut(&UnopenedPartition<'_>, &mut Opened) -> bool,
    ) {
        for (missing, log) in opened.extract_if(.., |(missing, log)| !step(missing, log)) {
            self.note_half_made(&missing, log.dir);
        }
    }

    /// Runs `sync` in every log directory that has new partitions and returns where it succeeded. A failure takes the
    /// directory offline.
    fn each_dir(
        &self,
        dirs: &[NewPartitionsInDir],
        sync: impl Fn(&LogDirHandle, &NewPartitionsInDir) -> Result<(), partition_log::DiskError>,
    ) -> Vec<bool> {
        let done = self.dirs.iter().zip(dirs).map(|(handle, new)| {
            let synced = if new.beside.is_empty() { Ok(()) } else { sync(handle, new) };
            let told = synced.inspect_err(|error| {
                tracing::error!(dir = %handle.dir.path().display(), %error, "failed to create new partitions");
                handle.fail(error);
            });
            told.is_ok()
        });
        done.collect()
    }

    fn open(
        &self,
        missing: &UnopenedPartition<'_>,
        counts: &mut [usize],
        dirs: &mut [NewPartitionsInDir],
    ) -> Result<Result<Opened, OfflineLogDirId>, LogError> {
        let (tp, id, config) = (&missing.tp, missing.id, &missing.settings.1);
        let found = self.found.lock().get(tp).cloned();
        let known = found.as_ref().map_or(Ok(None), |found| self.log_of(tp, id, found, config));
        if !matches!(known, Ok(Some(_))) {
            self.found.lock().remove(tp);
        }
        let known = known.inspect_err(|_| {
            self.unopened.lock().extend(found.clone().map(|found| (tp.clone(), (id, found))));
        })?;
        let (at, mut log, is_new) = match known.zip(found.as_ref()) {
            Some(((log, has_id), found)) => (found.dir, log, !has_id),
            None => {
                if let Some(found) = &found {
                    self.put_aside(tp, found.dir, "belongs to a different topic with the same name")?;
                }
                match self.choose_dir(missing, counts) {
                    Ok(at) => {
                        dirs[at].absent.clone().map_or(Ok(()), Err)?;
                        let made = self.dirs[at].failing(self.make(tp, at, Arc::clone(config)));
                        (at, made.inspect_err(|_| self.note_half_made(missing, at))?, true)
                    }
                    Err(away) => return Ok(Err(away)),
                }
            }
        };
        counts[at] += 1;
        if is_new {
            let beside = self.dirs[at].failing(log.write_topic_id_beside(id));
            dirs[at].beside.push(beside.inspect_err(|_| self.note_half_made(missing, at))?);
        }
        log.release_files();
        let high_watermark = found.map_or(Offset::ZERO, |found| found.high_watermark);
        Ok(Ok(Opened { dir: at, log, is_new, high_watermark }))
    }

    /// Returns the number of partitions in each log directory.
    fn counts(&self) -> Vec<usize> {
        self.by_id.read().values().fold(vec![0; self.dirs.len()], |mut counts, partition| {
            counts[partition.dir()] += 1;
            counts
        })
    }

    /// Creates a new log. An existing directory with the same name belongs to an older topic and is moved aside.
    fn make(&self, tp: &TopicPartition, dir: usize, config: Arc<LogConfig>) -> Result<Log, LogError> {
        let handle = &self.dirs[dir];
        if handle.dir.has_folder(tp)? {
            self.put_aside(tp, dir, "belongs to a different topic with the same name")?;
        }
        handle.forget_gone(tp)?;
        let folder = handle.dir.folder(tp);
        let [recovery_point, log_start, compacted_to] = [Offset::ZERO; 3];
        let options = LogOptions { folder, config, recovery_point, log_start, compacted_to, clean: false };
        Log::create(Arc::clone(handle.dir.disk()), options)
    }

    /// Brings a partition whose log is open online.
    fn serve(&self, missing: UnopenedPartition<'_>, opened: Opened) {
        let Opened { dir: at, mut log, is_new, high_watermark } = opened;
        self.note_place(&missing, at);
        let UnopenedPartition { tp, id, registration, settings: (topic, _) } = missing;
        let handle = &self.dirs[at];
        log.attach(Arc::clone(&handle.write_ahead), id);
        // Deleted records were committed, even if the checkpointed high watermark is older.
        let high_watermark = high_watermark.max(log.log_start());
        let replica =
            Replica::new(self.node, true, log.log_end(), high_watermark).without(self.disabled_checks.replicas);
        let home = Arc::clone(&self.homes[at]);
        let index = tp.partition.0;
        let traffic = Arc::clone(self.traffic.lock().entry(id).or_default());
        let partition = Arc::new(Partition::new(tp, home, log, replica, topic, traffic));
        // This also applies to a log created before this startup: the node may have crashed before it learned the
        // remote state.
        if self.has_tiers && partition.is_tiered() && registration.leader_epoch.0 > 0 {
            partition.await_tiers();
        }
        self.by_id.write().insert((id, index), Arc::clone(&partition));
        if !is_new {
            // Data that a crash left in the log may not be on disk yet.
            handle.committer.enqueue(Arc::clone(&partition) as Arc<dyn Commit>);
        }
        self.elect(&partition, registration);
    }
}

fn tell_unopened(tp: &TopicPartition, error: &LogError) {
    tracing::error!(partition = %tp, %error, "the log cannot be opened");
}
