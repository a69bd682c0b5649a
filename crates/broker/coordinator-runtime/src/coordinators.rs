//! The shell of the coordinators: hosts one [`Shard`](coordinator_core::Shard) for each partition of an internal topic
//! that this node leads.
//!
//! A request locks its shard, lets the machine decide, appends what is staged and goes; its reply comes through a
//! channel when the partition's high watermark has passed. Nothing here waits for a disk but the coordinator's own
//! thread, which loads shards and fires deadlines. Lock order: shard, then partition; a partition calls its observer
//! with no lock held.

mod driver;
mod groups;
mod host;
mod load;
pub mod markers;
mod outbox;
mod producer_ids;
mod pruning;
mod shares;
mod transactions;

use crate::error::InternalTopicError;
pub use driver::Driver;
pub use groups::{GroupCoordinator, group_settings};
pub use outbox::{Errand, Outbox};
pub use producer_ids::ProducerIds;
pub use pruning::StatePruning;
pub use shares::{ShareCoordinator, share_settings};
pub use transactions::{TransactionCoordinator, transaction_settings};

use partition::partition::Signal;

use coordinator_core::{Effects, Machine, Now, Ticket};
use host::Host;
use metadata::{Changes, MetadataImage};
use parking_lot::RwLock;
use partition::Partitions;
use partition::partition::Partition;
use std::collections::BTreeMap;
use std::sync::Arc;
use telemetry::{CoordinatorMetrics, Metrics};
use tokio::sync::oneshot;
use types::{Clock, ErrorCode, LeaderEpoch, Monotonic, Refusal, Uuid};

/// A machine that can live on an internal topic.
pub trait Hosted: Machine<Record: Send, Reply: Send, Timer: Send, Errand: Send> + Send + 'static {
    /// The topic that its records are in.
    const TOPIC: &'static str;

    /// Key and value of a record.
    fn encode(record: &Self::Record) -> (Vec<u8>, Option<Vec<u8>>);

    /// The record of a key and value; `None` for one of another machine of the same topic.
    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self::Record>, InternalTopicError>;

    /// Follows the metadata: `topics` were made, changed or removed.
    fn on_metadata(&mut self, now: Now, image: &MetadataImage, topics: &[Uuid], effects: &mut Effects<Self>);

    /// The metrics of the coordinator of such machines.
    fn coordinator_metrics(metrics: &Metrics) -> &CoordinatorMetrics;

    /// Adds what the machine has counted since it was asked last.
    fn tell(&mut self, metrics: &Metrics);
}

/// A reply that comes when what it rests on is committed.
pub type Answer<M> = oneshot::Receiver<Result<<M as Machine>::Reply, Refusal>>;

/// Makes a machine for a shard.
type MakeMachine<M> = Box<dyn Fn(&MetadataImage) -> M + Send + Sync>;

/// All shards of one kind of machine on this node.
pub struct Coordinator<M: Hosted> {
    clock: Arc<dyn Clock>,
    partitions: Arc<Partitions>,
    metrics: Arc<Metrics>,
    make: MakeMachine<M>,
    hosts: RwLock<BTreeMap<i32, Arc<Host<M>>>>,
    outbox: Arc<Outbox<M>>,
}

