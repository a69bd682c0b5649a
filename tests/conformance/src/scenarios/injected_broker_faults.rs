//! Checks that the conformance tests detect broker bugs. Each test here injects one specific fault. A test case from
//! `tests/conformance/table` must then fail for every client, at the expected command and for the expected reason.
//!
//! A proxy injects the faults (`tests/conformance/src/proxy.rs`). The exception is the wrong partitioner hash, which
//! uses clients configured with a different partitioner. As a baseline, all clients must pass the same test cases
//! through a proxy that injects no fault.

use super::table;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use conformance::node::Node;
use conformance::proxy::{Proxy, ProxyFault};
use conformance::table_peer::{CLIENT_LIBRARIES, TablePeer};
use conformance::wire;
use std::io::Write;
use std::net::TcpStream;
use std::path::PathBuf;

const HEARTBEAT_API_KEY: i16 = 12;
const OFFSET_COMMIT: i16 = 8;
const ILLEGAL_GENERATION: i16 = 22;

const HEADERS_SCENARIO_ROW: &str = "nulls_and_headers";
const IDEMPOTENT_ROW: &str = "idempotent";
const COMMIT_ROW: &str = "group_resumes_from_committed_offset";

/// Each client's result for one test case from `tests/conformance/table`.
type ClientResults = Vec<(&'static str, Result<(), String>)>;

/// A node behind a fault-injecting proxy. The node advertises the proxy's address to clients.
struct ProxiedNode {
    node: Node,
    proxy: Proxy,
    data: PathBuf,
}

impl ProxiedNode {
    fn start(context: &ScenarioContext<'_>, mutant: ProxyFault) -> Result<ProxiedNode, TestError> {
        let port = context.reserve_port();
        let plan = table::with_table_configs(context.launch_config()?).behind_proxy(port);
        plan.format_storage(context, &[])?;
        let node = plan.start(context)?;
        let proxy = Proxy::start(port, &node.address, mutant)?;
        Ok(ProxiedNode {
            node,
            proxy,
            data: plan.data,
        })
    }

    /// Starts a test client for each of the given client libraries that is available.
    fn start_clients(
        &self,
        context: &ScenarioContext<'_>,
        families: &[&'static str],
        settings: &[&str],
    ) -> Result<Vec<TablePeer>, TestError> {
        let mut peers = Vec::new();
        for family in families {
            let peer = TablePeer::start(family, &self.proxy.address, settings, &context.dir);
            peers.extend(context.tool_or_skip(family, peer)?);
        }
        ensure(!peers.is_empty(), || "no client is available".to_owned())?;
        Ok(peers)
    }

    /// Runs the test case `name` from `tests/conformance/table` with each test client, and returns the results.
    fn run_scenario_row(
        &self,
        name: &str,
        peers: &mut [TablePeer],
    ) -> Result<ClientResults, TestError> {
        let rows = table::load_rows()?;
        let row = rows.iter().find(|row| row.name == name);
        let row = row.ok_or_else(|| TestError::Failed(format!("the table has no row {name}")))?;
        // Skip clients that do not support this test case.
        let peers = peers
            .iter_mut()
            .filter(|peer| row.skip_reason(peer.client_library).is_none())
            .collect::<Vec<_>>();
        let count = peers.len();
        // Run concurrently, because the clients spend time waiting for the broker and retrying.
        let done = std::thread::scope(|scope| {
            let run = |peer: &mut TablePeer| {
                (
                    peer.client_library,
                    row.run(peer, &crate::table::TargetNodes::single_node(&self.data)),
                )
            };
            let threads: Vec<_> = peers
                .into_iter()
                .map(|peer| scope.spawn(move || run(peer)))
                .collect();
            threads
                .into_iter()
                .filter_map(|thread| thread.join().ok())
                .collect::<Vec<_>>()
        });
        ensure(done.len() == count, || {
            "a peer's thread panicked".to_owned()
        })?;
        let describe = |result| match result {
            Ok(()) => Ok(()),
            Err(TestError::Failed(reason) | TestError::Skipped(reason)) => Err(reason),
        };
        Ok(done
            .into_iter()
            .map(|(family, result)| (family, describe(result)))
            .collect())
    }

    /// Checks that a test case from `tests/conformance/table` passes with every test client.
    fn expect_scenario_row_passes(
        &self,
        row: &str,
        peers: &mut [TablePeer],
    ) -> Result<(), TestError> {
        for (family, result) in self.run_scenario_row(row, peers)? {
            result
                .map_err(TestError::Failed)
                .context(format!("{row} by {family} through the proxy"))?;
        }
        Ok(())
    }

    /// Checks that a test case from `tests/conformance/table` fails for every given client library, with a message that
    /// contains all strings in `intended`.
    fn expect_scenario_row_fails(
        &self,
        context: &ScenarioContext<'_>,
        row: &str,
        families: &[&'static str],
        intended: &[&str],
    ) -> Result<(), TestError> {
        expect_scenario_row_fails(
            row,
            &self.run_scenario_row(row, &mut self.start_clients(context, families, &[])?)?,
            intended,
        )
    }
}

fn expect_scenario_row_fails(
    row: &str,
    ran: &ClientResults,
    intended: &[&str],
) -> Result<(), TestError> {
    ensure(!ran.is_empty(), || format!("no client supports {row}"))?;
    for (family, result) in ran {
        let Err(reason) = result else {
            return fail(format!("{row} by {family} passed on a broken broker"));
        };
        let matches = intended.iter().all(|part| reason.contains(part));
        ensure(matches, || {
            format!("{row} by {family} failed for a reason other than {intended:?}: {reason}")
        })?;
    }
    Ok(())
}

/// The baseline for the fault tests: the test cases that they expect to fail must pass when the proxy injects no fault.
pub(super) fn passes_without_fault(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::NoFault)?;
    let mut peers = broken.start_clients(context, CLIENT_LIBRARIES, &[])?;
    for row in [
        "from_an_offset",
        "acks_all",
        "keys_choose_partitions_as_murmur2_does",
        HEADERS_SCENARIO_ROW,
        IDEMPOTENT_ROW,
        COMMIT_ROW,
    ] {
        broken.expect_scenario_row_passes(row, &mut peers)?;
    }
    check_stale_generation_rejected(&broken)?;
    broken.node.stop()
}

/// The baseline for the test in which the proxy strips producer IDs. The proxy drops Produce responses here too, but it
/// keeps the producer IDs. The broker therefore deduplicates the retries, and the test case passes.
pub(super) fn tolerates_lost_responses(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::LostResponses)?;
    let mut peers = broken.start_clients(context, CLIENT_LIBRARIES, &[])?;
    broken.expect_scenario_row_passes(IDEMPOTENT_ROW, &mut peers)?;
    broken.node.stop()
}

pub(super) fn detects_stripped_producer_ids(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::StrippedProducerIds)?;
    broken.expect_scenario_row_fails(
        context,
        IDEMPOTENT_ROW,
        CLIENT_LIBRARIES,
        &["`send", "line 1: `sent 0 1` where `sent 0 0`"],
    )?;
    broken.node.stop()
}

