//! The memory pool of one statement, inside a total that all statements share.
//!
//! An operator that can spill does so when it is denied memory. Such operators divide three quarters of the statement's
//! limit equally. The last quarter stays free for memory that cannot be spilled, such as the buffers that the spilling
//! itself needs.

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{
    MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation,
};
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct SharedMemory {
    pub(super) limit_bytes: usize,
    /// Locked after the `usage` of a statement.
    used_bytes: Mutex<usize>,
}

impl SharedMemory {
    pub(super) fn new(limit_bytes: usize) -> SharedMemory {
        SharedMemory {
            limit_bytes,
            used_bytes: Mutex::new(0),
        }
    }
}

#[derive(Debug)]
pub(super) struct StatementPool {
    limit_bytes: usize,
    shared: Arc<SharedMemory>,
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
    pub(super) fn new(limit_bytes: usize, shared: Arc<SharedMemory>) -> StatementPool {
        StatementPool {
            limit_bytes,
            shared,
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
        *self.usage.lock().bytes_of(reservation) += additional;
        *self.shared.used_bytes.lock() += additional;
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        *self.usage.lock().bytes_of(reservation) -= shrink;
        *self.shared.used_bytes.lock() -= shrink;
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        let (consumer, mut usage) = (reservation.consumer(), self.usage.lock());
        let spillable_limit = self
            .limit_bytes
            .saturating_sub(usage.unspillable_bytes.max(self.limit_bytes / 4));
        let share = spillable_limit / usage.spilling_operators.max(1);
        let exceeds_share =
            consumer.can_spill() && reservation.size().saturating_add(additional) > share;
        if exceeds_share || usage.total_bytes().saturating_add(additional) > self.limit_bytes {
            return Err(DataFusionError::ResourcesExhausted(format!(
                "the statement exceeded its memory limit of {} bytes in {}; select less data, or raise the limit",
                self.limit_bytes,
                consumer.name()
            )));
        }
        let mut shared_bytes = self.shared.used_bytes.lock();
        if shared_bytes.saturating_add(additional) > self.shared.limit_bytes {
            return Err(DataFusionError::ResourcesExhausted(format!(
                "all running statements together exceeded the memory limit of {} bytes; try again later",
                self.shared.limit_bytes
            )));
        }
        *shared_bytes += additional;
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
