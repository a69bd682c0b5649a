//! The CI performance gate, based on counts that noise does not affect: the system calls (strace) and instructions
//! (callgrind) that one additional request costs the node, compared with `bench/baseline.json`.
//!
//! A count is the difference between two runs of the node, one with a number of requests and one without, divided by
//! that number. Both runs last equally long, so startup, shutdown, load setup and housekeeping cancel out. One request
//! is in flight at a time, and none is sent until the node has gone back to sleep: an earlier request would save it a
//! system call or two, and more often on a faster machine.

mod tools;

use crate::admin;
use crate::connection::Connection;
use crate::load::bystander::pause;
use crate::load::drain::fetched;
use crate::wire::{batch, requests};
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::process::now;
use conformance::rig::{Rig, ScenarioContext, workspace};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tools::{Counts, Tool};

/// The fraction by which a count may exceed its baseline before the gate fails. The gate also reports a count this far
/// below it.
const TOLERANCE: f64 = 0.10;
/// The cap on the tolerance for system calls. Without it, a path with ten calls could gain a whole call unnoticed.
const SYSTEM_CALLS_MORE_MAX: f64 = 0.5;
const BASELINE: &str = "bench/baseline.json";
const TOPIC: &str = "gate";
/// The pause between requests: many times what a node needs to go to sleep, even under a tool.
const PAUSE: Duration = Duration::from_millis(2);
/// The pause before a request with acks=all. With a shorter one, the log directory would count as busy only on a fast
/// machine, and its commits would then take a different path.
const DURABLE_PAUSE: Duration = Duration::from_millis(8);
/// The number of batches in the log, which are fetched repeatedly.
const LOG_BATCHES: usize = 16;

/// The recorded counts per request, keyed by `TOOL PATH`.
#[derive(Serialize, Deserialize)]
struct Baseline {
    /// The CPU architecture, on which instruction counts depend.
    architecture: String,
    /// The counts, rounded to hundredths.
    counts: BTreeMap<String, f64>,
}

/// A code path through the node.
#[derive(Clone, Copy)]
struct MeasuredPath {
    name: &'static str,
    settings: &'static [(&'static str, &'static str)],
    work: Work,
}

#[derive(Clone, Copy)]
enum Work {
    /// Produce a 1 KiB batch with these acks.
    Produce(i16),
    /// Fetch 64 KiB.
    Fetch,
}

const PAGE_CACHE: &[(&str, &str)] = &[("log.durability", "pagecache")];

const ROUTES: &[MeasuredPath] = &[
    MeasuredPath { name: "produce, page cache", settings: PAGE_CACHE, work: Work::Produce(1) },
    MeasuredPath { name: "fetch of 64 KiB", settings: PAGE_CACHE, work: Work::Fetch },
    MeasuredPath { name: "produce, on disk", settings: &[], work: Work::Produce(-1) },
];

/// Measures the counts, and compares them with the baseline or records them as the new one.
pub fn run(record: bool) -> Result<(), Fault> {
    let rig = Rig::new()?;
    let scene = rig.scene("gate")?;
    let mut found = BTreeMap::new();
    let mut skipped = Vec::new();
    for tool in Tool::ALL {
        match tool.find() {
            Ok(()) => found.extend(count(&scene, tool)?),
            Err(Fault::Skipped(why)) => skipped.push((tool.unit(), why)),
            Err(failed) => return Err(failed),
        }
    }
    drop(std::fs::remove_dir_all(&scene.folder));
    rig.close();
    for (unit, why) in &skipped {
        println!("test bench::gate::{} ... ignored, {why}", unit.replace(' ', "_"));
    }
    let ci = std::env::var("CI").is_ok_and(|ci| ci == "true");
    ensure(skipped.is_empty() || !(ci || record), || format!("{} counters are missing", skipped.len()))?;
    if record { write(found) } else { compare(&read()?, &found, ci) }
}

/// Measures every route with one tool.
fn count(scene: &ScenarioContext<'_>, tool: Tool) -> Result<BTreeMap<String, f64>, Fault> {
    let mut found = BTreeMap::new();
    for route in ROUTES {
        let (busy, took) = once(scene, tool, route, tool.requests(), Duration::ZERO)?;
        let (idle, _) = once(scene, tool, route, 0, took)?;
        let each = busy.per_request(&idle, tool.requests());
        let name = format!("{} per request: {}", tool.unit(), route.name);
        println!("{name}: {:.2}{}", each.total, each.shown());
        found.insert(name, (each.total * 100.0).round() / 100.0);
    }
    Ok(found)
}

/// Runs the node under a tool, with a load that lasts for `at_least` or longer. Returns the counts and the load's
/// duration.
fn once(
    scene: &ScenarioContext<'_>,
    tool: Tool,
    route: &MeasuredPath,
    requests: usize,
    at_least: Duration,
) -> Result<(Counts, Duration), Fault> {
    let node = tool.start(scene, route.settings).during(route.name)?;
    let begun = now();
    load(node.address(), route.work, requests).during(route.name)?;
    pause(at_least.saturating_sub(now() - begun))?;
    let took = now() - begun;
    Ok((node.finish()?, took))
}

