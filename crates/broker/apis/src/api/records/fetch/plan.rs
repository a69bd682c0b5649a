//! The partitions that a Fetch reads, after resolving its session and its topic names or IDs.

use crate::Broker;
use crate::request::caller::Caller;
use crate::request::fetch_sessions::{self, SessionUse, StartedFetch};
use crate::request::session::Session;
use authorizer::{Operation, Resource};
use metadata::BrokerRegistration;
use partition::partition::{Isolation, Partition};
use protocol::custom_tagged_fields::REPLICATION_STREAM_TAG;
use protocol::messages::fetch_request::FetchRequest;
use replication::{
    FetchClient, FetchContext, FollowerIdentity, PartitionKey, PartitionRequest, PartitionToRead,
    SessionRequest, SessionTopic,
};
use std::sync::Arc;
use types::{ApiError, BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};

const READ_COMMITTED: i8 = 1;
/// The replica id of consumers.
const CONSUMER_REPLICA_ID: i32 = -1;
/// The first version whose consumers may be redirected to a follower.
const RACK_ID_MIN_VERSION: i16 = 11;
/// The first version that identifies topics by ID (KIP-516).
const TOPIC_IDS_MIN_VERSION: i16 = 13;
/// The first version in which a follower sends its ID together with its broker epoch (KIP-903).
const REPLICA_STATE_MIN_VERSION: i16 = 15;

/// A consumer's rack, and the listener that it uses.
pub(super) struct ClientLocation {
    rack: String,
    listener: String,
}

impl ClientLocation {
    /// Returns the client's location, if it has named its rack and this broker redirects consumers by rack.
    fn of(broker: &Broker, caller: &Caller, request: &FetchRequest<'_>) -> Option<Self> {
        if request.rack_id.is_empty() || !broker.context.config.rack_aware_fetch {
            return None;
        }

        Some(Self {
            rack: String::from(&*request.rack_id),
            listener: caller.listener().to_owned(),
        })
    }

    /// Returns whether the broker is unfenced, in this rack and reachable on the consumer's listener.
    pub(super) fn is_served_by(&self, broker: &BrokerRegistration) -> bool {
        !broker.is_fenced()
            && broker.record.rack.as_deref() == Some(&self.rack)
            && broker.endpoint(&self.listener).is_some()
    }
}

/// One partition that a Fetch request reads.
pub(super) struct FetchTarget {
    pub(super) key: PartitionKey,
    pub(super) partition: Result<Arc<Partition>, ApiError>,
    pub(super) offset: Offset,
    /// The fetching follower's log start offset.
    pub(super) log_start: Offset,
    pub(super) bytes_max: usize,
    pub(super) current_leader_epoch: LeaderEpoch,
    pub(super) last_fetched_epoch: LeaderEpoch,
    /// The number with which the partition reports a change.
    pub(super) token: usize,
}

impl FetchTarget {
    /// Returns whether the partition is missing from the metadata, as after its topic's deletion.
    pub(super) fn is_unknown(&self) -> bool {
        let code = self.partition.as_ref().err().map(|error| error.code);
        matches!(
            code,
            Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId)
        )
    }
}

/// A Fetch request whose session and topics have been resolved to the partitions to read.
pub(super) struct FetchPlan {
    pub(super) session: SessionUse,
    pub(super) targets: Vec<FetchTarget>,
    pub(super) bytes_min: usize,
    pub(super) bytes_max: usize,
    pub(super) max_wait_ms: i32,
    /// Whether the session's last response covered the same partitions.
    pub(super) session_partitions_unchanged: bool,
    /// Whether the fetcher is a follower that is authorized to read everything.
    pub(super) is_replica: bool,
    pub(super) isolation: Isolation,
    /// The fetching follower; `None` for a consumer.
    pub(super) follower: Option<FollowerIdentity>,
    /// Whether a follower has offered to replicate over a stream.
    pub(super) offers_stream: bool,
    /// Whether the fetcher is a consumer, rather than a follower or a debugging tool.
    pub(super) is_consumer: bool,
    /// The consumer's location, if it should read from a replica in its own rack (KIP-392).
    pub(super) client_location: Option<ClientLocation>,
    /// Whether only the leader may serve the fetch.
    pub(super) leader_only: bool,
}

