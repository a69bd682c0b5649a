//! The lifecycle of an application, as its state listener sees it.
//!
//! | from | to | trigger |
//! |---|---|---|
//! | `Created` | `Rebalancing` | the application is run |
//! | `Rebalancing` | `Running` | the last thread has restored the state of its tasks |
//! | `Running` | `Rebalancing` | a thread rejoins its group, after a rebalance or an error that it can recover from |
//! | `Rebalancing`, `Running` | `ShuttingDown` | the stop signal, or a fatal error |
//! | `ShuttingDown` | `Stopped`, `Failed` | all threads have exited |

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The state of an application, like `KafkaStreams.State`. See [`crate::App::with_state_listener`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AppState {
    /// The application has not been run.
    #[default]
    Created,
    /// At least one thread is connecting, joining its group or restoring state. Some stores cannot be queried.
    Rebalancing,
    /// Every thread has its tasks and their state. A paused application is also in this state.
    Running,
    /// The threads are stopping.
    ShuttingDown,
    /// The application has stopped without an error.
    Stopped,
    /// The application has stopped with an error, which its `run` method returns.
    Failed,
}

type Listener = Box<dyn FnMut(AppState, AppState) + Send>;

/// Derives the application's state from those of its threads.
#[derive(Default)]
pub(crate) struct StateTracker {
    /// Has its own lock, so that the listener can read it.
    current: Mutex<AppState>,
    /// Locked during a whole transition, so that the listener sees the transitions in order.
    threads: Mutex<Threads>,
}

#[derive(Default)]
struct Threads {
    count: usize,
    running: BTreeSet<usize>,
    listener: Option<Listener>,
}

impl StateTracker {
    pub(crate) fn current(&self) -> AppState {
        *self.current.lock()
    }

    pub(crate) fn set_listener(&self, listener: Listener) {
        self.threads.lock().listener = Some(listener);
    }

    /// Starts a run with `thread_count` stream threads. The run ends when the guard is dropped.
    pub(crate) fn start(self: &Arc<Self>, thread_count: usize) -> RunGuard {
        let mut threads = self.threads.lock();
        assert_eq!(
            self.current(),
            AppState::Created,
            "an application runs only once"
        );

        threads.count = thread_count;
        self.transition(&mut threads, AppState::Rebalancing);

        RunGuard {
            tracker: Arc::clone(self),
            has_failed: false,
        }
    }

    pub(crate) fn on_thread_running(&self, thread: usize) {
        self.update_running_threads(|running| {
            running.insert(thread);
        });
    }

    pub(crate) fn on_thread_rebalancing(&self, thread: usize) {
        self.update_running_threads(|running| {
            running.remove(&thread);
        });
    }

    /// Records that all threads have exited and will be started again.
    pub(crate) fn on_restart(&self) {
        self.update_running_threads(BTreeSet::clear);
    }

    pub(crate) fn on_shutdown(&self) {
        let mut threads = self.threads.lock();

        if self.is_active() {
            self.transition(&mut threads, AppState::ShuttingDown);
        }
    }

    fn update_running_threads(&self, update: impl FnOnce(&mut BTreeSet<usize>)) {
        let mut threads = self.threads.lock();
        if !self.is_active() {
            return;
        }

        update(&mut threads.running);

        let are_all_running = threads.running.len() == threads.count;
        let next = if are_all_running {
            AppState::Running
        } else {
            AppState::Rebalancing
        };
        self.transition(&mut threads, next);
    }

    fn is_active(&self) -> bool {
        matches!(self.current(), AppState::Rebalancing | AppState::Running)
    }

    fn transition(&self, threads: &mut Threads, next: AppState) {
        let previous = std::mem::replace(&mut *self.current.lock(), next);

        if let Some(listener) = &mut threads.listener
            && previous != next
        {
            listener(previous, next);
        }
    }
}

/// Reports the final state when it is dropped, so that a run that is canceled or panics also has one.
pub(crate) struct RunGuard {
    tracker: Arc<StateTracker>,
    has_failed: bool,
}

impl RunGuard {
    pub(crate) fn finish<E>(mut self, outcome: Result<(), E>) -> Result<(), E> {
        self.has_failed = outcome.is_err();

        outcome
    }
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        let has_failed = self.has_failed || std::thread::panicking();
        let last = if has_failed {
            AppState::Failed
        } else {
            AppState::Stopped
        };

        self.tracker.on_shutdown();
        self.tracker
            .transition(&mut self.tracker.threads.lock(), last);
    }
}

#[cfg(test)]
mod tests {
    use super::AppState::{Created, Failed, Rebalancing, Running, ShuttingDown, Stopped};
    use super::{AppState, Arc, Mutex, StateTracker};

    fn tracker() -> (Arc<StateTracker>, Arc<Mutex<Vec<AppState>>>) {
        let tracker = Arc::new(StateTracker::default());
        let states = Arc::new(Mutex::new(vec![Created]));

        let seen = Arc::clone(&states);
        let observed = Arc::downgrade(&tracker);
        tracker.set_listener(Box::new(move |previous, next| {
            assert_eq!(
                observed.upgrade().map(|tracker| tracker.current()),
                Some(next)
            );
            assert_eq!(seen.lock().last(), Some(&previous));
            seen.lock().push(next);
        }));

        (tracker, states)
    }

    #[test]
    fn application_runs_only_while_all_threads_do() {
        let (tracker, states) = tracker();
        let run = tracker.start(2);

        tracker.on_thread_running(0);
        assert_eq!(tracker.current(), Rebalancing);
        tracker.on_thread_running(1);

        tracker.on_thread_rebalancing(1);
        tracker.on_thread_running(1);

        tracker.on_shutdown();
        tracker.on_thread_rebalancing(0);
        assert_eq!(run.finish(Err(())), Err(()));

        let expected = [
            Created,
            Rebalancing,
            Running,
            Rebalancing,
            Running,
            ShuttingDown,
            Failed,
        ];
        assert_eq!(*states.lock(), expected);
    }

    #[test]
    fn canceled_run_stops() {
        let (tracker, states) = tracker();

        drop(tracker.start(1));
        tracker.on_thread_running(0);

        assert_eq!(
            *states.lock(),
            [Created, Rebalancing, ShuttingDown, Stopped]
        );
    }
}
