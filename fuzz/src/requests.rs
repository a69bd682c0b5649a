//! Structure-aware fuzzing of a node: sends well-formed requests of every API, with some fields set to extreme
//! (boundary or oversized) values. A node is formatted at random feature levels and receives [`REQUESTS_PER_INPUT`]
//! requests on its broker and controller listeners. It is restarted between requests and at the end. No request may
//! stop the node, prevent it from restarting, or break its metrics page. Requests are generated from
//! `wire-protocol/rpc.txt`, so a new API or field is covered without a change here.

mod schema;
mod values;
mod wire;

use crate::heap::with_heap_limit;
use crate::input::FuzzInput;
use crate::node::{
    CLUSTER_ID, DIRECTORY_ID, InputClock, LOG_DIR, build_node_environment, format_storage,
};
use config::{NodeConfig, Properties};
use metadata::MetadataVersion;
use network::{OutgoingResponse, Reply};
use partition_log::FaultyMemDisk;
use protocol::ApiKey;
use schema::MESSAGES;
use server::{SteppedConnection, SteppedNode};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::runtime::Runtime;
use types::{Clock, SeededRng, Uuid};
use values::{FieldValueGenerator, LearnedValues};
use wire::MessageFormat;

/// The number of random requests for each input.
pub const REQUESTS_PER_INPUT: usize = 100;
/// The memory that the requests of one input may make the node use.
const NODE_BYTES: usize = 512 << 20;
const SECOND_LOG_DIR: &str = "/e";
const BROKER_PORT: u16 = 9092;
const CONTROLLER_PORT: u16 = 9093;

/// Ordinary requests that create topics, coordinators and a producer. They give the fuzzer valid state to start from.
const SETUP_REQUESTS: &str = "CreateTopics CreateTopics FindCoordinator FindCoordinator FindCoordinator InitProducerId Produce Produce";

/// Typical request sequences, in the order in which a real client sends them. Each word is an API name or part of one.
/// A fuzz input mostly follows one sequence, because that exercises more of the broker than picking APIs at random.
const API_SEQUENCES: [&str; 9] = [
    "",
    "JoinGroup JoinGroup SyncGroup Heartbeat OffsetCommit OffsetFetch Groups OffsetDelete LeaveGroup",
    "ConsumerGroupHeartbeat ConsumerGroupHeartbeat OffsetCommit Produce OffsetFetch ConsumerGroup JoinGroup",
    "StreamsGroupHeartbeat StreamsGroupHeartbeat Streams OffsetCommit",
    "ShareGroupHeartbeat ShareGroupHeartbeat ShareFetch Produce ShareFetch ShareAcknowledge Share IncrementalAlterConfigs",
    "InitProducerId AddPartitionsToTxn Produce AddOffsetsToTxn TxnOffsetCommit Transactions Txn EndTxn Features",
    "IncrementalAlterConfigs Produce Fetch AlterConfigs DeleteRecords ListOffsets LogDirs Topics",
    "BrokerRegistration BrokerHeartbeat CreateTopics Partition Broker Quorum Vote Controller ElectLeaders Dirs",
    "CreateDelegationToken Token Acls Quotas Scram IncrementalAlterConfigs GetTelemetry PushTelemetry UpdateFeatures",
];

/// Fuzzes a node with generated requests. The first four bytes of the input are the random seed for the node, and each
/// following group of four bytes is the random seed for one request. If the first byte is even, a hash of the whole
/// input is mixed into every seed, so that mutating any byte changes all requests.
pub fn fuzz_requests(data: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    let runtime = runtime.expect("the runtime should build");
    let _inside = runtime.enter();
    let hash = |start: u64, bytes: &[u8]| {
        bytes.iter().fold(start, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        })
    };
    let salt = if data.first().is_none_or(|byte| byte % 2 == 0) {
        hash(1, data)
    } else {
        0
    };
    let mut take = FuzzInput(data);
    let mut seed = |number: usize| SeededRng::new(hash(salt ^ number as u64, take.read_bytes(4)));
    std::sync::LazyLock::force(&MESSAGES);
    with_heap_limit(data.len(), NODE_BYTES, || {
        let mut rng = seed(REQUESTS_PER_INPUT);
        let mut run = FuzzRun::with_formatted_storage(&runtime, &mut rng);
        let mut theme = API_SEQUENCES[rng.below(API_SEQUENCES.len() as u64) as usize]
            .split(' ')
            .cycle();
        let mut node = run.start();
        for name in SETUP_REQUESTS.split(' ') {
            run.send(
                &mut node,
                choose_api(name, &mut rng),
                None,
                SeededRng::new(rng.next_u64()),
            );
        }
        for number in 0..REQUESTS_PER_INPUT {
            let mut rng = seed(number);
            let part = if rng.below(6) == 0 {
                None
            } else {
                theme.nth(usize::from(rng.below(6) == 0))
            };
            let api = choose_api(part.unwrap_or_default(), &mut rng);
            let rarity = [u64::MAX, 30, 20, 6][rng.below(4) as usize];
            let pause_ms = if rng.below(25) == 0 {
                [1000, 11_000, 70_000, 700_000_000][rng.below(4) as usize]
            } else {
                1
            };
            let restart = rng.below(100);
            run.send(&mut node, api, Some(rarity), rng);
            run.advance_time(&mut node, pause_ms);
            if restart < 2 || number == REQUESTS_PER_INPUT - 1 {
                node = run.restart(node, restart % 2 == 0);
            }
        }
    });
}

