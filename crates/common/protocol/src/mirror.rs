//! The enumerations that the mirroring requests carry as strings (`wire-protocol/thalweg.txt`), and the totals that
//! the command line, the console and the metrics derive from a response.

use crate::messages::describe_mirrors_response::{
    DescribedMirror, MirrorProgress, MirroredPartition, MirroredTopic, TopicLink,
};
use std::collections::BTreeSet;

/// The topic config under which DescribeConfigs names the mirror that keeps a topic read-only.
pub const MIRROR_NAME_CONFIG: &str = "thalweg.mirror.name";

/// The topic in which a schema registry stores its schemas.
pub const SCHEMAS_TOPIC: &str = "_schemas";

/// The atomicity caveat of a failover with [`CutoverKind::KeepAll`].
pub const KEEP_ALL_CAVEAT: &str = "keep-all does not return to a recovery point";

/// Returns whether a failover keeps all of a topic's records, whatever the recovery point.
///
/// The schema registry writes to `_schemas` in transactions, but none of them has another partition. Records that
/// survive a rollback may refer to any of its schemas.
#[must_use]
pub fn is_exempt_from_rollback(topic: &str) -> bool {
    topic == SCHEMAS_TOPIC
}

macro_rules! named_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)+
        }

        impl $name {
            /// Returns the name that is used on the wire and shown to users.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }

            /// Returns the value with this name.
            #[must_use]
            pub fn from_name(name: &str) -> Option<Self> {
                match name {
                    $($text => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

named_enum! {
    /// The lifecycle state of a mirror.
    ///
    /// Users switch freely between the first four states. The mirror coordinator moves a mirror from `Promoting` or
    /// `FailingOver` to `Stopping`, which cannot be canceled, and from there to `Promoted` or `FailedOver`.
    ///
    /// In a cutover of some topics, only those topics move to `Stopping`. The mirror returns to its earlier state.
    MirrorState {
        /// Records and metadata are being copied.
        Mirroring = "mirroring",
        /// Nothing is copied, but lag is still measured.
        Paused = "paused",
        /// Copying continues until the source is idle and nothing is missing.
        Promoting = "promoting",
        /// Copying has ended, and the coordinator is choosing the recovery point.
        FailingOver = "failing-over",
        /// The partitions are resolving their transactions. Each topic then becomes writable.
        Stopping = "stopping",
        /// All topics are writable, and nothing was missing.
        Promoted = "promoted",
        /// All topics are writable, and records may be missing.
        FailedOver = "failed-over",
    }
}

impl MirrorState {
    /// Returns whether partition leaders fetch from the source.
    #[must_use]
    pub fn is_fetching(self) -> bool {
        matches!(self, Self::Mirroring | Self::Promoting)
    }

    /// Returns whether the cutover is complete.
    #[must_use]
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Promoted | Self::FailedOver)
    }
}

named_enum! {
    /// The way in which a mirror ends.
    CutoverKind {
        /// A planned cutover.
        Promotion = "promotion",
        /// The default failover. It rolls transactions back to the recovery point, but does not start unless that is
        /// recent and proves that they are atomic.
        RecentRecoveryPoint = "recent-recovery-point",
        /// A failover that rolls transactions back to the recovery point, however old it is.
        RecoveryPoint = "recovery-point",
        /// A failover that removes no record, so a transaction may be visible in only some of its partitions.
        KeepAll = "keep-all",
        /// A failover that truncates each partition at its first committed transaction.
        DiscardAll = "discard-all",
    }
}

impl CutoverKind {
    /// Returns whether the cutover ends the partitions at the recovery point.
    #[must_use]
    pub fn uses_recovery_point(self) -> bool {
        match self {
            Self::Promotion | Self::RecentRecoveryPoint | Self::RecoveryPoint => true,
            Self::KeepAll | Self::DiscardAll => false,
        }
    }
}

named_enum! {
    /// The operation of an AlterMirror request.
    MirrorOperation {
        /// Creates a mirror.
        Create = "create",
        /// Describes what `Create` would do, and changes nothing. The broker that receives the request responds.
        PreviewCreate = "preview-create",
        /// Changes settings.
        Alter = "alter",
        /// Stops copying.
        Pause = "pause",
        /// Continues copying, and cancels a cutover that is still waiting.
        Resume = "resume",
        /// Starts a planned cutover.
        Promote = "promote",
        /// Starts an immediate cutover.
        Failover = "failover",
        /// Starts a planned cutover of some topics. It is not a variant of `Promote`, because a controller that does
        /// not know the list of topics must reject it.
        PromoteTopics = "promote-topics",
        /// Starts an immediate cutover of some topics.
        FailoverTopics = "failover-topics",
        /// Deletes a mirror.
        Delete = "delete",
    }
}

named_enum! {
    /// The change to one topic in an AlterMirrorTopics request.
    MirrorTopicAction {
        /// Creates a read-only topic.
        Create = "create",
        /// Makes an existing topic read-only, without fetching into it.
        Reserve = "reserve",
        /// Makes an existing topic read-only, and starts fetching into it.
        Attach = "attach",
        /// Adds partitions and replaces the copied configs.
        Update = "update",
        /// Raises the leader epochs of the listed partitions.
        RaiseEpochs = "raise-epochs",
        /// Keeps consumers out of the topic on the brokers that have no authorizer.
        Close = "close",
        /// Undoes `Close`.
        Open = "open",
        /// Makes the topic writable.
        Release = "release",
    }
}

named_enum! {
    /// The state of a mirrored partition.
    MirrorPartitionState {
        /// The partition is connecting to the source, comparing logs, or waiting for a temporary problem to end.
        Waiting = "waiting",
        /// The partition is fetching from the source.
        Mirroring = "mirroring",
        /// The mirror is paused, or a failover has started.
        Paused = "paused",
        /// The partition cannot continue without an operator.
        Failed = "failed",
        /// The cutover of this partition is complete.
        Stopped = "stopped",
    }
}

named_enum! {
    /// How a group coordinator treats an offset that a mirror commits.
    OffsetCommitMode {
        /// The offset is a copy. It is skipped if the group has itself committed one on this cluster.
        Follow = "follow",
        /// The offset is a copy that replaces any other, as in a failback.
        Replace = "replace",
        /// The offset remains the group's own, as when it is lowered to the end of a truncated log.
        Own = "own",
    }
}

named_enum! {
    /// One of the comparisons of a VerifyMirror request.
    MirrorCheck {
        /// This cluster has a copy of each topic, with all its partitions.
        Topics = "topics",
        /// Each partition has the oldest record of the source.
        LogStarts = "log-starts",
        /// Each partition has the newest record of the source.
        LogEnds = "log-ends",
        /// Each topic has the configs that the mirror copies.
        Configs = "configs",
        /// Each group has the source's offsets.
        Groups = "groups",
        /// The topics and groups have the source's ACLs.
        Acls = "acls",
        /// Each schema ID of the source has the same meaning here.
        Schemas = "schemas",
        /// The batches are identical and intact.
        Checksums = "checksums",
    }
}

impl MirrorCheck {
    /// The checks whose time does not grow with the logs.
    pub const QUICK: &[MirrorCheck] = &[
        Self::Topics,
        Self::LogStarts,
        Self::LogEnds,
        Self::Configs,
        Self::Groups,
        Self::Acls,
        Self::Schemas,
    ];
}

/// The combined lag of mirrored partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MirrorLag {
    /// The number of offsets that the source is known to have and this cluster lacks.
    pub records: u64,
    /// The longest time since a partition had all of the source's records, in milliseconds.
    pub time_ms: i64,
    /// The number of partitions in state [`MirrorPartitionState::Failed`].
    pub failed_partitions: usize,
}

impl MirrorLag {
    /// Combines the lag of `partitions`.
    pub fn of<'a>(partitions: impl IntoIterator<Item = &'a MirroredPartition<'a>>) -> MirrorLag {
        let mut total = MirrorLag::default();
        for partition in partitions {
            let missing = partition
                .source_end_offset
                .saturating_sub(partition.mirrored_end_offset)
                .max(0);
            total.records = total.records.saturating_add(missing.unsigned_abs());
            total.time_ms = total.time_ms.max(partition.time_lag_ms);

            if partition.state == MirrorPartitionState::Failed.name() {
                total.failed_partitions += 1;
            }
        }

        total
    }
}

