//! A quantity that all users share, with a limit for each user.

use crate::account::Account;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The limits of a [`Budget`], in the budget's unit: bytes, or a number of objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The limit for all users together.
    pub total: usize,
    /// The limit for one authenticated user.
    pub per_user: usize,
}

impl Limits {
    /// Returns limits under which one user can take half of `total`.
    #[must_use]
    pub fn half_per_user(total: usize) -> Limits {
        Limits {
            total,
            per_user: total / 2,
        }
    }
}

/// The limit that a reservation would have exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exhausted {
    /// The limit for one user.
    #[error("the limit of {0} for one user is reached")]
    User(usize),
    /// The limit for all users together.
    #[error("the limit of {0} for all users is reached")]
    Total(usize),
}

/// A quantity that all users share. Clones refer to the same budget.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Mutex<Ledger>>);

#[derive(Debug)]
struct Ledger {
    limits: Limits,
    /// The sum of `used_by_account`.
    used: usize,
    /// Has no entry for an account that uses nothing.
    used_by_account: BTreeMap<Account, usize>,
}

impl Ledger {
    fn check(&self, account: &Account, additional: usize) -> Result<(), Exhausted> {
        let Limits { total, per_user } = self.limits;
        let used_by_account = self.used_by_account.get(account).copied().unwrap_or(0);

        if *account != Account::Anonymous && additional > per_user.saturating_sub(used_by_account) {
            return Err(Exhausted::User(per_user));
        }
        if additional > total.saturating_sub(self.used) {
            return Err(Exhausted::Total(total));
        }

        Ok(())
    }

    fn replace(&mut self, account: &Account, before: usize, after: usize) {
        self.used = self.used - before + after;

        let used_by_account = self.used_by_account.entry(account.clone()).or_default();
        *used_by_account = *used_by_account - before + after;

        if *used_by_account == 0 {
            self.used_by_account.remove(account);
        }
    }
}

impl Budget {
    /// Creates a budget of which nothing is reserved.
    #[must_use]
    pub fn new(limits: Limits) -> Budget {
        Budget(Arc::new(Mutex::new(Ledger {
            limits,
            used: 0,
            used_by_account: BTreeMap::new(),
        })))
    }

    /// Changes the limits. Existing reservations stay valid, even if they exceed the new limits.
    pub fn set_limits(&self, limits: Limits) {
        self.0.lock().limits = limits;
    }

    /// Returns the most that `account` can reserve if no other account reserves anything.
    #[must_use]
    pub fn limit_of(&self, account: &Account) -> usize {
        let limits = self.0.lock().limits;

        match account {
            Account::Anonymous => limits.total,
            Account::User(_) => limits.per_user.min(limits.total),
        }
    }

    /// Returns an empty reservation that is charged to `account`.
    #[must_use]
    pub fn reservation(&self, account: &Account) -> Reservation {
        Reservation {
            budget: self.clone(),
            account: account.clone(),
            size: 0,
        }
    }

    /// Reserves `size` for `account`.
    ///
    /// # Errors
    ///
    /// Returns the limit that the reservation would exceed.
    pub fn try_reserve(&self, account: &Account, size: usize) -> Result<Reservation, Exhausted> {
        let mut reservation = self.reservation(account);
        reservation.try_resize(size)?;

        Ok(reservation)
    }
}

/// A part of a [`Budget`] that is charged to one account. Dropping it releases that part.
#[derive(Debug)]
pub struct Reservation {
    budget: Budget,
    account: Account,
    size: usize,
}

impl Reservation {
    /// Reserves `additional` more.
    ///
    /// # Errors
    ///
    /// Returns the limit that the reservation would exceed. The reservation is then unchanged.
    pub fn try_grow(&mut self, additional: usize) -> Result<(), Exhausted> {
        self.try_resize(self.size.saturating_add(additional))
    }

    /// Changes the size of the reservation. Only growth can fail.
    ///
    /// # Errors
    ///
    /// Returns the limit that the reservation would exceed. The reservation is then unchanged.
    pub fn try_resize(&mut self, size: usize) -> Result<(), Exhausted> {
        if size == self.size {
            return Ok(());
        }

        let mut ledger = self.budget.0.lock();
        ledger.check(&self.account, size.saturating_sub(self.size))?;
        ledger.replace(&self.account, self.size, size);

        self.size = size;
        Ok(())
    }

    /// Changes the size of the reservation regardless of the limits. Use it for what has already been allocated.
    pub fn force_resize(&mut self, size: usize) {
        if size != self.size {
            self.budget.0.lock().replace(&self.account, self.size, size);
            self.size = size;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.force_resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::{Account, Budget, Exhausted, Limits};

    #[test]
    fn user_who_exhausts_a_share_leaves_the_rest_to_others() {
        let budget = Budget::new(Limits::half_per_user(100));
        let [alice, bob, carol] =
            ["User:alice", "User:bob", "User:carol"].map(Account::of_principal);

        let mut first = budget.try_reserve(&alice, 30).unwrap();
        let second = budget.try_reserve(&alice, 20).unwrap();
        assert_eq!(first.try_grow(1), Err(Exhausted::User(50)));

        let _of_bob = budget.try_reserve(&bob, 50).unwrap();
        assert_eq!(
            budget.try_reserve(&carol, 1).err(),
            Some(Exhausted::Total(100))
        );

        drop(second);
        assert_eq!(first.try_grow(20), Ok(()));
    }

    #[test]
    fn anonymous_clients_are_limited_only_by_the_total() {
        let budget = Budget::new(Limits::half_per_user(100));
        let mut reservation = budget.reservation(&Account::of_principal("User:ANONYMOUS"));

        assert_eq!(reservation.try_grow(100), Ok(()));
        assert_eq!(reservation.try_grow(1), Err(Exhausted::Total(100)));
    }

    #[test]
    fn reservation_above_the_limits_can_shrink() {
        let budget = Budget::new(Limits::half_per_user(100));
        let mut reservation = budget.reservation(&Account::of_principal("User:alice"));

        reservation.force_resize(300);
        assert_eq!(reservation.try_resize(200), Ok(()));

        drop(reservation);
        assert!(budget.0.lock().used_by_account.is_empty());
    }
}
