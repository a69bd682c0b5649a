//! Restarts the quorum from one stopped controller's copy of the metadata: `thalweg storage recover-metadata`
//! (RFC 0007).
//!
//! The recovery writes a snapshot whose epoch and offset are far beyond those of every other copy, and whose only voter
//! is this node. All other nodes therefore replace their metadata with it, by the usual rules of KIP-630.

use crate::bootstrap_records::read_bootstrap_records;
use crate::local_state::{
    DAMAGED_PREFIX, QUORUM_STATE_FILE, StoredElectionState, mark_caught_up, read_election_state,
    set_log_aside, unused_epoch_after,
};
use crate::names::METADATA_DIR;
use crate::position_file::load_position;
use crate::replay::{LoadError, LogReplay};
use crate::salvage::{read_newest_intact_snapshot, replay_segments};
use crate::settings::raft_settings;
use crate::snapshot_file::{PartialSnapshotFile, snapshot_chunks};
use config::NodeConfig;
use controller::{MAX_METADATA_RECOVERIES, VersionedRecord};
use metadata::{MetadataChanges, MetadataImage};
use partition_log::{Disk, DiskError, LogError, MetaProperties};
use protocol::messages::abort_transaction_record::AbortTransactionRecord;
use raft::{ElectionState, EpochEnd, QuorumStateVersion, SnapshotId, SnapshotWriter, VoterSet};
use record::control::{Voter, Voters};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

/// A recovery continues the log at the next multiple of this offset. That also raises the broker epochs, which are
/// offsets.
const RECOVERY_OFFSET_STEP: i64 = 1 << 40;
/// The level of metadata.version 3.9-IV0, the first that supports a dynamic quorum.
const DYNAMIC_QUORUM_LEVEL: i16 = 21;

/// Returns the number of recoveries that precede `offset` in the metadata log.
#[must_use]
pub fn recoveries_before(offset: Offset) -> i64 {
    offset.0 / RECOVERY_OFFSET_STEP
}

/// A node's copy of the metadata, from which the quorum can be restarted.
pub struct MetadataCopy {
    /// The epoch and end offset of the last readable record. After a loss, a higher epoch does not mean a better copy.
    pub position: EpochEnd,
    /// The last record that this node has known to be committed. If it is beyond `position`, the copy is outdated.
    pub committed_position: EpochEnd,
    /// The metadata as of `position`.
    pub image: MetadataImage,
    /// The damage that makes a snapshot or the rest of the log unusable.
    pub damage: Vec<LogError>,
    /// The `damaged-N` directory that this copy was read from, if that has later metadata than the current log.
    pub set_aside_in: Option<PathBuf>,
    voters: VoterSet,
    local_voter: Voter,
    /// The highest quorum epoch in any of the node's files.
    epoch: LeaderEpoch,
    root: PathBuf,
}

impl MetadataCopy {
    /// Reads the node's metadata up to the first damage, without changing any file. `meta` is the `meta.properties` of
    /// its metadata log directory. The logs that were set aside as damaged count too, because the node may have
    /// replaced its only copy with an empty log.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read for another reason than damage.
    pub fn read(
        disk: &dyn Disk,
        config: &NodeConfig,
        meta: &MetaProperties,
    ) -> Result<MetadataCopy, LogError> {
        let dir = config.metadata_log_dir.join(METADATA_DIR);
        let mut best = MetadataCopy::read_log(disk, config, meta, &dir)?;

        for damaged_dir in list_damaged_logs(disk, &dir)? {
            match MetadataCopy::read_log(disk, config, meta, &damaged_dir) {
                Ok(copy) if copy.position > best.position => {
                    best = MetadataCopy {
                        set_aside_in: Some(damaged_dir),
                        ..copy
                    };
                }
                Ok(_) => {}
                Err(error) => best.damage.push(error),
            }
        }
        Ok(best)
    }

