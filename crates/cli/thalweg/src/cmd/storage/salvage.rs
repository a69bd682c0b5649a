//! `thalweg storage salvage`: accepts the loss of a log's corrupt and missing records, and keeps the rest (RFC 0006).
//!
//! Each segment is replaced atomically, so an interrupted run can be repeated. One segment at a time is held in memory.

mod segment;

use super::format;
use super::write_ahead::{lock_log_dir, warn_if_not_replayed};
use crate::cmd::storage::node_files::{load_config, path_error};
use cli_common::confirm::ConfirmArgs;
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use config::NodeConfig;
use partition_log::{
    Disk, LeaderEpochs, LogError, MetaProperties, OffsetCheckpoint, PartitionDir, RealDisk,
    checkpoint_name, forget_segment_size, listed_segments, parse_file_name, parse_partition_dir,
};
use raft_runtime::{METADATA_DIR, MetadataCopy};
use segment::{SalvagedSegment, SegmentBounds, SegmentEnd};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use types::{Offset, TopicPartition, Uuid};

/// The unit in which a segment is read. A block that the disk cannot read is lost as a whole.
const READ_BLOCK_BYTES: usize = 4_096;

#[derive(clap::Args)]
pub(crate) struct SalvageArgs {
    /// The partition, such as rides-0
    partition: String,
    /// The node's server.properties. The node must be stopped, except for a dry run
    #[arg(long, short)]
    config: PathBuf,
    /// Only list the offsets that would be given up
    #[arg(long)]
    dry_run: bool,
    /// Continue although the partition has other replicas, because none of them has the records
    #[arg(long)]
    ignore_other_replicas: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
}

/// Reports the damage in a partition's log. Unless this is a dry run, replaces the damaged segments after a
/// confirmation, and keeps their old files in a stray directory.
pub(super) fn run(args: &SalvageArgs) -> Result<(), Failure> {
    let config = load_config(&args.config, &[])?;
    let tp = parse_partition(&args.partition)?;
    let log_dir = find_log_dir(&config, &args.partition, &tp)?;
    if !args.ignore_other_replicas {
        check_is_only_replica(&config, &tp)?;
    }

    let lock = if args.dry_run {
        warn_if_not_replayed(&[log_dir]);
        None
    } else {
        Some(lock_log_dir(log_dir)?)
    };

    let mut log = DamagedLog::load(log_dir, &tp)?;
    if let Some(locked) = &lock
        && let Some(high_watermark) = locked.state.high_watermarks.0.get(&tp)
    {
        log.known_end = log.known_end.max(*high_watermark);
    }

    let plan = log.plan()?;
    let mut result = plan_to_json(plan.damaged.len(), &plan.lost, args.dry_run);

    let description = plan.describe(&tp);
    let locked = match &lock {
        Some(locked) if !plan.damaged.is_empty() => locked,
        // This is a dry run, or the log is intact.
        _ => {
            let text = format!("{description}\nnothing has changed");
            return output::print_result(args.output, result, &text);
        }
    };

    eprintln!("{description}");
    args.confirm
        .ask("salvage", "partition", &[tp.to_string()])?;

    let stray_id = Uuid::random(&mut format::os_seeded_rng()?);
    let stray_dir = locked.dir.suffixed_path(&tp, stray_id, "stray");
    log.replace_segments(&plan.damaged, &stray_dir)?;

    result["old_files"] = json!(stray_dir.display().to_string());
    let text = format!(
        "salvaged {tp}, and kept any damaged files in {}",
        stray_dir.display()
    );
    output::print_result(args.output, result, &text)
}

fn plan_to_json(
    damaged_segments: usize,
    lost: &[Range<Offset>],
    dry_run: bool,
) -> serde_json::Value {
    // Report the first and the last lost offset, whereas the end of a range is exclusive.
    let lost: Vec<[i64; 2]> = lost
        .iter()
        .map(|range| [range.start.0, range.end.0 - 1])
        .collect();
    json!({"dry_run": dry_run, "damaged_segments": damaged_segments, "lost_offsets": lost})
}

/// Parses the name of the partition to salvage. Refuses the metadata log.
fn parse_partition(name: &str) -> Result<TopicPartition, Failure> {
    let Some(PartitionDir::Live(tp)) = parse_partition_dir(name) else {
        return Err(Failure::msg(format!(
            "{name} is not a partition: use TOPIC-NUMBER, such as rides-0"
        )));
    };

    if name == METADATA_DIR {
        return Err(Failure::msg(
            "the metadata log cannot have gaps; see `thalweg storage recover-metadata --help`",
        ));
    }
    Ok(tp)
}

/// Returns the log directory that has the directory `dir_name` of `tp`.
fn find_log_dir<'c>(
    config: &'c NodeConfig,
    dir_name: &str,
    tp: &TopicPartition,
) -> Result<&'c PathBuf, Failure> {
    config
        .log_dirs
        .iter()
        .find(|dir| dir.join(dir_name).is_dir())
        .ok_or_else(|| Failure::msg(format!("none of the node's log.dirs has {tp}")))
}

