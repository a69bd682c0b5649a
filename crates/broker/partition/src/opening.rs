//! Opens the logs of partitions, or makes them, and takes the partitions into service.
//!
//! New ones are made a group at a time, on the thread that publishes the metadata. It syncs once for the whole group:
//! no commit of another topic has to, and the file system never has much to write down at once.

use super::Partitions;
use super::partition::Partition;
use super::placement::{Away, tell_away};
use crate::placement::Missing;
use log_dirs::{Commit, LogDirHandle};
use partition_log::{Log, LogConfig, LogError, LogOptions, SyncTicket};
use replication::Replica;
use std::path::PathBuf;
use std::sync::Arc;
use types::{Offset, TopicPartition};

/// Partitions that are opened before the first of them is served: new ones share their syncs. Each costs some hundred
/// bytes meanwhile, and what the file system writes down for it, which others wait for.
const OPENED_AT_ONCE: usize = 512;

/// A partition's log, before it is served.
struct Opened {
    dir: usize,
    log: Log,
    /// The topic's id is not in its folder yet, but beside its place.
    is_new: bool,
    /// Of its checkpoint.
    high_watermark: Offset,
}

/// New partitions of one group that are in the same log dir, and share its syncs.
struct NewIn {
    /// Why none can be made: the dir is no longer there.
    absent: Option<LogError>,
    /// Files with the topics' ids, which are synced before they get their names.
    beside: Vec<PathBuf>,
    /// The names of folders and files that they got.
    names: Vec<SyncTicket>,
}

impl NewIn {
    /// Looks whether the dir is there, once for all of them.
    fn look(handle: &LogDirHandle) -> NewIn {
        let absent = if handle.is_offline() { None } else { handle.failing(handle.dir.check_present()).err() };
        NewIn { absent, beside: Vec::new(), names: Vec::new() }
    }
}

impl Partitions {
    /// Opens the logs of partitions, or makes them, and serves those that can be.
    pub(super) fn open_all(&self, missing: Vec<Missing<'_>>) {
        if missing.is_empty() {
            return;
        }
        let mut counts = self.counts();
        let mut missing = missing.into_iter().peekable();
        while missing.peek().is_some() {
            self.open_some(missing.by_ref().take(OPENED_AT_ONCE), &mut counts);
        }
    }

    fn open_some<'i>(&self, missing: impl Iterator<Item = Missing<'i>>, counts: &mut [usize]) {
        let (mut opened, mut away) = (Vec::new(), Vec::new());
        let mut dirs: Vec<NewIn> = self.dirs.iter().map(NewIn::look).collect();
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
        // Only now: a checkpoint that is written meanwhile has to tell of them, too.
        self.found.lock().retain(|tp, _| names.binary_search(tp).is_err());
    }

    /// Makes what is new durable, with two syncs a log dir: the topics' ids, and then the names of all files and
    /// folders. Takes those out that cannot be.
    fn settle_new(&self, opened: &mut Vec<(Missing<'_>, Opened)>, dirs: &mut [NewIn]) {
        let written = self.each_dir(dirs, |handle, new| {
            partition_log::sync_files(handle.dir.disk().as_ref(), handle.dir.path(), &new.beside)
        });
        self.keep_made(opened, |missing, Opened { dir, log, is_new, .. }| {
            let named = match is_new {
                false => return true,
                true if written[*dir] => self.dirs[*dir].failing(log.name_topic_id().and_then(|()| log.ticket())),
                // Said once for all of them.
                true => return false,
            };
            named
                .map(|ticket| dirs[*dir].names.extend(ticket))
                .inspect_err(|error| tell_unopened(&missing.tp, error))
                .is_ok()
        });
        let named = self.each_dir(dirs, |handle, new| {
            // Not as a round of the committer's, which would have to wait for it.
            partition_log::commit(handle.dir.disk().as_ref(), handle.dir.path(), None, &new.names)?;
            handle.write_ahead.settle()
        });
        self.keep_made(opened, |_, log| !log.is_new || named[log.dir]);
    }

    /// Does a step of their making with all, and takes those out for which it fails.
    fn keep_made(
        &self,
        opened: &mut Vec<(Missing<'_>, Opened)>,
        mut step: impl FnMut(&Missing<'_>, &mut Opened) -> bool,
    ) {
        for (missing, log) in opened.extract_if(.., |(missing, log)| !step(missing, log)) {
            self.note_half_made(&missing, log.dir);
        }
    }

    /// Does `sync` in every log dir that has new partitions; says where it succeeded. A failure is the dir's end.
    fn each_dir(
        &self,
        dirs: &[NewIn],
        sync: impl Fn(&LogDirHandle, &NewIn) -> Result<(), partition_log::DiskError>,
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
        missing: &Missing<'_>,
        counts: &mut [usize],
        dirs: &mut [NewIn],
    ) -> Result<Result<Opened, Away>, LogError> {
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

    /// How many partitions each log dir has.
    fn counts(&self) -> Vec<usize> {
        self.by_id.read().values().fold(vec![0; self.dirs.len()], |mut counts, partition| {
            counts[partition.dir()] += 1;
            counts
        })
    }

    /// Makes a new log. R30: a folder of the same name that is there is an older topic's.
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

    /// Takes a partition whose log is open into service.
    fn serve(&self, missing: Missing<'_>, opened: Opened) {
        let Opened { dir: at, mut log, is_new, high_watermark } = opened;
        self.note_place(&missing, at);
        let Missing { tp, id, registration, settings: (topic, _) } = missing;
        let handle = &self.dirs[at];
        log.attach(Arc::clone(&handle.write_ahead), id);
        // Deleted records were committed, whatever the older checkpoint says (R13).
        let high_watermark = high_watermark.max(log.log_start());
        let replica =
            Replica::new(self.node, true, log.log_end(), high_watermark).without(self.disabled_checks.replicas);
        let home = Arc::clone(&self.homes[at]);
        let index = tp.partition.0;
        let traffic = Arc::clone(self.traffic.lock().entry(id).or_default());
        let partition = Arc::new(Partition::new(tp, home, log, replica, topic, traffic));
        // Also when the log was made before this start: the node may have died before it knew.
        if self.has_tiers && partition.is_tiered() && registration.leader_epoch.0 > 0 {
            partition.await_tiers();
        }
        self.by_id.write().insert((id, index), Arc::clone(&partition));
        if !is_new {
            // Bytes that a crash left in the log may not be on disk yet.
            handle.committer.enqueue(Arc::clone(&partition) as Arc<dyn Commit>);
        }
        self.elect(&partition, registration);
    }
}

fn tell_unopened(tp: &TopicPartition, error: &LogError) {
    tracing::error!(partition = %tp, %error, "the log cannot be opened");
}
