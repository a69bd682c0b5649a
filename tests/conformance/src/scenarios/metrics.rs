//! Tests the opt-in HTTP listener: metrics, health checks, and hostile clients (S49).

use crate::members::{Member, PartitionEndOffsets, has_committed_to_end, java_variant};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, now};
use conformance::wire::{api_versions, connect, is_leader};
use std::io::{Read, Write};
use std::net::TcpStream;

/// The number of half-open connections in attack S49. It exceeds the number of connections that the HTTP listener
/// serves concurrently.
const HALF_OPEN_CONNECTIONS: usize = 100;

/// Sends a GET request and returns the status line and body.
pub(super) fn http_get(address: &str, path: &str) -> Result<(String, String), TestError> {
    let mut stream = connect(address)?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).context(path)?;
    let mut response = String::new();
    stream.read_to_string(&mut response).context(path)?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    Ok((
        head.lines().next().unwrap_or_default().to_owned(),
        body.to_owned(),
    ))
}

/// Returns the sum of all samples whose line contains every string in `filter`.
pub(super) fn sum_samples(text: &str, filter: &[&str]) -> f64 {
    let lines = text
        .lines()
        .filter(|line| !line.starts_with('#') && filter.iter().all(|part| line.contains(part)));
    lines
        .filter_map(|line| {
            line.rsplit_once(' ')
                .and_then(|(_, value)| value.parse::<f64>().ok())
        })
        .sum()
}

/// Polls a node's metrics until `filter` is true, and returns their text.
fn await_metrics(
    address: &str,
    description: &str,
    filter: impl Fn(&str) -> bool,
) -> Result<String, TestError> {
    let until = now() + CLIENT_DEADLINE;
    loop {
        let (_, text) = http_get(address, "/metrics")?;
        if filter(&text) {
            return Ok(text);
        }
        ensure(now() < until, || format!("{description}:\n{text}"))?;
    }
}

/// Reserves an address for a node's HTTP listener.
pub(super) fn reserve_address(context: &ScenarioContext<'_>) -> Result<String, TestError> {
    Ok(format!("127.0.0.1:{}", context.reserve_port()))
}

fn skip_unless_thalweg(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    match context.harness.target {
        BrokerKind::Kafka => Err(TestError::Skipped("Kafka has no HTTP listener".to_owned())),
        BrokerKind::Thalweg => Ok(()),
    }
}

/// The metrics track groups of both protocols as members join, commit and leave, and as groups are deleted.
pub(super) fn group_metrics(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let free = reserve_address(context)?;
    let node = super::groups::fast_rebalance_config(context)?
        .with_config("thalweg.metrics.listen", &free)
        .start(context)?;
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&["create", &node.address, "t", "2", "1"])?;
        java.run_java_client_command(&["produce-rich", &node.address, "t", "2", "100", "none"])
    })?;
    let groups = |text: &str, kind: &str, state: &str| {
        sum_samples(
            text,
            &[&format!("thalweg_{kind}_groups{{state=\"{state}\"}}")],
        )
    };
    for (name, kind) in [("java-range", "classic"), ("java-consumer", "consumer")] {
        let member = Member::start(
            context,
            &java_variant(name),
            (&node.address, name, "t"),
            1,
            &[],
        )?;
        let ends: PartitionEndOffsets = [(0, 50), (1, 50)].into();
        member.wait_until(context, "a commit of the end offsets", |lines| {
            has_committed_to_end(lines, &ends).then_some(())
        })?;
        let text = await_metrics(&free, "a stable group", |text| {
            groups(text, kind, "Stable") == 1.0
        })?;
        let rebalances = sum_samples(
            &text,
            &[&format!(
                "thalweg_group_rebalances_total{{type=\"{kind}\"}}"
            )],
        );
        ensure(rebalances >= 1.0, || {
            format!("{rebalances} rebalances of a {kind} group:\n{text}")
        })?;
        member.leave(context)?;
        await_metrics(&free, "an empty group", |text| {
            groups(text, kind, "Empty") == 1.0 && groups(text, kind, "Stable") == 0.0
        })?;
    }
    let (_, text) = http_get(&free, "/metrics")?;
    let metric = |name: &str| sum_samples(&text, &[&format!("thalweg_{name}")]);
    ensure(
        metric("group_offsets ") == 4.0 && metric("offset_commits_total ") >= 4.0,
        || format!("expected four offsets:\n{text}"),
    )?;
    ensure(
        metric("group_coordinator_partitions{state=\"active\"}") == 5.0,
        || format!("expected five active partitions:\n{text}"),
    )?;
    for histogram in ["load", "append", "commit"] {
        ensure(
            metric(&format!("group_coordinator_{histogram}_seconds_count ")) >= 1.0,
            || format!("{histogram}:\n{text}"),
        )?;
    }
    let args = [
        "--bootstrap-server",
        &node.address,
        "--delete",
        "--group",
        "java-range",
    ];
    context.with_shared_jvm(|java| java.run_tool(super::admin::GROUPS_TOOL, &args))?;
    await_metrics(&free, "a deleted group", |text| {
        groups(text, "classic", "Empty") == 0.0
            && sum_samples(text, &["thalweg_offset_deletions_total "]) == 2.0
    })?;
    node.stop()
}

