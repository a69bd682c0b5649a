//! Decides which cluster may delete the segments under a key prefix, after one cluster has taken it over from another.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::Uuid;

/// The age at which a heartbeat no longer suggests a running cluster. It allows for clocks that differ by minutes.
const HEARTBEAT_EXPIRY_MS: i64 = 600_000;
const MIN_HEARTBEAT_PERIOD_MS: u64 = 1_000;
const MAX_HEARTBEAT_PERIOD_MS: u64 = 20_000;
/// The number of heartbeats that a cluster must miss before it can be taken over.
const MISSED_HEARTBEATS: u64 = 3;

/// Identifies one lifetime of a cluster: the topic ID of its `__remote_log_metadata`. Unlike the cluster ID, it changes
/// when the same nodes are formatted again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InstanceId(#[serde(with = "uuid_text")] pub Uuid);

/// The object that a cluster rewrites periodically to show that it is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// When the heartbeat was written, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The time until the next heartbeat.
    pub period_ms: u64,
}

impl Heartbeat {
    /// Creates the heartbeat of a cluster with this `thalweg.backup.interval.ms`.
    #[must_use]
    pub fn new(time_ms: i64, backup_interval_ms: u64) -> Heartbeat {
        let period_ms = match backup_interval_ms {
            0 => MAX_HEARTBEAT_PERIOD_MS,
            interval => interval.clamp(MIN_HEARTBEAT_PERIOD_MS, MAX_HEARTBEAT_PERIOD_MS),
        };
        Heartbeat { time_ms, period_ms }
    }

    /// Returns how long (ms) this heartbeat must stay unchanged before its cluster counts as stopped.
    #[must_use]
    pub fn observation_ms(self, now_ms: i64) -> u64 {
        if self.is_recent(now_ms) {
            MISSED_HEARTBEATS * self.period_ms.min(MAX_HEARTBEAT_PERIOD_MS)
        } else {
            0
        }
    }

    fn is_recent(self, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.time_ms) < HEARTBEAT_EXPIRY_MS
    }
}

/// The record of a takeover. The new owner and every former owner each have a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The cluster that took over.
    pub owner: InstanceId,
    /// The former owners, each with its last heartbeat before the takeover.
    pub former: BTreeMap<InstanceId, Option<Heartbeat>>,
}

/// The state of a cluster's ownership of its key prefix. Variants are ordered from least to most restricted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OwnershipStatus {
    /// No other cluster uses the segments.
    Exclusive,
    /// A former owner is running again, so no segment may be deleted.
    FormerOwnerRunning,
    /// Another cluster has taken over, so no segment may be deleted and no backup may be taken.
    Superseded,
}

impl OwnershipStatus {
    /// Explains why the cluster must not delete segments. Returns `None` if it may.
    #[must_use]
    pub fn problem(self) -> Option<&'static str> {
        match self {
            OwnershipStatus::Exclusive => None,
            OwnershipStatus::FormerOwnerRunning => Some(
                "the cluster that this one was restored from is running again, so no remote segments are deleted; \
                 stop that cluster",
            ),
            OwnershipStatus::Superseded => Some(
                "a restored cluster has taken over this cluster's key prefix, so this cluster deletes no remote \
                 segments and takes no backups; move its clients to the restored cluster and stop it",
            ),
        }
    }
}

impl Ownership {
    /// Returns the owner's status with respect to one former owner, given that cluster's current objects.
    #[must_use]
    pub fn status(
        &self,
        former: InstanceId,
        former_copy: Option<&Ownership>,
        former_heartbeat: Option<Heartbeat>,
        now_ms: i64,
    ) -> OwnershipStatus {
        let has_other_owner = former_copy.is_some_and(|copy| copy.owner != self.owner);
        if has_other_owner {
            return OwnershipStatus::Superseded;
        }

        let has_heartbeat_changed = self.former.get(&former) != Some(&former_heartbeat);
        let is_heartbeat_recent =
            former_heartbeat.is_some_and(|heartbeat| heartbeat.is_recent(now_ms));
        if has_heartbeat_changed && is_heartbeat_recent {
            OwnershipStatus::FormerOwnerRunning
        } else {
            OwnershipStatus::Exclusive
        }
    }
}

/// Serializes a [`Uuid`] in Kafka's text form.
pub(crate) mod uuid_text {
    use serde::{Deserialize, Deserializer, Serializer, de};
    use types::Uuid;

    pub(crate) fn serialize<S: Serializer>(id: &Uuid, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Uuid, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(de::Error::custom)
    }
}
