//! Writes transaction markers to partitions on this node and on other nodes.
//!
//! A transaction coordinator shard requests markers for a transaction's partitions. The coordinator thread writes the
//! markers to the partitions that this node leads, and requests one shared disk sync for them per iteration. It sends
//! WriteTxnMarkers to the leaders of the other partitions. The shard retries any partition whose marker could not be
//! written.

use super::QueuedAction;
use crate::Coordinators;
use config::keys;
use coordinator_core::{ProducerIdAndEpoch, TransactionEnd, TransactionOutcome};
use group_coordinator::GroupShardState;
use network::{PeerError, PeerRequest, ResponseBody};
use parking_lot::Mutex;
use partition::partition::{CommitGroup, Partition, WakeupSignal};
use protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use protocol::messages::write_txn_markers_response::WriteTxnMarkersResponse;
use protocol::wire::{Decode, Reader};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot::error::TryRecvError;
use txn_coordinator::{Partitions, TransactionShardState, TransactionalId};
use types::{ApiError, AwaitedOffset, ErrorCode, NodeId, ProducerId};

/// The WriteTxnMarkers version sent to other nodes: the first that carries a marker's `transaction.version` (KIP-1228).
const WRITE_MARKERS_VERSION: i16 = 2;
/// The first `transaction.version` in which a marker bumps the producer epoch (KIP-890).
const EPOCH_BUMP_TRANSACTION_VERSION: i16 = 2;

/// A transaction marker for one partition.
pub struct TxnMarker {
    /// The transaction and its outcome.
    pub end: TransactionEnd,
    /// Whether the marker's producer epoch is higher than the transaction's (KIP-890).
    pub is_epoch_bumped: bool,
    /// The topic name.
    pub topic: Box<str>,
    /// The partition index.
    pub partition: i32,
}

/// A transaction marker that has been appended to a log but is not below the high watermark yet.
enum UncommittedMarker {
    Partition(Arc<Partition>, AwaitedOffset),
    /// A marker for `__consumer_offsets`, which is written through the group coordinator.
    Groups(super::ReplyReceiver<GroupShardState>),
}

impl UncommittedMarker {
    /// Returns the result of the write, or `None` while it is pending.
    fn poll(&mut self, signal: &Arc<WakeupSignal>, group: &mut CommitGroup) -> Option<ErrorCode> {
        match self {
            Self::Partition(partition, awaited) => {
                match partition.wait_committed(*awaited, signal, group) {
                    Ok(false) => None,
                    Ok(true) => Some(ErrorCode::None),
                    Err(error) => Some(error.code),
                }
            }
            Self::Groups(reply) => match reply.try_recv() {
                Err(TryRecvError::Empty) => None,
                Ok(Ok(_)) => Some(ErrorCode::None),
                Ok(Err(error)) => Some(error.code),
                Err(TryRecvError::Closed) => Some(ErrorCode::NotLeaderOrFollower),
            },
        }
    }
}

/// Markers being written to this node's partitions.
pub struct LocalMarkerWrites {
    /// The pending markers, each with its position in `codes`.
    uncommitted: Vec<(usize, UncommittedMarker)>,
    /// The result for each marker, in order.
    codes: Vec<ErrorCode>,
}

impl LocalMarkerWrites {
    /// Appends `markers` to their partitions. Use [`LocalMarkerWrites::poll_complete`] to wait until the high
    /// watermarks have passed them.
    pub fn start(
        coordinators: &Coordinators,
        markers: &[TxnMarker],
        signal: &Arc<WakeupSignal>,
    ) -> LocalMarkerWrites {
        let mut uncommitted = Vec::new();
        let mut codes = vec![ErrorCode::None; markers.len()];

        for (position, marker) in markers.iter().enumerate() {
            match write_marker(coordinators, marker, signal) {
                Ok(Some(pending)) => uncommitted.push((position, pending)),
                Ok(None) => {}
                Err(error) => codes[position] = error.code,
            }
        }

        LocalMarkerWrites { uncommitted, codes }
    }

