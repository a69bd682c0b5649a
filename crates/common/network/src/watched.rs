//! A shared value that tasks can wait on.

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A value whose waiters are woken in the order in which they began to wait.
///
/// A Tokio `watch` channel wakes several waiters in a random order, so a simulator run that depends on that order
/// cannot be replayed from its seed.
#[derive(Debug, Default)]
pub struct Watched<T> {
    value: Mutex<T>,
    changed: Notify,
}

impl<T> Watched<T> {
    /// Creates a value that has no waiters.
    pub fn new(value: T) -> Self {
        Self {
            value: Mutex::new(value),
            changed: Notify::new(),
        }
    }

    /// Returns a copy of the value.
    pub fn get(&self) -> T
    where
        T: Clone,
    {
        self.value.lock().clone()
    }

    /// Changes the value, and wakes all waiters.
    pub fn update(&self, change: impl FnOnce(&mut T)) {
        change(&mut self.value.lock());
        self.changed.notify_waiters();
    }

    /// Calls `check` now and after every update, until it returns a result. The value is locked during each call.
    pub async fn wait_for<R>(&self, mut check: impl FnMut(&T) -> Option<R>) -> R {
        loop {
            // Subscribe before the check, so that no update falls between the two.
            let changed = self.changed.notified();

            let result = check(&self.value.lock());
            match result {
                Some(result) => return result,
                None => changed.await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Watched;
    use std::sync::Arc;
    use tokio::task::JoinSet;

    #[tokio::test]
    async fn waiters_are_woken_in_order_once_their_condition_holds() {
        let value = Arc::new(Watched::new(0));
        let mut waiters = JoinSet::new();
        for index in 0..20 {
            let value = Arc::clone(&value);
            let check = move |value: &i32| (*value == 2).then_some(index);
            waiters.spawn(async move { value.wait_for(check).await });
        }
        tokio::task::yield_now().await;

        value.update(|value| *value = 1);
        tokio::task::yield_now().await;
        assert!(waiters.try_join_next().is_none());

        value.update(|value| *value = 2);
        assert_eq!(waiters.join_all().await, Vec::from_iter(0..20));
    }
}
