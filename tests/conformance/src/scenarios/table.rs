//! Runs the test cases in `tests/conformance/table` with every client library, concurrently on one node. Each client
//! uses its own topics and groups for each test case.
//!
//! If the broker under test is Kafka and `THALWEG_CONFORMANCE_RECORD` is set, Kafka's responses to its Java client are
//! recorded as the expected output.

use crate::table::{ScenarioRow, TABLE_FILES, TargetNodes, parse, serialize_rows};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::node::{BrokerKind, LaunchConfig, Node};
use conformance::process::{ChildProcess, now};
use conformance::table_peer::{CLIENT_LIBRARIES, EXTRA_CLIENT_LIBRARIES, TablePeer};
use conformance::wire;
use std::path::PathBuf;

/// The API key of ConsumerGroupHeartbeat (KIP-848).
pub(super) const CONSUMER_GROUP_HEARTBEAT: i16 = 68;

/// The result of running one test case with one client.
pub(crate) enum ScenarioRowOutcome {
    /// The output matched the expectation.
    Matched,
    /// The client does not support the test case, for the given reason.
    UnsupportedByClient(String),
    /// The broker does not support the API that the test case needs.
    UnsupportedByBroker,
    /// The output differed from the expectation.
    Mismatched(String),
}

/// The outcome of each test case with each client.
pub(crate) type ScenarioRowOutcomes = Vec<(String, &'static str, ScenarioRowOutcome)>;

pub(super) fn run_scenario_table(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if let Ok(nodes) = std::env::var("THALWEG_CONFORMANCE_NODES") {
        return run_on_cluster(
            context,
            nodes
                .parse()
                .map_err(|_| TestError::Failed(format!("{nodes} is not a valid node count")))?,
        );
    }
    let plan = with_table_configs(context.launch_config()?);
    let node = plan.start(context)?;
    if std::env::var_os("THALWEG_CONFORMANCE_RECORD").is_some() {
        return record_expectations(context, &plan, &node);
    }
    let outcomes = collect_outcomes(
        context,
        plan.kind,
        &node.address,
        &TargetNodes::single_node(&plan.data),
    )?;
    check_outcomes(context, &outcomes)?;
    let everyone = CLIENT_LIBRARIES
        .iter()
        .chain(EXTRA_CLIENT_LIBRARIES)
        .all(|family| outcomes.iter().any(|(_, client, _)| client == family));
    if everyone && plan.kind == BrokerKind::Thalweg {
        crate::diff::check_page(&load_rows()?, &outcomes)?;
    }
    node.stop()
}

/// Runs the test cases in `tests/conformance/table` on a cluster. Every topic, including the internal ones, has a
/// replica on each node, and a majority of the replicas must be in sync.
fn run_on_cluster(context: &ScenarioContext<'_>, nodes: usize) -> Result<(), TestError> {
    let replicated = |plan: LaunchConfig| {
        let topics = [
            "offsets.topic",
            "transaction.state.log",
            "share.coordinator.state.topic",
        ];
        let plan = plan.with_config("min.insync.replicas", &(nodes / 2 + 1).to_string());
        topics.iter().fold(plan, |plan, topic| {
            plan.with_config(&format!("{topic}.replication.factor"), &nodes.to_string())
        })
    };
    let plans: Result<Vec<LaunchConfig>, TestError> = (0..nodes)
        .map(|_| {
            context
                .launch_config()
                .map(with_table_configs)
                .map(replicated)
        })
        .collect();
    let (plans, running) = LaunchConfig::start_cluster(plans?, context)?;
    let [first, others @ ..] = &plans[..] else {
        return fail("a cluster needs at least one node");
    };
    let site = TargetNodes {
        data: first.data.clone(),
        other_addresses: others.iter().map(LaunchConfig::address).collect(),
    };
    check_outcomes(
        context,
        &collect_outcomes(context, first.kind, &first.address(), &site)?,
    )?;
    running.into_iter().try_for_each(ChildProcess::kill)
}

pub(super) fn check_outcomes(
    context: &ScenarioContext<'_>,
    outcomes: &ScenarioRowOutcomes,
) -> Result<(), TestError> {
    let count = |predicate: fn(&ScenarioRowOutcome) -> bool| {
        outcomes
            .iter()
            .filter(|(_, _, outcome)| predicate(outcome))
            .count()
    };
    context.report_measurement(&format!(
        "{} client rows matched, {} unsupported by the client, {} need an unsupported API",
        count(|outcome| matches!(outcome, ScenarioRowOutcome::Matched)),
        count(|outcome| matches!(outcome, ScenarioRowOutcome::UnsupportedByClient(_))),
        count(|outcome| matches!(outcome, ScenarioRowOutcome::UnsupportedByBroker)),
    ));
    let failed: Vec<String> = outcomes
        .iter()
        .filter_map(|(row, family, outcome)| match outcome {
            ScenarioRowOutcome::Mismatched(reason) => Some(format!("{row} by {family}: {reason}")),
            _ => None,
        })
        .collect();
    ensure(failed.is_empty(), || {
        format!(
            "{} rows differ:\n    {}",
            failed.len(),
            failed.join("\n    ")
        )
    })
}

/// Adds the broker configs that the test cases in `tests/conformance/table` rely on.
pub(crate) fn with_table_configs(plan: LaunchConfig) -> LaunchConfig {
    // Members of the consumer protocol learn of rebalances through heartbeats, so keep those frequent.
    plan.with_default_retention()
        .with_config("group.initial.rebalance.delay.ms", "0")
        .with_config("auto.create.topics.enable", "false")
        .with_config(
            "transaction.abort.timed.out.transaction.cleanup.interval.ms",
            "100",
        )
        .with_config("group.consumer.min.heartbeat.interval.ms", "500")
        .with_config("group.consumer.heartbeat.interval.ms", "500")
        .with_config("group.share.min.heartbeat.interval.ms", "200")
        .with_config("group.share.heartbeat.interval.ms", "200")
        .with_config("group.share.assignment.interval.ms", "0")
        .with_config("group.share.min.record.lock.duration.ms", "1000")
        .with_config("share.coordinator.state.topic.num.partitions", "1")
}

/// Runs every test case with every available client. Then, for the test cases marked `shared`, each client reads the
/// topics that the other clients wrote.
pub(crate) fn collect_outcomes(
    context: &ScenarioContext<'_>,
    kind: BrokerKind,
    address: &str,
    site: &TargetNodes,
) -> Result<ScenarioRowOutcomes, TestError> {
    let libraries = [CLIENT_LIBRARIES, EXTRA_CLIENT_LIBRARIES].concat();

    collect_outcomes_of(context, &libraries, kind, address, site)
}

/// Like [`collect_outcomes`], with only some of the clients.
pub(super) fn collect_outcomes_of(
    context: &ScenarioContext<'_>,
    libraries: &[&'static str],
    kind: BrokerKind,
    address: &str,
    site: &TargetNodes,
) -> Result<ScenarioRowOutcomes, TestError> {
    let rows = load_rows()?;
    let served = served_api_keys(address)?;
    let dir = context.path(&format!("{kind:?}"));
    std::fs::create_dir_all(&dir).context(dir.display())?;
    let mut peers = Vec::new();
    for family in libraries {
        peers.extend(context.tool_or_skip(family, TablePeer::start(family, address, &[], &dir))?);
    }
    ensure(!peers.is_empty(), || "no client is available".to_owned())?;
    let writers: Vec<&'static str> = peers.iter().map(|peer| peer.client_library).collect();
    let mut outcomes = run_concurrently(&mut peers, |peer| {
        let mine = rows
            .iter()
            .filter(|row| row.applies_to(peer.client_library));
        mine.map(|row| {
            (
                row.name.clone(),
                peer.client_library,
                run_scenario_row(row, peer, &served, site),
            )
        })
        .collect()
    })?;
    outcomes.extend(run_concurrently(&mut peers, |peer| {
        let shared = rows
            .iter()
            .filter(|row| row.is_cross_client && row.applies_to(peer.client_library));
        shared
            .flat_map(|row| read_other_clients_topics(row, peer, &writers, site))
            .collect()
    })?);
    Ok(outcomes)
}

/// Returns the keys of the APIs that a broker supports.
pub(super) fn served_api_keys(address: &str) -> Result<Vec<i16>, TestError> {
    let mut apis = wire::api_versions(&mut wire::connect(address)?)?;

    // Kafka 3.9 lists its preview of KIP-848 even though that is disabled.
    apis.retain(|api| *api != (CONSUMER_GROUP_HEARTBEAT, 0, 0));

    Ok(apis.into_iter().map(|(key, _, _)| key).collect())
}

/// Runs `work` for each test client on its own thread.
fn run_concurrently(
    peers: &mut [TablePeer],
    work: impl Fn(&mut TablePeer) -> ScenarioRowOutcomes + Sync,
) -> Result<ScenarioRowOutcomes, TestError> {
    let work = &work;
    let done = std::thread::scope(|scope| {
        let threads: Vec<_> = peers
            .iter_mut()
            .map(|peer| scope.spawn(move || work(peer)))
            .collect();
        threads
            .into_iter()
            .map(std::thread::ScopedJoinHandle::join)
            .collect::<Vec<_>>()
    });
    let mut all = Vec::new();
    for outcomes in done {
        all.extend(
            outcomes.map_err(|_| TestError::Failed("the thread of a peer panicked".to_owned()))?,
        );
    }
    Ok(all)
}

fn run_scenario_row(
    row: &ScenarioRow,
    peer: &mut TablePeer,
    served: &[i16],
    site: &TargetNodes,
) -> ScenarioRowOutcome {
    if row
        .required_api_key
        .is_some_and(|key| !served.contains(&key))
    {
        return ScenarioRowOutcome::UnsupportedByBroker;
    }
    let started = now();
    let outcome = match row.skip_reason(peer.client_library) {
        Some(reason) => ScenarioRowOutcome::UnsupportedByClient(reason.to_owned()),
        None => to_outcome(row.run(peer, site)),
    };
    if std::env::var_os("THALWEG_CONFORMANCE_VERBOSE").is_some() {
        let elapsed_ms = (now() - started).as_millis();
        let summary = match &outcome {
            ScenarioRowOutcome::Mismatched(reason)
            | ScenarioRowOutcome::UnsupportedByClient(reason) => reason.as_str(),
            ScenarioRowOutcome::Matched | ScenarioRowOutcome::UnsupportedByBroker => "ok",
        };
        println!(
            "row {} by {} in {elapsed_ms} ms: {summary}",
            row.name, peer.client_library
        );
    }
    outcome
}

fn to_outcome(ran: Result<(), TestError>) -> ScenarioRowOutcome {
    match ran {
        Ok(()) => ScenarioRowOutcome::Matched,
        Err(TestError::Failed(reason) | TestError::Skipped(reason)) => {
            ScenarioRowOutcome::Mismatched(reason)
        }
    }
}

fn read_other_clients_topics(
    row: &ScenarioRow,
    reader: &mut TablePeer,
    writers: &[&'static str],
    site: &TargetNodes,
) -> ScenarioRowOutcomes {
    let mut outcomes = ScenarioRowOutcomes::new();
    let family = reader.client_library;
    let wrote = |writer: &&&str| {
        **writer != family && row.applies_to(writer) && row.skip_reason(writer).is_none()
    };
    for writer in writers.iter().filter(wrote) {
        let outcome = match row.skip_reason(&format!("{family}<{writer}")) {
            Some(reason) => ScenarioRowOutcome::UnsupportedByClient(reason.to_owned()),
            None => to_outcome(row.check_readable_by_other_client(reader, writer, site)),
        };
        outcomes.push((format!("{} written by {writer}", row.name), family, outcome));
    }
    outcomes
}

fn table_dir() -> PathBuf {
    workspace_root().join("tests/conformance/table")
}

/// Parses all test cases in `tests/conformance/table`.
pub(crate) fn load_rows() -> Result<Vec<ScenarioRow>, TestError> {
    let mut rows = Vec::new();
    for file in TABLE_FILES {
        let path = table_dir().join(file);
        rows.extend(parse(&std::fs::read_to_string(&path).context(path.display())?).context(file)?);
    }
    Ok(rows)
}

fn record_expectations(
    context: &ScenarioContext<'_>,
    plan: &LaunchConfig,
    node: &Node,
) -> Result<(), TestError> {
    if plan.kind != BrokerKind::Kafka {
        return fail("expectations are recorded from Kafka: THALWEG_CONFORMANCE_TARGET=kafka");
    }
    let mut java = TablePeer::start("java", &node.address, &[], &context.dir)?;
    for file in TABLE_FILES {
        let path = table_dir().join(file);
        let mut rows =
            parse(&std::fs::read_to_string(&path).context(path.display())?).context(file)?;
        rows.iter_mut().try_for_each(|row| {
            row.record_expectations(&mut java, &TargetNodes::single_node(&plan.data))
                .context(row.name.clone())
        })?;
        std::fs::write(&path, serialize_rows(&rows)).context(path.display())?;
    }
    Ok(())
}