    /// Returns whether every marker has been committed or has failed. If some are still pending, `signal` is notified
    /// when their state may have changed.
    pub fn poll_complete(&mut self, signal: &Arc<WakeupSignal>, group: &mut CommitGroup) -> bool {
        signal.wake_after_notifications(self.uncommitted.len());

        self.uncommitted.retain_mut(|(position, marker)| {
            let Some(code) = marker.poll(signal, group) else {
                return true;
            };

            self.codes[*position] = code;
            signal.notify_one();
            false
        });

        self.uncommitted.is_empty()
    }

    /// Returns the result for each marker, in order; REQUEST_TIMED_OUT for those still pending.
    pub fn into_error_codes(mut self) -> Vec<ErrorCode> {
        for (position, _) in &self.uncommitted {
            self.codes[*position] = ErrorCode::RequestTimedOut;
        }
        self.codes
    }
}

/// Appends a marker to a partition that this node leads. Returns `None` if there is nothing to wait for.
fn write_marker(
    coordinators: &Coordinators,
    marker: &TxnMarker,
    signal: &Arc<WakeupSignal>,
) -> Result<Option<UncommittedMarker>, ApiError> {
    if &*marker.topic == <GroupShardState as super::CoordinatorStateMachine>::TOPIC {
        let reply = submit_group_marker(coordinators, marker, signal)?;
        return Ok(Some(UncommittedMarker::Groups(reply)));
    }

    let manager = &coordinators.replica_manager;
    let partition = manager.partition_by_name(&marker.topic, marker.partition)?;
    let now = coordinators.context.cluster_time().stamp;

    let awaited = partition.append_marker(marker.end, marker.is_epoch_bumped, now)?;
    Ok(awaited.map(|awaited| UncommittedMarker::Partition(partition, awaited)))
}

/// Passes a marker for `__consumer_offsets` to the group coordinator, which writes it if the partition needs it.
fn submit_group_marker(
    coordinators: &Coordinators,
    marker: &TxnMarker,
    signal: &Arc<WakeupSignal>,
) -> Result<super::ReplyReceiver<GroupShardState>, ApiError> {
    coordinators.groups.check_and_submit(
        marker.partition,
        |partition| partition.needs_txn_marker(marker.end, marker.is_epoch_bumped),
        |groups, _, request_id, effects, is_needed| {
            if is_needed {
                groups.write_marker(request_id, marker.end, effects);
            } else {
                effects.reply(request_id, Ok(group_coordinator::Reply::Done));
            }
        },
        Some(Arc::clone(signal)),
    )
}

/// Identifies the transaction whose markers are being written, and the transaction coordinator shard that receives the
/// results.
#[derive(Clone)]
struct MarkerTransaction {
    index: i32,
    id: TransactionalId,
    transaction: ProducerIdAndEpoch,
}

impl MarkerTransaction {
    /// Reports to the shard which partitions' markers were written and which failed.
    fn report_marker_results(
        &self,
        coordinators: &Coordinators,
        results: impl Iterator<Item = (Box<str>, i32, ErrorCode)>,
    ) {
        let mut written = Partitions::new();
        let mut failed = Partitions::new();
        for (topic, partition, code) in results {
            self.log_result(&topic, partition, code);

            // After INVALID_PRODUCER_EPOCH, treat the marker as written. The partition has already seen a newer epoch
            // of this producer, so the transaction is no longer open in that partition.
            let partitions = match code {
                ErrorCode::None | ErrorCode::InvalidProducerEpoch => &mut written,
                _ => &mut failed,
            };
            partitions.entry(topic).or_default().insert(partition);
        }

        let coordinator = &coordinators.transactions;
        coordinator.run_operation(self.index, |shard, now, effects| {
            shard.on_markers_written(now, &self.id, self.transaction, &written, &failed, effects);
        });
    }

    fn log_result(&self, topic: &str, partition: i32, code: ErrorCode) {
        tracing::debug!(transactional_id = %telemetry::truncate_and_escape(&self.id), %topic, partition, ?code, "transaction marker write finished");

        match code {
            ErrorCode::None => {}
            ErrorCode::InvalidProducerEpoch => {
                tracing::warn!(transactional_id = %telemetry::truncate_and_escape(&self.id), %topic, partition, "the transaction had already ended in this partition before its marker arrived");
            }
            // These errors are expected while a partition's leader changes.
            ErrorCode::NotLeaderOrFollower | ErrorCode::UnknownTopicOrPartition => {}
            _ => {
                tracing::warn!(transactional_id = %telemetry::truncate_and_escape(&self.id), %topic, partition, error = %code.name(), "failed to write a transaction marker; retrying");
            }
        }
    }
}

