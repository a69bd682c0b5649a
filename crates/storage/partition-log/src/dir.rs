//! A log directory: its lock, identity, checkpoints, clean shutdown marker and partitions.

mod log_start_offsets;

use crate::checkpoint::{OffsetCheckpoint, checkpoint_name};
use crate::checkpoint_delta::apply_delta;
use crate::disk::{Disk, DiskLock};
use crate::error::{DiskError, LogError};
use crate::partition_dir::PartitionDirPath;
use crate::write_ahead::{WAL_MARKER_DIR, WalReplayStats, remove_marker, replay, skip_replay};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use types::{TopicPartition, Uuid};

const META_PROPERTIES_FILE: &str = "meta.properties";
const CLEAN_SHUTDOWN_FILE: &str = ".kafka_cleanshutdown";
const LOCK_FILE: &str = ".lock";

/// The property of `meta.properties` with the version of all that Thalweg adds to Kafka's files in a log directory. A
/// directory without it has version 1, so this release does not write it.
const FORMAT_VERSION_PROPERTY: &str = "thalweg.format.version";
/// The highest value of [`FORMAT_VERSION_PROPERTY`] that this release can open.
const FORMAT_VERSION: u32 = 1;

/// The reason why the text of a `meta.properties` file is invalid.
#[derive(Debug, thiserror::Error)]
pub enum MetaPropertiesError {
    /// The named property is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// The file has version 0.
    #[error(
        "a Kafka broker in ZooKeeper mode wrote this directory, and its metadata is in ZooKeeper. To keep the data, \
         migrate that cluster to KRaft with Kafka 3.9, or mirror it. Otherwise, use an empty directory"
    )]
    ZooKeeperMode,
    /// The file has this version, which is neither 0 nor 1.
    #[error("unsupported version {0}; only version 1 (KRaft) is supported")]
    UnsupportedVersion(String),
    /// The node ID is missing or is not an integer.
    #[error("node.id is missing or invalid")]
    InvalidNodeId,
    /// The directory ID is not a UUID.
    #[error("directory.id: {0}")]
    InvalidDirectoryId(<Uuid as std::str::FromStr>::Err),
}

/// The identity of a log directory, stored in `meta.properties` (version 1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaProperties {
    /// The cluster ID.
    pub cluster_id: String,
    /// The node ID.
    pub node_id: i32,
    /// The directory ID (KIP-858). Missing in directories formatted before Kafka 3.7.
    pub directory_id: Option<Uuid>,
}

impl MetaProperties {
    /// Returns the text of the `meta.properties` file.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut text = format!(
            "#\nversion=1\ncluster.id={}\nnode.id={}\n",
            self.cluster_id, self.node_id
        );
        if let Some(id) = self.directory_id {
            text.push_str(&format!("directory.id={id}\n"));
        }
        text
    }

    /// Parses the text of a `meta.properties` file.
    ///
    /// # Errors
    ///
    /// Fails if a property is missing or invalid.
    pub fn parse(text: &str) -> Result<MetaProperties, MetaPropertiesError> {
        let version =
            find_property(text, "version").ok_or(MetaPropertiesError::Missing("version"))?;
        if version == "0" {
            return Err(MetaPropertiesError::ZooKeeperMode);
        }
        if version != "1" {
            return Err(MetaPropertiesError::UnsupportedVersion(version.to_owned()));
        }

        let node_id = find_property(text, "node.id")
            .and_then(|id| id.parse().ok())
            .ok_or(MetaPropertiesError::InvalidNodeId)?;

        let directory_id = find_property(text, "directory.id")
            .map(str::parse::<Uuid>)
            .transpose()
            .map_err(MetaPropertiesError::InvalidDirectoryId)?;

        let cluster_id =
            find_property(text, "cluster.id").ok_or(MetaPropertiesError::Missing("cluster.id"))?;

        Ok(MetaProperties {
            cluster_id: cluster_id.to_owned(),
            node_id,
            directory_id,
        })
    }

    /// Reads `meta.properties` from a log directory. Returns `None` if the directory is not formatted.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, if the file is malformed, or if the directory has the format of a later release.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<MetaProperties>, LogError> {
        let path = dir.join(META_PROPERTIES_FILE);
        let contents = disk
            .read(&path)
            .map_err(DiskError::context("read", &path))?;
        let Some(bytes) = contents else {
            return Ok(None);
        };

        let text = String::from_utf8_lossy(&bytes);
        check_format_version(&path, &text)?;

        match MetaProperties::parse(&text) {
            Ok(meta) => Ok(Some(meta)),
            Err(error) => Err(LogError::Malformed {
                path,
                reason: error.to_string(),
            }),
        }
    }

    /// Writes `meta.properties` to a log directory.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn store(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        let path = dir.join(META_PROPERTIES_FILE);
        disk.replace_atomically(&path, self.to_text().as_bytes())
            .map_err(DiskError::context("write", &path))
    }
}

