//! The records of `__consumer_offsets`, encoded as Kafka's key and value messages.
//!
//! A key starts with an int16 record type, and a value starts with an int16 version. A null value is a tombstone. An
//! unknown record type is reported differently from a corrupt record, so that a log written by a later Kafka version
//! can still be loaded.

use protocol::messages as m;
use protocol::wire::{Decode, DecodeError, Encode, Message, Reader, Writer};
use std::fmt;

/// Maximum record size in bytes. A request that would need a larger record is rejected, so that every record written to
/// the log can be read back. Kafka's limit is smaller: it is the `max.message.bytes` of `__consumer_offsets`.
pub const RECORD_BYTES_MAX: usize = 16 << 20;

/// Generates functions that build a record key from its string fields.
macro_rules! keys {
    ($($name:ident($($field:ident),+) = $module:ident::$key:ident;)+) => {$(
        fn $name($($field: &str),+) -> protocol::messages::$module::$key<'static> {
            protocol::messages::$module::$key { $($field: std::borrow::Cow::Owned($field.to_owned())),+ }
        }
    )+};
}
pub(crate) use keys;

/// An error decoding a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordError {
    /// The key has fewer than two bytes.
    MissingType,
    /// The record type is not one that this coordinator stores. Another Kafka coordinator may have written it.
    UnknownType(i16),
    /// The bytes are invalid for their record type and version.
    Corrupt {
        /// The name of the message type.
        message: &'static str,
        /// The decoding error.
        cause: DecodeError,
    },
}

impl fmt::Display for RecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordError::MissingType => {
                f.write_str("the key is too short to contain a record type")
            }
            RecordError::UnknownType(kind) => {
                write!(f, "record type {kind} is not supported by this coordinator")
            }
            RecordError::Corrupt { message, cause } => {
                write!(f, "failed to decode {message}: {cause}")
            }
        }
    }
}

impl std::error::Error for RecordError {}

