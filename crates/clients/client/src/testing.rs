//! An in-memory mock broker that listens on real sockets. It checks sequence numbers as Kafka does, and tests can make
//! it inject faults.

mod transactions;

use crate::{Client, ClientOptions};
use network::{
    ConnectionContext, ConnectionInfo, ConnectionQuotas, Listener, ListenerOptions,
    OutgoingResponse, QuotaLimits, Reply, Service,
};
use protocol::messages::api_versions_response::{
    ApiVersion, ApiVersionsResponse, FinalizedFeatureKey,
};
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response::{
    AbortedTransaction, FetchResponse, FetchableTopicResponse, PartitionData,
};
use protocol::messages::list_offsets_request::ListOffsetsRequest;
use protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use protocol::messages::metadata_response::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use protocol::messages::produce_request::ProduceRequest;
use protocol::messages::produce_response::{
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use protocol::wire::{Decode, Encode, Reader, Records, Writer};
use protocol::{ApiKey, frame};
use record::{BatchHeader, Batches};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::rc::Rc;
use types::ErrorCode;

/// The fault to inject for one Produce request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProduceFault {
    /// No fault.
    None,
    /// Respond with this code without appending.
    Code(ErrorCode),
    /// Close the connection before appending.
    CloseBeforeAppend,
    /// Close the connection after appending.
    CloseAfterAppend,
    /// Append but never respond.
    NoResponse,
}

#[derive(Clone, Default)]
pub(crate) struct MockPartition {
    pub(crate) log: Vec<u8>,
    pub(crate) start: i64,
    pub(crate) end: i64,
    pub(crate) aborted: Vec<AbortedTransaction>,
    pub(crate) is_leaderless: bool,
    /// The number of leader changes so far. Leadership alternates between brokers 1 and 2, which share one address.
    pub(crate) leader_change_count: i32,
    /// The next expected sequence number, by producer ID and epoch.
    next_sequence: BTreeMap<(i64, i16), i32>,
}

#[derive(Default)]
pub(crate) struct MockBrokerState {
    pub(crate) partitions: Vec<MockPartition>,
    /// Faults for the next Produce requests, in order. Later requests succeed.
    pub(crate) faults: VecDeque<ProduceFault>,
    /// Number of upcoming fetches that close the connection instead of responding.
    pub(crate) fetches_to_drop: usize,
    pub(crate) fetch_count: usize,
    /// The advertised address, if it differs from the listening address.
    pub(crate) advertised_address: Option<SocketAddr>,
    /// The highest supported version by API key. Other APIs support all stable versions.
    pub(crate) max_versions: BTreeMap<i16, i16>,
    /// Unsupported APIs.
    pub(crate) unsupported_apis: Vec<ApiKey>,
    pub(crate) versions_seen: BTreeMap<i16, i16>,
    pub(crate) produce_count: usize,
    /// The finalized level of `transaction.version`.
    pub(crate) transaction_version: i16,
    /// Descriptions of the requests that the coordinators received.
    pub(crate) coordinator_requests: Vec<String>,
    /// Epoch of the transactional producer.
    epoch: i16,
}

pub(crate) struct MockBroker {
    pub(crate) state: RefCell<MockBrokerState>,
    address: RefCell<Option<SocketAddr>>,
}

pub(crate) const TOPIC: &str = "t";

