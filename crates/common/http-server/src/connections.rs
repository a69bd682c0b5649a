//! The connections of a listener. One that asks nothing for a while is closed: a look at all of them every few seconds
//! costs less than a timer that each request sets anew.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::task::AbortHandle;

/// How often all are looked at. Other timers of a service are longer: a thread that has to wait for one that is sooner
/// than all before is woken for it.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// A connection without a request for so many looks is closed.
const LOOKS_MAX: u32 = 6;

/// All of them.
#[derive(Default)]
pub(crate) struct Connections(RefCell<Vec<Open>>);

struct Open {
    task: AbortHandle,
    activity: Rc<Activity>,
    /// Requests at the last look.
    requests: u64,
    silent: u32,
}

/// The doings of one connection.
#[derive(Default)]
pub(crate) struct Activity {
    requests: Cell<u64>,
    answering: Cell<usize>,
}

/// A request that is being answered, up to the last byte.
pub(crate) struct Answering(Rc<Activity>);

impl Answering {
    pub(crate) fn begin(activity: &Rc<Activity>) -> Answering {
        activity.requests.set(activity.requests.get() + 1);
        activity.answering.set(activity.answering.get() + 1);
        Answering(Rc::clone(activity))
    }
}

impl Drop for Answering {
    fn drop(&mut self) {
        self.0.answering.set(self.0.answering.get() - 1);
    }
}

impl Connections {
    /// Adds one, which `task` serves.
    pub(crate) fn add(&self, task: AbortHandle, activity: Rc<Activity>) {
        let mut all = self.0.borrow_mut();
        if all.len() == all.capacity() {
            // Connections that have ended make room before the list grows.
            all.retain(|open| !open.task.is_finished());
        }
        all.push(Open { task, activity, requests: 0, silent: 0 });
    }

    /// Closes silent ones, for ever.
    pub(crate) async fn watch(&self) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            self.look();
        }
    }

    fn look(&self) {
        self.0.borrow_mut().retain_mut(|open| {
            let requests = open.activity.requests.get();
            let is_silent = requests == open.requests && open.activity.answering.get() == 0;
            open.silent = if is_silent { open.silent + 1 } else { 0 };
            open.requests = requests;
            if open.silent >= LOOKS_MAX {
                open.task.abort();
            }
            !open.task.is_finished() && open.silent < LOOKS_MAX
        });
    }
}

#[cfg(test)]
mod tests {
    use super::{Activity, Answering, Connections, LOOKS_MAX};
    use std::rc::Rc;
    use tokio::task::{LocalSet, spawn_local};

    #[tokio::test]
    async fn a_connection_that_asks_nothing_is_closed() {
        let test = async {
            let (connections, [silent, asking, answered]) = (Connections::default(), [(); 3].map(|()| Rc::default()));
            let serve = |activity: &Rc<Activity>| {
                let task = spawn_local(std::future::pending::<()>());
                connections.add(task.abort_handle(), Rc::clone(activity));
                task
            };
            let tasks = [&silent, &asking, &answered].map(serve);
            // An answer that takes long, such as a stream of events.
            let answering = Answering::begin(&answered);
            for _ in 0..LOOKS_MAX {
                drop(Answering::begin(&asking));
                connections.look();
            }
            tokio::task::yield_now().await;
            assert_eq!(tasks.each_ref().map(|task| task.is_finished()), [true, false, false]);
            drop(answering);
            (0..LOOKS_MAX).for_each(|_| connections.look());
            tokio::task::yield_now().await;
            assert!(tasks.iter().all(|task| task.is_finished()) && connections.0.borrow().is_empty());
        };
        LocalSet::new().run_until(test).await;
    }
}