pub(super) fn detects_shifted_timestamps(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::ShiftedTimestamps)?;
    let intended = [
        "`read",
        "line 1: `record 0 0 key=~ value=a ts=1700000000002 ",
        "value=a ts=1700000000001 ",
    ];
    broken.expect_scenario_row_fails(context, "from_an_offset", CLIENT_LIBRARIES, &intended)?;
    broken.node.stop()
}

pub(super) fn detects_dropped_headers(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::DroppedHeaders)?;
    let intended = [
        "`read",
        "line 4: `record 0 3 ",
        "headers=` where `record 0 3 ",
        "headers=a:1,b:`",
    ];
    broken.expect_scenario_row_fails(context, HEADERS_SCENARIO_ROW, CLIENT_LIBRARIES, &intended)?;
    broken.node.stop()
}

/// The proxy answers every fetch with the records of the first fetch, which come from partition 0. The test case must
/// therefore fail when it reads partition 1.
pub(super) fn detects_replayed_records(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::ReplayedRecords)?;
    let intended = [
        "`read $t 1 ",
        "line 1: `record 1 0 key=~ value=a ",
        "where `record 1 0 key=~ value=b ",
    ];
    broken.expect_scenario_row_fails(context, IDEMPOTENT_ROW, CLIENT_LIBRARIES, &intended)?;
    broken.node.stop()
}