macro_rules! records {
    ($($(#[$doc:meta])* $kind:literal $name:ident: $key:ty, $value:ty, $decode_key:ident, $decode_value:ident, |$v:ident| $version:expr, $group:ident;)*) => {
        /// A record of `__consumer_offsets`: one change to a group or to a committed offset. A value of `None` is a
        /// tombstone.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Record {
            $($(#[$doc])* $name($key, Option<$value>),)*
        }

        impl Record {
            /// Returns the ID of the record's group.
            #[must_use]
            pub fn group(&self) -> &str {
                match self {
                    $(Record::$name(key, _) => &key.$group,)*
                }
            }

            /// Returns whether the record is a tombstone. A tombstone never creates a group.
            #[must_use]
            pub fn is_tombstone(&self) -> bool {
                match self {
                    $(Record::$name(_, value) => value.is_none(),)*
                }
            }

            /// Encodes the key and value in the log format.
            ///
            /// # Panics
            ///
            /// Never in practice: this coordinator's records always fit the versions that it writes.
            #[must_use]
            pub fn encode(&self) -> (Vec<u8>, Option<Vec<u8>>) {
                match self {
                    $(Record::$name(key, value) => (
                        encode_with_prefix($kind, key, 0),
                        value.as_ref().map(|$v| {
                            let version: i16 = $version;
                            encode_with_prefix(version, $v, version)
                        }),
                    ),)*
                }
            }

            /// Returns the number of bytes that [`Record::encode`] produces.
            ///
            /// # Panics
            ///
            /// Never in practice: this coordinator's records always fit the versions that it writes.
            #[must_use]
            pub fn encoded_len(&self) -> usize {
                match self {
                    $(Record::$name(key, value) => {
                        let value = value.as_ref().map_or(0, |$v| 2 + encoded_body_len($v, $version));
                        2 + encoded_body_len(key, 0) + value
                    })*
                }
            }

            /// Decodes a key and its value.
            ///
            /// # Errors
            ///
            /// See [`RecordError`].
            pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Record, RecordError> {
                let mut reader = Reader::new(key);
                let kind = reader.i16().map_err(|_| RecordError::MissingType)?;
                match kind {
                    $($kind => {
                        let key: $key = $decode_key(&mut reader, Some(0))?;
                        let value: Option<$value> = match value {
                            Some(value) => Some($decode_value(&mut Reader::new(value), None)?),
                            None => None,
                        };
                        Ok(Record::$name(key, value))
                    })*
                    other => Err(RecordError::UnknownType(other)),
                }
            }
        }
    };
}

fn encoded_body_len(body: &impl Encode, version: i16) -> usize {
    body.encoded_len(version)
        .expect("a record should encode in its version")
}

fn encode_with_prefix(prefix: i16, body: &impl Encode, version: i16) -> Vec<u8> {
    let mut writer = Writer {
        buf: prefix.to_be_bytes().to_vec(),
        ..Writer::default()
    };
    body.encode(&mut writer, version)
        .expect("a record should encode in its version");
    writer.buf
}

fn decode_message<'a, T: Decode<'a> + Message>(
    reader: &mut Reader<'a>,
    version: Option<i16>,
) -> Result<T, RecordError> {
    let corrupt = |cause| RecordError::Corrupt {
        message: T::NAME,
        cause,
    };
    let version = match version {
        Some(version) => version,
        None => reader.i16().map_err(corrupt)?,
    };
    T::decode(reader, version).map_err(corrupt)
}

macro_rules! owned {
    ($($function:ident: $module:ident::$message:ident;)*) => {
        $(fn $function(
            reader: &mut Reader<'_>,
            version: Option<i16>,
        ) -> Result<m::$module::$message<'static>, RecordError> {
            decode_message::<m::$module::$message<'_>>(reader, version).map(m::$module::$message::into_owned)
        })*
    };
}

owned! {
    offset_key: offset_commit_key::OffsetCommitKey;
    offset_value: offset_commit_value::OffsetCommitValue;
    classic_key: group_metadata_key::GroupMetadataKey;
    classic_value: group_metadata_value::GroupMetadataValue;
    consumer_key: consumer_group_metadata_key::ConsumerGroupMetadataKey;
    consumer_partition_key: consumer_group_partition_metadata_key::ConsumerGroupPartitionMetadataKey;
    consumer_partition_value: consumer_group_partition_metadata_value::ConsumerGroupPartitionMetadataValue;
    consumer_member_key: consumer_group_member_metadata_key::ConsumerGroupMemberMetadataKey;
    consumer_member_value: consumer_group_member_metadata_value::ConsumerGroupMemberMetadataValue;
    consumer_target_key: consumer_group_target_assignment_metadata_key::ConsumerGroupTargetAssignmentMetadataKey;
    consumer_target_member_key: consumer_group_target_assignment_member_key::ConsumerGroupTargetAssignmentMemberKey;
    consumer_current_key: consumer_group_current_member_assignment_key::ConsumerGroupCurrentMemberAssignmentKey;
    share_member_key: share_group_member_metadata_key::ShareGroupMemberMetadataKey;
    share_member_value: share_group_member_metadata_value::ShareGroupMemberMetadataValue;
    share_key: share_group_metadata_key::ShareGroupMetadataKey;
    share_target_key: share_group_target_assignment_metadata_key::ShareGroupTargetAssignmentMetadataKey;
    share_target_member_key: share_group_target_assignment_member_key::ShareGroupTargetAssignmentMemberKey;
    share_current_key: share_group_current_member_assignment_key::ShareGroupCurrentMemberAssignmentKey;
    share_states_key: share_group_state_partition_metadata_key::ShareGroupStatePartitionMetadataKey;
    share_states_value: share_group_state_partition_metadata_value::ShareGroupStatePartitionMetadataValue;
    consumer_regex_key: consumer_group_regular_expression_key::ConsumerGroupRegularExpressionKey;
    consumer_regex_value: consumer_group_regular_expression_value::ConsumerGroupRegularExpressionValue;
    streams_key: streams_group_metadata_key::StreamsGroupMetadataKey;
    streams_value: streams_group_metadata_value::StreamsGroupMetadataValue;
    streams_member_key: streams_group_member_metadata_key::StreamsGroupMemberMetadataKey;
    streams_member_value: streams_group_member_metadata_value::StreamsGroupMemberMetadataValue;
    streams_target_key: streams_group_target_assignment_metadata_key::StreamsGroupTargetAssignmentMetadataKey;
    streams_target_member_key: streams_group_target_assignment_member_key::StreamsGroupTargetAssignmentMemberKey;
    streams_target_member_value: streams_group_target_assignment_member_value::StreamsGroupTargetAssignmentMemberValue;
    streams_current_key: streams_group_current_member_assignment_key::StreamsGroupCurrentMemberAssignmentKey;
    streams_current_value: streams_group_current_member_assignment_value::StreamsGroupCurrentMemberAssignmentValue;
    streams_topology_key: streams_group_topology_key::StreamsGroupTopologyKey;
    streams_topology_value: streams_group_topology_value::StreamsGroupTopologyValue;
}

records! {
    /// A committed offset in the format of Kafka before 0.9.
    0 LegacyOffset: m::offset_commit_key::OffsetCommitKey<'static>, m::offset_commit_value::OffsetCommitValue<'static>, offset_key, offset_value, |_value| 0, group;
    /// A committed offset. Version 1 includes an expiry time.
    1 Offset: m::offset_commit_key::OffsetCommitKey<'static>, m::offset_commit_value::OffsetCommitValue<'static>, offset_key, offset_value,
        |value| if value.expire_timestamp == -1 { 4 } else { 1 }, group;
    /// A classic group with its members.
    2 Classic: m::group_metadata_key::GroupMetadataKey<'static>, m::group_metadata_value::GroupMetadataValue<'static>, classic_key, classic_value, |_value| 3, group;
    /// A consumer group's epoch.
    3 Consumer: m::consumer_group_metadata_key::ConsumerGroupMetadataKey<'static>, m::consumer_group_metadata_value::ConsumerGroupMetadataValue, consumer_key, decode_message, |_value| 0, group_id;
    /// Metadata of a consumer group's subscribed topics, as stored by Kafka before 4.1. Thalweg writes only tombstones
    /// for this record type.
    4 ConsumerPartitions: m::consumer_group_partition_metadata_key::ConsumerGroupPartitionMetadataKey<'static>,
        m::consumer_group_partition_metadata_value::ConsumerGroupPartitionMetadataValue<'static>, consumer_partition_key, consumer_partition_value, |_value| 0, group_id;
    /// A consumer group's member and its subscription.
    5 ConsumerMember: m::consumer_group_member_metadata_key::ConsumerGroupMemberMetadataKey<'static>,
        m::consumer_group_member_metadata_value::ConsumerGroupMemberMetadataValue<'static>, consumer_member_key, consumer_member_value, |_value| 0, group_id;
    /// The epoch of a target assignment.
    6 ConsumerTarget: m::consumer_group_target_assignment_metadata_key::ConsumerGroupTargetAssignmentMetadataKey<'static>,
        m::consumer_group_target_assignment_metadata_value::ConsumerGroupTargetAssignmentMetadataValue, consumer_target_key, decode_message, |_value| 0, group_id;
    /// A member's target assignment.
    7 ConsumerTargetMember: m::consumer_group_target_assignment_member_key::ConsumerGroupTargetAssignmentMemberKey<'static>,
        m::consumer_group_target_assignment_member_value::ConsumerGroupTargetAssignmentMemberValue, consumer_target_member_key, decode_message, |_value| 0, group_id;
    /// A member's assigned partitions and those pending revocation.
    8 ConsumerCurrent: m::consumer_group_current_member_assignment_key::ConsumerGroupCurrentMemberAssignmentKey<'static>,
        m::consumer_group_current_member_assignment_value::ConsumerGroupCurrentMemberAssignmentValue, consumer_current_key, decode_message, |_value| 0, group_id;
    /// A share group's member and its subscription.
    10 ShareMember: m::share_group_member_metadata_key::ShareGroupMemberMetadataKey<'static>,
        m::share_group_member_metadata_value::ShareGroupMemberMetadataValue<'static>, share_member_key, share_member_value, |_value| 0, group_id;
    /// A share group's epoch.
    11 Share: m::share_group_metadata_key::ShareGroupMetadataKey<'static>, m::share_group_metadata_value::ShareGroupMetadataValue, share_key, decode_message, |_value| 0, group_id;
    /// The epoch of a share group's target assignment.
    12 ShareTarget: m::share_group_target_assignment_metadata_key::ShareGroupTargetAssignmentMetadataKey<'static>,
        m::share_group_target_assignment_metadata_value::ShareGroupTargetAssignmentMetadataValue, share_target_key, decode_message, |_value| 0, group_id;
    /// A share group member's target assignment.
    13 ShareTargetMember: m::share_group_target_assignment_member_key::ShareGroupTargetAssignmentMemberKey<'static>,
        m::share_group_target_assignment_member_value::ShareGroupTargetAssignmentMemberValue, share_target_member_key, decode_message, |_value| 0, group_id;
    /// A share group member's current assignment.
    14 ShareCurrent: m::share_group_current_member_assignment_key::ShareGroupCurrentMemberAssignmentKey<'static>,
        m::share_group_current_member_assignment_value::ShareGroupCurrentMemberAssignmentValue, share_current_key, decode_message, |_value| 0, group_id;
    /// Lists the partitions for which a share group has state in the share coordinator.
    15 ShareStates: m::share_group_state_partition_metadata_key::ShareGroupStatePartitionMetadataKey<'static>,
        m::share_group_state_partition_metadata_value::ShareGroupStatePartitionMetadataValue<'static>, share_states_key, share_states_value, |_value| 0, group_id;
    /// The topics that a regular expression matches.
    16 ConsumerRegex: m::consumer_group_regular_expression_key::ConsumerGroupRegularExpressionKey<'static>,
        m::consumer_group_regular_expression_value::ConsumerGroupRegularExpressionValue<'static>, consumer_regex_key, consumer_regex_value, |_value| 0, group_id;
    /// A streams group's epoch, and the metadata that the group had when that epoch began.
    17 Streams: m::streams_group_metadata_key::StreamsGroupMetadataKey<'static>, m::streams_group_metadata_value::StreamsGroupMetadataValue<'static>, streams_key, streams_value, |_value| 0, group_id;
    /// A streams group member's metadata.
    19 StreamsMember: m::streams_group_member_metadata_key::StreamsGroupMemberMetadataKey<'static>,
        m::streams_group_member_metadata_value::StreamsGroupMemberMetadataValue<'static>, streams_member_key, streams_member_value, |_value| 0, group_id;
    /// The epoch of a streams group's target assignment.
    20 StreamsTarget: m::streams_group_target_assignment_metadata_key::StreamsGroupTargetAssignmentMetadataKey<'static>,
        m::streams_group_target_assignment_metadata_value::StreamsGroupTargetAssignmentMetadataValue, streams_target_key, decode_message, |_value| 0, group_id;
    /// A streams group member's target assignment.
    21 StreamsTargetMember: m::streams_group_target_assignment_member_key::StreamsGroupTargetAssignmentMemberKey<'static>,
        m::streams_group_target_assignment_member_value::StreamsGroupTargetAssignmentMemberValue<'static>, streams_target_member_key, streams_target_member_value, |_value| 0, group_id;
    /// A streams group member's assigned tasks and those pending revocation.
    22 StreamsCurrent: m::streams_group_current_member_assignment_key::StreamsGroupCurrentMemberAssignmentKey<'static>,
        m::streams_group_current_member_assignment_value::StreamsGroupCurrentMemberAssignmentValue<'static>, streams_current_key, streams_current_value, |_value| 0, group_id;
    /// The topology of a streams application.
    23 StreamsTopology: m::streams_group_topology_key::StreamsGroupTopologyKey<'static>, m::streams_group_topology_value::StreamsGroupTopologyValue<'static>, streams_topology_key, streams_topology_value, |_value| 0, group_id;
}

#[cfg(test)]
mod tests;
