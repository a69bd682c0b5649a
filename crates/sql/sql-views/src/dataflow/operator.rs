//! The interface that the operators of a dataflow implement.

use crate::dataflow::delta::Delta;
use crate::dataflow::rejects::Rejects;
use crate::dataflow::state::Store;
use crate::error::RunResult;

/// What operators need besides their input.
pub(crate) struct Context<'a> {
    pub(crate) store: &'a mut dyn Store,
    pub(crate) rejects: &'a mut Rejects,
    /// The wall-clock time, in milliseconds since the Unix epoch.
    pub(crate) now_ms: i64,
}

/// Passes a delta to the parent of an operator.
pub(crate) type Emit<'a> = &'a mut dyn FnMut(Delta, &mut Context<'_>) -> RunResult<()>;

/// An operator of the view's stateful task.
pub(super) trait Operator: Send + Sync {
    /// Applies a change of the input that is the operator's child number `port`.
    fn apply(
        &self,
        port: usize,
        delta: Delta,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()>;

    /// Emits the rows that exist without any input. Called once in the life of the view.
    fn start(&self, _context: &mut Context<'_>, _emit: Emit<'_>) -> RunResult<()> {
        Ok(())
    }

    /// Emits the changes that the passing of time has caused.
    fn advance_time(&self, _context: &mut Context<'_>, _emit: Emit<'_>) -> RunResult<()> {
        Ok(())
    }
}
