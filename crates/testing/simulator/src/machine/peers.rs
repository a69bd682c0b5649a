//! The simulated network between nodes. Frames arrive in order, when the scheduler delivers them. Connections can
//! break, links can be slow, and the network can be partitioned in one or both directions. Also provides a stub network
//! for a standalone node.

use crate::connection::SimConnection;
use crate::machine::Machine;
use crate::machine::peer_connection::{InFlightPeerRequest, OpenDirections, SimPeerConnection};
use crate::machine::slow_link::{SlowLink, Transfer};
use crate::negative_controls::InjectedBug;
use crate::trace::Trace;
use network::{
    ExitWatchGuard, PeerAddress, PeerError, PeerExitCallback, PeerRequest, PeerTransport,
    PeerWatchEvent, ResponseCallback,
};
use protocol::messages::alter_partition_response::AlterPartitionResponse;
use protocol::wire::{Decode, Reader, Response};
use protocol::{ApiKey, frame};
use server::PeerConnections;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use types::MonotonicTime;

/// Maximum number of closed connections on which the simulator still delivers frames that were sent before the close. A
/// higher limit would only slow down the simulation.
const MAX_LINGERING_CONNECTIONS: usize = 16;
/// Identifies the connections on which a node forwards client requests to the controller.
const FORWARDING_CHANNEL_ID: usize = 2;
/// Identifies the connections that a node uses for replica fetches.
const REPLICATION_CHANNEL: usize = 3;
/// Identifies the connections of the internal client that accesses remote log metadata. That client sends Fetch
/// requests on separate connections, identified by `REMOTE_METADATA_CHANNEL + 1`.
const REMOTE_METADATA_CHANNEL: usize = 8;
/// Identifies the connections of a mirror, and of the clients in its run. Fetch requests use `MIRROR_CHANNEL + 1`.
const MIRROR_CHANNEL: usize = 12;
/// The first of the channel numbers that identify a client application's connections. The application uses one channel
/// per Kafka API, as if each API had its own connection.
const FIRST_APP_CHANNEL_ID: usize = 100;
/// The distance between the channel of a transport and the channels of its additional connection pools.
const POOL_CHANNEL_STRIDE: usize = 1_000;

fn is_replication_channel(channel: usize) -> bool {
    channel % POOL_CHANNEL_STRIDE == REPLICATION_CHANNEL
}
/// The interval in milliseconds at which a node is notified again that another node, which it is monitoring, has
/// exited.
const EXIT_NOTIFY_INTERVAL_MS: i64 = 200;

/// The network of a standalone node, in which no other node is reachable.
#[derive(Debug)]
pub(crate) struct StandaloneNetwork;

impl StandaloneNetwork {
    pub(crate) fn peer_connections() -> PeerConnections {
        PeerConnections::from_single_transport(
            &(Arc::new(StandaloneNetwork) as Arc<dyn PeerTransport>),
        )
    }
}

impl PeerTransport for StandaloneNetwork {
    fn send(&self, _to: &PeerAddress, _request: PeerRequest, on_response: ResponseCallback) {
        on_response(Err(PeerError::PeerExited));
    }

    fn watch_for_exit(&self, _address: &PeerAddress, _on_exit: PeerExitCallback) -> ExitWatchGuard {
        Box::new(())
    }
}

/// The transport of one process. Requests fail once the process has exited.
#[derive(Debug)]
pub(crate) struct ProcessScopedTransport {
    pub(crate) inner: Arc<dyn PeerTransport>,
    pub(crate) process: Weak<()>,
}

impl PeerTransport for ProcessScopedTransport {
    fn send(&self, to: &PeerAddress, request: PeerRequest, on_response: ResponseCallback) {
        match self.process.strong_count() {
            0 => on_response(Err(PeerError::Disconnected(
                "the process has exited".to_owned(),
            ))),
            _ => self.inner.send(to, request, on_response),
        }
    }

