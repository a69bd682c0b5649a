//! Limits the number of entries that one user has in a shared queue.

use crate::account::Account;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Admits each user's requests to a shared queue a few at a time, so that no user waits behind another's backlog.
#[derive(Debug)]
pub struct Turns {
    per_user: usize,
    /// A semaphore lives while its user holds a turn or waits for one.
    semaphores: Mutex<BTreeMap<Account, Weak<Semaphore>>>,
}

/// The right to have one entry in the queue. Dropping it admits the user's next request.
#[derive(Debug)]
pub struct Turn {
    _permit: Option<OwnedSemaphorePermit>,
}

impl Turns {
    /// Creates turns of which each authenticated user can hold `per_user` at a time.
    #[must_use]
    pub const fn new(per_user: usize) -> Turns {
        Turns {
            per_user,
            semaphores: Mutex::new(BTreeMap::new()),
        }
    }

    /// Waits for a turn. The requests of one user are admitted in order.
    pub async fn wait(&self, account: &Account) -> Turn {
        if *account == Account::Anonymous {
            return Turn { _permit: None };
        }

        let permit = self.semaphore_of(account).acquire_owned().await;
        Turn {
            _permit: Some(permit.expect("the semaphore is never closed")),
        }
    }

    fn semaphore_of(&self, account: &Account) -> Arc<Semaphore> {
        let mut semaphores = self.semaphores.lock();
        if let Some(semaphore) = semaphores.get(account).and_then(Weak::upgrade) {
            return semaphore;
        }

        semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);

        let semaphore = Arc::new(Semaphore::new(self.per_user));
        semaphores.insert(account.clone(), Arc::downgrade(&semaphore));
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use super::{Account, Turns};
    use std::pin::pin;
    use std::task::{Context, Waker};

    #[test]
    fn user_waits_only_for_own_turns() {
        let turns = Turns::new(1);
        let [alice, bob] = ["alice", "bob"].map(Account::of_principal);
        let context = &mut Context::from_waker(Waker::noop());

        let first = pin!(turns.wait(&alice)).poll(context);
        assert!(first.is_ready());

        let mut second = pin!(turns.wait(&alice));
        assert!(second.as_mut().poll(context).is_pending());
        assert!(pin!(turns.wait(&bob)).poll(context).is_ready());

        drop(first);
        assert!(second.poll(context).is_ready());
    }
}
