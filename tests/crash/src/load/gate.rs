//! A gate that pauses and resumes the load-generating clients. While the node is down, the gate is closed and the
//! clients wait. The test harness also uses the gate to wait until all clients are idle.

use conformance::process::now;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The maximum time that a throttled client waits.
const MAX_THROTTLE_WAIT: Duration = Duration::from_millis(50);

#[derive(Default)]
struct State {
    /// The node's address, or `None` while the clients are paused.
    address: Option<String>,
    /// The number of times that the clients have been resumed.
    generation: u64,
    is_shut_down: bool,
    /// Whether waiting clients must keep waiting even though the load is not paused. Clients that are already working
    /// are not affected.
    is_blocked: bool,
    active_clients: usize,
    /// Idle clients that have no unacknowledged requests.
    idle_clients: BTreeSet<usize>,
    acked_records: u64,
    /// Per-client statistics for the report that is printed when the load stalls: how many times the client has started
    /// working, and why it stopped if it is currently idle.
    activity_by_client: BTreeMap<usize, (u64, Option<String>)>,
}

/// Synchronizes the clients with the harness.
pub(super) struct ClientPauseGate {
    state: Mutex<State>,
    changed: Condvar,
    clients: usize,
}

impl ClientPauseGate {
    pub(super) fn new(clients: usize) -> ClientPauseGate {
        ClientPauseGate {
            state: Mutex::default(),
            changed: Condvar::new(),
            clients,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `condition` is true. Returns `false` at the deadline.
    fn wait(&self, deadline: Duration, condition: impl Fn(&State) -> bool) -> bool {
        let until = now() + deadline;
        let mut state = self.lock();
        while !condition(&state) {
            let left = until.saturating_duration_since(now());
            if left.is_zero() {
                return false;
            }
            state = self
                .changed
                .wait_timeout(state, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
        true
    }

    /// Blocks until the clients are running and have been resumed again since generation `last`. The generation counts
    /// how often they have been resumed. Returns the new generation and the node's address, or `None` when the load is
    /// shut down.
    pub(super) fn wait_until_reopened(&self, client: usize, last: u64) -> Option<(u64, String)> {
        let mut state = self.lock();
        loop {
            if state.is_shut_down {
                return None;
            }
            if !state.is_blocked
                && state.generation > last
                && let Some(address) = state.address.clone()
            {
                state.active_clients += 1;
                state.idle_clients.remove(&client);
                let visits = state.activity_by_client.entry(client).or_default();
                *visits = (visits.0 + 1, None);
                return Some((state.generation, address));
            }
            state = self
                .changed
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Blocks or unblocks clients that are waiting to start work. Clients that are already working are not affected.
    pub(super) fn set_blocked(&self, barred: bool) {
        self.lock().is_blocked = barred;
        self.changed.notify_all();
    }

    /// Marks a client as idle and records the reason.
    pub(super) fn mark_client_idle(&self, client: usize, done: bool, reason: String) {
        let mut state = self.lock();
        state.activity_by_client.entry(client).or_default().1 = Some(reason);
        state.active_clients -= 1;
        if done {
            state.idle_clients.insert(client);
        }
        self.changed.notify_all();
    }

    /// Returns one line per client that says whether it is working, or why it is idle.
    pub(super) fn describe_clients(&self) -> Vec<String> {
        let line = |(client, (visits, reason)): (&usize, &(u64, Option<String>))| match reason {
            Some(reason) => format!("client {client} is idle after connection {visits}: {reason}"),
            None => format!("client {client} is active on connection {visits}"),
        };
        self.lock().activity_by_client.iter().map(line).collect()
    }

    /// Returns the number of records acknowledged so far.
    pub(super) fn acked_count(&self) -> u64 {
        self.lock().acked_records
    }

    /// Returns whether clients may continue.
    pub(super) fn is_open(&self) -> bool {
        let state = self.lock();
        state.address.is_some() && !state.is_shut_down
    }

    /// Counts records acknowledged with acks=all.
    pub(super) fn record_acks(&self, records: u64) {
        self.lock().acked_records += records;
        self.changed.notify_all();
    }

    /// Slows a fast client to the pace of the acks=all producers. Blocks until `records` more records are acknowledged,
    /// or for at most [`MAX_THROTTLE_WAIT`].
    pub(super) fn throttle(&self, records: u64) {
        let target = self.lock().acked_records + records;
        self.wait(MAX_THROTTLE_WAIT, |state| {
            state.acked_records >= target || state.address.is_none() || state.is_shut_down
        });
    }

    pub(super) fn open(&self, address: &str) {
        let mut state = self.lock();
        state.address = Some(address.to_owned());
        state.generation += 1;
        self.changed.notify_all();
    }

    pub(super) fn close(&self, deadline: Duration) -> bool {
        self.lock().address = None;
        self.changed.notify_all();
        self.wait(deadline, |state| state.active_clients == 0)
    }

    pub(super) fn await_acks(&self, more: u64, deadline: Duration) -> bool {
        let target = self.lock().acked_records + more;
        self.wait(deadline, |state| state.acked_records >= target)
    }

    /// Waits until every client is idle with no unacknowledged requests.
    pub(super) fn await_idle(&self, deadline: Duration) -> bool {
        let clients = self.clients;
        self.wait(deadline, |state| {
            state.active_clients == 0 && state.idle_clients.len() >= clients
        })
    }

    pub(super) fn shut_down(&self) {
        self.lock().is_shut_down = true;
        self.changed.notify_all();
    }
}
