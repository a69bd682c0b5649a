//! The topics to which `thalweg mirror promote` or `failover` applies.

use cli_common::output::Failure;
use client::MirrorChange;
use protocol::messages::describe_mirrors_response::{
    DescribedMirror, MirrorProgress, MirroredTopic,
};
use protocol::mirror::{
    CutoverKind, KEEP_ALL_CAVEAT, MirrorPartitionState, MirrorState, SCHEMAS_TOPIC,
};
use std::collections::BTreeSet;

/// Some topics of a mirror, or all of them.
pub(super) enum Selection {
    All,
    Topics(BTreeSet<String>),
}

/// How far the cutover of a selection has come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    NotStarted,
    /// The cutover waits for its conditions, and can be canceled.
    Waiting,
    /// The cutover can no longer be canceled.
    Stopping,
    /// All topics are writable.
    Finished,
}

impl Selection {
    /// Returns the selection of `--topics`, which is all topics if the option is missing.
    pub(super) fn new(topics: Vec<String>) -> Selection {
        if topics.is_empty() {
            Selection::All
        } else {
            Selection::Topics(topics.into_iter().collect())
        }
    }

    /// Returns the selection as the object of a sentence.
    pub(super) fn describe(&self, mirror: &str) -> String {
        match self {
            Selection::All => format!("mirror {mirror}"),
            Selection::Topics(_) => format!("part of mirror {mirror}"),
        }
    }

    pub(super) fn change(&self, kind: CutoverKind) -> MirrorChange {
        match self {
            Selection::All => MirrorChange::Cutover(kind),
            Selection::Topics(names) => MirrorChange::CutoverTopics(kind, names.clone()),
        }
    }

    fn topics<'a>(
        &'a self,
        progress: &'a MirrorProgress<'a>,
    ) -> impl Iterator<Item = &'a MirroredTopic<'a>> {
        progress.topics.iter().filter(|topic| self.contains(topic))
    }

    fn contains(&self, topic: &MirroredTopic<'_>) -> bool {
        match self {
            Selection::All => topic.earlier_cutover.is_empty(),
            Selection::Topics(names) => names.contains(&*topic.name),
        }
    }

    /// Fails if the mirror does not have all the topics, or if a cutover of this `kind` must not separate them from
    /// the others.
    pub(super) fn check(
        &self,
        progress: &MirrorProgress<'_>,
        kind: CutoverKind,
    ) -> Result<(), Failure> {
        let Selection::Topics(names) = self else {
            return Ok(());
        };

        for name in names {
            if !progress.topics.iter().any(|topic| topic.name == *name) {
                return Err(Failure::msg(format!(
                    "the mirror does not copy a topic named {name}"
                )));
            }
        }

        match progress
            .topic_links
            .iter()
            .find_map(|link| link.refusal(names, kind))
        {
            Some(refusal) => Err(Failure::msg(refusal)),
            None => Ok(()),
        }
    }

    /// Returns whether the mirror is waiting to promote exactly this selection.
    pub(super) fn is_promoting(&self, mirror: &DescribedMirror<'_>) -> bool {
        let is_same = match self {
            Selection::All => mirror.selection.is_empty(),
            Selection::Topics(names) => names.iter().eq(&mirror.selection),
        };

        is_same && mirror.state == MirrorState::Promoting.name()
    }

    pub(super) fn stage(&self, progress: &MirrorProgress<'_>) -> Stage {
        if let Selection::Topics(_) = self
            && self.has_left_mirror(progress)
        {
            return if self.is_writable(progress) {
                Stage::Finished
            } else {
                Stage::Stopping
            };
        }

        match MirrorState::from_name(&progress.state) {
            Some(MirrorState::Promoting | MirrorState::FailingOver) => Stage::Waiting,
            Some(MirrorState::Stopping) => Stage::Stopping,
            Some(MirrorState::Promoted | MirrorState::FailedOver) => Stage::Finished,
            Some(MirrorState::Mirroring | MirrorState::Paused) | None => Stage::NotStarted,
        }
    }

    /// Returns whether every selected topic has had its cutover, and there is at least one such topic.
    fn has_left_mirror(&self, progress: &MirrorProgress<'_>) -> bool {
        // A topic that was deleted meanwhile is not in the progress.
        let mut topics = self.topics(progress).peekable();

        topics.peek().is_some() && topics.all(|topic| !topic.earlier_cutover.is_empty())
    }

    /// Returns whether all partitions have stopped in the selected topics, and in a registry that has been released.
    fn is_writable(&self, progress: &MirrorProgress<'_>) -> bool {
        // The first cutover also releases the registry, which the applications need as soon as they start.
        let registry = progress
            .topics
            .iter()
            .filter(|topic| topic.name == SCHEMAS_TOPIC && !topic.earlier_cutover.is_empty());

        self.topics(progress)
            .chain(registry)
            .flat_map(|topic| &topic.partitions)
            .all(|partition| partition.state == MirrorPartitionState::Stopped.name())
    }

    /// Returns whether the finished cutover of every selected topic was a promotion.
    pub(super) fn was_promoted(&self, progress: &MirrorProgress<'_>) -> bool {
        let is_mirror_promoted = progress.state == MirrorState::Promoted.name();
        if let Selection::All = self {
            return is_mirror_promoted;
        }

        self.topics(progress).all(
            |topic| match CutoverKind::from_name(&topic.earlier_cutover) {
                Some(kind) => kind == CutoverKind::Promotion,
                None => is_mirror_promoted,
            },
        )
    }

    /// Removes all other topics from `progress`, so that its totals are those of the selection.
    pub(super) fn narrow(&self, progress: &mut MirrorProgress<'_>) {
        progress.topics.retain(|topic| self.contains(topic));

        for topic in &mut progress.topics {
            if topic.earlier_cutover == CutoverKind::KeepAll.name() {
                progress.atomicity_caveat = KEEP_ALL_CAVEAT.into();
            }
            topic.earlier_cutover = "".into();
        }
    }
}
