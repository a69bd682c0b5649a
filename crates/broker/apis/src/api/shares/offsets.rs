//! Share group offsets: DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets. The group
//! coordinator knows which partitions the group has state for, and the share coordinator stores that state.

mod latest;

use super::heartbeat::{begin, note_states};
use super::share_protocol;
use crate::Broker;
use crate::api::groups::{mismatch, settled};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::Effects;
use coordinator_runtime::coordinators::GroupCoordinator;
use coordinator_runtime::shares::persister;
use coordinator_runtime::shares::persister::Ask;
use group_coordinator::share::PartitionsByTopicId;
use group_coordinator::{Groups, RequestContext};
use network::Reply;
use protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequest;
use protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponse, AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequest;
use protocol::messages::delete_share_group_offsets_response::{
    DeleteShareGroupOffsetsResponse, DeleteShareGroupOffsetsResponseTopic,
};
use protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup as Group,
    DescribeShareGroupOffsetsResponsePartition as Partition, DescribeShareGroupOffsetsResponseTopic as Topic,
};
use protocol::wire::Refusing;
use share_coordinator::coordinator::Reply as Said;
use share_coordinator::{Key, Summary};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ErrorCode, Refusal, Uuid};

/// Runs an operation on the group's shard.
async fn ask(
    broker: &Broker,
    caller: &Caller,
    group: &str,
    decide: impl FnOnce(&mut Groups, RequestContext<'_>, &mut Effects<Groups>),
) -> Result<group_coordinator::Reply, Refusal> {
    let asked = GroupCoordinator::shard_of(&broker.context.image(), group).and_then(|index| {
        broker
            .coordinators
            .groups
            .ask(index, |groups, now, ticket, effects| decide(groups, caller.in_group(now, ticket), effects))
    });
    settled(asked).await
}

fn check_id(group: &str) -> Result<(), Refusal> {
    if group.is_empty() { Err(Refusal::new(ErrorCode::InvalidGroupId, "a group has a name")) } else { Ok(()) }
}

/// Returns the error's message, unless it is empty.
fn words(refusal: &Refusal) -> Option<Cow<'static, str>> {
    Some(refusal.message.clone()).filter(|message| !message.is_empty())
}

pub(crate) fn describe(broker: &Arc<Broker>, caller: &Caller, request: DescribeShareGroupOffsetsRequest<'_>) -> Reply {
    let (broker, caller, request) = (Arc::clone(broker), caller.clone(), request.into_owned());
    Reply::Later(Box::pin(async move {
        let mut groups = Vec::with_capacity(request.groups.len());
        for asked in request.groups {
            let group_id = asked.group_id.clone();
            groups.push(match describe_one(&broker, &caller, asked).await {
                Ok(topics) => Group { group_id, topics, ..Group::default() },
                Err(refusal) => {
                    let (error_code, error_message) = (refusal.code.code(), words(&refusal));
                    Group { group_id, error_code, error_message, ..Group::default() }
                }
            });
        }
        caller.later(&DescribeShareGroupOffsetsResponse { groups, ..DescribeShareGroupOffsetsResponse::default() })
    }))
}

