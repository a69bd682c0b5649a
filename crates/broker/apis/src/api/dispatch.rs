//! Request dispatch: checks that the listener serves the API, decodes the body and calls the handler.
//!
//! An API is served and advertised if and only if [`handler_for`] has an entry for it. Any other API closes the
//! connection, as in Kafka.

use crate::api::cluster::api_versions::unsupported_version_reply;
use crate::api::component::Component;
use crate::api::error_responses;
use crate::authentication::sasl::{self, SaslNode};
use crate::request::caller::Caller;
use crate::request::reply_to::ReplyTo;
use crate::request::session::Session;
use crate::request::trace::RequestTrace;
use crate::{Broker, api};
use authorizer::{Operation, Resource};
use controller::ControllerRequest;
use network::{ClientSoftware, ConnectionContext, Reply};
use protocol::ApiKey;
use protocol::frame::{self, HeaderError};
use protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use protocol::messages::alter_mirror_topics_request::AlterMirrorTopicsRequest;
use protocol::messages::alter_partition_request::AlterPartitionRequest;
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use protocol::wire::{Decode, Reader, Request, Response};
use std::convert::identity;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use types::{ApiError, MonotonicTime};

/// A function that decodes and handles the request body for one API. If the request is rejected before it is handled,
/// the function returns the error reply in `Err`.
type Handler = fn(Call<'_, '_>) -> Result<Reply, Reply>;
/// The connection of a request. It is absent if another broker forwarded the request.
type OptionalConnection<'a> = Option<&'a mut ConnectionContext<Session>>;

/// A request whose body has not been decoded yet.
struct Call<'a, 'b> {
    broker: &'a Arc<Broker>,
    caller: &'a Caller,
    connection: OptionalConnection<'a>,
    body: &'a mut Reader<'b>,
}

/// Each method decodes the request type that `handle` takes, and calls it with the part of the broker that it takes.
impl<'b> Call<'_, 'b> {
    /// Calls a handler that takes its request by value.
    fn pass_to<C: Component, T>(
        self,
        handle: impl FnOnce(&C, &Caller, T) -> Reply,
    ) -> Result<Reply, Reply>
    where
        T: Request + Decode<'b>,
        T::Response<'static>: Response,
    {
        let request = decode(self.caller, self.body)?;
        Ok(handle(C::of(self.broker), self.caller, request))
    }

    /// Calls a handler that borrows its request.
    fn lend_to<C: Component, T>(
        self,
        handle: impl FnOnce(&C, &Caller, &T) -> Reply,
    ) -> Result<Reply, Reply>
    where
        T: Request + Decode<'b>,
        T::Response<'static>: Response,
    {
        let request = decode(self.caller, self.body)?;
        Ok(handle(C::of(self.broker), self.caller, &request))
    }

    /// Calls a handler that also needs the client's connection. Rejects a forwarded request.
    fn lend_with_connection_to<C: Component, T>(
        self,
        handle: impl FnOnce(&C, &Caller, &mut ConnectionContext<Session>, &T) -> Reply,
    ) -> Result<Reply, Reply>
    where
        T: Request + Decode<'b>,
        T::Response<'static>: Response,
    {
        let connection = require_connection(self.connection)?;
        let request = decode(self.caller, self.body)?;
        Ok(handle(
            C::of(self.broker),
            self.caller,
            connection,
            &request,
        ))
    }

    /// Calls a handler of the connection's SASL exchange. Rejects a forwarded request.
    fn lend_to_sasl<T>(
        self,
        handle: impl FnOnce(SaslNode<'_>, &Caller, &mut ConnectionContext<Session>, &T) -> Reply,
    ) -> Result<Reply, Reply>
    where
        T: Request + Decode<'b>,
        T::Response<'static>: Response,
    {
        self.lend_with_connection_to(|broker: &Broker, caller, connection, request| {
            handle(sasl_node(broker), caller, connection, request)
        })
    }

    /// Calls a handler that also needs to know the client's software. Rejects a forwarded request.
    fn lend_with_software_to<T>(
        self,
        handle: impl FnOnce(&Broker, &Caller, &ClientSoftware, &T) -> Reply,
    ) -> Result<Reply, Reply>
    where
        T: Request + Decode<'b>,
        T::Response<'static>: Response,
    {
        let software = &require_connection(self.connection)?.client;
        let request = decode(self.caller, self.body)?;
        Ok(handle(self.broker, self.caller, software, &request))
    }

    /// Submits the request to this node's controller, which needs it without borrowed data.
    fn pass_to_controller<T, R>(self, into_owned: impl FnOnce(T) -> R) -> Result<Reply, Reply>
    where
        T: Request + Decode<'b>,
        T::Response<'static>: Response,
        R: ControllerRequest + 'static,
        R::Response<'static>: Response,
    {
        let request = into_owned(decode(self.caller, self.body)?);
        Ok(api::nodes::handle_on_controller(
            &self.broker.context,
            self.caller,
            request,
        ))
    }
}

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
        return sasl::handle_raw_token(sasl_node(broker), cx, bytes);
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
    if cx.session.is_on_controller_listener() && is_sent_only_by_nodes(key) {
        cx.session.on_node_request(&caller);
    }

    let call = Call {
        broker,
        caller: &caller,
        connection: Some(cx),
        body: &mut reader,
    };
    handler(call).unwrap_or_else(|rejection| rejection)
}