impl<M: Hosted> Coordinator<M> {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        partitions: Arc<Partitions>,
        metrics: Arc<Metrics>,
        make: MakeMachine<M>,
        driver: &Arc<Driver>,
    ) -> Arc<Self> {
        Arc::new(Self {
            clock,
            partitions,
            metrics,
            make,
            hosts: RwLock::new(BTreeMap::new()),
            outbox: Arc::new(Outbox::new(Arc::clone(driver))),
        })
    }

    /// The errands that its shards have left since the last call.
    pub(crate) fn take_errands(&self) -> Vec<Errand<M>> {
        self.outbox.take()
    }

    /// The shard that a key belongs to: Java's hash of it, as Kafka has it.
    ///
    /// # Errors
    /// NOT_COORDINATOR as long as there is no such topic.
    pub fn shard_of(image: &MetadataImage, key: &str) -> Result<i32, Refusal> {
        shard_of(image, M::TOPIC, key)
    }

    fn now(&self) -> Now {
        Now { mono: self.clock.monotonic(), wall: self.clock.wall() }
    }

    /// Asks the shard `index`.
    ///
    /// # Errors
    /// NOT_COORDINATOR when the shard is not here, COORDINATOR_LOAD_IN_PROGRESS while it loads.
    pub fn ask(
        &self,
        index: i32,
        decide: impl FnOnce(&mut M, Now, Ticket, &mut Effects<M>),
    ) -> Result<Answer<M>, Refusal> {
        self.ask_if(index, |_| Ok(()), |machine, now, ticket, effects, ()| decide(machine, now, ticket, effects), None)
    }

    /// As [`Coordinator::ask`], if `check` finds nothing against it in the shard's partition. By then the partition
    /// holds all that the shard has decided about transactions. `told` is told when the answer is there.
    ///
    /// # Errors
    /// As there, and those of `check`.
    pub fn ask_if<T>(
        &self,
        index: i32,
        check: impl FnOnce(&Partition) -> Result<T, Refusal>,
        decide: impl FnOnce(&mut M, Now, Ticket, &mut Effects<M>, T),
        told: Option<Arc<Signal>>,
    ) -> Result<Answer<M>, Refusal> {
        let host = self.hosts.read().get(&index).cloned();
        let host = host.ok_or_else(|| {
            Refusal::new(ErrorCode::NotCoordinator, format!("this node is not the leader of {}-{index}", M::TOPIC))
        })?;
        let answer = host.ask(self.now(), check, decide, told)?;
        self.outbox.driver().wake_by(host.next_deadline());
        Ok(answer)
    }

    /// Lets a shard decide on something that nobody waits for; one that is not here any more has nothing to decide.
    pub fn step(&self, index: i32, decide: impl FnOnce(&mut M, Now, &mut Effects<M>)) {
        let host = self.hosts.read().get(&index).cloned();
        if let Some(host) = host {
            host.step(self.now(), decide);
            self.outbox.driver().wake_by(host.next_deadline());
        }
    }

    /// The shards that are here.
    pub fn indexes(&self) -> Vec<i32> {
        self.hosts.read().keys().copied().collect()
    }

    /// Follows a change of the metadata, after the partitions have.
    pub fn publish(&self, image: &MetadataImage, changes: &Changes) {
        if is_of_interest(changes) {
            self.hosts.read().values().for_each(|host| host.note_metadata(image, changes.topics.iter().copied()));
        }
        match image.topics().by_name(M::TOPIC) {
            Some(topic) if changes.topics.contains(&topic.id()) => {
                for (index, registration) in topic.partitions_from(0) {
                    // The partition knows whether this start of the node leads it.
                    let partition = self.partitions.get(topic.id(), index).filter(|partition| partition.leads());
                    match partition {
                        Some(partition) => self.open(index, registration.leader_epoch, partition, image),
                        None => self.close(index),
                    }
                }
            }
            Some(_) => {}
            None => self.indexes().into_iter().for_each(|index| self.close(index)),
        }
        if is_of_interest(changes) {
            self.outbox.driver().wake_now();
        }
    }

    fn open(&self, index: i32, epoch: LeaderEpoch, partition: Arc<Partition>, image: &MetadataImage) {
        let known = self.hosts.read().get(&index).cloned();
        if known.is_some_and(|known| known.is_of(&partition, epoch)) {
            return;
        }
        self.close(index);
        let (clock, metrics) = (Arc::clone(&self.clock), Arc::clone(&self.metrics));
        let host = Host::new(Arc::clone(&partition), epoch, clock, metrics, Arc::clone(&self.outbox), image.clone());
        partition.observe(Arc::downgrade(&host) as std::sync::Weak<dyn partition::partition::Observer>);
        // A new partition has nothing to load: its groups are served at once.
        if partition.is_empty() {
            host.load(&self.make, self.now());
        }
        self.hosts.write().insert(index, host);
        self.outbox.driver().wake_now();
    }

    fn close(&self, index: i32) {
        if let Some(host) = self.hosts.write().remove(&index) {
            host.close(&Refusal::new(ErrorCode::NotCoordinator, "the coordinator has moved"));
        }
    }

    /// One round of the coordinator's thread: tells of metadata, loads what has to be loaded, fires what is due.
    /// Returns when the next round is due.
    pub fn drive(&self) -> Option<Monotonic> {
        let hosts: Vec<Arc<Host<M>>> = self.hosts.read().values().cloned().collect();
        let mut next: Option<Monotonic> = None;
        for host in hosts {
            if host.wants_loading() {
                host.load(&self.make, self.now());
            }
            host.follow_metadata(self.now());
            host.tick(self.now());
            next = next.into_iter().chain(host.next_deadline()).min();
        }
        next
    }

    /// Shows the machines that are loaded, each with its index.
    pub(crate) fn see(&self, mut see: impl FnMut(i32, &M)) {
        let hosts: Vec<(i32, Arc<Host<M>>)> =
            self.hosts.read().iter().map(|(index, host)| (*index, Arc::clone(host))).collect();
        hosts.into_iter().for_each(|(index, host)| host.see(|machine| see(index, machine)));
    }

    /// Shows one machine, if it is here and loaded.
    pub(crate) fn see_one(&self, index: i32, see: impl FnOnce(&M)) {
        let host = self.hosts.read().get(&index).cloned();
        if let Some(host) = host {
            host.see(see);
        }
    }

    /// Brings the metrics up to date, and shows every machine.
    fn look(&self, mut see: impl FnMut(&M)) {
        let hosts: Vec<Arc<Host<M>>> = self.hosts.read().values().cloned().collect();
        let mut states = host::STATES.map(|state| (state, 0));
        let mut waiting = 0;
        for host in hosts {
            let (state, requests) = host.look(&mut see);
            waiting += requests;
            states.iter_mut().filter(|(name, _)| *name == state).for_each(|(_, count)| *count += 1);
        }
        let metrics = M::coordinator_metrics(&self.metrics);
        states.into_iter().for_each(|(state, count)| metrics.partitions.set(state, count));
        metrics.waiting_requests.set(i64::try_from(waiting).unwrap_or(i64::MAX));
    }

    /// Refuses all waiting requests: the node stops.
    pub fn shut_down(&self) {
        self.indexes().into_iter().for_each(|index| self.close(index));
    }
}