pub(super) fn detects_lost_commit(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::LostCommit)?;
    let intended = ["`committed", "`committed 0 2` where `committed 0 3`"];
    broken.expect_scenario_row_fails(context, COMMIT_ROW, CLIENT_LIBRARIES, &intended)?;
    broken.node.stop()
}

/// The proxy corrupts the CRC of fetched batches, and each client must report `CORRUPT_MESSAGE`. The Node client is
/// excluded because it does not verify CRCs.
pub(super) fn detects_wrong_crc(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::WrongCrc)?;
    let families = ["java", "librdkafka", "rust", "go", "kafka-python"];
    broken.expect_scenario_row_fails(
        context,
        "from_an_offset",
        &families,
        &["`read", "`error CORRUPT_MESSAGE` where `record 0 0 "],
    )?;
    broken.node.stop()
}

pub(super) fn detects_lost_batch(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::LostBatch)?;
    let intended = ["`read", "line 2: `record 0 2 ", "where `record 0 1 "];
    broken.expect_scenario_row_fails(context, "from_an_offset", CLIENT_LIBRARIES, &intended)?;
    broken.node.stop()
}

pub(super) fn detects_duplicated_batch(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::DuplicatedBatch)?;
    broken.expect_scenario_row_fails(
        context,
        "acks_all",
        CLIENT_LIBRARIES,
        &["`send", "line 2: `sent 0 2` where `sent 0 1`"],
    )?;
    broken.node.stop()
}

pub(super) fn detects_offsets_off_by_one(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::OffsetsOffByOne)?;
    let intended = [
        "`read",
        "line 1: `record 0 1 key=~ value=a ",
        "where `record 0 0 key=~ value=a ",
    ];
    broken.expect_scenario_row_fails(context, "from_an_offset", CLIENT_LIBRARIES, &intended)?;
    broken.node.stop()
}

/// The murmur2 partitioning test case must fail for clients that hash keys differently from the Java client.
/// librdkafka's default partitioner uses CRC-32, and the Node.js client's default partitioner handles the sign of the
/// murmur2 hash differently.
pub(super) fn detects_wrong_partitioner_hash(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::NoFault)?;
    let row = "keys_choose_partitions_as_murmur2_does";
    let mut peers =
        broken.start_clients(context, &["librdkafka"], &["partitioner=consistent_random"])?;
    peers.extend(broken.start_clients(context, &["node"], &["partitioner=default"])?);
    let ran = broken.run_scenario_row(row, &mut peers)?;
    expect_scenario_row_fails(row, &ran, &["`send", "`sent ", "where `sent "])?;
    broken.node.stop()
}

pub(super) fn detects_stale_generation(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let broken = ProxiedNode::start(context, ProxyFault::StaleGeneration)?;
    match check_stale_generation_rejected(&broken) {
        Err(TestError::Failed(reason))
            if reason.contains("a commit of generation 1 in generation 2 is answered with 0") => {}
        Err(error) => return Err(error.context("the fault was caught for the wrong reason")),
        Ok(()) => return fail("the stale generation was not detected"),
    }
    broken.node.stop()
}