/// Fails unless this release supports the format version in `text`, the contents of the `meta.properties` at `path`.
fn check_format_version(path: &Path, text: &str) -> Result<(), LogError> {
    let Some(value) = find_property(text, FORMAT_VERSION_PROPERTY) else {
        return Ok(());
    };

    match value.parse() {
        Ok(..=FORMAT_VERSION) => Ok(()),
        Ok(version) => Err(LogError::NewerFormat {
            path: path.to_owned(),
            version,
            supported: FORMAT_VERSION,
        }),
        Err(_) => {
            let reason = format!("{FORMAT_VERSION_PROPERTY} is not a number");
            Err(LogError::malformed(path, reason))
        }
    }
}

/// Returns the first value of `key` in the text of a properties file.
fn find_property<'t>(text: &'t str, key: &str) -> Option<&'t str> {
    for line in text.lines() {
        let is_comment = line.trim_start().starts_with('#');
        if !is_comment
            && let Some((name, value)) = line.split_once('=')
            && name.trim() == key
        {
            return Some(value.trim());
        }
    }
    None
}

/// The marker written by a clean shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanShutdownMarker {
    /// The broker epoch at shutdown (KIP-966), or -1 if unknown.
    pub broker_epoch: i64,
}

/// A partition directory, classified by its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionDir {
    /// In use.
    Live(TopicPartition),
    /// Renamed for removal.
    Deleted(TopicPartition),
    /// A future replica that is being moved between log directories (KIP-113).
    Future(TopicPartition),
    /// A stray replica: one that the cluster metadata does not assign to this location (KIP-858).
    Stray(TopicPartition),
}

/// Directories that a file system creates at its root, which is often used as a log directory. They contain no user
/// data.
const SYSTEM_DIRS: [&str; 1] = ["lost+found"];

