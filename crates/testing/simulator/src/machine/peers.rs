//! The simulated network between nodes. Frames arrive in order, when the scheduler delivers them. Connections can
//! break, and the network can be partitioned in one or both directions. Also provides a stub network for a standalone
//! node.

use crate::controls::Control;
use crate::link::SimConnection;
use crate::machine::Machine;
use crate::trace::Trace;
use network::{Address, Answered, Gone, Outbound, PeerError, PeerTransport, Watch};
use protocol::messages::alter_partition_response::AlterPartitionResponse;
use protocol::wire::{Decode, Reader, Response};
use protocol::{ApiKey, frame};
use server::PeerConnections;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use types::Monotonic;

/// The maximum number of closed connections whose frames can still arrive. More would only slow the run down.
const LATE_MAX: usize = 16;
/// The channel for client requests forwarded to the controller.
const FORWARDED: usize = 2;
/// The channel for replica fetches.
const FOR_REPLICAS: usize = 3;
/// The channel for remote log metadata. Fetches of that metadata use the next channel.
const FOR_TIERS: usize = 8;
/// The first channel of a client application. It uses one channel per API, as if each had its own connection.
const FOR_PROGRAMS: usize = 100;
/// The interval between notifications that a watched node has exited, in milliseconds.
const WATCH_INTERVAL_MS: i64 = 200;

/// The network of a standalone node, in which no peer is reachable.
#[derive(Debug)]
pub(crate) struct StandaloneNetwork;

impl StandaloneNetwork {
    pub(crate) fn lanes() -> PeerConnections {
        PeerConnections::shared(&(Arc::new(StandaloneNetwork) as Arc<dyn PeerTransport>))
    }
}

impl PeerTransport for StandaloneNetwork {
    fn ask(&self, _to: &Address, _request: Outbound, answered: Answered) {
        answered(Err(PeerError::Gone));
    }

    fn watch(&self, _address: &Address, _gone: Gone) -> Watch {
        Box::new(())
    }
}

/// The transport of one process. Requests fail once the process has exited.
#[derive(Debug)]
pub(crate) struct ProcessTransport {
    pub(crate) way: Arc<dyn PeerTransport>,
    pub(crate) process: Weak<()>,
}

impl PeerTransport for ProcessTransport {
    fn ask(&self, to: &Address, request: Outbound, answered: Answered) {
        match self.process.strong_count() {
            0 => answered(Err(PeerError::Broken("the process has ended".to_owned()))),
            _ => self.way.ask(to, request, answered),
        }
    }

    fn watch(&self, address: &Address, gone: Gone) -> Watch {
        self.way.watch(address, gone)
    }
}

/// A request submitted by a node.
struct SimPeerRequest {
    from: usize,
    lane: usize,
    port: u16,
    request: Outbound,
    answered: Answered,
}

/// A liveness watch that one node holds on another.
struct LivenessWatch {
    from: usize,
    port: u16,
    gone: Gone,
    until_dropped: Weak<()>,
    /// The earliest time of the next notification.
    next: Monotonic,
}

/// Requests and watches that nodes have submitted since the last poll.
#[derive(Default)]
struct SubmittedTraffic {
    questions: Vec<SimPeerRequest>,
    watched: Vec<LivenessWatch>,
}

type Mailbox = Arc<Mutex<SubmittedTraffic>>;

fn open(mailbox: &Mailbox) -> MutexGuard<'_, SubmittedTraffic> {
    mailbox.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The connections of a node for one kind of request.
struct SimPeerChannel {
    from: usize,
    lane: usize,
    mailbox: Mailbox,
}

impl std::fmt::Debug for SimPeerChannel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "lane {} of machine {}", self.lane, self.from)
    }
}

impl PeerTransport for SimPeerChannel {
    fn ask(&self, to: &Address, request: Outbound, answered: Answered) {
        // A fetch may block waiting for records, so the tiered storage client uses a separate connection for it.
        let lane = match self.lane {
            FOR_TIERS => FOR_TIERS + usize::from(request.key == ApiKey::Fetch),
            FOR_PROGRAMS => FOR_PROGRAMS + request.key as usize,
            lane => lane,
        };
        let question = SimPeerRequest { from: self.from, lane, port: to.port, request, answered };
        open(&self.mailbox).questions.push(question);
    }

    fn watch(&self, address: &Address, gone: Gone) -> Watch {
        let watch = Arc::new(());
        let (until_dropped, next) = (Arc::downgrade(&watch), Monotonic(0));
        let watched = LivenessWatch { from: self.from, port: address.port, gone, until_dropped, next };
        open(&self.mailbox).watched.push(watched);
        Box::new(watch)
    }
}

