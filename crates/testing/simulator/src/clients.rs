//! Simulated clients. Each is a state machine that acts when scheduled, handles responses as they arrive, and tolerates
//! disconnects.

mod admin;
mod committed_reader;
mod consumer;
mod deployed_consumer;
mod member;
mod producer;
mod replica_mover;
mod share_consumer;
mod txn_producer;

pub(crate) use admin::Admin;
pub(crate) use committed_reader::{ReadCommittedConsumer, committed_fetch, committed_records};
pub(crate) use consumer::{Consumer, parse_records_from, sessionless_fetch};
pub(crate) use deployed_consumer::SimDeployedConsumer;
pub(crate) use member::{Member, SimOffsetCommitter, fetch_offsets};
pub(crate) use producer::Producer;
pub(crate) use replica_mover::SimReplicaMover;
pub(crate) use share_consumer::{SHARE_GROUP, SimShareConsumer};
pub(crate) use txn_producer::{NUMBER_HEADER, SimTxnProducer};

use crate::model::ExpectedStateModel;
use crate::negative_controls::InjectedBug;
use protocol::frame;
use protocol::wire::{Decode, Encode, Reader, Request};
use std::collections::VecDeque;
use types::{ErrorCode, MonotonicTime, SeededRng, Timestamp};

/// Topics that exist for the whole run, for use with APIs that identify topics by name.
pub(crate) const STATIC_TOPICS: [&str; 2] = ["alpha", "beta"];

/// The index of the admin client.
pub(crate) const ADMIN_CLIENT_INDEX: usize = 0;
/// How long a client waits for a response before it closes its connection, in milliseconds.
const REQUEST_TIMEOUT_MS: i64 = 60_000;

/// The parts of the simulation that a client may use while it acts.
pub(crate) struct SimClientContext<'a> {
    pub(crate) now: MonotonicTime,
    pub(crate) wall_time: Timestamp,
    pub(crate) step: u64,
    pub(crate) model: &'a mut ExpectedStateModel,
    /// Frames to send, each with whether it expects a response.
    pub(crate) outbox: &'a mut Vec<(Vec<u8>, bool)>,
    /// Set by the client to close its connection.
    pub(crate) should_disconnect: bool,
    /// Whether the run is ending, so that clients start no new operations.
    pub(crate) is_run_ending: bool,
    /// Whether a disk fault has occurred in this run, which may delay responses.
    pub(crate) had_disk_fault: bool,
    /// Whether requests from one of this client's earlier connections may still arrive.
    pub(crate) has_late_requests: bool,
    /// Whether there are several nodes. Leaders and coordinators can then move, and a node's metadata may be stale.
    pub(crate) is_cluster: bool,
    /// The index of the machine whose response the client is handling, if any.
    pub(crate) responder: Option<usize>,
    /// Whether topics use tiered storage.
    pub(crate) is_tiered: bool,
    /// The bug that is deliberately injected in this run, if any, to check that the simulator detects it. Some of these
    /// bugs are in the client, which then requests a weaker guarantee than the simulator checks for.
    pub(crate) control: Option<InjectedBug>,
}

/// A simulated client.
pub(crate) trait Client {
    /// Gives the client a chance to send requests.
    fn maybe_send_requests(&mut self, cx: &mut SimClientContext<'_>);
    /// Handles the next response. `frame` excludes the size prefix.
    fn on_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]);
    /// Handles a closed connection. All pending responses are lost.
    fn on_disconnect(&mut self, cx: &mut SimClientContext<'_>);
    /// Describes what the client is still waiting for, if anything. Called at the end of the run.
    fn pending_work(&self) -> Option<String>;
    /// Returns whether the simulator may deliver a request from this client after its connection has closed. Returns
    /// false if such a request would make the expected state impossible to determine.
    fn tolerates_late_requests(&self) -> bool {
        true
    }
}

/// The in-flight requests of a connection, in send order.
struct InFlightRequests<T> {
    name: String,
    correlation: i32,
    requests: VecDeque<(i32, i16, MonotonicTime, T)>,
}

impl<T> InFlightRequests<T> {
    fn new(name: String) -> Self {
        Self {
            name,
            correlation: 0,
            requests: VecDeque::new(),
        }
    }

