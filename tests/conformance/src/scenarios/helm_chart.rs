//! Checks of the Helm chart that need no Kubernetes cluster. `cargo xtask kubernetes` runs the chart on a real one.

use super::cli_commands::{ensure_contains, thalweg_binary};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, run, run_unchecked};
use std::path::PathBuf;
use std::process::Command;

const CHART_DIR: &str = "packaging/helm/thalweg";
/// Values that enable every optional part of the chart.
const ALL_OPTIONS_FILE: &str = "tests/kubernetes/all-options.yaml";
/// Values that the chart must reject, each with a part of the error message.
const INVALID_VALUES: [(&str, &str); 9] = [
    ("replica=3", "replica"),
    ("tls.secret=mine", "secret"),
    ("replicas=2", "controllers (3) exceeds replicas (2)"),
    (
        "config.listeners=PLAINTEXT://:9092",
        "the chart sets listeners",
    ),
    ("external.type=NodePort", "external.host is required"),
    (
        "external.type=LoadBalancer,external.host=kafka.example",
        "external.host must contain {id}",
    ),
    ("env[0].name=KAFKA_LOG_DIRS", "could override a config"),
    (
        "extraVolumeMounts[0].mountPath=/var/lib/thalweg/data",
        "would hide the node's data",
    ),
    ("podLabels.thalweg/role=other", "the chart sets the label"),
];

pub(super) fn renders_valid_configs(ctx: &ScenarioContext<'_>) -> Result<(), TestError> {
    if ctx.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "the chart only applies to Thalweg".to_owned(),
        ));
    }

    let helm = Helm {
        executable: external_tools::conda_binaries("kubernetes-helm")?.join("helm"),
        home: ctx.dir.clone(),
    };
    run(&mut helm.command(&["lint", "--strict"]), CLIENT_DEADLINE)?;
    check_invalid_values(&helm)?;
    check_adding_a_broker(&helm)?;

    // Node 0 is also a controller, and node 3 is only a broker.
    let combined = helm.template(&["--values", ALL_OPTIONS_FILE])?;
    check_node_config(ctx, &combined, 0)?;
    check_node_config(ctx, &combined, 3)?;
    check_alert_rules(&combined)?;
    ensure_contains(&combined, &["targetLabel: strimzi_io_cluster"])?;

    // Argo CD renders the chart at every sync, so a generated value would change each time.
    let again = helm.template(&["--values", ALL_OPTIONS_FILE, "--is-upgrade"])?;
    ensure(again == combined, || {
        "rendering the same values twice gives different manifests".to_owned()
    })?;

    let dedicated = helm.template(&[
        "--values",
        ALL_OPTIONS_FILE,
        "--set=dedicatedControllers.enabled=true",
    ])?;
    check_node_config(ctx, &dedicated, 1000)
}

/// Runs Helm on the chart, without access to a cluster.
struct Helm {
    executable: PathBuf,
    home: PathBuf,
}

impl Helm {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.executable);
        command
            .args(args)
            .arg(CHART_DIR)
            .current_dir(workspace_root())
            .env("HOME", &self.home)
            .env_remove("KUBECONFIG");
        command
    }

    /// Returns the rendered manifests.
    fn template(&self, args: &[&str]) -> Result<String, TestError> {
        let mut command = self.command(&["template"]);
        Ok(run(command.args(args), CLIENT_DEADLINE)?.stdout_text())
    }
}

fn check_invalid_values(helm: &Helm) -> Result<(), TestError> {
    for (values, expected) in INVALID_VALUES {
        let mut command = helm.command(&["template", "--set", values]);
        let output = run_unchecked(&mut command, CLIENT_DEADLINE)?;

        let is_rejected = !output.status.success() && output.stderr.contains(expected);
        ensure(is_rejected, || {
            format!(
                "{values} should be rejected with `{expected}`: {}",
                output.stderr
            )
        })?;
    }
    Ok(())
}

fn check_adding_a_broker(helm: &Helm) -> Result<(), TestError> {
    let pods =
        |replicas| helm.template(&["--show-only=templates/statefulset.yaml", "--set", replicas]);

    ensure(
        pods("replicas=3")?.replace("replicas: 3", "replicas: 4") == pods("replicas=4")?,
        || "adding a broker changes the pod template, which restarts the other nodes".to_owned(),
    )
}

/// Checks that the PrometheusRule has every alert, and that each one selects only the release's series.
fn check_alert_rules(manifests: &str) -> Result<(), TestError> {
    let file = workspace_root().join("packaging/monitoring/alerts.yml");
    let source = std::fs::read_to_string(&file).context(file.display())?;

    let expected = source.matches("- alert: ").count();
    let rendered: Vec<&str> = manifests.split("- alert: ").skip(1).collect();
    ensure(rendered.len() == expected, || {
        format!("the chart has {} of {expected} alerts", rendered.len())
    })?;

    for alert in rendered {
        ensure(alert.contains("{namespace="), || {
            format!("an alert is not limited to the release: {alert}")
        })?;
    }
    Ok(())
}

/// Checks that a node's configuration in `manifests` is restricted, and that it formats a volume without warnings.
fn check_node_config(
    ctx: &ScenarioContext<'_>,
    manifests: &str,
    node: i32,
) -> Result<(), TestError> {
    let scratch = ctx.dir.display().to_string();
    std::fs::write(ctx.path("rack"), "zone-a").context("writing the rack")?;

    let heading = format!("  node-{node}.properties: |");
    let lines = manifests
        .lines()
        .skip_while(|line| *line != heading)
        .skip(1);
    let text: String = lines
        .map_while(|line| Some(format!("{}\n", line.strip_prefix("    ")?)))
        .collect();
    let text = text
        .replace("/run/thalweg", &scratch)
        .replace("/var/lib/thalweg", &format!("{scratch}/{node}"));

    ensure(!text.contains("thalweg.insecure.listeners"), || {
        "the chart allows open listeners".to_owned()
    })?;
    for restriction in [
        "env.param.allowlist.pattern=NODE_ID",
        "dir.param.allowed.paths=/",
    ] {
        ensure(text.contains(restriction), || {
            format!("the chart's config providers lack {restriction}")
        })?;
    }

    let file = ctx.path(&format!("node-{node}.properties"));
    std::fs::write(&file, text).context(file.display())?;
    let mut format = Command::new(thalweg_binary(ctx)?);
    format.args([
        "storage",
        "format",
        "--cluster-id=4L6g3nShT-eMCtK--X86sw",
        "--no-initial-controllers",
    ]);
    let output = run(format.arg("--config").arg(&file), CLIENT_DEADLINE)?;

    ensure(output.stderr.is_empty(), || {
        format!(
            "the configuration of node {node} has warnings: {}",
            output.stderr
        )
    })
}