    fn watch_for_exit(&self, address: &PeerAddress, on_exit: PeerExitCallback) -> ExitWatchGuard {
        self.inner.watch_for_exit(address, on_exit)
    }

    fn new_connection_pool(&self, index: usize) -> Option<Arc<dyn PeerTransport>> {
        Some(Arc::new(ProcessScopedTransport {
            inner: self.inner.new_connection_pool(index)?,
            process: Weak::clone(&self.process),
        }))
    }
}

/// A request submitted by a node.
struct SimPeerRequest {
    from_machine: usize,
    channel: usize,
    port: u16,
    request: PeerRequest,
    on_response: ResponseCallback,
}

/// One node's registration to be notified when another node's process exits.
struct LivenessWatch {
    watcher_machine: usize,
    port: u16,
    on_exit: PeerExitCallback,
    registration_guard: Weak<()>,
    /// The earliest time of the next notification.
    next: MonotonicTime,
}

/// The requests, and the registrations for exit notifications (`LivenessWatch`), that nodes have submitted since the
/// network was last polled.
#[derive(Default)]
struct PendingRequestsAndWatches {
    requests: Vec<SimPeerRequest>,
    watches: Vec<LivenessWatch>,
}

type Mailbox = Arc<Mutex<PendingRequestsAndWatches>>;

fn lock_mailbox(mailbox: &Mailbox) -> MutexGuard<'_, PendingRequestsAndWatches> {
    mailbox.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The connections of a node for one kind of request.
struct SimPeerChannel {
    source_machine: usize,
    channel: usize,
    mailbox: Mailbox,
}

impl std::fmt::Debug for SimPeerChannel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "channel {} of machine {}",
            self.channel, self.source_machine
        )
    }
}

impl PeerTransport for SimPeerChannel {
    fn send(&self, to: &PeerAddress, request: PeerRequest, on_response: ResponseCallback) {
        // A fetch may block waiting for records, so it uses a separate connection.
        let channel = match self.channel % POOL_CHANNEL_STRIDE {
            REMOTE_METADATA_CHANNEL | MIRROR_CHANNEL => {
                self.channel + usize::from(request.key == ApiKey::Fetch)
            }
            _ if self.channel == FIRST_APP_CHANNEL_ID => self.channel + request.key as usize,
            _ => self.channel,
        };
        let question = SimPeerRequest {
            from_machine: self.source_machine,
            channel,
            port: to.port,
            request,
            on_response,
        };
        lock_mailbox(&self.mailbox).requests.push(question);
    }

    fn watch_for_exit(&self, address: &PeerAddress, on_exit: PeerExitCallback) -> ExitWatchGuard {
        let watch = Arc::new(());
        let (registration_guard, next) = (Arc::downgrade(&watch), MonotonicTime(0));
        let watched = LivenessWatch {
            watcher_machine: self.source_machine,
            port: address.port,
            on_exit,
            registration_guard,
            next,
        };
        lock_mailbox(&self.mailbox).watches.push(watched);
        Box::new(watch)
    }

    fn new_connection_pool(&self, index: usize) -> Option<Arc<dyn PeerTransport>> {
        let (source_machine, channel) = (
            self.source_machine,
            self.channel + index * POOL_CHANNEL_STRIDE,
        );
        Some(Arc::new(SimPeerChannel {
            source_machine,
            channel,
            mailbox: Arc::clone(&self.mailbox),
        }))
    }
}

/// Identifies a connection by source machine, channel and destination port.
type PeerConnectionKey = (usize, usize, u16);

/// An event that the scheduler can run next on one of the simulated connections.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NetworkStep {
    /// The next request reaches its node.
    DeliverRequest(PeerConnectionKey),
    /// The first response in the queue makes progress.
    AdvanceResponse(PeerConnectionKey),
    /// The next response reaches the requester.
    ReceiveResponse(PeerConnectionKey),
    /// A frame that was sent before its connection closed reaches the destination node.
    DeliverLateFrame(usize),
}