/// Refuses a replicated partition. A salvaged log looks intact, so no other replica would ever repair it.
fn check_is_only_replica(config: &NodeConfig, tp: &TopicPartition) -> Result<(), Failure> {
    let disk = RealDisk::default();
    let root = &config.metadata_log_dir;
    let Some(meta) = MetaProperties::load(&disk, root).map_err(Failure::msg)? else {
        return Err(Failure::msg(format!("{} is not formatted", root.display())));
    };

    let copy = MetadataCopy::read(&disk, config, &meta).map_err(Failure::msg)?;
    let topic = copy.image.topics().by_name(&tp.topic);
    let reason = match topic.and_then(|topic| topic.partition(tp.partition.0)) {
        Some(partition) if partition.replicas.len() == 1 => return Ok(()),
        Some(_) => "has other replicas",
        None => "is not in this node's metadata, so it may have other replicas",
    };

    Err(Failure::msg(format!(
        "{tp} {reason}. Start them, and this one is repaired without a loss. If none of them has the records, add \
         --ignore-other-replicas"
    )))
}

/// The files of one partition, and what its checkpoints say about them.
struct DamagedLog {
    dir: PathBuf,
    /// The base offsets of the segments that exist or should exist.
    bases: Vec<Offset>,
    /// The segment list, with the sizes that it knows.
    listed: BTreeMap<Offset, Option<u64>>,
    log_start: Offset,
    /// The offset below which the records and their leader epochs were synced.
    synced_end: Offset,
    /// The offset up to which the log is known to have had records.
    known_end: Offset,
    /// The offset below which compaction may have left gaps.
    compacted_end: Offset,
    epochs: LeaderEpochs,
}

/// What a salvage changes.
#[derive(Default)]
struct SalvagePlan {
    /// The indexes in [`DamagedLog::bases`] of the segments to replace.
    damaged: Vec<usize>,
    lost: Vec<Range<Offset>>,
}

impl SalvagePlan {
    fn describe(&self, tp: &TopicPartition) -> String {
        if self.damaged.is_empty() {
            return format!("{tp} has no damaged segment");
        }

        let segments = output::format_count(self.damaged.len(), "damaged segment");
        let mut lines = vec![format!("{tp} has {segments}")];
        for range in &self.lost {
            lines.push(format!(
                "offsets {} to {} are lost",
                range.start,
                range.end.plus(-1)
            ));
        }

        if !self.lost.is_empty() {
            lines.push(
                "if those offsets held transaction markers or tombstones, aborted records or deleted keys can return"
                    .to_owned(),
            );
        }
        lines.join("\n")
    }
}

impl DamagedLog {
    /// Reads a partition's segment list, its leader epochs and its offsets in the checkpoint files. An offset that a
    /// checkpoint lacks counts as 0.
    fn load(log_dir: &Path, tp: &TopicPartition) -> Result<DamagedLog, Failure> {
        let disk = RealDisk::default();
        let dir = log_dir.join(tp.to_string());
        let load_checkpoint =
            |name: &str| OffsetCheckpoint::load(&disk, &log_dir.join(name)).map_err(Failure::msg);
        let offset_in =
            |checkpoint: &OffsetCheckpoint| checkpoint.0.get(tp).copied().unwrap_or(Offset::ZERO);

        let listed = listed_segments(&disk, &dir).map_err(Failure::msg)?;
        let mut bases = segment_bases(&disk, &dir, tp)?;
        bases.extend(listed.keys());

        let log_start = offset_in(&load_checkpoint(checkpoint_name::LOG_START)?);
        // With every segment lost, the log still needs one to hold the empty batches for the lost offsets.
        if bases.is_empty() {
            bases.insert(log_start);
        }

        let epochs = match LeaderEpochs::load(&disk, &dir) {
            // The node rebuilds the file from the batches.
            Err(LogError::Malformed { .. }) => LeaderEpochs::default(),
            loaded => loaded.map_err(Failure::msg)?,
        };

        // This file has both the recovery points and the synced offsets. The log was on disk up to the higher one.
        let mut recovery_points = load_checkpoint(checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE)?;
        let synced_offsets = recovery_points.take_synced_offsets();
        let synced_end = offset_in(&synced_offsets).max(offset_in(&recovery_points));

        let high_watermark = offset_in(&load_checkpoint(checkpoint_name::HIGH_WATERMARK)?);
        let compacted_end = offset_in(&load_checkpoint(checkpoint_name::CLEANER_CHECKPOINT_FILE)?);

        Ok(DamagedLog {
            bases: bases.into_iter().collect(),
            listed,
            log_start,
            synced_end,
            known_end: synced_end.max(high_watermark),
            compacted_end,
            epochs,
            dir,
        })
    }

