//! Client for the share coordinator, on this node or another. Used by group coordinators and partition leaders.

use crate::Coordinators;
use crate::coordinators::{Answer, HostedStateMachine, ShareCoordinator};
use network::{Address, Outbound, PeerError};
use protocol::messages as m;
use protocol::messages::write_share_group_state_request::WriteShareGroupStateRequest;
use share_coordinator::coordinator::{Initial, Reply};
use share_coordinator::{Key, ShareStates, StateBatch, Summary, Written};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{ErrorCode, NodeId, Refusal};

/// The request timeout for a coordinator on another node.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long to keep retrying while the coordinator moves.
const PATIENCE: Duration = Duration::from_secs(10);
/// The backoff between retries.
const PAUSE: Duration = Duration::from_millis(50);
/// The API versions used for requests to other nodes.
const VERSION: i16 = 0;
const WRITE_VERSION: i16 = 1;
const SUMMARY_VERSION: i16 = 1;

/// A share coordinator request for one partition of one group.
#[derive(Clone, Debug)]
pub enum Ask {
    /// InitializeShareGroupState.
    Initialize(Initial),
    /// ReadShareGroupState.
    Read {
        /// The leader epoch of the requesting leader.
        leader_epoch: i32,
    },
    /// WriteShareGroupState.
    Write(Written),
    /// ReadShareGroupStateSummary.
    Summary,
    /// DeleteShareGroupState.
    Delete,
}

/// Sends a request to the share coordinator, retrying while it moves.
///
/// # Errors
/// Returns the coordinator's error, or the reason there was no response.
pub async fn ask(coordinators: &Arc<Coordinators>, key: &Key, ask: &Ask) -> Result<Reply, Refusal> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let said = ask_once(coordinators, key, ask).await;
        let is_moving = |refusal: &Refusal| crate::coordinators::is_moving(refusal.code);
        if !said.as_ref().err().is_some_and(is_moving) || Instant::now() + PAUSE >= deadline {
            return said;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Reads a group's state summary for a partition, without retrying if the coordinator moves.
///
/// # Errors
/// Same as [`ask`].
pub(crate) async fn ask_summary(coordinators: &Arc<Coordinators>, key: &Key) -> Result<Reply, Refusal> {
    ask_once(coordinators, key, &Ask::Summary).await
}

async fn ask_once(coordinators: &Arc<Coordinators>, key: &Key, ask: &Ask) -> Result<Reply, Refusal> {
    match coordinator(coordinators, key)? {
        Some(address) => ask_elsewhere(coordinators, &address, key, ask).await,
        None => ask_here(coordinators, key, ask)?.await.map_err(|_| gone())?,
    }
}

/// Returns the error for a coordinator that has moved before it responded.
pub fn gone() -> Refusal {
    Refusal::new(ErrorCode::NotCoordinator, "the share coordinator moved while the request was pending")
}

/// Returns the error for a response that does not match its request, which violates an invariant.
pub fn mismatch() -> Refusal {
    Refusal::new(ErrorCode::UnknownServerError, "the share coordinator returned the response to another request")
}

/// Returns the address of a partition's share coordinator, or `None` if it is this node.
fn coordinator(coordinators: &Coordinators, key: &Key) -> Result<Option<Address>, Refusal> {
    let image = coordinators.context.image();
    let index = ShareCoordinator::shard_of(&image, &key.to_string())?;
    let partition = image.topics().by_name(ShareStates::TOPIC).and_then(|topic| topic.partition(index));
    let leader = partition.map_or(NodeId::NONE, |partition| partition.leader);
    if leader == coordinators.context.node_id {
        return Ok(None);
    }
    coordinators.context.address_of(leader).map(Some).ok_or_else(|| {
        let why = format!("{}-{index} has no leader that is reachable", ShareStates::TOPIC);
        Refusal::new(ErrorCode::CoordinatorNotAvailable, why)
    })
}

/// Submits a request to the local shard.
///
/// # Errors
/// Fails if the shard is not on this node or is still loading.
pub fn ask_here(coordinators: &Coordinators, key: &Key, ask: &Ask) -> Result<Answer<ShareStates>, Refusal> {
    let index = ShareCoordinator::shard_of(&coordinators.context.image(), &key.to_string())?;
    coordinators.share_states.ask(index, |states, now, ticket, effects| match ask {
        Ask::Initialize(initial) => states.initialize(now, ticket, key, *initial, effects),
        Ask::Read { leader_epoch } => states.read(now, ticket, key, *leader_epoch, effects),
        Ask::Write(written) => states.write(now, ticket, key, written, effects),
        Ask::Summary => states.summary(ticket, key, effects),
        Ask::Delete => states.delete(ticket, key, effects),
    })
}

/// Writes to the share coordinator without waiting for the result. If the write is lost, a record is delivered once
/// more than its delivery count shows.
pub fn send(coordinators: &Arc<Coordinators>, key: &Key, written: Written) {
    let lost = |why: &dyn std::fmt::Display| tracing::debug!(share = %key, %why, "failed to persist a change of acquisition locks");
    match coordinator(coordinators, key) {
        Ok(None) => match ask_here(coordinators, key, &Ask::Write(written)) {
            Ok(answer) => drop(answer),
            Err(refusal) => lost(&refusal),
        },
        Ok(Some(address)) => match Outbound::new(&write_request(key, &written), WRITE_VERSION, TIMEOUT) {
            Ok(request) => coordinators.context.lanes.shares.ask(&address, request, Box::new(|_| {})),
            Err(error) => lost(&error),
        },
        Err(refusal) => lost(&refusal),
    }
}

fn outcome(code: i16, message: Option<&str>) -> Result<(), Refusal> {
    match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(Refusal::new(code, message.unwrap_or(code.name()).to_owned())),
    }
}