    /// Reads the snapshots and segments in `log_dir`.
    fn read_log(
        disk: &dyn Disk,
        config: &NodeConfig,
        meta: &MetaProperties,
        log_dir: &Path,
    ) -> Result<MetadataCopy, LogError> {
        let root = config.metadata_log_dir.clone();
        let dir = root.join(METADATA_DIR);
        let bootstrap = read_bootstrap_records(disk, &root, &dir)?;
        let directory_id = meta.directory_id.unwrap_or(Uuid::ZERO);
        let settings = raft_settings(config, directory_id, bootstrap.voters);

        let mut damage = Vec::new();
        let (mut position, snapshot) = read_newest_intact_snapshot(disk, log_dir, &mut damage)?;
        let mut replay = LogReplay::new(position.end, snapshot.voters, &settings.voters);
        match replay_segments(disk, log_dir, &mut replay, &mut position) {
            Ok(()) => {}
            Err(LoadError::Damaged(error)) => damage.push(error),
            Err(LoadError::Other(error)) => return Err(error),
        }

        let image = replayed_image(snapshot.image, &replay, &bootstrap.records);

        let committed_position = load_position(disk, config, &meta.cluster_id);
        // The recovered epoch must exceed every epoch that this node has seen, and each source may be out of date.
        let mut epoch = position.epoch.max(committed_position.epoch);
        if let StoredElectionState::Intact(state) = read_election_state(disk, &dir)? {
            epoch = epoch.max(state.epoch);
        }

        Ok(MetadataCopy {
            position,
            committed_position,
            image,
            damage,
            set_aside_in: None,
            voters: replay.voters.latest().clone(),
            local_voter: settings.local_replica,
            epoch,
            root,
        })
    }

    /// Returns the voters that a recovery removes from the quorum.
    #[must_use]
    pub fn other_voters(&self) -> Vec<NodeId> {
        let mut voters: Vec<NodeId> = self.voters.voters.keys().copied().collect();
        voters.retain(|node| *node != self.local_voter.node);
        voters
    }

    /// Checks that this node can become the only voter.
    ///
    /// # Errors
    /// Returns an error that says what to change in the node's configuration, or that the copy is too old.
    pub fn check_recoverable(&self) -> Result<(), LogError> {
        self.recoveries_since_copy()?;
        self.new_voters().map(drop)
    }

    /// Makes this copy the cluster's metadata and this node its only voter. Returns the directory to which the old
    /// files were moved. The caller must hold the lock of the log directory. An interrupted recovery can be repeated.
    ///
    /// # Errors
    /// Returns an error if [`MetadataCopy::check_recoverable`] or a disk operation fails.
    pub fn recover(self, disk: &Arc<dyn Disk>, now: Timestamp) -> Result<PathBuf, LogError> {
        let voters = self.new_voters()?;
        let dir = self.root.join(METADATA_DIR);
        let recoveries = self.recoveries_since_copy()?;
        let id = SnapshotId {
            end_offset: self.recovered_end_offset(),
            epoch: unused_epoch_after(self.epoch),
        };

        let mut image = self.image;
        for (record, _) in controller::metadata_recovery_records(&image, recoveries) {
            image.apply(&record, &mut MetadataChanges::default());
        }

        // The snapshot supersedes the old log, so the recovery takes effect when the snapshot gets its name.
        let mut file = PartialSnapshotFile::create(disk, &dir, id)?;
        for chunk in snapshot_chunks(&image, SnapshotWriter::new(id, now, now, voters.as_ref())) {
            file.append(&chunk)?;
        }
        file.commit()?;

        let version = match voters {
            Some(_) => QuorumStateVersion::Dynamic,
            None => QuorumStateVersion::Static,
        };
        write_sole_voter_state(
            disk.as_ref(),
            &dir,
            self.local_voter.node,
            id.epoch,
            version,
        )?;
        // This copy now defines what is committed, and there is no other voter to catch up from.
        mark_caught_up(disk.as_ref(), &dir)?;

        set_log_aside(disk.as_ref(), &self.root, "replaced", Some(id))
    }