    fn plan(&self) -> Result<SalvagePlan, Failure> {
        let mut plan = SalvagePlan::default();
        for index in 0..self.bases.len() {
            let Some(salvaged) = self.salvage_segment(index)? else {
                continue;
            };
            plan.damaged.push(index);

            for lost in &salvaged.lost {
                if lost.end > self.log_start {
                    plan.lost.push(lost.start.max(self.log_start)..lost.end);
                }
            }
        }
        Ok(plan)
    }

    /// Returns the replacement of a segment, or `None` if it is intact.
    fn salvage_segment(&self, index: usize) -> Result<Option<SalvagedSegment>, Failure> {
        let path = self.segment_path(index);
        let bytes = read_readable_blocks(&path).map_err(path_error(&path))?;

        let end = match self.bases.get(index + 1) {
            Some(next) if self.may_end_before(index, bytes.as_deref(), *next) => {
                SegmentEnd::AtMost(*next)
            }
            Some(next) => SegmentEnd::Exactly(*next),
            None => SegmentEnd::AtLeast(self.known_end),
        };
        let bounds = SegmentBounds {
            base: self.bases[index],
            end,
            epochs: &self.epochs,
            synced_end: self.synced_end,
        };

        segment::salvage(&bytes.unwrap_or_default(), &bounds)
            .map_err(|error| Failure::msg(format!("{}: {error}", path.display())))
    }

    /// Returns whether a gap between a segment's file, which holds `bytes`, and offset `next` can be healthy.
    fn may_end_before(&self, index: usize, bytes: Option<&[u8]>, next: Offset) -> bool {
        let Some(bytes) = bytes else {
            return false;
        };

        match self.listed.get(&self.bases[index]) {
            Some(Some(listed_size)) => bytes.len() as u64 >= *listed_size,
            Some(None) | None => next <= self.compacted_end,
        }
    }

    fn segment_path(&self, index: usize) -> PathBuf {
        self.dir.join(format!("{:020}.log", self.bases[index].0))
    }

    /// Replaces the segments at the indexes `damaged`, and keeps their old files in `stray_dir`.
    fn replace_segments(&self, damaged: &[usize], stray_dir: &Path) -> Result<(), Failure> {
        let disk = RealDisk::default();
        let log_dir = stray_dir
            .parent()
            .expect("a stray directory is in a log directory");
        disk.create_dir(stray_dir).map_err(path_error(stray_dir))?;
        disk.sync_dir(log_dir).map_err(path_error(log_dir))?;

        for &index in damaged {
            let Some(salvaged) = self.salvage_segment(index)? else {
                continue;
            };

            forget_segment_size(&disk, &self.dir, self.bases[index]).map_err(Failure::msg)?;

            let path = self.segment_path(index);
            replace_segment(&disk, &path, &salvaged.bytes, stray_dir).map_err(path_error(&path))?;
        }
        Ok(())
    }
}

/// Returns the base offsets of the segment files in the partition directory `dir`. Fails if a compaction was
/// interrupted.
fn segment_bases(
    disk: &RealDisk,
    dir: &Path,
    tp: &TopicPartition,
) -> Result<BTreeSet<Offset>, Failure> {
    let mut bases = BTreeSet::new();

    for (name, _) in disk.list_names(dir).map_err(path_error(dir))? {
        if name.ends_with(".swap") {
            return Err(Failure::msg(format!(
                "a compaction of {tp} was interrupted; start and stop the node once, which completes it"
            )));
        }
        if let Some((base, "log")) = parse_file_name(&name) {
            bases.insert(base);
        }
    }

    Ok(bases)
}
fn replace_segment(disk: &RealDisk, path: &Path, bytes: &[u8], stray_dir: &Path) -> io::Result<()> {
    let name = path.file_name().expect("a segment has a name");
    if path.exists() {
        fs::hard_link(path, stray_dir.join(name))?;
        disk.sync_dir(stray_dir)?;
    }

    // The old indexes must be gone before the positions change. The next start rebuilds them.
    for index in ["index", "timeindex"].map(|suffix| path.with_extension(suffix)) {
        if index.exists() {
            fs::remove_file(index)?;
        }
    }
    disk.sync_dir(path.parent().expect("a segment is in a directory"))?;

    disk.replace_atomically(path, bytes)
}

/// Reads a file, with zeros for the blocks that the disk cannot read. Returns `None` if the file does not exist.
fn read_readable_blocks(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let is_media_error =
        |error: &io::Error| error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
    match fs::read(path) {
        Ok(bytes) => return Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if is_media_error(&error) => {}
        Err(error) => return Err(error),
    }

    let file = File::open(path)?;
    let mut bytes = vec![0; usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?];
    for (number, block) in bytes.chunks_mut(READ_BLOCK_BYTES).enumerate() {
        match file.read_exact_at(block, (number * READ_BLOCK_BYTES) as u64) {
            Err(error) if is_media_error(&error) => block.fill(0),
            result => result?,
        }
    }
    Ok(Some(bytes))
}
