//! The share group APIs (KIP-932): membership, acquiring and acknowledging records, and share coordinator state.

pub(crate) mod acknowledge;
mod acknowledgements;
pub(crate) mod describe;
pub(crate) mod fetch;
pub(crate) mod heartbeat;
pub(crate) mod offsets;
pub(crate) mod states;

use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use metadata::MetadataImage;
use node_context::NodeContext;
use share_coordinator::sessions::TopicIdPartition;
use types::{ApiError, ErrorCode};

/// The maximum length of a member ID, which is that of a UUID.
const MEMBER_LEN_MAX: usize = 36;

/// Checks that share groups are enabled by the cluster's finalized `share.version`.
fn share_protocol(image: &MetadataImage) -> Result<(), ApiError> {
    if image.feature_level(metadata::SHARE_VERSION) >= 1 {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::UnsupportedVersion,
        "share groups require share.version 1",
    ))
}

fn check_member(member: &str) -> Result<(), ApiError> {
    if (1..=MEMBER_LEN_MAX).contains(&member.len()) {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::InvalidRequest,
        "Invalid member id in the request.",
    ))
}

/// Validates and authorizes the group and member of a ShareFetch or ShareAcknowledge, and returns them.
fn validate_group_member<'a>(
    context: &NodeContext,
    caller: &Caller,
    group: Option<&'a str>,
    member: Option<&'a str>,
) -> Result<(&'a str, &'a str), ApiError> {
    share_protocol(&context.quorum.borrow_image())?;
    let group = group.ok_or_else(|| {
        ApiError::new(
            ErrorCode::InvalidRequest,
            "Invalid group id in the request.",
        )
    })?;
    caller.check(Operation::Read, Resource::group(group))?;
    let member = member.unwrap_or_default();
    check_member(member).map(|()| (group, member))
}

/// Checks that the partition exists and that the caller may read it.
fn check_partition(
    caller: &Caller,
    image: &MetadataImage,
    (topic, index): TopicIdPartition,
) -> Result<(), ApiError> {
    let Some(found) = image.topics().by_id(topic) else {
        return Err(ApiError::new(
            ErrorCode::UnknownTopicId,
            format!("topic id {topic} does not exist"),
        ));
    };
    caller.check(Operation::Read, Resource::topic(found.name()))?;
    if found.partition(index).is_none() {
        let reason = format!("partition {}-{index} does not exist", found.name());
        return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, reason));
    }
    Ok(())
}
