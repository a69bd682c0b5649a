//! Tests the console's pages in Chromium against a real node. `tests/conformance/peers/console/browser.mjs` describes
//! the checks that apply to every page, and how to take screenshots.

pub(super) mod administration;
mod browser;
pub(super) mod clusters;
pub(super) mod connect;
pub(super) mod kafka_lag;
pub(super) mod lists;
pub(super) mod mirrors;
pub(super) mod overview;
pub(super) mod schemas;
pub(super) mod security;
pub(super) mod sql;

use super::cli_commands::thalweg_binary;
use browser::Browser;
use conformance::error::{ErrorContext, TestError, fail};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig, single_node_command};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run};
use std::fmt::Write;
use std::path::Path;
use std::process::Command;

const SAMPLE_RECORD_COUNT: usize = 400;

/// Exercises every page as a user would, and checks that it is accessible to screen readers and reports an unreachable
/// cluster.
pub(super) fn pages_work_in_browser(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped("Apache Kafka has no console".to_owned()));
    }
    let exe = thalweg_binary(context)?;
    let (console, standalone) = (
        super::metrics::reserve_address(context)?,
        super::metrics::reserve_address(context)?,
    );
    let mut command = single_node_command(&exe, &context.dir);
    command.args(["--console", &console]);
    let (node, address) = ChildProcess::start_until_ready(&mut command, &context.path("node.log"))?;
    create_test_data(context, &exe, &address)?;
    let mut command = Command::new(&exe);
    command.args([
        "console",
        "--listen",
        &standalone,
        "--bootstrap-server",
        &address,
    ]);
    command.args([
        "--console-read-only",
        "--console-hide",
        "rides:value.driver",
    ]);
    let other = ChildProcess::start(&mut command, &context.path("console.log"))?;
    other.await_ready()?;

    let secured = super::metrics::reserve_address(context)?;
    let (issuer, provider) = start_identity_provider(context, &exe)?;
    let with_users = start_node_with_auth(context, &exe, &secured, &issuer)?;

    let several = super::metrics::reserve_address(context)?;
    let mut nodes = start_cluster(context, &exe, &several)?;

    let [base, read_only, secured, several] =
        [&console, &standalone, &secured, &several].map(|address| format!("http://{address}"));
    let browser = Browser::start(
        context,
        "console.mjs",
        &[&base, &read_only, &secured, &several, &issuer],
    )?;
    browser.await_line("sees three nodes")?;
    nodes.pop().map_or(Ok(()), ChildProcess::kill)?;
    browser.await_line("sees two nodes")?;
    nodes.pop().map_or(Ok(()), ChildProcess::kill)?;
    browser.await_line("sees one node")?;
    node.kill()?;
    browser.finish()?;
    nodes.into_iter().try_for_each(ChildProcess::kill)?;
    with_users.kill()?;
    provider.kill()?;
    let status = other.terminate(CLIENT_DEADLINE)?;
    if status.success() {
        Ok(())
    } else {
        fail(format!("the console exited with {status}"))
    }
}

/// Starts three nodes with a topic replicated to all of them. The first node serves a console.
fn start_cluster(
    context: &ScenarioContext<'_>,
    binary: &Path,
    console: &str,
) -> Result<Vec<ChildProcess>, TestError> {
    let plans: Result<Vec<LaunchConfig>, TestError> = (0..3)
        .map(|_| context.launch_config_for(BrokerKind::Thalweg))
        .collect();
    let mut plans = plans?;
    let first = plans.remove(0).with_args(&["--console", console]);
    plans.insert(0, first);
    let (plans, nodes) = LaunchConfig::start_cluster(plans, context)?;

    let addresses: Vec<String> = plans.iter().map(LaunchConfig::address).collect();
    let mut create = Command::new(binary);
    create.args([
        "topic",
        "create",
        "copies",
        "--partitions",
        "3",
        "--replication-factor",
        "3",
    ]);
    run(create.args(["-b", &addresses.join(",")]), CLIENT_DEADLINE)?;
    Ok(nodes)
}

/// Starts an identity provider that authenticates everyone as carol. Returns its URL and process.
fn start_identity_provider(
    context: &ScenarioContext<'_>,
    binary: &Path,
) -> Result<(String, ChildProcess), TestError> {
    let certs_dir = context.path("papers");
    let mut init = Command::new(binary);
    run(
        init.args(["security", "init", "--host", "localhost", "--dir"])
            .arg(&certs_dir),
        CLIENT_DEADLINE,
    )?;
    std::fs::write(certs_dir.join("secret"), "a secret\n")
        .context("writing the console's secret")?;
    let port = context.reserve_port().to_string();
    let mut command = Command::new("node");
    command
        .arg(external_tools::browser_script("provider.mjs")?)
        .arg(&certs_dir)
        .arg(&port);
    let provider = ChildProcess::start(&mut command, &context.path("provider.log"))?;
    provider.await_line(CLIENT_DEADLINE, |line| (line == "ready").then_some(()))?;
    Ok((format!("https://localhost:{port}"), provider))
}

