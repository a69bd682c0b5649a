//! Request dispatch: checks that the listener serves the API, decodes the body and calls the handler.
//!
//! An API is served and advertised if and only if [`handler_for`] has an entry for it. Any other API closes the
//! connection, as in Kafka.

use crate::api::cluster::api_versions::unsupported_version_reply;
use crate::api::error_responses;
use crate::authentication::sasl;
use crate::request::caller::Caller;
use crate::request::reply_to::ReplyTo;
use crate::request::session::Session;
use crate::request::trace::RequestTrace;
use crate::{Broker, api};
use authorizer::{Operation, Resource};
use network::{ConnectionContext, Reply};
use protocol::ApiKey;
use protocol::frame::{self, HeaderError};
use protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use protocol::messages::alter_mirror_topics_request::AlterMirrorTopicsRequest;
use protocol::messages::alter_partition_request::AlterPartitionRequest;
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use protocol::wire::{Decode, Reader, Request, Response};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use types::{ApiError, MonotonicTime};

/// A function that decodes and handles the request body for one API.
/// The connection argument is absent if another broker forwarded the request. If the request is rejected before it is
/// handled, the function returns the error reply in `Err`.
type Handler =
    fn(&Arc<Broker>, &Caller, OptionalConnection<'_>, &mut Reader<'_>) -> Result<Reply, Reply>;
type OptionalConnection<'a> = Option<&'a mut ConnectionContext<Session>>;

/// Returns the Kafka APIs served on client listeners, with their versions, ordered by key.
#[must_use]
pub fn supported_apis() -> Vec<(ApiKey, RangeInclusive<i16>)> {
    let served = ApiKey::ALL
        .iter()
        .filter(|key| !key.is_extension() && is_enabled_on_listener(**key, false));
    served
        .filter_map(|key| Some((*key, supported_versions(*key)?)))
        .collect()
}

/// Returns whether `key` is served on a listener of this kind.
pub(crate) fn is_enabled_on_listener(key: ApiKey, controller_listener: bool) -> bool {
    let belongs_to_listener = if controller_listener {
        key.on_controller()
    } else {
        key.on_broker()
    };

    belongs_to_listener && handler_for(key).is_some()
}

/// Returns the versions of API `key` that this node supports, which are all versions that Kafka marks as stable.
pub(crate) fn supported_versions(key: ApiKey) -> Option<RangeInclusive<i16>> {
    key.stable_versions()
}

/// Handles one request frame, without its length prefix, that arrived at `now`.
pub(crate) fn handle_request(
    broker: &Arc<Broker>,
    cx: &mut ConnectionContext<Session>,
    bytes: &[u8],
    now: MonotonicTime,
    trace: &Rc<RequestTrace>,
) -> Reply {
    // A password that was checked on a worker thread could not update the session from there.
    if let Some(sasl_state) = cx.session.sasl()
        && let Some(login) = sasl_state.verified.take()
    {
        cx.session.apply_login(login);
    }
    if let Some(sasl_state) = cx.session.sasl()
        && sasl_state.expects_raw_token()
    {
        return sasl::handle_raw_token(broker, cx, bytes);
    }

    let mut reader = Reader::new(bytes);
    let header = match frame::decode_request_header(&mut reader) {
        Ok(header) => header,
        // A client sends ApiVersions before it knows which versions the broker supports, so it gets a response that
        // lists them (KIP-511).
        Err(HeaderError::UnsupportedVersion {
            key,
            correlation_id,
            ..
        }) if key == ApiKey::ApiVersions.code() => {
            return unsupported_version_reply(correlation_id);
        }
        Err(error) => return Reply::Close(error.to_string()),
    };
    let Some(key) = ApiKey::from_code(header.key) else {
        return Reply::Close(format!("unknown API key {}", header.key));
    };

    if let Err(reason) = cx.session.check_request_allowed(key, now) {
        return Reply::Close(reason.into());
    }

    let reply_to = ReplyTo {
        key,
        version: header.version,
        correlation_id: header.correlation_id,
    };
    let handler = match select_handler(broker, cx, reply_to) {
        Ok(handler) => handler,
        Err(rejection) => return rejection,
    };

    let caller = cx
        .session
        .caller_for_request(header.client_id.as_deref(), reply_to)
        .with_next_request_pending(cx.has_next_frame)
        .with_trace(trace);
    handler(broker, &caller, Some(cx), &mut reader).unwrap_or_else(|rejection| rejection)
}