/// The markers of one transaction that have been appended to this node's partitions but are not below the high
/// watermark yet.
struct InFlightTxnMarkers {
    transaction: MarkerTransaction,
    partitions: Vec<(Box<str>, i32)>,
    writes: LocalMarkerWrites,
    signal: Arc<WakeupSignal>,
    /// Set when the markers should be checked again.
    needs_poll: Arc<AtomicBool>,
}

impl InFlightTxnMarkers {
    /// Returns whether every marker has been committed or has failed. Checks them only if their state may have changed.
    fn poll_complete(&mut self, group: &mut CommitGroup) -> bool {
        let needs_poll = self.needs_poll.swap(false, Ordering::AcqRel);
        if !needs_poll {
            return false;
        }

        self.writes.poll_complete(&self.signal, group)
    }

    /// Reports the result of each marker to the transaction coordinator.
    fn report(self, coordinators: &Coordinators) {
        let codes = self.writes.into_error_codes();
        let results = self
            .partitions
            .into_iter()
            .zip(codes)
            .map(|((topic, partition), code)| (topic, partition, code));
        self.transaction
            .report_marker_results(coordinators, results);
    }
}

/// The transactions whose markers are in flight.
#[derive(Default)]
pub struct PendingTxnMarkers(Mutex<Vec<InFlightTxnMarkers>>);

