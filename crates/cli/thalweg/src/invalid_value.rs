//! The reasons why the value of a command-line argument is rejected. Clap prints one after the argument's name.

use crate::position::{POSITION_FORMATS, PositionError};
use cli_common::units::{SettingError, UnitError};
use record_filter::filter::SyntaxError;
use schema_formats::registry::RegistryError;

/// A value that an argument does not accept.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidValue {
    #[error(transparent)]
    Unit(#[from] UnitError),
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error(transparent)]
    Position(#[from] PositionError),
    #[error("expected one of {}", .choices.join(", "))]
    Choice { choices: &'static [&'static str] },

    #[error("expected a duration such as {examples}")]
    Duration { examples: &'static str },
    #[error("expected a time such as 2026-11-24T10:00Z or @1795514400000")]
    Time,
    #[error("expected a duration from now such as +30s, or one of: {POSITION_FORMATS}")]
    StopPosition,
    #[error("expected one of: newest-time, {POSITION_FORMATS}")]
    OffsetSpec,

    #[error("expected a size from {min} to {max}")]
    SizeOutOfRange {
        min: &'static str,
        max: &'static str,
    },
    #[error("a record can be at most 256MiB")]
    RecordTooLarge,
    #[error("the throttle must be at least 1 byte per second")]
    ZeroThrottle,
    #[error("expected a number of at least 1; omit the option to read all records")]
    RecordCount,
    #[error("the value in `{text}` is not a number")]
    Quota { text: String },
    #[error("{0}")]
    Filter(SyntaxError),
    #[error("expected a price such as 0.023")]
    Price,

    #[error("expected a partition number or `same`")]
    TargetPartition,
    #[error("expected NAME=VALUE")]
    Header,
    #[error(
        "the header name is ambiguous: write NAME=VALUE, or use --input json for a name with `:`"
    )]
    AmbiguousHeader,
    #[error("`{name}` is not one of none, gzip, snappy, lz4, zstd")]
    Codec { name: String },

    #[error("expected TOPIC or TOPIC:P,P.., got `{text}`")]
    TopicSelection { text: String },
    #[error("expected broker IDs such as 1:2,2:3")]
    ReplicaAssignment,
    #[error("expected a broker ID or `default`, got `{text}`")]
    Broker { text: String },
    #[error("expected a Kafka release from 3.3 to 4.4")]
    Release,

    #[error("the name is empty")]
    EmptyUserName,
    #[error("expected SCRAM-SHA-256 or SCRAM-SHA-512")]
    ScramMechanism,
    #[error(
        "expected an operation, such as read, write or describe, or a role from `thalweg acl roles`"
    )]
    Permission,

    #[error("expected ADDRESS/BITS, such as 10.0.0.0/16 or fd00::/64")]
    AddressRange,
    #[error("the prefix is longer than the address")]
    PrefixTooLong,
    #[error("the address has bits set after the prefix")]
    BitsAfterPrefix,
    #[error(
        "expected a domain without wildcards, such as kafka.example.com; for addresses, use --ip-range"
    )]
    Domain,

    #[error("expected avro, json or protobuf")]
    SchemaType,
    #[error("expected NAME=SUBJECT[:VERSION]")]
    SchemaReference,
    #[error("{}", .0.message)]
    SchemaVersion(RegistryError),

    #[error(
        "a cluster's name has letters, digits, `.`, `_` and `-`, and starts with a letter or digit"
    )]
    ClusterName,
}