impl MockBroker {
    fn metadata(&self) -> MetadataResponse<'static> {
        let state = self.state.borrow();
        let address = state.advertised_address.unwrap_or_else(|| {
            self.address
                .borrow()
                .expect("the broker should be listening")
        });
        let partition = |(index, partition): (usize, &MockPartition)| MetadataResponsePartition {
            partition_index: index as i32,
            leader_id: if partition.is_leaderless {
                -1
            } else {
                1 + partition.leader_change_count % 2
            },
            leader_epoch: partition.leader_change_count,
            replica_nodes: vec![1],
            isr_nodes: vec![1],
            ..MetadataResponsePartition::default()
        };
        let broker = |node_id| MetadataResponseBroker {
            node_id,
            host: address.ip().to_string().into(),
            port: i32::from(address.port()),
            ..MetadataResponseBroker::default()
        };
        let has_second = state
            .partitions
            .iter()
            .any(|partition| partition.leader_change_count > 0);
        MetadataResponse {
            brokers: (1..=1 + i32::from(has_second)).map(broker).collect(),
            controller_id: 1,
            topics: vec![MetadataResponseTopic {
                name: Some(TOPIC.into()),
                partitions: state.partitions.iter().enumerate().map(partition).collect(),
                ..MetadataResponseTopic::default()
            }],
            ..MetadataResponse::default()
        }
    }

    fn api_versions_response(&self) -> ApiVersionsResponse<'static> {
        let state = self.state.borrow();
        let keys = ApiKey::ALL
            .iter()
            .filter(|key| !state.unsupported_apis.contains(key));
        let ranges = keys.filter_map(|key| {
            let stable = key.stable_versions()?;
            let max_version = state
                .max_versions
                .get(&key.code())
                .copied()
                .unwrap_or(*stable.end());
            Some(ApiVersion {
                api_key: key.code(),
                min_version: *stable.start(),
                max_version,
                ..ApiVersion::default()
            })
        });
        let transactions = FinalizedFeatureKey {
            name: "transaction.version".into(),
            max_version_level: state.transaction_version,
            ..FinalizedFeatureKey::default()
        };
        let finalized_features = vec![transactions];
        ApiVersionsResponse {
            api_keys: ranges.collect(),
            finalized_features,
            ..ApiVersionsResponse::default()
        }
    }

    /// Appends a batch, or rejects it as duplicate or out of order, as Kafka's producer state does.
    fn append(partition: &mut MockPartition, bytes: &[u8]) -> Result<i64, ErrorCode> {
        let header = BatchHeader::parse(bytes).map_err(|_| ErrorCode::CorruptMessage)?;
        if header.has_producer_id() {
            let next = partition
                .next_sequence
                .entry((header.producer_id.0, header.producer_epoch.0))
                .or_insert(0);
            if header.base_sequence < *next {
                return Err(ErrorCode::DuplicateSequenceNumber);
            }
            if header.base_sequence > *next {
                return Err(ErrorCode::OutOfOrderSequenceNumber);
            }
            *next = header.last_sequence() + 1;
        }
        let base = partition.end;
        partition.push(bytes);
        Ok(base)
    }

    fn produce(
        &self,
        request: &ProduceRequest<'_>,
    ) -> Result<ProduceResponse<'static>, &'static str> {
        let mut state = self.state.borrow_mut();
        state.produce_count += 1;
        let fault = state.faults.pop_front().unwrap_or(ProduceFault::None);
        if fault == ProduceFault::CloseBeforeAppend {
            return Err("before");
        }
        let mut responses = Vec::new();
        for topic in &request.topic_data {
            let mut results = Vec::new();
            for data in &topic.partition_data {
                let Records::Bytes(bytes) = &data.records else {
                    continue;
                };
                let result = match fault {
                    ProduceFault::Code(code) => Err(code),
                    _ => MockBroker::append(&mut state.partitions[data.index as usize], bytes),
                };
                results.push(PartitionProduceResponse {
                    index: data.index,
                    error_code: result.err().map_or(0, ErrorCode::code),
                    base_offset: result.unwrap_or(-1),
                    ..PartitionProduceResponse::default()
                });
            }
            let name = topic.name.to_string().into();
            responses.push(TopicProduceResponse {
                name,
                partition_responses: results,
                ..TopicProduceResponse::default()
            });
        }
        if matches!(fault, ProduceFault::CloseAfterAppend) {
            Err("after")
        } else {
            Ok(ProduceResponse {
                responses,
                ..ProduceResponse::default()
            })
        }
    }

    fn fetch(&self, request: &FetchRequest<'_>) -> (FetchResponse<'static>, bool) {
        let state = self.state.borrow();
        let mut something = false;
        let responses = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|requested| {
                let partition = &state.partitions[requested.partition as usize];
                let mut data = PartitionData {
                    partition_index: requested.partition,
                    high_watermark: partition.end,
                    last_stable_offset: partition.end,
                    aborted_transactions: Some(partition.aborted.clone()),
                    ..PartitionData::default()
                };
                if requested.fetch_offset < partition.start
                    || requested.fetch_offset > partition.end
                {
                    data.error_code = ErrorCode::OffsetOutOfRange.code();
                    something = true;
                } else {
                    let bytes = partition.read_from(
                        requested.fetch_offset,
                        requested.partition_max_bytes as usize,
                        !something,
                    );
                    something |= !bytes.is_empty();
                    data.records = Records::Bytes(bytes.into());
                }
                data
            });
            let topic_name = topic.topic.to_string().into();
            FetchableTopicResponse {
                topic: topic_name,
                partitions: partitions.collect(),
                ..FetchableTopicResponse::default()
            }
        });
        let responses: Vec<_> = responses.collect();
        (
            FetchResponse {
                responses,
                ..FetchResponse::default()
            },
            something,
        )
    }

    fn list_offsets(&self, request: &ListOffsetsRequest<'_>) -> ListOffsetsResponse<'static> {
        let state = self.state.borrow();
        let to_response =
            |requested: &protocol::messages::list_offsets_request::ListOffsetsPartition| {
                let partition = &state.partitions[requested.partition_index as usize];
                let offset = if requested.timestamp == -2 {
                    partition.start
                } else {
                    partition.end
                };
                ListOffsetsPartitionResponse {
                    partition_index: requested.partition_index,
                    offset,
                    ..Default::default()
                }
            };
        let topic = |topic: &protocol::messages::list_offsets_request::ListOffsetsTopic<'_>| {
            ListOffsetsTopicResponse {
                name: topic.name.to_string().into(),
                partitions: topic.partitions.iter().map(to_response).collect(),
                ..Default::default()
            }
        };
        ListOffsetsResponse {
            topics: request.topics.iter().map(topic).collect(),
            ..Default::default()
        }
    }
}