/// Returns the API named `part`, or a random one whose name contains it.
fn choose_api(part: &str, rng: &mut SeededRng) -> ApiKey {
    if let Some(api) = ApiKey::ALL.iter().find(|api| api.name() == part) {
        return *api;
    }
    let is_candidate = |api: &&ApiKey| api.stable_versions().is_some() && api.name().contains(part);
    let candidates: Vec<&ApiKey> = ApiKey::ALL.iter().filter(is_candidate).collect();
    *candidates[rng.below(candidates.len() as u64) as usize]
}

/// The state of a fuzz run that is kept when the node restarts.
struct FuzzRun<'a> {
    runtime: &'a Runtime,
    disk: FaultyMemDisk,
    clock: Arc<InputClock>,
    learned_values: LearnedValues,
    has_authorizer: bool,
    has_second_dir: bool,
    start_count: u64,
}

type PendingResponse = Pin<Box<dyn Future<Output = Option<OutgoingResponse>>>>;

/// A running node. Fields drop in order, so the node is dropped last.
struct Node {
    pending_requests: Vec<(ApiKey, i16, PendingResponse)>,
    /// Connections to the broker listener and the controller listener.
    connections: [SteppedConnection; 2],
    _lag_sampler_stop_sender: tokio::sync::oneshot::Sender<()>,
    stepped_node: SteppedNode,
}

