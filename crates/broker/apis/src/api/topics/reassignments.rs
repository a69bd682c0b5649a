//! AlterPartitionReassignments and ListPartitionReassignments (KIP-455).

use crate::request::caller::Caller;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::alter_partition_reassignments_request::AlterPartitionReassignmentsRequest;
use protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use std::sync::Arc;

pub(crate) fn alter(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: AlterPartitionReassignmentsRequest<'_>,
) -> Reply {
    super::forward_with_fallback_timeout(context, caller, request.timeout_ms, request.into_owned())
}

pub(crate) fn list(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: ListPartitionReassignmentsRequest<'_>,
) -> Reply {
    super::forward_with_fallback_timeout(context, caller, request.timeout_ms, request.into_owned())
}