/// Returns the handler for a request, or the reply that rejects it if this listener cannot serve it now.
fn select_handler(
    broker: &Broker,
    cx: &ConnectionContext<Session>,
    reply_to: ReplyTo,
) -> Result<Handler, Reply> {
    let ReplyTo {
        key,
        version,
        correlation_id,
    } = reply_to;
    let is_controller_listener = cx.session.is_on_controller_listener();

    let Some(handler) = enabled_handler(key, is_controller_listener) else {
        let reason = format!(
            "{} is not enabled on listener {}",
            key.name(),
            cx.peer.listener
        );
        return Err(Reply::Close(reason));
    };

    let is_supported = supported_versions(key).is_some_and(|versions| versions.contains(&version));
    if !is_supported {
        if key == ApiKey::ApiVersions {
            return Err(unsupported_version_reply(correlation_id));
        }
        let reason = format!("{} version {version} is not supported", key.name());
        return Err(Reply::Close(reason));
    }

    // Controller listeners are exempt, because the quorum must form before any broker can be unfenced.
    if !is_controller_listener && !broker.context.was_ever_unfenced() {
        let reason =
            "the broker is not ready for requests: it is still catching up with the cluster";
        return Err(Reply::Close(reason.to_owned()));
    }

    // A broker with a stalled disk may not learn that it has lost its leaderships. It would keep naming itself as the
    // leader and acknowledge `acks=1` records that are later truncated. Closing makes clients ask another broker.
    if !is_controller_listener && broker.context.wants_fencing() {
        let reason = "the broker is out of service: one of its disks has stalled";
        return Err(Reply::Close(reason.to_owned()));
    }

    Ok(handler)
}

/// Returns the handler for `key`, if a listener of this kind serves it.
fn enabled_handler(key: ApiKey, is_controller_listener: bool) -> Option<Handler> {
    if !is_enabled_on_listener(key, is_controller_listener) {
        return None;
    }

    handler_for(key)
}

/// Handles a request that another broker forwarded in an Envelope. `body` starts after the request header.
pub(crate) fn handle_forwarded(
    broker: &Arc<Broker>,
    caller: &Caller,
    body: &mut Reader<'_>,
) -> Reply {
    let key = caller.api_key();
    let is_controller_listener = true;
    let Some(handler) = enabled_handler(key, is_controller_listener) else {
        return Reply::Close(format!("{} is not supported", key.name()));
    };

    handler(broker, caller, None, body).unwrap_or_else(|rejection| rejection)
}

/// Decodes a request and checks the cluster-level ACL that its API requires, if any.
fn decode<'a, T>(caller: &Caller, body: &mut Reader<'a>) -> Result<T, Reply>
where
    T: Request + Decode<'a>,
    T::Response<'static>: Response,
{
    decode_with_error_response(caller, body, |request: &T, error| {
        request.error_response(caller.version(), error)
    })
}

/// Decodes like [`decode`], with a custom response for an unauthorized caller.
fn decode_with_error_response<'a, T>(
    caller: &Caller,
    body: &mut Reader<'a>,
    error_response: impl Fn(&T, &ApiError) -> T::Response<'static>,
) -> Result<T, Reply>
where
    T: Request + Decode<'a>,
    T::Response<'static>: Response,
{
    let key = caller.api_key();
    let version = caller.version();

    let request = T::decode(body, version).map_err(|error| {
        let name = key.name();
        Reply::Close(format!(
            "failed to decode {name} v{version} request: {error}"
        ))
    })?;

    if let Some(operation) = required_cluster_operation(key)
        && let Err(error) = caller.check(operation, Resource::CLUSTER)
    {
        return Err(caller.reply_now(&error_response(&request, &error)));
    }

    Ok(request)
}