/// Joins a member twice to reach generation 2, then checks that a commit and a heartbeat with generation 1 are
/// rejected.
fn check_stale_generation_rejected(broken: &ProxiedNode) -> Result<(), TestError> {
    let mut stream = wire::connect(&broken.proxy.address)?;
    let text = |text: &str| {
        let mut out = i16::try_from(text.len())
            .unwrap_or(i16::MAX)
            .to_be_bytes()
            .to_vec();
        out.extend(text.as_bytes());
        out
    };
    let first = join_and_sync_group(&mut stream, "")?;
    let second = join_and_sync_group(&mut stream, &first.1)?;
    ensure((first.0, second.0) == (1, 2), || {
        format!(
            "expected generations 1 and 2, got {} and {}",
            first.0, second.0
        )
    })?;
    // Encode the group ID, generation and member ID, which start both Heartbeat and OffsetCommit. OffsetCommit
    // continues with the retention time and one topic with one partition, with offset 5 and no metadata.
    let mut member = text("generations");
    member.extend(1_i32.to_be_bytes());
    member.extend(text(&first.1));
    let mut commit = member.clone();
    commit.extend((-1_i64).to_be_bytes());
    commit.extend([0, 0, 0, 1]);
    // Commit an offset for `__consumer_offsets`, because it is the only topic that is certain to exist.
    commit.extend(text("__consumer_offsets"));
    commit.extend([0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 5, 0xFF, 0xFF]);
    let response = send_request(&mut stream, HEARTBEAT_API_KEY, 0, &member)?;
    let code = i16::from_be_bytes([response[0], response[1]]);
    ensure(code == ILLEGAL_GENERATION, || {
        format!("a heartbeat of generation 1 in generation 2 is answered with {code}")
    })?;
    let response = send_request(&mut stream, OFFSET_COMMIT, 2, &commit)?;
    let code = response
        .last_chunk::<2>()
        .map_or(-1, |code| i16::from_be_bytes(*code));
    ensure(code == ILLEGAL_GENERATION, || {
        format!("a commit of generation 1 in generation 2 is answered with {code}")
    })
}

/// Sends JoinGroup v2 and SyncGroup v0 as the only member, waiting for the coordinator if needed. Returns the
/// generation and member ID.
fn join_and_sync_group(stream: &mut TcpStream, member: &str) -> Result<(i32, String), TestError> {
    let text = |text: &str| {
        [
            &i16::try_from(text.len()).unwrap_or(0).to_be_bytes()[..],
            text.as_bytes(),
        ]
        .concat()
    };
    // FindCoordinator creates the offsets topic, which the group coordinator needs.
    while send_request(stream, 10, 0, &text("generations"))?.get(..2) != Some(&[0, 0]) {}
    // Encode the JoinGroup fields: group ID, session and rebalance timeouts, member ID, protocol type, and one
    // protocol. The protocol metadata differs on each join, which triggers a rebalance.
    let mut body = text("generations");
    body.extend(10_000_i32.to_be_bytes());
    body.extend(10_000_i32.to_be_bytes());
    body.extend(text(member));
    body.extend(text("consumer"));
    body.extend([0, 0, 0, 1]);
    body.extend(text("mine"));
    body.extend(i32::try_from(member.len()).unwrap_or(0).to_be_bytes());
    body.extend(member.as_bytes());
    let mut response = send_request(stream, 11, 2, &body)?;
    while response.get(4..6) == Some(&[0, 14]) || response.get(4..6) == Some(&[0, 16]) {
        response = send_request(stream, 11, 2, &body)?;
    }
    // The JoinGroup response fields are throttle time, error code, generation, protocol, leader and member ID.
    ensure(response.get(4..6) == Some(&[0, 0]), || {
        format!("JoinGroup: {response:?}")
    })?;
    let int = |at: usize| {
        i32::from_be_bytes([
            response[at],
            response[at + 1],
            response[at + 2],
            response[at + 3],
        ])
    };
    let generation = int(6);
    let mut at = 10;
    let mut word = || {
        let len = usize::from(response[at]) << 8 | usize::from(response[at + 1]);
        at += 2 + len;
        String::from_utf8_lossy(&response[at - len..at]).into_owned()
    };
    let (_, _, member) = (word(), word(), word());
    let mut sync = text("generations");
    sync.extend(generation.to_be_bytes());
    sync.extend(text(&member));
    sync.extend([0, 0, 0, 0]);
    send_request(stream, 14, 0, &sync)?;
    Ok((generation, member))
}

/// Sends a request and returns the response body after the correlation ID.
fn send_request(
    stream: &mut TcpStream,
    key: i16,
    version: i16,
    body: &[u8],
) -> Result<Vec<u8>, TestError> {
    stream
        .write_all(&wire::request_frame(key, version, 3, body))
        .context(format!("sending API {key}"))?;
    let frame = wire::read_frame(stream).context(format!("API {key}"))?;
    ensure(frame.len() >= 6, || {
        format!("API {key}: the response has only {} bytes", frame.len())
    })?;
    Ok(frame[4..].to_vec())
}
