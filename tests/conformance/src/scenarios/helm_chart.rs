//! Checks of the Helm chart that need no Kubernetes cluster. `cargo xtask kubernetes` runs the chart on a real one.

use super::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, run, run_unchecked};
use std::process::Command;

const CHART_DIR: &str = "packaging/helm/thalweg";
/// Values that enable every optional part of the chart.
const ALL_OPTIONS_FILE: &str = "tests/kubernetes/all-options.yaml";
/// Values that the chart must reject, each with a part of the error message.
const INVALID_VALUES: [(&str, &str); 6] = [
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
];

pub(super) fn renders_valid_configs(ctx: &ScenarioContext<'_>) -> Result<(), TestError> {
    if ctx.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "the chart only applies to Thalweg".to_owned(),
        ));
    }
    let executable = external_tools::conda_binaries("kubernetes-helm")?.join("helm");
    let helm = |args: &[&str]| {
        let mut command = Command::new(&executable);
        command
            .args(args)
            .arg(CHART_DIR)
            .current_dir(workspace_root())
            .env("HOME", &ctx.dir)
            .env_remove("KUBECONFIG");
        command
    };
    run(&mut helm(&["lint", "--strict"]), CLIENT_DEADLINE)?;
    for (values, expected) in INVALID_VALUES {
        let output = run_unchecked(&mut helm(&["template", "--set", values]), CLIENT_DEADLINE)?;
        let is_rejected = !output.status.success() && output.stderr.contains(expected);
        ensure(is_rejected, || {
            format!(
                "{values} should be rejected with `{expected}`: {}",
                output.stderr
            )
        })?;
    }
    let render =
        |args: &[&str]| run(&mut helm(args), CLIENT_DEADLINE).map(|output| output.stdout_text());
    let pods = |replicas| {
        render(&[
            "template",
            "--show-only=templates/statefulset.yaml",
            "--set",
            replicas,
        ])
    };
    ensure(
        pods("replicas=3")?.replace("replicas: 3", "replicas: 4") == pods("replicas=4")?,
        || "adding a broker changes the pod template, which restarts the other nodes".to_owned(),
    )?;
    let manifests = render(&["template", "--values", ALL_OPTIONS_FILE])?;
    let scratch = ctx.dir.display().to_string();
    std::fs::write(ctx.path("rack"), "zone-a").context("writing the rack")?;
    // Node 0 is also a controller, and node 3 is only a broker.
    for node in [0, 3] {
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
        })?;
    }
    Ok(())
}