/// The transaction markers that one iteration of the coordinator thread must send to other nodes, grouped by partition
/// leader.
type RemoteMarkersByLeader = BTreeMap<NodeId, Vec<(MarkerTransaction, WritableTxnMarker<'static>)>>;

/// Starts the marker writes that the transaction coordinator has requested, and reports completed writes back to it.
/// Called once per iteration of the coordinator thread.
pub fn run_once(coordinators: &Arc<Coordinators>) {
    let mut in_flight = coordinators.pending_markers.0.lock();
    let mut remote_markers = RemoteMarkersByLeader::new();
    for action in coordinators.transactions.take_actions() {
        if let Some(local_markers) = dispatch_markers(coordinators, action, &mut remote_markers) {
            in_flight.push(local_markers);
        }
    }

    // The markers share one disk sync, which is requested when `group` is dropped.
    let mut group = CommitGroup::default();
    let completed: Vec<InFlightTxnMarkers> = in_flight
        .extract_if(.., |markers| markers.poll_complete(&mut group))
        .collect();
    drop(in_flight);
    drop(group);

    for markers in completed {
        markers.report(coordinators);
    }
    for (leader, markers) in remote_markers {
        send_markers(coordinators, leader, markers);
    }
}

/// Writes one transaction's markers to the partitions that this node leads. Markers for partitions led by other nodes
/// are added to `remote_markers`.
fn dispatch_markers(
    coordinators: &Arc<Coordinators>,
    action: QueuedAction<TransactionShardState>,
    remote_markers: &mut RemoteMarkersByLeader,
) -> Option<InFlightTxnMarkers> {
    let markers = action.action;
    let transaction = MarkerTransaction {
        index: action.index,
        id: markers.id,
        transaction: markers.transaction,
    };
    let end = TransactionEnd {
        transaction: markers.transaction,
        outcome: markers.outcome,
        coordinator_epoch: action.epoch.0,
    };
    let routes = MarkerRoutes::new(coordinators, markers.partitions);

    for (leader, topics) in routes.remote {
        let marker = build_writable_marker(end, markers.version, topics);
        let for_leader = remote_markers.entry(leader).or_default();
        for_leader.push((transaction.clone(), marker));
    }

    if !routes.without_leader.is_empty() {
        transaction.report_marker_results(coordinators, routes.without_leader.into_iter());
    }

    if routes.local.is_empty() {
        return None;
    }
    let is_epoch_bumped = markers.version >= EPOCH_BUMP_TRANSACTION_VERSION;
    Some(write_local(
        coordinators,
        transaction,
        end,
        is_epoch_bumped,
        routes.local,
    ))
}

/// The partitions of one transaction, grouped by where their markers must be written.
#[derive(Default)]
struct MarkerRoutes {
    /// The partitions that this node leads.
    local: Vec<(Box<str>, i32)>,
    /// The partitions that other nodes lead, by leader and topic.
    remote: BTreeMap<NodeId, BTreeMap<Box<str>, Vec<i32>>>,
    /// The partitions that are offline or do not exist, each with the result to report.
    without_leader: Vec<(Box<str>, i32, ErrorCode)>,
}

impl MarkerRoutes {
    /// Groups `partitions` by their leaders in the published metadata.
    fn new(coordinators: &Coordinators, partitions: Partitions) -> Self {
        let image = coordinators.context.image();

        let mut routes = Self::default();
        for (topic, indexes) in partitions {
            let topic_image = image.topics().by_name(&topic);
            for index in indexes {
                let registration = topic_image.and_then(|topic_image| topic_image.partition(index));
                let leader = registration.map(|registration| registration.leader);
                routes.add(coordinators, topic.clone(), index, leader);
            }
        }
        routes
    }

    /// Adds one partition. `leader` is `None` if the partition is missing from the published metadata.
    fn add(
        &mut self,
        coordinators: &Coordinators,
        topic: Box<str>,
        index: i32,
        leader: Option<NodeId>,
    ) {
        let Some(leader) = leader else {
            let code = if is_deleted(coordinators, &topic, index) {
                // Treat the marker as written, because the partition was deleted along with its data.
                ErrorCode::None
            } else {
                ErrorCode::UnknownTopicOrPartition
            };
            self.without_leader.push((topic, index, code));
            return;
        };

        if leader == NodeId::NONE {
            self.without_leader
                .push((topic, index, ErrorCode::LeaderNotAvailable));
        } else if leader == coordinators.context.node_id {
            self.local.push((topic, index));
        } else {
            let topics = self.remote.entry(leader).or_default();
            topics.entry(topic).or_default().push(index);
        }
    }
}

/// Returns whether a partition that is missing from the published metadata has been deleted.
///
/// The partition may instead be so new that it has not been published yet, so this function checks the latest committed
/// metadata. That can happen when a single metadata change both creates the partition and makes this node the
/// transaction coordinator.
fn is_deleted(coordinators: &Coordinators, topic: &str, partition: i32) -> bool {
    let image = coordinators.context.quorum.committed_image();
    match image.topics().by_name(topic) {
        Some(topic) => topic.partition(partition).is_none(),
        None => true,
    }
}

/// Appends one transaction's markers to partitions that this node leads. Their progress wakes the coordinator thread.
fn write_local(
    coordinators: &Arc<Coordinators>,
    transaction: MarkerTransaction,
    end: TransactionEnd,
    is_epoch_bumped: bool,
    partitions: Vec<(Box<str>, i32)>,
) -> InFlightTxnMarkers {
    let needs_poll = Arc::new(AtomicBool::new(true));
    let signal = {
        let needs_poll = Arc::clone(&needs_poll);
        let waker = Arc::clone(&coordinators.waker);
        Arc::new(WakeupSignal::with_callback(move || {
            needs_poll.store(true, Ordering::Release);
            waker.wake_now();
        }))
    };

    let markers: Vec<TxnMarker> = partitions
        .iter()
        .map(|(topic, partition)| TxnMarker {
            end,
            is_epoch_bumped,
            topic: topic.clone(),
            partition: *partition,
        })
        .collect();
    let writes = LocalMarkerWrites::start(coordinators, &markers, &signal);

    InFlightTxnMarkers {
        transaction,
        partitions,
        writes,
        signal,
        needs_poll,
    }
}

/// Builds one transaction's entry of a WriteTxnMarkers request.
fn build_writable_marker(
    end: TransactionEnd,
    version: i16,
    topics: BTreeMap<Box<str>, Vec<i32>>,
) -> WritableTxnMarker<'static> {
    let topics = topics
        .into_iter()
        .map(|(name, partition_indexes)| WritableTxnMarkerTopic {
            name: Cow::Owned(name.into()),
            partition_indexes,
            ..WritableTxnMarkerTopic::default()
        });

    let (producer_id, producer_epoch) = end.transaction;
    WritableTxnMarker {
        producer_id: producer_id.0,
        producer_epoch: producer_epoch.0,
        transaction_result: end.outcome == TransactionOutcome::Commit,
        topics: topics.collect(),
        coordinator_epoch: end.coordinator_epoch,
        transaction_version: i8::try_from(version).unwrap_or(0),
        ..WritableTxnMarker::default()
    }
}

