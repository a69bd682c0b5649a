//! The progress of a mirror that must survive the loss of both its coordinator and its source.

use crate::earlier_offsets::EarlierOffsets;
use crate::offset_origins::{GroupPartition, OffsetOrigins};
use crate::offsets::{GroupOffset, Groups};
use crate::origins::CopiedState;
use crate::partition_keys;
use crate::transaction_links::TransactionLinks;
use protocol::mirror::is_exempt_from_rollback;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{ConfigError, TopicPartition};

/// The version of a [`StoredMirror`]. Records without one are from before version 1, and have a subset of its fields.
///
/// A field with a default needs no new version, unless a build that drops the field would do harm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct FormatVersion;

impl FormatVersion {
    const CURRENT: u32 = 1;
}

impl From<FormatVersion> for u32 {
    fn from(_: FormatVersion) -> u32 {
        FormatVersion::CURRENT
    }
}

impl TryFrom<u32> for FormatVersion {
    type Error = ConfigError;

    fn try_from(version: u32) -> Result<Self, ConfigError> {
        let current = Self::CURRENT;
        if version > current {
            let reason = format!(
                "a record has format version {version}, but this broker reads only up to {current}. Upgrade it"
            );
            return Err(reason.into());
        }
        Ok(FormatVersion)
    }
}

/// The value of a mirror's record in `__thalweg_mirrors`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMirror {
    /// Comes first, so that a newer record is rejected for its version and not for another field.
    #[serde(default)]
    pub version: FormatVersion,
    /// Whether the mirror has had its one chance to take over existing topics for a failback.
    pub has_attached_topics: bool,
    /// The ACLs, group configs and quotas that came from the source. Only this part outlives the mirror.
    #[serde(flatten)]
    pub copied: CopiedState,
    /// The value of `acls.fenced.topics` that has taken effect.
    #[serde(default)]
    pub acl_fence: String,
    /// The problems at the last contact with the source. The report of a failover includes them.
    pub last_problems: Vec<String>,
    /// The offsets to which partitions were truncated, until no local group is past them.
    #[serde(with = "partition_keys::map")]
    pub truncations: BTreeMap<TopicPartition, i64>,
    /// The offsets past a truncation that could not be lowered yet, because their groups had members.
    #[serde(default, with = "partition_keys::map")]
    pub(crate) deferred_rewinds: BTreeMap<GroupPartition, DeferredRewind>,
    /// Warnings from the latest cutover.
    pub cutover_notes: BTreeSet<String>,
    /// The warning that the source has deleted input that a group would read from the recovery point.
    #[serde(default)]
    pub(crate) missing_input_note: Option<String>,
    #[serde(with = "partition_keys::map")]
    pub(crate) partitions: BTreeMap<TopicPartition, StoredPartition>,
    /// The partitions that a cutover has taken out of the mirror while it continued.
    #[serde(default, with = "partition_keys::map")]
    pub(crate) departed: BTreeMap<TopicPartition, StoredPartition>,
    #[serde(default)]
    pub(crate) transaction_links: TransactionLinks,
    /// The groups that had committed in no transaction since the recovery point when `groups` was read.
    #[serde(default)]
    pub(crate) plain_groups: BTreeSet<String>,
    pub(crate) source_contact_time: Option<i64>,
    /// The last contact at which the leaders were fetching, so that the recovery point should have advanced.
    #[serde(default)]
    pub(crate) fetching_contact_time: Option<i64>,
    /// Whether the sample of the last contact may lack records that the source had when `groups` was read.
    #[serde(default)]
    pub(crate) is_last_sample_inconsistent: bool,
    pub(crate) recovery_point: Option<RecoveryPoint>,
    /// The latest offsets of the source's groups.
    pub groups: Groups,
    /// Those of `groups` that have had offsets in a departed topic. Their application runs on this cluster, even if it
    /// still reads mirrored topics.
    #[serde(default)]
    pub(crate) moved_groups: BTreeSet<String>,
    #[serde(flatten)]
    pub(crate) offset_origins: OffsetOrigins,
}

impl StoredMirror {
    /// Returns the record that remains of a deleted mirror.
    #[must_use]
    pub fn of_deleted_mirror(copied: CopiedState) -> StoredMirror {
        StoredMirror {
            copied,
            ..StoredMirror::default()
        }
    }

