//! Halts a node that can no longer do its work. The node exits as if it had crashed, so that other nodes take over.
//! A panic ends only its own thread or task. Without a halt, the node would keep serving requests and sending
//! heartbeats while, for example, its metadata stops updating.
//! Panics in connections, the log cleaner, log directory moves, tiered storage and the lag sampler do not halt the
//! node. The node can store records without these components, and halting would let one bad input take down every
//! replica in turn.

use std::sync::OnceLock;

/// Holds the reason why the node must exit. It is empty until the node halts.
#[derive(Default)]
pub struct HaltReason(OnceLock<Halt>);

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

impl HaltReason {
    /// Halts the node. If this is called more than once, only the first reason is kept.
    pub fn set(&self, reason: String) {
        self.0.get_or_init(|| Halt {
            reason,
            is_replaced: false,
        });
    }

    /// Halts the node because another process has taken over its broker ID.
    pub fn set_replaced(&self, reason: String) {
        self.0.get_or_init(|| Halt {
            reason,
            is_replaced: true,
        });
    }

    /// Returns whether the node was halted by [`HaltReason::set_replaced`].
    pub fn is_replaced(&self) -> bool {
        self.0.get().is_some_and(|halt| halt.is_replaced)
    }

    /// Returns why the node has halted, if it has.
    pub fn reason(&self) -> Option<String> {
        self.0.get().map(|halt| halt.reason.clone())
    }

    /// Returns a guard for a critical thread or task. `component` names it in the halt reason.
    pub fn panic_guard<'h>(&'h self, component: &'h str) -> HaltOnPanic<'h> {
        HaltOnPanic {
            halt: self,
            component,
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
