//! The Kafka protocol requests that the controller handles, whether they come from the local broker, clients or other
//! nodes.

use crate::request_context::{ChargeMutationQuota, ControllerRequestContext};
use crate::{Controller, ControllerResult, DeadLetterAuthor, ResponseProgress};
use protocol::custom_tagged_fields::DISK_REPORT_TAG;
use protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use protocol::messages::alter_client_quotas_request::AlterClientQuotasRequest;
use protocol::messages::alter_configs_request::AlterConfigsRequest;
use protocol::messages::alter_mirror_request::AlterMirrorRequest;
use protocol::messages::alter_mirror_topics_request::AlterMirrorTopicsRequest;
use protocol::messages::alter_partition_reassignments_request::AlterPartitionReassignmentsRequest;
use protocol::messages::alter_partition_request::AlterPartitionRequest;
use protocol::messages::alter_user_scram_credentials_request::AlterUserScramCredentialsRequest;
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use protocol::messages::create_acls_request::CreateAclsRequest;
use protocol::messages::create_delegation_token_request::CreateDelegationTokenRequest;
use protocol::messages::create_partitions_request::CreatePartitionsRequest;
use protocol::messages::create_topics_request::CreateTopicsRequest;
use protocol::messages::delete_acls_request::DeleteAclsRequest;
use protocol::messages::delete_topics_request::DeleteTopicsRequest;
use protocol::messages::elect_leaders_request::ElectLeadersRequest;
use protocol::messages::expire_delegation_token_request::ExpireDelegationTokenRequest;
use protocol::messages::incremental_alter_configs_request::IncrementalAlterConfigsRequest;
use protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use protocol::messages::renew_delegation_token_request::RenewDelegationTokenRequest;
use protocol::messages::restore_metadata_request::RestoreMetadataRequest;
use protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use protocol::messages::unregister_controller_request::UnregisterControllerRequest;
use protocol::messages::update_features_request::UpdateFeaturesRequest;
use protocol::wire::Request;
use types::ApiError;

/// A mutation quota that never throttles, used for the requests that cluster nodes make themselves.
pub const UNLIMITED_QUOTA: ChargeMutationQuota<'static> = &|_| Ok(());

/// A request that the active controller handles.
pub trait ControllerRequest: Request {
    /// Handles the request, or the next part of a request that changes many partitions, and returns its records and
    /// response. While the response is incomplete, apply the records and call this method again with that response as
    /// `partial`. The controller may handle other requests in between.
    ///
    /// # Errors
    ///
    /// Fails if the entire request, or all that remains of it, is rejected.
    fn handle(
        &self,
        controller: &mut Controller,
        ctx: &ControllerRequestContext<'_>,
        partial: Option<Self::Response<'static>>,
    ) -> Result<ControllerResult<ResponseProgress<Self::Response<'static>>>, ApiError>;
}

impl ControllerRequest for BrokerRegistrationRequest<'_> {
    fn handle(
        &self,
        controller: &mut Controller,
        ctx: &ControllerRequestContext<'_>,
        _: Option<Self::Response<'static>>,
    ) -> Result<ControllerResult<ResponseProgress<Self::Response<'static>>>, ApiError> {
        let ControllerResult { records, response } =
            controller.register_broker(ctx.now, self, ctx.log_end)?;
        let is_complete = response.broker_epoch >= 0;
        Ok(ControllerResult {
            records,
            response: ResponseProgress {
                response,
                is_complete,
            },
        })
    }
}

impl ControllerRequest for AlterPartitionRequest {
    fn handle(
        &self,
        controller: &mut Controller,
        _: &ControllerRequestContext<'_>,
        partial: Option<Self::Response<'static>>,
    ) -> Result<ControllerResult<ResponseProgress<Self::Response<'static>>>, ApiError> {
        controller.alter_partition(self, partial.unwrap_or_default())
    }
}

impl ControllerRequest for ElectLeadersRequest<'_> {
    fn handle(
        &self,
        controller: &mut Controller,
        _: &ControllerRequestContext<'_>,
        partial: Option<Self::Response<'static>>,
    ) -> Result<ControllerResult<ResponseProgress<Self::Response<'static>>>, ApiError> {
        Ok(controller.elect_leaders(self, partial.unwrap_or_default()))
    }
}