impl MockPartition {
    /// Appends a batch and assigns it the next offset, as a leader does.
    pub(crate) fn push(&mut self, batch: &[u8]) {
        let header = BatchHeader::parse(batch).expect("the batch header should parse");
        let mut bytes = batch.to_vec();
        bytes[..8].copy_from_slice(&self.end.to_be_bytes());
        self.end += i64::from(header.last_offset_delta) + 1;
        self.log.extend(bytes);
    }

    /// Returns the batches starting with the one that contains `offset`. Like a broker, truncates at `bytes_max` but
    /// never within the first batch. A larger first batch is returned only if it is the first of the response.
    fn read_from(&self, offset: i64, bytes_max: usize, is_first: bool) -> Vec<u8> {
        let mut position = 0;
        for batch in Batches::new(&self.log) {
            let header = batch.expect("the batch header should parse").header;
            if header.last_offset().0 >= offset {
                if header.size > bytes_max && !is_first {
                    break;
                }

                let len = bytes_max.max(header.size).min(self.log.len() - position);
                return self.log[position..position + len].to_vec();
            }
            position += header.size;
        }
        Vec::new()
    }

    /// Returns the values of all records.
    pub(crate) fn values(&self) -> Vec<String> {
        let mut values = Vec::new();
        let mut scratch = Vec::new();
        for batch in Batches::new(&self.log) {
            for record in batch
                .expect("the batch header should parse")
                .records(&mut scratch, 1 << 20)
                .expect("records")
            {
                let value = record
                    .expect("the record should decode")
                    .value
                    .unwrap_or_default();
                values.push(String::from_utf8(value.to_vec()).expect("text"));
            }
        }
        values
    }
}

/// Wraps the mock broker so that it can implement the network service trait. The orphan rule forbids implementing that
/// trait directly for `Rc<MockBroker>`.
struct BrokerService(Rc<MockBroker>);

impl Service for BrokerService {
    type Session = ();

    fn create_session(&self, _: &ConnectionInfo) {}

