//! The lifecycle of the replicas on this node, as a pure state machine. [`ReplicaLifecycle`] owns the state of every
//! replica, and [`transition`] is the only function that changes one. The rest of this crate does the I/O, and reports
//! what happened as a [`ReplicaEvent`].
//!
//! A replica is identified by the name of its directory, because that is all that startup knows before the metadata
//! has arrived. The transitions are:
//!
//! | from | event | to |
//! |---|---|---|
//! | `Found`, `DirectoryMissing` | `Retired` | `Settled` |
//! | `Found`, `Replacing` | `OpenFailed` | `Unopenable` |
//! | `Settled`, `CatchingUp` | `OpenFailed`, after the open log was closed because of damage | `Unopenable` |
//! | `Unopenable` | `SetAside` | `Replacing` |
//! | any without an open log or a damaged one | `LogDirLost` | `LogDirMissing` |
//! | `LogDirMissing` | `RecreationAllowed` | `Settled` |
//! | `Settled`, `Found` | `Opened` with all records | `Settled` |
//! | `Settled`, `Found`, `DirectoryMissing` | `Opened` after a loss of records | `CatchingUp` |
//! | `Replacing` | `Opened` | `CatchingUp` |
//! | `CatchingUp` | `LeftIsr` | `CatchingUp` |
//! | `CatchingUp` | `InSync` | `Settled` |
//! | any that belongs to a topic | `Removed` | `Settled` |
//! | `Settled` | `RenameDeferred` | `Deleted` |
//! | `Deleted` | `Renamed` | `Settled` |
//!
//! Invariants:
//!
//! - Every state with a log on disk that is not open carries that log's checkpointed offsets, so that no checkpoint
//!   file forgets them.
//! - A quarantined directory is never forgotten: a transition that ends a rebuild returns it to the caller.

use crate::found_dir::FoundPartitionDir;
use partition_log::{LogError, ReleasedFiles};
use std::collections::BTreeMap;
use std::path::PathBuf;
use types::{LeaderEpoch, Offset, TopicPartition, Uuid};

/// The directory of a partition that has been closed for deletion.
#[derive(Debug)]
pub(super) struct DeletedDir {
    /// The index of the log directory.
    pub(super) dir: usize,
    /// The log's open files.
    pub(super) files: ReleasedFiles,
    /// `file.delete.delay.ms`.
    pub(super) delay_ms: i64,
    pub(super) disposal: Disposal,
}

/// What happens to the directory of a deleted partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disposal {
    /// It is removed after the delay.
    Delete,
    /// It becomes a stray directory that expires.
    SetAside,
}

/// The state of one replica.
#[derive(Debug, Default)]
pub(crate) enum ReplicaState {
    /// Nothing is pending: the replica is open and complete, or this node has no log for it. Nearly all replicas are in
    /// this state, so it is not stored.
    #[default]
    Settled,
    /// Startup found the directory, and its log is not open yet.
    Found(FoundPartitionDir),
    /// The checkpoint files say that the replica had records up to `end`, but startup found no directory.
    DirectoryMissing { end: Offset },
    /// The log may be in a log directory that is missing or offline, so creating it again could lose records.
    /// `assigned` is the log directory that the metadata named most recently.
    LogDirMissing { topic_id: Uuid, assigned: Uuid },
    /// The log is too damaged to serve. It stays untouched until another replica can provide its records.
    Unopenable(Box<UnopenableLog>),
    /// The damaged files are quarantined, and the log is about to be opened or created. `kept` is what remains of it.
    Replacing {
        rebuild: Box<Rebuild>,
        kept: Option<FoundPartitionDir>,
    },
    /// The log is open, and is fetching the records that it lost.
    CatchingUp(Box<Rebuild>),
    /// The topic was deleted, and the directory waits to be renamed.
    Deleted(DeletedDir),
}

/// A log that failed to open, or that was closed because of damage.
#[derive(Clone, Debug)]
pub(crate) struct UnopenableLog {
    pub(crate) topic_id: Uuid,
    pub(crate) found: FoundPartitionDir,
    pub(crate) error: LogError,
    pub(crate) known_end: KnownEnd,
    /// The rebuild that this failure has interrupted.
    pub(crate) rebuild: Option<Rebuild>,
}

