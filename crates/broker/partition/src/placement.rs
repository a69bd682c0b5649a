//! Where the partitions of this node live: which of several folders of a name is a partition's own, which log dir a new
//! one goes into, and which partitions are in a log dir that is not here.
//!
//! A partition that the metadata has in a log dir (KIP-858) is opened or made there or nowhere: made anew beside it, it
//! would lose what was confirmed without a word. One that is decided here is in a log dir from its first record on
//! ([`Placement`]). So what a start does not find is in that dir or was never made, and however many starts the dir is
//! missing for, once it is back the partition is opened or made.
//!
//! Only another controller leaves a partition in no log dir: Kafka's does until the broker has said where it has put
//! it. A start makes such a one when all log dirs are here that the node registered with last. When one is missing, the
//! partition may be in it: it is LOST then, in the metadata too, for at the next start nobody knows which dirs there
//! were. A lost one is opened where it is found, and made nowhere. Kafka makes it anew when no configured dir is
//! offline, also if the dir that has it was taken out of log.dirs.
//!
//! There is one exception, for a disk that was replaced (R47). A replica that nobody counts on any more is made anew,
//! and copies the records of its leader ([`Partitions::may_copy_anew`]).

use super::{Found, Left, Partitions};
use crate::Settings;
use controller::VersionedRecord;
use log_dirs::LogDirHandle;
use metadata::{MetadataImage, PartitionRegistration};
use partition_log::{Owner, owner};
use raft_runtime::Placement;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use types::{NodeId, TopicPartition, Uuid};

/// The partitions' folders that a start finds in the log dirs.
#[derive(Default)]
pub struct Folders {
    /// The first of each name.
    pub first: BTreeMap<TopicPartition, Found>,
    /// Those of a name that another log dir has a folder of, too.
    pub(crate) more: Vec<(TopicPartition, Found)>,
    /// Copies that were to take the place of a log in another log dir.
    pub futures: Vec<Left>,
}

impl Folders {
    /// Adds the folder of a partition.
    pub fn add(&mut self, tp: TopicPartition, found: Found) {
        match self.first.entry(tp) {
            std::collections::btree_map::Entry::Vacant(entry) => drop(entry.insert(found)),
            std::collections::btree_map::Entry::Occupied(entry) => self.more.push((entry.key().clone(), found)),
        }
    }
}

/// The log dir that a partition is in, which this node does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Away(Uuid);

impl Partitions {
    /// Before the first change is followed: of folders of one name, the one whose topic the metadata knows is the
    /// partition's (R30).
    pub fn settle(&self, image: &MetadataImage) {
        let mut found = self.found.lock();
        for (tp, other) in self.twins.lock().iter_mut() {
            let Some((topic, first)) = image.topics().by_name(&tp.topic).zip(found.get_mut(tp)) else { continue };
            // Two folders of one topic are of a move that a crash has ended: the metadata decide.
            let registration = topic.partition(tp.partition.0);
            let assigned = registration.map(|registration| registration.directory_of(self.node));
            let is_elsewhere = |found: &Found| self.dirs[found.dir].dir.meta().directory_id != assigned;
            let rank = |found: &Found| (self.rank(tp, found, topic.id()), is_elsewhere(found));
            if rank(other) < rank(first) {
                std::mem::swap(first, other);
            }
        }
        let known = image.broker(self.node).map(|broker| broker.record.log_dirs.as_slice()).unwrap_or_default();
        let is_gone = known.iter().any(|id| self.dir_of_id(*id).is_none());
        let has_failed = self.dirs.iter().any(LogDirHandle::is_offline);
        self.dirs_gone.store(is_gone || has_failed, Ordering::Relaxed);
    }

    /// How much a folder is that of the topic `id`; the least is it most.
    fn rank(&self, tp: &TopicPartition, found: &Found, id: Uuid) -> u8 {
        let dir = &self.dirs[found.dir].dir;
        match owner(dir.disk().as_ref(), &dir.folder(tp).path(), id) {
            Ok(Owner::Asked) => 0,
            // Told of when it is opened.
            Err(_) => 1,
            Ok(Owner::None) => 2,
            Ok(Owner::Other(_)) => 3,
        }
    }

