//! Halts a node that can no longer do its work. The node exits as if it had crashed, so that other nodes take over.
//! A panic ends only its own thread or task. Without a halt, the node would keep serving requests and sending
//! heartbeats while, for example, its metadata stops updating.
//! Panics in connections, the log cleaner, log directory moves, tiered storage and the lag sampler do not halt the
//! node. The node can store records without these components, and halting would let one bad input take down every
//! replica in turn. If such a panic ends a thread, the node's health check fails.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Once, OnceLock};

static PANIC_COUNT: AtomicU64 = AtomicU64::new(0);

/// Starts counting the panics of this process. Further calls do nothing.
pub fn count_panics() {
    static INSTALL_HOOK: Once = Once::new();

    INSTALL_HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANIC_COUNT.fetch_add(1, Ordering::Relaxed);
            print(panic);
        }));
    });
}

/// Returns the number of panics in this process since the first call of [`count_panics`].
pub fn panic_count() -> u64 {
    PANIC_COUNT.load(Ordering::Relaxed)
}

/// Holds the reason why the node must exit. It is empty until the node halts.
#[derive(Default)]
pub struct HaltReason {
    halt: OnceLock<Halt>,
    /// The name of the first thread that a panic has ended without halting the node.
    dead_thread: OnceLock<String>,
}

struct Halt {
    reason: String,
    is_replaced: bool,
}

/// A guard that halts the node if it is dropped during a panic.
#[must_use = "the guard is only active while it is held"]
pub struct HaltOnPanic<'h> {
    halt: &'h HaltReason,
    component: &'h str,
}

/// A guard that records the death of its thread if it is dropped during a panic.
#[must_use = "the guard is only active while it is held"]
pub struct ThreadWatch<'h>(&'h HaltReason);

impl HaltReason {
    /// Returns a guard for the current thread, without which the node can still store records.
    pub fn watch_thread(&self) -> ThreadWatch<'_> {
        ThreadWatch(self)
    }

    /// Returns the name of a watched thread that has died, if there is one.
    pub fn dead_thread(&self) -> Option<&str> {
        self.dead_thread.get().map(String::as_str)
    }

    /// Halts the node. If this is called more than once, only the first reason is kept.
    pub fn set(&self, reason: String) {
        self.halt.get_or_init(|| Halt {
            reason,
            is_replaced: false,
        });
    }

    /// Halts the node because another process has taken over its broker ID.
    pub fn set_replaced(&self, reason: String) {
        self.halt.get_or_init(|| Halt {
            reason,
            is_replaced: true,
        });
    }

    /// Returns whether the node was halted by [`HaltReason::set_replaced`].
    pub fn is_replaced(&self) -> bool {
        self.halt.get().is_some_and(|halt| halt.is_replaced)
    }

    /// Returns why the node has halted, if it has.
    pub fn reason(&self) -> Option<String> {
        self.halt.get().map(|halt| halt.reason.clone())
    }

    /// Returns a guard for a critical thread or task. `component` names it in the halt reason.
    pub fn panic_guard<'h>(&'h self, component: &'h str) -> HaltOnPanic<'h> {
        HaltOnPanic {
            halt: self,
            component,
        }
    }
}

impl Drop for ThreadWatch<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let thread = std::thread::current();
            self.0
                .dead_thread
                .get_or_init(|| thread.name().unwrap_or("unnamed").to_owned());
        }
    }
}

impl Drop for HaltOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.halt.set(format!(
                "{} panicked, so the node is shutting down; see the panic message for the cause",
                self.component
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::HaltReason;
    use std::sync::Arc;

    #[test]
    fn death_of_a_watched_thread_is_counted_and_reported_without_halting_the_node() {
        super::count_panics();
        let panics_before = super::panic_count();
        let halt = Arc::new(HaltReason::default());

        let shared = Arc::clone(&halt);
        let thread = std::thread::Builder::new()
            .name("cleaner".into())
            .spawn(move || {
                let _watch = shared.watch_thread();
                panic!("simulated invariant violation");
            });
        thread.unwrap().join().unwrap_err();

        assert_eq!((halt.dead_thread(), halt.reason()), (Some("cleaner"), None));
        assert!(super::panic_count() > panics_before);
    }

    #[tokio::test]
    async fn only_a_panicking_task_halts_the_node() {
        let halt = Arc::new(HaltReason::default());
        for succeeds in [true, false] {
            let shared = Arc::clone(&halt);
            let task = tokio::spawn(async move {
                let _guard = shared.panic_guard("a replica fetcher");
                tokio::task::yield_now().await;
                assert!(succeeds, "simulated invariant violation");
            });
            assert_eq!(
                (task.await.is_ok(), halt.reason().is_none()),
                (succeeds, succeeds)
            );
        }
    }
}
