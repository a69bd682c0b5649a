//! Tests the shipped dashboard and alerts with a real Prometheus that scrapes a node. Every query must return data.

use super::commands::{Cli, program};
use super::observe::{free, get};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::Kind;
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, run, until};
use conformance::rig::{ScenarioContext, workspace};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::process::Command;

/// The prefixes of metric names in the alerts.
const PREFIXES: [&str; 4] = ["kafka_", "thalweg_", "process_", "up"];

pub(super) fn board_and_alerts(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka {
        return Err(Fault::Skipped("these are about Thalweg's metrics".to_owned()));
    }
    let bin = peers::prometheus()?;
    let metrics = free(scene)?;
    // The alert about restarts has data only on a node that runs a service.
    let plan = scene.plan()?.with("thalweg.schema.registry.listen", &free(scene)?);
    let node = plan.with("thalweg.metrics.listen", &metrics).start(scene)?;
    let cli = Cli { program: program(scene)?, address: node.address.clone() };
    cli.text(&["demo", "--records", "5000", "--bootstrap", &node.address])?;
    promtool_accepts(scene, &bin, &metrics)?;

    let prometheus = start(scene, &bin, &metrics)?;
    let board = workspace().join("packaging/monitoring/board.json");
    let board: Value = json("the board", &std::fs::read_to_string(&board).during(board.display())?)?;
    let mut queries = BTreeSet::new();
    collect(&board, &mut queries);
    ensure(queries.len() > 15, || format!("few queries in the board: {queries:?}"))?;
    let alerts = std::fs::read_to_string(workspace().join("packaging/monitoring/alerts.yml")).during("the alerts")?;
    queries.extend(names(&alerts));
    for query in queries {
        let query = query.replace("$__rate_interval", "1m").replace("$instance", ".*");
        until(
            CLIENT_DEADLINE,
            || format!("no data for {query}"),
            || {
                let found = ask(&prometheus.1, &format!("query?query={}", encoded(&query)))?;
                Ok(found["data"]["result"].as_array().is_some_and(|all| !all.is_empty()).then_some(()))
            },
        )?;
    }
    let rules = ask(&prometheus.1, "rules")?.to_string();
    ensure(rules.contains("ThalwegNodeDown") && !rules.contains("\"lastError\":\""), || rules.clone())?;
    let status = prometheus.0.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("the end of Prometheus: {status}"))?;
    node.stop()
}

fn promtool_accepts(scene: &ScenarioContext<'_>, bin: &Path, metrics: &str) -> Result<(), Fault> {
    let promtool = bin.join("promtool");
    for (what, file) in [("rules", "alerts.yml"), ("config", "prometheus.yml")] {
        let file = workspace().join("packaging/monitoring").join(file);
        run(Command::new(&promtool).args(["check", what]).arg(file), CLIENT_DEADLINE)?;
    }
    let shown = scene.path("metrics.txt");
    std::fs::write(&shown, get(metrics, "/metrics")?.1).during(shown.display())?;
    let file = File::open(&shown).during(shown.display())?;
    run(Command::new(promtool).args(["check", "metrics"]).stdin(file), CLIENT_DEADLINE).map(drop)
}

/// Starts Prometheus with the shipped alerts, scraping the node several times per second. Returns its process and
/// address.
fn start(scene: &ScenarioContext<'_>, bin: &Path, metrics: &str) -> Result<(Running, String), Fault> {
    let (config, address) = (scene.path("prometheus.yml"), free(scene)?);
    let rules = workspace().join("packaging/monitoring/alerts.yml");
    let text = format!(
        "global: {{scrape_interval: 200ms, evaluation_interval: 1s}}\nrule_files: ['{}']\nscrape_configs:\n\
         - {{job_name: thalweg, static_configs: [{{targets: ['{metrics}']}}]}}\n",
        rules.display()
    );
    std::fs::write(&config, text).during(config.display())?;
    let mut command = Command::new(bin.join("prometheus"));
    command.arg(format!("--config.file={}", config.display()));
    command.arg(format!("--storage.tsdb.path={}", scene.path("prometheus").display()));
    command.arg(format!("--web.listen-address={address}"));
    let running = Running::start(&mut command, &scene.path("prometheus.log"))?;
    running.await_line(CLIENT_DEADLINE, |line| line.contains("ready to receive web requests").then_some(()))?;
    Ok((running, address))
}

fn ask(address: &str, path: &str) -> Result<Value, Fault> {
    let (status, body) = get(address, &format!("/api/v1/{path}"))?;
    // A long response is chunked, so drop the chunk lengths.
    let json = body.split("\r\n").filter(|piece| piece.len() > 8 || piece.starts_with('{')).collect::<String>();
    self::json(&format!("{path}: {status}"), &json)
}

fn json(what: &str, text: &str) -> Result<Value, Fault> {
    serde_json::from_str(text).map_err(|error| Fault::Failed(format!("{what}: {error}: {text}")))
}

/// Collects every `expr` in the dashboard.
fn collect(value: &Value, queries: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            queries.extend(fields.get("expr").and_then(Value::as_str).map(str::to_owned));
            fields.values().for_each(|value| collect(value, queries));
        }
        Value::Array(values) => values.iter().for_each(|value| collect(value, queries)),
        _ => {}
    }
}

/// Returns the metric names that the alerts use.
fn names(alerts: &str) -> BTreeSet<String> {
    let is_name = |word: &&str| PREFIXES.iter().any(|prefix| word.starts_with(prefix));
    let lines = alerts.lines().skip_while(|line| !line.contains("rules:"));
    let expressions = lines.filter(|line| !line.contains("summary:") && !line.contains("description:"));
    let words = expressions.flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    words.filter(is_name).map(str::to_owned).collect()
}

fn encoded(query: &str) -> String {
    query.bytes().map(|byte| format!("%{byte:02X}")).collect()
}
