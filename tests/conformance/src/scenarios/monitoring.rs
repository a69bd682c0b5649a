//! Tests the shipped dashboard and alerts with a real Prometheus that scrapes a node. Every query must return data.
//! So must the series that Strimzi's dashboards need.

use super::cli_commands::{Cli, thalweg_binary};
use super::metrics::{http_get, reserve_address};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::node::{BrokerKind, LaunchConfig, Node};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::process::Command;

/// The prefixes of metric names in the alerts.
const METRIC_PREFIXES: [&str; 4] = ["kafka_", "thalweg_", "process_", "up"];

/// The series of a node that Strimzi's Kafka and KRaft dashboards and alerts query, with the labels that they need.
/// The quorum's commit latency is missing, because a node reports it only for a short time after a commit.
const STRIMZI_SERIES: [&str; 37] = [
    "kafka_cluster_partition_atminisr{topic='rides',partition='0'}",
    "kafka_cluster_partition_replicascount{topic='rides',partition='0'}",
    "kafka_cluster_partition_underminisr{topic='rides',partition='0'}",
    "kafka_controller_controllerstats_uncleanleaderelections_total",
    "kafka_controller_kafkacontroller_activecontrollercount",
    "kafka_controller_kafkacontroller_offlinepartitionscount",
    "kafka_log_log_size{topic='rides',partition='0'}",
    "kafka_log_logmanager_offlinelogdirectorycount",
    "kafka_network_socketserver_networkprocessoravgidle_percent",
    "kafka_server_brokertopicmetrics_bytesin_total{topic='rides'}",
    "kafka_server_brokertopicmetrics_bytesout_total{topic='rides'}",
    "kafka_server_brokertopicmetrics_failedfetchrequests_total{topic='rides'}",
    "kafka_server_brokertopicmetrics_failedproducerequests_total{topic='rides'}",
    "kafka_server_brokertopicmetrics_messagesin_total{topic='rides'}",
    "kafka_server_brokertopicmetrics_totalfetchrequests_total{topic='rides'}",
    "kafka_server_brokertopicmetrics_totalproducerequests_total{topic='rides'}",
    "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
    "kafka_server_kafkaserver_linux_disk_read_bytes",
    "kafka_server_kafkaserver_linux_disk_write_bytes",
    "kafka_server_raftchannelmetrics_incoming_byte_total",
    "kafka_server_raftchannelmetrics_outgoing_byte_total",
    "kafka_server_raftchannelmetrics_request_total",
    "kafka_server_raftchannelmetrics_response_total",
    "kafka_server_raftmetrics_append_records_rate",
    "kafka_server_raftmetrics_current_epoch",
    "kafka_server_raftmetrics_current_leader",
    "kafka_server_raftmetrics_current_state{current_state='leader'}",
    "kafka_server_raftmetrics_current_vote",
    "kafka_server_raftmetrics_fetch_records_rate",
    "kafka_server_raftmetrics_high_watermark",
    "kafka_server_raftmetrics_log_end_offset",
    "kafka_server_replicamanager_leadercount",
    "kafka_server_replicamanager_partitioncount",
    "kafka_server_replicamanager_underminisrpartitioncount",
    "kafka_server_replicamanager_underreplicatedpartitions",
    "kafka_server_socket_server_metrics_connection_count{listener='PLAINTEXT'}",
    "process_open_fds",
];

