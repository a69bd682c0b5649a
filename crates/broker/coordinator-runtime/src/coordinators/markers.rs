//! Writes transaction markers to partitions on this node and on other nodes.
//!
//! A transaction coordinator shard requests markers for a transaction's partitions. The coordinator thread writes the
//! markers to the partitions that this node leads, and requests one shared disk sync for them per iteration. It sends
//! WriteTxnMarkers to the leaders of the other partitions. The shard retries any partition whose marker could not be
//! written.

use super::QueuedAction;
use crate::Coordinators;
use coordinator_core::{ProducerIdAndEpoch, TransactionEnd, TransactionOutcome};
use group_coordinator::GroupShardState;
use network::{PeerAddress, PeerRequest};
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
use types::{ApiError, AwaitedOffset, ErrorCode, NodeId};

/// The WriteTxnMarkers version sent to other nodes: the first that carries a marker's `transaction.version` (KIP-1228).
const WRITE_MARKERS_VERSION: i16 = 2;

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

/// Markers being written to this node's partitions.
pub struct LocalMarkerWrites {
    open: Vec<(usize, UncommittedMarker)>,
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
        let mut writing = LocalMarkerWrites {
            open: Vec::new(),
            codes: vec![ErrorCode::None; markers.len()],
        };
        for (at, marker) in markers.iter().enumerate() {
            match write_marker(coordinators, marker, signal) {
                Ok(Some(waits)) => writing.open.push((at, waits)),
                Ok(None) => {}
                Err(error) => writing.codes[at] = error.code,
            }
        }
        writing
    }

    /// Returns whether every marker has been committed or has failed. If some are still pending, `signal` is notified
    /// when their state may have changed.
    pub fn poll_complete(&mut self, signal: &Arc<WakeupSignal>, group: &mut CommitGroup) -> bool {
        signal.wake_after_notifications(self.open.len());
        let codes = &mut self.codes;
        self.open.retain_mut(|(at, waits)| {
            let outcome = match waits {
                UncommittedMarker::Partition(partition, awaited) => {
                    match partition.wait_committed(*awaited, signal, group) {
                        Ok(false) => return true,
                        Ok(true) => Ok(()),
                        Err(error) => Err(error.code),
                    }
                }
                UncommittedMarker::Groups(reply) => match reply.try_recv() {
                    Err(TryRecvError::Empty) => return true,
                    Ok(outcome) => outcome.map(drop).map_err(|error| error.code),
                    Err(TryRecvError::Closed) => Err(ErrorCode::NotLeaderOrFollower),
                },
            };
            codes[*at] = outcome.err().unwrap_or(ErrorCode::None);
            signal.notify_one();
            false
        });
        self.open.is_empty()
    }

    /// Returns the result for each marker, in order; REQUEST_TIMED_OUT for those still pending.
    pub fn into_error_codes(mut self) -> Vec<ErrorCode> {
        self.open
            .iter()
            .for_each(|(at, _)| self.codes[*at] = ErrorCode::RequestTimedOut);
        self.codes
    }
}