/// Returns the operation on the cluster resource that a caller must be authorized for to use this API, if any. ACLs on
/// topics, groups and other resources are checked by the handlers.
fn required_cluster_operation(key: ApiKey) -> Option<Operation> {
    use ApiKey as Key;

    let operation = match key {
        Key::DescribeAcls
        | Key::DescribeMirrors
        | Key::DescribeQuorum
        | Key::DescribeUserScramCredentials
        | Key::ListPartitionReassignments => Operation::Describe,

        Key::AddRaftVoter
        | Key::AlterMirror
        | Key::AlterPartitionReassignments
        | Key::AlterReplicaLogDirs
        | Key::AlterUserScramCredentials
        | Key::CreateAcls
        | Key::DeleteAcls
        | Key::ElectLeaders
        | Key::RemoveRaftVoter
        | Key::UnregisterBroker
        | Key::UnregisterController
        | Key::UpdateFeatures
        | Key::VerifyMirror => Operation::Alter,

        Key::DescribeClientQuotas | Key::ListConfigResources => Operation::DescribeConfigs,
        Key::AlterClientQuotas => Operation::AlterConfigs,

        Key::AllocateProducerIds
        | Key::AlterMirrorTopics
        | Key::AlterPartition
        | Key::AssignReplicasToDirs
        | Key::BeginQuorumEpoch
        | Key::BrokerHeartbeat
        | Key::BrokerRegistration
        | Key::ControllerRegistration
        | Key::DeleteShareGroupState
        | Key::EndQuorumEpoch
        | Key::Envelope
        | Key::FetchSnapshot
        | Key::InitializeShareGroupState
        | Key::PrepareBackup
        | Key::ReadShareGroupState
        | Key::ReadShareGroupStateSummary
        | Key::RestoreMetadata
        | Key::RestorePartition
        | Key::SyncMirrorReplicas
        | Key::UpdateRaftVoter
        | Key::Vote
        | Key::WriteShareGroupState => Operation::ClusterAction,

        _ => return None,
    };

    Some(operation)
}

/// Returns the request's connection. Fails for a forwarded request, which has none.
fn require_connection<'a>(
    cx: OptionalConnection<'a>,
) -> Result<&'a mut ConnectionContext<Session>, Reply> {
    cx.ok_or_else(|| {
        Reply::Close(
            "a connection-specific request cannot be forwarded by another broker".to_owned(),
        )
    })
}

/// Handles a Fetch, which reads the metadata log on a controller listener and topics on any other listener.
fn handle_fetch(
    broker: &Arc<Broker>,
    caller: &Caller,
    cx: OptionalConnection<'_>,
    body: &mut Reader<'_>,
) -> Result<Reply, Reply> {
    let request = decode(caller, body)?;

    if !caller.is_on_controller_listener() {
        let session = cx.map(|cx| &mut cx.session);
        return Ok(api::records::fetch::handle(
            broker, caller, session, &request,
        ));
    }

    // Only nodes may read the metadata log. `decode` cannot check this, because consumers use the same API.
    if let Err(error) = caller.check(Operation::ClusterAction, Resource::CLUSTER) {
        return Err(caller.reply_error(&request, &error));
    }
    Ok(api::nodes::handle_metadata_fetch(
        &broker.context,
        caller,
        &request,
    ))
}