/// An operator creates a client metrics subscription with Kafka's tool, and a Java consumer pushes its metrics
/// (KIP-714).
pub(super) fn client_pushed_metrics(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let free = reserve_address(context)?;
    let node = super::groups::fast_rebalance_config(context)?
        .with_config("thalweg.metrics.listen", &free)
        .start(context)?;
    let subscribe = [
        "--bootstrap-server",
        &node.address,
        "--alter",
        "--name",
        "all",
        "--metrics",
        "*",
        "--interval",
        "100",
    ];
    context.with_shared_jvm(|java| {
        java.run_tool("ClientMetricsCommand", &subscribe)?;
        java.run_java_client_command(&["create", &node.address, "t", "1", "1"])?;
        java.run_java_client_command(&["produce-rich", &node.address, "t", "1", "10", "none"])
    })?;
    let member = Member::start(
        context,
        &java_variant("java-consumer"),
        (&node.address, "g", "t"),
        1,
        &[],
    )?;
    await_metrics(&free, "metrics of a consumer", |text| {
        text.lines().any(|line| {
            line.starts_with("kafka_client_consumer_") && line.contains("client_instance_id=")
        })
    })?;
    member.leave(context)?;
    node.stop()
}

/// Checks that the metrics report a log directory as full when its free space is below `thalweg.disk.reserve.bytes`.
pub(super) fn full_log_dirs(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    // With a reserve of one exbibyte, any disk counts as nearly full. With a reserve of zero, no disk does.
    for (reserve, full) in [((1_i64 << 60).to_string(), 1.0), ("0".to_owned(), 0.0)] {
        let free = reserve_address(context)?;
        let plan = context
            .launch_config()?
            .with_config("thalweg.disk.reserve.bytes", &reserve);
        let node = plan
            .with_config("thalweg.metrics.listen", &free)
            .start(context)?;
        await_metrics(&free, &format!("with {reserve} bytes in reserve"), |text| {
            sum_samples(text, &["thalweg_full_log_dirs "]) == full
        })?;
        node.stop()?;
    }
    Ok(())
}

/// Sends partial requests, megabyte-sized requests and non-GET requests to the metrics listener. They must have no side
/// effects and must not block a real scraper for long.
pub(super) fn hostile_scrapers(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let http = reserve_address(context)?;
    let node = context
        .launch_config()?
        .with_config("thalweg.metrics.listen", &http)
        .start(context)?;
    let mut halves = Vec::new();
    for _ in 0..HALF_OPEN_CONNECTIONS {
        let mut stream = connect(&http)?;
        stream
            .write_all(b"GET /metr")
            .context("writing half a request")?;
        halves.push(stream);
    }
    for request in [
        "POST /metrics HTTP/1.1\r\n\r\n",
        "DELETE / HTTP/1.1\r\n\r\n",
        "PUT /healthz HTTP/1.1\r\n\r\n",
        "\0\0\r\n\r\n",
    ] {
        let mut stream = connect(&http)?;
        stream.write_all(request.as_bytes()).context(request)?;
        let mut response = String::new();
        stream.read_to_string(&mut response).context(request)?;
        let status = if request.starts_with('\0') {
            "HTTP/1.1 400 "
        } else {
            "HTTP/1.1 405 "
        };
        ensure(response.starts_with(status), || {
            format!("{request:?}: {response}")
        })?;
    }
    let mut endless = connect(&http)?;
    // The node closes the connection midway, so the write may fail.
    drop(endless.write_all(&[&b"GET /metrics HTTP/1.1\r\nX: "[..], &vec![b'x'; 1 << 20]].concat()));
    let (status, body) = http_get(&http, "/metrics")?;
    ensure(status.contains(" 200 ") && body.contains("# TYPE "), || {
        format!("/metrics: {status}")
    })?;
    api_versions(&mut connect(&node.address)?)?;
    drop(halves);
    node.stop()
}