impl MirrorProgress<'_> {
    /// Returns the topics, except those that an earlier cutover has taken out.
    pub fn current_topics(&self) -> impl Iterator<Item = &MirroredTopic<'_>> {
        self.topics
            .iter()
            .filter(|topic| topic.earlier_cutover.is_empty())
    }

    /// Returns the partitions of the current topics, each with its topic's name.
    pub fn partitions(&self) -> impl Iterator<Item = (&str, &MirroredPartition<'_>)> {
        self.current_topics()
            .flat_map(|topic| std::iter::repeat(&*topic.name).zip(&topic.partitions))
    }

    /// Returns the combined lag of all partitions.
    #[must_use]
    pub fn lag(&self) -> MirrorLag {
        MirrorLag::of(self.partitions().map(|(_, partition)| partition))
    }

    /// Returns the number of the source's oldest offsets that this cluster lacks. They are not part of the lag, because
    /// mirroring does not catch up with them.
    #[must_use]
    pub fn missing_oldest(&self) -> i64 {
        self.partitions()
            .map(|(_, partition)| partition.missing_oldest)
            .fold(0, i64::saturating_add)
    }

    /// Returns whether any partition has transactions, so that a failover depends on the recovery point.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.partitions()
            .any(|(_, partition)| partition.rollback_offset >= 0)
    }
}

impl TopicLink<'_> {
    /// Returns why a cutover of this `kind` must not take only the topics in `selection`, if it would split the link.
    #[must_use]
    pub fn refusal(&self, selection: &BTreeSet<String>, kind: CutoverKind) -> Option<String> {
        if self.binds_only_failover && kind == CutoverKind::Promotion {
            return None;
        }

        // A promotion may take some topics of a link ahead of the others.
        let is_promotion = kind == CutoverKind::Promotion;
        let selected = self.topics.iter().find(|topic| {
            let may_go_first = is_promotion && self.may_go_first.contains(*topic);
            selection.contains(topic.as_ref()) && !may_go_first
        })?;
        let left_out = self
            .topics
            .iter()
            .find(|topic| !selection.contains(topic.as_ref()))?;

        Some(format!(
            "{} both {selected} and {left_out}, so they must move together. Add {left_out} to --topics",
            self.reason
        ))
    }
}

impl DescribedMirror<'_> {
    /// Returns the source's bootstrap addresses.
    #[must_use]
    pub fn source(&self) -> &str {
        let setting = self
            .settings
            .iter()
            .find(|setting| setting.name == "bootstrap.servers");
        setting
            .and_then(|setting| setting.value.as_deref())
            .unwrap_or_default()
    }
}
