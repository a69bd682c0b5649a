//! Kafka's protocol, in versions that every broker since Kafka 3.1 supports. Leaders must not change during a run, so
//! a Produce or Fetch request is never retried.

use crate::clock;
use crate::cluster::{Cluster, Connection, Leader};
use crate::ledger::{Ledger, SharedLedger};
use crate::request::{EncodedRequest, Layout};
use protocol::frame;
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::fetch_response::PartitionData;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::{Decode, Encode, Reader, Records, Request};
use record::{BatchError, Batches};
use std::collections::BTreeMap;
use std::io;
use std::time::Instant;
use types::{ErrorCode, ProducerEpoch, ProducerId, Uuid};

const METADATA_VERSION: i16 = 12;
const INIT_PRODUCER_ID_VERSION: i16 = 4;
const PRODUCE_VERSION: i16 = 9;
const FETCH_VERSION: i16 = 13;

const CLIENT_ID: &str = "bench-shape";
const ACKS_ALL: i16 = -1;
const PRODUCE_TIMEOUT_MS: i32 = 60_000;
/// The size of an empty list of tagged fields, which ends each structure.
const NO_TAGS_BYTES: usize = 1;

// The defaults of the Java consumer.
const FETCH_MAX_WAIT_MS: i32 = 500;
const FETCH_MAX_BYTES: i32 = 50 << 20;
const PARTITION_MAX_BYTES: i32 = 1 << 20;

pub(crate) struct Kafka {
    topic: String,
    topic_id: Uuid,
    leaders: Vec<Leader>,
}

impl Kafka {
    /// Looks up the leaders of `topic`. Fails unless it has `partitions` partitions, each with a leader.
    pub(crate) fn describe(address: &str, topic: &str, partitions: u16) -> io::Result<Kafka> {
        let request = MetadataRequest {
            topics: Some(vec![MetadataRequestTopic {
                name: Some(topic.into()),
                ..MetadataRequestTopic::default()
            }]),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let mut connection = Connection::open(address)?;
        let response = call(&mut connection, &request, METADATA_VERSION)?;

        let described = response.topics.first();
        let described = described.ok_or_else(|| io::Error::other("Metadata returned no topic"))?;
        check(described.error_code, || format!("Metadata for {topic}"))?;

        let mut leaders = Vec::new();
        for broker in &response.brokers {
            let all = described.partitions.iter();
            let led = all.filter(|partition| partition.leader_id == broker.node_id);
            let mut partitions = Vec::from_iter(led.map(|partition| partition.partition_index));
            partitions.sort_unstable();

            if !partitions.is_empty() {
                leaders.push(Leader {
                    address: format!("{}:{}", broker.host, broker.port),
                    partitions,
                });
            }
        }

        let led: usize = leaders.iter().map(|leader| leader.partitions.len()).sum();
        if led != usize::from(partitions) {
            return Err(io::Error::other(format!(
                "{topic} has {led} partitions with a leader, but --partitions is {partitions}"
            )));
        }

        Ok(Kafka {
            topic: topic.to_owned(),
            topic_id: described.topic_id,
            leaders,
        })
    }
}

impl Cluster for Kafka {
    fn leaders(&self) -> &[Leader] {
        &self.leaders
    }

    fn register_producer(&self, _number: usize) -> io::Result<(ProducerId, ProducerEpoch)> {
        let request = InitProducerIdRequest {
            transactional_id: None,
            ..InitProducerIdRequest::default()
        };
        let mut connection = Connection::open(&self.leaders[0].address)?;

        // A new broker must first get a block of IDs from the controller.
        clock::wait_for("a producer ID", || {
            let response = call(&mut connection, &request, INIT_PRODUCER_ID_VERSION)?;
            if ErrorCode::from_code(response.error_code).is_some_and(ErrorCode::is_retriable) {
                return Ok(None);
            }

            check(response.error_code, || "InitProducerId".to_owned())?;
            Ok(Some((
                ProducerId(response.producer_id),
                ProducerEpoch(response.producer_epoch),
            )))
        })
    }

    fn connect_producer(&self, leader: &Leader) -> io::Result<Connection> {
        Connection::open(&leader.address)
    }

