//! Attacks with oversized requests and request floods (S08, S12, S14 and S48 in docs/internals/attacks.md).

use super::monitor::{MAX_RSS_GROWTH_KIB, NodeUnderAttack};
use super::requests::{
    create_partitioned_topic, create_topic, encode_array_len, encode_string, fetch_body,
    send_request,
};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::wire::{connect, expect_close, read_frame, request_frame};
use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

/// The number of topics or partitions that one request names in the oversized-request attack (S08).
const ENTRIES_PER_REQUEST: usize = 1_000_000;
/// The memory allowance in KiB for handling one request with a million entries, in addition to the request's own size
/// of 6 to 40 MB. It covers receiving the request, decoding it and building the response.
const MAX_HUGE_REQUEST_MEMORY_KIB: u64 = 320 << 10;
/// The number of topics that one Metadata request asks to auto-create.
const AUTO_CREATED_TOPICS: usize = 20_000;

/// The number of connections that send requests without reading the responses (attack S12).
const FLOOD_CONNECTIONS: usize = 8;
/// The bytes that each flooding connection tries to send.
const FLOOD_BYTES: usize = 16 << 20;
/// A flood that makes no progress for this long counts as backpressured.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_millis(300);

/// The partition count of a topic that makes a small Metadata request return a large response.
const WIDE_TOPIC_PARTITIONS: i32 = 2_000;
/// The number of Metadata requests that each connection sends. In one test, [`BLOCKED_CONNECTIONS`] connections first
/// send a long-polling Fetch, which holds up the Metadata responses. In another, [`NON_READING_CONNECTIONS`]
/// connections send only the Metadata requests.
const REQUESTS_PER_CONNECTION: i32 = 250;
const BLOCKED_CONNECTIONS: usize = 12;
const NON_READING_CONNECTIONS: usize = 250;
const WAIT_MS: i32 = 3_000;
/// The value of `queued.max.request.bytes`, in MiB, in the test with unread responses. The total size of the unread
/// responses may exceed this limit only by one 60 KiB response per connection.
const RESPONSE_BUDGET_MIB: u64 = 100;
const MAX_RESPONSE_KIB: u64 = 60;

/// The number of connections that send non-Kafka traffic (attack S14).
const NON_KAFKA_CONNECTIONS: usize = 2_000;

/// The number of fetch sessions that attack S48 creates. Each session has [`SESSION_PARTITIONS`] partitions.
const FETCH_SESSION_COUNT: usize = 3_000;
const SESSION_PARTITIONS: usize = 1_000;
/// The memory allowance for all sessions, in KiB. The node caches at most 200,000 partitions.
const MAX_FETCH_SESSIONS_KIB: u64 = 96 << 10;

/// Sends a request, and fails unless the node either responds or closes the connection.
fn expect_response_or_close(stream: &mut TcpStream, bytes: &[u8]) -> Result<(), TestError> {
    if let Err(error) = stream.write_all(bytes) {
        let closed = matches!(
            error.kind(),
            ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
        );
        return ensure(closed, || format!("failed to send the request: {error}"));
    }
    let mut byte = [0; 1];
    match stream.peek(&mut byte) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(()),
        Err(error) => Err(TestError::Failed(format!(
            "the node neither responded nor closed the connection: {error}"
        ))),
    }
}

