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
    let allowed = caller
        .check(operation, Resource::CLUSTER)
        .and_then(|()| tiered_storage(broker));
    match allowed.and_then(|remote_logs| {
        remote_logs.describe_or_start_backup(&broker.context, request.start)
    }) {
        Ok(response) => caller.reply_now(&response),
        Err(error) => caller.reply_error(request, &error),
    }
}

pub(crate) fn prepare(broker: &Broker, caller: &Caller, request: PrepareBackupRequest) -> Reply {
    let (remote_logs, manager) = (tiered_storage(broker), Arc::clone(&broker.replica_manager));
    reply_later::<PrepareBackupRequest>(caller, async move {
        remote_logs?.prepare_backup(manager, request).await
    })
}

pub(crate) fn restore_partition(
    broker: &Broker,
    caller: &Caller,
    request: RestorePartitionRequest<'_>,
) -> Reply {
    let (remote_logs, manager) = (tiered_storage(broker), Arc::clone(&broker.replica_manager));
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

    crate::api::reply_via_controller(context, caller, TIMEOUT_MS, request.into_owned())
}

fn tiered_storage(broker: &Broker) -> Result<Arc<RemoteLogManager>, ApiError> {
    let reason =
        "backups need tiered storage: set remote.log.storage.system.enable=true on every node";
    broker
        .remote_log_manager
        .clone()
        .ok_or_else(|| ApiError::new(ErrorCode::InvalidConfig, reason))
}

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
        caller.encode_delayed(
            &work
                .await
                .unwrap_or_else(|error| R::default().error_response(caller.version(), &error)),
        )
    }))
}