/// Returns the handler for an API. This is the only list of served APIs.
#[rustfmt::skip] // the table is easier to read with one line per API
fn handler_for(key: ApiKey) -> Option<Handler> {
    let handler: Handler = match key {
        ApiKey::Produce => |broker, caller, _, body| Ok(api::records::produce::handle(broker, caller, &decode(caller, body)?)),
        ApiKey::Fetch => handle_fetch,
        ApiKey::ListOffsets => |broker, caller, _, body| Ok(api::records::list_offsets::handle(broker, caller, decode(caller, body)?)),
        ApiKey::Metadata => |broker, caller, cx, body| Ok(api::topics::metadata::handle(broker, caller, cx.map(|cx| &cx.client), decode(caller, body)?)),
        ApiKey::ApiVersions => |broker, caller, cx, body| Ok(api::cluster::api_versions::handle(&broker.context, caller, require_connection(cx)?, &decode(caller, body)?)),
        ApiKey::DescribeAcls => |broker, caller, _, body| Ok(api::cluster::acls::describe(&broker.context, caller, &decode(caller, body)?)),
        ApiKey::CreateAcls => |broker, caller, _, body| Ok(api::cluster::acls::create(&broker.context, caller, decode(caller, body)?)),
        ApiKey::DeleteAcls => |broker, caller, _, body| Ok(api::cluster::acls::delete(&broker.context, caller, decode(caller, body)?)),
        ApiKey::DescribeClientQuotas => |broker, caller, _, body| Ok(api::cluster::client_quotas::describe(&broker.context, caller, &decode_with_error_response(caller, body, error_responses::describe_quotas)?)),
        ApiKey::AlterClientQuotas => |broker, caller, _, body| Ok(api::cluster::client_quotas::alter(&broker.context, caller, decode(caller, body)?)),
        ApiKey::SaslHandshake => |broker, caller, cx, body| Ok(sasl::handle_handshake(broker, caller, require_connection(cx)?, &decode(caller, body)?)),
        ApiKey::SaslAuthenticate => |broker, caller, cx, body| Ok(sasl::handle_authenticate(broker, caller, require_connection(cx)?, &decode(caller, body)?)),
        ApiKey::DescribeUserScramCredentials => |broker, caller, _, body| Ok(api::cluster::scram::describe(&broker.context, caller, &decode_with_error_response(caller, body, error_responses::describe_scram)?)),
        ApiKey::AlterUserScramCredentials => |broker, caller, _, body| Ok(api::cluster::scram::alter(&broker.context, caller, decode(caller, body)?)),
        ApiKey::CreateDelegationToken => |broker, caller, _, body| Ok(api::cluster::tokens::create(broker, caller, decode(caller, body)?)),
        ApiKey::RenewDelegationToken => |broker, caller, _, body| Ok(api::cluster::tokens::renew(broker, caller, decode(caller, body)?)),
        ApiKey::ExpireDelegationToken => |broker, caller, _, body| Ok(api::cluster::tokens::expire(broker, caller, decode(caller, body)?)),
        ApiKey::DescribeDelegationToken => |broker, caller, _, body| Ok(api::cluster::tokens::describe(broker, caller, &decode(caller, body)?)),
        ApiKey::CreateTopics => |broker, caller, _, body| Ok(api::topics::create_topics::handle(&broker.context, caller, decode(caller, body)?)),
        ApiKey::DeleteTopics => |broker, caller, _, body| Ok(api::topics::delete_topics::handle(&broker.context, caller, decode(caller, body)?)),
        ApiKey::DeleteRecords => |broker, caller, _, body| Ok(api::records::delete_records::handle(&broker.replica_manager, caller, decode(caller, body)?)),
        ApiKey::InitProducerId => |broker, caller, _, body| Ok(api::transactions::init_producer_id::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::AddPartitionsToTxn => |broker, caller, _, body| Ok(api::transactions::add_partitions::handle(broker, caller, &decode(caller, body)?)),
        ApiKey::AddOffsetsToTxn => |broker, caller, _, body| Ok(api::transactions::add_partitions::handle_offsets(broker, caller, &decode(caller, body)?)),
        ApiKey::EndTxn => |broker, caller, _, body| Ok(api::transactions::end_txn::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::WriteTxnMarkers => |broker, caller, _, body| Ok(api::transactions::write_markers::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::DescribeTransactions => |broker, caller, _, body| Ok(api::transactions::describe::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::ListTransactions => |broker, caller, _, body| Ok(api::transactions::describe::handle_list(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::OffsetForLeaderEpoch => |broker, caller, _, body| Ok(api::records::offset_for_leader_epoch::handle(&broker.replica_manager, caller, &decode(caller, body)?)),
        ApiKey::DescribeConfigs => |broker, caller, _, body| Ok(api::configs::describe_configs::handle(broker, caller, &decode(caller, body)?)),
        ApiKey::AlterConfigs => |broker, caller, _, body| Ok(api::configs::alter_configs::handle_legacy(broker, caller, decode(caller, body)?)),
        ApiKey::DescribeLogDirs => |broker, caller, _, body| Ok(api::cluster::describe_log_dirs::handle(broker, caller, &decode(caller, body)?)),
        ApiKey::AlterReplicaLogDirs => |broker, caller, _, body| Ok(api::cluster::alter_log_dirs::handle(&broker.replica_manager, caller, &decode(caller, body)?)),
        ApiKey::CreatePartitions => |broker, caller, _, body| Ok(api::topics::create_partitions::handle(&broker.context, caller, decode(caller, body)?)),
        ApiKey::IncrementalAlterConfigs => |broker, caller, _, body| Ok(api::configs::alter_configs::handle_incremental(broker, caller, decode(caller, body)?)),
        ApiKey::DescribeQuorum => |broker, caller, _, body| Ok(api::cluster::describe_quorum::handle(&broker.context, caller, decode(caller, body)?)),
        ApiKey::UpdateFeatures => |broker, caller, _, body| Ok(api::cluster::update_features::handle(&broker.context, caller, decode(caller, body)?)),
        ApiKey::DescribeCluster => |broker, caller, _, body| Ok(api::cluster::describe_cluster::handle(broker, caller, &decode(caller, body)?)),
        ApiKey::DescribeProducers => |broker, caller, _, body| Ok(api::records::describe_producers::handle(&broker.replica_manager, caller, &decode(caller, body)?)),
        ApiKey::ListConfigResources => |broker, caller, _, body| Ok(api::configs::list_config_resources::handle(&broker.context, caller, &decode(caller, body)?)),
        ApiKey::GetTelemetrySubscriptions => |broker, caller, cx, body| Ok(api::cluster::client_metrics::handle_get_subscriptions(broker, caller, &require_connection(cx)?.client, &decode(caller, body)?)),
        ApiKey::PushTelemetry => |broker, caller, cx, body| Ok(api::cluster::client_metrics::handle_push_telemetry(broker, caller, &require_connection(cx)?.client, &decode(caller, body)?)),
        ApiKey::DescribeTopicPartitions => |broker, caller, _, body| Ok(api::topics::describe_topic_partitions::handle(broker, caller, decode(caller, body)?)),
        ApiKey::ElectLeaders => |broker, caller, _, body| Ok(api::topics::elect_leaders::handle(&broker.context, caller, decode_with_error_response(caller, body, |request, error| error_responses::elect_leaders(request, caller.version(), error))?)),
        ApiKey::AlterPartitionReassignments => |broker, caller, _, body| Ok(api::topics::reassignments::alter(&broker.context, caller, decode_with_error_response(caller, body, error_responses::alter_reassignments)?)),
        ApiKey::ListPartitionReassignments => |broker, caller, _, body| Ok(api::topics::reassignments::list(&broker.context, caller, decode(caller, body)?)),
        ApiKey::UnregisterBroker => |broker, caller, _, body| Ok(api::cluster::unregister::handle_unregister_broker(&broker.context, caller, decode(caller, body)?)),
        ApiKey::UnregisterController => |broker, caller, _, body| Ok(api::cluster::unregister::handle_unregister_controller(&broker.context, caller, decode(caller, body)?)),
        _ => return inter_node_api_handler(key).or_else(|| group_api_handler(key)),
    };
    Some(handler)
}

/// Returns the handler for an inter-node or quorum membership API.
#[rustfmt::skip] // the table is easier to read with one line per API
fn inter_node_api_handler(key: ApiKey) -> Option<Handler> {
    let handler: Handler = match key {
        ApiKey::Envelope => |broker, caller, _, body| Ok(api::envelope::handle(broker, caller, &decode(caller, body)?)),
        ApiKey::Vote => |broker, caller, _, body| Ok(api::nodes::handle_vote(&broker.context, caller, &decode(caller, body)?)),
        ApiKey::BeginQuorumEpoch => |broker, caller, _, body| Ok(api::nodes::begin_quorum_epoch(&broker.context, caller, &decode(caller, body)?)),
        ApiKey::EndQuorumEpoch => |broker, caller, _, body| Ok(api::nodes::end_quorum_epoch(&broker.context, caller, &decode(caller, body)?)),
        ApiKey::FetchSnapshot => |broker, caller, _, body| Ok(api::nodes::fetch_snapshot(&broker.context, caller, decode(caller, body)?)),
        ApiKey::AlterPartition => |broker, caller, _, body| Ok(api::nodes::handle_on_controller(&broker.context, caller, decode::<AlterPartitionRequest>(caller, body)?)),
        ApiKey::BrokerRegistration => |broker, caller, _, body| Ok(api::nodes::handle_on_controller(&broker.context, caller, decode::<BrokerRegistrationRequest<'_>>(caller, body)?.into_owned())),
        ApiKey::BrokerHeartbeat => |broker, caller, _, body| Ok(api::nodes::handle_broker_heartbeat(&broker.context, caller, decode(caller, body)?)),
        ApiKey::AllocateProducerIds => |broker, caller, _, body| Ok(api::nodes::handle_on_controller(&broker.context, caller, decode::<AllocateProducerIdsRequest>(caller, body)?)),
        ApiKey::ControllerRegistration => |broker, caller, _, body| Ok(api::nodes::handle_on_controller(&broker.context, caller, decode::<ControllerRegistrationRequest<'_>>(caller, body)?.into_owned())),
        ApiKey::AssignReplicasToDirs => |broker, caller, _, body| Ok(api::nodes::handle_on_controller(&broker.context, caller, decode::<AssignReplicasToDirsRequest>(caller, body)?)),
        ApiKey::ClusterBackup => |broker, caller, _, body| Ok(api::cluster::backup::describe_or_start(broker, caller, &decode(caller, body)?)),
        ApiKey::PrepareBackup => |broker, caller, _, body| Ok(api::cluster::backup::prepare(broker, caller, decode(caller, body)?)),
        ApiKey::RestorePartition => |broker, caller, _, body| Ok(api::cluster::backup::restore_partition(broker, caller, decode(caller, body)?)),
        ApiKey::RestoreMetadata => |broker, caller, _, body| Ok(api::cluster::backup::restore_metadata(&broker.context, caller, decode(caller, body)?)),
        ApiKey::AddRaftVoter => |broker, caller, _, body| Ok(api::cluster::raft_voters::add(&broker.context, caller, decode(caller, body)?)),
        ApiKey::RemoveRaftVoter => |broker, caller, _, body| Ok(api::cluster::raft_voters::remove(&broker.context, caller, decode(caller, body)?)),
        ApiKey::UpdateRaftVoter => |broker, caller, _, body| Ok(api::cluster::raft_voters::update(&broker.context, caller, decode(caller, body)?)),
        ApiKey::AlterMirror => |broker, caller, _, body| Ok(api::cluster::mirrors::alter(broker, caller, decode(caller, body)?)),
        ApiKey::DescribeMirrors => |broker, caller, _, body| Ok(api::cluster::mirrors::describe(broker, caller, &decode(caller, body)?)),
        ApiKey::VerifyMirror => |broker, caller, _, body| Ok(api::cluster::mirrors::verify(broker, caller, decode(caller, body)?)),
        ApiKey::AlterMirrorTopics => |broker, caller, _, body| Ok(api::nodes::handle_on_controller(&broker.context, caller, decode::<AlterMirrorTopicsRequest<'_>>(caller, body)?.into_owned())),
        ApiKey::SyncMirrorReplicas => |broker, caller, _, body| Ok(api::cluster::mirrors::sync_replicas(broker, caller, decode(caller, body)?)),
        _ => return None,
    };
    Some(handler)
}

/// Returns the handler for a group API.
#[rustfmt::skip]
fn group_api_handler(key: ApiKey) -> Option<Handler> {
    let handler: Handler = match key {
        ApiKey::FindCoordinator => |broker, caller, _, body| Ok(api::groups::find_coordinator::handle(broker, caller, decode(caller, body)?)),
        ApiKey::OffsetCommit => |broker, caller, _, body| Ok(api::groups::offset_commit::handle(&broker.coordinators, caller, decode(caller, body)?)),
        ApiKey::OffsetFetch => |broker, caller, _, body| Ok(api::groups::offset_fetch::handle(&broker.coordinators, caller, decode(caller, body)?)),
        ApiKey::JoinGroup => |broker, caller, _, body| Ok(api::groups::join_group::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::Heartbeat => |broker, caller, _, body| Ok(api::groups::heartbeat::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::LeaveGroup => |broker, caller, _, body| Ok(api::groups::leave_group::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::SyncGroup => |broker, caller, _, body| Ok(api::groups::sync_group::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::DescribeGroups => |broker, caller, _, body| Ok(api::groups::describe_groups::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::ListGroups => |broker, caller, _, body| Ok(api::groups::list_groups::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::DeleteGroups => |broker, caller, _, body| Ok(api::groups::delete_groups::handle(broker, caller, &decode(caller, body)?)),
        ApiKey::ConsumerGroupHeartbeat => |broker, caller, _, body| Ok(api::groups::consumer_group_heartbeat::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::ConsumerGroupDescribe => |broker, caller, _, body| Ok(api::groups::consumer_group_describe::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::StreamsGroupHeartbeat => |broker, caller, _, body| Ok(api::groups::streams_group_heartbeat::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::StreamsGroupDescribe => |broker, caller, _, body| Ok(api::groups::streams_group_describe::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::StreamsGroupTopologyDescriptionUpdate => |broker, caller, _, body| Ok(api::groups::streams_topology_description::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::OffsetDelete => |broker, caller, _, body| Ok(api::groups::offset_delete::handle(&broker.coordinators, caller, decode(caller, body)?)),
        ApiKey::ShareGroupHeartbeat => |broker, caller, _, body| Ok(api::share_groups::heartbeat::handle(broker, caller, &decode(caller, body)?)),
        ApiKey::ShareGroupDescribe => |broker, caller, _, body| Ok(api::share_groups::describe::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::ShareFetch => |broker, caller, cx, body| Ok(api::share_groups::fetch::handle(broker, caller, require_connection(cx)?, &decode(caller, body)?)),
        ApiKey::ShareAcknowledge => |broker, caller, _, body| Ok(api::share_groups::acknowledge::handle(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::InitializeShareGroupState => |broker, caller, _, body| Ok(api::share_groups::states::initialize(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::ReadShareGroupState => |broker, caller, _, body| Ok(api::share_groups::states::read(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::WriteShareGroupState => |broker, caller, _, body| Ok(api::share_groups::states::write(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::DeleteShareGroupState => |broker, caller, _, body| Ok(api::share_groups::states::delete(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::ReadShareGroupStateSummary => |broker, caller, _, body| Ok(api::share_groups::states::read_summary(&broker.coordinators, caller, &decode(caller, body)?)),
        ApiKey::DescribeShareGroupOffsets => |broker, caller, _, body| Ok(api::share_groups::offsets::describe(broker, caller, decode(caller, body)?)),
        ApiKey::AlterShareGroupOffsets => |broker, caller, _, body| Ok(api::share_groups::offsets::alter(broker, caller, decode(caller, body)?)),
        ApiKey::DeleteShareGroupOffsets => |broker, caller, _, body| Ok(api::share_groups::offsets::delete(broker, caller, decode(caller, body)?)),
        ApiKey::TxnOffsetCommit => |broker, caller, _, body| Ok(api::groups::txn_offset_commit::handle(&broker.coordinators, caller, decode(caller, body)?)),
        _ => return None,
    };
    Some(handler)
}