async fn describe_one(
    broker: &Arc<Broker>,
    caller: &Caller,
    asked: DescribeShareGroupOffsetsRequestGroup<'static>,
) -> Result<Vec<Topic<'static>>, Refusal> {
    let wordless = |refusal: Refusal| Refusal::new(refusal.code, "");
    share_protocol(&broker.context.image()).map_err(wordless)?;
    caller.check(Operation::Describe, Resource::group(&asked.group_id)).map_err(wordless)?;
    let image = broker.context.image();
    let (mut places, mut others) = (PartitionsByTopicId::new(), Vec::new());
    match asked.topics {
        None => {
            let said = ask(broker, caller, &asked.group_id, |groups, cx, effects| {
                groups.share_places(cx, &asked.group_id, effects);
            });
            let group_coordinator::Reply::SharePlaces(known) = said.await? else { return Err(mismatch()) };
            let is_seen = |topic: &(String, _)| caller.may(Operation::Describe, Resource::topic(&topic.0));
            places
                .extend(known.into_iter().filter(|(id, topic)| image.topics().by_id(*id).is_some() && is_seen(topic)));
        }
        Some(topics) => {
            for topic in topics {
                let denied = caller.check(Operation::Describe, Resource::topic(&topic.topic_name)).err();
                match image.topics().by_name(&topic.topic_name).filter(|_| denied.is_none()) {
                    Some(found) => {
                        places.insert(
                            found.id(),
                            (topic.topic_name.into_owned(), topic.partitions.into_iter().collect()),
                        );
                    }
                    None => others.push(nothing_of(topic.topic_name, &topic.partitions, denied.as_ref())),
                }
            }
        }
    }
    let group: Arc<str> = (*asked.group_id).into();
    let mut summaries: BTreeMap<(Uuid, i32), Summary> = BTreeMap::new();
    for (topic, (_, partitions)) in &places {
        for partition in partitions {
            let key = Key { group: Arc::clone(&group), topic: *topic, partition: *partition };
            match persister::ask(&broker.coordinators, &key, &Ask::Summary).await {
                Ok(Said::Summary(summary)) => {
                    summaries.insert((*topic, *partition), summary);
                }
                Ok(_) => return Err(mismatch()),
                Err(refusal) => {
                    tracing::debug!(share = %key, %refusal, "failed to read the state summary of a share group")
                }
            }
        }
    }
    let latest = latest::offsets(&broker.manager, caller.timers(), &places, |place| {
        summaries.get(&place).is_some_and(is_counted)
    })
    .await;
    let topics = places.into_iter().map(|(topic_id, (name, partitions))| {
        let partitions = partitions.into_iter().map(|index| {
            let place = (topic_id, index);
            described(index, summaries.get(&place), latest.get(&place))
        });
        let (topic_name, partitions) = (Cow::Owned(name), partitions.collect());
        Topic { topic_id, topic_name, partitions, ..Topic::default() }
    });
    Ok(topics.chain(others).collect())
}

/// Returns whether the summary has enough information to compute the lag.
fn is_counted(summary: &Summary) -> bool {
    summary.start >= 0 && summary.complete_count >= 0
}

fn described(index: i32, summary: Option<&Summary>, latest: Option<&Result<i64, ErrorCode>>) -> Partition<'static> {
    let nowhere = Partition { partition_index: index, start_offset: -1, lag: -1, ..Partition::default() };
    let Some(summary) = summary else { return nowhere };
    let found = Partition { start_offset: summary.start, leader_epoch: summary.leader_epoch, ..nowhere };
    match latest.filter(|_| is_counted(summary)) {
        None => found,
        Some(Ok(end)) => {
            Partition { lag: (end - summary.start).saturating_sub(i64::from(summary.complete_count)), ..found }
        }
        Some(Err(code)) => {
            let (error_code, error_message) = (code.code(), Some(Cow::Borrowed(code.name())));
            Partition { partition_index: index, error_code, error_message, ..Partition::default() }
        }
    }
}