/// Identifies a connection by source machine, channel and destination port.
type PeerConnectionKey = (usize, usize, u16);

/// An in-flight request.
struct Asked {
    key: ApiKey,
    version: i16,
    until: Monotonic,
    answered: Answered,
}

struct SimPeerConnection {
    to: usize,
    /// `None` if the destination is powered off and therefore never responds.
    link: Option<SimConnection>,
    asked: VecDeque<Asked>,
    correlation: i32,
}

impl SimPeerConnection {
    fn end(self, error: &PeerError) -> Option<(usize, SimConnection)> {
        self.asked.into_iter().for_each(|asked| (asked.answered)(Err(error.clone())));
        self.link.filter(SimConnection::has_frame).map(|link| (self.to, link))
    }
}

/// A step on one of the connections.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Hop {
    /// The next request reaches its node.
    Deliver(PeerConnectionKey),
    /// The first response in the queue makes progress.
    Settle(PeerConnectionKey),
    /// The next response reaches the requester.
    Receive(PeerConnectionKey),
    /// A frame from an already closed connection arrives.
    Late(usize),
}

impl Hop {
    /// Encodes the step for the trace.
    pub(crate) fn numbers(self) -> [i64; 4] {
        let of = |kind: i64, (from, lane, port): PeerConnectionKey| [kind, from as i64, lane as i64, i64::from(port)];
        match self {
            Hop::Deliver(way) => of(1, way),
            Hop::Settle(way) => of(2, way),
            Hop::Receive(way) => of(3, way),
            Hop::Late(at) => [4, at as i64, 0, 0],
        }
    }
}

/// A node whose Fetch responses to applications are delayed while it loses its leaderships.
#[derive(Clone, Copy)]
struct DelayedFetchResponses {
    machine: usize,
    /// When the node loses its leaderships, or `None` if it already has.
    deposed_at: Option<Monotonic>,
    released_at: Monotonic,
}

/// The simulated network: all traffic in flight between nodes.
#[derive(Default)]
pub(crate) struct SimNetwork {
    mailbox: Mailbox,
    lines: BTreeMap<PeerConnectionKey, SimPeerConnection>,
    late: Vec<(usize, SimConnection)>,
    /// The partitioned directions, as (source, destination) machine pairs.
    cuts: BTreeSet<(usize, usize)>,
    held: Option<DelayedFetchResponses>,
    control: Option<Control>,
    /// The number of AlterPartition requests from other nodes that the controller rejected.
    pub(crate) isr_refusals: u64,
}

impl SimNetwork {
    pub(crate) fn new(control: Option<Control>) -> SimNetwork {
        SimNetwork { control, ..SimNetwork::default() }
    }

    fn lane(&self, from: usize, lane: usize) -> Arc<dyn PeerTransport> {
        Arc::new(SimPeerChannel { from, lane, mailbox: Arc::clone(&self.mailbox) })
    }

    /// Returns the transport for the internal client that a node uses for tiered storage metadata.
    pub(crate) fn tiers(&self, from: usize) -> Arc<dyn PeerTransport> {
        self.lane(from, FOR_TIERS)
    }

    /// Returns the transport for an application on a machine without a node.
    pub(crate) fn program(&self, from: usize) -> Arc<dyn PeerTransport> {
        self.lane(from, FOR_PROGRAMS)
    }

    /// Returns a node's connections to the other nodes.
    pub(crate) fn lanes(&self, from: usize) -> PeerConnections {
        let lane = |lane| self.lane(from, lane);
        PeerConnections {
            quorum: lane(0),
            controller: lane(1),
            forwarded: lane(FORWARDED),
            replicas: lane(FOR_REPLICAS),
            transactions: lane(4),
            markers: lane(5),
            observation: lane(6),
            shares: lane(7),
            signs: lane(9),
            epochs: lane(10),
            heartbeats: lane(11),
        }
    }

    /// Returns the steps that are currently possible.
    pub(crate) fn hops(&self) -> impl Iterator<Item = Hop> {
        let of_line = |(way, line): (&PeerConnectionKey, &SimPeerConnection)| {
            let (way, from, to) = (*way, way.0, line.to);
            let arrives = |from, to| !self.cuts.contains(&(from, to));
            let link = line.link.as_ref();
            let deliver = link.is_some_and(|link| link.has_frame() && arrives(from, to));
            let settle = link.is_some_and(SimConnection::can_settle);
            let is_held =
                way.1 == FOR_PROGRAMS + ApiKey::Fetch as usize && self.held.is_some_and(|of| of.machine == to);
            let receive =
                !is_held && link.is_some_and(|link| (link.has_reply() || link.is_over()) && arrives(to, from));
            let hops = [(deliver, Hop::Deliver(way)), (settle, Hop::Settle(way)), (receive, Hop::Receive(way))];
            hops.into_iter().filter_map(|(is_possible, hop)| is_possible.then_some(hop))
        };
        self.lines.iter().flat_map(of_line).chain((0..self.late.len()).map(Hop::Late))
    }