/// Sends WriteTxnMarkers to another node for the partitions that it leads.
fn send_markers(
    coordinators: &Arc<Coordinators>,
    leader: NodeId,
    markers: Vec<(MarkerTransaction, WritableTxnMarker<'static>)>,
) {
    let context = &coordinators.context;
    let (transactions, markers): (Vec<MarkerTransaction>, Vec<_>) = markers.into_iter().unzip();
    let batch = RemoteMarkerBatch {
        coordinators: Arc::downgrade(coordinators),
        transactions,
        partitions: markers.iter().map(marker_partitions).collect(),
    };

    let Some(address) = context.broker_address(leader) else {
        return batch.report_results(None);
    };

    let request = WriteTxnMarkersRequest {
        markers,
        ..WriteTxnMarkersRequest::default()
    };
    // The receiving node waits for the markers to be replicated.
    let timeout_ms = context.config.get(keys::REQUEST_TIMEOUT_MS).max(1);
    let timeout = Duration::from_millis(timeout_ms.unsigned_abs());
    let Ok(outbound) = PeerRequest::new(&request, WRITE_MARKERS_VERSION, timeout) else {
        return batch.report_results(None);
    };

    let on_response = Box::new(move |outcome| batch.on_response(leader, outcome));
    context.peers.markers.send(&address, outbound, on_response);
}

fn marker_partitions(marker: &WritableTxnMarker<'_>) -> Vec<(Box<str>, i32)> {
    let mut partitions = Vec::new();
    for topic in &marker.topics {
        for index in &topic.partition_indexes {
            partitions.push((Box::from(&*topic.name), *index));
        }
    }
    partitions
}

/// The markers of one WriteTxnMarkers request, whose results must be reported to the transaction coordinator.
struct RemoteMarkerBatch {
    coordinators: Weak<Coordinators>,
    transactions: Vec<MarkerTransaction>,
    /// The partitions of each transaction, in the order of `transactions`.
    partitions: Vec<Vec<(Box<str>, i32)>>,
}

impl RemoteMarkerBatch {
    fn on_response(self, leader: NodeId, outcome: Result<ResponseBody, PeerError>) {
        match outcome {
            Ok(body) => {
                let response =
                    WriteTxnMarkersResponse::decode(&mut Reader::new(&body), WRITE_MARKERS_VERSION)
                        .ok();
                self.report_results(response.as_ref());
            }
            Err(error) => {
                tracing::warn!(%leader, %error, "failed to send transaction markers; retrying");
                self.report_results(None);
            }
        }
    }

    /// Reports another node's result for each partition. A partition missing from the response counts as failed.
    fn report_results(self, response: Option<&WriteTxnMarkersResponse<'_>>) {
        let Some(coordinators) = self.coordinators.upgrade() else {
            return;
        };

        for (transaction, partitions) in self.transactions.into_iter().zip(self.partitions) {
            let (producer_id, _) = transaction.transaction;
            let codes = match response {
                Some(response) => error_codes_of(response, producer_id),
                None => BTreeMap::new(),
            };

            let results = partitions.into_iter().map(|(topic, index)| {
                let code = codes.get(&(&*topic, index)).copied();
                (topic, index, code.unwrap_or(ErrorCode::NetworkException))
            });
            transaction.report_marker_results(&coordinators, results);
        }
    }
}

/// Returns the result for each topic and partition of one producer. An unknown code counts as NETWORK_EXCEPTION.
fn error_codes_of<'r>(
    response: &'r WriteTxnMarkersResponse<'_>,
    producer_id: ProducerId,
) -> BTreeMap<(&'r str, i32), ErrorCode> {
    let topics = response
        .markers
        .iter()
        .filter(|marker| marker.producer_id == producer_id.0)
        .flat_map(|marker| &marker.topics);

    let mut codes = BTreeMap::new();
    for topic in topics {
        for partition in &topic.partitions {
            let code =
                ErrorCode::from_code(partition.error_code).unwrap_or(ErrorCode::NetworkException);
            codes.insert((&*topic.name, partition.partition_index), code);
        }
    }
    codes
}