/// Returns the follower that the request claims to come from, if any.
pub(super) fn follower_of(request: &FetchRequest<'_>, version: i16) -> Option<FollowerIdentity> {
    let (replica, epoch) = replica_id_and_epoch(request, version);

    // Any negative replica ID means that the fetcher is not a follower. Besides -1 for consumers, -2 is used by tools
    // that inspect a follower's log.
    (replica >= 0).then_some(FollowerIdentity {
        node: NodeId(replica),
        broker_epoch: BrokerEpoch(epoch),
    })
}

fn replica_id_and_epoch(request: &FetchRequest<'_>, version: i16) -> (i32, i64) {
    if version >= REPLICA_STATE_MIN_VERSION {
        (
            request.replica_state.replica_id,
            request.replica_state.replica_epoch,
        )
    } else {
        (request.replica_id, -1)
    }
}

impl FetchPlan {
    /// Applies the request to its fetch session, and authorizes and looks up the partitions to read.
    pub(super) fn from_request(
        broker: &Broker,
        caller: &Caller,
        connection: Option<&mut Session>,
        request: &FetchRequest<'_>,
    ) -> Result<FetchPlan, ErrorCode> {
        let version = caller.version();
        let (replica_id, _) = replica_id_and_epoch(request, version);
        let is_consumer = replica_id == CONSUMER_REPLICA_ID;
        let follower = follower_of(request, version);

        let bytes_max = response_bytes_max(broker, caller, request, follower);
        // A minimum above the maximum could never be reached, so the fetch would always wait until its deadline.
        let bytes_min = usize::try_from(request.min_bytes)
            .unwrap_or(0)
            .min(bytes_max);

        let isolation = isolation_of(request, follower);
        let context = FetchContext {
            follower,
            isolation,
            acl_version: broker.authorization.acl_version(),
        };
        let session_request = build_session_request(request, version, context);

        let mut authorization = TopicReadAuthorizer::new(broker, caller, follower.is_some());
        // Any client can send a replica ID, so only an authorized one gets a follower's privileges.
        let is_replica = matches!(authorization.replica_result, Some(Ok(())));

        let client_location = match follower {
            Some(_) => None,
            None => ClientLocation::of(broker, caller, request),
        };

        // A consumer in a known rack is redirected once a nearer replica can serve it, which no partition reports.
        let may_skip_idle_partitions = is_consumer && client_location.is_none();
        let connection = connection.filter(|_| may_skip_idle_partitions);
        let (session, to_read) = start_fetch(
            broker,
            connection,
            version,
            request.session_id,
            is_replica,
            session_request,
        )?;

        let targets = to_read.into_iter().map(|partition| {
            let topic = &partition.key.topic;
            resolve_target(broker, authorization.check(topic), partition)
        });

        Ok(FetchPlan {
            session_partitions_unchanged: session.is_incremental() && request.topics.is_empty(),
            is_replica,
            max_wait_ms: session.wait_ms(request.max_wait_ms),
            session,
            targets: targets.collect(),
            bytes_min,
            bytes_max,
            isolation,
            follower,
            offers_stream: is_replica && request.unknown_tags.get(REPLICATION_STREAM_TAG).is_some(),
            is_consumer,
            client_location,
            // Consumers can read from a follower only since KIP-392.
            leader_only: follower.is_some() || version < RACK_ID_MIN_VERSION,
        })
    }

    /// Adds the session's partitions that have stopped being idle. Returns the sorted tokens of all partitions that
    /// have changed since the last call, or `None` if a later request has taken over the session.
    pub(super) fn take_changes(&mut self, broker: &Broker, caller: &Caller) -> Option<Vec<usize>> {
        let (tokens, activated) = self.session.take_changes()?;

        // An authorized replica was checked when the plan was created.
        let is_unauthorized_replica = self.follower.is_some() && !self.is_replica;
        let mut authorization = TopicReadAuthorizer::new(broker, caller, is_unauthorized_replica);

        self.targets.reserve(activated.len());
        for partition in activated {
            let topic = &partition.key.topic;
            let allowed = if self.is_replica {
                Ok(())
            } else {
                authorization.check(topic)
            };
            self.targets
                .push(resolve_target(broker, allowed, partition));
        }

        Some(tokens)
    }
}

/// Returns the lowest of the request's limit, `fetch.max.bytes` and, unless a follower fetches, the client's quota.
fn response_bytes_max(
    broker: &Broker,
    caller: &Caller,
    request: &FetchRequest<'_>,
    follower: Option<FollowerIdentity>,
) -> usize {
    let quota_bytes_max = match follower {
        Some(_) => usize::MAX,
        None => broker.throttle.max_response_bytes(caller),
    };

    usize::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(broker.context.config.fetch_bytes_max)
        .min(quota_bytes_max)
}