    pub(crate) fn carry(&mut self, hop: Hop, trace: &mut Trace) {
        match hop {
            Hop::Deliver(way) => {
                if let Some(link) = self.lines.get_mut(&way).and_then(|line| line.link.as_mut()) {
                    link.deliver(trace);
                }
            }
            Hop::Settle(way) => {
                if let Some(link) = self.lines.get_mut(&way).and_then(|line| line.link.as_mut()) {
                    link.settle(trace);
                }
            }
            Hop::Receive(way) => self.receive(way),
            Hop::Late(at) => {
                if let Some((_, link)) = self.late.get_mut(at) {
                    link.deliver(trace);
                    self.late.retain(|(_, link)| link.has_frame());
                }
            }
        }
    }

    fn receive(&mut self, way: PeerConnectionKey) {
        let Some(line) = self.lines.get_mut(&way) else { return };
        let Some(frame) = line.link.as_mut().and_then(SimConnection::receive) else {
            return self.end(way, &PeerError::Broken("the connection ended".to_owned()));
        };
        let Asked { key, version, answered, .. } = line.asked.pop_front().expect("a reply has its request");
        let mut reader = Reader::new(&frame);
        let header = frame::decode_response_header(&mut reader, key, version);
        let body = frame[frame.len() - reader.remaining()..].to_vec();
        if key == ApiKey::AlterPartition {
            let answer = AlterPartitionResponse::decode(&mut reader, version);
            let answer = answer.expect("a node's response can be read");
            self.isr_refusals += u64::from(answer.has_error());
        }
        answered(header.map(|_| body.into()).map_err(|error| PeerError::Broken(error.to_string())));
    }

    fn end(&mut self, way: PeerConnectionKey, error: &PeerError) {
        let left = self.lines.remove(&way).and_then(|line| line.end(error));
        self.late.extend(left.filter(|_| self.may_be_late(way)));
    }

    /// Returns whether frames of a closed connection may still arrive. Forwarded metadata changes may not, because the
    /// model could then no longer determine the metadata state.
    fn may_be_late(&self, way: PeerConnectionKey) -> bool {
        way.1 != FORWARDED && self.late.len() < LATE_MAX
    }

    /// Returns whether a request forwarded by a machine is still in flight to the controller.
    pub(crate) fn is_forwarding(&self, at: usize) -> bool {
        let mut lines = self.lines.iter().filter(|(way, _)| (way.0, way.1) == (at, FORWARDED));
        lines.any(|(_, line)| line.link.as_ref().is_some_and(SimConnection::has_frame))
    }

    /// Times out expired requests, notifies watchers, and sends newly submitted requests.
    pub(crate) fn go_on(&mut self, now: Monotonic, machines: &mut [Machine]) {
        let is_over = |line: &SimPeerConnection| line.asked.iter().any(|asked| asked.until <= now);
        let over: Vec<PeerConnectionKey> =
            self.lines.iter().filter(|(_, line)| is_over(line)).map(|(way, _)| *way).collect();
        over.into_iter().for_each(|way| self.end(way, &PeerError::Silent));
        self.tell_watchers(now, machines);
        self.held.take_if(|held| held.released_at <= now);
        if let Some(held) = &mut self.held
            && held.deposed_at.take_if(|at| *at <= now).is_some()
        {
            let machine = held.machine;
            self.false_alarm(machine);
        }
        loop {
            let questions = std::mem::take(&mut open(&self.mailbox).questions);
            if questions.is_empty() {
                return;
            }
            questions.into_iter().for_each(|question| self.ask(now, question, machines));
        }
    }