/// Returns whether a directory can become a new log directory: it does not exist, or it contains nothing except entries
/// created by the file system, such as `lost+found`.
///
/// # Errors
///
/// Fails on a disk error.
pub fn is_empty_dir(disk: &dyn Disk, path: &Path) -> Result<bool, DiskError> {
    match disk.list_names(path) {
        Ok(names) => Ok(names
            .iter()
            .all(|(name, _)| SYSTEM_DIRS.contains(&name.as_str()))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(DiskError::context("list", path)(error)),
    }
}

/// Parses a directory name. Returns `None` if it is not a partition directory.
#[must_use]
pub fn parse_partition_dir(name: &str) -> Option<PartitionDir> {
    if let Some(tp) = parse_suffixed_name(name, "-delete") {
        return Some(PartitionDir::Deleted(tp));
    }
    if let Some(tp) = parse_suffixed_name(name, "-future") {
        return Some(PartitionDir::Future(tp));
    }
    if let Some(tp) = parse_suffixed_name(name, "-stray") {
        return Some(PartitionDir::Stray(tp));
    }
    parse_topic_partition(name).map(PartitionDir::Live)
}

/// Parses `<topic>-<partition>.<32 hex digits><suffix>`.
fn parse_suffixed_name(name: &str, suffix: &str) -> Option<TopicPartition> {
    let (topic_partition, unique_id) = name.strip_suffix(suffix)?.rsplit_once('.')?;

    let is_valid_id =
        unique_id.len() == 32 && unique_id.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_valid_id {
        return None;
    }
    parse_topic_partition(topic_partition)
}

/// Parses `<topic>-<partition>`.
fn parse_topic_partition(name: &str) -> Option<TopicPartition> {
    let (topic, partition) = name.rsplit_once('-')?;
    let partition: i32 = partition.parse().ok()?;

    if topic.is_empty() || partition < 0 {
        return None;
    }
    Some(TopicPartition::new(topic, partition))
}

/// The state of a log directory when it was opened.
#[derive(Clone, Debug)]
pub struct LogDirState {
    /// The clean shutdown marker, which must be removed before the first write.
    pub clean_shutdown: Option<CleanShutdownMarker>,
    /// Recovery points by partition.
    pub recovery_points: OffsetCheckpoint,
    /// The synced offsets that are above their recovery points, by partition. See [`crate::Log::synced_offset`].
    pub synced_offsets: OffsetCheckpoint,
    /// High watermarks by partition.
    pub high_watermarks: OffsetCheckpoint,
    /// Log start offsets by partition.
    pub log_start_offsets: OffsetCheckpoint,
    /// Cleaner checkpoints by partition: the offset up to which each log is compacted.
    pub cleaner_offsets: OffsetCheckpoint,
    /// The errors of the malformed checkpoints that were removed. Without them, logs are recovered and compacted from
    /// their start, and replicas learn the high watermark from each other.
    pub discarded_checkpoints: Vec<LogError>,
    /// Partition directories with their names.
    pub partitions: Vec<(String, PartitionDir)>,
    /// Unrecognized directories, which are left untouched. Excludes those created by the file system.
    pub unknown: Vec<String>,
}

impl LogDirState {
    /// Reads the checkpoints and the clean shutdown marker of the log directory `dir`. Lists no partitions yet.
    fn load_checkpoints(disk: &dyn Disk, dir: &Path) -> Result<LogDirState, LogError> {
        let mut loader = CheckpointLoader {
            disk,
            dir,
            discarded: Vec::new(),
        };

        let delta = loader.load_or_discard(checkpoint_name::HIGH_WATERMARK_DELTA)?;
        let mut recovery_points =
            loader.load_or_discard(checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE)?;
        let synced_offsets = recovery_points.take_synced_offsets();

        // Without the cleaner offsets, logs are only compacted again. If the recovery points are lost too, recovery
        // would take the gaps in a formerly compacted log for incomplete writes, and truncate it.
        let cleaner_offsets = if recovery_points.0.is_empty() {
            loader.load(checkpoint_name::CLEANER_CHECKPOINT_FILE)?
        } else {
            loader.load_or_discard(checkpoint_name::CLEANER_CHECKPOINT_FILE)?
        };

        let clean_shutdown = read_clean_shutdown(disk, dir)?;
        let mut high_watermarks = loader.load_or_discard(checkpoint_name::HIGH_WATERMARK)?;
        if clean_shutdown.is_none() {
            // The delta file has the high watermarks that advanced after the last full checkpoint.
            apply_delta(&mut high_watermarks, &delta);
        }

        let log_start_offsets = log_start_offsets::load(disk, dir)?;

        Ok(LogDirState {
            clean_shutdown,
            recovery_points,
            synced_offsets,
            high_watermarks,
            log_start_offsets,
            cleaner_offsets,
            discarded_checkpoints: loader.discarded,
            partitions: Vec::new(),
            unknown: Vec::new(),
        })
    }

    /// Records a subdirectory as a partition or as unknown.
    fn add_subdir(&mut self, name: String) {
        match parse_partition_dir(&name) {
            Some(partition) => self.partitions.push((name, partition)),
            None if SYSTEM_DIRS.contains(&name.as_str()) || name == WAL_MARKER_DIR => {}
            None => self.unknown.push(name),
        }
    }
}

/// Reads the offset checkpoints of one log directory.
struct CheckpointLoader<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    /// The errors of the malformed checkpoints that were removed.
    discarded: Vec<LogError>,
}

