//! Folders that leave their names: a deleted topic's, which are removed later, and those that no topic owns, which are
//! kept.
//!
//! A topic of ten thousand partitions has as many folders: they are renamed one by one, and their log dir is synced
//! a few times meanwhile.

use super::Partitions;
use config::NodeConfig;
use log_dirs::LogDirHandle;
use metadata::MetadataImage;
use partition_log::{Deletion, GivenUp, LogError};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use types::{TopicPartition, Uuid};

/// Folders that are renamed before their log dirs are synced. The file system writes all of them down at once, and
/// producers wait for that.
const RENAMED_AT_ONCE: usize = 512;

/// The folders that were renamed since the log dirs were synced.
#[derive(Default)]
pub(super) struct Renamed {
    folders: usize,
    /// The log dirs that they are in, as indexes of the node's.
    dirs: BTreeSet<usize>,
}

impl Partitions {
    /// Lets a deleted topic's partitions go, and renames their folders for removal.
    pub(super) fn remove_topic(&self, id: Uuid, config: &NodeConfig, image: &MetadataImage, renamed: &mut Renamed) {
        let removed: Vec<_> = self.by_id.write().extract_if((id, 0)..=(id, i32::MAX), |_, _| true).collect();
        for (_, partition) in removed {
            let (files, delay_ms) = partition.delete();
            self.put_away(&partition.tp, partition.dir(), files, delay_ms, renamed);
        }
        let unopened: Vec<_> = self.unopened.lock().extract_if(.., |_, (of, _)| *of == id).collect();
        for (tp, (_, found)) in unopened {
            let delay_ms = self.resolve(config, image, &tp.topic).1.file_delete_delay_ms;
            self.put_away(&tp, found.dir, GivenUp::default(), delay_ms, renamed);
        }
        self.traffic.lock().remove(&id);
        // Their folders are strays once their log dir is back.
        self.away.lock().retain(|_, of| *of != id);
    }

    /// Lets a partition go that others have now, and renames its folder for removal.
    pub(super) fn remove_partition(&self, id: Uuid, index: i32, renamed: &mut Renamed) {
        let Some(partition) = self.by_id.write().remove(&(id, index)) else { return };
        tracing::info!(partition = %partition.tp, "removing the partition from this node after reassignment");
        let (files, delay_ms) = partition.delete();
        self.put_away(&partition.tp, partition.dir(), files, delay_ms, renamed);
        let handle = &self.dirs[partition.dir()];
        if let Err(error) = handle.forget_written_ahead(&partition.tp, id) {
            handle.fail(&error);
        }
    }

    /// Renames the folder of a topic that is deleted, for removal. Where that fails, its log dir does: a folder that
    /// keeps its name is taken for a live partition's. `files` are those that its log had open.
    fn put_away(&self, tp: &TopicPartition, dir: usize, files: GivenUp, delay_ms: i64, renamed: &mut Renamed) {
        match self.rename(tp, dir, "delete", renamed) {
            Ok(path) => self.dirs[dir].deletions.add(Deletion::of_folder(path, files, delay_ms)),
            Err(error) => {
                tracing::error!(partition = %tp, %error, "the folder of a deleted topic cannot be renamed");
            }
        }
        if renamed.folders >= RENAMED_AT_ONCE {
            self.sync_renamed(std::mem::take(renamed));
        }
    }

    fn rename(&self, tp: &TopicPartition, dir: usize, why: &str, renamed: &mut Renamed) -> Result<PathBuf, LogError> {
        let handle = &self.dirs[dir];
        handle.note_gone(tp);
        let unique = Uuid::random(&mut self.rng.lock());
        renamed.folders += 1;
        renamed.dirs.insert(dir);
        handle.failing(handle.dir.rename_aside(tp, unique, why))
    }

    /// Makes the new names durable. Where that fails, the log dir does.
    pub(super) fn sync_renamed(&self, renamed: Renamed) {
        for handle in renamed.dirs.into_iter().map(|dir| &self.dirs[dir]) {
            if let Err(error) = sync_names(handle) {
                tracing::error!(dir = %handle.dir.path().display(), %error, "failed to sync directory renames; a crash may undo them");
            }
        }
    }

    /// Renames a folder that is not the partition's of its name. It is never removed (KIP-858).
    pub(super) fn put_aside(&self, tp: &TopicPartition, dir: usize, why: &str) -> Result<(), LogError> {
        self.rename_stray(tp, dir, why, &mut Renamed::default())?;
        sync_names(&self.dirs[dir])
    }

    fn rename_stray(&self, tp: &TopicPartition, dir: usize, why: &str, renamed: &mut Renamed) -> Result<(), LogError> {
        let path = self.rename(tp, dir, "stray", renamed)?;
        tracing::warn!(partition = %tp, folder = %path.display(), why, "renamed a stray partition directory");
        Ok(())
    }

    /// The end of the start: folders that belong to no topic of the metadata are put aside, never removed (KIP-858).
    pub fn put_strays_aside(&self) {
        self.dirs_gone.store(false, Ordering::Relaxed);
        let mut renamed = Renamed::default();
        let twins = std::mem::take(&mut *self.twins.lock());
        for (tp, found) in std::mem::take(&mut *self.found.lock()).into_iter().chain(twins) {
            if let Err(error) = self.rename_stray(&tp, found.dir, "it does not belong to any topic", &mut renamed) {
                tracing::error!(partition = %tp, %error, "stray partition directory cannot be put aside (renamed)");
            }
        }
        self.sync_renamed(renamed);
    }
}

fn sync_names(handle: &LogDirHandle) -> Result<(), LogError> {
    handle.failing(handle.dir.sync_names())
}