fn isolation_of(request: &FetchRequest<'_>, follower: Option<FollowerIdentity>) -> Isolation {
    if follower.is_some() {
        Isolation::LogEnd
    } else if request.isolation_level == READ_COMMITTED {
        Isolation::ReadCommitted
    } else {
        Isolation::ReadUncommitted
    }
}

/// Extracts the part of a request that concerns its fetch session.
fn build_session_request(
    request: &FetchRequest<'_>,
    version: i16,
    context: FetchContext,
) -> SessionRequest {
    SessionRequest {
        epoch: request.session_epoch,
        partitions: requested_partitions(request, version),
        forgotten_partitions: forgotten_partitions(request, version),
        uses_topic_ids: version >= TOPIC_IDS_MIN_VERSION,
        context,
    }
}

/// Continues the last fetch that `connection` remembers, if possible, and otherwise the fetch session `id`. Returns
/// the partitions to read.
fn start_fetch(
    broker: &Broker,
    connection: Option<&mut Session>,
    version: i16,
    id: i32,
    is_replica: bool,
    request: SessionRequest,
) -> Result<(SessionUse, Vec<PartitionToRead>), ErrorCode> {
    if let Some(connection) = connection
        && let Some(started) =
            fetch_sessions::start_remembered_fetch(connection, version, id, &request)
    {
        return Ok(started);
    }

    start_session_fetch(broker, id, is_replica, request)
}

/// Applies a request to the session `id`, and returns the partitions to read.
fn start_session_fetch(
    broker: &Broker,
    id: i32,
    is_replica: bool,
    request: SessionRequest,
) -> Result<(SessionUse, Vec<PartitionToRead>), ErrorCode> {
    let client = if is_replica {
        FetchClient::Follower {
            local_replicas: broker.replica_manager.partitions.replica_count(),
        }
    } else {
        FetchClient::Consumer
    };
    let StartedFetch {
        session,
        to_read,
        removed,
    } = fetch_sessions::start_fetch(&broker.sessions, &broker.context, id, client, request)?;

    for key in &removed {
        if let Ok(partition) = find_partition(broker, key) {
            partition.unwatch(session.signal());
        }
    }

    // This keeps the follower in the ISR of its idle partitions, which this fetch does not read.
    if is_replica {
        let now = broker.context.clock.monotonic();
        session.signal().record_follower_fetch(now);
    }

    // A session's signal may still be marked from the time of an earlier request.
    session.signal().take_needs_recheck();

    Ok((session, to_read))
}

/// Lists the request's partitions in the form in which a fetch session stores them.
fn requested_partitions(
    request: &FetchRequest<'_>,
    version: i16,
) -> Vec<(PartitionKey, PartitionRequest)> {
    let mut partitions = Vec::new();

    for topic in &request.topics {
        let identifier = session_topic(version, topic.topic_id, &topic.topic);
        partitions.reserve(topic.partitions.len());

        for partition in &topic.partitions {
            let key = PartitionKey {
                topic: identifier.clone(),
                index: partition.partition,
            };
            let requested = PartitionRequest {
                fetch_offset: partition.fetch_offset,
                current_leader_epoch: partition.current_leader_epoch,
                last_fetched_epoch: partition.last_fetched_epoch,
                bytes_max: partition.partition_max_bytes,
                log_start: partition.log_start_offset,
            };
            partitions.push((key, requested));
        }
    }

    partitions
}

fn forgotten_partitions(request: &FetchRequest<'_>, version: i16) -> Vec<PartitionKey> {
    let mut keys = Vec::new();

    for topic in &request.forgotten_topics_data {
        let identifier = session_topic(version, topic.topic_id, &topic.topic);
        keys.extend(topic.partitions.iter().map(|index| PartitionKey {
            topic: identifier.clone(),
            index: *index,
        }));
    }

    keys
}

/// Returns the topic's ID or name, whichever this Fetch version uses.
fn session_topic(version: i16, id: Uuid, name: &str) -> SessionTopic {
    if version >= TOPIC_IDS_MIN_VERSION {
        SessionTopic::Id(id)
    } else {
        SessionTopic::Name(Arc::from(name))
    }
}

