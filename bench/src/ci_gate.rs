//! The CI performance gate. It counts the system calls (strace) and instructions (callgrind) that a node needs per
//! request, and compares them with `bench/baseline.json`. Unlike timings, these counts are not affected by noise.
//!
//! The node is run twice, once with requests and once without. The difference between the two runs is divided by the
//! number of requests. Both runs last equally long, so startup, shutdown, load setup and housekeeping cancel out.
//!
//! Requests are sent one at a time, and only after the node has gone back to sleep. A request that arrives sooner would
//! save the node a system call or two, which would make the counts depend on the speed of the machine.

mod client;
mod profilers;

use client::{Client, encode_batch};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::{Harness, ScenarioContext, workspace_root};
use conformance::process::now;
use profilers::{ProfileCounts, Profiler};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The fraction by which a measured count may exceed its baseline before the CI performance gate fails. A count that is
/// below its baseline by more than this fraction is reported as an improvement.
const TOLERANCE: f64 = 0.10;
/// The maximum allowed increase in system calls per request. The relative tolerance alone would not detect a regression
/// from ten system calls to eleven.
const MAX_EXTRA_SYSCALLS: f64 = 0.5;
const BASELINE_PATH: &str = "bench/baseline.json";
/// The pause between requests, which lets the node become idle. It is many times longer than the node needs, even under
/// strace or callgrind.
const REQUEST_PAUSE: Duration = Duration::from_millis(2);
/// The pause before a request with acks=all. With a shorter pause, the node would treat its log directory as busy on
/// fast machines but not on slow ones. A busy log directory is synced to disk through a different code path, so the
/// measured counts would depend on the machine.
const ACKS_ALL_PAUSE: Duration = Duration::from_millis(8);
/// The number of batches written to the log in advance. The Fetch benchmark reads them repeatedly.
const LOG_BATCHES: usize = 16;
/// The number of records in the largest batch that fits in a Fetch of 64 KiB.
const LARGE_BATCH_RECORDS: i64 = 595;
/// The number of records in a batch of 1 KiB.
const SMALL_BATCH_RECORDS: i64 = 9;

/// The expected counts per request, keyed by the name of the tool and the name of the measured code path.
#[derive(Serialize, Deserialize)]
struct Baseline {
    /// The CPU architecture, on which instruction counts depend.
    architecture: String,
    /// The expected system call and instruction counts per request, rounded to two decimal places.
    counts: BTreeMap<String, f64>,
}

/// A code path whose cost is measured, defined by a kind of request and the node settings to use.
#[derive(Clone, Copy)]
struct ProfiledCodePath {
    name: &'static str,
    settings: &'static [(&'static str, &'static str)],
    request_kind: RequestKind,
}

#[derive(Clone, Copy)]
enum RequestKind {
    /// Produce a 1 KiB batch with these acks.
    Produce(i16),
    /// Fetch 64 KiB.
    Fetch,
}

const PAGE_CACHE: &[(&str, &str)] = &[("log.durability", "pagecache")];

const PROFILED_CODE_PATHS: &[ProfiledCodePath] = &[
    ProfiledCodePath {
        name: "produce, page cache",
        settings: PAGE_CACHE,
        request_kind: RequestKind::Produce(1),
    },
    ProfiledCodePath {
        name: "fetch of 64 KiB",
        settings: PAGE_CACHE,
        request_kind: RequestKind::Fetch,
    },
    ProfiledCodePath {
        name: "produce, on disk",
        settings: &[],
        request_kind: RequestKind::Produce(-1),
    },
];

/// Measures the system calls and instructions per request, and compares them with the baseline. If `record` is set,
/// saves them as the new baseline instead.
pub fn run(record: bool) -> Result<(), TestError> {
    let rig = Harness::new()?;
    let context = rig.scenario_context("gate")?;
    let mut found = BTreeMap::new();
    let mut skipped = Vec::new();
    for tool in Profiler::ALL {
        match tool.check_installed() {
            Ok(()) => found.extend(profile_all_code_paths(&context, tool)?),
            Err(TestError::Skipped(reason)) => skipped.push((tool.unit(), reason)),
            Err(failed) => return Err(failed),
        }
    }
    drop(std::fs::remove_dir_all(&context.dir));
    rig.close();
    for (unit, reason) in &skipped {
        println!(
            "test bench::gate::{} ... ignored, {reason}",
            unit.replace(' ', "_")
        );
    }
    let ci = std::env::var("CI").is_ok_and(|ci| ci == "true");
    ensure(skipped.is_empty() || !(ci || record), || {
        format!("{} counting tools are not available", skipped.len())
    })?;
    if record {
        write_baseline(found)
    } else {
        check_against_baseline(&read_baseline()?, &found, ci)
    }
}