    /// Returns a copy without the times that advance even while the source is idle.
    #[must_use]
    pub fn without_times(&self) -> StoredMirror {
        let mut copy = StoredMirror {
            source_contact_time: None,
            fetching_contact_time: None,
            ..self.clone()
        };

        for partition in copy.partitions.values_mut() {
            if let Some(time) = &mut partition.caught_up_time {
                *time = 0;
            }
        }
        if let Some(point) = &mut copy.recovery_point {
            point.time = 0;
            point.outdated_ms = 0;
        }

        copy
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredPartition {
    pub(crate) topic_id: u128,
    pub(crate) attach_time: i64,
    pub(crate) source_start: Option<i64>,
    pub(crate) source_end: Option<i64>,
    pub(crate) mirrored_end: i64,
    /// The number of offsets from `source_start` on that are below the local log start offset.
    #[serde(default)]
    pub(crate) missing_oldest: i64,
    /// When the newest record below `mirrored_end` was appended on this cluster, at the latest. `None` if unknown.
    #[serde(default)]
    pub(crate) last_append_time: Option<i64>,
    /// Every record that the source had at this time has been mirrored.
    pub(crate) caught_up_time: Option<i64>,
    pub(crate) has_transactions: bool,
    pub(crate) last_incident: String,
    /// `None` if there is no recovery point, or if it is older than the partition.
    pub(crate) recovery: Option<PartitionRecoveryPoint>,
    /// Stored just before the partition's topic moves to `Stopping`, and used only in that state.
    #[serde(default)]
    pub(crate) cutover: Option<PartitionCutover>,
}

impl StoredPartition {
    /// Returns whether a failover may have to remove transactions from the partition with this name.
    pub(crate) fn can_roll_back(&self, name: &TopicPartition) -> bool {
        self.has_transactions && !is_exempt_from_rollback(&name.topic)
    }
}

/// A group's offset that refers to a removed record, and the offset of the truncation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeferredRewind {
    pub(crate) from: i64,
    pub(crate) to: i64,
}

/// Where a cutover ends a partition. Unlike the recovery point, it does not move while other topics are mirrored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionCutover {
    /// A rollback truncates the log at the first commit marker at or after this offset.
    pub(crate) offset: i64,
    /// The first offsets of the transactions that must be committed after that truncation.
    pub(crate) commits: Vec<i64>,
    /// The offsets that match the rollback, by group ID. Any other group reads the partition again.
    pub(crate) group_offsets: BTreeMap<String, GroupOffset>,
    /// Whether groups get `group_offsets` instead of their latest ones, because output may be missing or rolled back.
    #[serde(rename = "has_transactions")]
    pub(crate) rewinds_groups: bool,
}

/// A state of all partitions in which every transaction is either complete or invisible.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryPoint {
    pub(crate) time: i64,
    /// How long the mirror has copied records that the recovery point holds back, without finding a later one.
    pub(crate) outdated_ms: i64,
    /// These offsets never include a transaction that the recovery point excludes.
    pub(crate) groups: Groups,
    /// Whether `groups` also includes every transaction that the recovery point includes.
    pub(crate) has_exact_groups: bool,
    /// Whether the source was itself a mirror, and so may have had only a part of a transaction.
    #[serde(default)]
    pub(crate) is_from_mirror: bool,
    /// Empty unless a partition without transactions had not reached this point when it was set.
    #[serde(default)]
    pub(crate) earlier_offsets: EarlierOffsets,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionRecoveryPoint {
    /// A rollback truncates the log at the first commit marker at or after this offset.
    pub(crate) offset: i64,
    /// A rollback changes no record below this offset. It is below `offset` if a transaction spans that.
    pub(crate) stable_offset: i64,
    /// The first offsets of the transactions that must be committed after that truncation.
    pub(crate) commits: Vec<i64>,
    pub(crate) source_start: Option<i64>,
}

#[cfg(test)]
mod tests {
    use super::StoredMirror;

    const UNVERSIONED: &str = r#"{"has_attached_topics":true,"acls":[[[2,3,3,3],"t","User:a","*"]],
        "last_problems":[],"truncations":[],"cutover_notes":[],"partitions":[[["t",0],{
        "topic_id":340282366920938463463374607431768211455,"attach_time":1,"source_start":0,"source_end":9,
        "mirrored_end":9,"caught_up_time":1,"has_transactions":false,"last_incident":"","recovery":null}]],
        "source_contact_time":1,"recovery_point":null,"groups":{},"highest_copied_offsets":[[["g",["t",0]],7]]}"#;

    #[test]
    fn record_without_a_version_loads_and_gets_one() {
        let stored: StoredMirror = serde_json::from_str(UNVERSIONED).unwrap();
        assert_eq!(stored.copied.acl_count(), 1);

        let written = serde_json::to_string(&stored).unwrap();
        assert!(written.starts_with(r#"{"version":1,"#), "{written}");
        assert!(written.contains(r#"[["g",["t",0]],7]"#), "{written}");
        assert_eq!(
            serde_json::from_str::<StoredMirror>(&written).unwrap(),
            stored
        );
    }

    #[test]
    fn partitions_are_stored_as_pairs_of_topic_and_index() {
        let fields = [
            r#""failed_back_offsets":[["g",["t",1]]]"#,
            r#""share_starts":[[["g",["t",2]],[5]]]"#,
        ];
        let record = UNVERSIONED.replacen('{', &format!("{{{},", fields.join(",")), 1);

        let stored: StoredMirror = serde_json::from_str(&record).unwrap();
        let written = serde_json::to_string(&stored).unwrap();

        assert!(written.contains(r#""partitions":[[["t",0],{"#), "{written}");
        for field in fields {
            assert!(written.contains(field), "{written}");
        }
    }

    #[test]
    fn record_of_a_later_version_is_rejected() {
        let error =
            serde_json::from_str::<StoredMirror>(r#"{"version":2,"partitions":0}"#).unwrap_err();
        assert!(error.to_string().contains("format version 2"), "{error}");
    }
}
