//! Tests the console's pages in Chromium against a real node. `THALWEG_CONSOLE_PICTURES` sets a directory for the
//! guide's screenshots.

use super::commands::program;
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::node::{Kind, Plan};
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, run};
use conformance::rig::ScenarioContext;
use std::fmt::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The timeout for all pages together.
const PAGES_DEADLINE: Duration = Duration::from_secs(300);
const RIDES: usize = 400;

/// Exercises every page as a user would, and checks that it is accessible to screen readers and reports an unreachable
/// cluster.
pub(super) fn pages_in_a_browser(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka {
        return Err(Fault::Skipped("Apache Kafka has no console".to_owned()));
    }
    peers::debian("chromium", "--version")?;
    let (program, script) = (program(scene)?, peers::browser_script("console.mjs")?);
    let (console, alone) = (super::observe::free(scene)?, super::observe::free(scene)?);
    let mut command = Command::new(&program);
    command.args(["server", "--data", "data", "--listen", "127.0.0.1:0", "--console", &console]);
    let node = Running::start(command.current_dir(&scene.folder), &scene.path("node.log"))?;
    let address = node.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
    fill(scene, &program, &address)?;
    let mut command = Command::new(&program);
    command.args(["console", "--listen", &alone, "--bootstrap-server", &address]);
    command.args(["--console-read-only", "--console-hide", "rides:value.driver"]);
    let other = Running::start(&mut command, &scene.path("console.log"))?;
    other.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;

    let secured = super::observe::free(scene)?;
    let (issuer, provider) = provider(scene, &program)?;
    let with_users = with_logins(scene, &program, &secured, &issuer)?;

    let several = super::observe::free(scene)?;
    let mut nodes = several_nodes(scene, &program, &several)?;

    let mut command = Command::new("node");
    let consoles = [&console, &alone, &secured, &several].map(|address| format!("http://{address}"));
    command.arg(script).args(consoles).arg(&issuer);
    command.args(std::env::var_os("THALWEG_CONSOLE_PICTURES"));
    let browser = Running::start(&mut command, &scene.path("browser.log"))?;
    let reached = |wanted: &str| {
        let line = |line: &str| (line == wanted || line == "failed").then(|| line == wanted);
        browser.await_line(PAGES_DEADLINE, line)
    };
    if reached("sees three nodes")? {
        nodes.pop().map_or(Ok(()), Running::kill)?;
    }
    if reached("sees one node")? {
        node.kill()?;
    }
    let end = |line: &str| matches!(line, "done" | "failed").then(|| line == "done");
    let is_done = browser.await_line(PAGES_DEADLINE, end)?;
    ensure(is_done, || {
        browser.said().lines().filter(|line| !line.starts_with("looked")).collect::<Vec<_>>().join("\n")
    })?;
    nodes.into_iter().try_for_each(Running::kill)?;
    with_users.kill()?;
    provider.kill()?;
    let status = other.terminate(CLIENT_DEADLINE)?;
    if status.success() { Ok(()) } else { fail(format!("the end of the console: {status}")) }
}

/// Starts three nodes with a topic replicated to all of them. The first node serves a console.
fn several_nodes(scene: &ScenarioContext<'_>, program: &Path, console: &str) -> Result<Vec<Running>, Fault> {
    let plans: Result<Vec<Plan>, Fault> = (0..3).map(|_| scene.plan_of(Kind::Thalweg)).collect();
    let mut plans = Plan::together(plans?);
    let first = plans.remove(0).started_with(&["--console", console]);
    plans.insert(0, first);
    plans.iter().try_for_each(|plan| plan.format(scene, &[]))?;
    let nodes: Result<Vec<Running>, Fault> = plans.iter().map(|plan| plan.launch(scene)).collect();
    let nodes = nodes?;
    let addresses: Result<Vec<String>, Fault> =
        plans.iter().zip(&nodes).map(|(plan, node)| plan.await_ready(node)).collect();
    let mut create = Command::new(program);
    create.args(["topic", "create", "copies", "--partitions", "3", "--replication-factor", "3"]);
    run(create.args(["-b", &addresses?.join(",")]), CLIENT_DEADLINE)?;
    Ok(nodes)
}

