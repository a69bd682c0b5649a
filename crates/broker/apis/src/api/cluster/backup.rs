//! ClusterBackup, PrepareBackup, RestorePartition and RestoreMetadata (`docs/rfcs/0005-cluster-restore.md`).

use crate::Broker;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use network::Reply;
use node_context::NodeContext;
use protocol::messages::cluster_backup_request::ClusterBackupRequest;
use protocol::messages::prepare_backup_request::PrepareBackupRequest;
use protocol::messages::restore_metadata_request::RestoreMetadataRequest;
use protocol::messages::restore_partition_request::RestorePartitionRequest;
use protocol::wire::{Request, Response};
use remote_log_runtime::RemoteLogManager;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// How long RestoreMetadata waits for the controller.
const TIMEOUT_MS: i32 = 60_000;

/// Handles ClusterBackup, which describes the cluster's backups or starts a new one.
pub(crate) fn describe_or_start(
    broker: &Broker,
    caller: &Caller,
    request: &ClusterBackupRequest,
) -> Reply {
    let operation = if request.start {
        Operation::Alter
    } else {
        Operation::Describe
    };
    if let Err(error) = caller.check(operation, Resource::CLUSTER) {
        return caller.reply_error(request, &error);
    }

    let remote_logs = match tiered_storage(broker) {
        Ok(remote_logs) => remote_logs,
        Err(error) => return caller.reply_error(request, &error),
    };

    match remote_logs.describe_or_start_backup(&broker.context, request.start) {
        Ok(response) => caller.reply_now(&response),
        Err(error) => caller.reply_error(request, &error),
    }
}

pub(crate) fn prepare(broker: &Broker, caller: &Caller, request: PrepareBackupRequest) -> Reply {
    let remote_logs = tiered_storage(broker);
    let manager = Arc::clone(&broker.replica_manager);

    reply_later::<PrepareBackupRequest>(caller, async move {
        remote_logs?.prepare_backup(manager, request).await
    })
}

pub(crate) fn restore_partition(
    broker: &Broker,
    caller: &Caller,
    request: RestorePartitionRequest<'_>,
) -> Reply {
    let remote_logs = tiered_storage(broker);
    let manager = Arc::clone(&broker.replica_manager);
    let request = request.into_owned();

    let restored = async move { remote_logs?.restore_partition(manager, request).await };
    reply_later::<RestorePartitionRequest<'_>>(caller, restored)
}

pub(crate) fn restore_metadata(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: RestoreMetadataRequest<'_>,
) -> Reply {
    // The request sets passwords and names the users that dead letters are written as, so ClusterAction is not enough.
    if let Err(error) = caller.check(Operation::Alter, Resource::CLUSTER) {
        return caller.reply_error(&request, &error);
    }

    crate::api::forwarding::reply_via_controller(context, caller, TIMEOUT_MS, request.into_owned())
}

fn tiered_storage(broker: &Broker) -> Result<Arc<RemoteLogManager>, ApiError> {
    let reason =
        "backups need tiered storage: set remote.log.storage.system.enable=true on every node";
    broker
        .remote_log_manager
        .clone()
        .ok_or_else(|| ApiError::new(ErrorCode::InvalidConfig, reason))
}

/// Replies with the result of `work`. An error becomes the error response to an empty request of type `R`.
fn reply_later<R>(
    caller: &Caller,
    work: impl Future<Output = Result<R::Response<'static>, ApiError>> + 'static,
) -> Reply
where
    R: Request + Default,
    R::Response<'static>: Response,
{
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let result = work.await;
        caller.encode_delayed_result(&R::default(), result)
    }))
}