/// Returns the result for a topic that does not exist or that the caller may not describe.
fn nothing_of(topic_name: Cow<'static, str>, partitions: &[i32], denied: Option<&Refusal>) -> Topic<'static> {
    let partitions = partitions.iter().map(|index| Partition {
        partition_index: *index,
        start_offset: -1,
        lag: -1,
        error_code: denied.map_or(0, |refusal| refusal.code.code()),
        error_message: denied.map(|refusal| Cow::Borrowed(refusal.code.name())),
        ..Partition::default()
    });
    Topic { topic_name, topic_id: Uuid::ZERO, partitions: partitions.collect(), ..Topic::default() }
}

pub(crate) fn alter(broker: &Arc<Broker>, caller: &Caller, request: AlterShareGroupOffsetsRequest<'_>) -> Reply {
    let checked = share_protocol(&broker.context.quorum.borrowed_image())
        .and_then(|()| caller.check(Operation::Read, Resource::group(&request.group_id)))
        .and_then(|()| check_id(&request.group_id));
    if let Err(refusal) = checked {
        return caller.refuse(&request, &refusal);
    }
    let (broker, caller, request) = (Arc::clone(broker), caller.clone(), request.into_owned());
    Reply::Later(Box::pin(async move {
        let response = alter_checked(&broker, &caller, request).await;
        caller.later(&response.unwrap_or_else(|refusal| AlterShareGroupOffsetsResponse::refusing(&refusal)))
    }))
}

async fn alter_checked(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: AlterShareGroupOffsetsRequest<'static>,
) -> Result<AlterShareGroupOffsetsResponse<'static>, Refusal> {
    let (image, mut topics, mut responses) = (broker.context.image(), Vec::new(), Vec::new());
    for topic in request.topics {
        let found = image.topics().by_name(&topic.topic_name);
        let unknown =
            || Refusal::new(ErrorCode::UnknownTopicOrPartition, format!("topic {} does not exist", topic.topic_name));
        let checked = caller.check(Operation::Read, Resource::topic(&topic.topic_name));
        let checked = checked
            .and_then(|()| share_coordinator::check_offsets(topic.partitions.iter().map(|one| one.start_offset)));
        match checked.and_then(|()| found.map(drop).ok_or_else(unknown)) {
            Ok(()) => topics.push(topic),
            Err(refusal) => {
                let partitions = topic.partitions.iter().map(|one| altered(one.partition_index, Some(&refusal)));
                responses.push(AlterShareGroupOffsetsResponseTopic {
                    partitions: partitions.collect(),
                    topic_id: found.map_or(Uuid::ZERO, metadata::TopicImage::id),
                    topic_name: topic.topic_name,
                    ..AlterShareGroupOffsetsResponseTopic::default()
                });
            }
        }
    }
    let said = ask(broker, caller, &request.group_id, |groups, cx, effects| {
        groups.alter_share_offsets(cx, &request.group_id, &topics, effects);
    });
    let group_coordinator::Reply::ShareAltered(mut done) = said.await? else { return Err(mismatch()) };
    let group: Arc<str> = (*request.group_id).into();
    let (epoch, starts) = (done.initialize.state_epoch, done.initialize.topics);
    if !starts.is_empty() {
        let mut outcomes: [BTreeMap<Uuid, BTreeSet<i32>>; 2] = Default::default();
        for ((topic, index), outcome) in begin(broker, &caller.of_node(), &group, starts, epoch).await {
            outcomes[usize::from(outcome.is_ok())].entry(topic).or_default().insert(index);
            let Err(refusal) = outcome else { continue };
            let mut of_topic = done.topics.iter_mut().filter(|one| one.topic_id == topic);
            let partitions = of_topic.next().into_iter().flat_map(|one| &mut one.partitions);
            let failed = partitions.filter(|one| one.partition_index == index);
            failed.for_each(|one| *one = altered(index, Some(&refusal)));
        }
        note_states(broker, &group, &outcomes);
    }
    responses.extend(done.topics);
    Ok(AlterShareGroupOffsetsResponse { responses, ..AlterShareGroupOffsetsResponse::default() })
}

fn altered(partition_index: i32, refusal: Option<&Refusal>) -> AlterShareGroupOffsetsResponsePartition<'static> {
    AlterShareGroupOffsetsResponsePartition {
        partition_index,
        error_code: refusal.map_or(0, |refusal| refusal.code.code()),
        error_message: refusal.and_then(words),
        ..AlterShareGroupOffsetsResponsePartition::default()
    }
}

