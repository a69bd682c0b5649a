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
use share_coordinator::SharePartitionKey;
use std::sync::Arc;
use types::{ApiError, ErrorCode, TopicIdPartition};

/// The maximum length of a member ID, which is that of a UUID.
const MEMBER_LEN_MAX: usize = 36;
/// Tells `HostedSharePartition::with_state` that a change gives it no reason to wake the waiting fetches.
const NO_WAKEUP: bool = false;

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
    check_member(member)?;

    Ok((group, member))
}

/// Checks that the partition exists and that the caller may read it.
fn check_partition(
    caller: &Caller,
    image: &MetadataImage,
    tp: TopicIdPartition,
) -> Result<(), ApiError> {
    let topic_id = tp.topic_id;
    let index = tp.partition.0;

    let Some(topic) = image.topics().by_id(topic_id) else {
        let reason = format!("topic id {topic_id} does not exist");
        return Err(ApiError::new(ErrorCode::UnknownTopicId, reason));
    };

    caller.check(Operation::Read, Resource::topic(topic.name()))?;

    if topic.partition(index).is_none() {
        let reason = format!("partition {}-{index} does not exist", topic.name());
        return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, reason));
    }

    Ok(())
}

fn share_partition_key(group: &Arc<str>, tp: TopicIdPartition) -> SharePartitionKey {
    SharePartitionKey {
        group: Arc::clone(group),
        topic: tp.topic_id,
        partition: tp.partition.0,
    }
}