impl NetworkStep {
    /// Returns whether this event may run on an event loop of machine `at`'s broker listener.
    pub(crate) fn may_run_on_broker(self, at: usize) -> bool {
        match self {
            NetworkStep::DeliverRequest((.., port)) | NetworkStep::AdvanceResponse((.., port)) => {
                Machine::index_for_port(port) == at && port != Machine::controller_port(at)
            }
            NetworkStep::ReceiveResponse(_) => false,
            NetworkStep::DeliverLateFrame(_) => true,
        }
    }

    /// Encodes this network event as four integers for the simulation's trace.
    pub(crate) fn trace_fields(self) -> [i64; 4] {
        let fields = |kind: i64, (from, channel, port): PeerConnectionKey| {
            [kind, from as i64, channel as i64, i64::from(port)]
        };
        match self {
            NetworkStep::DeliverRequest(key) => fields(1, key),
            NetworkStep::AdvanceResponse(key) => fields(2, key),
            NetworkStep::ReceiveResponse(key) => fields(3, key),
            NetworkStep::DeliverLateFrame(at) => [4, at as i64, 0, 0],
        }
    }
}

/// An injected fault that holds back one node's Fetch responses to applications until after the node has lost its
/// partition leaderships.
#[derive(Clone, Copy)]
struct DelayedFetchResponses {
    machine: usize,
    /// When the node loses its leaderships, or `None` if it already has.
    loses_leadership_at: Option<MonotonicTime>,
    released_at: MonotonicTime,
}

/// The simulated network: all traffic in flight between nodes.
#[derive(Default)]
pub(crate) struct SimNetwork {
    mailbox: Mailbox,
    /// The connections on which something can happen. Every step scans them.
    connections: BTreeMap<PeerConnectionKey, SimPeerConnection>,
    /// The connections that wait for their next request, which are most of them.
    idle_connections: BTreeMap<PeerConnectionKey, SimPeerConnection>,
    lingering_connections: Vec<(usize, SimConnection)>,
    /// The partitioned directions, as (source, destination) machine pairs.
    blocked_links: BTreeSet<(usize, usize)>,
    slow_link: Option<SlowLink>,
    polled_at: Option<MonotonicTime>,
    delayed_fetches: Option<DelayedFetchResponses>,
    control: Option<InjectedBug>,
    /// The number of AlterPartition requests from other nodes that the controller rejected.
    pub(crate) alter_partition_rejections: u64,
}

impl SimNetwork {
    pub(crate) fn new(control: Option<InjectedBug>) -> SimNetwork {
        SimNetwork {
            control,
            ..SimNetwork::default()
        }
    }

    fn channel(&self, source_machine: usize, channel: usize) -> Arc<dyn PeerTransport> {
        Arc::new(SimPeerChannel {
            source_machine,
            channel,
            mailbox: Arc::clone(&self.mailbox),
        })
    }

    /// Returns the transport for the internal client that a node uses for tiered storage metadata.
    pub(crate) fn remote_metadata_transport(&self, from: usize) -> Arc<dyn PeerTransport> {
        self.channel(from, REMOTE_METADATA_CHANNEL)
    }

    /// Returns the transport for a node's mirroring tasks, or for a client in a run with a mirror.
    pub(crate) fn mirror_transport(&self, from: usize) -> Arc<dyn PeerTransport> {
        self.channel(from, MIRROR_CHANNEL)
    }

    /// Returns the transport for an application on a machine without a node.
    pub(crate) fn app_transport(&self, from: usize) -> Arc<dyn PeerTransport> {
        self.channel(from, FIRST_APP_CHANNEL_ID)
    }