/// Sends requests that name a million topics or partitions, and one that asks to auto-create many topics.
pub(in super::super) fn huge_requests(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(
        context,
        context.launch_config()?.with_config("num.partitions", "1"),
    )?;
    let names =
        (0..ENTRIES_PER_REQUEST).flat_map(|number| encode_string(format!("{number:x}").as_bytes()));
    let metadata = [
        &encode_array_len(ENTRIES_PER_REQUEST)[..],
        &names.collect::<Vec<u8>>(),
        &[0],
    ]
    .concat();
    expect_response_or_close(
        &mut connect(&target.node.address)?,
        &request_frame(3, 4, 1, &metadata),
    )
    .context("Metadata")?;
    target
        .await_canary_round_trip()
        .context("during a huge Metadata request")?;

    // First one unknown topic with a million partitions, then a million topics without partitions.
    let head = [
        (-1_i32).to_be_bytes(),
        0_i32.to_be_bytes(),
        0_i32.to_be_bytes(),
        1_000_i32.to_be_bytes(),
    ]
    .concat();
    let mut fetch = [
        &head[..],
        &[0],
        &encode_array_len(1),
        &encode_string(b"none"),
        &encode_array_len(ENTRIES_PER_REQUEST),
    ]
    .concat();
    for partition in 0..ENTRIES_PER_REQUEST {
        fetch.extend([&encode_array_len(partition)[..], &[0; 8], &[0, 0, 4, 0]].concat());
    }
    expect_response_or_close(
        &mut connect(&target.node.address)?,
        &request_frame(1, 4, 1, &fetch),
    )
    .context("Fetch")?;
    target
        .await_canary_round_trip()
        .context("during a huge Fetch request")?;
    let empty: Vec<u8> = (0..ENTRIES_PER_REQUEST)
        .flat_map(|_| [&[0, 1, b't'][..], &encode_array_len(0)].concat())
        .collect();
    let fetch = [
        &head[..],
        &[0],
        &encode_array_len(ENTRIES_PER_REQUEST),
        &empty,
    ]
    .concat();
    expect_response_or_close(
        &mut connect(&target.node.address)?,
        &request_frame(1, 4, 1, &fetch),
    )
    .context("Fetch of many topics")?;
    target
        .await_canary_round_trip()
        .context("during a Fetch of many topics")?;

    // Invalid topic names, with auto-creation enabled.
    let names = (0..AUTO_CREATED_TOPICS)
        .flat_map(|number| encode_string(format!("{number:x}/no").as_bytes()));
    let metadata = [
        &encode_array_len(AUTO_CREATED_TOPICS)[..],
        &names.collect::<Vec<u8>>(),
        &[1],
    ]
    .concat();
    expect_response_or_close(
        &mut connect(&target.node.address)?,
        &request_frame(3, 4, 1, &metadata),
    )
    .context("auto-creating topics")?;
    target.finish(
        context,
        "requests with a million entries",
        MAX_HUGE_REQUEST_MEMORY_KIB,
    )
}

/// Floods the node with requests without reading the responses. The node must stop reading.
pub(in super::super) fn floods_without_reading(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let all_topics = (-1_i32).to_be_bytes();
    let requests: Vec<u8> = (0..500)
        .flat_map(|id| {
            [
                request_frame(3, 1, id, &all_topics),
                request_frame(18, 0, id, &[]),
            ]
            .concat()
        })
        .collect();
    let mut floods = Vec::new();
    let mut backpressured = 0;
    for _ in 0..FLOOD_CONNECTIONS {
        let mut stream = connect(&target.node.address)?;
        stream
            .set_write_timeout(Some(BACKPRESSURE_TIMEOUT))
            .context("write timeout")?;
        let mut sent = 0;
        while sent < FLOOD_BYTES {
            match stream.write(&requests[sent % requests.len()..]) {
                Ok(bytes) => sent += bytes,
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) =>
                {
                    backpressured += 1;
                    break;
                }
                Err(error) => return Err(error).context("flooding"),
            }
        }
        floods.push(stream);
    }
    target.await_canary_round_trip()?;
    context.report_measurement(&format!(
        "{backpressured} of {FLOOD_CONNECTIONS} floods were backpressured"
    ));
    ensure(backpressured == FLOOD_CONNECTIONS, || {
        format!("only {backpressured} of {FLOOD_CONNECTIONS} floods were backpressured")
    })?;
    // Once the client reads, it gets every response in order.
    for stream in &mut floods {
        for number in 0..1_000_i32 {
            let reply = read_frame(stream).context("reading a response after a flood")?;
            let id = (number / 2) % 500;
            ensure(reply[..4] == id.to_be_bytes(), || {
                format!("response {number} has correlation ID {:?}", &reply[..4])
            })?;
        }
    }
    target.finish(context, "floods with unread responses", MAX_RSS_GROWTH_KIB)
}

