//! Finds where a member starts in its new partitions, and commits where it has got to.

use super::handoff::{Handoff, Partitions, SharedHandoff, wait_until};
use super::options::GroupConsumerOptions;
use crate::admin::{Admin, CommittedOffset, OffsetToCommit, TopicPartition};
use crate::client::Client;
use crate::consumer::{GroupMetadata, Start};
use crate::error::Error;
use protocol::messages::offset_fetch_request::OffsetFetchRequestTopics;
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ErrorCode, Uuid};

const COMMIT_CONTEXT: &str = "cannot commit offsets";
const UNKNOWN_LEADER_EPOCH: i32 = -1;

/// An offset, and the log that it belongs to.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogPosition {
    pub(super) offset: i64,
    /// The leader epoch of the record before the offset, or -1.
    pub(super) leader_epoch: i32,
    pub(super) topic_id: Uuid,
}

impl From<LogPosition> for CommittedOffset {
    fn from(position: LogPosition) -> CommittedOffset {
        CommittedOffset {
            offset: position.offset,
            leader_epoch: position.leader_epoch,
            metadata: String::new(),
        }
    }
}

pub(super) type Positions = BTreeMap<TopicPartition, LogPosition>;
type TopicIds = BTreeMap<String, Uuid>;

/// Returns the start position of each partition. `read_topics` has the first ID that each topic was read with.
pub(super) async fn find_start_positions(
    client: &Client,
    options: &GroupConsumerOptions,
    partitions: &Partitions,
    read_topics: &TopicIds,
) -> Result<Positions, Error> {
    if partitions.is_empty() {
        return Ok(Positions::new());
    }

    let isolation = options.consumer.isolation;
    let attempt = || try_fetch_offsets(client, options, partitions);
    let (topic_ids, committed) = client
        .with_retries("cannot fetch the committed offsets", attempt)
        .await?;

    let mut positions = Positions::new();
    for key in partitions {
        let (topic, partition) = key;
        let topic_id = topic_ids[topic];

        // Deleting a topic deletes its offsets. All records of its successor are new, even for `Start::Latest`.
        let is_recreated = read_topics.get(topic).is_some_and(|read| *read != topic_id);
        let start = if is_recreated {
            Start::Earliest
        } else {
            options.start
        };

        let position = match committed.get(key) {
            Some(committed) => LogPosition {
                offset: committed.offset,
                leader_epoch: committed.leader_epoch,
                topic_id,
            },
            None => LogPosition {
                offset: client
                    .resolve_start(topic, *partition, start, isolation)
                    .await?,
                leader_epoch: UNKNOWN_LEADER_EPOCH,
                topic_id,
            },
        };
        positions.insert(key.clone(), position);
    }

    Ok(positions)
}

/// Returns the ID of each topic of `partitions`, and the committed offsets that belong to the topics with these IDs.
async fn try_fetch_offsets(
    client: &Client,
    options: &GroupConsumerOptions,
    partitions: &Partitions,
) -> Result<(TopicIds, BTreeMap<TopicPartition, CommittedOffset>), Error> {
    let partitions = Vec::from_iter(partitions);
    let topic_ids = current_topic_ids(client, partitions.clone()).await?;

    let mut topics = Vec::new();
    for same_topic in partitions.chunk_by(|(topic, _), (next_topic, _)| topic == next_topic) {
        let (name, _) = same_topic[0];

        let Some(&topic_id) = topic_ids.get(name) else {
            let code = ErrorCode::UnknownTopicOrPartition.code();
            return Err(Error::broker(
                format!("cannot describe topic {name}"),
                code,
                None,
            ));
        };

        topics.push(OffsetFetchRequestTopics {
            name: Cow::Borrowed(name),
            topic_id,
            partition_indexes: same_topic.iter().map(|(_, partition)| *partition).collect(),
            ..OffsetFetchRequestTopics::default()
        });
    }

    // With topic IDs, the coordinator omits the offsets of a deleted topic of the same name. If the broker
    // reports no IDs, all of the group's offsets are fetched instead.
    let has_ids = topics.iter().all(|topic| topic.topic_id != Uuid::ZERO);
    let topics = has_ids.then_some(&topics[..]);

    let committed = Admin::new(client.clone())
        .try_group_offsets(&options.group, options.consumer.isolation, topics)
        .await?;
    Ok((topic_ids, committed))
}

