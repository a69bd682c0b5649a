//! The topic, the producer and the consumer of the tests on three nodes.

use crate::stepped_cluster::{NODE_IDS, ResponseSlot, SteppedCluster};
use protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest,
};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::fetch_response::FetchResponse;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::produce_response::ProduceResponse;
use protocol::wire::{Decode, Reader, Records, Response};
use std::collections::BTreeMap;

const TOPIC_NAME: &str = "t";
const PRODUCE_VERSION: i16 = 11;
const FETCH_VERSION: i16 = 12;
const CREATE_TOPICS_VERSION: i16 = 7;

/// The only topic. Every node has a replica of each partition, and the nodes lead the partitions in turn.
#[derive(Clone, Copy)]
pub(crate) struct Topic {
    pub(crate) partitions: i32,
}

impl Topic {
    pub(crate) fn partitions_led_by(self, leader: i32) -> impl Iterator<Item = i32> + Clone {
        (leader - 1..self.partitions).step_by(NODE_IDS.len())
    }

    /// Creates the topic, and waits until every node has opened all of its replicas.
    pub(crate) async fn create(self, cluster: &mut SteppedCluster) {
        let assignments = (0..self.partitions).map(|partition_index| {
            let mut replicas = NODE_IDS;
            replicas.rotate_left(partition_index.unsigned_abs() as usize % NODE_IDS.len());

            CreatableReplicaAssignment {
                partition_index,
                broker_ids: replicas.into(),
                ..CreatableReplicaAssignment::default()
            }
        });
        let topic = CreatableTopic {
            name: TOPIC_NAME.into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: assignments.collect(),
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: 60_000,
            ..CreateTopicsRequest::default()
        };
        cluster.send(NODE_IDS[0], &request, CREATE_TOPICS_VERSION);

        let has_all_replicas = |cluster: &SteppedCluster| {
            cluster
                .nodes()
                .iter()
                .all(|node| node.partitions().len() == self.partitions as usize)
        };
        cluster.run_until("the replicas", has_all_replicas).await;
    }
}

/// Sends a request with `acks=all`. `batches` are paired with their partitions.
pub(crate) fn produce(
    cluster: &SteppedCluster,
    leader: i32,
    batches: impl Iterator<Item = (i32, Vec<u8>)>,
) -> ResponseSlot {
    let partition_data = batches.map(|(index, batch)| PartitionProduceData {
        index,
        records: Records::Bytes(batch.into()),
        ..PartitionProduceData::default()
    });
    let topic = TopicProduceData {
        name: TOPIC_NAME.into(),
        partition_data: partition_data.collect(),
        ..TopicProduceData::default()
    };
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    };

    cluster.send(leader, &request, PRODUCE_VERSION)
}

/// Fails if the response to [`produce`] has an error.
pub(crate) fn assert_acknowledged(body: &[u8]) {
    let response = ProduceResponse::decode(&mut Reader::new(body), PRODUCE_VERSION)
        .expect("a Produce response");
    assert!(!response.has_error(), "{response:?}");
}

/// The consumer's fetches from one leader. It always has one in flight.
pub(crate) struct Fetcher {
    leader: i32,
    /// The session's ID and the epoch of the latest request, or `None` if the consumer uses no session.
    session: Option<(i32, i32)>,
    offsets: BTreeMap<i32, i64>,
    response: ResponseSlot,
    pub(crate) consumed_bytes: usize,
}

impl Fetcher {
    pub(crate) fn start(
        cluster: &SteppedCluster,
        topic: Topic,
        leader: i32,
        has_session: bool,
    ) -> Fetcher {
        let mut fetcher = Fetcher {
            leader,
            session: has_session.then_some((0, 0)),
            offsets: topic
                .partitions_led_by(leader)
                .map(|index| (index, 0))
                .collect(),
            response: ResponseSlot::default(),
            consumed_bytes: 0,
        };

        fetcher.fetch(cluster, topic.partitions_led_by(leader).collect());
        fetcher
    }

    /// Handles the response if it has arrived, and sends the next request.
    pub(crate) fn poll(&mut self, cluster: &SteppedCluster) {
        let Some(body) = self.response.lock().take() else {
            return;
        };
        let response = FetchResponse::decode(&mut Reader::new(&body), FETCH_VERSION)
            .expect("a Fetch response");
        assert!(!response.has_error(), "{response:?}");

        let mut advanced = Vec::new();
        for partition in response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
        {
            if let Records::Bytes(records) = &partition.records
                && !records.is_empty()
            {
                // The size limits are so high that a response has all committed records.
                self.offsets
                    .insert(partition.partition_index, partition.high_watermark);
                self.consumed_bytes += records.len();
                advanced.push(partition.partition_index);
            }
        }

        self.session = self
            .session
            .map(|(_, epoch)| (response.session_id, epoch + 1));
        let listed = match self.session {
            Some(_) => advanced,
            None => self.offsets.keys().copied().collect(),
        };
        self.fetch(cluster, listed);
    }

    fn fetch(&mut self, cluster: &SteppedCluster, partitions: Vec<i32>) {
        let partitions = partitions.into_iter().map(|partition| FetchPartition {
            partition,
            fetch_offset: self.offsets[&partition],
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        });
        let topic = FetchTopic {
            topic: TOPIC_NAME.into(),
            partitions: partitions.collect(),
            ..FetchTopic::default()
        };

        let (session_id, session_epoch) = self.session.unwrap_or((0, -1));
        let request = FetchRequest {
            replica_id: -1,
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 50 << 20,
            session_id,
            session_epoch,
            topics: vec![topic],
            ..FetchRequest::default()
        };
        self.response = cluster.send(self.leader, &request, FETCH_VERSION);
    }
}
