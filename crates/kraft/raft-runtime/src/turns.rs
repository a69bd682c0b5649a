//! Event loop of the Raft core: processes events one at a time and executes the resulting actions.
//!
//! Requests and responses from other nodes are queued for the quorum's own thread, because a vote must be synced to
//! disk before it is sent and network event loops must not block on that.

use super::{Entry, Inner, MetadataQuorum};
use crate::publisher::CommittedEntries;
use crate::wire;
use metadata::{Changes, MetadataImage, Provenance};
use network::{Address, PeerError};
use parking_lot::{Condvar, Mutex};
use partition_log::{DiskError, LogError};
use protocol::metadata_record::MetadataRecord;
use raft::{Input, Output, QuorumStateVersion, Request, RequestId, Response, SnapshotId, SnapshotReader, VoterSet};
use record::Batches;
use std::collections::VecDeque;
use types::{Awaited, LeaderEpoch, Monotonic, NodeId, Offset};

/// Maximum number of queued events. Further events are dropped, and their senders retry.
const WAITING_MAX: usize = 10_000;
/// Maximum number of log bytes in one response (`controller.quorum.fetch.max.bytes`).
const FETCH_BYTES_MAX: usize = 1 << 20;
/// Maximum decompressed size of a metadata log batch, in bytes.
const DECOMPRESSED_MAX: usize = 64 << 20;
/// Maximum snapshot size in bytes. Larger metadata would not fit in memory.
const SNAPSHOT_BYTES_MAX: usize = 4 << 30;

/// Callback that sends the response to another node's request.
pub(crate) type Respond = Box<dyn FnOnce(Response) + Send>;

/// An event for the quorum thread.
pub(crate) enum Event {
    /// An input that is passed unchanged to the Raft core.
    Input(Input),
    /// A node reported a leader's address.
    Met { node: NodeId, address: Address },
    /// A request from another node.
    Asked { from: NodeId, request: Request, respond: Respond },
    /// A snapshot chunk from the leader; `part` is `None` if the fetch failed.
    Part { from: NodeId, snapshot: SnapshotId, part: Option<wire::Part> },
    /// A disk read on behalf of an event loop.
    Read(Box<dyn FnOnce(&MetadataQuorum) + Send>),
}

/// The event queue of the quorum thread.
#[derive(Default)]
pub(crate) struct Inbox {
    state: Mutex<State>,
    woken: Condvar,
}

#[derive(Default)]
struct State {
    events: VecDeque<Event>,
    /// Whether the controller has appended records that are not written yet.
    has_deferred: bool,
    closing: bool,
}

impl Inbox {
    pub(crate) fn put(&self, event: Event) {
        let mut state = self.state.lock();
        if state.events.len() < WAITING_MAX {
            state.events.push_back(event);
        }
        drop(state);
        self.woken.notify_one();
    }

    /// Wakes the quorum's thread to write deferred records.
    pub(crate) fn wake(&self) {
        self.state.lock().has_deferred = true;
        self.woken.notify_one();
    }
}

impl MetadataQuorum {
    /// Runs the quorum thread's loop until [`MetadataQuorum::close_turns`] is called.
    pub fn run_turns(&self) {
        loop {
            let next = self.turn();
            let mut state = self.inbox.state.lock();
            if state.closing {
                return;
            }
            if !std::mem::take(&mut state.has_deferred) && state.events.is_empty() {
                match next {
                    Some(next) => {
                        let left = next.since(self.around.clock.monotonic());
                        let _timed_out = self.inbox.woken.wait_for(&mut state, left);
                    }
                    None => self.inbox.woken.wait(&mut state),
                }
            }
        }
    }

    /// Makes [`MetadataQuorum::run_turns`] return.
    pub fn close_turns(&self) {
        self.inbox.state.lock().closing = true;
        self.inbox.woken.notify_one();
    }

    /// Processes all queued events and expired timers. Returns the next deadline.
    pub fn turn(&self) -> Option<Monotonic> {
        let events = std::mem::take(&mut self.inbox.state.lock().events);
        let mut inner = self.inner.lock();
        if self.failed.get().is_some() {
            return None;
        }
        let written = self.write_deferred(&mut inner);
        let mut done = written.and_then(|()| events.into_iter().try_for_each(|event| self.happen(&mut inner, event)));
        let now = self.around.clock.monotonic();
        if done.is_ok() && inner.quorum.next_deadline().is_some_and(|at| at <= now) {
            done = self.step(&mut inner, Input::Tick);
        }
        if let Err(error) = done {
            tracing::error!(%error, "the metadata log failed");
            self.fail(&error);
            return None;
        }
        let next = inner.quorum.next_deadline();
        self.enqueue(inner);
        next
    }

