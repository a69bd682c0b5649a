//! The memory pool of one statement, inside the budgets of its user and of all users.
//!
//! An operator that can spill does so when it is denied memory. Such operators divide three quarters of the statement's
//! limit equally. The last quarter stays free for memory that cannot be spilled, such as the buffers that the spilling
//! itself needs.

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{
    MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation,
};
use fair_share::{Exhausted, Reservation};
use parking_lot::Mutex;
use std::fmt;

#[derive(Debug)]
pub(super) struct StatementPool {
    limit_bytes: usize,
    /// Covers the total of `usage`, and is locked after it.
    shared: Mutex<Reservation>,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    spilling_operators: usize,
    spillable_bytes: usize,
    unspillable_bytes: usize,
}

impl Usage {
    fn total_bytes(&self) -> usize {
        self.spillable_bytes + self.unspillable_bytes
    }

    fn bytes_of(&mut self, reservation: &MemoryReservation) -> &mut usize {
        if reservation.consumer().can_spill() {
            &mut self.spillable_bytes
        } else {
            &mut self.unspillable_bytes
        }
    }
}

impl StatementPool {
    pub(super) fn new(limit_bytes: usize, shared: Reservation) -> StatementPool {
        StatementPool {
            limit_bytes,
            shared: Mutex::new(shared),
            usage: Mutex::default(),
        }
    }
}

impl fmt::Display for StatementPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({} bytes)", self.name(), self.limit_bytes)
    }
}

impl MemoryPool for StatementPool {
    fn name(&self) -> &str {
        "statement"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.usage.lock().spilling_operators += usize::from(consumer.can_spill());
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.usage.lock().spilling_operators -= usize::from(consumer.can_spill());
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        let mut usage = self.usage.lock();
        *usage.bytes_of(reservation) += additional;
        self.shared.lock().force_resize(usage.total_bytes());
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        let mut usage = self.usage.lock();
        *usage.bytes_of(reservation) -= shrink;
        self.shared.lock().force_resize(usage.total_bytes());
    }

    /// Reserves `additional` bytes. Fails if they exceed the operator's share, the statement's limit or the shared
    /// budget.
    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        let consumer = reservation.consumer();
        let mut usage = self.usage.lock();

        // A quarter of the limit stays free for memory that cannot be spilled, such as the buffers that
        // the spilling itself needs.
        let spillable_limit = self
            .limit_bytes
            .saturating_sub(usage.unspillable_bytes.max(self.limit_bytes / 4));
        let share = spillable_limit / usage.spilling_operators.max(1);
        let exceeds_share =
            consumer.can_spill() && reservation.size().saturating_add(additional) > share;
        let exceeds_limit = usage.total_bytes().saturating_add(additional) > self.limit_bytes;
        if exceeds_share || exceeds_limit {
            return Err(DataFusionError::ResourcesExhausted(format!(
                "the statement exceeded its memory limit of {} bytes in {}; select less data, or raise the limit",
                self.limit_bytes,
                consumer.name()
            )));
        }

        self.shared
            .lock()
            .try_grow(additional)
            .map_err(|exhausted| {
                DataFusionError::ResourcesExhausted(shared_memory_message(exhausted))
            })?;
        *usage.bytes_of(reservation) += additional;
        Ok(())
    }

    fn reserved(&self) -> usize {
        self.usage.lock().total_bytes()
    }

    fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::Finite(self.limit_bytes)
    }
}

/// Returns the error message for a statement that the memory budget of all statements has refused.
#[must_use]
pub fn shared_memory_message(exhausted: Exhausted) -> String {
    match exhausted {
        Exhausted::User(bytes) => format!(
            "your running statements together exceeded the memory limit of {bytes} bytes for one user; \
             try again when some have ended"
        ),
        Exhausted::Total(bytes) => {
            format!(
                "all running statements together exceeded the memory limit of {bytes} bytes; try again later"
            )
        }
    }
}
