//! Tests the topic config `durability` and the broker config `log.durability`: how they are described, and whether
//! acks=all waits for fsync.

use super::admin::{ask, contains, refused};
use super::attacks::requests::{produce, wall_ms};
use super::observe::{free, get, sample};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::java::Java;
use conformance::made_batch::{HandcraftedBatch, record};
use conformance::node::Kind;
use conformance::rig::ScenarioContext;
use conformance::wire::connect;

/// The number of sequential acks=all requests.
const REQUESTS: u32 = 60;

/// Returns the number of group commits that the requests to `topic` caused. The node's own records cause some too, but
/// far fewer.
fn rounds(address: &str, metrics: &str, topic: &str) -> Result<f64, Fault> {
    let so_far = || Ok::<_, Fault>(sample(&get(metrics, "/metrics")?.1, &["thalweg_commits_total"]));
    let before = so_far()?;
    let mut stream = connect(address)?;
    for _ in 0..REQUESTS {
        let batch = HandcraftedBatch::of(wall_ms(), &[record(0, None, Some(b"v"))]).bytes();
        let (code, _) = produce(&mut stream, topic, -1, &batch)?;
        ensure(code == 0, || format!("a record for {topic} was refused with {code}"))?;
    }
    Ok(so_far()? - before)
}

/// Checks for each topic whether acks=all waits for fsync.
fn expect(address: &str, metrics: &str, topics: &[(&str, bool)]) -> Result<(), Fault> {
    for (topic, waits) in topics {
        let rounds = rounds(address, metrics, topic)?;
        let each = rounds >= f64::from(REQUESTS);
        let few = rounds < f64::from(REQUESTS / 2);
        ensure(if *waits { each } else { few }, || {
            format!("{REQUESTS} requests to {topic} took {rounds} rounds, and waiting for the disk is {waits}")
        })?;
    }
    Ok(())
}

/// Returns all configs of a topic as printed by `kafka-configs`.
fn described(java: &mut Java, at: &str, topic: &str) -> Result<String, Fault> {
    ask(java, at, "ConfigCommand", &["--entity-type", "topics", "--entity-name", topic, "--describe", "--all"])
}

fn alter(java: &mut Java, at: &str, topic: &str, words: &[&str]) -> Result<(), Fault> {
    let entity = ["--entity-type", "topics", "--entity-name", topic, "--alter"];
    ask(java, at, "ConfigCommand", &[&entity[..], words].concat()).map(drop)
}

pub(super) fn is_in_force(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka {
        return Err(Fault::Skipped("Kafka has no durability".to_owned()));
    }
    let free = free(scene)?;
    let plan = scene.plan()?.with("thalweg.metrics.listen", &free);
    // The node's default is fsync.
    let node = plan.start(scene)?;
    let at = node.address.clone();
    scene.java(|java| {
        java.peer(&["create", &at, "plain", "1", "1"])?;
        java.peer(&["create", &at, "kept", "1", "1", "durability=fsync"])?;
        java.peer(&["create", &at, "cached", "1", "1", "durability=pagecache"])?;
        contains(&described(java, &at, "plain")?, &["durability=fsync", "DEFAULT_CONFIG:log.durability=fsync"])?;
        contains(
            &described(java, &at, "cached")?,
            &["durability=pagecache", "DYNAMIC_TOPIC_CONFIG:durability=pagecache"],
        )?;
        let wrong =
            ["--entity-type", "topics", "--entity-name", "plain", "--alter", "--add-config", "durability=never"];
        refused(java, &at, "ConfigCommand", &wrong, &["InvalidConfigurationException", "durability"])
    })?;
    expect(&at, &free, &[("plain", true), ("kept", true), ("cached", false)]).during("as created")?;
    scene.java(|java| {
        alter(java, &at, "plain", &["--add-config", "durability=pagecache"])?;
        alter(java, &at, "cached", &["--delete-config", "durability"])
    })?;
    expect(&at, &free, &[("plain", false), ("kept", true), ("cached", true)]).during("as altered")?;
    scene.java(|java| alter(java, &at, "plain", &["--delete-config", "durability"]))?;
    node.stop()?;
    let node = plan.with("log.durability", "pagecache").start(scene)?;
    let at = node.address.clone();
    scene.java(|java| {
        contains(
            &described(java, &at, "plain")?,
            &["durability=pagecache", "STATIC_BROKER_CONFIG:log.durability=pagecache"],
        )?;
        let broker = ["--entity-type", "brokers", "--entity-name", "1", "--describe", "--all"];
        contains(&ask(java, &at, "ConfigCommand", &broker)?, &["log.durability=pagecache"])
    })?;
    expect(&at, &free, &[("plain", false), ("kept", true), ("cached", false)]).during("as the node's default")?;
    node.stop()
}