    /// Resigns leadership if this node is the leader. This is the first step of shutdown.
    pub fn resign(&self) {
        let mut inner = self.inner.lock();
        let resigned = self.write_deferred(&mut inner).and_then(|()| {
            let mut out = Vec::new();
            inner.quorum.resign(&mut out);
            self.carry_out(&mut inner, out)
        });
        if let Err(error) = resigned {
            self.fail(&error);
        }
    }

    fn happen(&self, inner: &mut Inner, event: Event) -> Result<(), DiskError> {
        match event {
            Event::Input(input) => self.step(inner, input),
            Event::Met { node, address } => {
                inner.nodes.meet(node, address);
                Ok(())
            }
            Event::Asked { from, request, respond } => {
                inner.next_request += 1;
                let id = RequestId(inner.next_request);
                inner.asked.insert(id, respond);
                self.step(inner, Input::Asked { from, id, request })
            }
            Event::Part { from, snapshot, part } => self.load_part(inner, from, snapshot, part),
            Event::Read(read) => {
                read(self);
                Ok(())
            }
        }
    }

    /// Steps the Raft core and executes its outputs. Activates the controller if this node has won an election.
    pub(crate) fn step(&self, inner: &mut Inner, input: Input) -> Result<(), DiskError> {
        self.write_deferred(inner)?;
        let (now, wall) = (self.around.clock.monotonic(), self.around.clock.wall());
        let (led, epoch) = (inner.quorum.is_leader(), inner.quorum.epoch());
        let mut out = Vec::new();
        inner.quorum.step(now, wall, input, &mut out);
        self.carry_out(inner, out)?;
        let leads = inner.quorum.is_leader();
        if led && !leads {
            tracing::info!(epoch = %inner.quorum.epoch(), "this node is no longer the active controller");
        }
        if inner.quorum.epoch() > epoch {
            self.publisher.depose(inner.quorum.epoch());
        }
        if leads && !(led && inner.quorum.epoch() == epoch) {
            self.take_over(inner)?;
        }
        if inner.quorum.is_caught_up() {
            self.publisher.open();
        }
        Ok(())
    }

    /// Activates this node's controller. It starts from the entire log and completes whatever the previous controller
    /// left unfinished.
    fn take_over(&self, inner: &mut Inner) -> Result<(), DiskError> {
        let epoch = inner.quorum.epoch();
        inner.controller.load(self.publisher.latest());
        for entry in &inner.pending {
            inner.controller.apply(&entry.record);
        }
        inner.controller.begin_sessions(self.around.clock.monotonic(), self.node, inner.quorum.last_leader());
        if !inner.quorum.is_alone() {
            tracing::info!(%epoch, "this node is now the active controller");
        }
        let records = inner.controller.activation(&inner.bootstrap);
        let frames = super::encode(&records).map_err(|why| self.unreadable(why))?;
        self.append(inner, &records, &frames);
        self.write_deferred(inner)
    }

    pub(crate) fn carry_out(&self, inner: &mut Inner, out: Vec<Output>) -> Result<(), DiskError> {
        inner.nodes.follow(inner.quorum.voter_history().latest());
        assert!(inner.deferred.is_empty(), "deferred outputs are carried out before the Raft state changes");
        let mut out = out.into_iter().peekable();
        while let Some(output) = out.next() {
            match output {
                // Skip the first of two consecutive writes: nothing is sent between them. A sole voter goes from
                // candidate to leader this way.
                Output::Persist(_) if matches!(out.peek(), Some(Output::Persist(_))) => {}
                Output::Persist(state) => {
                    let path = self.dir.join("quorum-state");
                    let is_dynamic = inner.quorum.voter_history().latest().kraft_version > 0;
                    let layout = if is_dynamic { QuorumStateVersion::Dynamic } else { QuorumStateVersion::Static };
                    let text = state.to_json(layout);
                    self.disk.replace(&path, text.as_bytes()).map_err(DiskError::on("write", &path))?;
                }
                Output::Append(bytes) => self.write(inner, &bytes)?,
                Output::Truncate(end) => {
                    tracing::info!(%end, "records of the metadata log that were never committed are cut off");
                    inner.pending.retain(|entry| entry.provenance.offset < end);
                    inner.log.truncate_to(end).map_err(|error| self.as_disk_error(error))?;
                    inner.log.sync_uncertain()?;
                    self.inbox.put(Event::Input(Input::Durable(inner.log.log_end())));
                }
                Output::HighWatermark(offset) => self.hand_over(inner, offset),
                Output::Ask { to, request } => self.ask(inner, to, request),
                Output::Respond { request, response } => respond(inner, request, response),
                Output::RespondWithRecords { request, from, mut response } => {
                    response.records = self.read(inner, from)?;
                    respond(inner, request, Response::Fetch(response));
                }
                Output::Load { from, snapshot } => {
                    tracing::info!(snapshot = snapshot.file_name(), %from, "loading metadata from the leader's snapshot");
                    inner.loading.clear();
                    self.ask_for_part(inner, from, snapshot);
                }
            }
        }
        if inner.quorum.end_joining() {
            let path = self.dir.join(super::JOINED);
            self.disk.replace(&path, &[]).map_err(DiskError::on("write", &path))?;
        }
        let status = super::Status::of(&inner.quorum, self.node, &inner.nodes);
        let leader = status.leader;
        if self.status.swap(status.into()).leader != leader {
            self.leader_changed.notify_waiters();
            if leader != NodeId::NONE {
                self.unanswered.clear();
            }
        }
        Ok(())
    }

