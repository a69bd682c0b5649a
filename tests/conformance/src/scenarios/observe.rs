//! Tests the opt-in HTTP listener: metrics, health checks, and hostile clients (S49).

use crate::members::{Member, PartitionEndOffsets, has_reached, java};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::Kind;
use conformance::process::{CLIENT_DEADLINE, now};
use conformance::rig::ScenarioContext;
use conformance::wire::{api_versions, connect, leads};
use std::io::{Read, Write};
use std::net::TcpStream;

/// The number of connections in S49: more than are served concurrently.
const HALF_OPEN: usize = 100;

/// Sends a GET request and returns the status line and body.
pub(super) fn get(address: &str, path: &str) -> Result<(String, String), Fault> {
    let mut stream = connect(address)?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).during(path)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).during(path)?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    Ok((head.lines().next().unwrap_or_default().to_owned(), body.to_owned()))
}

/// Returns the sum of all samples whose line contains every string in `holds`.
pub(super) fn sample(text: &str, holds: &[&str]) -> f64 {
    let lines = text.lines().filter(|line| !line.starts_with('#') && holds.iter().all(|part| line.contains(part)));
    lines.filter_map(|line| line.rsplit_once(' ').and_then(|(_, value)| value.parse::<f64>().ok())).sum()
}

/// Polls a node's metrics until `holds` is true, and returns their text.
fn until(address: &str, what: &str, holds: impl Fn(&str) -> bool) -> Result<String, Fault> {
    let until = now() + CLIENT_DEADLINE;
    loop {
        let (_, text) = get(address, "/metrics")?;
        if holds(&text) {
            return Ok(text);
        }
        ensure(now() < until, || format!("{what}:\n{text}"))?;
    }
}

/// Reserves an address for a node's HTTP listener.
pub(super) fn free(scene: &ScenarioContext<'_>) -> Result<String, Fault> {
    Ok(format!("127.0.0.1:{}", scene.port()))
}

fn only_thalweg(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    match scene.rig.target {
        Kind::Kafka => Err(Fault::Skipped("Kafka has no HTTP listener".to_owned())),
        Kind::Thalweg => Ok(()),
    }
}

/// The metrics track groups of both protocols as members join, commit and leave, and as groups are deleted.
pub(super) fn metrics_of_groups(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    let free = free(scene)?;
    let node = super::groups::plan(scene)?.with("thalweg.metrics.listen", &free).start(scene)?;
    scene.java(|java| {
        java.peer(&["create", &node.address, "t", "2", "1"])?;
        java.peer(&["produce-rich", &node.address, "t", "2", "100", "none"])
    })?;
    let groups =
        |text: &str, kind: &str, state: &str| sample(text, &[&format!("thalweg_{kind}_groups{{state=\"{state}\"}}")]);
    for (name, kind) in [("java-range", "classic"), ("java-consumer", "consumer")] {
        let member = Member::start(scene, &java(name), (&node.address, name, "t"), 1, &[])?;
        let ends: PartitionEndOffsets = [(0, 50), (1, 50)].into();
        member.until(scene, "commit of the end", |lines| has_reached(lines, &ends).then_some(()))?;
        let text = until(&free, "a stable group", |text| groups(text, kind, "Stable") == 1.0)?;
        let rebalances = sample(&text, &[&format!("thalweg_group_rebalances_total{{type=\"{kind}\"}}")]);
        ensure(rebalances >= 1.0, || format!("{rebalances} rebalances of a group of {kind}:\n{text}"))?;
        member.leave(scene)?;
        until(&free, "an empty group", |text| {
            groups(text, kind, "Empty") == 1.0 && groups(text, kind, "Stable") == 0.0
        })?;
    }
    let (_, text) = get(&free, "/metrics")?;
    let of = |name: &str| sample(&text, &[&format!("thalweg_{name}")]);
    ensure(of("group_offsets ") == 4.0 && of("offset_commits_total ") >= 4.0, || format!("four offsets:\n{text}"))?;
    ensure(of("group_coordinator_partitions{state=\"active\"}") == 5.0, || format!("five partitions:\n{text}"))?;
    for histogram in ["load", "append", "commit"] {
        ensure(of(&format!("group_coordinator_{histogram}_seconds_count ")) >= 1.0, || {
            format!("{histogram}:\n{text}")
        })?;
    }
    let args = ["--bootstrap-server", &node.address, "--delete", "--group", "java-range"];
    scene.java(|java| java.tool(super::admin::GROUPS_TOOL, &args))?;
    until(&free, "a deleted group", |text| {
        groups(text, "classic", "Empty") == 0.0 && sample(text, &["thalweg_offset_deletions_total "]) == 2.0
    })?;
    node.stop()
}

