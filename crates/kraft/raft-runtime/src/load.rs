//! Loads the metadata log at startup: the bootstrap records, the latest snapshot, then the log.

use super::{METADATA_DIR, METADATA_TOPIC};
use crate::nodes::NodeAddressBook;
use crate::snapshot_file::{LoadedSnapshot, load_snapshot, remove_partial_snapshots};
use config::NodeConfig;
use controller::{Controller, VersionedRecord};
use log_dirs::RecoveryProgress;
use metadata::{MetadataImage, MetadataProvenance};
use network::PeerAddress;
use partition_log::{
    Disk, DiskError, Log, LogConfig, LogError, LogOptions, OffsetCheckpoint, checkpoint_name,
};
use protocol::metadata_record::MetadataRecord;
use raft::{
    ElectionState, EpochEnd, LogEpochs, Quorum, QuorumTimeouts, Settings, SnapshotId,
    SnapshotReader, VoterHistory, VoterSet,
};
use record::Batches;
use record::control::{ControlType, Voter, VoterEndpoint, Voters};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use types::{LeaderEpoch, NodeId, Offset, TopicPartition, Uuid};

/// Maximum decompressed size of a metadata log batch, in bytes.
const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;
/// Number of bytes to read from the log at a time.
const READ_BYTES: usize = 1 << 20;

/// The contents of the bootstrap files that `format` wrote for a new cluster.
#[derive(Clone, Debug, Default)]
pub struct BootstrapMetadata {
    /// The first records of the log.
    pub records: Vec<VersionedRecord>,
    /// The initial voters, if the cluster was formatted with a dynamic quorum.
    pub voters: Option<Voters>,
}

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