fn load(address: &str, work: Work, requests: usize) -> Result<(), Fault> {
    admin::create(address, TOPIC, 1, &[])?;
    let mut connection = Connection::open(address)?;
    // The records to fetch are written in every run, so that they cancel out.
    let mut large = requests::produce(TOPIC, -1, 0..1, &batch::batch(64 << 10, 100));
    for _ in 0..LOG_BATCHES {
        expect_written(&mut connection, &mut large)?;
    }
    let mut small = match work {
        Work::Produce(acks) => requests::produce(TOPIC, acks, 0..1, &batch::batch(1 << 10, 100)),
        Work::Fetch => Vec::new(),
    };
    let mut offset = 1;
    for _ in 0..requests {
        pause(if matches!(work, Work::Produce(-1)) { DURABLE_PAUSE } else { PAUSE })?;
        match work {
            Work::Produce(_) => expect_written(&mut connection, &mut small)?,
            Work::Fetch => {
                let reply = connection.ask(&mut requests::fetch(TOPIC, 0, offset, 64 << 10))?;
                let found = fetched(reply, TOPIC)?;
                let next = batch::walk(found.records, offset, |_| Ok(()))?;
                ensure(next > offset, || format!("nothing to fetch at {offset}"))?;
                offset = if next >= found.high_watermark { 1 } else { next };
            }
        }
    }
    Ok(())
}

fn expect_written(connection: &mut Connection, request: &mut [u8]) -> Result<(), Fault> {
    let answered = admin::produced(connection.ask(request)?)?;
    ensure(answered == [(0, 0)], || format!("Produce answered {answered:?}"))
}

fn read() -> Result<Baseline, Fault> {
    let text = std::fs::read_to_string(workspace().join(BASELINE)).during(BASELINE)?;
    serde_json::from_str(&text).map_err(|error| Fault::Failed(format!("{BASELINE}: {error}")))
}

fn write(counts: BTreeMap<String, f64>) -> Result<(), Fault> {
    let baseline = Baseline { architecture: std::env::consts::ARCH.to_owned(), counts };
    let text = serde_json::to_string_pretty(&baseline).map_err(|error| Fault::Failed(error.to_string()))?;
    std::fs::write(workspace().join(BASELINE), text + "\n").during(BASELINE)
}

/// Fails if a count rose above its baseline, and suggests recording one that fell far below it. A count that cannot be
/// compared is reported as a skipped test, and fails in CI.
fn compare(baseline: &Baseline, found: &BTreeMap<String, f64>, ci: bool) -> Result<(), Fault> {
    let other = &baseline.architecture;
    if *other != std::env::consts::ARCH {
        println!("test bench::gate ... ignored, {BASELINE} is of {other}");
        return ensure(!ci, || format!("{BASELINE} is of {other}, and CI=true lets nothing be skipped"));
    }
    let mut risen = Vec::new();
    for (name, count) in found {
        let Some(before) = baseline.counts.get(name) else {
            return fail(format!("{BASELINE} has no `{name}`: run `cargo xtask bench --gate --record`"));
        };
        let tolerance = tolerance(name, *before);
        if *count > before + tolerance {
            risen.push(format!("{name}: {count} now, {before} in {BASELINE}, {tolerance:.2} more are let pass"));
        } else if *count < before - tolerance {
            println!(
                "{name}: {count} now, {before} in {BASELINE}: better, so record it (`cargo xtask bench --gate --record`)"
            );
        }
    }
    ensure(risen.is_empty(), || format!("above the baseline:\n  {}", risen.join("\n  ")))
}

/// Returns how far a count may be from its baseline.
fn tolerance(name: &str, before: f64) -> f64 {
    let part = before * TOLERANCE;
    if name.starts_with(Tool::Strace.unit()) { part.min(SYSTEM_CALLS_MORE_MAX) } else { part }
}

#[cfg(test)]
mod tests {
    use super::{Baseline, compare};
    use std::collections::BTreeMap;

    const CALLS: &str = "system calls per request: produce";
    const INSTRUCTIONS: &str = "instructions per request: produce";

    fn counts(name: &str, value: f64) -> BTreeMap<String, f64> {
        BTreeMap::from([(name.to_owned(), value)])
    }

    fn baseline(counts: BTreeMap<String, f64>) -> Baseline {
        Baseline { architecture: std::env::consts::ARCH.to_owned(), counts }
    }

    #[test]
    fn count_fails_only_above_tolerance() {
        let before = baseline(counts(INSTRUCTIONS, 10_000.0));
        let now = |value| compare(&before, &counts(INSTRUCTIONS, value), true);
        assert!(now(10_900.0).is_ok() && now(5_000.0).is_ok());
        assert!(now(11_100.0).is_err());
        assert!(compare(&baseline(BTreeMap::new()), &counts(CALLS, 1.0), false).is_err(), "nothing to compare with");
    }

    /// This holds however many calls the path already makes, and even if its count was slightly below the baseline.
    #[test]
    fn one_more_system_call_fails() {
        for calls in [1.0, 4.06, 9.13, 25.0] {
            let before = baseline(counts(CALLS, calls));
            assert!(compare(&before, &counts(CALLS, calls - 0.2 + 1.0), true).is_err(), "{calls}");
            assert!(compare(&before, &counts(CALLS, calls * 1.01), true).is_ok(), "{calls}");
        }
    }

    #[test]
    fn baseline_of_other_architecture_is_skipped_but_fails_in_ci() {
        let other = Baseline { architecture: "abacus".to_owned(), counts: counts(CALLS, 1.0) };
        assert!(compare(&other, &counts(CALLS, 9.0), false).is_ok());
        assert!(compare(&other, &counts(CALLS, 1.0), true).is_err());
    }
}
