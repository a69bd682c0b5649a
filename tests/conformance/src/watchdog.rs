//! A timeout for a whole scenario, as a safety net for waits that have no timeout of their own.
//! On timeout, the watchdog kills the scenario's processes. That ends nearly every wait, so the scenario fails and the
//! remaining scenarios still run.

use crate::descendants;
use crate::error::{ErrorContext, TestError};
use crate::process::CLIENT_DEADLINE;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

/// How long the watchdog waits for a timed-out scenario to return after killing its processes.
const POST_KILL_TIMEOUT: Duration = CLIENT_DEADLINE.saturating_mul(3);

/// Monitors one scenario at a time from a separate thread.
pub struct Watchdog {
    /// Sends the watchdog thread a scenario's name when the scenario starts, and `None` when it ends.
    events: SyncSender<Option<&'static str>>,
}

impl Watchdog {
    /// Starts the watchdog. It kills the processes of a scenario that runs longer than `timeout`, and exits this
    /// process if the scenario still does not end.
    pub fn start(timeout: Duration) -> Result<Watchdog, TestError> {
        let (events, received) = sync_channel(0);
        let watch = move || run_watchdog_loop(&received, timeout);
        std::thread::Builder::new()
            .name("watchdog".to_owned())
            .spawn(watch)
            .context("starting a thread")?;
        Ok(Watchdog { events })
    }

    /// Runs `work`, the scenario `name`, under the watchdog.
    pub fn run_with_timeout<T>(&self, name: &'static str, work: impl FnOnce() -> T) -> T {
        self.notify(Some(name));
        let done = work();
        self.notify(None);
        done
    }

    fn notify(&self, event: Option<&'static str>) {
        self.events
            .send(event)
            .expect("the watchdog thread should still be running");
    }
}

fn run_watchdog_loop(events: &Receiver<Option<&'static str>>, timeout: Duration) {
    while let Ok(event) = events.recv() {
        let Some(name) = event else { continue };
        if events.recv_timeout(timeout) != Err(RecvTimeoutError::Timeout) {
            continue;
        }
        println!(
            "{name} is still running after {timeout:?}; killing its processes: {:?}",
            descendants::terminate_all(None, Duration::ZERO)
        );
        if events.recv_timeout(POST_KILL_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            println!("test {name} ... FAILED: it is still blocked after its processes were killed");
            std::process::exit(1);
        }
    }
}
