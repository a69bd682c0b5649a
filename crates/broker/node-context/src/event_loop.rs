//! The runtime of an event loop on the data path.

use crate::NodeContext;
use std::sync::Arc;
use tokio::runtime::{Builder, Runtime};

impl NodeContext {
    /// Creates a single-threaded runtime whose saturation the metrics report under `thread_name`.
    ///
    /// # Errors
    /// Fails if the process has no free file descriptor.
    pub fn new_event_loop(&self, thread_name: &str) -> std::io::Result<Runtime> {
        let usage = self
            .metrics
            .event_loops
            .register(thread_name, Arc::clone(&self.clock));
        let same_usage = Arc::clone(&usage);

        Builder::new_current_thread()
            .enable_all()
            .on_thread_park(move || usage.on_idle())
            .on_thread_unpark(move || same_usage.on_busy())
            .build()
    }
}