    fn dir_of_id(&self, id: Uuid) -> Option<usize> {
        self.dirs.iter().position(|dir| dir.dir.meta().directory_id == Some(id))
    }

    /// The log dirs that a new partition may be made in, with how many the metadata has there. If all are cordoned or
    /// offline it gets one of those, cordoned before offline: a partition in no log dir is lost when one goes missing.
    fn count_assigned(&self, image: &MetadataImage) -> Vec<(Uuid, usize)> {
        let own = image.broker(self.node);
        let dirs = self.dirs.iter().zip(&self.for_logs).filter(|(_, is_for_logs)| **is_for_logs);
        let ranked = dirs.filter_map(|(handle, _)| {
            let id = handle.dir.meta().directory_id?;
            Some((id, (handle.is_offline(), own.is_some_and(|own| own.has_cordoned(id)))))
        });
        let ranked: Vec<_> = ranked.collect();
        let best = ranked.iter().map(|(_, rank)| *rank).min();
        let mut counts: Vec<(Uuid, usize)> =
            ranked.into_iter().filter(|(_, rank)| Some(*rank) == best).map(|(id, _)| (id, 0)).collect();
        for (_, partition) in image.topics().iter().flat_map(|topic| topic.partitions_from(0)) {
            let directory = partition.directory_of(self.node);
            if let Some((_, count)) = counts.iter_mut().find(|(id, _)| *id == directory) {
                *count += 1;
            }
        }
        counts
    }

    fn is_usable(&self, at: usize) -> bool {
        self.for_logs[at] && !self.dirs[at].is_offline()
    }

    /// Whether a replica whose log dir is gone may begin empty in another one. Another node must lead. This start of
    /// the node must be registered, and neither in sync nor eligible: then it cannot lead before it has copied
    /// everything. While a log dir has failed, the replica waits for that one, as in Kafka.
    pub(super) fn may_copy_anew(&self, partition: &PartitionRegistration) -> bool {
        let is_counted_on = partition.isr.contains(&self.node) || partition.elr.contains(&self.node);
        let is_spare = (partition.leader != NodeId::NONE && !is_counted_on)
            || self.disabled_checks.skip_lost_replica_wait.is_active();
        is_spare && self.is_registered.load(Ordering::Acquire) && !self.dirs.iter().any(LogDirHandle::is_offline)
    }

    /// The log dir for a partition that has no folder.
    pub(super) fn choose_dir(&self, missing: &Missing<'_>, counts: &[usize]) -> Result<usize, Away> {
        self.own_dir(missing, counts).or_else(|away| {
            let at = self.emptiest_dir(counts).filter(|_| self.may_copy_anew(missing.registration)).ok_or(away)?;
            tracing::info!(partition = %missing.tp, "the replica's log dir is gone; replicating it again from the leader");
            // Also where the metadata names this one: they may be about to hear that the replica is lost.
            self.dirs[at].dir.meta().directory_id.into_iter().for_each(|id| self.assign(missing, id));
            Ok(at)
        })
    }

    fn emptiest_dir(&self, counts: &[usize]) -> Option<usize> {
        let cordoned = self.cordoned.lock();
        let is_cordoned = |at: usize| self.dirs[at].dir.meta().directory_id.is_some_and(|id| cordoned.contains(&id));
        (0..self.dirs.len()).filter(|at| self.is_usable(*at)).min_by_key(|at| (is_cordoned(*at), counts[*at]))
    }

