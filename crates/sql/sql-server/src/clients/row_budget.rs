//! The memory budget that the cursors and portals of all Postgres sessions share.

use crate::error::Error;
use std::cell::Cell;
use std::rc::Rc;

/// The limit for the unfetched rows of all sessions.
pub(super) struct RowBudget {
    max_bytes: usize,
    used_bytes: Cell<usize>,
}

impl RowBudget {
    pub(super) fn new(max_bytes: usize) -> Rc<RowBudget> {
        Rc::new(RowBudget {
            max_bytes,
            used_bytes: Cell::new(0),
        })
    }
}

/// The part of a [`RowBudget`] that one session uses. Dropping it releases that part.
pub(super) struct RowReservation {
    budget: Rc<RowBudget>,
    bytes: usize,
}

impl RowReservation {
    pub(super) fn new(budget: &Rc<RowBudget>) -> RowReservation {
        RowReservation {
            budget: Rc::clone(budget),
            bytes: 0,
        }
    }

    /// Reserves `bytes` more, or fails with SQLSTATE 53200. Reserving nothing always succeeds.
    pub(super) fn grow(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes
            > self
                .budget
                .max_bytes
                .saturating_sub(self.budget.used_bytes.get())
        {
            let limit = format!("the server's limit of {}MB", self.budget.max_bytes >> 20);
            let fix =
                "close cursors, add LIMIT, or read the result without a cursor or a fetch size";
            return Err(Error::query(
                "53200",
                format!("the rows in the cursors of all sessions exceed {limit}; {fix}"),
            ));
        }
        self.resize(self.bytes + bytes);
        Ok(())
    }

    /// Sets the reservation to the size of the rows that the session holds.
    pub(super) fn resize(&mut self, bytes: usize) {
        self.budget
            .used_bytes
            .set(self.budget.used_bytes.get() - self.bytes + bytes);
        self.bytes = bytes;
    }
}

impl Drop for RowReservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::{Error, RowBudget, RowReservation};

    #[test]
    fn sessions_share_one_budget_and_release_their_parts() {
        let budget = RowBudget::new(100);
        let (mut first, mut second) = (RowReservation::new(&budget), RowReservation::new(&budget));
        first.grow(70).unwrap();
        assert!(matches!(
            second.grow(31),
            Err(Error::Query {
                sqlstate: "53200",
                ..
            })
        ));
        first.resize(40);
        second.grow(60).unwrap();
        second.grow(0).unwrap();
        assert!(second.grow(1).is_err());
        drop(first);
        second.grow(40).unwrap();
    }
}
