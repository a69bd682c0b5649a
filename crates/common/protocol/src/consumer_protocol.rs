//! The embedded consumer protocol that classic consumers exchange through the coordinator: subscriptions
//! (`ConsumerProtocolSubscription`) and assignments (`ConsumerProtocolAssignment`), each prefixed with an int16
//! version.
//!
//! As in Kafka, a newer version is read as the latest known one, because versions only append fields. The coordinator
//! parses these bytes to determine a classic group's subscriptions, to describe the group, and to convert it to and
//! from a consumer group (KIP-848). The data comes from members and is untrusted: it may be inconsistent or refer to
//! things that do not exist.

use crate::messages::consumer_protocol_assignment::ConsumerProtocolAssignment;
use crate::messages::consumer_protocol_subscription::ConsumerProtocolSubscription;
use crate::wire::{Decode, DecodeError, Encode, EncodeError, Message, Reader, Writer};
use std::collections::BTreeSet;

/// Returns the version prefix of an encoded subscription or assignment. The coordinator uses it to encode a member's
/// assignment in the same version as that member's subscription.
///
/// # Errors
///
/// Fails if the version is missing or negative.
pub fn version(bytes: &[u8]) -> Result<i16, DecodeError> {
    Reader::new(bytes).i16().and_then(check_version)
}

/// Decodes a subscription, including every field that its version defines.
///
/// # Errors
///
/// Fails if the bytes are not a valid subscription.
pub fn subscription(metadata: &[u8]) -> Result<ConsumerProtocolSubscription<'_>, DecodeError> {
    decode_version_prefixed(metadata)
}

/// Decodes an assignment, including the user data that only client-side assignors understand. Empty bytes, which
/// indicate that a member has no assignment yet, are rejected as invalid.
///
/// # Errors
///
/// Fails if the bytes are not a valid assignment.
pub fn assignment(assignment: &[u8]) -> Result<ConsumerProtocolAssignment<'_>, DecodeError> {
    decode_version_prefixed(assignment)
}

/// Encodes a subscription in `version`, or in the latest known version if `version` is newer.
///
/// # Errors
///
/// Fails if a string or array is too long for its length field, or if the version is negative.
pub fn subscription_bytes(
    value: &ConsumerProtocolSubscription<'_>,
    version: i16,
) -> Result<Vec<u8>, EncodeError> {
    encode_version_prefixed(value, version)
}

/// Encodes an assignment in `version`, or in the latest known version if `version` is newer.
///
/// # Errors
///
/// Fails if a string or array is too long for its length field, or if the version is negative.
pub fn assignment_bytes(
    value: &ConsumerProtocolAssignment<'_>,
    version: i16,
) -> Result<Vec<u8>, EncodeError> {
    encode_version_prefixed(value, version)
}

/// Returns the topics of a subscription. Reads only the version 0 fields, so it works for any version.
///
/// # Errors
///
/// Fails if the bytes are not a valid subscription.
pub fn subscribed_topics(metadata: &[u8]) -> Result<BTreeSet<String>, DecodeError> {
    let mut reader = Reader::new(metadata);
    reader.i16().and_then(check_version)?;
    let subscription = ConsumerProtocolSubscription::decode(&mut reader, 0)?;
    Ok(subscription
        .topics
        .into_iter()
        .map(|topic| topic.into_owned())
        .collect())
}

/// Returns the partitions of an assignment by topic. Empty bytes mean no partitions. Reads only the version 0 fields.
///
/// # Errors
///
/// Fails if the bytes are not a valid assignment.
pub fn assigned_partitions(assignment: &[u8]) -> Result<Vec<(String, Vec<i32>)>, DecodeError> {
    if assignment.is_empty() {
        return Ok(Vec::new());
    }
    let mut reader = Reader::new(assignment);
    reader.i16().and_then(check_version)?;
    let assignment = ConsumerProtocolAssignment::decode(&mut reader, 0)?;
    Ok(assignment
        .assigned_partitions
        .into_iter()
        .map(|entry| (entry.topic.into_owned(), entry.partitions))
        .collect())
}

fn decode_version_prefixed<'a, M: Message + Decode<'a>>(bytes: &'a [u8]) -> Result<M, DecodeError> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16().and_then(check_version)?;
    M::decode(&mut reader, version.min(M::MAX_VERSION))
}

fn encode_version_prefixed<M: Message + Encode>(
    value: &M,
    version: i16,
) -> Result<Vec<u8>, EncodeError> {
    let version = version.min(M::MAX_VERSION);
    let mut writer = Writer::default();
    writer.buf.extend(version.to_be_bytes());
    value.encode(&mut writer, version)?;
    Ok(writer.buf)
}

fn check_version(version: i16) -> Result<i16, DecodeError> {
    if version < 0 {
        Err(DecodeError::UnsupportedVersion(version))
    } else {
        Ok(version)
    }
}