    fn call(&self, _: &mut ConnectionContext<()>, bytes: &[u8]) -> Reply {
        let mut reader = Reader::new(bytes);
        let header =
            frame::decode_request_header(&mut reader).expect("the request header should decode");
        let (key, version, id) = (
            ApiKey::from_code(header.key).expect("the API key should be known"),
            header.version,
            header.correlation_id,
        );
        self.0
            .state
            .borrow_mut()
            .versions_seen
            .insert(header.key, version);
        if key == ApiKey::ApiVersions
            && self
                .0
                .state
                .borrow()
                .max_versions
                .get(&18)
                .is_some_and(|newest| version > *newest)
        {
            let failed = ApiVersionsResponse {
                error_code: ErrorCode::UnsupportedVersion.code(),
                ..self.0.api_versions_response()
            };
            return Reply::Ready(encode_response(key, 0, id, &failed));
        }
        match key {
            ApiKey::ApiVersions => Reply::Ready(encode_response(
                key,
                version,
                id,
                &self.0.api_versions_response(),
            )),
            ApiKey::Metadata => Reply::Ready(encode_response(key, version, id, &self.0.metadata())),
            ApiKey::ListOffsets => {
                let request = ListOffsetsRequest::decode(&mut reader, version)
                    .expect("the request should decode");
                Reply::Ready(encode_response(
                    key,
                    version,
                    id,
                    &self.0.list_offsets(&request),
                ))
            }
            ApiKey::Produce => {
                let request = ProduceRequest::decode(&mut reader, version)
                    .expect("the request should decode");
                let no_response =
                    self.0.state.borrow().faults.front() == Some(&ProduceFault::NoResponse);
                match self.0.produce(&request) {
                    Ok(_) if no_response => Reply::Deferred(Box::pin(std::future::pending())),
                    Ok(_) if request.acks == 0 => Reply::NoResponse,
                    Ok(response) => Reply::Ready(encode_response(key, version, id, &response)),
                    Err(reason) => Reply::Close(reason.to_owned()),
                }
            }
            ApiKey::Fetch => {
                let mut state = self.0.state.borrow_mut();
                state.fetch_count += 1;
                if state.fetches_to_drop > 0 {
                    state.fetches_to_drop -= 1;
                    return Reply::Close("injected fault".to_owned());
                }
                drop(state);
                let request = FetchRequest::decode(&mut reader, version)
                    .expect("the request should decode")
                    .into_owned();
                respond_to_fetch(&self.0, request, version, id)
            }
            other => {
                let resp = self
                    .0
                    .handle_coordinator_request(other, version, id, &mut reader);
                resp.unwrap_or_else(|| Reply::Close(format!("{} is not supported", other.name())))
            }
        }
    }
}

fn respond_to_fetch(
    broker: &Rc<MockBroker>,
    request: FetchRequest<'static>,
    version: i16,
    id: i32,
) -> Reply {
    let (response, something) = broker.fetch(&request);
    if something {
        return Reply::Ready(encode_response(ApiKey::Fetch, version, id, &response));
    }
    let broker = Rc::clone(broker);
    Reply::Deferred(Box::pin(async move {
        tokio::time::sleep(tokio::time::Duration::from_millis(
            request.max_wait_ms as u64,
        ))
        .await;
        Some(encode_response(
            ApiKey::Fetch,
            version,
            id,
            &broker.fetch(&request).0,
        ))
    }))
}

fn encode_response(key: ApiKey, version: i16, id: i32, response: &impl Encode) -> OutgoingResponse {
    let mut writer = Writer::default();
    frame::encode_response(id, key, version, response, &mut writer).expect("encodes");
    OutgoingResponse::from_bytes(writer.buf)
}

/// Runs `test` with a broker that has `partitions` partitions and a client connected to it.
pub(crate) async fn with_broker(
    partitions: usize,
    prepare: impl FnOnce(&mut MockBrokerState),
    test: impl AsyncFnOnce(Client, Rc<MockBroker>),
) {
    let local = tokio::task::LocalSet::new();
    let mut state = MockBrokerState::default();
    state
        .partitions
        .resize_with(partitions, MockPartition::default);
    // The mock broker does not assign topic IDs, so its responses identify topics by name.
    prepare(&mut state);
    let broker = Rc::new(MockBroker {
        state: RefCell::new(state),
        address: RefCell::new(None),
    });
    let run = async {
        let options = ListenerOptions::new("TEST", ConnectionQuotas::new(QuotaLimits::default()));
        let listener = Listener::bind(
            "127.0.0.1:0".parse().expect("the address should parse"),
            options,
        )
        .expect("loopback");
        let address = listener.local_addr().expect("bound");
        *broker.address.borrow_mut() = Some(address);
        let (_trigger, shutdown) = network::ShutdownTrigger::new();
        let (acceptor, loops) = listener.split(1);
        let shutdown_signal = shutdown.clone();
        tokio::task::spawn_local(
            async move { acceptor.run(shutdown_signal).await.expect("accepts") },
        );
        for connection_loop in loops {
            tokio::task::spawn_local(
                connection_loop.run(Rc::new(BrokerService(Rc::clone(&broker))), shutdown.clone()),
            );
        }
        let client = Client::connect(&address.to_string(), ClientOptions::default())
            .await
            .expect("connects");
        test(client, Rc::clone(&broker)).await;
    };
    local.run_until(run).await;
}
