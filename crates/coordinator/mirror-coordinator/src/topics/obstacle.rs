//! The reasons why a local topic cannot follow a source topic.

use config::SQL_CATALOG_TOPIC;
use protocol::mirror::SCHEMAS_TOPIC;
use std::fmt;

/// The reason why a topic cannot be mirrored. It displays as a clause that follows the topic's name.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error(
        "its SQL queries would run here as the users that its records name. If only administrators can write to it \
         at the source, as in a Thalweg cluster with ACLs, add it to topics.include by its name. Otherwise exclude it"
    )]
    UntrustedSqlCatalog,
    /// The source has not returned the topic's configs, for this reason.
    #[error("{0}")]
    ConfigsUnavailable(String),
    #[error("it belongs to mirror {0}; exclude it from this one")]
    OtherMirror(String),
    #[error("it exists here with more partitions. {0}")]
    MorePartitions(NameConflict),
    #[error("it exists here with other records. {0}")]
    OtherRecords(NameConflict),
    #[error("it exists here, and its partitions are unavailable")]
    PartitionsUnavailable,
    #[error(
        "this cluster has taken it over from the source. Exclude it, or create the mirror with --failback \
         --discard-cutover to remove everything that was written here since"
    )]
    TakenOver,
    #[error(
        "it is writable on both clusters. Exclude it, or create the mirror with --failback to discard the records \
         that only this cluster has"
    )]
    WritableOnBoth,
    #[error(
        "a failback needs DescribeConfigs on it at the source, to check that it is writable there"
    )]
    FailbackWithoutConfigs,
}

/// The kind of local topic that has the name of a source topic. It displays as advice on how to proceed.
#[derive(Clone, Copy, Debug)]
pub(super) enum NameConflict {
    Schemas,
    SqlCatalog,
    UserTopic,
}

impl NameConflict {
    pub(super) fn of(topic: &str) -> Self {
        match topic {
            SCHEMAS_TOPIC => Self::Schemas,
            SQL_CATALOG_TOPIC => Self::SqlCatalog,
            _ => Self::UserTopic,
        }
    }
}

impl fmt::Display for NameConflict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let consequence = match self {
            Self::Schemas => {
                ", but do not decode mirrored records with this cluster's schema IDs. Deleting it instead destroys all \
                 schemas here, without which the records of other topics cannot be decoded"
            }
            Self::SqlCatalog => {
                ", and run the source's SQL statements here after the cutover, with SET 'query.resume' = 'true'. \
                 Deleting it instead destroys all streams, tables, views and queries here"
            }
            Self::UserTopic => {
                ". Deleting it instead lets the mirror copy it, but destroys its records here"
            }
        };
        write!(formatter, "Exclude it to keep it{consequence}")
    }
}