    fn encode_request(&self, batches: &[Vec<u8>]) -> io::Result<EncodedRequest> {
        let entries = Vec::from_iter(batches.iter().map(|batch| PartitionProduceData {
            records: Records::Bytes(batch.as_slice().into()),
            ..PartitionProduceData::default()
        }));
        let entry_bytes = entries[0]
            .encoded_len(PRODUCE_VERSION)
            .map_err(io::Error::other)?;

        let request = ProduceRequest {
            transactional_id: None,
            acks: ACKS_ALL,
            timeout_ms: PRODUCE_TIMEOUT_MS,
            topic_data: vec![TopicProduceData {
                name: self.topic.as_str().into(),
                partition_data: entries,
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        let frame = encode(&request, PRODUCE_VERSION)?;

        // Only the tagged fields of the topic and of the request follow the entries.
        let entries_end = frame.len() - 2 * NO_TAGS_BYTES;
        let batch_bytes = batches[0].len();
        let layout = Layout {
            first_entry_at: entries_end - batches.len() * entry_bytes,
            entry_bytes,
            batch_at: entry_bytes - NO_TAGS_BYTES - batch_bytes,
            batch_bytes,
        };

        Ok(EncodedRequest::new(frame, layout))
    }

    fn read_acknowledgement(&self, connection: &mut Connection) -> io::Result<()> {
        let response = receive::<ProduceRequest<'_>>(connection, PRODUCE_VERSION)?;

        let topics = response.responses.iter();
        for partition in topics.flat_map(|topic| &topic.partition_responses) {
            check(partition.error_code, || {
                format!("Produce to partition {}", partition.index)
            })?;
        }

        Ok(())
    }

    fn consume(&self, leader: &Leader, ledger: &SharedLedger) -> io::Result<()> {
        let mut connection = Connection::open(&leader.address)?;
        let mut session = FetchSession::new(&leader.partitions);

        loop {
            let request = session.next_request(self.topic_id);
            let response = call(&mut connection, &request, FETCH_VERSION)?;
            let received_at = clock::now();

            check(response.error_code, || "Fetch".to_owned())?;
            session.on_response(response.session_id);

            let mut ledger = ledger.lock();
            let topics = response.responses.iter();
            for partition in topics.flat_map(|topic| &topic.partitions) {
                session.on_partition(partition, &mut ledger, received_at)?;
            }
        }
    }
}

/// An incremental fetch session (KIP-227). If the broker declines it, every request lists all partitions.
struct FetchSession {
    id: i32,
    epoch: i32,
    offsets: BTreeMap<i32, i64>,
    /// The partitions whose offset has changed since the last request.
    advanced: Vec<FetchPartition>,
}

impl FetchSession {
    fn new(partitions: &[i32]) -> FetchSession {
        FetchSession {
            id: 0,
            epoch: 0,
            offsets: partitions.iter().map(|index| (*index, 0)).collect(),
            advanced: Vec::new(),
        }
    }

    fn next_request(&mut self, topic_id: Uuid) -> FetchRequest<'static> {
        let mut partitions = std::mem::take(&mut self.advanced);
        if self.id == 0 {
            let all = self.offsets.iter();
            partitions = Vec::from_iter(all.map(|(index, offset)| fetch_from(*index, *offset)));
        }

        let topic = (!partitions.is_empty()).then(|| FetchTopic {
            topic_id,
            partitions,
            ..FetchTopic::default()
        });
        FetchRequest {
            replica_id: -1,
            max_wait_ms: FETCH_MAX_WAIT_MS,
            min_bytes: 1,
            max_bytes: FETCH_MAX_BYTES,
            session_id: self.id,
            session_epoch: self.epoch,
            topics: topic.into_iter().collect(),
            ..FetchRequest::default()
        }
    }

    fn on_response(&mut self, session_id: i32) {
        self.id = session_id;
        self.epoch = if session_id == 0 { 0 } else { self.epoch + 1 };
    }

    fn on_partition(
        &mut self,
        partition: &PartitionData<'_>,
        ledger: &mut Ledger,
        received_at: Instant,
    ) -> io::Result<()> {
        let index = partition.partition_index;
        check(partition.error_code, || {
            format!("Fetch from partition {index}")
        })?;

        let Records::Bytes(records) = &partition.records else {
            return Ok(());
        };
        let Some(offset) = self.offsets.get_mut(&index) else {
            return Err(io::Error::other(format!(
                "partition {index} was not fetched"
            )));
        };

        let fetch_offset = *offset;
        for batch in Batches::new(records) {
            let batch = match batch {
                Ok(batch) => batch,
                // The size limit can cut the last batch.
                Err(BatchError::Truncated { .. }) => break,
                Err(error) => return Err(io::Error::other(error)),
            };

            let base_offset = batch.header.base_offset.0;
            if base_offset != *offset {
                return Err(io::Error::other(format!(
                    "partition {index} returned offset {base_offset} instead of {offset}"
                )));
            }

            ledger.on_consumed(index, &batch, received_at)?;
            *offset = batch.header.next_offset().0;
        }

        if *offset != fetch_offset {
            self.advanced.push(fetch_from(index, *offset));
        }
        Ok(())
    }
}

fn fetch_from(partition: i32, fetch_offset: i64) -> FetchPartition {
    FetchPartition {
        partition,
        fetch_offset,
        partition_max_bytes: PARTITION_MAX_BYTES,
        ..FetchPartition::default()
    }
}

fn call<'c, R: Request + Encode>(
    connection: &'c mut Connection,
    request: &R,
    version: i16,
) -> io::Result<R::Response<'c>> {
    connection.write(&encode(request, version)?)?;
    receive::<R>(connection, version)
}

/// Responses arrive in order, so all requests have the same correlation ID.
fn encode<R: Request + Encode>(request: &R, version: i16) -> io::Result<Vec<u8>> {
    frame::encode_request(R::KEY, version, 0, Some(CLIENT_ID), request).map_err(io::Error::other)
}

fn receive<R: Request>(connection: &mut Connection, version: i16) -> io::Result<R::Response<'_>> {
    let mut reader = Reader::new(connection.read_frame()?);

    frame::decode_response_header(&mut reader, R::KEY, version).map_err(io::Error::other)?;
    Decode::decode(&mut reader, version).map_err(io::Error::other)
}

fn check(error_code: i16, operation: impl FnOnce() -> String) -> io::Result<()> {
    if error_code == 0 {
        return Ok(());
    }

    let name = ErrorCode::from_code(error_code).map_or("an unknown error", ErrorCode::name);
    Err(io::Error::other(format!(
        "{} failed with {name}",
        operation()
    )))
}