pub(super) fn dashboard_and_alerts(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "the dashboard and alerts only apply to Thalweg".to_owned(),
        ));
    }
    let bin = external_tools::prometheus_dir()?;
    let metrics = reserve_address(context)?;
    // Enable the Schema Registry. The alert about restarts of built-in services only has data if the node runs at least
    // one such service.
    let plan = context
        .launch_config()?
        .with_config("thalweg.schema.registry.listen", &reserve_address(context)?);
    let node = with_tls_listener(context, plan)?
        .with_config("thalweg.metrics.listen", &metrics)
        .start(context)?;
    let cli = Cli {
        binary: thalweg_binary(context)?,
        address: node.address.clone(),
    };
    cli.run_for_stdout(&["demo", "--records", "5000", "--bootstrap", &node.address])?;
    let source = start_mirror(context, &cli)?;
    check_with_promtool(context, &bin, &metrics)?;

    let prometheus = start_prometheus(context, &bin, &metrics)?;
    let dashboard = workspace_root().join("packaging/monitoring/dashboard.json");
    let dashboard: Value = parse_json(
        "reading the dashboard",
        &std::fs::read_to_string(&dashboard).context(dashboard.display())?,
    )?;
    let mut queries = BTreeSet::new();
    collect_queries(&dashboard, &mut queries);
    ensure(queries.len() > 15, || {
        format!("too few queries in the dashboard: {queries:?}")
    })?;
    let alerts = std::fs::read_to_string(workspace_root().join("packaging/monitoring/alerts.yml"))
        .context("reading the alerts")?;
    queries.extend(alert_metric_names(&alerts));
    queries.extend(STRIMZI_SERIES.map(str::to_owned));
    for query in queries {
        let query = query
            .replace("$__rate_interval", "1m")
            .replace("$instance", ".*");
        poll_until(
            CLIENT_DEADLINE,
            || format!("no data for {query}"),
            || {
                let found = query_prometheus(
                    &prometheus.1,
                    &format!("query?query={}", percent_encode(&query)),
                )?;
                Ok(found["data"]["result"]
                    .as_array()
                    .is_some_and(|all| !all.is_empty())
                    .then_some(()))
            },
        )?;
    }
    let rules = query_prometheus(&prometheus.1, "rules")?.to_string();
    ensure(
        rules.contains("ThalwegNodeDown") && !rules.contains("\"lastError\":\""),
        || rules.clone(),
    )?;
    let status = prometheus.0.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || {
        format!("Prometheus exited with {status}")
    })?;
    source.kill()?;
    node.stop()
}

/// Starts a source node and mirrors it. Its topic has a transaction, without which no recovery point is reported.
fn start_mirror(context: &ScenarioContext<'_>, destination: &Cli) -> Result<Node, TestError> {
    let source = context.launch_config()?.start(context)?;
    let (cli, records) = (
        Cli::for_node(context, &source)?,
        context.path("invoices.txt"),
    );
    std::fs::write(&records, "paid\n").context(records.display())?;
    cli.run_for_stdout(&["topic", "create", "invoices"])?;
    cli.run_with_stdin(&["produce", "invoices", "--transaction"], &records)?;
    destination.run_for_stdout(&["mirror", "create", "legacy", "--source", &source.address])?;
    Ok(source)
}

/// Adds a TLS listener, without which the alerts about certificates have no data.
fn with_tls_listener(
    context: &ScenarioContext<'_>,
    plan: LaunchConfig,
) -> Result<LaunchConfig, TestError> {
    let dir = context.path("security");
    run(
        Command::new(thalweg_binary(context)?)
            .args(["security", "init", "--dir"])
            .arg(&dir),
        CLIENT_DEADLINE,
    )?;
    let listeners = format!(
        "PLAINTEXT://{},SSL://{}",
        plan.address(),
        reserve_address(context)?
    );
    Ok(plan
        .with_config("listeners", &listeners)
        .with_config("ssl.keystore.type", "PEM")
        .with_config(
            "ssl.keystore.location",
            &dir.join("node-1.pem").display().to_string(),
        ))
}