impl UnopenableLog {
    /// Returns whether the log may have acknowledged records that the leader of `leader_epoch` lacks, although no
    /// operator has accepted their loss. That needs a crash, and an election since the log's last known record, whose
    /// epoch is in `known_end`.
    pub(crate) fn may_have_unique_records(
        &self,
        known_end: Option<(LeaderEpoch, Offset)>,
        leader_epoch: LeaderEpoch,
    ) -> bool {
        match self.known_end {
            KnownEnd::SoleCopy => true,
            KnownEnd::Committed { .. } => false,
            // A restart forgets that the log was the sole copy.
            KnownEnd::Checkpointed => {
                let is_of_current_epoch = known_end.is_some_and(|(epoch, _)| epoch == leader_epoch);
                !self.found.is_clean_shutdown && !is_of_current_epoch
            }
        }
    }
}

/// What is known about the last committed record of a damaged log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KnownEnd {
    /// The log was open. Its committed records end at `offset`, and the last of them has leader epoch `epoch`.
    Committed { epoch: LeaderEpoch, offset: Offset },
    /// The checkpoint files give the offset.
    Checkpointed,
    /// The replica was the only eligible leader when its node crashed. Its last records may be newer than the
    /// checkpoints, and may exist nowhere else.
    SoleCopy,
}

/// The repair of a replica that has lost records.
#[derive(Clone, Debug)]
pub(crate) struct Rebuild {
    pub(crate) topic_id: Uuid,
    pub(crate) reason: String,
    /// The directories with the damaged files. Each starts at a lower offset than the one before it.
    pub(crate) quarantines: Vec<Quarantine>,
    /// Whether the metadata has shown the replica outside the ISR since the loss.
    pub(crate) has_left_isr: bool,
    /// The checkpointed offset that the log failed to reach when it was opened, if that is how the loss was found.
    pub(crate) checkpointed_end: Option<Offset>,
    /// The disk space that the records to be fetched will take.
    pub(crate) space: PromisedSpace,
}

/// Disk space that a rebuild relies on, and that other rebuilds must leave to it until it ends. The promise does not
/// shrink as records arrive, which errs on the side of waiting.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PromisedSpace {
    /// The index of the log directory.
    pub(crate) dir: usize,
    pub(crate) bytes: u64,
}

impl Rebuild {
    pub(crate) fn new(topic_id: Uuid, reason: String) -> Rebuild {
        Rebuild {
            topic_id,
            reason,
            quarantines: Vec::new(),
            has_left_isr: false,
            checkpointed_end: None,
            space: PromisedSpace::default(),
        }
    }
}

/// A directory with the damaged files of a log.
#[derive(Clone, Debug)]
pub(crate) struct Quarantine {
    /// The index of the log directory.
    pub(crate) dir: usize,
    pub(crate) path: PathBuf,
    /// The base offset of the first segment in the directory.
    pub(crate) from: Offset,
    /// The leader epoch of the last record that the log is known to have had, and the offset after that record. `None`
    /// if the directory may hold records that the leader lacks.
    pub(crate) known_end: Option<(LeaderEpoch, Offset)>,
}

/// Something that has happened to a replica.
#[derive(Debug)]
pub(crate) enum ReplicaEvent {
    /// What startup found does not belong to a partition that the metadata assigns to this node.
    Retired,
    /// The log could not be opened, or was closed because of damage.
    OpenFailed(Box<UnopenableLog>),
    /// The damaged log has been dealt with. `quarantine` holds its damaged files, unless they were deleted.
    SetAside {
        quarantine: Option<Quarantine>,
        kept: Option<FoundPartitionDir>,
        space: PromisedSpace,
    },
    /// The log directory that the metadata names, `assigned`, is not available.
    LogDirLost { topic_id: Uuid, assigned: Uuid },
    /// The partition no longer depends on the log in the missing log directory.
    RecreationAllowed,
    /// The log is open. `loss` is set if it ends below its checkpoints and another replica can fill it.
    Opened { loss: Option<Rebuild> },
    /// The metadata shows the replica outside the ISR.
    LeftIsr,
    /// The replica has rejoined the ISR.
    InSync,
    /// The topic was deleted, or the replica was reassigned.
    Removed,
    /// The directory of the deleted replica is renamed in a later step.
    RenameDeferred(DeletedDir),
    /// The deferred rename is starting.
    Renamed,
}