fn write_request<'a>(key: &'a Key, written: &Written) -> WriteShareGroupStateRequest<'a> {
    use m::write_share_group_state_request::{PartitionData, StateBatch, WriteStateData};
    let batches = written.batches.iter().map(|batch| StateBatch {
        first_offset: batch.first,
        last_offset: batch.last,
        delivery_state: batch.state,
        delivery_count: batch.count,
        ..StateBatch::default()
    });
    let partition = PartitionData {
        partition: key.partition,
        state_epoch: written.state_epoch,
        leader_epoch: written.leader_epoch,
        start_offset: written.start,
        delivery_complete_count: written.complete_count,
        state_batches: batches.collect(),
        ..PartitionData::default()
    };
    WriteShareGroupStateRequest {
        group_id: Cow::Borrowed(&key.group),
        topics: vec![WriteStateData { topic_id: key.topic, partitions: vec![partition], ..WriteStateData::default() }],
        ..WriteShareGroupStateRequest::default()
    }
}

async fn ask_elsewhere(coordinators: &Coordinators, to: &Address, key: &Key, ask: &Ask) -> Result<Reply, Refusal> {
    let (peers, group_id, topic_id) = (&coordinators.context.lanes.shares, Cow::Borrowed(&*key.group), key.topic);
    let silent = |error: PeerError| Refusal::new(ErrorCode::NetworkException, error.to_string());
    match ask {
        Ask::Initialize(Initial { state_epoch, start }) => {
            use m::initialize_share_group_state_request as r;
            let partition = r::PartitionData {
                partition: key.partition,
                state_epoch: *state_epoch,
                start_offset: *start,
                ..r::PartitionData::default()
            };
            let topic = r::InitializeStateData { topic_id, partitions: vec![partition], ..Default::default() };
            let request = r::InitializeShareGroupStateRequest { group_id, topics: vec![topic], ..Default::default() };
            let said = peers.exchange(to, &request, VERSION, TIMEOUT, |said| {
                let one = said.results.first().and_then(|topic| topic.partitions.first()).ok_or_else(mismatch)?;
                outcome(one.error_code, one.error_message.as_deref()).map(|()| Reply::Done)
            });
            said.await.map_err(silent)?
        }
        Ask::Read { leader_epoch } => {
            use m::read_share_group_state_request as r;
            let (partition, leader_epoch) = (key.partition, *leader_epoch);
            let partition = r::PartitionData { partition, leader_epoch, ..r::PartitionData::default() };
            let topic = r::ReadStateData { topic_id, partitions: vec![partition], ..Default::default() };
            let request = r::ReadShareGroupStateRequest { group_id, topics: vec![topic], ..Default::default() };
            let said = peers.exchange(to, &request, VERSION, TIMEOUT, |said| {
                let one = said.results.first().and_then(|topic| topic.partitions.first()).ok_or_else(mismatch)?;
                outcome(one.error_code, one.error_message.as_deref())?;
                Ok(state(one))
            });
            said.await.map_err(silent)?
        }
        Ask::Write(written) => {
            let request = write_request(key, written);
            let said = peers.exchange(to, &request, WRITE_VERSION, TIMEOUT, |said| {
                let one = said.results.first().and_then(|topic| topic.partitions.first()).ok_or_else(mismatch)?;
                outcome(one.error_code, one.error_message.as_deref()).map(|()| Reply::Done)
            });
            said.await.map_err(silent)?
        }
        Ask::Summary => {
            use m::read_share_group_state_summary_request as r;
            let partition = r::PartitionData { partition: key.partition, ..r::PartitionData::default() };
            let topic = r::ReadStateSummaryData { topic_id, partitions: vec![partition], ..Default::default() };
            let request = r::ReadShareGroupStateSummaryRequest { group_id, topics: vec![topic], ..Default::default() };
            let said = peers.exchange(to, &request, SUMMARY_VERSION, TIMEOUT, |said| {
                let one = said.results.first().and_then(|topic| topic.partitions.first()).ok_or_else(mismatch)?;
                outcome(one.error_code, one.error_message.as_deref())?;
                Ok(summary(one))
            });
            said.await.map_err(silent)?
        }
        Ask::Delete => {
            use m::delete_share_group_state_request as r;
            let partition = r::PartitionData { partition: key.partition, ..r::PartitionData::default() };
            let topic = r::DeleteStateData { topic_id, partitions: vec![partition], ..Default::default() };
            let request = r::DeleteShareGroupStateRequest { group_id, topics: vec![topic], ..Default::default() };
            let said = peers.exchange(to, &request, VERSION, TIMEOUT, |said| {
                let one = said.results.first().and_then(|topic| topic.partitions.first()).ok_or_else(mismatch)?;
                outcome(one.error_code, one.error_message.as_deref()).map(|()| Reply::Done)
            });
            said.await.map_err(silent)?
        }
    }
}

fn state(one: &m::read_share_group_state_response::PartitionResult<'_>) -> Reply {
    let batches = one.state_batches.iter().map(|batch| StateBatch {
        first: batch.first_offset,
        last: batch.last_offset,
        state: batch.delivery_state,
        count: batch.delivery_count,
    });
    Reply::Read { state_epoch: one.state_epoch, start: one.start_offset, batches: batches.collect() }
}

fn summary(one: &m::read_share_group_state_summary_response::PartitionResult<'_>) -> Reply {
    Reply::Summary(Summary {
        state_epoch: one.state_epoch,
        leader_epoch: one.leader_epoch,
        start: one.start_offset,
        complete_count: one.delivery_complete_count,
    })
}
