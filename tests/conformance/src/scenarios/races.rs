//! Concurrent schema registrations on several registries, one of which is killed.

use super::schema_figures::Client;
use conformance::fault::{Fault, ensure};
use conformance::node::{Kind, Plan};
use conformance::process::{CLIENT_DEADLINE, Running, now};
use conformance::rig::ScenarioContext;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};

const NODES: usize = 3;
/// The number of schemas, unless [`COUNT`] overrides it. A thousand take a minute.
const SCHEMAS: usize = 100;
const COUNT: &str = "THALWEG_REGISTRATIONS";
/// The number of concurrent clients, spread over the nodes.
const CLIENTS: usize = 48;

/// Each schema gets a unique ID that every surviving registry knows. No ID is assigned twice or lost.
pub(super) fn of_registrations(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka {
        return Err(Fault::Skipped("Apache Kafka has no schema registry".to_owned()));
    }
    let count = std::env::var(COUNT).ok().and_then(|count| count.parse().ok()).unwrap_or(SCHEMAS);
    let registries: Vec<String> = (0..NODES).map(|_| format!("127.0.0.1:{}", scene.port())).collect();
    // The transaction state that grants the right to write must survive the killed node.
    let plan = |registry: &String| {
        let plan = scene.plan_of(Kind::Thalweg)?.started_with(&["--schema-registry", registry]);
        Ok(plan.with("transaction.state.log.replication.factor", "3"))
    };
    let plans = Plan::together(registries.iter().map(plan).collect::<Result<Vec<Plan>, Fault>>()?);
    plans.iter().try_for_each(|plan| plan.format(scene, &[]))?;
    let running = plans.iter().map(|plan| plan.launch(scene)).collect::<Result<Vec<Running>, Fault>>()?;
    plans.iter().zip(&running).try_for_each(|(plan, running)| plan.await_ready(running).map(drop))?;

    let (next, (confirmed, ids)) = (AtomicUsize::new(0), sync_channel(count));
    let given = std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let (next, confirmed, registries) = (&next, confirmed.clone(), &registries);
            scope.spawn(move || register((next, count), registries, client, &confirmed));
        }
        drop(confirmed);
        let mut given = BTreeMap::new();
        while let Ok(confirmation) = ids.recv() {
            let (number, id): (usize, i64) = confirmation?;
            given.insert(number, id);
            if given.len() == count / 3 {
                running[NODES - 1].strike()?;
            }
        }
        Ok::<_, Fault>(given)
    })?;
    ensure(given.len() == count, || format!("{} of {count} schemas have an id", given.len()))?;
    let by_id: BTreeMap<i64, usize> = given.iter().map(|(number, id)| (*id, *number)).collect();
    ensure(by_id.len() == count, || format!("{count} schemas have {} ids", by_id.len()))?;
    for registry in &registries[..NODES - 1] {
        let mut client = Client::new(registry)?;
        for (id, number) in &by_id {
            let said = client.ask(&format!("GET /schemas/ids/{id}/schema HTTP/1.1"), "", "")?;
            ensure(said == schema(*number), || format!("id {id} is of schema {number}, and {registry} has {said}"))?;
        }
    }
    running.into_iter().try_for_each(Running::kill)
}

fn schema(number: usize) -> String {
    format!(r#"{{"type":"record","name":"R{number}","fields":[]}}"#)
}

/// Registers schemas until none are left, retrying each until a registry acknowledges it.
fn register(
    (next, count): (&AtomicUsize, usize),
    registries: &[String],
    first: usize,
    confirmed: &SyncSender<Result<(usize, i64), Fault>>,
) {
    let (mut at, mut client) = (first, None);
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= count {
            return;
        }
        let begun = now();
        let id = loop {
            let registry = &registries[at % registries.len()];
            let answer = ask(&mut client, registry, number);
            match answer {
                Ok(id) => break Ok(id),
                Err(fault) if begun.elapsed() >= CLIENT_DEADLINE => break Err(fault),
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

fn ask(client: &mut Option<Client>, registry: &str, number: usize) -> Result<i64, Fault> {
    let client = match client {
        Some(client) => client,
        None => client.insert(Client::new(registry)?),
    };
    let line = format!("POST /subjects/s{number}-value/versions HTTP/1.1");
    let said = client.ask(&line, "application/json", &json!({"schema": schema(number)}).to_string())?;
    let answer: Option<Value> = serde_json::from_str(&said).ok();
    answer.and_then(|answer| answer["id"].as_i64()).ok_or_else(|| Fault::Failed(format!("{line}: {said}")))
}