/// Checks that the request error metric counts a response if and only if it contains an error code, whether top-level
/// or nested.
fn check_error_counts(free: &str, stream: &mut TcpStream) -> Result<(), TestError> {
    let errors = || {
        Ok::<f64, TestError>(sum_samples(
            &http_get(free, "/metrics")?.1,
            &["request_errors", "ListOffsets", "total"],
        ))
    };
    let before = errors()?;
    ensure(!is_leader(stream, "absent", 0)?, || {
        "a topic that does not exist has a leader".to_owned()
    })?;
    let moved = errors()? - before;
    ensure((moved - 1.0).abs() < f64::EPSILON, || {
        format!("an unknown partition changed its API's error count by {moved}, expected 1")
    })?;

    let by_code =
        r#"thalweg_response_errors_total{api="ListOffsets",error="UNKNOWN_TOPIC_OR_PARTITION"}"#;
    let text = http_get(free, "/metrics")?.1;
    ensure(sum_samples(&text, &[by_code]) == 1.0, || {
        format!("expected one {by_code}:\n{text}")
    })?;

    let of_versions = sum_samples(
        &http_get(free, "/metrics")?.1,
        &["request_errors", "ApiVersions", "total"],
    );
    ensure(of_versions < f64::EPSILON, || {
        format!("ApiVersions failed {of_versions} times")
    })
}

pub(super) fn metrics_and_health(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let free = reserve_address(context)?;
    let node = context
        .launch_config()?
        .with_config("thalweg.metrics.listen", &free)
        .with_config("thalweg.slow.request.threshold.ms", "0")
        .start(context)?;
    for path in ["/healthz", "/readyz"] {
        let (status, body) = http_get(&free, path)?;
        ensure(status.contains(" 200 "), || {
            format!("{path}: {status}: {body}")
        })?;
    }
    let (status, _) = http_get(&free, "/absent")?;
    ensure(status.contains(" 404 "), || format!("/absent: {status}"))?;
    let (_, before) = http_get(&free, "/metrics")?;
    let mut stream = connect(&node.address)?;
    for _ in 0..10 {
        api_versions(&mut stream)?;
    }
    let (status, after) = http_get(&free, "/metrics")?;
    ensure(
        status.contains(" 200 ") && after.contains("# TYPE "),
        || format!("/metrics: {status}: {after}"),
    )?;
    let requests = |text: &str| sum_samples(text, &["request", "ApiVersions", "total"]);
    let moved = requests(&after) - requests(&before);
    ensure(moved >= 10.0, || {
        format!("10 ApiVersions requests changed their counter by {moved}:\n{after}")
    })?;
    check_error_counts(&free, &mut stream)?;

    let busy = |text: &str| {
        sum_samples(
            text,
            &["thalweg_event_loop_busy_seconds_total{thread=\"loop-"],
        )
    };
    ensure(busy(&after) > busy(&before), || {
        format!("the requests kept no event loop busy:\n{after}")
    })?;

    node.child.await_line(CLIENT_DEADLINE, |line| {
        let parts = [
            "slow request",
            "api=ListOffsets",
            "outcome=Completed",
            ", send ",
            "User:ANONYMOUS",
        ];
        parts.iter().all(|part| line.contains(part)).then_some(())
    })?;
    node.stop()
}
