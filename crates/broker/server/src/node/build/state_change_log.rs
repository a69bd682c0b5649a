//! Logs changes of brokers, partition leaders and ISRs, like Kafka's `state-change.log`.
//!
//! A broker logs the partitions that it has a replica of, and a controller logs all partitions. Partitions that change
//! in the same way in one metadata update share a line. Each individual change is also logged at the debug level.

use config::NodeConfig;
use metadata::{BrokerRegistration, MetadataChanges, MetadataImage, PartitionRegistration};
use std::collections::BTreeMap;
use std::fmt;
use types::NodeId;

/// The maximum number of different changes that are logged for one metadata update. The rest are counted.
const MAX_GROUPS_PER_UPDATE: usize = 20;
/// If more partitions than this change in the same way, they share a line.
const MAX_INDIVIDUAL_LINES: usize = 3;
/// The number of partitions that a shared line names.
const MAX_EXAMPLES: usize = 10;

/// A change of a partition. The variants are ordered by importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PartitionChange {
    Offline {
        from: NodeId,
    },
    UncleanElection {
        to: NodeId,
    },
    Leader {
        from: NodeId,
        to: NodeId,
    },
    IsrShrank {
        removed: NodeId,
        reason: &'static str,
    },
    IsrExpanded {
        added: NodeId,
    },
}

impl fmt::Display for PartitionChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Offline { from } => write!(
                f,
                "partition is offline: no replica can replace leader {from}"
            ),
            Self::UncleanElection { to } => {
                write!(f, "unclean leader election: broker {to} may lack records")
            }
            Self::Leader { from, to } if from == NodeId::NONE => {
                write!(f, "leader changed from none to {to}")
            }
            Self::Leader { from, to } => write!(f, "leader changed from {from} to {to}"),
            Self::IsrShrank { removed, reason } => {
                write!(f, "ISR shrank: removed broker {removed} ({reason})")
            }
            Self::IsrExpanded { added } => write!(f, "ISR expanded: added broker {added}"),
        }
    }
}

/// The partitions of one metadata update that changed in the same way.
#[derive(Default)]
struct ChangeGroup {
    count: usize,
    /// The names and new states of the first partitions, up to [`MAX_EXAMPLES`].
    first: Vec<(String, String)>,
}

#[derive(Debug, PartialEq, Eq)]
struct LogLine {
    is_warning: bool,
    text: String,
}

/// Compares each metadata image with the previous one.
pub(super) struct StateChangeLog {
    node: NodeId,
    is_controller: bool,
    previous: Option<MetadataImage>,
}

impl StateChangeLog {
    pub(super) fn new(config: &NodeConfig) -> Self {
        Self {
            node: NodeId(config.node_id),
            is_controller: config.roles.controller,
            previous: None,
        }
    }

    /// Logs how `image` differs from the previous image. The first image is only stored.
    pub(super) fn on_metadata_update(&mut self, image: &MetadataImage, changes: &MetadataChanges) {
        for LogLine { is_warning, text } in self.describe_update(image, changes) {
            if is_warning {
                tracing::warn!("{text}");
            } else {
                tracing::info!("{text}");
            }
        }
    }

    /// Returns the lines to log for one metadata update, and keeps `image` for the next comparison.
    fn describe_update(
        &mut self,
        image: &MetadataImage,
        changes: &MetadataChanges,
    ) -> Vec<LogLine> {
        let Some(before) = self.previous.replace(image.clone()) else {
            return Vec::new();
        };

        // On a single node, every restart fences the broker and takes all partitions offline.
        let is_only_broker = image.brokers().all(|broker| broker.node() == self.node);
        if is_only_broker && changes.brokers.iter().eq([&self.node]) {
            return Vec::new();
        }

        let mut lines = Vec::new();
        for &node in &changes.brokers {
            lines.extend(describe_broker(
                node,
                before.broker(node),
                image.broker(node),
            ));
        }

        let groups = self.group_changes(&before, image, changes);
        let is_cluster_stopping = image.brokers().all(BrokerRegistration::is_shutting_down);
        lines.extend(describe_groups(&groups, is_cluster_stopping));
        lines
    }

    /// Groups the changed partitions that this node logs by how they changed.
    fn group_changes(
        &self,
        before: &MetadataImage,
        image: &MetadataImage,
        changes: &MetadataChanges,
    ) -> BTreeMap<PartitionChange, ChangeGroup> {
        let mut groups: BTreeMap<PartitionChange, ChangeGroup> = BTreeMap::new();

        for &id in &changes.topics {
            let Some(old_topic) = before.topics().by_id(id) else {
                continue;
            };
            let Some(topic) = image.topics().by_id(id) else {
                continue;
            };

            self.add_topic_changes(&mut groups, image, changes, old_topic, topic);
        }

        groups
    }