/// Returns whether a request on a controller listener shows that its sender is a node.
fn is_sent_only_by_nodes(key: ApiKey) -> bool {
    matches!(
        key,
        ApiKey::BeginQuorumEpoch | ApiKey::BrokerHeartbeat | ApiKey::Fetch | ApiKey::Vote
    )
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

    let call = Call {
        broker,
        caller,
        connection: None,
        body,
    };
    handler(call).unwrap_or_else(|rejection| rejection)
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
        | Key::Replicate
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

fn sasl_node(broker: &Broker) -> SaslNode<'_> {
    SaslNode {
        authentication: &broker.authentication,
        context: &broker.context,
    }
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

/// Returns the handler for an API. These tables are the only list of served APIs.
fn handler_for(key: ApiKey) -> Option<Handler> {
    record_api_handler(key)
        .or_else(|| group_api_handler(key))
        .or_else(|| share_group_api_handler(key))
        .or_else(|| transaction_api_handler(key))
        .or_else(|| topic_api_handler(key))
        .or_else(|| quorum_api_handler(key))
        .or_else(|| controller_api_handler(key))
        .or_else(|| config_api_handler(key))
        .or_else(|| security_api_handler(key))
        .or_else(|| cluster_api_handler(key))
        .or_else(|| backup_and_mirror_api_handler(key))
}

/// Returns the handler for an API that reads, writes or deletes records.
fn record_api_handler(key: ApiKey) -> Option<Handler> {
    use api::records::{
        delete_records, describe_producers, list_offsets, offset_for_leader_epoch, produce,
        replicate,
    };

    let handler: Handler = match key {
        ApiKey::Produce => |call| call.lend_to(produce::handle),
        ApiKey::Fetch => handle_fetch,
        ApiKey::Replicate => |call| call.lend_with_connection_to(replicate::handle),
        ApiKey::ListOffsets => |call| call.pass_to(list_offsets::handle),
        ApiKey::DeleteRecords => |call| call.pass_to(delete_records::handle),
        ApiKey::OffsetForLeaderEpoch => |call| call.lend_to(offset_for_leader_epoch::handle),
        ApiKey::DescribeProducers => |call| call.lend_to(describe_producers::handle),
        _ => return None,
    };
    Some(handler)
}

/// Returns the handler for an API that describes or changes topics.
fn topic_api_handler(key: ApiKey) -> Option<Handler> {
    use api::topics::{
        create_partitions, create_topics, delete_topics, describe_topic_partitions, reassignments,
    };

    let handler: Handler = match key {
        ApiKey::Metadata => handle_metadata,
        ApiKey::CreateTopics => |call| call.pass_to(create_topics::handle),
        ApiKey::DeleteTopics => |call| call.pass_to(delete_topics::handle),
        ApiKey::CreatePartitions => |call| call.pass_to(create_partitions::handle),
        ApiKey::DescribeTopicPartitions => |call| call.pass_to(describe_topic_partitions::handle),
        ApiKey::ElectLeaders => handle_elect_leaders,
        ApiKey::AlterPartitionReassignments => handle_alter_reassignments,
        ApiKey::ListPartitionReassignments => |call| call.pass_to(reassignments::list),
        _ => return None,
    };
    Some(handler)
}

/// Returns the handler for a config or quota API.
fn config_api_handler(key: ApiKey) -> Option<Handler> {
    use api::cluster::client_quotas;
    use api::configs::{alter_configs, describe_configs, list_config_resources};

    let handler: Handler = match key {
        ApiKey::DescribeClientQuotas => handle_describe_quotas,
        ApiKey::AlterClientQuotas => |call| call.pass_to(client_quotas::alter),
        ApiKey::DescribeConfigs => |call| call.lend_to(describe_configs::handle),
        ApiKey::AlterConfigs => |call| call.pass_to(alter_configs::handle_legacy),
        ApiKey::IncrementalAlterConfigs => |call| call.pass_to(alter_configs::handle_incremental),
        ApiKey::ListConfigResources => |call| call.lend_to(list_config_resources::handle),
        _ => return None,
    };
    Some(handler)
}

/// Returns the handler for an authentication or authorization API.
fn security_api_handler(key: ApiKey) -> Option<Handler> {
    use api::cluster::{acls, tokens};

    let handler: Handler = match key {
        ApiKey::DescribeAcls => |call| call.lend_to(acls::describe),
        ApiKey::CreateAcls => |call| call.pass_to(acls::create),
        ApiKey::DeleteAcls => |call| call.pass_to(acls::delete),
        ApiKey::SaslHandshake => |call| call.lend_to_sasl(sasl::handle_handshake),
        ApiKey::SaslAuthenticate => |call| call.lend_to_sasl(sasl::handle_authenticate),
        ApiKey::DescribeUserScramCredentials => handle_describe_scram,
        ApiKey::AlterUserScramCredentials => handle_alter_scram_credentials,
        ApiKey::CreateDelegationToken => |call| call.pass_to(tokens::create),
        ApiKey::RenewDelegationToken => |call| call.pass_to(tokens::renew),
        ApiKey::ExpireDelegationToken => |call| call.pass_to(tokens::expire),
        ApiKey::DescribeDelegationToken => |call| call.lend_to(tokens::describe),
        _ => return None,
    };
    Some(handler)
}

/// Returns the handler for an API that concerns a broker or the whole cluster.
fn cluster_api_handler(key: ApiKey) -> Option<Handler> {
    use api::cluster::{
        alter_log_dirs, api_versions, client_metrics, describe_cluster, describe_log_dirs,
        unregister, update_features,
    };

    let handler: Handler = match key {
        ApiKey::ApiVersions => |call| call.lend_with_connection_to(api_versions::handle),
        ApiKey::DescribeLogDirs => |call| call.lend_to(describe_log_dirs::handle),
        ApiKey::AlterReplicaLogDirs => |call| call.lend_to(alter_log_dirs::handle),
        ApiKey::UpdateFeatures => |call| call.pass_to(update_features::handle),
        ApiKey::DescribeCluster => |call| call.lend_to(describe_cluster::handle),
        ApiKey::GetTelemetrySubscriptions => {
            |call| call.lend_with_software_to(client_metrics::handle_get_subscriptions)
        }
        ApiKey::PushTelemetry => {
            |call| call.lend_with_software_to(client_metrics::handle_push_telemetry)
        }
        ApiKey::UnregisterBroker => |call| call.pass_to(unregister::handle_unregister_broker),
        ApiKey::UnregisterController => {
            |call| call.pass_to(unregister::handle_unregister_controller)
        }
        _ => return None,
    };
    Some(handler)
}

/// Returns the handler for a Raft quorum API.
fn quorum_api_handler(key: ApiKey) -> Option<Handler> {
    use api::cluster::{describe_quorum, raft_voters};
    use api::nodes;

    let handler: Handler = match key {
        ApiKey::DescribeQuorum => |call| call.pass_to(describe_quorum::handle),
        ApiKey::Vote => |call| call.lend_to(nodes::handle_vote),
        ApiKey::BeginQuorumEpoch => |call| call.lend_to(nodes::begin_quorum_epoch),
        ApiKey::EndQuorumEpoch => |call| call.lend_to(nodes::end_quorum_epoch),
        ApiKey::FetchSnapshot => |call| call.pass_to(nodes::fetch_snapshot),
        ApiKey::AddRaftVoter => |call| call.pass_to(raft_voters::add),
        ApiKey::RemoveRaftVoter => |call| call.pass_to(raft_voters::remove),
        ApiKey::UpdateRaftVoter => |call| call.pass_to(raft_voters::update),
        _ => return None,
    };
    Some(handler)
}

/// Returns the handler for an API that other nodes call on the controller.
fn controller_api_handler(key: ApiKey) -> Option<Handler> {
    use api::{envelope, nodes};

    let handler: Handler = match key {
        ApiKey::Envelope => |call| call.lend_to(envelope::handle),
        ApiKey::AlterPartition => |call| call.pass_to_controller(identity::<AlterPartitionRequest>),
        ApiKey::BrokerRegistration => {
            |call| call.pass_to_controller(BrokerRegistrationRequest::into_owned)
        }
        ApiKey::BrokerHeartbeat => |call| call.pass_to(nodes::handle_broker_heartbeat),
        ApiKey::AllocateProducerIds => {
            |call| call.pass_to_controller(identity::<AllocateProducerIdsRequest>)
        }
        ApiKey::ControllerRegistration => {
            |call| call.pass_to_controller(ControllerRegistrationRequest::into_owned)
        }
        ApiKey::AssignReplicasToDirs => {
            |call| call.pass_to_controller(identity::<AssignReplicasToDirsRequest>)
        }
        ApiKey::AlterMirrorTopics => {
            |call| call.pass_to_controller(AlterMirrorTopicsRequest::into_owned)
        }
        _ => return None,
    };
    Some(handler)
}

/// Returns the handler for a backup, restore or mirror API.
fn backup_and_mirror_api_handler(key: ApiKey) -> Option<Handler> {
    use api::cluster::{backup, mirrors};

    let handler: Handler = match key {
        ApiKey::ClusterBackup => |call| call.lend_to(backup::describe_or_start),
        ApiKey::PrepareBackup => |call| call.pass_to(backup::prepare),
        ApiKey::RestorePartition => |call| call.pass_to(backup::restore_partition),
        ApiKey::RestoreMetadata => |call| call.pass_to(backup::restore_metadata),
        ApiKey::AlterMirror => |call| call.pass_to(mirrors::alter),
        ApiKey::DescribeMirrors => |call| call.lend_to(mirrors::describe),
        ApiKey::VerifyMirror => |call| call.pass_to(mirrors::verify),
        ApiKey::SyncMirrorReplicas => |call| call.pass_to(mirrors::sync_replicas),
        _ => return None,
    };
    Some(handler)
}

/// Returns the handler for a transaction API.
fn transaction_api_handler(key: ApiKey) -> Option<Handler> {
    use api::transactions::{add_partitions, describe, end_txn, init_producer_id, write_markers};

    let handler: Handler = match key {
        ApiKey::InitProducerId => |call| call.lend_to(init_producer_id::handle),
        ApiKey::AddPartitionsToTxn => |call| call.lend_to(add_partitions::handle),
        ApiKey::AddOffsetsToTxn => |call| call.lend_to(add_partitions::handle_offsets),
        ApiKey::EndTxn => |call| call.lend_to(end_txn::handle),
        ApiKey::WriteTxnMarkers => |call| call.lend_to(write_markers::handle),
        ApiKey::DescribeTransactions => |call| call.lend_to(describe::handle),
        ApiKey::ListTransactions => |call| call.lend_to(describe::handle_list),
        _ => return None,
    };
    Some(handler)
}

/// Returns the handler for an API of classic, consumer or streams groups.
fn group_api_handler(key: ApiKey) -> Option<Handler> {
    use api::groups::{
        consumer_group_describe, consumer_group_heartbeat, delete_groups, describe_groups,
        find_coordinator, heartbeat, join_group, leave_group, list_groups, offset_commit,
        offset_delete, offset_fetch, streams_group_describe, streams_group_heartbeat,
        streams_topology_description, sync_group, txn_offset_commit,
    };

    let handler: Handler = match key {
        ApiKey::FindCoordinator => |call| call.pass_to(find_coordinator::handle),
        ApiKey::OffsetCommit => |call| call.pass_to(offset_commit::handle),
        ApiKey::OffsetFetch => |call| call.pass_to(offset_fetch::handle),
        ApiKey::JoinGroup => |call| call.lend_to(join_group::handle),
        ApiKey::Heartbeat => |call| call.lend_to(heartbeat::handle),
        ApiKey::LeaveGroup => |call| call.lend_to(leave_group::handle),
        ApiKey::SyncGroup => |call| call.lend_to(sync_group::handle),
        ApiKey::DescribeGroups => |call| call.lend_to(describe_groups::handle),
        ApiKey::ListGroups => |call| call.lend_to(list_groups::handle),
        ApiKey::DeleteGroups => |call| call.lend_to(delete_groups::handle),
        ApiKey::ConsumerGroupHeartbeat => |call| call.lend_to(consumer_group_heartbeat::handle),
        ApiKey::ConsumerGroupDescribe => |call| call.lend_to(consumer_group_describe::handle),
        ApiKey::StreamsGroupHeartbeat => |call| call.lend_to(streams_group_heartbeat::handle),
        ApiKey::StreamsGroupDescribe => |call| call.lend_to(streams_group_describe::handle),
        ApiKey::StreamsGroupTopologyDescriptionUpdate => {
            |call| call.lend_to(streams_topology_description::handle)
        }
        ApiKey::OffsetDelete => |call| call.pass_to(offset_delete::handle),
        ApiKey::TxnOffsetCommit => |call| call.pass_to(txn_offset_commit::handle),
        _ => return None,
    };
    Some(handler)
}

/// Returns the handler for a share group API.
fn share_group_api_handler(key: ApiKey) -> Option<Handler> {
    use api::share_groups::{acknowledge, describe, fetch, heartbeat, offsets, states};

    let handler: Handler = match key {
        ApiKey::ShareGroupHeartbeat => |call| call.lend_to(heartbeat::handle),
        ApiKey::ShareGroupDescribe => |call| call.lend_to(describe::handle),
        ApiKey::ShareFetch => |call| call.lend_with_connection_to(fetch::handle),
        ApiKey::ShareAcknowledge => |call| call.lend_to(acknowledge::handle),
        ApiKey::InitializeShareGroupState => |call| call.lend_to(states::initialize),
        ApiKey::ReadShareGroupState => |call| call.lend_to(states::read),
        ApiKey::WriteShareGroupState => |call| call.lend_to(states::write),
        ApiKey::DeleteShareGroupState => |call| call.lend_to(states::delete),
        ApiKey::ReadShareGroupStateSummary => |call| call.lend_to(states::read_summary),
        ApiKey::DescribeShareGroupOffsets => |call| call.pass_to(offsets::describe),
        ApiKey::AlterShareGroupOffsets => |call| call.pass_to(offsets::alter),
        ApiKey::DeleteShareGroupOffsets => |call| call.pass_to(offsets::delete),
        _ => return None,
    };
    Some(handler)
}

/// Handles a Fetch, which reads the metadata log on a controller listener and topics on any other listener.
fn handle_fetch(call: Call<'_, '_>) -> Result<Reply, Reply> {
    let Call {
        broker,
        caller,
        connection,
        body,
    } = call;
    let request = decode(caller, body)?;

    if !caller.is_on_controller_listener() {
        let session = connection.map(|cx| &mut cx.session);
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

fn handle_alter_scram_credentials(call: Call<'_, '_>) -> Result<Reply, Reply> {
    let context = &call.broker.context;
    let request = decode(call.caller, call.body)?;

    if let Some(cx) = call.connection {
        cx.session.on_credentials_change(context.clock.monotonic());
    }
    Ok(api::cluster::scram::alter(context, call.caller, request))
}

fn handle_metadata(call: Call<'_, '_>) -> Result<Reply, Reply> {
    let software = call.connection.map(|cx| &cx.client);
    let request = decode(call.caller, call.body)?;

    Ok(api::topics::metadata::handle(
        call.broker,
        call.caller,
        software,
        request,
    ))
}

fn handle_describe_quotas(call: Call<'_, '_>) -> Result<Reply, Reply> {
    let Call {
        broker,
        caller,
        body,
        ..
    } = call;
    let request = decode_with_error_response(caller, body, error_responses::describe_quotas)?;

    Ok(api::cluster::client_quotas::describe(
        &broker.context,
        caller,
        &request,
    ))
}

fn handle_describe_scram(call: Call<'_, '_>) -> Result<Reply, Reply> {
    let Call {
        broker,
        caller,
        body,
        ..
    } = call;
    let request = decode_with_error_response(caller, body, error_responses::describe_scram)?;

    Ok(api::cluster::scram::describe(
        &broker.context,
        caller,
        &request,
    ))
}

fn handle_elect_leaders(call: Call<'_, '_>) -> Result<Reply, Reply> {
    let Call {
        broker,
        caller,
        body,
        ..
    } = call;
    let request = decode_with_error_response(caller, body, |request, error| {
        error_responses::elect_leaders(request, caller.version(), error)
    })?;

    Ok(api::topics::elect_leaders::handle(
        &broker.context,
        caller,
        request,
    ))
}

fn handle_alter_reassignments(call: Call<'_, '_>) -> Result<Reply, Reply> {
    let Call {
        broker,
        caller,
        body,
        ..
    } = call;
    let request = decode_with_error_response(caller, body, error_responses::alter_reassignments)?;

    Ok(api::topics::reassignments::alter(
        &broker.context,
        caller,
        request,
    ))
}