/// Checks whether the caller may read each topic. A topic's partitions are adjacent, so each topic is checked once.
struct TopicReadAuthorizer<'a> {
    broker: &'a Broker,
    caller: &'a Caller,
    /// The authorization result for all topics, if the request claims to come from a replica. An authorized replica may
    /// fetch every topic. A client that only claims to be a replica may fetch none (attack S24 in
    /// `docs/internals/attacks.md`).
    replica_result: Option<Result<(), ApiError>>,
    last_topic_result: Option<(SessionTopic, Result<(), ApiError>)>,
}

impl<'a> TopicReadAuthorizer<'a> {
    fn new(broker: &'a Broker, caller: &'a Caller, claims_replica: bool) -> Self {
        Self {
            broker,
            caller,
            replica_result: claims_replica.then(|| authorize_replica(caller)),
            last_topic_result: None,
        }
    }

    /// Checks that the caller may read `topic`. Consecutive partitions of a topic share one decision.
    fn check(&mut self, topic: &SessionTopic) -> Result<(), ApiError> {
        if !self.caller.has_authorizer() {
            return Ok(());
        }
        if let Some(result) = &self.replica_result {
            return result.clone();
        }

        if let Some((last_topic, result)) = &self.last_topic_result
            && last_topic == topic
        {
            return result.clone();
        }

        let image = self.broker.context.quorum.borrow_image();
        let result = match topic {
            SessionTopic::Id(id) => self.caller.check_topic_id(Operation::Read, &image, *id),
            SessionTopic::Name(name) => self.caller.check(Operation::Read, Resource::topic(name)),
        };

        self.last_topic_result = Some((topic.clone(), result.clone()));
        result
    }
}

fn authorize_replica(caller: &Caller) -> Result<(), ApiError> {
    caller
        .check(Operation::ClusterAction, Resource::CLUSTER)
        .map_err(|_| {
            ApiError::new(
                ErrorCode::TopicAuthorizationFailed,
                "only brokers can fetch as replicas",
            )
        })
}

fn find_partition(broker: &Broker, key: &PartitionKey) -> Result<Arc<Partition>, ApiError> {
    match &key.topic {
        SessionTopic::Id(id) => broker.replica_manager.partition_by_id(*id, key.index),
        SessionTopic::Name(name) => broker.replica_manager.partition_by_name(name, key.index),
    }
}

/// Looks up a partition to read. If it is not `allowed` or not hosted here, the target holds that error.
fn resolve_target(
    broker: &Broker,
    allowed: Result<(), ApiError>,
    to_read: PartitionToRead,
) -> FetchTarget {
    let PartitionToRead {
        key,
        request: requested,
        token,
    } = to_read;

    FetchTarget {
        partition: allowed.and_then(|()| find_partition(broker, &key)),
        key,
        token,
        offset: Offset(requested.fetch_offset),
        log_start: Offset(requested.log_start),
        bytes_max: usize::try_from(requested.bytes_max).unwrap_or(0),
        // Fetch treats any negative leader epoch as "no epoch". ListOffsets does not.
        current_leader_epoch: LeaderEpoch(requested.current_leader_epoch.max(-1)),
        last_fetched_epoch: LeaderEpoch(requested.last_fetched_epoch),
    }
}

#[cfg(test)]
mod tests {
    use super::ClientLocation;
    use metadata::{MetadataChanges, MetadataImage};
    use protocol::messages::register_broker_record::{BrokerEndpoint, RegisterBrokerRecord};
    use types::NodeId;

    #[test]
    fn consumer_is_not_redirected_to_broker_without_its_listener() {
        let end_points = vec![BrokerEndpoint {
            name: "INSIDE".into(),
            ..Default::default()
        }];
        let record = RegisterBrokerRecord {
            rack: Some("a".into()),
            fenced: false,
            end_points,
            ..Default::default()
        };
        let mut image = MetadataImage::default();
        image.apply(&record.into(), &mut MetadataChanges::default());
        let broker = image.broker(NodeId(0)).unwrap();
        let has = |(rack, listener): (&str, &str)| {
            ClientLocation {
                rack: rack.into(),
                listener: listener.into(),
            }
            .is_served_by(broker)
        };
        assert_eq!(
            [("a", "INSIDE"), ("b", "INSIDE"), ("a", "OUTSIDE")].map(has),
            [true, false, false]
        );
    }
}