/// Whether machines are told of these changes. Groups have configs of their own, which they read in the image.
fn is_of_interest(changes: &Changes) -> bool {
    !changes.topics.is_empty() || !changes.configs.is_empty() || changes.features
}

/// Whether another coordinator, or the same one a moment later, may say something else.
pub fn is_moving(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::NetworkException
    )
}

/// The partition of an internal topic that a key belongs to.
fn shard_of(image: &MetadataImage, topic: &str, key: &str) -> Result<i32, Refusal> {
    let found = image.topics().by_name(topic);
    let count = found.and_then(|topic| i32::try_from(topic.partition_count()).ok());
    let count = count.ok_or_else(|| Refusal::new(ErrorCode::NotCoordinator, format!("{topic} does not exist yet")))?;
    // Java's abs, but for the one number that has none.
    let hash = java_hash(key).checked_abs().unwrap_or(0);
    Ok(hash % count)
}

/// `String.hashCode`.
fn java_hash(text: &str) -> i32 {
    text.encode_utf16().fold(0, |hash: i32, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)))
}

#[cfg(test)]
mod tests {
    use super::java_hash;

    #[test]
    fn ids_hash_as_in_java() {
        // Values of java.lang.String.hashCode.
        assert_eq!(java_hash("group"), 98_629_247);
        assert_eq!(java_hash(""), 0);
        assert_eq!(java_hash("polygenelubricants"), i32::MIN);
    }
}