    /// Returns a node's connections to the other nodes.
    pub(crate) fn peer_connections(&self, from: usize) -> PeerConnections {
        let channel = |channel| self.channel(from, channel);
        PeerConnections {
            quorum: channel(0),
            controller: channel(1),
            forwarded_requests: channel(FORWARDING_CHANNEL_ID),
            replicas: channel(REPLICATION_CHANNEL),
            transactions: channel(4),
            markers: channel(5),
            metrics_queries: channel(6),
            share_state: channel(7),
            liveness_probes: channel(9),
            epochs: channel(10),
            heartbeats: channel(11),
        }
    }

    /// Calls `add` with each network event that the scheduler can run next.
    pub(crate) fn for_each_possible_step(&self, mut add: impl FnMut(NetworkStep)) {
        for (&key, peer) in &self.connections {
            let Some(connection) = &peer.connection else {
                continue;
            };

            if connection.has_frame()
                && self.has_arrived(peer.request_transfer)
                && !self.blocked_links.contains(&(key.0, peer.to_machine))
            {
                add(NetworkStep::DeliverRequest(key));
            }

            if connection.can_advance() {
                add(NetworkStep::AdvanceResponse(key));
            }

            if (connection.has_reply() || connection.is_finished())
                && self.has_arrived(peer.response_transfer)
                && !self.blocked_links.contains(&(peer.to_machine, key.0))
                && !self.delays_responses(key, peer.to_machine)
            {
                add(NetworkStep::ReceiveResponse(key));
            }
        }

        for index in 0..self.lingering_connections.len() {
            add(NetworkStep::DeliverLateFrame(index));
        }
    }

    /// Returns whether a frame has crossed the slow link, or does not need to.
    fn has_arrived(&self, transfer: Option<Transfer>) -> bool {
        transfer.is_none_or(|transfer| Some(transfer.last_byte_at) <= self.polled_at)
    }

    fn delays_responses(&self, (_, channel, _): PeerConnectionKey, to_machine: usize) -> bool {
        let is_application_fetch = channel == FIRST_APP_CHANNEL_ID + ApiKey::Fetch as usize;

        is_application_fetch
            && self
                .delayed_fetches
                .is_some_and(|delayed| delayed.machine == to_machine)
    }

    pub(crate) fn execute_step(&mut self, hop: NetworkStep, trace: &mut Trace) {
        match hop {
            NetworkStep::DeliverRequest(key) => {
                if let Some(line) = self.connections.get_mut(&key) {
                    line.request_transfer = None;
                    line.connection
                        .iter_mut()
                        .for_each(|link| link.deliver_request(trace));
                }
            }
            NetworkStep::AdvanceResponse(key) => {
                if let Some(link) = self
                    .connections
                    .get_mut(&key)
                    .and_then(|line| line.connection.as_mut())
                {
                    link.advance_response(trace);
                }
            }
            NetworkStep::ReceiveResponse(key) => self.receive_response(key),
            NetworkStep::DeliverLateFrame(at) => {
                if let Some((_, link)) = self.lingering_connections.get_mut(at) {
                    link.deliver_request(trace);
                    self.lingering_connections
                        .retain(|(_, link)| link.has_frame());
                }
            }
        }
    }

    fn receive_response(&mut self, conn_key: PeerConnectionKey) {
        let Some(line) = self.connections.get_mut(&conn_key) else {
            return;
        };
        let Some(frame) = line
            .connection
            .as_mut()
            .and_then(SimConnection::receive_response)
        else {
            return self.close_connection(
                conn_key,
                &PeerError::Disconnected("the connection was closed".to_owned()),
            );
        };
        line.response_transfer = None;
        let InFlightPeerRequest {
            key,
            version,
            on_response,
            ..
        } = line
            .in_flight
            .pop_front()
            .expect("a response should have a matching request");

        if line.is_idle() {
            let idle = self.connections.remove_entry(&conn_key);
            self.idle_connections.extend(idle);
        }

        let mut reader = Reader::new(&frame);
        let header = frame::decode_response_header(&mut reader, key, version);
        let body = frame[frame.len() - reader.remaining()..].to_vec();
        if key == ApiKey::AlterPartition {
            let response = AlterPartitionResponse::decode(&mut reader, version);
            let response = response.expect("a node's response should decode");
            self.alter_partition_rejections += u64::from(response.has_error());
        }
        on_response(
            header
                .map(|_| body.into())
                .map_err(|error| PeerError::Disconnected(error.to_string())),
        );
    }