/// What a transition hands over to the caller, who must dispose of it.
#[derive(Debug)]
#[must_use]
pub(crate) enum Released {
    Nothing,
    /// The directories of a rebuild that has ended.
    Quarantines(Vec<Quarantine>),
    /// The directory of a deleted replica.
    DeletedDir(DeletedDir),
}

impl ReplicaState {
    /// Returns the checkpointed offsets of a log that is on disk but not open.
    pub(crate) fn unopened_log(&self) -> Option<&FoundPartitionDir> {
        match self {
            Self::Unopenable(log) => Some(&log.found),
            _ => self.log_to_open(),
        }
    }

    /// Returns the checkpointed offsets of a log that is on disk and can be opened.
    pub(crate) fn log_to_open(&self) -> Option<&FoundPartitionDir> {
        match self {
            Self::Found(found) => Some(found),
            Self::Replacing { kept, .. } => kept.as_ref(),
            Self::Settled
            | Self::DirectoryMissing { .. }
            | Self::LogDirMissing { .. }
            | Self::Unopenable(_)
            | Self::CatchingUp(_)
            | Self::Deleted(_) => None,
        }
    }

    /// Returns the topic that the replica is known to belong to.
    pub(crate) fn topic_id(&self) -> Option<Uuid> {
        match self {
            Self::LogDirMissing { topic_id, .. } => Some(*topic_id),
            Self::Unopenable(log) => Some(log.topic_id),
            Self::Replacing { rebuild, .. } | Self::CatchingUp(rebuild) => Some(rebuild.topic_id),
            Self::Settled | Self::Found(_) | Self::DirectoryMissing { .. } | Self::Deleted(_) => {
                None
            }
        }
    }

    fn into_rebuild(self) -> Option<Rebuild> {
        match self {
            Self::Unopenable(log) => log.rebuild,
            Self::Replacing { rebuild, .. } | Self::CatchingUp(rebuild) => Some(*rebuild),
            Self::Settled
            | Self::Found(_)
            | Self::DirectoryMissing { .. }
            | Self::LogDirMissing { .. }
            | Self::Deleted(_) => None,
        }
    }

    /// Ends the state's rebuild, if it has one.
    fn release(self) -> Released {
        match self.into_rebuild() {
            Some(rebuild) => Released::Quarantines(rebuild.quarantines),
            None => Released::Nothing,
        }
    }
}

/// The states of this node's replicas.
#[derive(Default)]
pub(crate) struct ReplicaLifecycle(BTreeMap<TopicPartition, ReplicaState>);

static SETTLED: ReplicaState = ReplicaState::Settled;

impl ReplicaLifecycle {
    /// Creates the states at startup. `missing` holds the checkpointed offsets of the partitions that one log directory
    /// lacks. They may have been `found` in another.
    pub(crate) fn new(
        found: BTreeMap<TopicPartition, FoundPartitionDir>,
        missing: BTreeMap<TopicPartition, Offset>,
    ) -> Self {
        let mut states = BTreeMap::new();
        for (tp, end) in missing {
            states.insert(tp, ReplicaState::DirectoryMissing { end });
        }
        for (tp, found) in found {
            states.insert(tp, ReplicaState::Found(found));
        }
        Self(states)
    }

    /// Returns the state of a replica.
    pub(crate) fn state(&self, tp: &TopicPartition) -> &ReplicaState {
        self.0.get(tp).unwrap_or(&SETTLED)
    }

    /// Returns the replicas that are not `Settled`.
    pub(crate) fn unsettled(&self) -> impl Iterator<Item = (&TopicPartition, &ReplicaState)> {
        self.0.iter()
    }

    /// Returns the bytes of log directory `dir` that are promised to the running rebuilds, other than that of `except`.
    pub(crate) fn promised_bytes(&self, dir: usize, except: Option<&TopicPartition>) -> u64 {
        let mut bytes = 0;
        for (tp, state) in &self.0 {
            if let ReplicaState::Replacing { rebuild, .. } | ReplicaState::CatchingUp(rebuild) =
                state
                && rebuild.space.dir == dir
                && Some(tp) != except
            {
                bytes += rebuild.space.bytes;
            }
        }
        bytes
    }

