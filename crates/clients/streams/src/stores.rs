//! The state of a process: the stores of its tasks, on disk or in memory, which stay while tasks come and go.
//!
//! A store on disk has the offset of its changelog in the same atomic write as the rows. So after a kill it is as of
//! some commit, and reads the rest. The same holds after a power cut.
//!
//! [`StateStore`] has no errors, since no operator could do anything about them. A fault of the disk is kept here
//! instead, and [`Stores::check`] stands before every commit: nothing that was computed from a failed read gets out.

mod disk;
mod shared;

use crate::assignor::Stored;
use crate::error::Error;
use crate::memory::Memory;
use crate::task_id::TaskId;
pub(crate) use disk::Files;
use disk::{Disk, OpenStore};
use parking_lot::Mutex;
use shared::Shared;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use streams_dsl::{MemoryStore, StateStore};
use types::{Offset, Uuid};

/// The first fault of the disk.
type Fault = Arc<OnceLock<String>>;

/// A store of a task.
type Name = (TaskId, String);

pub(crate) struct Stores {
    on: On,
    fault: Fault,
}

enum On {
    Disk(Disk),
    Memory(Mutex<BTreeMap<Name, (Uuid, Shared<MemoryStore>)>>),
}

impl Stores {
    pub(crate) fn in_memory() -> Stores {
        Stores { on: On::Memory(Mutex::default()), fault: Fault::default() }
    }

    /// The stores in a folder, made if there are none.
    pub(crate) fn on_disk(folder: &Path, memory: Memory) -> Result<Stores, Error> {
        Ok(Stores::within(Files::open(folder, memory)?, String::new()))
    }

    /// The stores whose names begin so in a database that others use, too.
    pub(crate) fn within(files: Files, prefix: String) -> Stores {
        let fault = Fault::default();
        Stores { on: On::Disk(Disk::new(files, prefix, &fault)), fault }
    }

    /// Opens a store. It is empty unless it was filled from the changelog with this id, of which `end` is the end.
    pub(crate) fn open(
        &self,
        task: TaskId,
        store: &str,
        changelog: Uuid,
        end: Offset,
    ) -> Result<Box<dyn StateStore>, Error> {
        match &self.on {
            On::Disk(disk) => Ok(Box::new(disk.store(&format!("{task}/{store}"), changelog, &[end])?)),
            On::Memory(stores) => {
                let mut stores = stores.lock();
                let (id, kept) = stores.entry((task, store.to_owned())).or_default();
                if *id != changelog || kept.changelog() > end {
                    (*id, *kept) = (changelog, Shared::default());
                }
                Ok(Box::new(kept.clone()))
            }
        }
    }

    /// Opens the store of a global table. It is empty unless it was filled from the topic with this id, whose
    /// partitions end at `ends`.
    pub(crate) fn open_global(&self, store: &str, topic: Uuid, ends: &[Offset]) -> Result<GlobalStore, Error> {
        Ok(GlobalStore(match &self.on {
            On::Disk(disk) => Global::Disk(disk.store(&format!("global/{store}"), topic, ends)?),
            On::Memory(_) => Global::Memory(Shared::default()),
        }))
    }

    /// Writes out the changes that stores hold back from the disk.
    pub(crate) fn write_out(&self) {
        if let On::Disk(disk) = &self.on {
            disk.write_out();
        }
    }

    /// The tasks that it has state of, and how far that is.
    pub(crate) fn stored(&self) -> Result<Stored, Error> {
        match &self.on {
            On::Disk(disk) => disk.stored(),
            On::Memory(stores) => {
                let mut stored = Stored::new();
                for ((task, _), (_, store)) in stores.lock().iter() {
                    *stored.entry(*task).or_default() += store.changelog().0;
                }
                Ok(stored)
            }
        }
    }

    /// A committed row of a task that runs.
    pub(crate) fn read(&self, task: TaskId, store: &str, key: &[u8]) -> Option<Vec<u8>> {
        match &self.on {
            On::Disk(disk) => disk.read(&format!("{task}/{store}"), key),
            On::Memory(stores) => {
                let kept = stores.lock().get(&(task, store.to_owned())).map(|(_, store)| store.clone());
                kept.and_then(|store| store.get(key).map(Cow::into_owned))
            }
        }
    }

    /// The first fault of the disk, since which nothing that was read can be trusted.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.fault.get().map_or(Ok(()), |why| Err(Error::State(why.clone())))
    }
}

/// The rows of a global table, from all partitions of its topic.
pub(crate) struct GlobalStore(Global);

enum Global {
    Disk(OpenStore),
    Memory(Shared<MemoryStore>),
}

impl GlobalStore {
    /// The store for the reader of a partition: it has all rows, and keeps the offset of this partition.
    pub(crate) fn of_partition(&self, partition: usize) -> Box<dyn StateStore> {
        match &self.0 {
            Global::Disk(store) => Box::new(store.of_partition(partition)),
            Global::Memory(store) => Box::new(store.clone()),
        }
    }

    /// The offset from which on a partition has to be read when the store was just opened.
    pub(crate) fn offset(&self, partition: usize) -> Offset {
        match &self.0 {
            Global::Disk(store) => store.of_partition(partition).changelog(),
            Global::Memory(_) => Offset(0),
        }
    }

    pub(crate) fn read(&self, key: &[u8]) -> Option<Vec<u8>> {
        match &self.0 {
            Global::Disk(store) => store.get(key).map(Cow::into_owned),
            Global::Memory(store) => store.get(key).map(Cow::into_owned),
        }
    }
}

#[cfg(test)]
mod tests;