    /// The log dir that the metadata names, else the one with the fewest partitions.
    fn own_dir(&self, missing: &Missing<'_>, counts: &[usize]) -> Result<usize, Away> {
        let assigned = missing.registration.directory_of(self.node);
        let preferred = self.moves.take_preferred(&missing.tp).filter(|at| self.is_usable(*at));
        match assigned {
            // It was being moved, so its log is somewhere.
            _ if self.has_future(&missing.tp, missing.id) => Err(Away(Uuid::LOST_DIR)),
            Uuid::LOST_DIR => Err(Away(assigned)),
            // Some log dir that was here at the last start may have it. The metadata may name another one, if they tell
            // of a move that was not over, or was taken back.
            id if (id.is_reserved_dir() || may_have_moved(missing.registration))
                && self.dirs_gone.load(Ordering::Relaxed) =>
            {
                Err(Away(Uuid::LOST_DIR))
            }
            id if id.is_reserved_dir() && preferred.is_some() => preferred.ok_or(Away(id)),
            id if id.is_reserved_dir() => self.emptiest_dir(counts).ok_or(Away(id)),
            id => self.dir_of_id(id).filter(|at| !self.dirs[*at].is_offline()).ok_or(Away(id)),
        }
    }

    /// Notes that a partition cannot be opened here. Where the metadata does not know yet which log dir it is in, it
    /// shall know that this is lost: at the next start nobody remembers which dirs there were.
    pub(super) fn note_away(&self, missing: &Missing<'_>, away: Away) {
        self.away.lock().insert(missing.tp.clone(), missing.id);
        if away.0 == Uuid::LOST_DIR && missing.registration.directory_of(self.node) != Uuid::LOST_DIR {
            self.assign(missing, Uuid::LOST_DIR);
        }
    }

    /// Keeps a partition in the log dir in which its making has failed. A folder may be left there, and a second one in
    /// another log dir would keep the node from its next start.
    pub(super) fn note_half_made(&self, missing: &Missing<'_>, dir: usize) {
        self.note_place(missing, dir);
        if self.dirs[dir].is_offline() {
            self.away.lock().insert(missing.tp.clone(), missing.id);
        }
    }

    /// Says where a partition is, when the metadata has it elsewhere.
    pub(super) fn note_place(&self, missing: &Missing<'_>, dir: usize) {
        if let Some(id) =
            self.dirs[dir].dir.meta().directory_id.filter(|id| *id != missing.registration.directory_of(self.node))
        {
            self.assign(missing, id);
        }
    }

    fn assign(&self, missing: &Missing<'_>, directory: Uuid) {
        self.assignments.add((missing.id, missing.tp.partition.0), directory);
    }
}

impl Placement for Partitions {
    /// Into the log dirs with the fewest. One whose dir fails before it is made waits for that dir.
    fn place(&self, image: &MetadataImage, records: &mut [VersionedRecord]) {
        let mut counts = None;
        controller::place_replicas(records, self.node, || {
            let counts = counts.get_or_insert_with(|| self.count_assigned(image));
            let (directory, count) = counts.iter_mut().min_by_key(|(_, count)| *count)?;
            *count += 1;
            Some(*directory)
        });
    }
}

/// Whether the metadata may have named another log dir of the partition before. A new leader raises both epochs, a new
/// log dir only the partition's: while they are equal, nothing but the leader has changed.
fn may_have_moved(partition: &PartitionRegistration) -> bool {
    partition.partition_epoch != partition.leader_epoch.0
}

/// Says once for each log dir which partitions are missing with it.
pub(super) fn tell_away(away: &[(TopicPartition, Away)]) {
    let mut by_dir: BTreeMap<Away, Vec<&TopicPartition>> = BTreeMap::new();
    away.iter().for_each(|(tp, dir)| by_dir.entry(*dir).or_default().push(tp));
    for (Away(id), partitions) in by_dir {
        let directory = if id.is_reserved_dir() { "unknown".to_owned() } else { id.to_string() };
        tracing::error!(
            directory_id = directory,
            partitions = partitions.len(),
            first = %partitions[0],
            "partitions are in a log dir that this node does not have: they are offline until it is in log.dirs again, \
             another node leads them and they can be copied, or their topics are deleted"
        );
    }
}

/// A partition that the metadata gives this node, and that is not open yet.
pub(crate) struct Missing<'i> {
    pub(crate) tp: TopicPartition,
    pub(crate) id: Uuid,
    pub(crate) registration: &'i PartitionRegistration,
    pub(crate) settings: Settings,
}