fn read_file(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, LogError> {
    Ok(disk.read(path).map_err(DiskError::context("read", path))?)
}

fn read_snapshot(disk: &dyn Disk, path: &Path) -> Result<Option<SnapshotReader>, LogError> {
    let Some(bytes) = read_file(disk, path)? else {
        return Ok(None);
    };
    SnapshotReader::read(&bytes)
        .map(Some)
        .map_err(|error| LogError::malformed(path, error))
}

fn decode_snapshot_records(
    path: &Path,
    reader: &SnapshotReader,
) -> Result<Vec<VersionedRecord>, LogError> {
    let decode = |frame: &Vec<u8>| {
        let (record, version) = MetadataRecord::decode_frame(frame)
            .map_err(|error| LogError::malformed(path, error))?;
        Ok((record.into_owned(), version))
    };
    reader.frames.iter().map(decode).collect()
}

/// Reads the bootstrap records. Since Kafka 4.4 they are in a snapshot in the metadata directory (KIP-1170); earlier
/// versions use a file in the log directory.
fn read_bootstrap_records(
    disk: &dyn Disk,
    root: &Path,
    dir: &Path,
) -> Result<BootstrapMetadata, LogError> {
    let mut found = BootstrapMetadata::default();
    for path in [
        dir.join(SnapshotId::BOOTSTRAP.file_name()),
        root.join("bootstrap.checkpoint"),
    ] {
        if let Some(reader) = read_snapshot(disk, &path)? {
            found.voters = found.voters.or(reader.voters.clone());
            let records = decode_snapshot_records(&path, &reader)?;
            if !records.is_empty() {
                found.records = records;
            }
        }
    }
    Ok(found)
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

/// Loads the metadata log from a formatted directory.
pub fn load(
    disk: &Arc<dyn Disk>,
    config: &NodeConfig,
    found: &MetadataDirState,
    controller: Controller,
    progress: &RecoveryProgress,
) -> Result<LoadedMetadata, LogError> {
    let dir = config.metadata_log_dir.join(METADATA_DIR);
    disk.create_dir(&dir)
        .map_err(DiskError::context("create", &dir))?;
    let bootstrap = read_bootstrap_records(disk.as_ref(), &config.metadata_log_dir, &dir)?;
    remove_partial_snapshots(disk.as_ref(), &dir)?;
    let newest = super::snapshot::list_snapshot_ids(disk.as_ref(), &dir)?.pop();
    let LoadedSnapshot { image, voters } = newest
        .map(|id| load_snapshot(disk.as_ref(), &dir, id))
        .transpose()?
        .unwrap_or_default();
    let start = newest.map_or(Offset::ZERO, |id| id.end_offset);
    let mut log = open_log(disk, config, &dir, found, progress)?;
    align_log_with_snapshot(&mut log, newest, disk.as_ref(), &config.metadata_log_dir)?;
    let mut settings = raft_settings(config, found.directory_id, bootstrap.voters, &dir)?;
    if settings.auto_join {
        let joined = dir.join(super::AUTO_JOINED_MARKER_FILE);
        settings.auto_join = disk
            .read(&joined)
            .map_err(DiskError::context("read", &joined))?
            .is_none();
    }
    let first = match voters {
        Some(voters) => VoterHistory::new(Offset(start.0 - 1), voters),
        None => VoterHistory::new(Offset::NONE, settings.voters.clone()),
    };
    let mut replay = LogReplay {
        uncommitted_records: Vec::new(),
        voters: first,
    };
    replay.run(&mut log, start, &dir)?;
    if log.read_topic_id()?.is_none() {
        log.write_topic_id(Uuid::METADATA_TOPIC)?;
    }
    let mut state = election_state(disk.as_ref(), &dir, log.last_epoch())?;
    let last_static_voters = std::mem::replace(
        &mut state.static_voters,
        settings.voters.voters.keys().copied().collect(),
    );
    let listeners = config
        .value("controller.listener.names")
        .unwrap_or_default();
    let node = NodeId(config.node_id);
    let nodes = NodeAddressBook {
        cluster_id: found.cluster_id.clone(),
        node,
        directory_id: found.directory_id,
        listener: config::list_items(listeners)
            .next()
            .unwrap_or_default()
            .to_uppercase(),
        timeout: duration_config(config, "controller.quorum.request.timeout.ms"),
        fetch_bytes_max: int_config(config, "controller.quorum.fetch.max.bytes"),
        snapshot_chunk_bytes_max: int_config(config, "controller.quorum.fetch.snapshot.max.bytes"),
        voters: replay.voters.latest().clone(),
        bootstrap_servers: bootstrap_servers(config),
        discovered_leaders: BTreeMap::new(),
    };
    let floor = epoch_before_log_start(disk.as_ref(), &dir, &log, newest)?;
    let mut quorum = Quorum::new(settings, state, log_epochs(&log, floor), replay.voters);
    if let Some(newest) = newest {
        quorum.on_snapshot_created(newest, None);
    }
    Ok(LoadedMetadata {
        node,
        disk: Arc::clone(disk),
        quorum,
        nodes,
        bytes_since_snapshot: log.size_bytes(),
        log,
        controller,
        image,
        uncommitted_records: replay.uncommitted_records,
        bootstrap: bootstrap.records,
        last_static_voters,
        dir,
    })
}

/// Removes the metadata log's entry from the recovery point checkpoint. Must be called before the log is fully
/// truncated.
pub(crate) fn remove_recovery_point(disk: &dyn Disk, root: &Path) -> Result<(), LogError> {
    let path = root.join(checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE);
    let mut points = OffsetCheckpoint::load(disk, &path)?;
    if points
        .0
        .remove(&TopicPartition::new(METADATA_TOPIC, 0))
        .is_some()
    {
        points.store(disk, &path)?;
    }
    Ok(())
}

/// Ensures that the metadata log in the log directory `root` continues from the end of the `newest` snapshot.
fn align_log_with_snapshot(
    log: &mut Log,
    newest: Option<SnapshotId>,
    disk: &dyn Disk,
    root: &Path,
) -> Result<(), LogError> {
    let start = newest.map_or(Offset::ZERO, |id| id.end_offset);
    if newest.is_some_and(|id| is_superseded_by_snapshot(log, id)) {
        remove_recovery_point(disk, root)?;
        log.truncate_fully(start)?;
    }
    if log.log_start() > start {
        let message = format!(
            "the log starts at offset {}, but the newest snapshot ends at {start}, so earlier records are missing; \
             restore the .checkpoint files from a backup",
            log.log_start()
        );
        return Err(LogError::malformed(root.join(METADATA_DIR), message));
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

/// Opens the metadata log, using the recovery point and clean shutdown flag in `found`.
fn open_log(
    disk: &Arc<dyn Disk>,
    config: &NodeConfig,
    dir: &Path,
    found: &MetadataDirState,
    progress: &RecoveryProgress,
) -> Result<Log, LogError> {
    let MetadataDirState {
        recovery_point,
        was_clean_shutdown: had_clean_shutdown,
        ..
    } = *found;
    let log_config = LogConfig {
        segment_bytes: u64::try_from(config.get_i64("metadata.log.segment.bytes"))
            .unwrap_or(1 << 30),
        segment_ms: config.get_i64("metadata.log.segment.ms"),
        delete: false,
        ..LogConfig::default()
    };
    let options = LogOptions {
        partition_dir: dir.into(),
        config: log_config.into(),
        recovery_point,
        log_start: Offset::ZERO,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown,
    };
    // A newly formatted directory has no clean shutdown marker, but no segment to recover either.
    let has_segments = || {
        let names = disk
            .list_names(dir)
            .map_err(DiskError::context("list", dir))?;
        Ok::<_, DiskError>(
            names
                .iter()
                .any(|(name, _)| Path::new(name).extension().is_some_and(|end| end == "log")),
        )
    };
    let needs_recovery = !had_clean_shutdown && has_segments()?;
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

struct LogReplay {
    uncommitted_records: Vec<(MetadataProvenance, MetadataRecord<'static>)>,
    voters: VoterHistory,
}

impl LogReplay {
    fn run(&mut self, log: &mut Log, start: Offset, dir: &Path) -> Result<(), LogError> {
        let mut at = start;
        let mut scratch = Vec::new();
        while at < log.log_end() {
            let end = log.log_end();
            let slice = log
                .read(at, end, READ_BYTES, true)
                .map_err(|error| LogError::malformed(dir, error))?;
            let bytes = log.read_slice(&slice)?;
            let before = at;
            // The last batch of a slice may be incomplete; the next iteration reads it in full.
            for batch in Batches::new(&bytes).map_while(Result::ok) {
                batch
                    .verify_crc()
                    .map_err(|error| LogError::malformed(dir, error))?;
                let records = batch
                    .records(&mut scratch, MAX_DECOMPRESSED_BYTES)
                    .map_err(|error| LogError::malformed(dir, error))?;
                for record in records {
                    let record = record.map_err(|error| LogError::malformed(dir, error))?;
                    let value = record.value.unwrap_or_default();
                    if record.offset < start {
                        continue;
                    }
                    if batch.header.is_control() {
                        let kind = record.key.and_then(ControlType::from_key);
                        let applied = self.voters.apply_control_record(record.offset, kind, value);
                        applied.map_err(|error| LogError::malformed(dir, error))?;
                        continue;
                    }
                    let (decoded, _) = MetadataRecord::decode_frame(value)
                        .map_err(|error| LogError::malformed(dir, error))?;
                    let decoded = decoded.into_owned();
                    let provenance = MetadataProvenance {
                        offset: record.offset,
                        epoch: batch.header.leader_epoch,
                        timestamp: record.timestamp,
                    };
                    self.uncommitted_records.push((provenance, decoded));
                }
                at = batch.header.next_offset();
            }
            if at == before {
                return Err(LogError::malformed(
                    dir,
                    format!("no complete batch at offset {at}"),
                ));
            }
        }
        Ok(())
    }
}

fn log_epochs(log: &Log, floor: EpochEnd) -> LogEpochs {
    LogEpochs::new(
        floor,
        log.epochs()
            .entries()
            .iter()
            .map(|entry| (entry.epoch, entry.start)),
        log.log_end(),
    )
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
    let older = super::snapshot::list_snapshot_ids(disk, dir)?
        .into_iter()
        .rev()
        .find(|id| id.end_offset <= start);
    // If no snapshot precedes the log, use the log's first epoch, which began at or before the log start offset. Do not
    // use the epoch of a later snapshot, because the epochs of the log records before that snapshot would be lost.
    let first = log.epochs().entries().first().map(|entry| entry.epoch);
    let epoch = older
        .map(|id| id.epoch)
        .or(first)
        .or(newest.map(|id| id.epoch))
        .unwrap_or(LeaderEpoch::NONE);
    Ok(EpochEnd { epoch, end: start })
}

/// Returns the bootstrap addresses used to discover the quorum's leader.
fn bootstrap_servers(config: &NodeConfig) -> Vec<PeerAddress> {
    let configured = config::list_items(
        config
            .value("controller.quorum.bootstrap.servers")
            .unwrap_or_default(),
    );
    let configured = configured.filter_map(|server| {
        let (host, port) = server.rsplit_once(':')?;
        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        Some(PeerAddress {
            host,
            port: port.parse().ok()?,
        })
    });
    let voters = config.quorum_voters.iter().map(|voter| &voter.endpoint);
    configured
        .chain(voters.map(|endpoint| PeerAddress {
            host: endpoint.host.clone(),
            port: endpoint.port,
        }))
        .collect()
}

/// Builds the Raft settings. The initial voters are those chosen when the log directory was formatted, or else those in
/// `controller.quorum.voters`.
fn raft_settings(
    config: &NodeConfig,
    directory_id: Uuid,
    formatted: Option<Voters>,
    dir: &Path,
) -> Result<Settings, LogError> {
    let local_replica = local_voter(config, directory_id);
    let named = config.quorum_voters.iter().map(|voter| {
        let (host, port) = (voter.endpoint.host.clone(), voter.endpoint.port);
        let endpoints = vec![VoterEndpoint {
            name: String::new(),
            host,
            port,
        }];
        let node = NodeId(voter.node_id);
        (
            node,
            Voter {
                node,
                directory_id: Uuid::ZERO,
                endpoints,
                ..local_replica.clone()
            },
        )
    });
    let voters = match formatted {
        Some(formatted) => VoterSet::from_voters_record(formatted),
        None => VoterSet {
            kraft_version: 0,
            voters: named.collect(),
        },
    };
    let servers = bootstrap_servers(config).len();
    if voters.voters.is_empty() && servers == 0 {
        let message = "no quorum is configured: set controller.quorum.bootstrap.servers or controller.quorum.voters. Format \
             with --standalone only to start a new cluster, which has none of the existing topics";
        return Err(LogError::malformed(dir, message));
    }
    let auto_join = config.value("controller.quorum.auto.join.enable") == Some("true");
    Ok(Settings {
        seed: u64::from(local_replica.node.0.unsigned_abs()),
        local_replica,
        voters,
        bootstrap: (0..servers)
            .map(NodeAddressBook::bootstrap_server_id)
            .collect(),
        auto_join: config.roles.controller && auto_join,
        timeouts: raft_timeouts(config),
    })
}

/// Returns the voter entry that describes this node. The entry has no endpoints if the configuration gives no address
/// that other nodes can reach.
fn local_voter(config: &NodeConfig, directory_id: Uuid) -> Voter {
    let listeners = config
        .listeners
        .iter()
        .filter(|listener| listener.is_controller);
    let mut endpoints: Vec<VoterEndpoint> = listeners
        .map(|listener| VoterEndpoint {
            name: listener.name.clone(),
            host: listener.advertised_endpoint.host.clone(),
            port: listener.advertised_endpoint.port,
        })
        .collect();
    let is_reached = |endpoint: &VoterEndpoint| {
        endpoint.port != 0 && !["", "0.0.0.0", "::"].contains(&endpoint.host.as_str())
    };
    if !endpoints.iter().all(is_reached) {
        endpoints.clear();
    }
    let levels = metadata::supported_feature(metadata::KRAFT_VERSION)
        .expect("kraft.version should be a supported feature");
    let (min_kraft_version, max_kraft_version) = (levels.min, levels.max);
    Voter {
        node: NodeId(config.node_id),
        directory_id,
        endpoints,
        min_kraft_version,
        max_kraft_version,
    }
}

/// Returns the Raft timeouts from the node configuration. Timeouts that have no Kafka config keep their defaults.
fn raft_timeouts(config: &NodeConfig) -> QuorumTimeouts {
    let (defaults, fetch_timeout) = (
        QuorumTimeouts::default(),
        duration_config(config, "controller.quorum.fetch.timeout.ms"),
    );
    QuorumTimeouts {
        election_timeout: duration_config(config, "controller.quorum.election.timeout.ms"),
        fetch_timeout,
        // An idle leader must respond well within the fetch timeout, or its followers start an election.
        fetch_wait: defaults.fetch_wait.min(fetch_timeout / 4),
        fetch_request_timeout: duration_config(config, "controller.quorum.request.timeout.ms"),
        retry_backoff: duration_config(config, "controller.quorum.retry.backoff.ms")
            .max(Duration::from_millis(1)),
        election_backoff_max: duration_config(config, "controller.quorum.election.backoff.max.ms")
            .max(Duration::from_millis(1)),
        ..defaults
    }
}

fn int_config(config: &NodeConfig, name: &str) -> i32 {
    i32::try_from(config.get_i64(name)).unwrap_or(i32::MAX)
}

fn duration_config(config: &NodeConfig, name: &str) -> Duration {
    Duration::from_millis(u64::try_from(config.get_i64(name)).unwrap_or(0))
}

fn election_state(
    disk: &dyn Disk,
    dir: &Path,
    last_epoch: LeaderEpoch,
) -> Result<ElectionState, LogError> {
    let path = dir.join("quorum-state");
    let mut state = match read_file(disk, &path)? {
        Some(bytes) => {
            let text = String::from_utf8_lossy(&bytes).into_owned();
            ElectionState::from_json(&text).map_err(|error| LogError::malformed(path, error))?
        }
        None => ElectionState::unattached(Vec::new()),
    };
    state.epoch = state.epoch.max(last_epoch);
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::{
        METADATA_TOPIC, align_log_with_snapshot, epoch_before_log_start, log_epochs, raft_timeouts,
        remove_recovery_point,
    };
    use config::{NodeConfig, Properties};
    use partition_log::{
        Disk, FaultyMemDisk, Log, LogConfig, LogOptions, OffsetCheckpoint, checkpoint_name,
    };
    use raft::{EpochEnd, SnapshotId};
    use record::{BatchBuilder, BatchOptions, NewRecord};
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;
    use types::{LeaderEpoch, Offset, Timestamp, TopicPartition};

    const DIR: &str = "/d/__cluster_metadata-0";

    /// Creates a metadata log that starts at `start`, with one record for each of `epochs`.
    fn log_with_epochs(disk: &FaultyMemDisk, start: i64, epochs: &[i32]) -> Log {
        disk.create_dir(Path::new("/d")).unwrap();
        let [recovery_point, log_start, first_dirty_offset] =
            [Offset::ZERO, Offset(start), Offset::ZERO];
        let (partition_dir, config) = (Path::new(DIR).into(), Arc::new(LogConfig::default()));
        let options = LogOptions {
            partition_dir,
            config,
            recovery_point,
            log_start,
            first_dirty_offset,
            had_clean_shutdown: false,
        };
        let mut log = Log::create(Arc::new(disk.clone()), options).unwrap();
        for (at, epoch) in (start..).zip(epochs) {
            let (base_offset, leader_epoch) = (Offset(at), LeaderEpoch(*epoch));
            let mut batch = BatchBuilder::new(BatchOptions {
                base_offset,
                leader_epoch,
                ..BatchOptions::default()
            });
            batch.append(&NewRecord::default());
            log.append_as_follower(Timestamp(0), &batch.build())
                .unwrap();
        }
        log
    }

    /// Regression test for a bug found by the simulator. A follower lost power after it had written a snapshot fetched
    /// from its leader. After the restart, it treated the uncommitted records of its old log as a continuation of the
    /// snapshot, and halted when the leader told it to truncate them.
    #[test]
    fn log_missing_last_snapshot_record_is_fully_truncated() {
        let snapshot = SnapshotId {
            end_offset: Offset(3),
            epoch: LeaderEpoch(4),
        };
        let cases: [(&[i32], _); 6] = [
            (&[2, 2], (3, 3)),
            (&[2, 2, 2], (3, 3)),
            (&[2, 2, 2, 3, 3], (3, 3)),
            (&[2, 4, 4], (0, 3)),
            (&[2, 4, 4, 4], (0, 4)),
            (&[2, 4, 4, 6, 6], (0, 5)),
        ];
        for (epochs, expected) in cases {
            let disk = FaultyMemDisk::new(1);
            let mut log = log_with_epochs(&disk, 0, epochs);
            align_log_with_snapshot(&mut log, Some(snapshot), &disk, Path::new("/d")).unwrap();
            assert_eq!((log.log_start().0, log.log_end().0), expected, "{epochs:?}");
        }
    }

    /// Regression test for a bug found by the simulator. A leader assumed that the record before its log start offset
    /// had the epoch of its latest snapshot. As a result, it lost the start offsets of all epochs up to that one, and
    /// told a follower to truncate committed records.
    #[test]
    fn log_start_epoch_is_not_taken_from_a_later_snapshot() {
        let (disk, dir) = (FaultyMemDisk::new(1), Path::new(DIR));
        let log = log_with_epochs(&disk, 76, &[4, 6, 9, 12, 14]);
        let newest = SnapshotId {
            end_offset: Offset(80),
            epoch: LeaderEpoch(12),
        };
        disk.replace_atomically(&dir.join(newest.file_name()), b"")
            .unwrap();
        let floor = epoch_before_log_start(&disk, dir, &log, Some(newest)).unwrap();
        assert_eq!(
            floor,
            EpochEnd {
                epoch: LeaderEpoch(4),
                end: Offset(76)
            }
        );
        let epochs = log_epochs(&log, floor);
        assert_eq!(
            epochs.epoch_end(LeaderEpoch(6)),
            EpochEnd {
                epoch: LeaderEpoch(6),
                end: Offset(78)
            }
        );
        assert_eq!(
            epochs.epoch_end(LeaderEpoch(12)),
            EpochEnd {
                epoch: LeaderEpoch(12),
                end: Offset(80)
            }
        );
    }

    #[test]
    fn removing_metadata_log_recovery_point_keeps_other_checkpoint_entries() {
        let disk = FaultyMemDisk::new(1);
        let path = Path::new("/").join(checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE);
        remove_recovery_point(&disk, Path::new("/")).unwrap();
        let (metadata, other) = (
            TopicPartition::new(METADATA_TOPIC, 0),
            TopicPartition::new("t", 0),
        );
        let points = OffsetCheckpoint([(metadata, Offset(7)), (other.clone(), Offset(3))].into());
        points.store(&disk, &path).unwrap();
        remove_recovery_point(&disk, Path::new("/")).unwrap();
        let left = OffsetCheckpoint::load(&disk, &path).unwrap();
        assert_eq!(left, OffsetCheckpoint([(other, Offset(3))].into()));
    }

    #[test]
    fn quorum_timeouts_come_from_configs() {
        let lines = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\n\
                     controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=localhost:9093\nlog.dirs=/d\n";
        let read = |more: &str| {
            raft_timeouts(
                &NodeConfig::from_properties(&Properties::parse(&format!("{lines}{more}")))
                    .unwrap()
                    .config,
            )
        };
        let (fetch_request_timeout, retry_backoff) =
            (Duration::from_secs(2), Duration::from_millis(20));
        assert_eq!(
            read(""),
            raft::QuorumTimeouts {
                fetch_request_timeout,
                retry_backoff,
                ..Default::default()
            }
        );
        let set = read(
            "controller.quorum.election.timeout.ms=1500\ncontroller.quorum.fetch.timeout.ms=7000",
        );
        assert_eq!(set.election_timeout, Duration::from_millis(1_500));
        let backoff = |ms: u64| {
            read(&format!("controller.quorum.election.backoff.max.ms={ms}")).election_backoff_max
        };
        assert_eq!(
            (backoff(30), backoff(0)),
            (Duration::from_millis(30), Duration::from_millis(1))
        );
        assert_eq!(set.fetch_timeout, Duration::from_millis(7_000));
        assert_eq!(set.fetch_wait, Duration::from_millis(500));
        assert_eq!(
            read("controller.quorum.fetch.timeout.ms=400").fetch_wait,
            Duration::from_millis(100)
        );
    }
}
