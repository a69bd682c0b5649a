//! Crash takeover with two log directories: each broker is killed under load, and the other implementation continues
//! from its files.
//!
//! Acknowledged records are at least in the page cache, also with Kafka, and so survive the process. The test verifies
//! all records acknowledged to a producer, a compacted topic (with gaps left by Kafka), configs, committed offsets, and
//! each partition's log directory (KIP-858).

use super::crash::end_load;
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::{Kind, Node, Plan};
use conformance::process::{CLIENT_DEADLINE, now};
use conformance::rig::ScenarioContext;
use conformance::table_peer::TablePeer;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The number of takeovers: there and back, twice.
const ROUNDS: u32 = 4;
/// The load in records per second. All records are read back at the end.
const PER_SECOND: &str = "3000";
/// The partition count of the topic under load, enough to use both log directories.
const LOADED: &str = "6";
/// Configs that make Kafka compact promptly and checkpoint its high watermarks and log start offsets as often.
const EAGER: [(&str, &str); 4] = [
    ("log.cleaner.backoff.ms", "100"),
    ("log.cleaner.min.cleanable.ratio", "0.01"),
    ("log.segment.bytes", "1048576"),
    ("num.partitions", "1"),
];
/// Commands that create the data before the first takeover. The group has no members. Record timestamps are years old,
/// and retention is longer than that.
const BEFORE: &[&str] = &[
    "create load 6 retention.ms=-1",
    "create configured 3 retention.ms=999999999999 max.message.bytes=7654321",
    "create compacted 2 cleanup.policy=compact segment.ms=100 min.cleanable.dirty.ratio=0.01",
    "fill configured 300 60 codec=zstd",
    "send compacted partition=0;key=a;value=1 partition=0;key=b;value=1 partition=0;key=a;value=2 partition=1;key=c;value=1",
    "reset watchers configured 0 7",
    "reset watchers configured 2 9",
];
/// Queries for which every broker must return the same results.
const LOOKS: &[&str] = &[
    "configs configured retention.ms max.message.bytes cleanup.policy",
    "configs compacted retention.ms cleanup.policy min.cleanable.dirty.ratio",
    "digest configured 3",
    "committed watchers configured 3",
    "groups watchers",
    "list made-",
];

/// Starts with the broker under test and alternates with Kafka. If Kafka is under test, it takes over from itself.
pub(super) fn killed_under_load(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let plan = EAGER.iter().fold(scene.plan()?.with_two_log_dirs(), |plan, (key, value)| plan.with(key, value));
    plan.format(scene, &[])?;
    let mut node = plan.start(scene)?;
    let mut java = client(scene, &node)?;
    asked(&mut java, BEFORE)?;
    // After an unclean shutdown, Kafka knows only each producer's last batch. It rejects a retry of an earlier batch as
    // out of order, and the Java producer then resends it under a new epoch. So allow only one request in flight.
    scene.java(|java| java.peer(&["load-start", &node.address, "load", LOADED, PER_SECOND, "1"]))?;
    let mut seen = PreMigrationState { answers: looked(&mut java)?, places: BTreeMap::new() };
    for round in 0..ROUNDS {
        // Vary the number of acknowledgements, so that the kills occur at different points.
        scene.java(|java| java.peer(&["load-await", &(300 + 373 * round).to_string(), "240"]))?;
        node.kill()?;
        seen.places_of(&plan)?;
        let kind = if round % 2 == 0 { Kind::Kafka } else { scene.rig.target };
        let taken = plan.taken_over_by(kind);
        node = taken.start(scene).during(format!("{kind:?} takes over, round {round}"))?;
        java = client(scene, &node)?;
        seen.answers_of(&mut java, &format!("round {round}, {kind:?}"))?;
        changed(&mut java, round)?;
        if kind == Kind::Kafka {
            await_compacted(&mut java)?;
        }
        seen.answers = looked(&mut java)?;
    }
    end_load(scene, &node)?;
    node.stop()?;
    seen.places_of(&plan)?;
    let dirs: BTreeSet<&PathBuf> = seen.places.values().collect();
    ensure(dirs.len() == 2, || format!("both log dirs were to be used: {:?}", seen.places))
}

/// The query results and partition locations before the last takeover.
struct PreMigrationState {
    answers: Vec<String>,
    /// The log dir of each partition.
    places: BTreeMap<String, PathBuf>,
}

