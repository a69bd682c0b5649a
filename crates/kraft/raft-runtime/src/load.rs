//! Loads the metadata log at startup: the bootstrap records, the latest snapshot, then the log.

use crate::bootstrap_records::{read_bootstrap_records, read_file};
use crate::local_state::{
    DAMAGED_PREFIX, StoredElectionState, is_catching_up, mark_catching_up, read_election_state,
    remove_recovery_point, set_log_aside, unused_epoch_after,
};
use crate::names::{AUTO_JOINED_MARKER_FILE, METADATA_DIR};
use crate::nodes::NodeAddressBook;
use crate::position_file::load_position;
use crate::replay::{LoadError, LogReplay, load_checked_snapshot};
use crate::salvage::readable_voters;
use crate::settings::{bootstrap_servers, duration_config, int_config, raft_settings};
use crate::snapshot_file::{LoadedSnapshot, list_snapshot_ids, remove_partial_snapshots};
use config::{NodeConfig, keys};
use controller::{Controller, VersionedRecord};
use log_dirs::RecoveryProgress;
use metadata::{MetadataImage, MetadataProvenance};
use partition_log::{Disk, DiskError, Log, LogConfig, LogError, LogOptions};
use protocol::metadata_record::MetadataRecord;
use raft::{ElectionState, EpochEnd, LogEpochs, Quorum, Settings, SnapshotId, VoterSet};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{LeaderEpoch, NegativeControl, NodeId, Offset, Timestamp, Uuid};

