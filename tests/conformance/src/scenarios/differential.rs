//! Runs the differential test (`crates/broker/server/tests/differential`) against a broker process. If the broker under
//! test is Kafka, its responses must match the checked-in transcript of Kafka's responses. Setting
//! `THALWEG_DIFFERENTIAL_RECORD` regenerates the transcript.

use conformance::error::{TestError, ensure};
use conformance::harness::{ScenarioContext, target_dir, workspace_root};
use conformance::node::{BrokerKind, Node};
use conformance::process::run;
use std::process::Command;
use std::time::Duration;

/// The name of the Cargo test that sends the differential test's requests.
const DIFFERENTIAL_TEST_NAME: &str = "every_api_and_version_responds_as_kafka_does";
/// The timeout for the whole test. It is long because the test waits for some requests that Kafka never responds to.
const DEADLINE: Duration = Duration::from_secs(900);

pub(super) fn all_apis_match_transcript(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = start_fresh_broker(context, context.harness.target)?;
    let records = std::env::var_os("THALWEG_DIFFERENTIAL_RECORD").is_some();
    let variable = match node.kind {
        BrokerKind::Kafka if records => "THALWEG_DIFFERENTIAL_RECORD",
        BrokerKind::Kafka => "THALWEG_DIFFERENTIAL_KAFKA",
        BrokerKind::Thalweg => "THALWEG_DIFFERENTIAL_TARGET",
    };
    let output = run(
        differential_test_command()
            .env_remove("THALWEG_DIFFERENTIAL_RECORD")
            .env(variable, &node.address),
        DEADLINE,
    )?
    .stdout_text();
    // Check that the test really ran, because a test executable also succeeds when its filter matches no test.
    ensure(output.contains(" 1 passed"), || {
        format!("{DIFFERENTIAL_TEST_NAME} did not run: {output}")
    })?;
    node.stop()
}

/// Sends the differential test's requests to both Thalweg and Kafka. Returns the text of the section on requests in
/// docs/book/differences.md, together with an error if any difference has no explanation.
pub(crate) fn compare_brokers(
    context: &ScenarioContext<'_>,
) -> Result<(String, Result<(), TestError>), TestError> {
    let (kafka, ours) = (
        start_fresh_broker(context, BrokerKind::Kafka)?,
        start_fresh_broker(context, BrokerKind::Thalweg)?,
    );
    let page = context.path("requests.md");
    let mut command = differential_test_command();
    command
        .env("THALWEG_DIFFERENTIAL_KAFKA", &kafka.address)
        .env("THALWEG_DIFFERENTIAL_TARGET", &ours.address);
    let result = run(command.env("THALWEG_DIFFERENTIAL_PAGE", &page), DEADLINE).map(|_| ());
    kafka.stop()?;
    ours.stop()?;
    let text = std::fs::read_to_string(&page);
    match (text, result) {
        (Ok(text), result) => Ok((text, result)),
        (Err(_), Err(err)) => Err(err),
        (Err(error), Ok(())) => Err(TestError::from(error).context(page.display())),
    }
}

/// Returns the command that runs the differential test. `cargo xtask` puts its executable next to this harness.
fn differential_test_command() -> Command {
    let mut command = Command::new(target_dir().join("testing/differential"));
    command.current_dir(workspace_root().join("crates/broker/server"));
    // Make the output end with the test's message rather than a backtrace.
    command.env("RUST_BACKTRACE", "0");
    command.args(["--quiet", "--exact", DIFFERENTIAL_TEST_NAME]);
    command
}

/// Starts a newly formatted broker.
fn start_fresh_broker(context: &ScenarioContext<'_>, kind: BrokerKind) -> Result<Node, TestError> {
    let plan = context
        .launch_config_for(kind)?
        .with_config_file()
        .with_default_retention()
        .with_config("group.initial.rebalance.delay.ms", "0");
    // Disable Eligible Leader Replicas (ELR), because the checked-in Kafka responses came from a cluster without that
    // feature.
    plan.format_storage(
        context,
        &["--feature", "eligible.leader.replicas.version=0"],
    )?;
    plan.start(context)
}