    /// Sends a request. `context` is returned along with its response.
    fn send<R: Request + Encode>(
        &mut self,
        cx: &mut SimClientContext<'_>,
        version: i16,
        request: &R,
        context: T,
    ) {
        self.enqueue(cx, version, request, true);
        self.requests
            .push_back((self.correlation, version, cx.now, context));
    }

    /// Sends a request that has no response.
    fn send_without_response<R: Request + Encode>(
        &mut self,
        cx: &mut SimClientContext<'_>,
        version: i16,
        request: &R,
    ) {
        self.enqueue(cx, version, request, false);
    }

    fn enqueue<R: Request + Encode>(
        &mut self,
        cx: &mut SimClientContext<'_>,
        version: i16,
        request: &R,
        expects_response: bool,
    ) {
        self.correlation += 1;
        let frame =
            frame::encode_request(R::KEY, version, self.correlation, Some(&self.name), request);
        cx.outbox.push((
            frame.expect("the simulator's requests should be valid in their versions"),
            expects_response,
        ));
    }

    fn pop_oldest(&mut self) -> Option<(i16, T)> {
        self.requests
            .pop_front()
            .map(|(_, version, _, context)| (version, context))
    }

    fn len(&self) -> usize {
        self.requests.len()
    }

    /// Removes and returns the context of all in-flight requests.
    fn drain(&mut self) -> Vec<T> {
        self.requests
            .drain(..)
            .map(|(.., context)| context)
            .collect()
    }

    /// Closes the connection if the oldest in-flight request has timed out. Also reports the timeout as an invariant
    /// violation, unless a disk fault can explain it.
    fn check_timeout(&self, cx: &mut SimClientContext<'_>) {
        if let Some((correlation, _, since, _)) = self.requests.front()
            && cx.now > since.plus_millis(REQUEST_TIMEOUT_MS)
        {
            cx.should_disconnect = true;
            if !cx.had_disk_fault && !cx.model.is_corrupt {
                cx.model.record_violation(format!(
                    "{} has waited a minute for response {correlation}",
                    self.name
                ));
            }
        }
    }
}

/// Returns whether an error only means that another node leads the partition, or that this node's metadata is stale.
fn is_stale_metadata_error(cx: &SimClientContext<'_>, code: Option<ErrorCode>) -> bool {
    // If a log directory fails while a replica is being moved to it, the partition has no leader until the metadata
    // shows the replica back in its original directory.
    //
    // To tell whether a disk has failed, check the `offline` counter as well as `disk_faults`, because `disk_faults` is
    // updated only when a machine stops.
    let seen = &cx.model.event_counts;
    let was_moving = seen.dir_moves > 0 && (seen.disk_faults > 0 || seen.offline > 0);
    if was_moving && code == Some(ErrorCode::NotLeaderOrFollower) {
        return true;
    }
    // With tiered storage, a broker whose local disk is empty returns this error until it has discovered the
    // partition's remote segments.
    if cx.is_tiered && code == Some(ErrorCode::KafkaStorageError) {
        return true;
    }
    cx.is_cluster
        && matches!(
            code,
            Some(
                ErrorCode::NotLeaderOrFollower
                    | ErrorCode::FencedLeaderEpoch
                    | ErrorCode::UnknownLeaderEpoch
                    | ErrorCode::UnknownTopicId
                    | ErrorCode::UnknownTopicOrPartition
                    | ErrorCode::OffsetNotAvailable
            )
        )
}

/// Decodes a response.
fn decode_response<'a, R: Request>(
    frame: &'a [u8],
    version: i16,
) -> Result<R::Response<'a>, String> {
    let mut reader = Reader::new(frame);
    frame::decode_response_header(&mut reader, R::KEY, version)
        .map_err(|error| error.to_string())?;
    R::Response::decode(&mut reader, version)
        .map_err(|error| format!("invalid {} response: {error}", R::KEY.name()))
}

/// Returns a random element, or `None` if `from` is empty.
fn pick_random<'a, T>(rng: &mut SeededRng, from: &'a [T]) -> Option<&'a T> {
    if from.is_empty() {
        None
    } else {
        from.get(rng.below(from.len() as u64) as usize)
    }
}
