//! The errors for requests that name a group of the wrong type.

use crate::groups::Group;
use types::{ApiError, ErrorCode};

/// Returns the error for a group that does not exist or is not a share group.
pub(super) fn not_found_error(group: Option<&Group>, id: &str) -> ApiError {
    let reason = match group {
        Some(_) => format!("Group {id} is not a share group."),
        None => format!("Group {id} not found."),
    };
    ApiError::new(ErrorCode::GroupIdNotFound, reason)
}

/// Returns the error for an offset commit or fetch on a share group, which has no committed offsets.
pub(crate) fn not_consumer_group_error(id: &str) -> ApiError {
    ApiError::new(
        ErrorCode::GroupIdNotFound,
        format!("Group {id} is not a consumer group."),
    )
}