pub(crate) fn delete(broker: &Arc<Broker>, caller: &Caller, request: DeleteShareGroupOffsetsRequest<'_>) -> Reply {
    let checked = share_protocol(&broker.context.quorum.borrowed_image())
        .and_then(|()| caller.check(Operation::Delete, Resource::group(&request.group_id)))
        .and_then(|()| check_id(&request.group_id));
    if let Err(refusal) = checked {
        return caller.refuse(&request, &refusal);
    }
    let (broker, caller, request) = (Arc::clone(broker), caller.clone(), request.into_owned());
    Reply::Later(Box::pin(async move {
        let response = delete_checked(&broker, &caller, &request).await;
        caller.later(&response.unwrap_or_else(|refusal| DeleteShareGroupOffsetsResponse::refusing(&refusal)))
    }))
}

async fn delete_checked(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &DeleteShareGroupOffsetsRequest<'_>,
) -> Result<DeleteShareGroupOffsetsResponse<'static>, Refusal> {
    let (mut topics, mut responses) = (Vec::new(), Vec::new());
    for topic in &request.topics {
        match caller.check(Operation::Read, Resource::topic(&topic.topic_name)) {
            Ok(()) => topics.push(&*topic.topic_name),
            Err(refusal) => responses.push(deleted(&topic.topic_name, Uuid::ZERO, Some(&refusal))),
        }
    }
    let said = ask(broker, caller, &request.group_id, |groups, cx, effects| {
        groups.delete_share_offsets(cx, &request.group_id, &topics, effects);
    });
    let group_coordinator::Reply::ShareDeleted(found) = said.await? else { return Err(mismatch()) };
    responses.extend(found.unknown.iter().map(|(name, refusal)| deleted(name, Uuid::ZERO, Some(refusal))));
    let group: Arc<str> = (*request.group_id).into();
    for (topic, outcome) in forget(broker, &group, &found.topics).await {
        let name = found.topics.get(&topic).map_or("", |(name, _)| name);
        responses.push(deleted(name, topic, outcome.as_ref().err()));
    }
    Ok(DeleteShareGroupOffsetsResponse { responses, ..DeleteShareGroupOffsetsResponse::default() })
}

/// Deletes a group's states from the share coordinator and then removes them from the group. Returns the outcome for
/// each topic.
pub(crate) async fn forget(
    broker: &Arc<Broker>,
    group: &Arc<str>,
    places: &PartitionsByTopicId,
) -> Vec<(Uuid, Result<(), Refusal>)> {
    let mut outcomes = Vec::with_capacity(places.len());
    for (topic, (_, partitions)) in places {
        let mut outcome = Ok(());
        for partition in partitions {
            let key = Key { group: Arc::clone(group), topic: *topic, partition: *partition };
            let deleted = persister::ask(&broker.coordinators, &key, &Ask::Delete).await.map(drop);
            outcome = outcome.and(deleted);
        }
        outcomes.push((*topic, outcome));
    }
    let gone: Vec<Uuid> = outcomes.iter().filter(|(_, outcome)| outcome.is_ok()).map(|(topic, _)| *topic).collect();
    if let Ok(index) = GroupCoordinator::shard_of(&broker.context.image(), group).map_err(drop)
        && !gone.is_empty()
    {
        broker
            .coordinators
            .groups
            .step(index, |groups, now, effects| groups.share_forgotten(now, group, &gone, effects));
    }
    outcomes
}

fn deleted(name: &str, topic_id: Uuid, refusal: Option<&Refusal>) -> DeleteShareGroupOffsetsResponseTopic<'static> {
    DeleteShareGroupOffsetsResponseTopic {
        topic_name: Cow::Owned(name.to_owned()),
        topic_id,
        error_code: refusal.map_or(0, |refusal| refusal.code.code()),
        error_message: refusal.and_then(words),
        ..DeleteShareGroupOffsetsResponseTopic::default()
    }
}
