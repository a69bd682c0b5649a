//! Feature levels (KIP-584, KIP-778): the levels that this Thalweg release supports, and the record versions to write
//! at each `metadata.version`.

/// The feature that gates record and request versions.
pub const METADATA_VERSION: &str = "metadata.version";
/// The feature that selects the KRaft protocol version. Level 1 enables dynamic quorums (KIP-853). The level is stored
/// in Raft control records, not in feature level records.
pub const KRAFT_VERSION: &str = "kraft.version";

/// A feature and the range of its levels that this Thalweg release supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The feature name.
    pub name: &'static str,
    /// Lowest level.
    pub min: i16,
    /// Highest level.
    pub max: i16,
}

/// The group feature. Level 1 enables the consumer protocol (KIP-848).
pub const GROUP_VERSION: &str = "group.version";
/// The share group feature (KIP-932). Level 2 adds dead-letter topics (KIP-1191).
pub const SHARE_VERSION: &str = "share.version";
/// The streams group feature (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";
/// The transaction feature. Level 1 uses a flexible record format, and level 2 bumps the producer epoch with each
/// transaction (KIP-890).
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The eligible leader replicas feature: replicas outside the ISR may lead if they have all committed records
/// (KIP-966).
pub const ELIGIBLE_REPLICAS: &str = "eligible.leader.replicas.version";

/// The features that this Thalweg release supports. A feature is listed only if all of its levels are implemented.
pub const SUPPORTED_FEATURES: &[Feature] = &[
    Feature {
        name: ELIGIBLE_REPLICAS,
        min: 0,
        max: 1,
    },
    Feature {
        name: GROUP_VERSION,
        min: 0,
        max: 1,
    },
    Feature {
        name: KRAFT_VERSION,
        min: 0,
        max: 1,
    },
    Feature {
        name: METADATA_VERSION,
        min: 7,
        max: 33,
    },
    Feature {
        name: SHARE_VERSION,
        min: 0,
        max: 2,
    },
    Feature {
        name: STREAMS_VERSION,
        min: 0,
        max: 1,
    },
    Feature {
        name: TRANSACTION_VERSION,
        min: 0,
        max: 2,
    },
];

/// Returns a feature's supported levels, or `None` if only level 0 is supported.
#[must_use]
pub fn supported_feature(name: &str) -> Option<Feature> {
    SUPPORTED_FEATURES
        .iter()
        .copied()
        .find(|feature| feature.name == name)
}

/// All levels of metadata.version, with Kafka's names.
const METADATA_VERSION_NAMES: &[(i16, &str)] = &[
    (7, "3.3-IV3"),
    (8, "3.4-IV0"),
    (9, "3.5-IV0"),
    (10, "3.5-IV1"),
    (11, "3.5-IV2"),
    (12, "3.6-IV0"),
    (13, "3.6-IV1"),
    (14, "3.6-IV2"),
    (15, "3.7-IV0"),
    (16, "3.7-IV1"),
    (17, "3.7-IV2"),
    (18, "3.7-IV3"),
    (19, "3.7-IV4"),
    (20, "3.8-IV0"),
    (21, "3.9-IV0"),
    (22, "4.0-IV0"),
    (23, "4.0-IV1"),
    (24, "4.0-IV2"),
    (25, "4.0-IV3"),
    (26, "4.1-IV0"),
    (27, "4.1-IV1"),
    (28, "4.2-IV0"),
    (29, "4.2-IV1"),
    (30, "4.3-IV0"),
    (31, "4.4-IV0"),
    (32, "4.4-IV1"),
    (33, "4.4-IV2"),
];

/// The `metadata.version` levels that introduced a record type or field that earlier levels cannot encode.
const METADATA_CHANGING_LEVELS: &[i16] = &[7, 8, 11, 13, 14, 15, 17, 23, 30, 32, 33];

/// A level of metadata.version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetadataVersion(i16);

impl MetadataVersion {
    /// The oldest level, 3.3-IV3.
    pub const MINIMUM: MetadataVersion = MetadataVersion(7);
    /// The latest supported level, 4.4-IV2. New clusters use it.
    pub const LATEST: MetadataVersion = MetadataVersion(33);

    /// Returns the version with this numeric level, if it is supported.
    #[must_use]
    pub fn from_level(level: i16) -> Option<MetadataVersion> {
        (Self::MINIMUM.0..=Self::LATEST.0)
            .contains(&level)
            .then_some(MetadataVersion(level))
    }

    /// Parses a level name such as `4.1-IV1`. Also accepts a Kafka release such as `4.1`, which means the last level of
    /// that release.
    #[must_use]
    pub fn from_name(name: &str) -> Option<MetadataVersion> {
        // A patch release such as 4.1.2 has the same level as its minor release, 4.1.
        let minor_release = name.split('.').take(2).collect::<Vec<_>>().join(".");

        for (level, level_name) in METADATA_VERSION_NAMES.iter().rev() {
            let release = level_name.split('-').next().unwrap_or(level_name);
            if *level_name == name || release == name || release == minor_release {
                return Some(MetadataVersion(*level));
            }
        }

        None
    }