/// An operator creates a client metrics subscription with Kafka's tool, and a Java consumer pushes its metrics
/// (KIP-714).
pub(super) fn pushed_by_clients(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    let free = free(scene)?;
    let node = super::groups::plan(scene)?.with("thalweg.metrics.listen", &free).start(scene)?;
    let subscribe =
        ["--bootstrap-server", &node.address, "--alter", "--name", "all", "--metrics", "*", "--interval", "100"];
    scene.java(|java| {
        java.tool("ClientMetricsCommand", &subscribe)?;
        java.peer(&["create", &node.address, "t", "1", "1"])?;
        java.peer(&["produce-rich", &node.address, "t", "1", "10", "none"])
    })?;
    let member = Member::start(scene, &java("java-consumer"), (&node.address, "g", "t"), 1, &[])?;
    until(&free, "metrics of a consumer", |text| {
        text.lines().any(|line| line.starts_with("kafka_client_consumer_") && line.contains("client_instance_id="))
    })?;
    member.leave(scene)?;
    node.stop()
}

/// The metrics report a log directory with less free space than the reserve.
pub(super) fn full_log_dirs(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    // With an exbibyte reserved, every disk is nearly full. With nothing reserved, none is.
    for (reserve, full) in [((1_i64 << 60).to_string(), 1.0), ("0".to_owned(), 0.0)] {
        let free = free(scene)?;
        let plan = scene.plan()?.with("thalweg.disk.reserve.bytes", &reserve);
        let node = plan.with("thalweg.metrics.listen", &free).start(scene)?;
        until(&free, &format!("with {reserve} bytes in reserve"), |text| {
            sample(text, &["thalweg_full_log_dirs "]) == full
        })?;
        node.stop()?;
    }
    Ok(())
}

/// Partial requests, megabyte requests and non-GET requests change nothing and do not block a scraper for long.
pub(super) fn s49_hostile_scrapers(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    let http = free(scene)?;
    let node = scene.plan()?.with("thalweg.metrics.listen", &http).start(scene)?;
    let mut halves = Vec::new();
    for _ in 0..HALF_OPEN {
        let mut stream = connect(&http)?;
        stream.write_all(b"GET /metr").during("half a request")?;
        halves.push(stream);
    }
    for request in
        ["POST /metrics HTTP/1.1\r\n\r\n", "DELETE / HTTP/1.1\r\n\r\n", "PUT /healthz HTTP/1.1\r\n\r\n", "\0\0\r\n\r\n"]
    {
        let mut stream = connect(&http)?;
        stream.write_all(request.as_bytes()).during(request)?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).during(request)?;
        let status = if request.starts_with('\0') { "HTTP/1.1 400 " } else { "HTTP/1.1 405 " };
        ensure(answer.starts_with(status), || format!("{request:?}: {answer}"))?;
    }
    let mut endless = connect(&http)?;
    // The node closes the connection midway, so the write may fail.
    drop(endless.write_all(&[&b"GET /metrics HTTP/1.1\r\nX: "[..], &vec![b'x'; 1 << 20]].concat()));
    let (status, body) = get(&http, "/metrics")?;
    ensure(status.contains(" 200 ") && body.contains("# TYPE "), || format!("/metrics: {status}"))?;
    api_versions(&mut connect(&node.address)?)?;
    drop(halves);
    node.stop()
}

/// Checks that a response counts as an error if it contains an error code at any level, and not otherwise.
fn errors_are_counted(free: &str, stream: &mut TcpStream) -> Result<(), Fault> {
    let errors = || Ok::<f64, Fault>(sample(&get(free, "/metrics")?.1, &["request_errors", "ListOffsets", "total"]));
    let before = errors()?;
    ensure(!leads(stream, "absent", 0)?, || "a topic that does not exist has a leader".to_owned())?;
    let moved = errors()? - before;
    ensure((moved - 1.0).abs() < f64::EPSILON, || {
        format!("an unknown partition moved the errors of its API by {moved}")
    })?;
    let of_versions = sample(&get(free, "/metrics")?.1, &["request_errors", "ApiVersions", "total"]);
    ensure(of_versions < f64::EPSILON, || format!("ApiVersions failed {of_versions} times"))
}

pub(super) fn metrics_and_health(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    only_thalweg(scene)?;
    let free = free(scene)?;
    let node = scene.plan()?.with("thalweg.metrics.listen", &free).start(scene)?;
    for path in ["/healthz", "/readyz"] {
        let (status, body) = get(&free, path)?;
        ensure(status.contains(" 200 "), || format!("{path}: {status}: {body}"))?;
    }
    let (status, _) = get(&free, "/absent")?;
    ensure(status.contains(" 404 "), || format!("/absent: {status}"))?;
    let (_, before) = get(&free, "/metrics")?;
    let mut stream = connect(&node.address)?;
    for _ in 0..10 {
        api_versions(&mut stream)?;
    }
    let (status, after) = get(&free, "/metrics")?;
    ensure(status.contains(" 200 ") && after.contains("# TYPE "), || format!("/metrics: {status}: {after}"))?;
    let requests = |text: &str| sample(text, &["request", "ApiVersions", "total"]);
    let moved = requests(&after) - requests(&before);
    ensure(moved >= 10.0, || format!("10 ApiVersions requests moved their counter by {moved}:\n{after}"))?;
    errors_are_counted(&free, &mut stream)?;
    node.stop()
}