impl CheckpointLoader<'_> {
    fn load(&self, name: &str) -> Result<OffsetCheckpoint, LogError> {
        OffsetCheckpoint::load(self.disk, &self.dir.join(name))
    }

    /// Reads a checkpoint that can be rebuilt. If it is malformed, removes the file and returns an empty checkpoint.
    fn load_or_discard(&mut self, name: &str) -> Result<OffsetCheckpoint, LogError> {
        match self.load(name) {
            Err(error @ LogError::Malformed { .. }) => {
                let file = self.dir.join(name);
                self.disk
                    .remove_file(&file)
                    .map_err(DiskError::context("remove", &file))?;

                self.discarded.push(error);
                Ok(OffsetCheckpoint::default())
            }
            loaded => loaded,
        }
    }
}

/// A log directory in use by this process.
#[derive(Debug)]
pub struct LogDir {
    disk: Arc<dyn Disk>,
    /// The directory's path, shared with the logs in it.
    path: Arc<Path>,
    meta: MetaProperties,
    lock: Mutex<Option<Box<dyn DiskLock>>>,
}

impl LogDir {
    /// Locks a formatted log directory and reads its state. After an unclean shutdown, all its data is synced to disk
    /// before this returns.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the directory is not formatted, is too new or is already in use.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<(LogDir, LogDirState), LogError> {
        let Some(meta) = MetaProperties::load(disk.as_ref(), path)? else {
            return Err(LogError::NotFormatted(path.to_owned()));
        };

        let lock_path = path.join(LOCK_FILE);
        let lock = disk
            .lock(&lock_path)
            .map_err(DiskError::context("lock", &lock_path))?;
        let Some(lock) = lock else {
            return Err(LogError::InUse(path.to_owned()));
        };

        disk.track_write_errors(path)
            .map_err(DiskError::context("open", path))?;

        let mut state = LogDirState::load_checkpoints(disk.as_ref(), path)?;
        let subdirs = list_subdirs(disk.as_ref(), path)?;

        // A killed process leaves its unsynced data in the page cache. Recovery and consumers would see that data, but
        // a power loss could still discard it, so make it durable before it is read. Sync the whole file system,
        // because the dirty files are unknown.
        if state.clean_shutdown.is_none() && !subdirs.is_empty() {
            disk.sync_filesystem(path)
                .map_err(DiskError::context("sync the file system of", path))?;
        }

        for name in subdirs {
            state.add_subdir(name);
        }

