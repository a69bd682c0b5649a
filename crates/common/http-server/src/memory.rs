//! The memory budget for request and response bodies, shared by all listeners of a process.
//!
//! One client can use at most a quarter of the budget, so that it cannot starve other clients. Requests from
//! unauthenticated clients do not count against the budget, so they cannot use up the memory of authenticated users.
//! Their size and number are limited separately.

use crate::limit_error::LimitError;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The estimated size of one value in a parsed JSON tree, in bytes.
const JSON_VALUE_BYTES: usize = 100;
/// The same for an object, whose map allocates room for eleven entries at once.
const JSON_OBJECT_BYTES: usize = 700;

/// Identifies the client whose share of the memory budget a reservation counts against: a user, or an IP address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum MemoryOwner {
    User(Arc<str>),
    Address(IpAddr),
}

/// Limits the memory that request and response bodies use.
#[derive(Debug)]
pub struct MemoryBudget {
    total_bytes: usize,
    usage: Mutex<MemoryUsage>,
}

#[derive(Debug, Default)]
struct MemoryUsage {
    total: usize,
    bytes_by_owner: HashMap<MemoryOwner, usize>,
}

impl MemoryBudget {
    /// Creates a budget of `total_bytes`.
    #[must_use]
    pub fn new(total_bytes: usize) -> Arc<MemoryBudget> {
        Arc::new(MemoryBudget {
            total_bytes,
            usage: Mutex::default(),
        })
    }

    /// Returns the bytes that are reserved now.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.usage.lock().total
    }

    /// Checks that `owner` can reserve `bytes` more.
    fn check_can_reserve(
        &self,
        usage: &MemoryUsage,
        owner: &MemoryOwner,
        bytes: usize,
    ) -> Result<(), LimitError> {
        let share = self.total_bytes / 4;
        let owner_bytes = usage.bytes_by_owner.get(owner).copied().unwrap_or(0);
        if owner_bytes + bytes > share {
            let message = format!(
                "this client's pending requests and unread responses have reached the per-client memory limit \
                 ({} MiB); retry later",
                share >> 20
            );
            return Err(LimitError::new(429, message));
        }

        if usage.total + bytes <= self.total_bytes {
            return Ok(());
        }

        // A client can exceed its share of the budget, because the memory of a response that already exists cannot be
        // refused. Leave such excess out of the total, so that it does not cause other clients' requests to be
        // rejected.
        let within_shares: usize = usage
            .bytes_by_owner
            .values()
            .map(|used| share.min(*used))
            .sum();
        if within_shares + bytes > self.total_bytes {
            return Err(LimitError::new(
                503,
                "the server has no memory left for requests; retry later",
            ));
        }

        Ok(())
    }
}

/// Memory that counts against one client's share of the budget until this reservation is dropped.
pub(crate) struct MemoryReservation {
    budget: Arc<MemoryBudget>,
    owner: MemoryOwner,
    bytes: usize,
}

impl MemoryReservation {
    pub(crate) fn new(budget: Arc<MemoryBudget>, owner: MemoryOwner) -> MemoryReservation {
        MemoryReservation {
            budget,
            owner,
            bytes: 0,
        }
    }

    /// Returns a new, empty reservation that is charged to the same client.
    pub(crate) fn new_empty(&self) -> MemoryReservation {
        MemoryReservation::new(Arc::clone(&self.budget), self.owner.clone())
    }

    /// Reserves `bytes` more.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), LimitError> {
        let share = self.budget.total_bytes / 4;
        if self.bytes + bytes > share {
            let message = format!(
                "the request needs more than {} MiB of memory; send fewer values",
                share >> 20
            );
            return Err(LimitError::new(413, message));
        }

        let mut usage = self.budget.usage.lock();
        self.budget.check_can_reserve(&usage, &self.owner, bytes)?;
        usage.update_reservation(&self.owner, self.bytes, self.bytes + bytes);
        self.bytes += bytes;
        Ok(())
    }

    /// Grows the reservation to at least `bytes`.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), LimitError> {
        if bytes > self.bytes {
            self.grow(bytes - self.bytes)
        } else {
            Ok(())
        }
    }

    /// Sets the reservation to `bytes`. This succeeds even if it exceeds the budget, because the memory has already
    /// been allocated.
    pub(crate) fn force_resize(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.budget
                .usage
                .lock()
                .update_reservation(&self.owner, self.bytes, bytes);
            self.bytes = bytes;
        }
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.force_resize(0);
    }
}

impl MemoryUsage {
    /// Changes one reservation of `owner` from `before` to `after` bytes.
    fn update_reservation(&mut self, owner: &MemoryOwner, before: usize, after: usize) {
        self.total = self.total + after - before;
        let used = self.bytes_by_owner.entry(owner.clone()).or_default();
        *used = *used + after - before;
        if *used == 0 {
            self.bytes_by_owner.remove(owner);
        }
    }
}

/// Estimates the memory needed to hold `text` and its parsed JSON tree, by counting JSON separator characters.
/// Separators inside strings are counted too, because a schema is a JSON document embedded in a string.
pub(crate) fn estimate_parsed_size(text: &[u8]) -> usize {
    let tree_bytes = text.iter().map(|byte| match byte {
        b'{' => JSON_OBJECT_BYTES,
        b',' | b':' | b'[' => JSON_VALUE_BYTES,
        _ => 0,
    });
    2 * text.len() + tree_bytes.sum::<usize>()
}
