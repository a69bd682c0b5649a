//! The node's pending requests to the controller. The heartbeat thread polls them on every tick, so they need no thread
//! or event loop of their own and also work in a simulated node.
//!
//! These requests must not be stored in the node, because each request holds a reference to the node. The resulting
//! reference cycle would keep a stopped node's log directories locked.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

type BackgroundRequest = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The requests in flight. Each has its own timeout.
#[derive(Default)]
pub(crate) struct BackgroundRequests(Vec<BackgroundRequest>);

impl BackgroundRequests {
    /// Starts a request immediately.
    pub(crate) fn add(&mut self, request: impl Future<Output = ()> + Send + 'static) {
        let mut request: BackgroundRequest = Box::pin(request);
        let progress = poll(&mut request);
        if progress.is_pending() {
            self.0.push(request);
        }
    }

    /// Polls all pending requests.
    pub(crate) fn poll_all(&mut self) {
        self.0.retain_mut(|request| poll(request).is_pending());
    }
}

/// Polls a request once. No waker is needed, because the request is polled again on the next tick.
fn poll(request: &mut BackgroundRequest) -> Poll<()> {
    request
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()))
}
