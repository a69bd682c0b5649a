//! Membership rules shared by KIP-848, KIP-932 and KIP-1071 groups, with Kafka's error messages.

use crate::record::RECORD_BYTES_MAX;
use protocol::messages::leave_group_request::MemberIdentity;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ApiError, ErrorCode};

/// The member epoch with which a member joins or rejoins.
pub(crate) const JOIN_EPOCH: i32 = 0;
/// The rebalance timeout in a request that leaves the member's timeout as it is.
pub(crate) const UNCHANGED_TIMEOUT_MS: i32 = -1;
/// The epoch of a target assignment whose record was deleted.
pub(crate) const NO_TARGET_EPOCH: i32 = -1;

/// Approximate encoding overhead per topic name, in bytes.
const NAME_BYTES: usize = 8;
/// Maximum total size in bytes of the topic names that a member subscribes to. It is 1 MiB below the record size limit,
/// which leaves room for the member's other metadata.
const NAMES_BYTES_MAX: usize = RECORD_BYTES_MAX - (1 << 20);

/// The members of a group that have missed a deadline.
#[derive(Debug, Default)]
pub(crate) struct ExpiredMembers {
    /// The members whose session has expired.
    pub(crate) session: BTreeSet<String>,
    /// The other members that have exceeded their rebalance timeout.
    pub(crate) rebalance: BTreeSet<String>,
}

/// Returns whether a member's subscribed topic names fit in one record.
pub(crate) fn names_fit_in_record(names: Option<&Vec<Cow<'_, str>>>) -> bool {
    let names = names.into_iter().flatten();
    let total_bytes: usize = names.map(|name| NAME_BYTES + name.len()).sum();
    total_bytes <= NAMES_BYTES_MAX
}

/// Returns whether an optional request field is present but holds only whitespace.
pub(crate) fn is_blank(field: Option<&str>) -> bool {
    field.is_some_and(|text| text.trim().is_empty())
}

/// Formats member IDs as a comma-separated list.
pub(crate) fn format_ids(ids: &BTreeSet<String>) -> String {
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    ids.join(", ")
}

/// Returns an INVALID_REQUEST error.
pub(crate) fn invalid_request_error(reason: impl Into<Cow<'static, str>>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, reason)
}

/// Returns the reason that a member gave in a LeaveGroup request, for the rebalance history.
pub(crate) fn leave_reason<'a>(member: &'a MemberIdentity<'_>) -> &'a str {
    match member.reason.as_deref() {
        None | Some("") => "no reason given",
        Some(reason) => reason,
    }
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

/// Checks that a member that joins again does not take another instance ID, whose holder it would then replace.
///
/// # Errors
///
/// Returns INVALID_REQUEST.
pub(crate) fn check_same_instance(
    member_id: &str,
    held: Option<&str>,
    requested: Option<&str>,
) -> Result<(), ApiError> {
    match requested {
        Some(instance) if requested != held => Err(invalid_request_error(format!(
            "Member {member_id} cannot change its instance id to {instance}. Join with a new member id."
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Checks that `holder`, the member that currently holds an instance ID, has the given member ID. Returns that member.
///
/// # Errors
///
/// Returns UNKNOWN_MEMBER_ID if no member holds the instance ID, or FENCED_INSTANCE_ID if a member with a different
/// member ID holds it.
pub(crate) fn check_instance<'a, M>(
    holder: Option<(&str, &'a M)>,
    member_id: &str,
    instance: &str,
) -> Result<&'a M, ApiError> {
    let Some((holder_id, member)) = holder else {
        let reason = format!("Instance id {instance} is unknown.");
        return Err(ApiError::new(ErrorCode::UnknownMemberId, reason));
    };

    if holder_id != member_id {
        let reason = format!(
            "Static member {member_id} with instance id {instance} was fenced by member {holder_id}."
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
    current: i32,
    previous: i32,
    owns_only_assigned: impl FnOnce() -> bool,
) -> Result<(), ApiError> {
    // A fenced member rejoins with epoch 0 and no assignment.
    if received == JOIN_EPOCH || received == current {
        return Ok(());
    }

    let missed_response = received < current && received == previous;
    if missed_response && owns_only_assigned() {
        return Ok(());
    }

    let comparison = if received > current {
        "greater"
    } else {
        "smaller"
    };
    let reason = format!(
        "The {kind} group member has a {comparison} member epoch ({received}) than the one known by the group \
         coordinator ({current}). The member must abandon all its partitions and rejoin."
    );
    Err(ApiError::new(ErrorCode::FencedMemberEpoch, reason))
}