    /// Returns the numeric level.
    #[must_use]
    pub const fn level(self) -> i16 {
        self.0
    }

    /// Returns Kafka's name for the level.
    #[must_use]
    pub fn name(self) -> &'static str {
        METADATA_VERSION_NAMES
            .iter()
            .find(|(level, _)| *level == self.0)
            .map_or("?", |(_, name)| name)
    }

    /// Returns whether ACL hosts may be address ranges.
    #[must_use]
    pub const fn supports_acl_host_ranges(self) -> bool {
        self.0 >= 32
    }

    /// Returns whether a downgrade to `older` could lose metadata.
    #[must_use]
    pub fn is_lossy_downgrade(self, older: MetadataVersion) -> bool {
        METADATA_CHANGING_LEVELS
            .iter()
            .any(|level| (older.0 + 1..=self.0).contains(level))
    }

    /// Returns the initial feature levels of a new cluster at this `metadata.version`, as (name, level) pairs.
    /// `metadata.version` itself is not included.
    pub fn initial_features(self) -> impl Iterator<Item = (&'static str, i16)> {
        // Each row has the first `metadata.version` level that enables a feature, its name, and its initial level.
        let defaults = [
            (26, ELIGIBLE_REPLICAS, 1),
            (22, GROUP_VERSION, 1),
            (28, SHARE_VERSION, if self.0 >= 31 { 2 } else { 1 }),
            (29, STREAMS_VERSION, 1),
            (24, TRANSACTION_VERSION, 2),
        ];

        defaults
            .into_iter()
            .filter(move |(since, _, _)| self.0 >= *since)
            .map(|(_, name, level)| (name, level))
    }

    /// Returns whether controllers register (KIP-919).
    #[must_use]
    pub const fn has_controller_registration(self) -> bool {
        self.0 >= 15
    }

    /// Returns whether the log may contain delegation tokens (KIP-900).
    #[must_use]
    pub const fn has_delegation_tokens(self) -> bool {
        self.0 >= 14
    }

    /// Returns whether metadata transactions are supported (KIP-868).
    #[must_use]
    pub const fn has_transactions(self) -> bool {
        self.0 >= 13
    }

    /// Returns whether replicas are assigned to log directories (KIP-858).
    #[must_use]
    pub const fn has_directories(self) -> bool {
        self.0 >= 17
    }

    /// Returns whether partitions track eligible leader replicas (KIP-966).
    #[must_use]
    pub const fn has_elr(self) -> bool {
        self.0 >= 23
    }

    /// Returns whether log directories can be cordoned (KIP-1066).
    #[must_use]
    pub const fn supports_cordoned_dirs(self) -> bool {
        self.0 >= 30
    }

    /// Returns whether controllers can be unregistered (KIP-1312).
    #[must_use]
    pub const fn can_unregister_controllers(self) -> bool {
        self.0 >= 33
    }

    /// Returns the version of `RegisterBrokerRecord` to write.
    #[must_use]
    pub const fn register_broker_version(self) -> i16 {
        match self.0 {
            30.. => 4,
            17.. => 3,
            8.. => 2,
            _ => 1,
        }
    }

    /// Returns the version of `BrokerRegistrationChangeRecord` to write.
    #[must_use]
    pub const fn registration_change_version(self) -> i16 {
        match self.0 {
            30.. => 3,
            17.. => 2,
            _ => 1,
        }
    }

    /// Returns the version of `PartitionRecord` and `PartitionChangeRecord` to write.
    #[must_use]
    pub const fn partition_version(self) -> i16 {
        match self.0 {
            23.. => 2,
            17.. => 1,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{METADATA_VERSION_NAMES, MetadataVersion};

    #[test]
    fn metadata_version_is_parsed_from_level_name_or_release_name() {
        for (level, name) in METADATA_VERSION_NAMES {
            assert_eq!(MetadataVersion::from_level(*level).unwrap().name(), *name);
            assert_eq!(MetadataVersion::from_name(name).unwrap().level(), *level);
        }
        assert_eq!(MetadataVersion::from_name("4.0").unwrap().level(), 25);
        assert_eq!(MetadataVersion::from_name("4.1.2").unwrap().level(), 27);
        let loses = |from, to| MetadataVersion(from).is_lossy_downgrade(MetadataVersion(to));
        assert!(
            loses(33, 32)
                && loses(32, 31)
                && !loses(31, 30)
                && loses(31, 29)
                && !loses(29, 23)
                && !loses(20, 17)
        );
        assert_eq!(MetadataVersion::from_name("9.9"), None);
        assert_eq!(MetadataVersion::from_level(34), None);
    }
}
