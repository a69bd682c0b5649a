//! The deleted segments and topics of a log dir, which stay on its disk until their delay is over.
//!
//! A deletion is only handed in here: removing ten thousand folders takes seconds, and belongs on a thread that no
//! request waits for. The next start removes those that a stop leaves; it knows them by their names.

use parking_lot::Mutex;
use partition_log::{Deletion, LogDir};
use std::sync::Arc;
use types::{Clock, Monotonic};

/// The deletions of one log dir that are to be carried out.
pub struct Deletions {
    clock: Arc<dyn Clock>,
    /// With the time when each is due.
    waiting: Mutex<Vec<(Monotonic, Deletion)>>,
}

impl Deletions {
    /// Nothing was deleted yet.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, waiting: Mutex::default() }
    }

    /// Takes in what was renamed a moment ago.
    pub fn add(&self, deletion: Deletion) {
        let due = self.clock.monotonic().plus_millis(deletion.delay_ms);
        self.waiting.lock().push((due, deletion));
    }

    /// Whether nothing waits to be removed.
    pub fn is_empty(&self) -> bool {
        self.waiting.lock().is_empty()
    }

    /// Removes what is due from `dir`. While its disk has no room, it also removes all that no consumer is reading:
    /// producers are refused until then, and told to delete something. [`Deletions::add`] does not wait for this.
    /// Deletions that are left when the node no longer `goes_on` are for its next start.
    pub fn remove_due(&self, dir: &LogDir, has_room: bool, goes_on: &dyn Fn() -> bool) {
        let now = self.clock.monotonic();
        let is_due = |(due, deletion): &mut (Monotonic, Deletion)| *due <= now || (!has_room && !deletion.is_read());
        let due: Vec<_> = self.waiting.lock().extract_if(.., is_due).collect();
        // No sync between them: the next commit of a partition writes down what there is by then, and a removal that is
        // lost in a crash is done by the next start.
        for (_, deletion) in due {
            if !goes_on() {
                return;
            }
            if let Err(error) = deletion.remove(dir.disk().as_ref()) {
                tracing::error!(%error, "failed to remove files marked for deletion");
            }
        }
    }
}
