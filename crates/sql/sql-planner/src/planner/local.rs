//! Answers queries in the memory of this process, record by record. Nothing is written to topics.
//!
//! All partitions of a topic go to one task, so that equal keys meet however they are spread.

use crate::planner::query::{Answer, Found};
use std::collections::VecDeque;
use std::sync::Arc;
use streams_dsl::{Fault, GlobalStores, Headers, Incoming, Invalid, MemoryStore, StateStore, Task, Topology};
use types::{Offset, PartitionId, Timestamp};

/// A record of a topic.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
    /// Its time.
    pub timestamp: i64,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value.
    pub value: Option<&'a [u8]>,
    /// Its headers.
    pub headers: &'a Headers,
}

/// Offsets have this many bits here; the partition stands above them, since a task has only one partition of its own.
pub(crate) const OFFSET_BITS: u32 = 47;

/// A record between two parts of the topology.
struct Moved {
    topic: usize,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    timestamp: Timestamp,
    headers: Headers,
}

/// A query at work.
pub struct Local {
    answer: Arc<Answer>,
    topology: Arc<Topology>,
    tasks: Vec<Task>,
    /// For each topic the task that reads it.
    readers: Vec<Option<usize>>,
    globals: GlobalStores,
    moved: VecDeque<Moved>,
    uncommitted: u32,
}

/// After so many records stores take over what has changed.
const COMMIT_EVERY: u32 = 1000;

impl Local {
    /// Makes a query ready for its records.
    ///
    /// # Errors
    /// When the streams library refuses the plan.
    pub fn new(answer: &Arc<Answer>) -> Result<Local, Invalid> {
        let topology = answer.topology()?;
        let open = |_: &str| Box::new(MemoryStore::default()) as Box<dyn StateStore>;
        let (mut tasks, mut readers) = (Vec::new(), vec![None; topology.topics().len()]);
        for (id, part) in topology.subtopologies().iter().enumerate() {
            part.sources.iter().for_each(|topic| readers[*topic] = Some(id));
            let mut task = Task::new(&topology, id, PartitionId(0), &[], open);
            // Those who wait for the end need not hear of each change.
            if !answer.follows {
                task.cache_changes();
            }
            tasks.push(task);
        }
        let globals = GlobalStores::new(&topology, open);
        let (answer, moved) = (answer.clone(), VecDeque::new());
        Ok(Local { answer, topology, tasks, readers, globals, moved, uncommitted: 0 })
    }

    /// The number of a topic, for [`Local::take`].
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<usize> {
        self.topology.topics().iter().position(|topic| **topic == *name)
    }

    /// Takes a record, and hands each change of the answer to `found`.
    ///
    /// # Errors
    /// When the query cannot go on. A record that is not in the topic's format is left out.
    pub fn take(&mut self, topic: usize, event: &Event<'_>, found: &mut impl FnMut(Found)) -> Result<(), Fault> {
        let offset = Offset(event.offset | i64::from(event.partition) << OFFSET_BITS);
        let Event { key, value, headers, .. } = *event;
        // Records of Kafka's first formats have no time.
        let timestamp = Timestamp(event.timestamp.max(0));
        self.process(topic, Incoming { offset, timestamp, key, value, headers }, found)?;
        self.uncommitted += 1;
        if self.uncommitted == COMMIT_EVERY {
            self.commit();
        }
        self.move_on(found)
    }

    fn process(&mut self, topic: usize, incoming: Incoming<'_>, found: &mut impl FnMut(Found)) -> Result<(), Fault> {
        let Some(id) = self.readers.get(topic).copied().flatten() else { return Ok(()) };
        match self.tasks[id].process(&self.globals, topic, incoming, Timestamp(0)) {
            Err(Fault::Record(_)) => {}
            outcome => outcome?,
        }
        self.drain(id, found);
        Ok(())
    }

    /// Takes over what a task has written: answers, and records for other tasks.
    fn drain(&mut self, id: usize, found: &mut impl FnMut(Found)) {
        let output = self.tasks[id].output();
        if output.records().len() == 0 {
            return;
        }
        for record in output.records() {
            let name = &self.topology.topics()[record.topic];
            match self.answer.read(name, record.key, record.value, record.timestamp) {
                Some(result) => found(result),
                None if self.readers[record.topic].is_some() => self.moved.push_back(Moved {
                    topic: record.topic,
                    key: record.key.map(<[u8]>::to_vec),
                    value: record.value.map(<[u8]>::to_vec),
                    timestamp: record.timestamp,
                    headers: record.headers.clone(),
                }),
                None => {}
            }
        }
        output.clear();
    }

    fn move_on(&mut self, found: &mut impl FnMut(Found)) -> Result<(), Fault> {
        while let Some(Moved { topic, key, value, timestamp, headers }) = self.moved.pop_front() {
            let (key, value) = (key.as_deref(), value.as_deref());
            let incoming = Incoming { offset: Offset(0), timestamp, key, value, headers: &headers };
            self.process(topic, incoming, found)?;
        }
        Ok(())
    }

    fn commit(&mut self) {
        self.uncommitted = 0;
        self.tasks.iter_mut().for_each(|task| task.commit(|_| Offset(0)));
    }

    /// Hands out what is still kept back, when no more records come for now.
    ///
    /// # Errors
    /// When the query cannot go on.
    pub fn finish(&mut self, found: &mut impl FnMut(Found)) -> Result<(), Fault> {
        // A task may tell another, which tells the next one in turn.
        for id in 0..self.tasks.len() {
            self.tasks[id].flush(&self.globals, Timestamp(0))?;
            self.drain(id, found);
            self.move_on(found)?;
        }
        for id in 0..self.tasks.len() {
            self.tasks[id].flush(&self.globals, Timestamp(0))?;
            self.drain(id, found);
        }
        self.commit();
        Ok(())
    }
}