/// Makes large responses queue up behind a delayed Fetch response on the same connection. The queued responses must
/// count toward the connection's memory limit, and must arrive in order.
pub(in super::super) fn responses_queued_behind_delayed_one(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let mut stream = connect(&target.node.address)?;
    create_partitioned_topic(&mut stream, "wide", WIDE_TOPIC_PARTITIONS)?;
    create_topic(&mut stream, "quiet", &[])?;
    let waiting = request_frame(1, 4, 0, &fetch_body("quiet", 0, WAIT_MS, 1));
    let mut blocked_streams = Vec::new();
    for _ in 0..BLOCKED_CONNECTIONS {
        let mut stream = connect(&target.node.address)?;
        let requests = (1..=REQUESTS_PER_CONNECTION)
            .flat_map(|id| request_frame(3, 1, id, &(-1_i32).to_be_bytes()));
        stream
            .write_all(&waiting.iter().copied().chain(requests).collect::<Vec<u8>>())
            .context("requests")?;
        blocked_streams.push(stream);
    }
    target.await_canary_round_trip()?;
    for stream in &mut blocked_streams {
        for id in 0..=REQUESTS_PER_CONNECTION {
            let response =
                read_frame(stream).context("reading a response queued behind a delayed one")?;
            ensure(response[..4] == id.to_be_bytes(), || {
                format!("response {id} has correlation ID {:?}", &response[..4])
            })?;
        }
    }
    target.finish(
        context,
        "responses queued behind a delayed one",
        MAX_RSS_GROWTH_KIB,
    )
}

/// Opens many connections that request large responses and never read them. The memory that the node holds for these
/// responses must stay bounded.
pub(in super::super) fn unread_responses_on_many_connections(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let plan = context.launch_config()?.with_config(
        "queued.max.request.bytes",
        &(RESPONSE_BUDGET_MIB << 20).to_string(),
    );
    let target = NodeUnderAttack::start(context, plan)?;
    create_partitioned_topic(
        &mut connect(&target.node.address)?,
        "wide",
        WIDE_TOPIC_PARTITIONS,
    )?;
    let requests: Vec<u8> = (0..REQUESTS_PER_CONNECTION)
        .flat_map(|id| request_frame(3, 1, id, &(-1_i32).to_be_bytes()))
        .collect();
    let mut deaf = Vec::new();
    for number in 0..NON_READING_CONNECTIONS {
        let mut stream = connect(&target.node.address).context(format!("connection {number}"))?;
        stream
            .write_all(&requests)
            .context(format!("connection {number}"))?;
        deaf.push(stream);
    }
    for _ in 0..3 {
        target
            .await_canary_round_trip()
            .context("while responses are left unread")?;
    }
    drop(deaf);
    let bound = (RESPONSE_BUDGET_MIB << 10) + NON_READING_CONNECTIONS as u64 * MAX_RESPONSE_KIB;
    target.finish(context, "unread responses", bound + MAX_RSS_GROWTH_KIB)
}

/// Sends HTTP, TLS and random bytes many times. The node must log only a few lines.
pub(in super::super) fn non_kafka_traffic(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let payloads = super::frames::non_kafka_payloads();
    for number in 0..NON_KAFKA_CONNECTIONS {
        let (description, bytes) = &payloads[number % payloads.len()];
        let mut stream = connect(&target.node.address)?;
        stream.write_all(bytes).context(description)?;
        expect_close(&mut stream).context(description)?;
    }
    let logged = target
        .node
        .child
        .output_text()
        .contains("closed a connection");
    ensure(
        logged || target.node.kind == conformance::node::BrokerKind::Kafka,
        || "the node did not log the non-Kafka traffic".to_owned(),
    )?;
    target.finish(context, "strangers", MAX_RSS_GROWTH_KIB)
}

/// Creates fetch sessions that are never used again.
pub(in super::super) fn fetch_sessions(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let mut stream = connect(&target.node.address)?;
    create_topic(&mut stream, "there", &[])?;
    // Fetch v7: session ID 0 with epoch 0 requests a new session.
    let head = [
        (-1_i32).to_be_bytes(),
        0_i32.to_be_bytes(),
        0_i32.to_be_bytes(),
        1_000_i32.to_be_bytes(),
    ]
    .concat();
    let mut body = [
        &head[..],
        &[0],
        &[0; 8],
        &encode_array_len(1),
        &encode_string(b"there"),
        &encode_array_len(SESSION_PARTITIONS),
    ]
    .concat();
    for partition in 0..SESSION_PARTITIONS {
        body.extend([&encode_array_len(partition)[..], &[0; 16], &[0, 0, 4, 0]].concat());
    }
    body.extend(encode_array_len(0));
    for _ in 0..FETCH_SESSION_COUNT {
        send_request(&mut stream, 1, 7, &body)?;
    }
    target.finish(context, "fetch sessions", MAX_FETCH_SESSIONS_KIB)
}