/// Measures every code path with one tool.
fn profile_all_code_paths(
    context: &ScenarioContext<'_>,
    tool: Profiler,
) -> Result<BTreeMap<String, f64>, TestError> {
    let mut found = BTreeMap::new();
    for route in PROFILED_CODE_PATHS {
        let (busy, elapsed) = measure_once(
            context,
            tool,
            route,
            tool.requests_to_send(),
            Duration::ZERO,
        )?;
        let (idle, _) = measure_once(context, tool, route, 0, elapsed)?;
        let each = busy.per_request(&idle, tool.requests_to_send());
        let name = format!("{} per request: {}", tool.unit(), route.name);
        println!("{name}: {:.2}{}", each.total, each.format_breakdown());
        found.insert(name, (each.total * 100.0).round() / 100.0);
    }
    Ok(found)
}

/// Runs the node under `tool`, sends the requests, and keeps the node running until `at_least` has elapsed. Returns the
/// counts and the elapsed time.
fn measure_once(
    context: &ScenarioContext<'_>,
    tool: Profiler,
    route: &ProfiledCodePath,
    requests: usize,
    at_least: Duration,
) -> Result<(ProfileCounts, Duration), TestError> {
    let node = tool
        .start_node(context, route.settings)
        .context(route.name)?;
    let started = now();
    generate_load(node.address(), route.request_kind, requests).context(route.name)?;
    pause(at_least.saturating_sub(now() - started));
    let elapsed = now() - started;
    Ok((node.finish()?, elapsed))
}

fn generate_load(address: &str, work: RequestKind, requests: usize) -> Result<(), TestError> {
    let mut client = Client::connect(address)?;
    client.create_topic()?;
    // Write the records for the Fetch requests even in the run that sends no measured requests. The cost of writing
    // them then cancels out when one run's counts are subtracted from the other's.
    let (large, small) = (
        encode_batch(LARGE_BATCH_RECORDS),
        encode_batch(SMALL_BATCH_RECORDS),
    );
    for _ in 0..LOG_BATCHES {
        client.produce(-1, &large)?;
    }
    for request in 0..requests {
        pause(if matches!(work, RequestKind::Produce(-1)) {
            ACKS_ALL_PAUSE
        } else {
            REQUEST_PAUSE
        });
        match work {
            RequestKind::Produce(acks) => client.produce(acks, &small)?,
            // Offset 0 is the record that `create_topic` wrote.
            RequestKind::Fetch => client.fetch(
                1 + (request % LOG_BATCHES) as i64 * LARGE_BATCH_RECORDS,
                large.len(),
            )?,
        }
    }
    Ok(())
}

#[expect(
    clippy::disallowed_methods,
    reason = "the node is measured in real time during the sleep"
)]
fn pause(time: Duration) {
    std::thread::sleep(time);
}

fn read_baseline() -> Result<Baseline, TestError> {
    let text =
        std::fs::read_to_string(workspace_root().join(BASELINE_PATH)).context(BASELINE_PATH)?;
    serde_json::from_str(&text)
        .map_err(|error| TestError::Failed(format!("{BASELINE_PATH}: {error}")))
}

fn write_baseline(counts: BTreeMap<String, f64>) -> Result<(), TestError> {
    let baseline = Baseline {
        architecture: std::env::consts::ARCH.to_owned(),
        counts,
    };
    let text = serde_json::to_string_pretty(&baseline)
        .map_err(|error| TestError::Failed(error.to_string()))?;
    std::fs::write(workspace_root().join(BASELINE_PATH), text + "\n").context(BASELINE_PATH)
}

