//! The node's pending requests to the controller. The heartbeat thread polls them at each of its
//! ticks, so that they need no thread and no event loop, and a simulated node has them too.
//!
//! They hold the node, so it must not hold them: else a node that has ended would keep its log dirs.

use std::pin::Pin;
use std::task::{Context, Waker};

type Errand = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The requests that are under way. Each ends by a timeout of its own.
#[derive(Default)]
pub(crate) struct Errands(Vec<Errand>);

impl Errands {
    /// Begins one at once.
    pub(crate) fn add(&mut self, errand: impl Future<Output = ()> + Send + 'static) {
        let mut errand: Errand = Box::pin(errand);
        if errand.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            self.0.push(errand);
        }
    }

    /// Goes on with all of them.
    pub(crate) fn go_on(&mut self) {
        self.0.retain_mut(|errand| errand.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
}