    /// Appends batches to the log. Only followers decode them; a leader already has its own records.
    fn write(&self, inner: &mut Inner, bytes: &[u8]) -> Result<(), DiskError> {
        let now = self.around.clock.wall();
        inner.unsnapshotted_bytes += bytes.len() as u64;
        inner.unsynced = true;
        inner.log.append_as_follower(now, bytes).map_err(|error| match error {
            partition_log::AppendError::Offline(error) => error,
            other => panic!("{}: failed to append a Raft batch: {other}", self.dir.display()),
        })?;
        if !inner.quorum.is_leader() {
            let entries = entries(bytes).map_err(|why| self.unreadable(why))?;
            inner.pending.extend(entries);
        }
        Ok(())
    }

    /// Reads complete batches starting at `from`.
    fn read(&self, inner: &mut Inner, from: Offset) -> Result<Vec<u8>, DiskError> {
        let end = inner.quorum.log_end().min(inner.log.log_end());
        let slice = inner.log.read(from, end, FETCH_BYTES_MAX, true).map_err(|error| match error {
            partition_log::ReadError::Disk(error) => error,
            other => self.unreadable(other),
        })?;
        let mut bytes = inner.log.read_slice(&slice)?;
        let whole: usize = Batches::new(&bytes).map_while(Result::ok).map(|batch| batch.bytes().len()).sum();
        bytes.truncate(whole);
        Ok(bytes)
    }

    fn ask(&self, inner: &Inner, to: NodeId, request: Request) {
        let is_errand = matches!(request, Request::ChangeVoters(_));
        let Some(address) = inner.nodes.address(to) else {
            return self.inbox.put(Event::Input(Input::Unanswered(to)));
        };
        let (outbound, kind) = wire::outbound(&inner.nodes, to, &request);
        let (me, asked) = (self.me.clone(), address.clone());
        let answered = move |outcome: Result<network::ResponseBody, PeerError>| {
            let Some(me) = me.upgrade() else { return };
            match outcome.as_ref().map(|body| kind.refusal(body)) {
                Ok(None) => me.unanswered.answered(to),
                Ok(Some(code)) => me.unanswered.refused(to, &asked, code, &me.cluster_id),
                Err(error) => me.unanswered.unreachable(to, &asked, error),
            }
            let input = match outcome.map(|body| kind.read(&body)) {
                Ok(Some((response, leader))) => {
                    if let Some((node, address)) = leader {
                        me.inbox.put(Event::Met { node, address });
                    }
                    Input::Answered { from: to, response }
                }
                Err(PeerError::Gone) => Input::Gone(to),
                // The node retries voter changes on its own, and the failure must not affect its fetches.
                Ok(None) | Err(_) if is_errand => return,
                Ok(None) | Err(PeerError::Broken(_) | PeerError::Silent) => Input::Unanswered(to),
            };
            me.inbox.put(Event::Input(input));
        };
        let way = if is_errand { &self.around.errands } else { &self.around.peers };
        way.ask(&address, outbound, Box::new(answered));
    }

    fn ask_for_part(&self, inner: &Inner, from: NodeId, snapshot: SnapshotId) {
        let none = || Event::Part { from, snapshot, part: None };
        let Some(address) = inner.nodes.address(from) else { return self.inbox.put(none()) };
        let outbound = wire::snapshot_part(&inner.nodes, inner.quorum.epoch(), snapshot, inner.loading.len());
        let me = self.me.clone();
        let answered = move |outcome: Result<network::ResponseBody, PeerError>| {
            let Some(me) = me.upgrade() else { return };
            let part = outcome.ok().and_then(|body| wire::Part::read(&body));
            me.inbox.put(Event::Part { from, snapshot, part });
        };
        self.around.peers.ask(&address, outbound, Box::new(answered));
    }