impl PreMigrationState {
    fn answers_of(&self, java: &mut TablePeer, when: &str) -> Result<(), Fault> {
        let until = now() + CLIENT_DEADLINE;
        // Retry, because a new coordinator must first load its groups.
        let mut answers = looked(java)?;
        while answers != self.answers && now() < until {
            answers = looked(java)?;
        }
        let apart = self.answers.iter().zip(&answers).find(|(before, after)| before != after);
        ensure(answers == self.answers, || format!("{when}: before and after, {apart:?}"))
    }

    /// Checks that each partition is in exactly one log directory and has not moved.
    fn places_of(&mut self, plan: &Plan) -> Result<(), Fault> {
        let mut places = BTreeMap::new();
        for dir in [&plan.data].into_iter().chain(&plan.second) {
            for partition in partitions(dir)? {
                let twice = places.insert(partition.clone(), dir.clone());
                ensure(twice.is_none(), || format!("{partition} is in both log dirs"))?;
            }
        }
        for (partition, dir) in &self.places {
            ensure(places.get(partition) == Some(dir), || {
                format!("{partition} was in {}, and is in {:?}", dir.display(), places.get(partition))
            })?;
        }
        self.places = places;
        Ok(())
    }
}

/// Returns the names of the partition directories in a log directory.
fn partitions(dir: &Path) -> Result<Vec<String>, Fault> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).during(dir.display())? {
        let entry = entry.during(dir.display())?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().is_dir() && !name.ends_with("-delete") && !name.starts_with("__cluster_metadata") {
            found.push(name);
        }
    }
    Ok(found)
}

fn client(scene: &ScenarioContext<'_>, node: &Node) -> Result<TablePeer, Fault> {
    TablePeer::start("java", &node.address, &[], &scene.folder)
}

/// Runs commands with the Java client, and fails if any returns an error.
fn asked(java: &mut TablePeer, commands: &[&str]) -> Result<Vec<String>, Fault> {
    let mut all = Vec::new();
    for command in commands {
        let said = java.ask(command)?;
        let refused = said.iter().any(|line| line.starts_with("error ") || line.starts_with("failed "));
        ensure(!refused, || format!("`{command}`: {said:?}"))?;
        if said == ["created"] {
            crate::table::await_leaders(command, [&java.address])?;
        }
        all.extend(said);
    }
    Ok(all)
}

/// Runs the queries. For the compacted topic, returns only each key's last value, because a broker may compact it at
/// any time.
fn looked(java: &mut TablePeer) -> Result<Vec<String>, Fault> {
    let mut answers = asked(java, LOOKS)?;
    let records = asked(java, &["offsets compacted 0"])?;
    let end = records.first().and_then(|line| line.rsplit(' ').next()).unwrap_or("0").to_owned();
    let mut last = BTreeMap::new();
    for record in asked(java, &[&format!("read compacted 0 0 {end}")])? {
        let key = record.split(' ').find(|word| word.starts_with("key=")).unwrap_or_default().to_owned();
        last.insert(key, record);
    }
    answers.push(format!("compacted 0 ends at {end}"));
    answers.extend(last.into_values());
    Ok(answers)
}

/// Applies this round's changes: a topic, a config, an offset, and new values for existing keys.
fn changed(java: &mut TablePeer, round: u32) -> Result<(), Fault> {
    let commands = [
        format!("create made-{round} 2 retention.ms={}", 999_999_999_990_u64 + u64::from(round)),
        format!("fill made-{round} 20 60"),
        format!("alter configured max.message.bytes={}", 7_654_322 + round),
        format!("reset watchers configured 0 {}", 10 + round),
        format!("send compacted partition=0;key=a;value=of-{round} partition=0;key=r{round};value=1"),
        format!("send compacted partition=0;key=b;value=of-{round}"),
    ];
    asked(java, &commands.each_ref().map(String::as_str)).map(|_| ())
}

/// Waits until compaction has removed an older value of a key, leaving an offset gap.
fn await_compacted(java: &mut TablePeer) -> Result<(), Fault> {
    let until = now() + CLIENT_DEADLINE;
    loop {
        // The active segment is not compacted. An append after `segment.ms` rolls a new one.
        let more =
            asked(java, &["send compacted partition=0;key=roll;value=x", "digest compacted 1", "offsets compacted 0"])?;
        let count = |prefix: &str, at: usize| -> Option<u64> {
            more.iter().find(|line| line.starts_with(prefix))?.split(' ').nth(at)?.parse().ok()
        };
        if count("digest 0 ", 2) < count("offsets 0 ", 3) {
            return Ok(());
        }
        ensure(now() < until, || format!("Kafka has not compacted: {more:?}"))?;
    }
}