fn write_marker(
    coordinators: &Coordinators,
    marker: &TxnMarker,
    signal: &Arc<WakeupSignal>,
) -> Result<Option<UncommittedMarker>, ApiError> {
    let TxnMarker {
        end,
        is_epoch_bumped,
        topic,
        partition,
    } = marker;
    if **topic != *<GroupShardState as super::CoordinatorStateMachine>::TOPIC {
        let partition = coordinators
            .replica_manager
            .partition_by_name(topic, *partition)?;
        let awaited = partition.append_marker(
            *end,
            *is_epoch_bumped,
            coordinators.context.clock.wall_time(),
        )?;
        return Ok(awaited.map(|awaited| UncommittedMarker::Partition(partition, awaited)));
    }
    let reply = coordinators.groups.check_and_submit(
        *partition,
        |partition| partition.needs_txn_marker(*end, *is_epoch_bumped),
        |groups, _, ticket, effects, is_needed| match is_needed {
            true => groups.write_marker(ticket, *end, effects),
            false => effects.reply(ticket, Ok(group_coordinator::Reply::Done)),
        },
        Some(Arc::clone(signal)),
    );
    Ok(Some(UncommittedMarker::Groups(reply?)))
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
        outcome: impl Iterator<Item = (Box<str>, i32, ErrorCode)>,
    ) {
        let (mut written, mut failed) = (Partitions::new(), Partitions::new());
        for (topic, partition, code) in outcome {
            tracing::debug!(transactional_id = %telemetry::truncate_and_escape(&self.id), %topic, partition, ?code, "transaction marker write finished");
            let list = match code {
                ErrorCode::None => &mut written,
                // Treat the marker as written. The partition has already seen a newer epoch of this producer, so the
                // transaction is no longer open in that partition.
                ErrorCode::InvalidProducerEpoch => {
                    tracing::warn!(transactional_id = %telemetry::truncate_and_escape(&self.id), %topic, partition, "the transaction had already ended in this partition before its marker arrived");
                    &mut written
                }
                // These errors are expected while a partition's leader changes.
                ErrorCode::NotLeaderOrFollower | ErrorCode::UnknownTopicOrPartition => &mut failed,
                _ => {
                    tracing::warn!(transactional_id = %telemetry::truncate_and_escape(&self.id), %topic, partition, error = %code.name(), "failed to write a transaction marker; retrying");
                    &mut failed
                }
            };
            list.entry(topic).or_default().insert(partition);
        }
        coordinators
            .transactions
            .run_operation(self.index, |transactions, now, effects| {
                transactions.on_markers_written(
                    now,
                    &self.id,
                    self.transaction,
                    &written,
                    &failed,
                    effects,
                );
            });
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

/// The transactions whose markers are in flight.
#[derive(Default)]
pub struct PendingTxnMarkers(Mutex<Vec<InFlightTxnMarkers>>);

/// The transaction markers that one iteration of the coordinator thread must send to other nodes, grouped by partition
/// leader.
type RemoteMarkersByLeader = BTreeMap<NodeId, Vec<(MarkerTransaction, WritableTxnMarker<'static>)>>;

/// Starts the marker writes that the transaction coordinator has requested, and reports completed writes back to it.
/// Called once per iteration of the coordinator thread.
pub fn run_once(coordinators: &Arc<Coordinators>) {
    let mut open = coordinators.pending_markers.0.lock();
    let mut elsewhere = RemoteMarkersByLeader::new();
    for action in coordinators.transactions.take_actions() {
        open.extend(dispatch_markers(coordinators, action, &mut elsewhere));
    }
    let mut group = CommitGroup::default();
    let is_done = |in_flight: &mut InFlightTxnMarkers| {
        in_flight.needs_poll.swap(false, Ordering::AcqRel)
            && in_flight
                .writes
                .poll_complete(&in_flight.signal, &mut group)
    };
    let done: Vec<InFlightTxnMarkers> = open.extract_if(.., is_done).collect();
    drop((open, group));
    for InFlightTxnMarkers {
        transaction,
        partitions,
        writes,
        ..
    } in done
    {
        let codes = writes.into_error_codes().into_iter();
        transaction.report_marker_results(
            coordinators,
            partitions
                .into_iter()
                .zip(codes)
                .map(|((topic, index), code)| (topic, index, code)),
        );
    }
    elsewhere
        .into_iter()
        .for_each(|(node, markers)| send_markers(coordinators, node, markers));
}

/// Writes one transaction's markers to the partitions that this node leads. Markers for partitions led by other nodes
/// are added to `elsewhere`.
fn dispatch_markers(
    coordinators: &Arc<Coordinators>,
    action: QueuedAction<TransactionShardState>,
    elsewhere: &mut RemoteMarkersByLeader,
) -> Option<InFlightTxnMarkers> {
    let QueuedAction {
        index,
        epoch,
        action: markers,
    } = action;
    let txn = MarkerTransaction {
        index,
        id: markers.id,
        transaction: markers.transaction,
    };
    let end = TransactionEnd {
        transaction: markers.transaction,
        outcome: markers.outcome,
        coordinator_epoch: epoch.0,
    };
    let image = coordinators.context.image();
    let mut local = Vec::new();
    let mut settled = Vec::new();
    let mut others: BTreeMap<NodeId, BTreeMap<Box<str>, Vec<i32>>> = BTreeMap::new();
    for (topic, partitions) in markers.partitions {
        let found = image.topics().by_name(&topic);
        for partition in partitions {
            match found
                .and_then(|found| found.partition(partition))
                .map(|partition| partition.leader)
            {
                // Treat the marker as written, because the partition was deleted along with its data.
                None if is_deleted(coordinators, &topic, partition) => {
                    settled.push((topic.clone(), partition, ErrorCode::None))
                }
                None => {
                    settled.push((topic.clone(), partition, ErrorCode::UnknownTopicOrPartition))
                }
                Some(NodeId::NONE) => {
                    settled.push((topic.clone(), partition, ErrorCode::LeaderNotAvailable))
                }
                Some(leader) if leader == coordinators.context.node_id => {
                    local.push((topic.clone(), partition))
                }
                Some(leader) => others
                    .entry(leader)
                    .or_default()
                    .entry(topic.clone())
                    .or_default()
                    .push(partition),
            }
        }
    }
    for (node, topics) in others {
        elsewhere.entry(node).or_default().push((
            txn.clone(),
            build_writable_marker(end, markers.version, topics),
        ));
    }
    if !settled.is_empty() {
        txn.report_marker_results(coordinators, settled.into_iter());
    }
    (!local.is_empty()).then(|| write_local(coordinators, txn, end, markers.version >= 2, local))
}

/// Returns whether a partition that is missing from the published metadata has been deleted.
///
/// The partition may instead be so new that it has not been published yet, so this function checks the latest committed
/// metadata. That can happen when a single metadata change both creates the partition and makes this node the
/// transaction coordinator.
fn is_deleted(coordinators: &Coordinators, topic: &str, partition: i32) -> bool {
    coordinators
        .context
        .quorum
        .committed_image()
        .topics()
        .by_name(topic)
        .is_none_or(|topic| topic.partition(partition).is_none())
}

fn write_local(
    coordinators: &Arc<Coordinators>,
    transaction: MarkerTransaction,
    end: TransactionEnd,
    is_epoch_bumped: bool,
    partitions: Vec<(Box<str>, i32)>,
) -> InFlightTxnMarkers {
    let needs_poll = Arc::new(AtomicBool::new(true));
    let (due, driver) = (Arc::clone(&needs_poll), Arc::clone(&coordinators.waker));
    let signal = Arc::new(WakeupSignal::with_callback(move || {
        due.store(true, Ordering::Release);
        driver.wake_now();
    }));
    let markers = partitions.iter().map(|(topic, partition)| TxnMarker {
        end,
        is_epoch_bumped,
        topic: topic.clone(),
        partition: *partition,
    });
    let writes = LocalMarkerWrites::start(coordinators, &markers.collect::<Vec<_>>(), &signal);
    InFlightTxnMarkers {
        transaction,
        partitions,
        writes,
        signal,
        needs_poll,
    }
}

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
    WritableTxnMarker {
        producer_id: end.transaction.0.0,
        producer_epoch: end.transaction.1.0,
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
    node: NodeId,
    markers: Vec<(MarkerTransaction, WritableTxnMarker<'static>)>,
) {
    let (transactions, markers): (Vec<MarkerTransaction>, Vec<_>) = markers.into_iter().unzip();
    let requested: Vec<Vec<(Box<str>, i32)>> = markers.iter().map(marker_partitions).collect();
    let result = {
        let coordinators = Arc::downgrade(coordinators);
        move |response: Option<WriteTxnMarkersResponse<'_>>| {
            report_results(&coordinators, transactions, requested, response.as_ref())
        }
    };
    let image = coordinators.context.image();
    let address = image
        .broker(node)
        .and_then(|other| other.endpoint(&coordinators.context.inter_broker_listener));
    let request = WriteTxnMarkersRequest {
        markers,
        ..WriteTxnMarkersRequest::default()
    };
    // The receiving node waits for the markers to be replicated.
    let timeout = Duration::from_millis(
        coordinators
            .context
            .config
            .get_i64("request.timeout.ms")
            .max(1)
            .unsigned_abs(),
    );
    let outbound = PeerRequest::new(&request, WRITE_MARKERS_VERSION, timeout).ok();
    let (Some((host, port)), Some(outbound)) = (address, outbound) else {
        return result(None);
    };
    let address = PeerAddress {
        host: host.to_owned(),
        port,
    };
    coordinators.context.peers.markers.send(
        &address,
        outbound,
        Box::new(move |outcome| match outcome {
            Ok(body) => {
                result(WriteTxnMarkersResponse::decode(&mut Reader::new(&body), WRITE_MARKERS_VERSION).ok());
            }
            Err(error) => {
                tracing::warn!(leader = %node, %error, "failed to send transaction markers; retrying");
                result(None);
            }
        }),
    );
}

fn marker_partitions(marker: &WritableTxnMarker<'_>) -> Vec<(Box<str>, i32)> {
    let topics = marker.topics.iter();
    topics
        .flat_map(|topic| {
            topic
                .partition_indexes
                .iter()
                .map(|index| (Box::from(&*topic.name), *index))
        })
        .collect()
}

/// Reports another node's result for each partition. A partition missing from the response counts as failed.
fn report_results(
    coordinators: &Weak<Coordinators>,
    transactions: Vec<MarkerTransaction>,
    requested: Vec<Vec<(Box<str>, i32)>>,
    response: Option<&WriteTxnMarkersResponse<'_>>,
) {
    let Some(coordinators) = coordinators.upgrade() else {
        return;
    };
    for (transactions, requested) in transactions.into_iter().zip(requested) {
        let results = response.iter().flat_map(|response| &response.markers);
        let results = results
            .filter(|marker| marker.producer_id == transactions.transaction.0.0)
            .flat_map(|marker| &marker.topics);
        let codes: BTreeMap<(&str, i32), i16> = results
            .flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|one| ((&*topic.name, one.partition_index), one.error_code))
            })
            .collect();
        let outcome = requested.into_iter().map(|(topic, index)| {
            let code = codes
                .get(&(&*topic, index))
                .and_then(|code| ErrorCode::from_code(*code));
            (topic, index, code.unwrap_or(ErrorCode::NetworkException))
        });
        transactions.report_marker_results(&coordinators, outcome);
    }
}