impl<'a> FuzzRun<'a> {
    fn with_formatted_storage(runtime: &'a Runtime, rng: &mut SeededRng) -> FuzzRun<'a> {
        let (oldest, latest) = (
            MetadataVersion::MINIMUM.level(),
            MetadataVersion::LATEST.level(),
        );
        let level = if rng.below(4) == 0 {
            oldest + rng.below((latest - oldest + 1) as u64) as i16
        } else {
            latest
        };
        let version =
            MetadataVersion::from_level(level).expect("the feature level should be supported");
        let mut levels = vec![raft_runtime::feature_level(
            metadata::METADATA_VERSION,
            level,
        )];
        for (name, default) in version.initial_features() {
            let level = if rng.below(6) == 0 {
                rng.below(default as u64 + 1) as i16
            } else {
                default
            };
            levels.extend((level > 0).then(|| raft_runtime::feature_level(name, level)));
        }
        let disk = FaultyMemDisk::new(rng.next_u64());
        format_storage(&disk, &levels);
        if version.has_directories() {
            let log_dirs = [(Path::new(SECOND_LOG_DIR), Uuid(666))];
            raft_runtime::format_log_dirs(&disk, CLUSTER_ID, 1, &log_dirs, None)
                .expect("the in-memory disk should not fail");
        }
        let has_authorizer = rng.below(2) == 0;
        let has_second_dir = version.has_directories();
        FuzzRun {
            runtime,
            disk,
            clock: Arc::default(),
            learned_values: LearnedValues::default(),
            has_authorizer,
            has_second_dir,
            start_count: 0,
        }
    }

    fn config(&self) -> NodeConfig {
        let mut properties = Properties::parse(include_str!("requests/node.properties"));
        properties.set(
            "log.dirs",
            if self.has_second_dir {
                format!("{LOG_DIR},{SECOND_LOG_DIR}")
            } else {
                LOG_DIR.to_owned()
            },
        );
        if self.has_authorizer {
            properties.set(
                "authorizer.class.name",
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            );
        }
        NodeConfig::from_properties(&properties)
            .expect("the configuration should be valid")
            .config
    }

    fn start(&mut self) -> Node {
        self.start_count += 1;
        let environment = server::NodeEnvironment {
            seed: self.start_count,
            ..build_node_environment(&self.disk, &self.clock)
        };
        let mut stepped_node =
            SteppedNode::start(self.config(), &environment).expect("the node should start");
        let connections =
            [BROKER_PORT, CONTROLLER_PORT].map(|port| connect(&mut stepped_node, port));
        let mut node = Node {
            pending_requests: Vec::new(),
            connections,
            _lag_sampler_stop_sender: stepped_node.start_lag_sampler(),
            stepped_node,
        };
        self.advance_time(&mut node, 1);
        assert!(
            node.stepped_node.is_ready(),
            "the node should be ready after starting"
        );
        node
    }

    /// Scrapes the metrics, then kills the node or cuts its power, and starts it again.
    fn restart(&mut self, mut node: Node, loses_power: bool) -> Node {
        let mut scrape = Box::pin(node.stepped_node.scrape_metrics());
        let is_scraped = (0..100).any(|_| {
            let is_ready = node.connections[0]
                .poll_response(scrape.as_mut(), &mut Context::from_waker(Waker::noop()))
                .is_ready();
            self.advance_time(&mut node, 200);
            is_ready
        });
        assert!(is_scraped, "the metrics page should render");
        drop((scrape, node));
        if loses_power {
            self.disk = self.disk.crash();
        }
        self.start()
    }

    /// Generates and sends one request. On average, one in `fields_per_extreme_value` of its fields gets an extreme
    /// value. If `fields_per_extreme_value` is `None`, sends an ordinary request that sets up state.
    fn send(
        &mut self,
        node: &mut Node,
        api: ApiKey,
        fields_per_extreme_value: Option<u64>,
        mut rng: SeededRng,
    ) {
        let versions = api.stable_versions().expect("the API should be supported");
        let older = rng.below(versions.len() as u64) as i16
            * i16::from(fields_per_extreme_value.is_some() && rng.below(2) == 0);
        let version = versions.end() - older;
        let listener = usize::from(
            !api.on_broker()
                || (api.on_controller() && fields_per_extreme_value.is_some() && rng.below(4) == 0),
        );
        let message = &MESSAGES[&*format!("{}Request", api.name())];
        let mut frame = [
            &api.code().to_be_bytes()[..],
            &version.to_be_bytes(),
            &[0; 4],
            b"\0\x01c",
        ]
        .concat();
        frame.extend(message.flexible.contains(&version).then_some(0));
        let (image, quorum_epoch) = (
            node.stepped_node.metadata(),
            i64::from(node.stepped_node.quorum_status().epoch.0),
        );
        let (learned_values, now, choices) = (
            &mut self.learned_values,
            self.clock.wall_time(),
            Default::default(),
        );
        let mut values = FieldValueGenerator {
            rng,
            fields_per_extreme_value,
            api: api.name(),
            learned_values,
            image: &image,
            quorum_epoch,
            now,
            choices,
        };
        MessageFormat::new(message, version).write(&mut frame, &message.fields, "", &mut values);
        match node.connections[listener].send_frame(&frame) {
            Reply::Close(reason) | Reply::RespondAndClose(_, reason) => {
                assert!(
                    !reason.contains("failed to decode"),
                    "the generated request should be well-formed: {reason}"
                );
                node.connections[listener] = connect(
                    &mut node.stepped_node,
                    [BROKER_PORT, CONTROLLER_PORT][listener],
                );
            }
            reply => node.pending_requests.push((
                api,
                version,
                Box::pin(crate::node::await_response(reply)),
            )),
        }
        self.advance_time(node, 0);
    }

    /// Advances the clocks and runs the node's background work.
    fn advance_time(&mut self, node: &mut Node, millis: u64) {
        self.clock.advance(millis);
        self.runtime
            .block_on(tokio::time::advance(Duration::from_millis(millis)));
        for _ in 0..2 {
            let Node {
                pending_requests,
                connections,
                stepped_node,
                ..
            } = node;
            pending_requests.retain_mut(|(api, version, pending)| {
                match connections[0]
                    .poll_response(pending.as_mut(), &mut Context::from_waker(Waker::noop()))
                {
                    Poll::Ready(response) => response.iter().for_each(|one| {
                        learn_from_response(*api, *version, one, &mut self.learned_values)
                    }),
                    Poll::Pending => return true,
                }
                false
            });
            stepped_node.step_quorum();
            stepped_node.run_tasks();
            crate::node::step_node(stepped_node);
        }
        if millis > 1 {
            (0..node.stepped_node.log_dirs())
                .for_each(|dir| _ = node.stepped_node.compact_one_log(dir));
            node.stepped_node.move_replicas();
        }
        assert_eq!(
            node.stepped_node.failure_reason(),
            None,
            "a request should not be able to stop the node"
        );
    }
}

/// Connects to a listener. On the broker listener, the client also authenticates, because the delegation token APIs
/// require an authenticated client.
fn connect(node: &mut SteppedNode, port: u16) -> SteppedConnection {
    let mut connection = node
        .connect_to_port(port, ([127, 0, 0, 1], 4242).into())
        .expect("the port should have a listener");
    if port == BROKER_PORT {
        connection.send_frame(b"\0\x11\0\0\0\0\0\0\xff\xff\0\x05PLAIN");
        connection.send_frame(b"\0admin\0secret");
    }
    connection
}

fn learn_from_response(
    api: ApiKey,
    version: i16,
    response: &OutgoingResponse,
    known: &mut LearnedValues,
) {
    let message = &MESSAGES[&*format!("{}Response", api.name())];
    let has_tags = message.flexible.contains(&version) && api != ApiKey::ApiVersions;
    let mut body = FuzzInput(&response.bytes[8 + usize::from(has_tags)..]);
    let mut read = Vec::new();
    let is_complete =
        MessageFormat::new(message, version).read(&mut body, &message.fields, &mut read);
    known.record_response(api.name(), read);
    assert!(
        !is_complete || body.is_empty(),
        "the {} v{version} response should match its schema",
        api.name()
    );
}
