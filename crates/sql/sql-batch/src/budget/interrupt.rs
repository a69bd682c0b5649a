//! Stops work that does not yield to the scheduler, and that therefore cannot be stopped by dropping its future.

use crate::error::BatchError;
use datafusion::error::Result;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use tokio::time::Instant;

/// Reports whether a statement has ended or timed out. Clones share their state, and are equal to each other.
#[derive(Clone, Debug)]
pub(crate) struct Interrupt {
    has_ended: Arc<sql_planner::Interrupt>,
    pub(crate) deadline: Option<Instant>,
}

impl Interrupt {
    pub(crate) fn new(deadline: Option<Instant>) -> Interrupt {
        Interrupt {
            has_ended: Arc::default(),
            deadline,
        }
    }

    /// Calls `work`. If the statement ends meanwhile, the lambdas that `work` evaluates stop early.
    pub(crate) fn scope<T>(&self, work: impl FnOnce() -> T) -> T {
        self.has_ended.scope(work)
    }

    /// Fails if the statement must stop.
    pub(crate) fn check(&self) -> Result<()> {
        if self
            .deadline
            .is_some_and(|deadline| Instant::now() >= deadline)
        {
            return Err(BatchError::timed_out().into());
        }
        if self.has_ended.is_raised() {
            return Err(BatchError::new("57014", "canceling statement due to user request").into());
        }
        Ok(())
    }
}

impl PartialEq for Interrupt {
    fn eq(&self, other: &Interrupt) -> bool {
        Arc::ptr_eq(&self.has_ended, &other.has_ended)
    }
}

impl Eq for Interrupt {}

impl Hash for Interrupt {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.has_ended).hash(state);
    }
}

/// Ends the statement when it is dropped.
pub(crate) struct InterruptOnDrop(pub(crate) Interrupt);

impl Drop for InterruptOnDrop {
    fn drop(&mut self) {
        self.0.has_ended.raise();
    }
}