/// Implements `ControllerRequest` for each request type with the given handler, which handles it in one part.
macro_rules! decided {
    ($($request:ty: |$this:ident, $controller:ident, $ctx:ident| $decide:expr;)+) => {$(
        impl ControllerRequest for $request {
            fn handle(
                &self,
                $controller: &mut Controller,
                $ctx: &ControllerRequestContext<'_>,
                _: Option<Self::Response<'static>>,
            ) -> Result<ControllerResult<ResponseProgress<Self::Response<'static>>>, ApiError> {
                let $this = self;
                in_one_part($decide)
            }
        }
    )+};
}

fn in_one_part<R>(
    result: Result<ControllerResult<R>, ApiError>,
) -> Result<ControllerResult<ResponseProgress<R>>, ApiError> {
    let ControllerResult { records, response } = result?;
    Ok(ControllerResult {
        records,
        response: ResponseProgress {
            response,
            is_complete: true,
        },
    })
}

decided! {
    CreateTopicsRequest<'_>: |request, controller, ctx| Ok(controller.create_topics(request, ctx.charge_quota));
    CreatePartitionsRequest<'_>: |request, controller, ctx| Ok(controller.create_partitions(request, ctx.charge_quota));
    DeleteTopicsRequest<'_>: |request, controller, ctx| {
        Ok(controller.delete_topics(request, ctx.version, ctx.charge_quota))
    };
    AlterConfigsRequest<'_>: |request, controller, ctx| {
        Ok(controller.alter_configs(request, DeadLetterAuthor::from_request(ctx).as_ref()))
    };
    IncrementalAlterConfigsRequest<'_>: |request, controller, ctx| {
        Ok(controller.incremental_alter_configs(request, DeadLetterAuthor::from_request(ctx).as_ref()))
    };
    CreateAclsRequest<'_>: |request, controller, _ctx| Ok(controller.create_acls(request));
    DeleteAclsRequest<'_>: |request, controller, _ctx| Ok(controller.delete_acls(request));
    AlterClientQuotasRequest<'_>: |request, controller, _ctx| Ok(controller.alter_client_quotas(request));
    UpdateFeaturesRequest<'_>: |request, controller, ctx| {
        Ok(controller.update_features(request, ctx.version, ctx.kraft_version))
    };
    ControllerRegistrationRequest<'_>: |request, controller, _ctx| Ok(controller.register_controller(request));
    BrokerHeartbeatRequest: |request, controller, ctx| controller.heartbeat(ctx.now, request);
    UnregisterBrokerRequest: |request, controller, _ctx| controller.unregister_broker(request);
    UnregisterControllerRequest: |request, controller, _ctx| controller.unregister_controller(request);
    AlterPartitionReassignmentsRequest<'_>: |request, controller, _ctx| Ok(controller.alter_reassignments(request));
    ListPartitionReassignmentsRequest<'_>: |request, controller, _ctx| Ok(controller.list_reassignments(request));
    AssignReplicasToDirsRequest: |request, controller, ctx| match request.unknown_tags.get(DISK_REPORT_TAG) {
        Some(report) => controller.report_disks(ctx.now, request, report),
        None => controller.assign_directories(request),
    };
    AlterUserScramCredentialsRequest<'_>: |request, controller, _ctx| Ok(controller.alter_scram_credentials(request));
    RestoreMetadataRequest<'_>: |request, controller, _ctx| controller.restore_metadata(request);
    CreateDelegationTokenRequest<'_>: |request, controller, ctx| Ok(controller.create_token(request, ctx));
    RenewDelegationTokenRequest<'_>: |request, controller, ctx| controller.renew_token(request, ctx);
    ExpireDelegationTokenRequest<'_>: |request, controller, ctx| controller.expire_token(request, ctx);
    AlterMirrorRequest<'_>: |request, controller, _ctx| controller.alter_mirror(request);
    AlterMirrorTopicsRequest<'_>: |request, controller, _ctx| controller.alter_mirror_topics(request);
    AllocateProducerIdsRequest: |request, controller, _ctx| controller.allocate_producer_ids(request);
}
