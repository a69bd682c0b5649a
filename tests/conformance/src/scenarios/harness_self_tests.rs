//! Tests of the harness itself: one scenario must not be able to make another fail.

use conformance::error::{TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run};
use conformance::watchdog::Watchdog;
use std::process::Command;
use std::time::Duration;

/// The number of producers that keep writing log output in the shared JVM, like clients that a failed scenario left
/// behind.
const NOISY_PRODUCER_COUNT: usize = 12;
/// The number of commands sent to the JVM while producers in it are logging. An earlier bug let client logs leak into
/// command responses, and 120 commands were enough to reproduce it.
const COMMAND_COUNT: usize = 1_500;

/// Starts a dozen producers in the shared JVM that log every failed attempt to reach a broker. Each command sent
/// meanwhile must get its own response, with none of the producers' log output in it.
pub(super) fn responses_exclude_client_logs(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let dead_address = format!("127.0.0.1:{}", context.reserve_port());
    context.with_shared_jvm(|java| {
        (0..NOISY_PRODUCER_COUNT).try_for_each(|_| {
            java.run_java_client_command(&["load-start", &dead_address, "none", "1"])
                .map(drop)
        })?;
        for number in 0..COMMAND_COUNT {
            let question = format!("question-{number}");
            let response = java.run_command(&[&question], CLIENT_DEADLINE)?;
            let is_its_own = response
                .stderr
                .contains(&format!("no command {question}\n"))
                && response.stdout.is_empty();
            ensure(is_its_own && !response.stderr.contains("WARN"), || {
                format!("unexpected response to {question}: {response:?}")
            })?;
        }
        Ok(())
    })?;
    let left = context.harness.terminate_leaked_processes(Duration::ZERO)?;
    let producers = left
        .iter()
        .filter(|one| one.contains("`load-start") && one.contains("kafka-producer-network-thread"));
    ensure(producers.count() == NOISY_PRODUCER_COUNT, || {
        format!("expected {NOISY_PRODUCER_COUNT} leaked producers, found: {left:?}")
    })
}

/// An orphaned process and a client in the shared JVM are both detected, reported and stopped.
pub(super) fn leaks_are_detected(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let mut parent = Command::new("sh");
    parent.args(["-c", "cat /dev/zero >/dev/null & echo orphan $!; wait"]);
    let parent = ChildProcess::start(&mut parent, &context.path("parent.log"))?;
    let orphan = parent.await_line(CLIENT_DEADLINE, |line| {
        line.strip_prefix("orphan ").map(str::to_owned)
    })?;
    parent.kill()?;
    let dead_address = format!("127.0.0.1:{}", context.reserve_port());
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&["member-start", "lonely", &dead_address, "group", "none"])
    })?;
    let left = context.harness.terminate_leaked_processes(Duration::ZERO)?;
    let is_named = |words: [&str; 2]| {
        left.iter()
            .any(|one| words.iter().all(|word| one.contains(word)))
    };
    ensure(
        is_named([&orphan, "cat /dev/zero"])
            && is_named(["java `member-start lonely", "with [member"]),
        || {
            format!(
                "expected process {orphan} and the member to be reported as leaked, found: {left:?}"
            )
        },
    )?;
    let left = context.harness.terminate_leaked_processes(Duration::ZERO)?;
    ensure(left.is_empty(), || {
        format!("the leaks were not stopped: {left:?}")
    })
}

/// A scenario that waits forever for a process fails without hanging the whole run.
pub(super) fn hung_scenario_times_out(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let watchdog = Watchdog::start(Duration::from_millis(50))?;
    let forever = || {
        run(
            Command::new("sh").args(["-c", "exec cat /dev/zero >/dev/null"]),
            CLIENT_DEADLINE,
        )
    };
    let ended = watchdog.run_with_timeout(context.name, forever);
    let was_killed =
        matches!(&ended, Err(TestError::Failed(reason)) if !reason.contains("not done after"));
    ensure(was_killed, || {
        format!("the hung process was not killed: {ended:?}")
    })
}