    /// Adds the changes of the partitions of one topic to their groups, and logs each at the debug level.
    fn add_topic_changes(
        &self,
        groups: &mut BTreeMap<PartitionChange, ChangeGroup>,
        image: &MetadataImage,
        changes: &MetadataChanges,
        old_topic: &metadata::TopicImage,
        topic: &metadata::TopicImage,
    ) {
        for (index, new) in changes.partitions_of(topic) {
            let Some(old) = old_topic.partition(index) else {
                continue;
            };
            if old.partition_epoch == new.partition_epoch || !self.logs_partition(old, new) {
                continue;
            }

            let name = || format!("{}-{index}", topic.name());
            for change in partition_changes(image, old, new) {
                tracing::debug!("{change} partition={} {}", name(), describe_state(new));

                let group = groups.entry(change).or_default();
                group.count += 1;
                if group.first.len() < MAX_EXAMPLES {
                    group.first.push((name(), describe_state(new)));
                }
            }
        }
    }

    /// Returns whether this node is a controller, or has or had a replica of the partition.
    fn logs_partition(&self, old: &PartitionRegistration, new: &PartitionRegistration) -> bool {
        self.is_controller || old.replicas.contains(&self.node) || new.replicas.contains(&self.node)
    }
}

/// Returns how a partition's leader and ISR differ between `old` and `new`.
fn partition_changes(
    image: &MetadataImage,
    old: &PartitionRegistration,
    new: &PartitionRegistration,
) -> Vec<PartitionChange> {
    let mut changes = Vec::new();
    if new.leader != old.leader {
        changes.push(leader_change(old, new));
    }

    for &removed in old.isr.iter() {
        if !new.isr.contains(&removed) {
            let reason = isr_removal_reason(image, new, removed);
            changes.push(PartitionChange::IsrShrank { removed, reason });
        }
    }

    for &added in new.isr.iter() {
        if !old.isr.contains(&added) {
            changes.push(PartitionChange::IsrExpanded { added });
        }
    }

    changes
}

/// Classifies the change of a partition whose leader differs between `old` and `new`.
fn leader_change(old: &PartitionRegistration, new: &PartitionRegistration) -> PartitionChange {
    if new.leader == NodeId::NONE {
        PartitionChange::Offline { from: old.leader }
    } else if new.leader_recovery_state > old.leader_recovery_state && new.replicas.len() > 1 {
        PartitionChange::UncleanElection { to: new.leader }
    } else {
        PartitionChange::Leader {
            from: old.leader,
            to: new.leader,
        }
    }
}

/// Returns the likely reason why broker `removed` has left the ISR of `partition`.
fn isr_removal_reason(
    image: &MetadataImage,
    partition: &PartitionRegistration,
    removed: NodeId,
) -> &'static str {
    let broker = image.broker(removed);

    if !partition.replicas.contains(&removed) {
        "the replica was reassigned"
    } else if broker.is_some_and(BrokerRegistration::is_shutting_down) {
        "the broker is shutting down"
    } else if !image.is_alive(removed) {
        "the broker is fenced"
    } else if image.offline_replicas(partition).contains(&removed) {
        "the log dir is offline"
    } else if image.is_slow_replica(partition, removed) {
        "the disk is slow"
    } else {
        "the replica fell behind"
    }
}

fn describe_state(partition: &PartitionRegistration) -> String {
    let isr: Vec<String> = partition.isr.iter().map(ToString::to_string).collect();
    format!(
        "leader={} leader_epoch={} isr=[{}]",
        partition.leader,
        partition.leader_epoch,
        isr.join(",")
    )
}

/// Returns the lines for the most important groups, and one line that counts the changes of the others.
fn describe_groups(
    groups: &BTreeMap<PartitionChange, ChangeGroup>,
    is_cluster_stopping: bool,
) -> Vec<LogLine> {
    let mut lines = Vec::new();
    for (change, group) in groups.iter().take(MAX_GROUPS_PER_UPDATE) {
        lines.extend(describe_group(*change, group, is_cluster_stopping));
    }

    let omitted: usize = groups
        .values()
        .skip(MAX_GROUPS_PER_UPDATE)
        .map(|group| group.count)
        .sum();
    if omitted > 0 {
        lines.push(LogLine {
            is_warning: false,
            text: format!("and {omitted} more leader and ISR changes"),
        });
    }

    lines
}

/// Returns one line for each partition of a small group, or one shared line for a large group.
fn describe_group(
    change: PartitionChange,
    group: &ChangeGroup,
    is_cluster_stopping: bool,
) -> Vec<LogLine> {
    let is_warning = match change {
        PartitionChange::UncleanElection { .. } => true,
        PartitionChange::Offline { .. } => !is_cluster_stopping,
        PartitionChange::Leader { .. }
        | PartitionChange::IsrShrank { .. }
        | PartitionChange::IsrExpanded { .. } => false,
    };

    if group.count > MAX_INDIVIDUAL_LINES {
        let names: Vec<&str> = group.first.iter().map(|(name, _)| name.as_str()).collect();
        let text = format!(
            "{change} partitions={} examples={}",
            group.count,
            names.join(",")
        );
        return vec![LogLine { is_warning, text }];
    }

    let mut lines = Vec::new();
    for (name, state) in &group.first {
        let text = format!("{change} partition={name} {state}");
        lines.push(LogLine { is_warning, text });
    }
    lines
}

