//! Computes consumer group lag by querying the partition leaders, local or remote.

use super::leader;
use crate::Coordinators;
use crate::coordinators::GroupCoordinator;
use crate::shares::persister;
use consumer_lag::question::OFFSETS_MAX;
use consumer_lag::{Answer, Count, Log, Question};
use group_coordinator::Reading;
use group_coordinator::journal::Owners;
use network::{Outbound, ResponseBody};
use node_context::YieldBudget;
use protocol::extension::GROUP_LAG;
use protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use protocol::messages::list_offsets_response::ListOffsetsResponse;
use protocol::wire::{Decode, Reader, UnknownTags};
use share_coordinator::Key;
use share_coordinator::coordinator::Reply as Said;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use types::{NodeId, Uuid};

/// The request timeout. Prometheus' default scrape timeout is 10 s.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A ListOffsets version that identifies topics by name.
const VERSION: i16 = 9;
const CONSUMER: i32 = -1;
const READ_COMMITTED: i8 = 1;
const LATEST: i64 = -1;
/// Sentinel for no committed offset: lag is counted from the log start offset.
const NO_COMMIT: i64 = -1;

/// A group's position and lag in one partition.
#[derive(Clone, Debug)]
pub struct Place {
    /// The group ID.
    pub group: Arc<str>,
    /// The topic name.
    pub topic: Arc<str>,
    id: Uuid,
    /// The partition index.
    pub partition: i32,
    /// The committed offset. For a share group, the start offset once the share coordinator has reported it.
    pub committed: Option<i64>,
    is_share: bool,
    /// The number of records after the start offset that a share group has completed.
    done: u64,
    /// The state of the partition's log, if its leader has reported it.
    pub log: Option<Log>,
    /// The lag.
    pub count: Count,
}

/// Returns the groups that this node coordinates and that match `wanted`, sorted by ID.
pub fn groups(coordinators: &Coordinators, wanted: impl Fn(&str) -> bool) -> Vec<(Arc<str>, Reading)> {
    let mut found = Vec::new();
    coordinators.groups.see(|_, groups| {
        let wanted = groups.ids().filter(|id| wanted(id));
        found.extend(wanted.filter_map(|id| Some((Arc::clone(id), groups.reading(id)?))));
    });
    found.sort_by(|(one, _), (other, _)| one.cmp(other));
    found
}

/// Returns a group that this node coordinates, and the member assigned to each partition.
pub(super) fn group(coordinators: &Coordinators, id: &str) -> Option<(Reading, Owners)> {
    let index = GroupCoordinator::shard_of(&coordinators.context.quorum.borrowed_image(), id).ok()?;
    let mut found = None;
    coordinators.groups.see_one(index, |groups| found = groups.reading(id).map(|reading| (reading, groups.owners(id))));
    found
}

/// Returns the partitions that a group consumes, with their lag not yet computed.
pub fn places<'a>(id: &'a Arc<str>, reading: &'a Reading) -> impl Iterator<Item = Place> + 'a {
    reading.topics.iter().flat_map(move |topic| {
        topic.partitions.iter().map(move |partition| Place {
            group: Arc::clone(id),
            topic: Arc::clone(&topic.name),
            id: topic.id,
            partition: *partition,
            committed: topic.committed.get(partition).copied(),
            is_share: reading.group_type == "share",
            done: 0,
            log: None,
            count: Count::UNREACHABLE,
        })
    })
}

/// Computes the lag for all `places`. `is_exact` takes longer and is meant for describing a single group.
pub async fn count(coordinators: &Arc<Coordinators>, places: &mut [Place], is_exact: bool) {
    for place in places.iter_mut().filter(|place| place.is_share) {
        ask_share_coordinator(coordinators, place).await;
    }
    let mut elsewhere: BTreeMap<NodeId, Vec<&mut Place>> = BTreeMap::new();
    // Groups at the same offset share one log scan, as they do with a remote leader.
    let mut here: BTreeMap<(Uuid, i32, i64), Option<Answer>> = BTreeMap::new();
    let mut pace = YieldBudget::new(&coordinators.context.clock);
    for place in places {
        pace.give_way().await;
        match coordinators.context.leader_of(place.id, &place.topic, place.partition) {
            Some((leader, _)) if leader == coordinators.context.node_id => {
                let offset = place.committed.unwrap_or(NO_COMMIT);
                let answer = here.entry((place.id, place.partition, offset)).or_insert_with(|| {
                    let partition = coordinators.manager.partitions.get(place.id, place.partition)?;
                    // This fails if the leader has just changed. The partition is then reported as unreachable.
                    leader::answer(&partition, &Question { is_exact, offsets: vec![offset] }).ok()
                });
                answer.iter().for_each(|answer| place.take(answer, 0));
            }
            Some((leader, _)) if leader != NodeId::NONE => elsewhere.entry(leader).or_default().push(place),
            Some(_) | None => {}
        }
    }
    ask_leaders(coordinators, elsewhere, is_exact).await;
}

impl Place {
    fn take(&mut self, answer: &Answer, at: usize) {
        self.log = Some(answer.log);
        self.count = consumer_lag::count(self.committed, &answer.log, answer.readable.get(at), self.done);
    }
}