    /// Returns the end offset of the snapshot that a recovery writes.
    fn recovered_end_offset(&self) -> Offset {
        let last_offset = self.position.end.max(self.committed_position.end);
        Offset((recoveries_before(last_offset) + 1) * RECOVERY_OFFSET_STEP)
    }

    /// Returns the number of recoveries that this copy lacks, including the one to come.
    fn recoveries_since_copy(&self) -> Result<i32, LogError> {
        let count =
            recoveries_before(self.recovered_end_offset()) - recoveries_before(self.position.end);

        match i32::try_from(count) {
            Ok(recoveries) if recoveries <= MAX_METADATA_RECOVERIES => Ok(recoveries),
            Ok(_) | Err(_) => {
                let reason = format!(
                    "this copy predates {} recoveries, so its leader epochs cannot be raised safely; use a newer copy",
                    count - 1
                );
                Err(LogError::malformed(self.root.join(METADATA_DIR), reason))
            }
        }
    }

    /// Returns the voters record of the recovered quorum, or `None` if it stays static. A static quorum of several
    /// voters becomes dynamic, because only then can it shrink and grow again safely.
    fn new_voters(&self) -> Result<Option<Voters>, LogError> {
        let mut voter = self.local_voter.clone();
        let listed_entry = self.voters.voters.get(&voter.node);
        let is_sole_voter = listed_entry.is_some() && self.other_voters().is_empty();
        if is_sole_voter && self.voters.kraft_version == 0 {
            return Ok(None);
        }

        let refuse = |reason: &str| Err(LogError::malformed(self.root.join(METADATA_DIR), reason));
        let supports_dynamic_quorum = self
            .image
            .metadata_version()
            .is_some_and(|version| version.level() >= DYNAMIC_QUORUM_LEVEL);
        if !supports_dynamic_quorum {
            return refuse(
                "a dynamic quorum needs metadata.version 3.9 or later; list only this node in \
                 controller.quorum.voters, on every node, and run the command again",
            );
        }

        if voter.endpoints.is_empty() {
            let Some(listed_entry) = listed_entry else {
                return refuse(
                    "this node has no address; add its controller listener to advertised.listeners",
                );
            };
            voter.endpoints.clone_from(&listed_entry.endpoints);
        }
        Ok(Some(Voters {
            voters: vec![voter],
        }))
    }
}

fn list_damaged_logs(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, DiskError> {
    let names = disk
        .list_names(dir)
        .map_err(DiskError::context("list", dir))?;

    let mut paths = Vec::new();
    for (name, is_dir) in names {
        if is_dir && name.starts_with(DAMAGED_PREFIX) {
            paths.push(dir.join(&name));
        }
    }

    paths.sort_unstable();
    Ok(paths)
}

/// Returns a snapshot's `image` after the records of `replay`.
fn replayed_image(
    mut image: MetadataImage,
    replay: &LogReplay,
    bootstrap: &[VersionedRecord],
) -> MetadataImage {
    let mut changes = MetadataChanges::default();
    for (_, record) in &replay.uncommitted_records {
        image.apply(record, &mut changes);
    }

    // The log may end inside a metadata transaction, which would hold back every record that is applied later.
    image.apply(&AbortTransactionRecord::default().into(), &mut changes);

    // If the cluster's first records never reached this copy, start from those that `format` wrote.
    if image.metadata_version().is_none() {
        for (record, _) in bootstrap {
            image.apply(record, &mut changes);
        }
    }
    image
}

/// Replaces `quorum-state` in `dir` with that of the only voter, `node`, before any election in `epoch`.
fn write_sole_voter_state(
    disk: &dyn Disk,
    dir: &Path,
    node: NodeId,
    epoch: LeaderEpoch,
    version: QuorumStateVersion,
) -> Result<(), DiskError> {
    let state = ElectionState {
        epoch,
        ..ElectionState::unattached(vec![node])
    };
    let path = dir.join(QUORUM_STATE_FILE);
    disk.replace_atomically(&path, state.to_json(version).as_bytes())
        .map_err(DiskError::context("write", &path))
}
