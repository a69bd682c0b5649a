//! The clients: each is a machine that acts when the scheduler lets it, takes replies as they come, and bears that its
//! connection breaks.

mod admin;
mod auditor;
mod consumer;
mod member;
mod mover;
mod producer;
mod sharer;
mod teller;

pub(crate) use admin::Admin;
pub(crate) use auditor::{Auditor, committed, committed_fetch};
pub(crate) use consumer::{Consumer, plain_fetch, read};
pub(crate) use member::{Committer, Member, fetch_offsets};
pub(crate) use mover::Mover;
pub(crate) use producer::Producer;
pub(crate) use sharer::{SHARE_GROUP, Sharer};
pub(crate) use teller::Teller;

use crate::controls::Control;
use crate::model::Model;
use protocol::frame;
use protocol::wire::{Decode, Encode, Reader, Request};
use std::collections::VecDeque;
use types::{ErrorCode, Monotonic, SeededRng, Timestamp};

/// A topic that is there from the beginning to the end, so that APIs that name topics can be used.
pub(crate) const STATIC_TOPICS: [&str; 2] = ["alpha", "beta"];

/// The numbers of the clients of the ledger.
pub(crate) const BOOKKEEPERS: [usize; 3] = [9, 10, 11];

/// The number of the administrator.
pub(crate) const ADMIN: usize = 0;
/// How long a client waits for a reply before it gives its connection up.
const PATIENCE_MS: i64 = 60_000;

/// The parts of the simulation that a client may use while it acts.
pub(crate) struct Cx<'a> {
    pub(crate) now: Monotonic,
    pub(crate) wall: Timestamp,
    pub(crate) step: u64,
    pub(crate) model: &'a mut Model,
    /// Frames to send, and whether each is answered.
    pub(crate) outbox: &'a mut Vec<(Vec<u8>, bool)>,
    /// The client gives its connection up.
    pub(crate) disconnect: bool,
    /// The run is coming to its end: nothing new is begun.
    pub(crate) is_ending: bool,
    /// The disk has done something wrong in this run, so a reply may be long in coming.
    pub(crate) is_troubled: bool,
    /// There are several nodes: leaders and coordinators move, and a node may not know yet what others have told.
    pub(crate) is_cluster: bool,
    /// Topics are tiered.
    pub(crate) is_tiered: bool,
    /// The negative control of the run. Some of them make a client ask for less than it believes.
    pub(crate) control: Option<Control>,
}

/// A client.
pub(crate) trait Client {
    /// May send requests.
    fn act(&mut self, cx: &mut Cx<'_>);
    /// The next reply, without its size.
    fn answered(&mut self, cx: &mut Cx<'_>, frame: &[u8]);
    /// The connection is gone, and with it every reply that was to come.
    fn disconnected(&mut self, cx: &mut Cx<'_>);
    /// The answer that it still waits for, if any; asked at the end.
    fn waits_for(&self) -> Option<String>;
    /// Whether a frame of it that arrives late, after its connection broke, does no harm to what the model knows.
    fn may_be_late(&self) -> bool {
        true
    }
}

/// Requests that wait for their replies, in order.
struct Wire<T> {
    name: String,
    correlation: i32,
    waiting: VecDeque<(i32, i16, Monotonic, T)>,
}

impl<T> Wire<T> {
    fn new(name: String) -> Self {
        Self { name, correlation: 0, waiting: VecDeque::new() }
    }

    /// Sends a request; `what` comes back with its reply.
    fn send<R: Request + Encode>(&mut self, cx: &mut Cx<'_>, version: i16, request: &R, what: T) {
        self.put(cx, version, request, true);
        self.waiting.push_back((self.correlation, version, cx.now, what));
    }

    /// Sends a request that has no reply.
    fn send_only<R: Request + Encode>(&mut self, cx: &mut Cx<'_>, version: i16, request: &R) {
        self.put(cx, version, request, false);
    }

    fn put<R: Request + Encode>(&mut self, cx: &mut Cx<'_>, version: i16, request: &R, is_answered: bool) {
        self.correlation += 1;
        let frame = frame::encode_request(R::KEY, version, self.correlation, Some(&self.name), request);
        cx.outbox.push((frame.expect("the simulator's requests fit their versions"), is_answered));
    }

    fn next(&mut self) -> Option<(i16, T)> {
        self.waiting.pop_front().map(|(_, version, _, what)| (version, what))
    }

    fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Everything that was waited for.
    fn drain(&mut self) -> Vec<T> {
        self.waiting.drain(..).map(|(.., what)| what).collect()
    }

    /// Gives the connection up when the oldest request has waited too long, which nothing but a failed disk explains.
    fn check_patience(&self, cx: &mut Cx<'_>) {
        if let Some((correlation, _, since, _)) = self.waiting.front()
            && cx.now > since.plus_millis(PATIENCE_MS)
        {
            cx.disconnect = true;
            if !cx.is_troubled && !cx.model.is_damaged {
                cx.model.breach(format!("{} waits for reply {correlation} for a minute", self.name));
            }
        }
    }
}

/// Whether a refusal says only that another node leads the partition, or that this one has not heard of it yet.
fn is_elsewhere(cx: &Cx<'_>, code: Option<ErrorCode>) -> bool {
    // A replica that was moving into a log dir that has failed has no leader until the metadata say that it stays.
    // Disk faults are counted only when the machine ends; before that, an offline partition tells of one.
    let seen = &cx.model.seen;
    let was_moving = seen.dir_moves > 0 && (seen.disk_faults > 0 || seen.offline > 0);
    if was_moving && code == Some(ErrorCode::NotLeaderOrFollower) {
        return true;
    }
    // It is not known yet what tiered storage holds of a partition whose disk is empty.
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

/// Reads a reply.
fn decode<'a, R: Request>(frame: &'a [u8], version: i16) -> Result<R::Response<'a>, String> {
    let mut reader = Reader::new(frame);
    frame::decode_response_header(&mut reader, R::KEY, version).map_err(|error| error.to_string())?;
    R::Response::decode(&mut reader, version).map_err(|error| format!("a reply to {}: {error}", R::KEY.name()))
}

/// One of some.
fn pick<'a, T>(rng: &mut SeededRng, from: &'a [T]) -> Option<&'a T> {
    if from.is_empty() { None } else { from.get(rng.below(from.len() as u64) as usize) }
}
