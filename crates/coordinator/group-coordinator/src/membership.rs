//! Membership rules shared by KIP-848, KIP-932 and KIP-1071 groups, with Kafka's error messages.

use crate::record::RECORD_BYTES_MAX;
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

/// Approximate encoding overhead per topic name, in bytes.
const NAME_BYTES: usize = 8;
/// Maximum total size in bytes of the topic names that a member subscribes to. It is 1 MiB below the record size limit,
/// which leaves room for the member's other metadata.
const NAMES_BYTES_MAX: usize = RECORD_BYTES_MAX - (1 << 20);

/// Returns whether a member's subscribed topic names fit in one record.
pub(crate) fn names_fit_in_record(names: Option<&Vec<Cow<'_, str>>>) -> bool {
    names
        .into_iter()
        .flatten()
        .map(|name| NAME_BYTES + name.len())
        .sum::<usize>()
        <= NAMES_BYTES_MAX
}

/// Returns the error for a member ID that is not in the group.
pub(crate) fn unknown_member(group: &str, member_id: &str) -> ApiError {
    ApiError::new(
        ErrorCode::UnknownMemberId,
        format!("Member {member_id} is not a member of group {group}."),
    )
}

/// Returns the error for a new member whose instance ID still belongs to `owner`.
pub(crate) fn unreleased_instance_error(member_id: &str, instance: &str, owner: &str) -> ApiError {
    let reason = format!(
        "Static member {member_id} with instance id {instance} cannot join the group because the instance id is owned by {owner} member."
    );
    ApiError::new(ErrorCode::UnreleasedInstanceId, reason)
}

/// Checks that `found`, the member that currently holds an instance ID, has the given member ID. Returns that member.
///
/// # Errors
///
/// Returns UNKNOWN_MEMBER_ID if no member holds the instance ID, or FENCED_INSTANCE_ID if a member with a different
/// member ID holds it.
pub(crate) fn check_instance<'a, M>(
    found: Option<(&str, &'a M)>,
    member_id: &str,
    instance: &str,
) -> Result<&'a M, ApiError> {
    let unknown = || {
        ApiError::new(
            ErrorCode::UnknownMemberId,
            format!("Instance id {instance} is unknown."),
        )
    };
    let (known, member) = found.ok_or_else(unknown)?;
    if known != member_id {
        let reason = format!(
            "Static member {member_id} with instance id {instance} was fenced by member {known}."
        );
        return Err(ApiError::new(ErrorCode::FencedInstanceId, reason));
    }
    Ok(member)
}

/// Validates the member epoch in a request. The member's current epoch is accepted. Its previous epoch is also
/// accepted, in case the member missed a response, but only if the member reports owning nothing outside its current
/// assignment.
///
/// # Errors
///
/// Returns FENCED_MEMBER_EPOCH. `kind` is the group type used in the message, such as `consumer`.
pub(crate) fn check_epoch(
    kind: &str,
    received: i32,
    known: i32,
    previous: i32,
    has_only_its: impl FnOnce() -> bool,
) -> Result<(), ApiError> {
    let differs = match received {
        // A fenced member rejoins with epoch 0 and no assignment.
        0 => return Ok(()),
        received if received == known => return Ok(()),
        received if received > known => "greater",
        received if received == previous && has_only_its() => return Ok(()),
        _ => "smaller",
    };
    let reason = format!(
        "The {kind} group member has a {differs} member epoch ({received}) than the one known by the group coordinator ({known}). The member must abandon all its partitions and rejoin."
    );
    Err(ApiError::new(ErrorCode::FencedMemberEpoch, reason))
}
