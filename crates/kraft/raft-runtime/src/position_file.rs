//! The file `thalweg.metadata-position`: the last metadata record that this node knows to be committed (RFC 0007).
//!
//! Every log directory has a copy, outside the metadata partition, so that the evidence survives with the partitions
//! when the metadata is restored or replaced. The position is a lower bound: an old or missing file is safe.
//!
//! The first line is the format version. The second has the cluster ID, the epoch and the end offset. The third repeats
//! the second, so that a changed byte cannot look like lost metadata.

use config::NodeConfig;
use partition_log::Disk;
use raft::EpochEnd;
use types::{LeaderEpoch, Offset};

pub(crate) const FILE_NAME: &str = "thalweg.metadata-position";

const VERSION: &str = "0";

/// Returns the highest position in the node's log directories, or [`EpochEnd::EMPTY`] if they have none.
pub(crate) fn load_position(disk: &dyn Disk, config: &NodeConfig, cluster_id: &str) -> EpochEnd {
    let mut highest = EpochEnd::EMPTY;

    for log_dir in config.log_dirs.iter().chain([&config.metadata_log_dir]) {
        let path = log_dir.join(FILE_NAME);
        match disk.read(&path) {
            Ok(None) => {}
            Ok(Some(bytes)) => match parse(&String::from_utf8_lossy(&bytes), cluster_id) {
                Some(position) => highest = highest.max(position),
                None => {
                    tracing::warn!(path = %path.display(), "ignoring a metadata position that is malformed or from another cluster");
                }
            },
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "ignoring an unreadable metadata position");
            }
        }
    }

    highest
}

pub(crate) fn format(position: EpochEnd, cluster_id: &str) -> String {
    let line = format!("{cluster_id} {} {}", position.epoch.0, position.end.0);
    format!("{VERSION}\n{line}\n{line}\n")
}

fn parse(text: &str, cluster_id: &str) -> Option<EpochEnd> {
    let mut fields = text.lines().nth(1)?.rsplit(' ');
    let end = Offset(fields.next()?.parse().ok()?);
    let epoch = LeaderEpoch(fields.next()?.parse().ok()?);

    let position = EpochEnd { epoch, end };
    (text == format(position, cluster_id)).then_some(position)
}

#[cfg(test)]
mod tests {
    use super::{EpochEnd, LeaderEpoch, Offset, format, parse};

    #[test]
    fn position_with_a_changed_digit_or_from_another_cluster_is_ignored() {
        let position = EpochEnd {
            epoch: LeaderEpoch(3),
            end: Offset(17),
        };
        let text = format(position, "ours");

        assert_eq!(parse(&text, "ours"), Some(position));
        assert_eq!(parse(&text, "theirs"), None);
        assert_eq!(parse(&text.replacen("17", "97", 1), "ours"), None);
    }
}