    fn close_connection(&mut self, key: PeerConnectionKey, error: &PeerError) {
        let left = self
            .connections
            .remove(&key)
            .and_then(|line| line.close_with_error(error));
        self.lingering_connections
            .extend(left.filter(|_| self.allows_late_frames(key)));
    }

    /// Returns whether frames sent on this connection may still be delivered after it closes. This is not allowed for
    /// requests that are forwarded to the controller, because the simulator could then no longer tell which metadata
    /// state to expect.
    fn allows_late_frames(&self, key: PeerConnectionKey) -> bool {
        key.1 != FORWARDING_CHANNEL_ID
            && self.lingering_connections.len() < MAX_LINGERING_CONNECTIONS
    }

    /// Returns whether a request forwarded by a machine is still in flight to the controller.
    pub(crate) fn has_forwarded_request_pending(&self, at: usize) -> bool {
        let mut lines = self
            .connections
            .iter()
            .filter(|(key, _)| (key.0, key.1) == (at, FORWARDING_CHANNEL_ID));
        lines.any(|(_, line)| {
            line.connection
                .as_ref()
                .is_some_and(SimConnection::has_frame)
        })
    }

    /// Times out expired requests, notifies nodes about the exit of nodes that they monitor, and sends newly submitted
    /// requests.
    pub(crate) fn poll(&mut self, now: MonotonicTime, machines: &mut [Machine]) {
        // Without a change of the time, the previous poll has left nothing to move and nothing to expire.
        if self.polled_at.replace(now) != Some(now) {
            self.advance_transfers(now);
            self.close_expired_connections(now);
        }

        self.notify_watchers(now, machines);
        self.delayed_fetches
            .take_if(|delayed| delayed.released_at <= now);
        if let Some(delayed) = &mut self.delayed_fetches
            && delayed
                .loses_leadership_at
                .take_if(|at| *at <= now)
                .is_some()
        {
            let machine = delayed.machine;
            self.send_false_exit_notification(machine);
        }
        loop {
            let questions = std::mem::take(&mut lock_mailbox(&self.mailbox).requests);
            if questions.is_empty() {
                return self.advance_transfers(now);
            }
            questions
                .into_iter()
                .for_each(|question| self.send_request(now, question, machines));
        }
    }

    fn close_expired_connections(&mut self, now: MonotonicTime) {
        let mut expired = Vec::new();
        for (key, peer) in &self.connections {
            if peer.in_flight.iter().any(|request| request.deadline <= now) {
                expired.push(*key);
            }
        }

        for key in expired {
            self.close_connection(key, &PeerError::TimedOut);
        }
    }

    /// Moves the frames on the slow link, if there is one.
    fn advance_transfers(&mut self, now: MonotonicTime) {
        let Some(link) = &self.slow_link else { return };
        for ((from, channel, _), line) in &mut self.connections {
            let (from, to) = (*from, line.to_machine);
            if link.machines.contains(&from) != link.machines.contains(&to) {
                let open = OpenDirections {
                    requests: !self.blocked_links.contains(&(from, to)),
                    responses: !self.blocked_links.contains(&(to, from)),
                };
                let has_records =
                    is_replication_channel(*channel) || *channel == MIRROR_CHANNEL + 1;
                line.start_transfers(now, link, open, has_records);
                if self.control != Some(InjectedBug::ProgressIgnored) {
                    line.apply_progress(now);
                }
            }
        }
    }