fn check_with_promtool(
    context: &ScenarioContext<'_>,
    bin: &Path,
    metrics: &str,
) -> Result<(), TestError> {
    let promtool = bin.join("promtool");
    for (label, file) in [
        ("rules", "alerts.yml"),
        ("config", "prometheus.yml"),
        ("config", "prometheus-strimzi.yml"),
    ] {
        let file = workspace_root().join("packaging/monitoring").join(file);
        run(
            Command::new(&promtool).args(["check", label]).arg(file),
            CLIENT_DEADLINE,
        )?;
    }
    let rule_tests = workspace_root().join("tests/conformance/peers/alert-tests.yml");
    run(
        Command::new(&promtool)
            .args(["test", "rules"])
            .arg(rule_tests),
        CLIENT_DEADLINE,
    )?;
    let metrics_file = context.path("metrics.txt");
    std::fs::write(&metrics_file, http_get(metrics, "/metrics")?.1)
        .context(metrics_file.display())?;
    let file = File::open(&metrics_file).context(metrics_file.display())?;
    run(
        Command::new(promtool)
            .args(["check", "metrics"])
            .stdin(file),
        CLIENT_DEADLINE,
    )
    .map(drop)
}

/// Starts Prometheus with the shipped alerts, scraping the node several times per second. Returns its process and
/// address.
fn start_prometheus(
    context: &ScenarioContext<'_>,
    bin: &Path,
    metrics: &str,
) -> Result<(ChildProcess, String), TestError> {
    let (config, address) = (context.path("prometheus.yml"), reserve_address(context)?);
    let rules = workspace_root().join("packaging/monitoring/alerts.yml");
    let text = format!(
        "global: {{scrape_interval: 200ms, evaluation_interval: 1s}}\nrule_files: ['{}']\nscrape_configs:\n\
         - {{job_name: thalweg, static_configs: [{{targets: ['{metrics}']}}]}}\n",
        rules.display()
    );
    std::fs::write(&config, text).context(config.display())?;
    let mut command = Command::new(bin.join("prometheus"));
    command.arg(format!("--config.file={}", config.display()));
    command.arg(format!(
        "--storage.tsdb.path={}",
        context.path("prometheus").display()
    ));
    command.arg(format!("--web.listen-address={address}"));
    let running = ChildProcess::start(&mut command, &context.path("prometheus.log"))?;
    running.await_line(CLIENT_DEADLINE, |line| {
        line.contains("ready to receive web requests").then_some(())
    })?;
    Ok((running, address))
}

fn query_prometheus(address: &str, path: &str) -> Result<Value, TestError> {
    let (status, body) = http_get(address, &format!("/api/v1/{path}"))?;
    // A long response is chunked, so drop the chunk lengths.
    let json = body
        .split("\r\n")
        .filter(|chunk| chunk.len() > 8 || chunk.starts_with('{'))
        .collect::<String>();
    self::parse_json(&format!("{path}: {status}"), &json)
}

fn parse_json(label: &str, text: &str) -> Result<Value, TestError> {
    serde_json::from_str(text)
        .map_err(|error| TestError::Failed(format!("{label}: {error}: {text}")))
}

/// Collects every `expr` in the dashboard.
fn collect_queries(value: &Value, queries: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            queries.extend(
                fields
                    .get("expr")
                    .and_then(Value::as_str)
                    .map(str::to_owned),
            );
            fields
                .values()
                .for_each(|value| collect_queries(value, queries));
        }
        Value::Array(values) => values
            .iter()
            .for_each(|value| collect_queries(value, queries)),
        _ => {}
    }
}

/// Returns the metric names that the alerts use.
fn alert_metric_names(alerts: &str) -> BTreeSet<String> {
    let is_name = |word: &&str| {
        METRIC_PREFIXES
            .iter()
            .any(|prefix| word.starts_with(prefix))
    };
    let lines = alerts.lines().skip_while(|line| !line.contains("rules:"));
    let expressions =
        lines.filter(|line| !line.contains("summary:") && !line.contains("description:"));
    let words =
        expressions.flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    words.filter(is_name).map(str::to_owned).collect()
}

fn percent_encode(query: &str) -> String {
    query.bytes().map(|byte| format!("%{byte:02X}")).collect()
}