/// Commits the positions whose topics still exist. A position in a deleted topic would skip records of its successor.
pub(super) async fn commit_positions(
    client: &Client,
    handoff: &SharedHandoff,
    positions: Positions,
) -> Result<(), Error> {
    if positions.is_empty() {
        return Ok(());
    }

    // A topic can be deleted between two attempts, and older coordinators know it only by its name.
    let attempt = async || {
        let topic_ids = current_topic_ids(client, positions.keys().collect()).await?;

        let mut current = positions.clone();
        current.retain(|(topic, _), position| topic_ids.get(topic) == Some(&position.topic_id));

        try_commit(client, handoff, &current).await
    };

    client.with_retries(COMMIT_CONTEXT, attempt).await
}

/// Commits the application's positions. Fails if the coordinator reports that one belongs to a deleted topic.
pub(super) async fn commit(
    client: &Client,
    handoff: &SharedHandoff,
    positions: &Positions,
) -> Result<(), Error> {
    let attempt = || try_commit(client, handoff, positions);
    let is_deleted = |error: &Error| error.code() == Some(ErrorCode::UnknownTopicId);

    client
        .with_retries_unless(COMMIT_CONTEXT, attempt, is_deleted)
        .await
}

/// Commits as the member of `handoff`. Tries again only if that member's identity changes.
async fn try_commit(
    client: &Client,
    handoff: &SharedHandoff,
    positions: &Positions,
) -> Result<(), Error> {
    if positions.is_empty() {
        return Ok(());
    }
    let admin = Admin::new(client.clone());

    let mut offsets = Vec::new();
    for (key, position) in positions {
        offsets.push(OffsetToCommit {
            key,
            topic_id: position.topic_id,
            committed: CommittedOffset::from(*position),
        });
    }

    loop {
        let member = handoff.borrow().member.clone();

        let has_ended = handoff.borrow().has_ended();
        if has_ended {
            let context = format!("cannot commit offsets of group {}", member.group);
            let reason = "this consumer has lost its partitions";
            return Err(Error::broker(
                context,
                ErrorCode::UnknownMemberId.code(),
                Some(reason),
            ));
        }

        let error = match admin.try_commit_offsets(&member, &offsets).await {
            Err(error) if error.is_assignment_lost() => error,
            result => return result,
        };

        if !wait_for_new_identity(client, handoff, &member, &error).await {
            return Err(error);
        }
    }
}

/// Waits until the identity of `member`, whose commit failed with `error`, changes or ends. Returns `false` if no such
/// change is expected, or none happens within the API timeout.
async fn wait_for_new_identity(
    client: &Client,
    handoff: &SharedHandoff,
    member: &GroupMetadata,
    error: &Error,
) -> bool {
    // The member keeps its partitions when a heartbeat raises its epoch (KIP-848) or it rejoins (KIP-429).
    let has_changed = |handoff: &Handoff| handoff.member != *member || handoff.has_ended();
    let is_epoch_stale = error.code() == Some(ErrorCode::StaleMemberEpoch);
    let is_rejoining = handoff.borrow().is_rejoining;

    let expects_change = is_epoch_stale || is_rejoining || has_changed(&handoff.borrow());
    if !expects_change {
        return false;
    }

    let timeout = client.options().api_timeout;
    let waited = tokio::time::timeout(timeout, wait_until(handoff, has_changed)).await;
    waited.is_ok()
}

/// Requests the IDs of the topics of `partitions`, which must be sorted. Omits topics that do not exist.
async fn current_topic_ids(
    client: &Client,
    partitions: Vec<&TopicPartition>,
) -> Result<TopicIds, Error> {
    let mut names = Vec::from_iter(partitions.iter().map(|(topic, _)| topic.as_str()));
    names.dedup();

    for (name, code) in client.refresh_metadata(Some(&names), false).await? {
        if code != ErrorCode::UnknownTopicOrPartition {
            let context = format!("cannot describe topic {name}");
            return Err(Error::broker(context, code.code(), None));
        }
    }

    let metadata = client.metadata();
    let topics = names.iter().filter_map(|name| metadata.topics.get(*name));

    Ok(topics.map(|topic| (topic.name.clone(), topic.id)).collect())
}