    /// Appends a snapshot chunk. After the last chunk, installs the snapshot as this node's state.
    fn load_part(
        &self,
        inner: &mut Inner,
        from: NodeId,
        snapshot: SnapshotId,
        part: Option<wire::Part>,
    ) -> Result<(), DiskError> {
        if !inner.quorum.is_loading(snapshot) {
            return Ok(());
        }
        let Some(part) = part.filter(|part| part.position == inner.loading.len() && part.size <= SNAPSHOT_BYTES_MAX)
        else {
            inner.loading = Vec::new();
            return self.step(inner, Input::NotLoaded);
        };
        inner.loading.extend_from_slice(&part.bytes);
        if inner.loading.len() < part.size && !part.bytes.is_empty() {
            self.ask_for_part(inner, from, snapshot);
            return self.step(inner, Input::Loading);
        }
        let bytes = std::mem::take(&mut inner.loading);
        let Some((image, voters)) = image_of(&bytes, snapshot) else {
            tracing::error!(snapshot = snapshot.file_name(), "failed to read the snapshot received from the leader");
            return self.step(inner, Input::NotLoaded);
        };
        let path = self.dir.join(snapshot.file_name());
        self.disk.replace(&path, &bytes).map_err(DiskError::on("write", &path))?;
        self.forget_recovery_point()?;
        inner.log.truncate_fully(snapshot.end_offset).map_err(|error| self.as_disk_error(error))?;
        inner.pending.clear();
        let up_to = Awaited { end: snapshot.end_offset, epoch: inner.quorum.epoch() };
        self.publisher.hand_over(CommittedEntries {
            entries: Vec::new(),
            up_to,
            image: Some(image),
            is_snapshot: true,
        });
        self.step(inner, Input::Loaded { snapshot, voters })
    }

    /// Removes the metadata log from the recovery point checkpoint. Required before a full truncation.
    fn forget_recovery_point(&self) -> Result<(), DiskError> {
        let root = self.dir.parent().expect("the metadata partition is in a log dir");
        crate::load::forget_recovery_point(self.disk.as_ref(), root).map_err(|error| self.as_disk_error(error))
    }

    fn as_disk_error(&self, error: LogError) -> DiskError {
        match error {
            LogError::Disk(error) => error,
            other => self.unreadable(other),
        }
    }

    fn unreadable(&self, why: impl std::fmt::Display) -> DiskError {
        DiskError::on("read", &self.dir)(std::io::Error::other(why.to_string()))
    }
}

fn respond(inner: &mut Inner, request: RequestId, response: Response) {
    if let Some(respond) = inner.asked.remove(&request) {
        respond(response);
    }
}

/// Decodes the metadata records in batches fetched from the leader.
fn entries(bytes: &[u8]) -> Result<Vec<Entry>, String> {
    let mut entries = Vec::new();
    let mut scratch = Vec::new();
    for batch in Batches::new(bytes) {
        let batch = batch.map_err(|error| error.to_string())?;
        if batch.header.is_control() {
            continue;
        }
        for record in batch.records(&mut scratch, DECOMPRESSED_MAX).map_err(|error| error.to_string())? {
            let record = record.map_err(|error| error.to_string())?;
            let (decoded, _) = MetadataRecord::decode_frame(record.value.unwrap_or_default())
                .map_err(|error| format!("the record at {}: {error}", record.offset))?;
            let epoch: LeaderEpoch = batch.header.leader_epoch;
            let provenance = Provenance { offset: record.offset, epoch, timestamp: record.timestamp };
            entries.push(Entry { provenance, record: decoded.into_owned() });
        }
    }
    Ok(entries)
}

/// Decodes a snapshot into its image and voters. Returns `None` if it is malformed.
fn image_of(bytes: &[u8], snapshot: SnapshotId) -> Option<(MetadataImage, Option<VoterSet>)> {
    let reader = SnapshotReader::read(bytes).ok()?;
    let mut image = MetadataImage::default();
    for frame in &reader.frames {
        let (record, _) = MetadataRecord::decode_frame(frame).ok()?;
        image.apply(&record, &mut Changes::default());
    }
    let offset = Offset(snapshot.end_offset.0 - 1);
    image.set_provenance(Provenance { offset, epoch: snapshot.epoch, timestamp: reader.last_contained });
    Some((image, crate::load::voters_in(&reader)))
}