    /// Returns the directories that startup found and that are neither open nor retired yet.
    pub(crate) fn found(&self) -> impl Iterator<Item = (&TopicPartition, &FoundPartitionDir)> {
        self.0.iter().filter_map(|(tp, state)| match state {
            ReplicaState::Found(found) => Some((tp, found)),
            _ => None,
        })
    }

    /// Returns the directory that startup found for `tp`, so that a duplicate can take its place.
    pub(crate) fn found_mut(&mut self, tp: &TopicPartition) -> Option<&mut FoundPartitionDir> {
        match self.0.get_mut(tp) {
            Some(ReplicaState::Found(found)) => Some(found),
            _ => None,
        }
    }

    /// Records what is known about the end of an unopenable log.
    pub(crate) fn set_known_end(&mut self, tp: &TopicPartition, known_end: KnownEnd) {
        if let Some(ReplicaState::Unopenable(log)) = self.0.get_mut(tp) {
            log.known_end = known_end;
        }
    }

    /// Applies an event to a replica.
    ///
    /// # Panics
    ///
    /// Panics if the event cannot happen in the replica's state.
    pub(crate) fn apply(&mut self, tp: &TopicPartition, event: ReplicaEvent) -> Released {
        let state = self.0.remove(tp).unwrap_or_default();
        let (next, released) = transition(tp, state, event);

        if !matches!(next, ReplicaState::Settled) {
            self.0.insert(tp.clone(), next);
        } else if self.0.is_empty() {
            // An emptied map would retain its last node.
            self.0 = BTreeMap::new();
        }
        released
    }
}

/// Returns the state that follows `event`. The module's documentation has the same table.
fn transition(
    tp: &TopicPartition,
    state: ReplicaState,
    event: ReplicaEvent,
) -> (ReplicaState, Released) {
    use ReplicaEvent as Event;
    use ReplicaState::{
        CatchingUp, Deleted, DirectoryMissing, Found, LogDirMissing, Replacing, Settled, Unopenable,
    };

    let next = match (state, event) {
        (Found(_) | DirectoryMissing { .. }, Event::Retired) => Settled,

        (
            state @ (Settled | Found(_) | Replacing { .. } | CatchingUp(_)),
            Event::OpenFailed(mut log),
        ) => {
            log.rebuild = state.into_rebuild();
            Unopenable(log)
        }

        (
            Unopenable(log),
            Event::SetAside {
                quarantine,
                kept,
                space,
            },
        ) => {
            let new_rebuild = || Rebuild::new(log.topic_id, log.error.to_string());
            let mut rebuild = log.rebuild.clone().unwrap_or_else(new_rebuild);
            rebuild.quarantines.extend(quarantine);
            rebuild.space = PromisedSpace {
                bytes: space.bytes.max(rebuild.space.bytes),
                ..space
            };

            Replacing {
                rebuild: Box::new(rebuild),
                kept,
            }
        }

        (
            state @ (Settled
            | Found(_)
            | DirectoryMissing { .. }
            | LogDirMissing { .. }
            | Replacing { .. }),
            Event::LogDirLost { topic_id, assigned },
        ) => return (LogDirMissing { topic_id, assigned }, state.release()),

        (LogDirMissing { .. }, Event::RecreationAllowed) => Settled,

        (Settled | Found(_) | DirectoryMissing { .. }, Event::Opened { loss }) => match loss {
            Some(rebuild) => CatchingUp(Box::new(rebuild)),
            None => Settled,
        },
        (Replacing { rebuild, .. }, Event::Opened { .. }) => CatchingUp(rebuild),

        (CatchingUp(mut rebuild), Event::LeftIsr) => {
            rebuild.has_left_isr = true;
            CatchingUp(rebuild)
        }
        (state @ CatchingUp(_), Event::InSync) => return (Settled, state.release()),

        (
            state @ (Settled
            | LogDirMissing { .. }
            | Unopenable(_)
            | Replacing { .. }
            | CatchingUp(_)),
            Event::Removed,
        ) => return (Settled, state.release()),

        (Settled, Event::RenameDeferred(dir)) => Deleted(dir),
        (Deleted(dir), Event::Renamed) => return (Settled, Released::DeletedDir(dir)),

        (state, event) => {
            panic!("replica {tp} cannot have the event {event:?} in the state {state:?}")
        }
    };
    (next, Released::Nothing)
}

#[cfg(test)]
mod tests;
