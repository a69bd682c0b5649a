//! Looks up the latest offsets of partitions on this node and others, to compute a share group's lag.

use crate::request::commits::AwaitedCommits;
use group_coordinator::share::PartitionsByTopicId;
use network::{PeerError, TimerPool};
use partition::ReplicaManager;
use partition::partition::Isolation;
use protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use share_coordinator::sessions::Place;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, LeaderEpoch, NodeId, Uuid};

const TIMEOUT: Duration = Duration::from_secs(5);
const LATEST: i64 = -1;
/// A ListOffsets version that identifies topics by name.
const VERSION: i16 = 9;

type LatestOffsets = BTreeMap<Place, Result<i64, ErrorCode>>;

/// Returns the latest offsets of the partitions that match `is_asked`. Like ListOffsets, it waits for records
/// acknowledged with acks=1.
pub(super) async fn offsets(
    manager: &ReplicaManager,
    timers: &TimerPool,
    places: &PartitionsByTopicId,
    is_asked: impl Fn(Place) -> bool,
) -> LatestOffsets {
    let (mut own, mut commits) = (Vec::new(), AwaitedCommits::default());
    let (mut ends, mut others) = (LatestOffsets::new(), BTreeMap::<NodeId, Vec<(Place, &str)>>::new());
    for (topic, (name, partitions)) in places {
        for place in partitions.iter().map(|index| (*topic, *index)).filter(|place| is_asked(*place)) {
            match manager.context.leader_of(place.0, "", place.1) {
                Some((leader, _)) if leader == manager.context.node_id => {
                    let found = manager.partition_by_id(place.0, place.1);
                    found.iter().for_each(|here| commits.add(Arc::clone(here)));
                    own.push((place, found));
                }
                Some((leader, _)) => others.entry(leader).or_default().push((place, name)),
                None => {
                    ends.insert(place, Err(ErrorCode::UnknownTopicOrPartition));
                }
            }
        }
    }
    commits.wait(manager, timers).await;
    for (place, found) in own {
        let found = found.and_then(|here| {
            commits.check(&here)?;
            here.latest(LeaderEpoch(-1), Isolation::ReadUncommitted)
        });
        ends.insert(place, found.map(|found| found.offset).map_err(|refusal| refusal.code));
    }
    for (leader, places) in others {
        if let Err(error) = ask(manager, leader, &places, &mut ends).await {
            tracing::debug!(%leader, %error, "share group lag is unknown: no response from the partition leader");
        }
        for (place, _) in places {
            ends.entry(place).or_insert(Err(ErrorCode::NetworkException));
        }
    }
    ends
}

async fn ask(
    manager: &ReplicaManager,
    leader: NodeId,
    places: &[(Place, &str)],
    ends: &mut LatestOffsets,
) -> Result<(), PeerError> {
    let address = manager.context.address_of(leader).ok_or(PeerError::Gone)?;
    let (mut topics, mut ids) = (BTreeMap::<&str, Vec<ListOffsetsPartition>>::new(), BTreeMap::<&str, Uuid>::new());
    for ((id, index), name) in places {
        let asked = ListOffsetsPartition { partition_index: *index, timestamp: LATEST, ..Default::default() };
        topics.entry(name).or_default().push(asked);
        ids.insert(name, *id);
    }
    let topics = topics.into_iter().map(|(name, partitions)| ListOffsetsTopic {
        name: Cow::Borrowed(name),
        partitions,
        ..ListOffsetsTopic::default()
    });
    let request = ListOffsetsRequest { replica_id: -1, topics: topics.collect(), ..ListOffsetsRequest::default() };
    let told = manager.context.lanes.observation.exchange(&address, &request, VERSION, TIMEOUT, |response| {
        for topic in response.topics {
            let Some(id) = ids.get(&*topic.name) else { continue };
            for one in topic.partitions {
                let code = ErrorCode::from_code(one.error_code).unwrap_or(ErrorCode::UnknownServerError);
                let end = if code == ErrorCode::None { Ok(one.offset) } else { Err(code) };
                ends.insert((*id, one.partition_index), end);
            }
        }
    });
    told.await
}