    /// Makes a link slow, or restores its speed.
    pub(crate) fn set_slow_link(&mut self, link: Option<SlowLink>) {
        self.slow_link = link;
        self.connections
            .values_mut()
            .for_each(|line| (line.request_transfer, line.response_transfer) = (None, None));
    }

    /// Returns the follower's and the leader's machine of a replica fetch whose response will keep arriving for longer
    /// than the request's timeout.
    pub(crate) fn long_fetch(&self) -> Option<(usize, usize)> {
        let mut fetches = self
            .connections
            .iter()
            .filter(|(key, _)| is_replication_channel(key.1));
        fetches.find_map(|(key, line)| {
            let is_long = line.response_transfer?.last_byte_at
                > self.polled_at?.plus(line.in_flight.front()?.timeout);
            is_long.then_some((key.0, line.to_machine))
        })
    }

    fn send_request(
        &mut self,
        now: MonotonicTime,
        question: SimPeerRequest,
        machines: &mut [Machine],
    ) {
        let SimPeerRequest {
            from_machine,
            channel,
            port,
            mut request,
            on_response,
        } = question;
        if let Some(control) = self.control.filter(|_| is_replication_channel(channel)) {
            request = control.tamper_with_fetch(request);
        }
        if let Some(control) = self.control.filter(|_| channel >= FIRST_APP_CHANNEL_ID) {
            request = control.tamper_with_epoch_query(request);
        }
        let to_machine = Machine::index_for_port(port);
        let machine = &mut machines[to_machine];
        let key = (from_machine, channel, port);
        self.connections
            .extend(self.idle_connections.remove_entry(&key));

        let line = match self.connections.entry(key) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(none) => {
                let connection = machine
                    .node
                    .as_mut()
                    .and_then(|node| SimConnection::connect_from_node(node, port, from_machine));
                if connection.is_none() && !machine.is_powered_off {
                    return on_response(Err(PeerError::PeerExited));
                }
                none.insert(SimPeerConnection {
                    to_machine,
                    connection,
                    in_flight: VecDeque::new(),
                    correlation: 0,
                    request_transfer: None,
                    response_transfer: None,
                })
            }
        };
        line.correlation += 1;
        let frame = request.encode_frame(line.correlation, &format!("machine-{from_machine}"));
        if let Some(connection) = &mut line.connection {
            connection.send(frame.expect("a node's requests should fit in a frame"));
        }
        let deadline =
            now.plus_millis(i64::try_from(request.timeout.as_millis()).unwrap_or(i64::MAX));
        line.in_flight.push_back(InFlightPeerRequest {
            key: request.key,
            version: request.version,
            timeout: request.timeout,
            deadline,
            on_progress: request.on_progress,
            on_response,
        });
    }

    /// Notifies each node that is monitoring another node whose process has exited. In a real network, a refused
    /// connection would reveal the exit. No notification is sent if the exited node's machine is powered off or
    /// partitioned, because it then does not respond at all.
    fn notify_watchers(&mut self, now: MonotonicTime, machines: &[Machine]) {
        let mut watched = std::mem::take(&mut lock_mailbox(&self.mailbox).watches);
        watched.retain(|watched| watched.registration_guard.strong_count() > 0);
        for one in watched.iter_mut().filter(|one| one.next <= now) {
            let (from, to) = (one.watcher_machine, Machine::index_for_port(one.port));
            let is_partitioned = || {
                [(from, to), (to, from)]
                    .iter()
                    .any(|link| self.blocked_links.contains(link))
            };
            if machines[to].node.is_none() && !machines[to].is_powered_off && !is_partitioned() {
                one.next = now.plus_millis(EXIT_NOTIFY_INTERVAL_MS);
                // A simulated node starts listening before it registers.
                (one.on_exit)(PeerWatchEvent::Refused { has_listened: true });
            }
        }
        lock_mailbox(&self.mailbox).watches.append(&mut watched);
    }

    /// Sends a false notification that the process on machine `at` has exited, once to each node that watches that
    /// machine. The process keeps running. Returns the number of nodes notified.
    pub(crate) fn send_false_exit_notification(&mut self, at: usize) -> u64 {
        // Release the mailbox lock before notifying, because a notified node submits requests to the same mailbox.
        let mut watched = std::mem::take(&mut lock_mailbox(&self.mailbox).watches);
        let is_target = |one: &&LivenessWatch| {
            one.registration_guard.strong_count() > 0 && Machine::index_for_port(one.port) == at
        };
        let mut notified = 0;
        for one in watched.iter().filter(is_target) {
            (one.on_exit)(PeerWatchEvent::Refused { has_listened: true });
            (one.on_exit)(PeerWatchEvent::Connected);
            notified += 1;
        }
        lock_mailbox(&self.mailbox).watches.append(&mut watched);
        notified
    }

    /// Delays a node's Fetch responses to applications and moves its leaderships, so that the responses arrive from a
    /// former leader.
    pub(crate) fn delay_fetch_responses(
        &mut self,
        machine: usize,
        deposed_at: MonotonicTime,
        released_at: MonotonicTime,
    ) {
        self.delayed_fetches = Some(DelayedFetchResponses {
            machine,
            loses_leadership_at: Some(deposed_at),
            released_at,
        });
    }

    /// Handles the exit of a machine's process. Other nodes see their connections to it close, unless the machine is
    /// powered off.
    pub(crate) fn on_process_exit(&mut self, at: usize, is_dark: bool) {
        self.lingering_connections.retain(|(to, _)| *to != at);
        self.idle_connections
            .retain(|(from, ..), peer| *from != at && peer.to_machine != at);
        lock_mailbox(&self.mailbox)
            .requests
            .retain(|question| question.from_machine != at);
        let outgoing: Vec<PeerConnectionKey> = self
            .connections
            .keys()
            .copied()
            .filter(|key| key.0 == at)
            .collect();
        for key in outgoing {
            let Some(line) = self.connections.remove(&key) else {
                continue;
            };
            // Frames addressed to the exiting node itself are dropped. Such frames can exist because a node whose
            // controller has just become active may have sent a request to itself.
            let left = line
                .connection
                .filter(|link| line.to_machine != at && link.has_frame())
                .map(|link| (line.to_machine, link));
            self.lingering_connections
                .extend(left.filter(|_| self.allows_late_frames(key)));
        }
        let incoming: Vec<PeerConnectionKey> = self
            .connections
            .iter()
            .filter(|(_, line)| line.to_machine == at)
            .map(|(key, _)| *key)
            .collect();
        for key in incoming {
            match self.connections.get_mut(&key).filter(|_| is_dark) {
                Some(line) => line.connection = None,
                None => drop(self.connections.remove(&key).map(|line| {
                    SimPeerConnection {
                        connection: None,
                        ..line
                    }
                    .close_with_error(&PeerError::PeerExited)
                })),
            }
        }
    }

    /// Handles a node restart by resetting the connections that predate it.
    pub(crate) fn on_process_start(&mut self, at: usize) {
        let is_old = |line: &SimPeerConnection| line.to_machine == at && line.connection.is_none();
        let old: Vec<PeerConnectionKey> = self
            .connections
            .iter()
            .filter(|(_, line)| is_old(line))
            .map(|(key, _)| *key)
            .collect();
        old.into_iter().for_each(|key| {
            self.close_connection(
                key,
                &PeerError::Disconnected("the connection was reset".to_owned()),
            )
        });
    }

    /// Partitions the network in the direction from `from` to `to`.
    pub(crate) fn block_link(&mut self, from: usize, to: usize) {
        self.blocked_links.insert((from, to));
    }

    /// Heals all network partitions.
    pub(crate) fn heal(&mut self) {
        self.blocked_links.clear();
    }

    pub(crate) fn is_partitioned(&self) -> bool {
        !self.blocked_links.is_empty()
    }
}
