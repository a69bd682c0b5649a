//! Concurrent schema registrations on several registries, one of which is killed.

use super::schema_benchmarks::Client;
use conformance::error::{TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, now};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};

const NODE_COUNT: usize = 3;
/// The number of schemas to register, unless [`SCHEMA_COUNT_ENV`] overrides it. Registering 1,000 schemas takes about a
/// minute.
const DEFAULT_SCHEMA_COUNT: usize = 100;
const SCHEMA_COUNT_ENV: &str = "THALWEG_REGISTRATIONS";
/// The number of concurrent clients, spread over the nodes.
const CLIENT_COUNT: usize = 48;

/// Each schema gets a unique ID that every surviving registry knows. No ID is assigned twice or lost.
pub(super) fn concurrent_registrations(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no schema registry".to_owned(),
        ));
    }
    let count = std::env::var(SCHEMA_COUNT_ENV)
        .ok()
        .and_then(|count| count.parse().ok())
        .unwrap_or(DEFAULT_SCHEMA_COUNT);
    let registries: Vec<String> = (0..NODE_COUNT)
        .map(|_| format!("127.0.0.1:{}", context.reserve_port()))
        .collect();
    // The transaction state topic determines which registry may write schemas. Replicate that topic to all three nodes,
    // so that it stays available when one node is killed.
    let plan = |registry: &String| {
        let plan = context
            .launch_config_for(BrokerKind::Thalweg)?
            .with_args(&["--schema-registry", registry]);
        Ok(plan.with_config("transaction.state.log.replication.factor", "3"))
    };
    let plans = registries
        .iter()
        .map(plan)
        .collect::<Result<Vec<LaunchConfig>, TestError>>()?;
    let (_, running) = LaunchConfig::start_cluster(plans, context)?;

    let (next, (confirmed, ids)) = (AtomicUsize::new(0), sync_channel(count));
    let assigned_ids = std::thread::scope(|scope| {
        for client in 0..CLIENT_COUNT {
            let (next, confirmed, registries) = (&next, confirmed.clone(), &registries);
            scope.spawn(move || {
                register_schemas_with_retry((next, count), registries, client, &confirmed)
            });
        }
        drop(confirmed);
        let mut assigned_ids = BTreeMap::new();
        while let Ok(confirmation) = ids.recv() {
            let (number, id): (usize, i64) = confirmation?;
            assigned_ids.insert(number, id);
            if assigned_ids.len() == count / 3 {
                running[NODE_COUNT - 1].send_sigkill()?;
            }
        }
        Ok::<_, TestError>(assigned_ids)
    })?;
    ensure(assigned_ids.len() == count, || {
        format!("{} of {count} schemas have an ID", assigned_ids.len())
    })?;
    let by_id: BTreeMap<i64, usize> = assigned_ids
        .iter()
        .map(|(number, id)| (*id, *number))
        .collect();
    ensure(by_id.len() == count, || {
        format!("{count} schemas have {} distinct IDs", by_id.len())
    })?;
    for registry in &registries[..NODE_COUNT - 1] {
        let mut client = Client::new(registry)?;
        for (id, number) in &by_id {
            let response =
                client.request(&format!("GET /schemas/ids/{id}/schema HTTP/1.1"), "", "")?;
            ensure(response == numbered_avro_schema(*number), || {
                format!("ID {id} belongs to schema {number}, but {registry} returned {response}")
            })?;
        }
    }
    running.into_iter().try_for_each(ChildProcess::kill)
}

pub(super) fn numbered_avro_schema(number: usize) -> String {
    format!(r#"{{"type":"record","name":"R{number}","fields":[]}}"#)
}

/// Registers schemas until none are left, retrying each until a registry acknowledges it.
fn register_schemas_with_retry(
    (next, count): (&AtomicUsize, usize),
    registries: &[String],
    first: usize,
    confirmed: &SyncSender<Result<(usize, i64), TestError>>,
) {
    let (mut at, mut client) = (first, None);
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= count {
            return;
        }
        let start = now();
        let id = loop {
            let registry = &registries[at % registries.len()];
            let response = register_schema(&mut client, registry, number);
            match response {
                Ok(id) => break Ok(id),
                Err(error) if start.elapsed() >= CLIENT_DEADLINE => break Err(error),
                // This registry may have been killed, so try the next.
                Err(_) => (at, client) = (at + 1, None),
            }
        };
        let is_over = id.is_err();
        // The receiver is gone if another client has failed.
        if confirmed.send(id.map(|id| (number, id))).is_err() || is_over {
            return;
        }
    }
}

pub(super) fn register_schema(
    client: &mut Option<Client>,
    registry: &str,
    number: usize,
) -> Result<i64, TestError> {
    let client = match client {
        Some(client) => client,
        None => client.insert(Client::new(registry)?),
    };
    let line = format!("POST /subjects/s{number}-value/versions HTTP/1.1");
    let body = client.request(
        &line,
        "application/json",
        &json!({"schema": numbered_avro_schema(number)}).to_string(),
    )?;
    let response: Option<Value> = serde_json::from_str(&body).ok();
    response
        .and_then(|response| response["id"].as_i64())
        .ok_or_else(|| TestError::Failed(format!("{line}: {body}")))
}
