//! The callbacks with which a cleaner controls its thread.

use std::time::Duration;

/// Callbacks with which a cleaner controls the thread that it runs on.
#[derive(Clone, Copy)]
pub struct CleanerThreadControl<'a> {
    /// Sleeps for the given duration. Returns false, without further sleeping, once the node is shutting down.
    pub sleep: &'a dyn Fn(Duration) -> bool,
    /// Sets whether the thread runs at idle priority, that is, only while no other thread needs the core.
    pub set_idle_priority: &'a dyn Fn(bool),
}