/// Fetches a share group's position: its first unfinished record, and how many later records are complete.
async fn ask_share_coordinator(coordinators: &Arc<Coordinators>, place: &mut Place) {
    let key = Key { group: Arc::clone(&place.group), topic: place.id, partition: place.partition };
    match persister::ask_summary(coordinators, &key).await {
        Ok(Said::Summary(summary)) if summary.start >= 0 => {
            place.committed = Some(summary.start);
            place.done = u64::try_from(summary.complete_count).unwrap_or(0);
        }
        // No member has consumed from this partition yet.
        Ok(_) => {}
        Err(refusal) => tracing::debug!(share = %key, %refusal, "failed to read the state summary of a share group"),
    }
}

/// The entries to query, by partition and then by offset.
type LagQueriesByPartition<'p> = BTreeMap<(Arc<str>, i32), BTreeMap<i64, Vec<&'p mut Place>>>;

/// Sends each leader one request for all its partitions, concurrently. Repeats if a partition has more offsets than fit
/// in one query.
async fn ask_leaders(coordinators: &Coordinators, mut elsewhere: BTreeMap<NodeId, Vec<&mut Place>>, is_exact: bool) {
    while !elsewhere.is_empty() {
        let (mut answers, mut left) = (Vec::new(), BTreeMap::<NodeId, Vec<&mut Place>>::new());
        for (leader, places) in elsewhere {
            let mut asked = LagQueriesByPartition::new();
            for place in places {
                let offsets = asked.entry((Arc::clone(&place.topic), place.partition)).or_default();
                let offset = place.committed.unwrap_or(NO_COMMIT);
                if offsets.len() < OFFSETS_MAX || offsets.contains_key(&offset) {
                    offsets.entry(offset).or_default().push(place);
                } else {
                    left.entry(leader).or_default().push(place);
                }
            }
            if let Some(answer) = send(coordinators, leader, &asked, is_exact) {
                answers.push((leader, asked, answer));
            }
        }
        for (leader, asked, answer) in answers {
            match answer.await {
                Ok(Ok(body)) => take(&body, asked),
                Ok(Err(error)) => {
                    tracing::debug!(%leader, %error, "group lag is unknown: no response from the partition leader");
                }
                Err(_) => tracing::debug!(%leader, "group lag is unknown: the node is shutting down"),
            }
        }
        elsewhere = left;
    }
}

type PendingPeerResponse = oneshot::Receiver<Result<ResponseBody, network::PeerError>>;

/// Sends the ListOffsets request. Returns `None` if the leader's address is unknown.
fn send(
    coordinators: &Coordinators,
    leader: NodeId,
    asked: &LagQueriesByPartition<'_>,
    is_exact: bool,
) -> Option<PendingPeerResponse> {
    let address = coordinators.context.address_of(leader)?;
    let mut topics: Vec<ListOffsetsTopic<'_>> = Vec::new();
    for ((topic, partition), offsets) in asked {
        let question = Question { is_exact, offsets: offsets.keys().copied().collect() };
        let partition = ListOffsetsPartition {
            partition_index: *partition,
            timestamp: LATEST,
            unknown_tags: UnknownTags::with(GROUP_LAG, question.encode()),
            ..ListOffsetsPartition::default()
        };
        match topics.last_mut().filter(|last| *last.name == **topic) {
            Some(last) => last.partitions.push(partition),
            None => topics.push(ListOffsetsTopic {
                name: Cow::Borrowed(topic),
                partitions: vec![partition],
                ..ListOffsetsTopic::default()
            }),
        }
    }
    let request = ListOffsetsRequest {
        replica_id: CONSUMER,
        isolation_level: READ_COMMITTED,
        topics,
        ..ListOffsetsRequest::default()
    };
    let outbound =
        Outbound::new(&request, VERSION, TIMEOUT).expect("topic names can be encoded in this request version");
    let (answered, answer) = oneshot::channel();
    // The receiver may have been dropped.
    coordinators.context.lanes.observation.ask(&address, outbound, Box::new(|outcome| drop(answered.send(outcome))));
    Some(answer)
}

/// Applies a leader's response. An Apache Kafka leader reports only its end offset, which gives an upper bound on the
/// lag.
fn take(body: &[u8], mut asked: LagQueriesByPartition<'_>) {
    let Ok(response) = ListOffsetsResponse::decode(&mut Reader::new(body), VERSION) else { return };
    for topic in response.topics {
        let name: Arc<str> = (*topic.name).into();
        for one in topic.partitions.iter().filter(|one| one.error_code == 0) {
            let Some(offsets) = asked.remove(&(Arc::clone(&name), one.partition_index)) else { continue };
            let told = one.unknown_tags.get(GROUP_LAG).and_then(Answer::decode);
            let only_end =
                || Answer { log: Log { start: 0, stable_end: one.offset, end: one.offset }, readable: Vec::new() };
            let answer = told.unwrap_or_else(only_end);
            for (at, places) in offsets.into_values().enumerate() {
                places.into_iter().for_each(|place| place.take(&answer, at));
            }
        }
    }
}
