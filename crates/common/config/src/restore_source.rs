//! The topic config that marks a new topic as being restored from a deleted topic or from a backup.

use std::fmt;
use std::str::FromStr;
use types::{ConfigError, LeaderEpoch, Uuid};

/// Where the records of a restored topic come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreOrigin {
    /// The remote segments of the deleted topic with this ID.
    DeletedTopic(Uuid),
    /// The cluster backup with this ID, from which the whole cluster is being restored.
    Backup(Uuid),
    /// The cluster backup with this ID, from which only selected topics are being restored.
    PartOfBackup(Uuid),
}

impl RestoreOrigin {
    /// Returns the upper bound for a restored topic's initial leader epoch, which leaves room for later leader changes.
    /// The bound for a backup is above the epochs of the undeleted and mirrored topics that it may contain.
    fn max_leader_epoch(self) -> i32 {
        match self {
            RestoreOrigin::DeletedTopic(_) => i32::MAX / 2,
            RestoreOrigin::Backup(_) | RestoreOrigin::PartOfBackup(_) => 2_100_000_000,
        }
    }
}

/// The value of `thalweg.remote.log.restore.source`, which marks a new topic as being restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreSource {
    /// Where the records come from.
    pub origin: RestoreOrigin,
    /// The initial leader epoch of the new topic. It is higher than every leader epoch in the restored records, because
    /// leader epochs within a log must increase.
    pub leader_epoch: LeaderEpoch,
}

impl RestoreSource {
    /// The name of the topic config that holds the restore source.
    pub const CONFIG_NAME: &str = "thalweg.remote.log.restore.source";

    /// Returns the ID of the deleted topic that a value of the config names, if it names one.
    #[must_use]
    pub fn deleted_topic_id(value: &str) -> Option<Uuid> {
        match value.parse::<RestoreSource>().ok()?.origin {
            RestoreOrigin::DeletedTopic(id) => Some(id),
            RestoreOrigin::Backup(_) | RestoreOrigin::PartOfBackup(_) => None,
        }
    }

    /// Returns the ID of the backup that a value of the config names, if it names one.
    #[must_use]
    pub fn backup_id(value: &str) -> Option<Uuid> {
        match value.parse::<RestoreSource>().ok()?.origin {
            RestoreOrigin::DeletedTopic(_) => None,
            RestoreOrigin::Backup(id) | RestoreOrigin::PartOfBackup(id) => Some(id),
        }
    }
}

impl fmt::Display for RestoreSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.origin {
            RestoreOrigin::DeletedTopic(id) => write!(f, "{id}@{}", self.leader_epoch),
            RestoreOrigin::Backup(id) => write!(f, "backup:{id}@{}", self.leader_epoch),
            RestoreOrigin::PartOfBackup(id) => {
                write!(f, "part-of-backup:{id}@{}", self.leader_epoch)
            }
        }
    }
}

impl FromStr for RestoreSource {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<RestoreSource, ConfigError> {
        parse_restore_source(text.trim()).ok_or_else(|| {
            let reason = format!(
                "Invalid value {text} for configuration {}: expected a topic ID and a leader epoch, as set by \
                 `thalweg topic undelete`",
                RestoreSource::CONFIG_NAME
            );
            reason.into()
        })
    }
}

/// Parses `[KIND:]ID@EPOCH`.
fn parse_restore_source(text: &str) -> Option<RestoreSource> {
    let (origin, epoch) = text.split_once('@')?;
    let origin = match origin.split_once(':') {
        Some(("backup", id)) => RestoreOrigin::Backup(id.parse().ok()?),
        Some(("part-of-backup", id)) => RestoreOrigin::PartOfBackup(id.parse().ok()?),
        _ => RestoreOrigin::DeletedTopic(origin.parse().ok()?),
    };

    let epoch: i32 = epoch.parse().ok()?;
    if !(1..=origin.max_leader_epoch()).contains(&epoch) {
        return None;
    }

    Some(RestoreSource {
        origin,
        leader_epoch: LeaderEpoch(epoch),
    })
}