/// Compares the measured counts with the baseline, and fails if a count exceeds its baseline by more than the
/// tolerance. If a count is lower by more than the tolerance, prints a suggestion to update the baseline.
/// If the baseline was recorded on another CPU architecture, the check is reported as a skipped test, or fails when
/// `ci` is set.
fn check_against_baseline(
    baseline: &Baseline,
    found: &BTreeMap<String, f64>,
    ci: bool,
) -> Result<(), TestError> {
    let other = &baseline.architecture;
    if *other != std::env::consts::ARCH {
        println!("test bench::gate ... ignored, {BASELINE_PATH} was recorded on {other}");
        return ensure(!ci, || {
            format!(
                "{BASELINE_PATH} was recorded on {other}, and tests cannot be skipped with CI=true"
            )
        });
    }
    let mut risen = Vec::new();
    for (name, count) in found {
        let Some(before) = baseline.counts.get(name) else {
            return fail(format!(
                "{BASELINE_PATH} has no `{name}`: run `cargo xtask bench --gate --record`"
            ));
        };
        let tolerance = tolerance(name, *before);
        if *count > before + tolerance {
            risen.push(format!(
                "{name}: {count} now, {before} in {BASELINE_PATH} (tolerance {tolerance:.2})"
            ));
        } else if *count < before - tolerance {
            println!(
                "{name}: {count} now, {before} in {BASELINE_PATH}: improved; update the baseline with `cargo xtask bench --gate --record`"
            );
        }
    }
    ensure(risen.is_empty(), || {
        format!("above the baseline:\n  {}", risen.join("\n  "))
    })
}

/// Returns how much a measured count may differ from its baseline value `before`.
fn tolerance(name: &str, before: f64) -> f64 {
    let part = before * TOLERANCE;
    if name.starts_with(Profiler::Strace.unit()) {
        part.min(MAX_EXTRA_SYSCALLS)
    } else {
        part
    }
}

#[cfg(test)]
mod tests {
    use super::{Baseline, check_against_baseline};
    use std::collections::BTreeMap;

    const SYSCALLS_KEY: &str = "system calls per request: produce";
    const INSTRUCTIONS_KEY: &str = "instructions per request: produce";

    fn counts_with_entry(name: &str, value: f64) -> BTreeMap<String, f64> {
        BTreeMap::from([(name.to_owned(), value)])
    }

    fn baseline_from_counts(counts: BTreeMap<String, f64>) -> Baseline {
        Baseline {
            architecture: std::env::consts::ARCH.to_owned(),
            counts,
        }
    }

    #[test]
    fn gate_fails_only_when_count_exceeds_baseline_by_more_than_tolerance() {
        let before = baseline_from_counts(counts_with_entry(INSTRUCTIONS_KEY, 10_000.0));
        let now = |value| {
            check_against_baseline(&before, &counts_with_entry(INSTRUCTIONS_KEY, value), true)
        };
        assert!(now(10_900.0).is_ok() && now(5_000.0).is_ok());
        assert!(now(11_100.0).is_err());
        assert!(
            check_against_baseline(
                &baseline_from_counts(BTreeMap::new()),
                &counts_with_entry(SYSCALLS_KEY, 1.0),
                false
            )
            .is_err(),
            "a count without a baseline should fail"
        );
    }

    /// One extra system call per request fails the gate, regardless of how large the baseline is. This holds even if
    /// the count without the extra call is slightly below the baseline.
    #[test]
    fn gate_fails_on_one_extra_system_call_per_request() {
        for calls in [1.0, 4.06, 9.13, 25.0] {
            let before = baseline_from_counts(counts_with_entry(SYSCALLS_KEY, calls));
            assert!(
                check_against_baseline(
                    &before,
                    &counts_with_entry(SYSCALLS_KEY, calls - 0.2 + 1.0),
                    true
                )
                .is_err(),
                "{calls}"
            );
            assert!(
                check_against_baseline(
                    &before,
                    &counts_with_entry(SYSCALLS_KEY, calls * 1.01),
                    true
                )
                .is_ok(),
                "{calls}"
            );
        }
    }

    #[test]
    fn baseline_from_other_architecture_skips_check_locally_and_fails_it_in_ci() {
        let other = Baseline {
            architecture: "abacus".to_owned(),
            counts: counts_with_entry(SYSCALLS_KEY, 1.0),
        };
        assert!(
            check_against_baseline(&other, &counts_with_entry(SYSCALLS_KEY, 9.0), false).is_ok()
        );
        assert!(
            check_against_baseline(&other, &counts_with_entry(SYSCALLS_KEY, 1.0), true).is_err()
        );
    }
}
