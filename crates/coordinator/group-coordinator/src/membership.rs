//! The rules of membership that the groups of KIP-848, KIP-932 and KIP-1071 have in common, in Kafka's words.

use crate::record::RECORD_BYTES_MAX;
use std::borrow::Cow;
use types::{ErrorCode, Refusal};

/// Bytes that a name takes besides its letters, about.
const NAME_BYTES: usize = 8;
/// Bytes that the names may take together; what else a member says of itself is short.
const NAMES_BYTES_MAX: usize = RECORD_BYTES_MAX - (1 << 20);

/// Whether the topics that a member names fit into one record.
pub(crate) fn names_fit(names: Option<&Vec<Cow<'_, str>>>) -> bool {
    names.into_iter().flatten().map(|name| NAME_BYTES + name.len()).sum::<usize>() <= NAMES_BYTES_MAX
}

/// The refusal of a member id that the group does not have.
pub(crate) fn unknown_member(group: &str, member_id: &str) -> Refusal {
    Refusal::new(ErrorCode::UnknownMemberId, format!("Member {member_id} is not a member of group {group}."))
}

/// The refusal of a new member whose instance id still belongs to `owner`.
pub(crate) fn unreleased_instance(member_id: &str, instance: &str, owner: &str) -> Refusal {
    let why = format!(
        "Static member {member_id} with instance id {instance} cannot join the group because the instance id is owned by {owner} member."
    );
    Refusal::new(ErrorCode::UnreleasedInstanceId, why)
}

/// The member that was `found` for an instance id, when it has this member id.
///
/// # Errors
/// UNKNOWN_MEMBER_ID when there is none, FENCED_INSTANCE_ID when another member has taken its place.
pub(crate) fn check_instance<'a, M>(
    found: Option<(&str, &'a M)>,
    member_id: &str,
    instance: &str,
) -> Result<&'a M, Refusal> {
    let unknown = || Refusal::new(ErrorCode::UnknownMemberId, format!("Instance id {instance} is unknown."));
    let (known, member) = found.ok_or_else(unknown)?;
    if known != member_id {
        let why = format!("Static member {member_id} with instance id {instance} was fenced by member {known}.");
        return Err(Refusal::new(ErrorCode::FencedInstanceId, why));
    }
    Ok(member)
}

/// Checks the epoch that a member says it is in. It is the one that it was told, or the one before: then it has not
/// heard the answer, and may hold nothing that the answer takes from it (R43).
///
/// # Errors
/// FENCED_MEMBER_EPOCH. `kind` is the group's, as in `consumer group`.
pub(crate) fn check_epoch(
    kind: &str,
    said: i32,
    known: i32,
    previous: i32,
    has_only_its: impl FnOnce() -> bool,
) -> Result<(), Refusal> {
    let differs = match said {
        // A member that was fenced begins anew, with nothing.
        0 => return Ok(()),
        said if said == known => return Ok(()),
        said if said > known => "greater",
        said if said == previous && has_only_its() => return Ok(()),
        _ => "smaller",
    };
    let why = format!(
        "The {kind} group member has a {differs} member epoch ({said}) than the one known by the group coordinator ({known}). The member must abandon all its partitions and rejoin."
    );
    Err(Refusal::new(ErrorCode::FencedMemberEpoch, why))
}
