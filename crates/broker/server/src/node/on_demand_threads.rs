//! Threads that are started on demand, because many nodes never need them. The housekeeping thread starts each one when
//! it first has work, so unused threads cost nothing.

use apis::Broker;
use parking_lot::Mutex;
use std::thread::JoinHandle;

/// Returns whether a thread has work. Called on every housekeeping tick, so it must be cheap.
type StartCondition = Box<dyn FnMut(&Broker) -> bool + Send>;

enum ThreadState {
    NotStarted {
        name: String,
        is_needed: StartCondition,
        body: Box<dyn FnOnce() + Send>,
    },
    Running(JoinHandle<()>),
    /// The thread was joined, or will never be started.
    Finished,
}

/// A thread that runs from when it is first needed until the node stops.
pub(super) struct OnDemandThread(Mutex<ThreadState>);

impl OnDemandThread {
    pub(super) fn new(
        name: String,
        is_needed: impl FnMut(&Broker) -> bool + Send + 'static,
        body: impl FnOnce() + Send + 'static,
    ) -> OnDemandThread {
        OnDemandThread(Mutex::new(ThreadState::NotStarted {
            name,
            is_needed: Box::new(is_needed),
            body: Box::new(body),
        }))
    }

    /// Starts the thread if it is now needed. Halts the node if the thread cannot be spawned.
    pub(super) fn start_if_needed(&self, broker: &Broker) {
        let mut state = self.0.lock();
        let ThreadState::NotStarted { is_needed, .. } = &mut *state else {
            return;
        };
        if !is_needed(broker) {
            return;
        }

        let previous = std::mem::replace(&mut *state, ThreadState::Finished);
        let ThreadState::NotStarted { name, body, .. } = previous else {
            unreachable!("the state was checked under the same lock");
        };
        let context = std::sync::Arc::clone(&broker.context);
        let watched_body = move || {
            let _watch = context.halt.watch_thread();
            body();
        };

        let builder = std::thread::Builder::new().name(name.clone());
        match builder.spawn(watched_body) {
            Ok(thread) => *state = ThreadState::Running(thread),
            Err(error) => {
                let reason = format!("failed to start thread {name}: {error}");
                broker.context.halt.set(reason);
            }
        }
    }

    /// Waits for the thread to exit. The caller must already have told it to stop. If the thread has not been started
    /// yet, this call prevents it from ever starting.
    pub(super) fn join(&self) {
        let state = std::mem::replace(&mut *self.0.lock(), ThreadState::Finished);
        if let ThreadState::Running(thread) = state {
            super::join_thread(thread);
        }
    }
}

pub(super) fn join_thread(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("a thread of the node panicked");
    }
}
