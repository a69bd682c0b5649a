//! The gate at which clients wait while the node is down, and at which the harness waits for the clients.

use conformance::process::now;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The maximum time that a throttled client waits.
const PACE: Duration = Duration::from_millis(50);

#[derive(Default)]
struct State {
    /// The node's address, while clients may work.
    address: Option<String>,
    /// The number of times that the gate has been opened.
    generation: u64,
    over: bool,
    /// Whether clients are blocked from entering even though the gate is open.
    barred: bool,
    working: usize,
    /// Idle clients that have no unacknowledged requests.
    done: BTreeSet<usize>,
    acked: u64,
    /// For stall reports: how often each client has entered and, unless it is inside, why it last left.
    visits: BTreeMap<usize, (u64, Option<String>)>,
}

/// Synchronizes the clients with the harness.
pub(super) struct Gate {
    state: Mutex<State>,
    changed: Condvar,
    clients: usize,
}

impl Gate {
    pub(super) fn new(clients: usize) -> Gate {
        Gate { state: Mutex::default(), changed: Condvar::new(), clients }
    }

    fn hold(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `holds` is true. Returns `false` at the deadline.
    fn wait(&self, deadline: Duration, holds: impl Fn(&State) -> bool) -> bool {
        let until = now() + deadline;
        let mut state = self.hold();
        while !holds(&state) {
            let left = until.saturating_duration_since(now());
            if left.is_zero() {
                return false;
            }
            state = self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        true
    }

    /// Waits until the gate is open with a generation after `last`. Returns `None` when the load is shut down.
    pub(super) fn enter(&self, client: usize, last: u64) -> Option<(u64, String)> {
        let mut state = self.hold();
        loop {
            if state.over {
                return None;
            }
            if !state.barred
                && state.generation > last
                && let Some(address) = state.address.clone()
            {
                state.working += 1;
                state.done.remove(&client);
                let visits = state.visits.entry(client).or_default();
                *visits = (visits.0 + 1, None);
                return Some((state.generation, address));
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Blocks or unblocks entry. Clients already inside continue.
    pub(super) fn bar(&self, barred: bool) {
        self.hold().barred = barred;
        self.changed.notify_all();
    }

    /// Marks a client as idle for the reason `why`.
    pub(super) fn leave(&self, client: usize, done: bool, why: String) {
        let mut state = self.hold();
        state.visits.entry(client).or_default().1 = Some(why);
        state.working -= 1;
        if done {
            state.done.insert(client);
        }
        self.changed.notify_all();
    }

    /// Returns one line per client that says whether it is working, or why it is idle.
    pub(super) fn report(&self) -> Vec<String> {
        let line = |(client, (visits, why)): (&usize, &(u64, Option<String>))| match why {
            Some(why) => format!("client {client} rests after connection {visits}: {why}"),
            None => format!("client {client} works on connection {visits}"),
        };
        self.hold().visits.iter().map(line).collect()
    }

    /// Returns the number of records acknowledged so far.
    pub(super) fn acked_so_far(&self) -> u64 {
        self.hold().acked
    }

    /// Returns whether clients may continue.
    pub(super) fn is_open(&self) -> bool {
        let state = self.hold();
        state.address.is_some() && !state.over
    }

    /// Counts records acknowledged with acks=all.
    pub(super) fn acked(&self, records: u64) {
        self.hold().acked += records;
        self.changed.notify_all();
    }

    /// Throttles a client to the pace of the others: waits briefly, or until `records` more records are acknowledged.
    pub(super) fn pace(&self, records: u64) {
        let target = self.hold().acked + records;
        self.wait(PACE, |state| state.acked >= target || state.address.is_none() || state.over);
    }

    pub(super) fn open(&self, address: &str) {
        let mut state = self.hold();
        state.address = Some(address.to_owned());
        state.generation += 1;
        self.changed.notify_all();
    }

    pub(super) fn close(&self, deadline: Duration) -> bool {
        self.hold().address = None;
        self.changed.notify_all();
        self.wait(deadline, |state| state.working == 0)
    }

    pub(super) fn await_acks(&self, more: u64, deadline: Duration) -> bool {
        let target = self.hold().acked + more;
        self.wait(deadline, |state| state.acked >= target)
    }

    /// Waits until every client is idle with no unacknowledged requests.
    pub(super) fn await_idle(&self, deadline: Duration) -> bool {
        let clients = self.clients;
        self.wait(deadline, |state| state.working == 0 && state.done.len() >= clients)
    }

    pub(super) fn end(&self) {
        self.hold().over = true;
        self.changed.notify_all();
    }
}
