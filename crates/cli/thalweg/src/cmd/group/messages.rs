//! Messages that several `thalweg group` commands print.

use cli_common::output::{self, Failure};
use types::ErrorCode;

pub(super) const NO_GROUPS_MESSAGE: &str =
    "no groups yet; create one with `thalweg consume TOPIC --group NAME`";

/// Converts a group coordinator error into an actionable message.
pub(super) fn explain_group_error(group: &str, error: client::Error) -> Failure {
    let group = output::sanitize_for_terminal(group);
    match error.code() {
        Some(ErrorCode::GroupIdNotFound) => {
            Failure::msg(format_args!("group {group} does not exist"))
        }
        Some(ErrorCode::NonEmptyGroup | ErrorCode::UnknownMemberId) => Failure::msg(format_args!(
            "group {group} has active members: stop them first, or wait for their sessions to expire"
        )),
        _ => error.into(),
    }
}