/// Starts an identity provider that authenticates everyone as carol. Returns its URL and process.
fn provider(scene: &ScenarioContext<'_>, program: &Path) -> Result<(String, Running), Fault> {
    let papers = scene.path("papers");
    let mut init = Command::new(program);
    run(init.args(["security", "init", "--host", "localhost", "--dir"]).arg(&papers), CLIENT_DEADLINE)?;
    std::fs::write(papers.join("secret"), "a secret\n").during("the secret of the console")?;
    let port = scene.port().to_string();
    let mut command = Command::new("node");
    command.arg(peers::browser_script("provider.mjs")?).arg(&papers).arg(&port);
    let provider = Running::start(&mut command, &scene.path("provider.log"))?;
    provider.await_line(CLIENT_DEADLINE, |line| (line == "ready").then_some(()))?;
    Ok((format!("https://localhost:{port}"), provider))
}

/// Starts a node that authenticates users with passwords or with tokens from `issuer`.
fn with_logins(scene: &ScenarioContext<'_>, program: &Path, console: &str, issuer: &str) -> Result<Running, Fault> {
    let paper = |name: &str| scene.path("papers").join(name).display().to_string();
    let mut command = Command::new(program);
    command.args(["server", "--data", "secured", "--console", console, "--console-oidc", issuer]);
    command.args(["--console-oidc-client", "console", "--console-oidc-secret", &paper("secret")]);
    command.args(["--console-oidc-ca", &paper("ca.pem")]);
    let oauth = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;";
    let tokens = [
        "sasl.enabled.mechanisms=PLAIN,OAUTHBEARER".to_owned(),
        format!("listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config={oauth}"),
        format!("sasl.oauthbearer.jwks.endpoint.url=file://{}", paper("keys.json")),
        format!("sasl.oauthbearer.expected.issuer={issuer}"),
        "sasl.oauthbearer.expected.audience=kafka".to_owned(),
    ];
    for config in super::http::with_users().iter().chain(&tokens) {
        command.args(["--set", config]);
    }
    let node = Running::start(command.current_dir(&scene.folder), &scene.path("secured.log"))?;
    node.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
    Ok(node)
}

/// The headers, with JSON values, of dead-letter records from `orders`, in the formats of Connect, Spring, Kafka
/// Streams and share groups. Share group dead letters omit the original record's headers.
const LETTERS: [&[(&str, &str)]; 4] = [
    &[("trace", "\"7\""), ("__connect.errors.topic", "\"orders\""), ("__connect.errors.partition", "\"0\"")],
    &[
        ("trace", "\"7\""),
        ("kafka_dlt-original-topic", "\"orders\""),
        ("kafka_dlt-original-partition", r#"{"hex":"00000001"}"#),
        ("kafka_dlt-original-timestamp", r#"{"hex":"0000018bcfe56800"}"#),
    ],
    &[("trace", "\"7\""), ("__streams.errors.topic", "\"orders\""), ("__streams.errors.partition", "\"0\"")],
    &[("__dlq.errors.topic", "\"orders\""), ("__dlq.errors.partition", "\"2\""), ("__dlq.errors.offset", "\"0\"")],
];

/// Creates test data: rides, a group that has consumed some of them, and dead-letter records.
fn fill(scene: &ScenarioContext<'_>, program: &Path, address: &str) -> Result<(), Fault> {
    let thalweg = |args: &[&str]| run(Command::new(program).args(args).args(["-b", address]), CLIENT_DEADLINE);
    thalweg(&["topic", "create", "rides", "--partitions", "4"])?;
    thalweg(&["topic", "create", "orders", "--partitions", "3", "--config", "retention.ms=86400000"])?;
    thalweg(&["topic", "create", "orders-dlt", "--partitions", "1"])?;
    let cities = ["lagos", "nairobi", "accra", "kigali"];
    let mut lines = String::new();
    for ride in 0..RIDES {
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
        let path = scene.path(name);
        std::fs::write(&path, text).map_err(|error| Fault::Failed(format!("{name}: {error}")))?;
        Ok::<_, Fault>(path.display().to_string())
    };
    thalweg(&["produce", "rides", &write("rides", &lines)?, "--key-separator", "\\t"])?;
    let lost = write("lost", "a lost order\n")?;
    thalweg(&["produce", "orders", &lost, "--partition", "2", "--header", "trace=7"])?;
    let header = |(key, value): &(&str, &str)| format!("{{\"key\":\"{key}\",\"value\":{value}}}");
    let letters = LETTERS.map(|headers| {
        let headers: Vec<String> = headers.iter().map(header).collect();
        format!("{{\"value\":\"a lost order\",\"headers\":[{}]}}\n", headers.join(","))
    });
    thalweg(&["produce", "orders-dlt", &write("letters", &letters.concat())?, "--input", "json"])?;
    thalweg(&["group", "reset-offsets", "pricing", "--topic", "rides", "--to-offset", "10", "--execute"]).map(drop)
}