/// Starts a node that authenticates users with passwords or with tokens from `issuer`.
fn start_node_with_auth(
    context: &ScenarioContext<'_>,
    binary: &Path,
    console: &str,
    issuer: &str,
) -> Result<ChildProcess, TestError> {
    let paper = |name: &str| context.path("papers").join(name).display().to_string();
    let mut command = Command::new(binary);
    command.args([
        "server",
        "--data",
        "secured",
        "--console",
        console,
        "--console-oidc",
        issuer,
    ]);
    command.args([
        "--console-oidc-client",
        "console",
        "--console-oidc-secret",
        &paper("secret"),
    ]);
    command.args(["--console-oidc-ca", &paper("ca.pem")]);
    let oauth = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;";
    let tokens = [
        "sasl.enabled.mechanisms=PLAIN,OAUTHBEARER".to_owned(),
        format!("listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config={oauth}"),
        format!(
            "sasl.oauthbearer.jwks.endpoint.url=file://{}",
            paper("keys.json")
        ),
        format!("sasl.oauthbearer.expected.issuer={issuer}"),
        "sasl.oauthbearer.expected.audience=kafka".to_owned(),
    ];
    for config in super::http::user_configs().iter().chain(&tokens) {
        command.args(["--set", config]);
    }
    let node = ChildProcess::start(
        command.current_dir(&context.dir),
        &context.path("secured.log"),
    )?;
    node.await_ready()?;
    Ok(node)
}

/// The headers of sample dead-letter records that originate from the `orders` topic. Header values are given as JSON.
/// There is one set of headers for each dead-letter format: Connect, Spring, Kafka Streams and share groups. The share
/// group format omits the original record's headers.
const DEAD_LETTER_HEADERS: [&[(&str, &str)]; 4] = [
    &[
        ("trace", "\"7\""),
        ("__connect.errors.topic", "\"orders\""),
        ("__connect.errors.partition", "\"0\""),
    ],
    &[
        ("trace", "\"7\""),
        ("kafka_dlt-original-topic", "\"orders\""),
        ("kafka_dlt-original-partition", r#"{"hex":"00000001"}"#),
        (
            "kafka_dlt-original-timestamp",
            r#"{"hex":"0000018bcfe56800"}"#,
        ),
    ],
    &[
        ("trace", "\"7\""),
        ("__streams.errors.topic", "\"orders\""),
        ("__streams.errors.partition", "\"0\""),
    ],
    &[
        ("__dlq.errors.topic", "\"orders\""),
        ("__dlq.errors.partition", "\"2\""),
        ("__dlq.errors.offset", "\"0\""),
    ],
];

/// Creates test data: rides, a group that has consumed some of them, and dead-letter records.
fn create_test_data(
    context: &ScenarioContext<'_>,
    binary: &Path,
    address: &str,
) -> Result<(), TestError> {
    let thalweg = |args: &[&str]| {
        run(
            Command::new(binary).args(args).args(["-b", address]),
            CLIENT_DEADLINE,
        )
    };
    thalweg(&["topic", "create", "rides", "--partitions", "4"])?;
    thalweg(&[
        "topic",
        "create",
        "orders",
        "--partitions",
        "3",
        "--config",
        "retention.ms=86400000",
    ])?;
    thalweg(&["topic", "create", "orders-dlt", "--partitions", "1"])?;
    let cities = ["lagos", "nairobi", "accra", "kigali"];
    let mut lines = String::new();
    for ride in 0..SAMPLE_RECORD_COUNT {
        let (city, id) = (cities[ride % cities.len()], 9_007_199_254_740_993 + ride);
        let (km, driver) = (ride % 23, ["Ada", "Kofi", "Zo\u{eb}"][ride % 3]);
        // Writing to a string cannot fail.
        let _ = writeln!(
            lines,
            "{city}-{}\t{{\"ride\":{id},\"city\":\"{city}\",\"km\":{km}.50,\"driver\":\"{driver}\",\"price\":{{\"amount\":\"{km}.20\",\"currency\":\"USD\"}}}}",
            ride % 17
        );
    }
    let write = |name: &str, text: &str| {
        let path = context.path(name);
        std::fs::write(&path, text)
            .map_err(|error| TestError::Failed(format!("{name}: {error}")))?;
        Ok::<_, TestError>(path.display().to_string())
    };
    thalweg(&[
        "produce",
        "rides",
        &write("rides", &lines)?,
        "--key-separator",
        "\\t",
    ])?;
    let lost = write("lost", "a lost order\n")?;
    thalweg(&[
        "produce",
        "orders",
        &lost,
        "--partition",
        "2",
        "--header",
        "trace=7",
    ])?;
    let header = |(key, value): &(&str, &str)| format!("{{\"key\":\"{key}\",\"value\":{value}}}");
    let dead_letters = DEAD_LETTER_HEADERS.map(|headers| {
        let headers: Vec<String> = headers.iter().map(header).collect();
        format!(
            "{{\"value\":\"a lost order\",\"headers\":[{}]}}\n",
            headers.join(",")
        )
    });
    thalweg(&[
        "produce",
        "orders-dlt",
        &write("letters", &dead_letters.concat())?,
        "--input",
        "json",
    ])?;
    thalweg(&[
        "group",
        "reset-offsets",
        "pricing",
        "--topic",
        "rides",
        "--to-offset",
        "10",
        "--execute",
    ])
    .map(drop)
}