        let log_dir = LogDir {
            disk,
            path: Arc::from(path),
            meta,
            lock: Mutex::new(Some(lock)),
        };
        Ok((log_dir, state))
    }

    /// Creates a placeholder for a log directory that could not be opened. It is not locked, has no directory ID and
    /// must not be accessed.
    #[must_use]
    pub fn offline_placeholder(
        disk: Arc<dyn Disk>,
        path: &Path,
        cluster_id: &str,
        node_id: i32,
    ) -> LogDir {
        let meta = MetaProperties {
            cluster_id: cluster_id.to_owned(),
            node_id,
            directory_id: None,
        };
        LogDir {
            disk,
            path: Arc::from(path),
            meta,
            lock: Mutex::default(),
        }
    }

    /// Releases the directory lock, so that another process, or another node in this process, can open the directory.
    /// The directory must not be accessed afterward.
    pub fn release_lock(&self) {
        self.lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
    }

    /// Durably replays the write-ahead file into the segments. Call this before opening any log. `state` is what
    /// [`LogDir::open`] has found.
    ///
    /// A clean shutdown removes the file. If it exists nevertheless, another program has since used the directory and
    /// closed its logs. The file is then not replayed, but kept as [`crate::STALE_WAL_FILE`] and reported as skipped.
    ///
    /// On success, [`WAL_MARKER_DIR`] is removed, even if there was no file.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or if the write-ahead file is corrupt.
    pub fn recover_wal(&self, state: &LogDirState) -> Result<WalReplayStats, LogError> {
        let stats = match state.clean_shutdown {
            None => replay(self.disk.as_ref(), &self.path)?,
            Some(_) => skip_replay(self.disk.as_ref(), &self.path)?,
        };

        remove_marker(self.disk.as_ref(), &self.path)?;
        Ok(stats)
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the subdirectory of a partition.
    #[must_use]
    pub fn partition_dir(&self, tp: &TopicPartition) -> PartitionDirPath {
        PartitionDirPath::new(&self.path, &tp.to_string())
    }

    /// Returns the subdirectory with the given name.
    #[must_use]
    pub fn subdir(&self, name: &str) -> PartitionDirPath {
        PartitionDirPath::new(&self.path, name)
    }

    /// Returns the contents of `meta.properties`.
    #[must_use]
    pub fn meta(&self) -> &MetaProperties {
        &self.meta
    }

    /// Returns the disk that holds the directory.
    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Assigns an ID to a directory that was formatted before KIP-858.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn set_directory_id(&mut self, id: Uuid) -> Result<(), DiskError> {
        self.meta.directory_id = Some(id);
        self.meta.store(self.disk.as_ref(), &self.path)
    }

    /// Removes the clean shutdown marker, so that a later crash triggers recovery.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn mark_in_use(&self) -> Result<(), DiskError> {
        let path = self.path.join(CLEAN_SHUTDOWN_FILE);
        match self.disk.remove_file(&path) {
            Ok(()) => self
                .disk
                .sync_dir(&self.path)
                .map_err(DiskError::context("sync", &self.path)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(DiskError::context("remove", &path)(error)),
        }
    }

    /// Writes the clean shutdown marker. Call this after all logs are closed.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn mark_clean_shutdown(&self, marker: CleanShutdownMarker) -> Result<(), DiskError> {
        let path = self.path.join(CLEAN_SHUTDOWN_FILE);
        let text =
            serde_json::json!({ "version": 0, "brokerEpoch": marker.broker_epoch }).to_string();
        self.disk
            .replace_atomically(&path, text.as_bytes())
            .map_err(DiskError::context("write", &path))
    }

    /// Writes one of the offset checkpoints; see [`checkpoint_name`]. Writing the high watermarks also removes the
    /// delta to the previous ones, and writing the log start offsets also updates their copy.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn store_checkpoint(
        &self,
        name: &str,
        offsets: &OffsetCheckpoint,
    ) -> Result<(), DiskError> {
        offsets.store(self.disk.as_ref(), &self.path.join(name))?;
        if name == checkpoint_name::LOG_START {
            return log_start_offsets::update_copy(self.disk.as_ref(), &self.path, offsets);
        }
        if name != checkpoint_name::HIGH_WATERMARK {
            return Ok(());
        }

        let delta = self.path.join(checkpoint_name::HIGH_WATERMARK_DELTA);
        match self.disk.remove_file(&delta) {
            Ok(()) => self.sync_names(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(DiskError::context("remove", &delta)(error)),
        }
    }

    /// Checks that the log directory still exists at its path. If the disk was unmounted or the directory removed, data
    /// written there would be gone on the next start.
    ///
    /// # Errors
    ///
    /// Fails if `meta.properties` is missing or cannot be accessed.
    pub fn check_exists(&self) -> Result<(), DiskError> {
        let meta = self.path.join(META_PROPERTIES_FILE);
        self.disk
            .file_len(&meta)
            .map(drop)
            .map_err(DiskError::context("find", &meta))
    }

    /// Returns whether the directory of partition `tp` exists.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn has_partition_dir(&self, tp: &TopicPartition) -> Result<bool, DiskError> {
        let path = self.partition_dir(tp).path();
        match self.disk.list_names(&path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(DiskError::context("list", &path)(error)),
        }
    }

    /// Checks that the path of partition `tp` does not lead to the directory of a topic whose name differs only in
    /// case, as it can on macOS and on Windows drives.
    ///
    /// # Errors
    ///
    /// Returns [`LogError::CaseConflict`] if it does, or a disk error.
    pub fn check_case_conflict(&self, tp: &TopicPartition) -> Result<(), LogError> {
        let probe = self.path.join(META_PROPERTIES_FILE.to_ascii_uppercase());
        match self.disk.file_len(&probe) {
            Ok(_) => {}
            // The file system is case-sensitive.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(DiskError::context("open", &probe)(error).into()),
        }

        let name = tp.to_string();
        let conflicting = list_subdirs(self.disk.as_ref(), &self.path)?
            .into_iter()
            .find(|other| *other != name && other.eq_ignore_ascii_case(&name));

        match conflicting {
            Some(existing) => Err(LogError::CaseConflict {
                path: self.partition_dir(tp).path(),
                existing,
            }),
            None => Ok(()),
        }
    }

    /// Renames a partition directory to `<topic>-<partition>.<unique>-<dir_suffix>` and returns the new path.
    /// `dir_suffix` is `delete` for a partition that will be removed, or `stray` for one that belongs to no topic. The
    /// rename becomes durable when [`LogDir::sync_names`] is called.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn rename_with_suffix(
        &self,
        tp: &TopicPartition,
        unique: Uuid,
        dir_suffix: &str,
    ) -> Result<PathBuf, DiskError> {
        let from = self.partition_dir(tp).path();
        let to = self.suffixed_path(tp, unique, dir_suffix);
        self.disk
            .rename(&from, &to)
            .map_err(DiskError::context("rename", &from))?;
        Ok(to)
    }

    /// Returns the path to which [`LogDir::rename_with_suffix`] renames a partition directory.
    #[must_use]
    pub fn suffixed_path(&self, tp: &TopicPartition, unique: Uuid, dir_suffix: &str) -> PathBuf {
        let suffix = format!("-{}.{:032x}-{dir_suffix}", tp.partition, unique.0);

        // Directory names are limited to 255 bytes, so truncate a long topic name as Kafka does.
        let topic = &tp.topic[..tp.topic.len().min(255 - suffix.len())];
        self.path.join(format!("{topic}{suffix}"))
    }

    /// Syncs the log directory, making the names of its subdirectories durable.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn sync_names(&self) -> Result<(), DiskError> {
        self.disk
            .sync_dir(&self.path)
            .map_err(DiskError::context("sync", &self.path))
    }
}

fn list_subdirs(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, DiskError> {
    let names = disk
        .list_names(dir)
        .map_err(DiskError::context("list", dir))?;

    let subdirs = names.into_iter().filter(|(_, is_dir)| *is_dir);
    Ok(subdirs.map(|(name, _)| name).collect())
}

fn read_clean_shutdown(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<CleanShutdownMarker>, LogError> {
    let path = dir.join(CLEAN_SHUTDOWN_FILE);
    let contents = disk
        .read(&path)
        .map_err(DiskError::context("read", &path))?;
    let Some(bytes) = contents else {
        return Ok(None);
    };

    // Kafka versions before 4.0 wrote an empty clean shutdown marker. If the contents are not JSON, the file still
    // indicates a clean shutdown.
    let json: Option<serde_json::Value> = serde_json::from_slice(&bytes).ok();
    let broker_epoch = json
        .and_then(|json| json.get("brokerEpoch")?.as_i64())
        .unwrap_or(-1);
    Ok(Some(CleanShutdownMarker { broker_epoch }))
}

#[cfg(test)]
mod tests;
