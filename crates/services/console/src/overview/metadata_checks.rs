//! The problems that every user can see in the cluster's metadata. Finding their causes takes the full health check,
//! which requires the Describe permission on the cluster.

use super::notice::{Notice, Severity};
use client::{PartitionMetadata, TopicMetadata};

const SUGGESTED_ACTION: &str = "ask an operator to run `thalweg cluster health`";

/// Returns a notice for each offline broker, one for all offline partitions of `topics`, and one for all
/// under-replicated ones.
pub(super) fn notices(offline_brokers: &[i32], topics: &[TopicMetadata]) -> Vec<Notice> {
    let mut notices: Vec<Notice> = offline_brokers.iter().copied().map(broker_notice).collect();
    notices.extend(partition_notice(
        topics,
        is_offline,
        Severity::Error,
        "offline",
    ));
    notices.extend(partition_notice(
        topics,
        is_under_replicated,
        Severity::Warning,
        "under-replicated",
    ));
    notices
}

fn is_offline(partition: &PartitionMetadata) -> bool {
    partition.leader < 0
}

fn is_under_replicated(partition: &PartitionMetadata) -> bool {
    !is_offline(partition) && partition.isr.len() < partition.replicas.len()
}

fn broker_notice(id: i32) -> Notice {
    Notice {
        severity: Severity::Warning,
        subject: format!("broker {id}"),
        text: "is offline".to_owned(),
        next: SUGGESTED_ACTION.to_owned(),
        page: "/cluster".to_owned(),
    }
}

/// Returns a notice that the affected partitions are in `state`, if there are any.
fn partition_notice(
    topics: &[TopicMetadata],
    is_affected: fn(&PartitionMetadata) -> bool,
    severity: Severity,
    state: &str,
) -> Option<Notice> {
    let partitions = topics.iter().flat_map(|topic| &topic.partitions);
    let count = partitions
        .filter(|partition| is_affected(partition))
        .count();

    let (subject, verb) = match count {
        0 => return None,
        1 => ("1 partition".to_owned(), "is"),
        _ => (format!("{count} partitions"), "are"),
    };
    Some(Notice {
        severity,
        subject,
        text: format!("{verb} {state}"),
        next: SUGGESTED_ACTION.to_owned(),
        page: "/topics?sort=health".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::notices;
    use client::{PartitionMetadata, TopicMetadata};

    #[test]
    fn offline_brokers_and_unhealthy_partitions_are_found_in_the_metadata() {
        let partition = |leader, isr: &[i32]| PartitionMetadata {
            partition: 0,
            leader,
            leader_epoch: 0,
            replicas: vec![1, 2],
            isr: isr.to_vec(),
            offline: Vec::new(),
        };
        let topic = TopicMetadata {
            name: "rides".to_owned(),
            id: types::Uuid::default(),
            internal: false,
            partitions: vec![
                partition(1, &[1, 2]),
                partition(1, &[1]),
                partition(1, &[1]),
                partition(-1, &[2]),
            ],
        };

        let texts: Vec<String> = notices(&[2], &[topic])
            .iter()
            .map(|notice| format!("{} {}", notice.subject, notice.text))
            .collect();
        assert_eq!(
            texts,
            [
                "broker 2 is offline",
                "1 partition is offline",
                "2 partitions are under-replicated"
            ]
        );
        assert!(notices(&[], &[]).is_empty());
    }
}
