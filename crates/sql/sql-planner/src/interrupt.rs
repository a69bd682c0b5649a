//! Stops an evaluation that is in progress on another thread.
//!
//! The interrupts are stored per thread, because expressions are evaluated inside closures that have no access to their
//! statement.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

thread_local! {
    /// The interrupts whose scopes this thread is in, outermost first.
    static SCOPES: RefCell<Vec<Interrupt>> = const { RefCell::new(Vec::new()) };
}

/// A request to stop the work of a statement. Clones share their state.
///
/// An interrupted expression evaluates to an arbitrary value. The caller must therefore check [`is_interrupted`] before
/// it uses any result.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Stops the evaluations in this interrupt's scope, on every thread.
    pub fn raise(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Interrupt::raise`] has been called.
    #[must_use]
    pub fn is_raised(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Calls `work`, whose evaluations stop early if this interrupt or that of an enclosing scope is raised.
    pub fn scope<T>(&self, work: impl FnOnce() -> T) -> T {
        struct LeaveScope;

        impl Drop for LeaveScope {
            fn drop(&mut self) {
                SCOPES.with_borrow_mut(Vec::pop);
            }
        }

        SCOPES.with_borrow_mut(|scopes| scopes.push(self.clone()));
        let _leave = LeaveScope;

        work()
    }
}

/// Returns whether the calling thread is in the scope of a raised [`Interrupt`].
#[must_use]
pub fn is_interrupted() -> bool {
    SCOPES.with_borrow(|scopes| scopes.iter().any(Interrupt::is_raised))
}
