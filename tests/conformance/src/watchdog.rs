//! A timeout for a whole scenario, in case some wait has none of its own.
//!
//! Nearly every wait is for a process and ends when that process is killed. The scenario then fails, and the others
//! still run.

use crate::descendants;
use crate::fault::{ErrorContext, Fault};
use crate::process::CLIENT_DEADLINE;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

/// How long a scenario has to fail after its processes were killed.
const FAILS_WITHIN: Duration = CLIENT_DEADLINE.saturating_mul(3);

/// Monitors one scenario at a time from a separate thread.
pub struct Watchdog {
    /// Carries the name when a scenario starts, and `None` when it ends.
    events: SyncSender<Option<&'static str>>,
}

impl Watchdog {
    /// Starts the watchdog. It kills the processes of a scenario that runs longer than `patience`, and exits this
    /// process if the scenario still does not end.
    pub fn start(patience: Duration) -> Result<Watchdog, Fault> {
        let (events, received) = sync_channel(0);
        let watch = move || watch(&received, patience);
        std::thread::Builder::new().name("watchdog".to_owned()).spawn(watch).during("starting a thread")?;
        Ok(Watchdog { events })
    }

    /// Runs `work`, the scenario `name`, under the watchdog.
    pub fn over<T>(&self, name: &'static str, work: impl FnOnce() -> T) -> T {
        self.tell(Some(name));
        let done = work();
        self.tell(None);
        done
    }

    fn tell(&self, event: Option<&'static str>) {
        self.events.send(event).expect("the watchdog ends after this");
    }
}

fn watch(events: &Receiver<Option<&'static str>>, patience: Duration) {
    while let Ok(event) = events.recv() {
        let Some(name) = event else { continue };
        if events.recv_timeout(patience) != Err(RecvTimeoutError::Timeout) {
            continue;
        }
        println!(
            "{name} has not ended after {patience:?}, so this is killed: {:?}",
            descendants::end_all(None, Duration::ZERO)
        );
        if events.recv_timeout(FAILS_WITHIN) == Err(RecvTimeoutError::Timeout) {
            println!("test {name} ... FAILED: it waits for something that is no process");
            std::process::exit(1);
        }
    }
}