/// The state loaded from the metadata log at startup.
pub struct LoadedMetadata {
    /// This node's ID.
    pub node: NodeId,
    /// The disk that holds the metadata directory.
    pub disk: Arc<dyn Disk>,
    /// The directory of the metadata partition.
    pub dir: PathBuf,
    /// The Raft state machine.
    pub quorum: Quorum,
    /// The metadata log.
    pub log: Log,
    /// The controller, which becomes active when this node is the leader.
    pub controller: Controller,
    /// Addresses of the quorum's nodes.
    pub nodes: NodeAddressBook,
    /// The snapshot's image.
    pub image: MetadataImage,
    /// The records that follow the snapshot. They are not known to be committed until the next leader commits a record
    /// of its own epoch.
    pub uncommitted_records: Vec<(MetadataProvenance, MetadataRecord<'static>)>,
    /// Log bytes since the last snapshot.
    pub bytes_since_snapshot: u64,
    /// Bootstrap records, written first if this node becomes the leader of a new cluster.
    pub bootstrap: Vec<VersionedRecord>,
    /// For a static quorum, the voters at the time of the last election that this node saw.
    pub(crate) last_static_voters: Vec<NodeId>,
}

impl LoadedMetadata {
    /// Returns the latest timestamp in the snapshot and the log after it, or `None` if they have none.
    #[must_use]
    pub fn latest_timestamp(&self) -> Option<Timestamp> {
        let records = self.uncommitted_records.iter();

        records
            .map(|(provenance, _)| provenance.timestamp)
            .chain([self.image.provenance().timestamp])
            .filter(|time| time.0 > 0)
            .max()
    }
}

/// The state of the metadata directory at startup.
#[derive(Clone, Debug)]
pub struct MetadataDirState {
    /// The ID of the cluster that the directory belongs to.
    pub cluster_id: String,
    /// The directory ID.
    pub directory_id: Uuid,
    /// The offset up to which the metadata log is known to be on disk.
    pub recovery_point: Offset,
    /// Whether the last shutdown was clean.
    pub was_clean_shutdown: bool,
}

/// The snapshot and the log in the metadata directory.
struct StoredLog {
    bootstrap: Vec<VersionedRecord>,
    settings: Settings,
    newest: Option<SnapshotId>,
    image: MetadataImage,
    log: Log,
    replay: LogReplay,
}

/// Loads the newest snapshot, opens the log, aligns it with the snapshot, and replays the records after it.
fn read_stored_log(
    disk: &Arc<dyn Disk>,
    config: &NodeConfig,
    dir_state: &MetadataDirState,
    progress: &RecoveryProgress,
) -> Result<StoredLog, LoadError> {
    let root = &config.metadata_log_dir;
    let dir = root.join(METADATA_DIR);
    let bootstrap = read_bootstrap_records(disk.as_ref(), root, &dir)?;
    let settings = raft_settings(config, dir_state.directory_id, bootstrap.voters);

    remove_partial_snapshots(disk.as_ref(), &dir)?;
    let newest = list_snapshot_ids(disk.as_ref(), &dir)?.pop();
    let snapshot = match newest {
        Some(id) => load_checked_snapshot(disk.as_ref(), &dir, id)?,
        None => LoadedSnapshot::default(),
    };

    // After a recovery of the metadata, only the snapshot names the voters.
    let knows_voters = snapshot.voters.is_some() || !settings.voters.voters.is_empty();
    if !knows_voters && settings.bootstrap.is_empty() {
        let message = "no quorum is configured: set controller.quorum.bootstrap.servers or controller.quorum.voters. \
             Format with --standalone only to start a new cluster, which has none of the existing topics";
        return Err(LoadError::Other(LogError::malformed(dir, message)));
    }

    let mut log = open_log(disk, config, &dir, dir_state, progress)?;
    align_log_with_snapshot(&mut log, newest, disk.as_ref(), root)?;
    skip_records_without_epochs(&mut log, disk.as_ref(), &dir)?;

    let start = newest.map_or(Offset::ZERO, |id| id.end_offset);
    let mut replay = LogReplay::new(start, snapshot.voters, &settings.voters);
    replay.run(&mut log, &dir)?;

    if log.read_topic_id()?.is_none() {
        log.write_topic_id(Uuid::METADATA_TOPIC)?;
    }

    Ok(StoredLog {
        bootstrap: bootstrap.records,
        settings,
        newest,
        image: snapshot.image,
        log,
        replay,
    })
}

/// Reads the log. If it is damaged and other nodes have a copy, moves it aside and starts an empty one.
fn read_or_replace_log(
    disk: &Arc<dyn Disk>,
    config: &NodeConfig,
    dir_state: &MetadataDirState,
    progress: &RecoveryProgress,
) -> Result<StoredLog, LogError> {
    let mut read = read_stored_log(disk, config, dir_state, progress);
    // An I/O error may be transient, so it counts as damage only if it happens twice.
    if let Err(LoadError::Damaged(LogError::Disk(error))) = &read {
        tracing::warn!(%error, "failed to read the metadata log; reading it once more");
        read = read_stored_log(disk, config, dir_state, progress);
    }
    let damage = match read {
        Ok(stored) => return Ok(stored),
        Err(LoadError::Other(error)) => return Err(error),
        Err(LoadError::Damaged(error)) => error,
    };

    check_log_is_replaceable(disk.as_ref(), config, dir_state, &damage)?;

    let root = &config.metadata_log_dir;
    let dir = root.join(METADATA_DIR);
    // The marker goes first, so that a crash cannot leave this node voting freely with an emptied log.
    mark_catching_up(disk.as_ref(), &dir)?;
    let old_files = set_log_aside(disk.as_ref(), root, DAMAGED_PREFIX, None)?;
    tracing::error!(%damage, old_files = %old_files.display(), "the metadata log is damaged; fetching it again from the other controllers");

    let emptied = MetadataDirState {
        recovery_point: Offset::ZERO,
        ..dir_state.clone()
    };
    read_stored_log(disk, config, &emptied, progress).map_err(|error| match error {
        LoadError::Damaged(error) | LoadError::Other(error) => error,
    })
}

/// Fails, with advice for the operator, unless the other controllers can elect a leader that replaces the damaged log.
fn check_log_is_replaceable(
    disk: &dyn Disk,
    config: &NodeConfig,
    dir_state: &MetadataDirState,
    damage: &LogError,
) -> Result<(), LogError> {
    let dir = config.metadata_log_dir.join(METADATA_DIR);
    if !has_other_controllers(config) {
        let reason = format!(
            "{damage}. No other controller is configured that could repair it. `thalweg storage recover-metadata \
             --dry-run` shows what is left; a broker may have a complete copy"
        );
        return Err(LogError::malformed(dir, reason));
    }

    let voters = readable_voters(disk, config, dir_state.directory_id)?;
    if is_needed_for_elections(&voters, NodeId(config.node_id), dir_state.directory_id) {
        let reason = format!(
            "{damage}. The readable metadata shows a dynamic quorum of at most two voters, which cannot elect a \
             leader without this log. If the other controllers do have a leader, move this directory out of the log \
             directory and start the node again. Otherwise, compare the copies of all nodes with `thalweg storage \
             recover-metadata --dry-run`"
        );
        return Err(LogError::malformed(dir, reason));
    }
    Ok(())
}

/// Returns whether the configuration names a controller besides this node. A damaged log cannot be asked.
fn has_other_controllers(config: &NodeConfig) -> bool {
    if !config.roles.controller {
        return true;
    }

    // One of the addresses is this controller's own.
    let servers = bootstrap_servers(config);
    servers.iter().any(|server| *server != servers[0])
}

/// Returns whether a dynamic quorum has no majority without this node. The voters of such a quorum are stored in the
/// log, so a node with an emptied log does not take part in elections until a leader has sent them again.
fn is_needed_for_elections(voters: &VoterSet, node: NodeId, directory_id: Uuid) -> bool {
    let is_dynamic = voters.kraft_version > 0;
    is_dynamic && voters.voters.len() <= 2 && voters.contains_replica(node, directory_id)
}

/// Restricts the votes of a node whose log may lack records that it has acknowledged. `is_new_voter` tells whether a
/// voter has never used this metadata directory, which may therefore replace a lost one.
fn restrict_votes(
    quorum: &mut Quorum,
    disk: &dyn Disk,
    dir: &Path,
    is_new_voter: bool,
) -> Result<(), DiskError> {
    let is_marked = is_catching_up(disk, dir)?;
    let may_lack_records = is_new_voter || !quorum.has_committed_records();
    // A sole voter has no other node to catch up from.
    let must_start = may_lack_records && !quorum.is_sole_voter();
    if !is_marked && !must_start {
        return Ok(());
    }

    if !is_marked {
        mark_catching_up(disk, dir)?;
    }

    if !is_new_voter {
        tracing::warn!(
            "the metadata log may be incomplete; until it has caught up, this node votes only if all controllers are running"
        );
    }
    quorum.start_catching_up();
    Ok(())
}

/// Loads the metadata log from a formatted directory. A damaged log is replaced if other nodes have a copy.
///
/// # Errors
/// Returns an error if a disk operation fails, no quorum is configured, or the log is damaged and the quorum cannot
/// elect a leader without it.
pub fn load(
    disk: &Arc<dyn Disk>,
    config: &NodeConfig,
    dir_state: &MetadataDirState,
    controller: Controller,
    progress: &RecoveryProgress,
    skip_voter_catch_up: NegativeControl,
) -> Result<LoadedMetadata, LogError> {
    let dir = config.metadata_log_dir.join(METADATA_DIR);
    disk.create_dir(&dir)
        .map_err(DiskError::context("create", &dir))?;
    let mut stored = read_or_replace_log(disk, config, dir_state, progress)?;

    // A voter that has joined once and was removed later must not join again.
    if stored.settings.auto_join {
        let joined = dir.join(AUTO_JOINED_MARKER_FILE);
        stored.settings.auto_join = read_file(disk.as_ref(), &joined)?.is_none();
    }

    let log_start = epoch_before_log_start(disk.as_ref(), &dir, &stored.log, stored.newest)?;
    let epochs = log_epochs(&stored.log, log_start);
    let committed = load_position(disk.as_ref(), config, &dir_state.cluster_id);

    let node = NodeId(config.node_id);
    let voters = stored.replay.voters.latest();
    let is_voter = voters.contains_replica(node, dir_state.directory_id);
    let nodes = address_book(config, dir_state, voters);

    let RestoredElection {
        state,
        is_new_voter,
        last_static_voters,
    } = restore_election(disk.as_ref(), &dir, &stored, &epochs, is_voter)?;
    let mut quorum = Quorum::new(stored.settings, state, epochs, stored.replay.voters);
    if let Some(newest) = stored.newest {
        quorum.on_snapshot_created(newest, None);
    }
    quorum.restore_committed_position(committed);
    if !skip_voter_catch_up.is_active() {
        restrict_votes(&mut quorum, disk.as_ref(), &dir, is_new_voter)?;
    }

    Ok(LoadedMetadata {
        node,
        disk: Arc::clone(disk),
        quorum,
        nodes,
        bytes_since_snapshot: stored.log.size_bytes(),
        log: stored.log,
        controller,
        image: stored.image,
        uncommitted_records: stored.replay.uncommitted_records,
        bootstrap: stored.bootstrap,
        last_static_voters,
        dir,
    })
}

/// What `quorum-state` shows at startup.
struct RestoredElection {
    /// The state to start with. Its static voters are the configured ones.
    state: ElectionState,
    /// Whether this node is a voter that has never used its metadata directory.
    is_new_voter: bool,
    /// The stored voters, for `check_quorum_config`, which looks for voters that the configuration has added.
    last_static_voters: Vec<NodeId>,
}

/// Reads the election state in `dir`, and rebuilds it if it is lost.
fn restore_election(
    disk: &dyn Disk,
    dir: &Path,
    stored: &StoredLog,
    epochs: &LogEpochs,
    is_voter: bool,
) -> Result<RestoredElection, LogError> {
    let stored_state = read_election_state(disk, dir)?;
    let has_empty_log = stored.log.log_end() == Offset::ZERO;
    // This may be a new cluster, but it looks the same as a replaced disk whose votes and records are lost.
    let is_new_voter =
        is_voter && has_empty_log && !matches!(stored_state, StoredElectionState::Intact(_));

    let mut state = election_state(stored_state, epochs.last_epoch_end().epoch, is_voter, dir);
    let configured_voters = stored.settings.voters.voters.keys().copied().collect();
    let last_static_voters = std::mem::replace(&mut state.static_voters, configured_voters);

    Ok(RestoredElection {
        state,
        is_new_voter,
        last_static_voters,
    })
}

fn address_book(
    config: &NodeConfig,
    dir_state: &MetadataDirState,
    voters: &VoterSet,
) -> NodeAddressBook {
    let listeners = config
        .text(keys::CONTROLLER_LISTENER_NAMES)
        .unwrap_or_default();
    let first_listener = config::list_items(listeners).next().unwrap_or_default();

    NodeAddressBook {
        cluster_id: dir_state.cluster_id.clone(),
        node: NodeId(config.node_id),
        directory_id: dir_state.directory_id,
        listener: first_listener.to_uppercase(),
        timeout: duration_config(config, keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS),
        fetch_bytes_max: int_config(config, keys::CONTROLLER_QUORUM_FETCH_MAX_BYTES),
        snapshot_chunk_bytes_max: int_config(
            config,
            keys::CONTROLLER_QUORUM_FETCH_SNAPSHOT_MAX_BYTES,
        ),
        voters: voters.clone(),
        bootstrap_servers: bootstrap_servers(config),
        discovered_leaders: BTreeMap::new(),
    }
}

/// Ensures that the metadata log in the log directory `root` continues from the end of the `newest` snapshot.
fn align_log_with_snapshot(
    log: &mut Log,
    newest: Option<SnapshotId>,
    disk: &dyn Disk,
    root: &Path,
) -> Result<(), LogError> {
    let snapshot_end = newest.map_or(Offset::ZERO, |id| id.end_offset);

    if let Some(snapshot) = newest
        && is_superseded_by_snapshot(log, snapshot)
    {
        remove_recovery_point(disk, root)?;
        log.truncate_fully(snapshot_end)?;
    }

    if log.log_start() > snapshot_end {
        let message = format!(
            "the log starts at offset {}, but the newest snapshot ends at {snapshot_end}, so earlier records are \
             missing; restore the .checkpoint files from a backup",
            log.log_start()
        );
        return Err(LogError::malformed(root.join(METADATA_DIR), message));
    }
    Ok(())
}

/// Advances the log start offset to the oldest snapshot after which all epochs are known. Kafka's retention trims
/// `leader-epoch-checkpoint` to a snapshot, but keeps the segment that contains it. The log must already be aligned
/// with the newest snapshot.
fn skip_records_without_epochs(
    log: &mut Log,
    disk: &dyn Disk,
    dir: &Path,
) -> Result<(), DiskError> {
    let Some(first_epoch) = log.epochs().entries().first().copied() else {
        return Ok(());
    };
    if first_epoch.start <= log.log_start() {
        return Ok(());
    }

    let snapshots = list_snapshot_ids(disk, dir)?;
    if let Some(snapshot) = snapshots
        .iter()
        .find(|id| id.end_offset >= first_epoch.start)
    {
        let log_end = log.log_end();
        log.delete_records(snapshot.end_offset, log_end)
            .expect("an aligned log should reach the end of every snapshot");
    }
    Ok(())
}

/// Returns whether the log lacks the snapshot's last record. This happens if the node crashed after writing a snapshot
/// fetched from the leader but before truncating its log. Such a log may even extend past the snapshot's end offset,
/// with uncommitted records from an older epoch.
fn is_superseded_by_snapshot(log: &Log, snapshot: SnapshotId) -> bool {
    let is_older = log.log_start() < snapshot.end_offset && log.last_epoch() < snapshot.epoch;
    log.log_end() < snapshot.end_offset || is_older
}

/// Opens the metadata log, using the recovery point and clean shutdown flag in `dir_state`.
fn open_log(
    disk: &Arc<dyn Disk>,
    config: &NodeConfig,
    dir: &Path,
    dir_state: &MetadataDirState,
    progress: &RecoveryProgress,
) -> Result<Log, LogError> {
    let log_config = LogConfig {
        segment_bytes: u64::try_from(config.get(keys::METADATA_LOG_SEGMENT_BYTES))
            .unwrap_or(1 << 30),
        segment_ms: config.get(keys::METADATA_LOG_SEGMENT_MS),
        // Segments may be deleted only once a snapshot covers them, never because of their own age or size.
        delete: false,
        ..LogConfig::default()
    };
    let options = LogOptions {
        partition_dir: dir.into(),
        config: log_config.into(),
        recovery_point: dir_state.recovery_point,
        synced_offset: Offset::ZERO,
        log_start: Offset::ZERO,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown: dir_state.was_clean_shutdown,
    };

    // A newly formatted directory has no clean shutdown marker, but no segment to recover either.
    let needs_recovery = !dir_state.was_clean_shutdown && has_segments(disk.as_ref(), dir)?;
    if needs_recovery {
        progress.add_logs(1);
    }
    let (log, recovery) = Log::open_with_progress(Arc::clone(disk), options, progress)?;
    if needs_recovery {
        progress.record_log_done(&recovery);
    }

    if recovery.truncated_bytes > 0 {
        tracing::warn!(
            bytes = recovery.truncated_bytes,
            "truncated an incomplete, unsynced tail of the metadata log"
        );
    }
    Ok(log)
}

fn has_segments(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    let names = disk
        .list_names(dir)
        .map_err(DiskError::context("list", dir))?;
    Ok(names
        .iter()
        .any(|(name, _)| Path::new(name).extension() == Some("log".as_ref())))
}

fn log_epochs(log: &Log, epoch_before_start: EpochEnd) -> LogEpochs {
    let epoch_starts = log
        .epochs()
        .entries()
        .iter()
        .map(|entry| (entry.epoch, entry.start));
    LogEpochs::new(epoch_before_start, epoch_starts, log.log_end())
}

/// Returns the log start offset, paired with the epoch of the record just before it. That record is no longer in the
/// log, so its epoch is taken from the file name of the snapshot that precedes the log.
fn epoch_before_log_start(
    disk: &dyn Disk,
    dir: &Path,
    log: &Log,
    newest: Option<SnapshotId>,
) -> Result<EpochEnd, LogError> {
    let start = log.log_start();
    if start == Offset::ZERO {
        return Ok(EpochEnd::EMPTY);
    }

    let snapshots = list_snapshot_ids(disk, dir)?;
    let preceding_snapshot = snapshots.iter().rfind(|id| id.end_offset <= start);

    let epoch = if let Some(snapshot) = preceding_snapshot {
        snapshot.epoch
    } else if let Some(first_entry) = log.epochs().entries().first() {
        // The log's first epoch began at or before the log start offset. Do not use the epoch of a later snapshot,
        // because the epochs of the log records before that snapshot would be lost.
        first_entry.epoch
    } else {
        newest.map_or(LeaderEpoch::NONE, |snapshot| snapshot.epoch)
    };
    Ok(EpochEnd { epoch, end: start })
}

/// Returns the election state, and rebuilds it if it is lost. `known_epoch` is the epoch of the log's last record.
fn election_state(
    stored: StoredElectionState,
    known_epoch: LeaderEpoch,
    is_voter: bool,
    dir: &Path,
) -> ElectionState {
    let reason = match stored {
        StoredElectionState::Intact(mut state) => {
            state.epoch = state.epoch.max(known_epoch);
            return state;
        }
        StoredElectionState::Missing if known_epoch == LeaderEpoch::NONE => {
            return ElectionState::unattached(Vec::new());
        }
        StoredElectionState::Missing => "the file is missing".to_owned(),
        StoredElectionState::Damaged(error) => error.to_string(),
    };

    // A voter has forgotten its votes, so it skips every epoch in which it can have voted. That costs one election.
    let epoch = if is_voter {
        unused_epoch_after(known_epoch)
    } else {
        known_epoch.max(LeaderEpoch(0))
    };
    tracing::warn!(dir = %dir.display(), %reason, %epoch, "rebuilding quorum-state");

    ElectionState {
        epoch,
        ..ElectionState::unattached(Vec::new())
    }
}

#[cfg(test)]
mod tests;