    fn ask(&mut self, now: Monotonic, question: SimPeerRequest, machines: &mut [Machine]) {
        let SimPeerRequest { from, lane, port, mut request, answered } = question;
        if let Some(control) = self.control.filter(|_| lane == FOR_REPLICAS) {
            request = control.distort(request);
        }
        let to = Machine::at_port(port);
        let machine = &mut machines[to];
        let way = (from, lane, port);
        let line = match self.lines.entry(way) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(none) => {
                let link = machine.node.as_mut().and_then(|node| SimConnection::between(node, port, from));
                if link.is_none() && !machine.is_dark {
                    return answered(Err(PeerError::Gone));
                }
                none.insert(SimPeerConnection { to, link, asked: VecDeque::new(), correlation: 0 })
            }
        };
        line.correlation += 1;
        let frame = request.frame(line.correlation, &format!("machine-{from}"));
        if let Some(link) = &mut line.link {
            link.send(frame.expect("a node's requests fit into frames"));
        }
        let until = now.plus_millis(i64::try_from(request.timeout.as_millis()).unwrap_or(i64::MAX));
        line.asked.push_back(Asked { key: request.key, version: request.version, until, answered });
    }

    /// Notifies the watchers of exited processes, which refuse connections. A powered-off or partitioned machine does
    /// not respond at all.
    fn tell_watchers(&mut self, now: Monotonic, machines: &[Machine]) {
        let mut watched = std::mem::take(&mut open(&self.mailbox).watched);
        watched.retain(|watched| watched.until_dropped.strong_count() > 0);
        for one in watched.iter_mut().filter(|one| one.next <= now) {
            let (from, to) = (one.from, Machine::at_port(one.port));
            let is_cut = self.cuts.contains(&(from, to)) || self.cuts.contains(&(to, from));
            if machines[to].node.is_none() && !machines[to].is_dark && !is_cut {
                one.next = now.plus_millis(WATCH_INTERVAL_MS);
                // Simulated nodes listen before they register.
                (one.gone)(true);
            }
        }
        open(&self.mailbox).watched.append(&mut watched);
    }

    /// Falsely reports to each watcher of a machine, once, that its process has exited. Returns the number of watchers.
    pub(crate) fn false_alarm(&mut self, at: usize) -> u64 {
        // Do not hold the mailbox lock: a notified node submits requests.
        let mut watched = std::mem::take(&mut open(&self.mailbox).watched);
        let is_meant = |one: &&LivenessWatch| one.until_dropped.strong_count() > 0 && Machine::at_port(one.port) == at;
        let mut told = 0;
        for one in watched.iter().filter(is_meant) {
            (one.gone)(true);
            told += 1;
        }
        open(&self.mailbox).watched.append(&mut watched);
        told
    }

    /// Delays a node's Fetch responses to applications and moves its leaderships, so that the responses arrive from a
    /// former leader.
    pub(crate) fn hold_fetches(&mut self, machine: usize, deposed_at: Monotonic, released_at: Monotonic) {
        self.held = Some(DelayedFetchResponses { machine, deposed_at: Some(deposed_at), released_at });
    }

    /// Handles the exit of a machine's process. Its peers see their connections close, unless the machine is powered
    /// off.
    pub(crate) fn ended(&mut self, at: usize, is_dark: bool) {
        self.late.retain(|(to, _)| *to != at);
        open(&self.mailbox).questions.retain(|question| question.from != at);
        let from_it: Vec<PeerConnectionKey> = self.lines.keys().copied().filter(|way| way.0 == at).collect();
        for way in from_it {
            let Some(line) = self.lines.remove(&way) else { continue };
            // A node whose controller has just become the active one may have sent a request to itself.
            let left = line.link.filter(|link| line.to != at && link.has_frame()).map(|link| (line.to, link));
            self.late.extend(left.filter(|_| self.may_be_late(way)));
        }
        let to_it: Vec<PeerConnectionKey> =
            self.lines.iter().filter(|(_, line)| line.to == at).map(|(way, _)| *way).collect();
        for way in to_it {
            match self.lines.get_mut(&way).filter(|_| is_dark) {
                Some(line) => line.link = None,
                None => drop(
                    self.lines.remove(&way).map(|line| SimPeerConnection { link: None, ..line }.end(&PeerError::Gone)),
                ),
            }
        }
    }

    /// Handles a node restart by resetting the connections that predate it.
    pub(crate) fn started(&mut self, at: usize) {
        let is_old = |line: &SimPeerConnection| line.to == at && line.link.is_none();
        let old: Vec<PeerConnectionKey> =
            self.lines.iter().filter(|(_, line)| is_old(line)).map(|(way, _)| *way).collect();
        old.into_iter().for_each(|way| self.end(way, &PeerError::Broken("the connection was reset".to_owned())));
    }

    /// Partitions the network in the direction from `from` to `to`.
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.cuts.insert((from, to));
    }

    /// Heals all network partitions.
    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
    }

    pub(crate) fn is_cut(&self) -> bool {
        !self.cuts.is_empty()
    }
}
