//! Damages one replica's files, as a failing disk or a careless operator would.

use crate::cluster::{read_segments, segment_paths};
use crate::rng::Rng;
use conformance::error::{ErrorContext, TestError, fail};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// A kind of damage to the replica of a stopped node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    /// The partition directory is deleted.
    MissingDirectory,
    /// The last segment that has records loses its second half.
    TruncatedTail,
    /// The leader epoch checkpoint is overwritten with zeros.
    ZeroedCheckpoint,
}

impl Damage {
    /// Damages a random replica of one of `topics` in `log_dir`.
    pub fn apply(self, log_dir: &Path, topics: &[&str], rng: &mut Rng) -> Result<(), TestError> {
        let dir = random_replica_dir(log_dir, topics, rng)?;
        let damaged = match self {
            Damage::MissingDirectory => std::fs::remove_dir_all(&dir),
            Damage::ZeroedCheckpoint => {
                std::fs::write(dir.join("leader-epoch-checkpoint"), [0; 20])
            }
            Damage::TruncatedTail => {
                let with_size = |path| {
                    std::fs::metadata(&path)
                        .ok()
                        .map(|metadata| (path, metadata.len()))
                };
                let last = segment_paths(&dir)?
                    .into_iter()
                    .filter_map(with_size)
                    .rfind(|(_, size)| *size > 0);
                last.map_or(Ok(()), |(path, size)| {
                    File::options().write(true).open(path)?.set_len(size / 2)
                })
            }
        };
        damaged.context(dir.display())
    }
}

/// A flipped bit in a replica of a running node.
pub(super) struct BitRot {
    dir: PathBuf,
    /// The replica's original bytes, up to and including the flipped one.
    original: Vec<u8>,
}

impl BitRot {
    /// Flips a bit in the older half of a random replica of `topic`, whose records must never be deleted or compacted.
    pub fn apply(log_dir: &Path, topic: &str, rng: &mut Rng) -> Result<BitRot, TestError> {
        let dir = random_replica_dir(log_dir, &[topic], rng)?;
        let mut original = read_segments(&dir)?;
        let mut position = rng.below(original.len() as u64 / 2 + 1);
        original.truncate(usize::try_from(position + 1).unwrap_or(usize::MAX));
        for path in segment_paths(&dir)? {
            let file = File::options()
                .write(true)
                .open(&path)
                .context(path.display())?;
            let size = file.metadata()?.len();
            if let Some(byte) = original.last().filter(|_| position < size) {
                file.write_all_at(&[byte ^ (1 << rng.below(8))], position)
                    .context(path.display())?;
                return Ok(BitRot { dir, original });
            }
            position -= size;
        }
        fail(format!("{} has no records", dir.display()))
    }

    /// Returns whether the replica has its original bytes again. Its files may be missing during the repair.
    pub fn is_repaired(&self) -> bool {
        read_segments(&self.dir).is_ok_and(|bytes| bytes.starts_with(&self.original))
    }
}

fn random_replica_dir(
    log_dir: &Path,
    topics: &[&str],
    rng: &mut Rng,
) -> Result<PathBuf, TestError> {
    let is_replica = |name: &String| {
        name.rsplit_once('-')
            .is_some_and(|(topic, index)| topics.contains(&topic) && index.parse::<u32>().is_ok())
    };
    let entries = std::fs::read_dir(log_dir)
        .context(log_dir.display())?
        .flatten();
    let mut names: Vec<String> = entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.retain(is_replica);
    names.sort();
    let chosen = rng.choose(&names).map(|name| log_dir.join(name));
    chosen.map_or_else(
        || {
            fail(format!(
                "{} has no replica of {topics:?}",
                log_dir.display()
            ))
        },
        Ok,
    )
}