/// Returns the line for a change of a broker's registration, or `None` if the change is not logged.
fn describe_broker(
    node: NodeId,
    old: Option<&BrokerRegistration>,
    new: Option<&BrokerRegistration>,
) -> Option<LogLine> {
    let was_active = old.is_some_and(|old| !old.is_fenced());
    let was_shutting_down = old.is_some_and(BrokerRegistration::is_shutting_down);
    let is_new_process = old.map(BrokerRegistration::epoch) != new.map(BrokerRegistration::epoch);
    let info = |event: &str| {
        Some(LogLine {
            is_warning: false,
            text: format!("{event} broker={node}"),
        })
    };
    let warning = |event: &str| {
        Some(LogLine {
            is_warning: true,
            text: format!("{event} broker={node}"),
        })
    };

    let Some(new) = new else {
        return info("broker unregistered");
    };

    if was_active && is_new_process {
        warning("broker fenced: a new process registered with its ID")
    } else if was_active && new.is_fenced() {
        if was_shutting_down || new.is_shutting_down() {
            info("broker fenced: it shut down")
        } else {
            warning(
                "broker fenced: it exited or missed heartbeats (the active controller logs which)",
            )
        }
    } else if !was_active && !new.is_fenced() {
        info("broker unfenced")
    } else if !was_shutting_down && new.is_shutting_down() {
        info("broker started a controlled shutdown")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::{MetadataChanges, MetadataImage, NodeId, StateChangeLog};
    use protocol::messages::broker_registration_change_record::BrokerRegistrationChangeRecord;
    use protocol::messages::partition_change_record::PartitionChangeRecord;
    use protocol::messages::partition_record::PartitionRecord;
    use protocol::messages::register_broker_record::RegisterBrokerRecord;
    use protocol::messages::topic_record::TopicRecord;
    use protocol::metadata_record::MetadataRecord;
    use types::Uuid;

    /// Returns the lines that broker 1 logs when broker 2 is fenced while it leads `count` partitions.
    fn lines_for_failover(count: i32) -> Vec<String> {
        let mut log = StateChangeLog {
            node: NodeId(1),
            is_controller: false,
            previous: None,
        };
        let mut image = MetadataImage::default();
        let mut apply = |records: Vec<MetadataRecord<'static>>| {
            let mut changes = MetadataChanges::default();
            records
                .iter()
                .for_each(|record| image.apply(record, &mut changes));
            log.describe_update(&image, &changes)
        };
        let broker = |broker_id| RegisterBrokerRecord {
            broker_id,
            fenced: false,
            ..Default::default()
        };
        let topic = TopicRecord {
            name: "t".into(),
            topic_id: Uuid(7),
            ..Default::default()
        };
        let mut records = vec![broker(1).into(), broker(2).into(), topic.into()];
        for partition_id in 0..count {
            let (topic_id, replicas, isr) = (Uuid(7), vec![2, 1], vec![2, 1]);
            records.push(
                PartitionRecord {
                    topic_id,
                    partition_id,
                    replicas,
                    isr,
                    leader: 2,
                    ..Default::default()
                }
                .into(),
            );
        }
        assert_eq!(apply(records), []);
        let broker_epoch = broker(2).broker_epoch;
        let fence = BrokerRegistrationChangeRecord {
            broker_id: 2,
            broker_epoch,
            fenced: 1,
            ..Default::default()
        };
        let mut records = vec![fence.into()];
        for partition_id in 0..count {
            let (topic_id, isr) = (Uuid(7), Some(vec![1]));
            records.push(
                PartitionChangeRecord {
                    topic_id,
                    partition_id,
                    leader: 1,
                    isr,
                    ..Default::default()
                }
                .into(),
            );
        }
        apply(records).into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn state_changes_are_logged_with_their_reason() {
        let lines = lines_for_failover(1);
        assert!(
            lines[0].starts_with("broker fenced: it exited") && lines[0].ends_with("broker=2"),
            "{lines:?}"
        );
        assert!(
            lines[1].starts_with("leader changed from 2 to 1 partition=t-0 leader=1"),
            "{lines:?}"
        );
        assert!(
            lines[2]
                .starts_with("ISR shrank: removed broker 2 (the broker is fenced) partition=t-0"),
            "{lines:?}"
        );
    }

    #[test]
    fn many_state_changes_are_summarized() {
        let lines = lines_for_failover(10_000);
        assert_eq!(lines.len(), 3, "{lines:?}");
        assert!(
            lines[1].starts_with("leader changed from 2 to 1 partitions=10000 examples=t-0,t-1,"),
            "{lines:?}"
        );
    }
}
