//! Tests of the harness itself: one scenario must not be able to make another fail.

use conformance::fault::{Fault, ensure};
use conformance::process::{CLIENT_DEADLINE, Running, run};
use conformance::rig::ScenarioContext;
use conformance::watchdog::Watchdog;
use std::process::Command;
use std::time::Duration;

/// The number of producers that log in the shared JVM, as a failed scenario might leave behind.
const CLIENTS: usize = 12;
/// The number of commands sent in the meantime. When client logs still leaked into responses, 120 were enough to show
/// it.
const QUESTIONS: usize = 1_500;

/// A dozen producers try to reach an unreachable broker and log each attempt. Every concurrent command must get its own
/// response, without their log output.
pub(super) fn whole_answers(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let nobody = format!("127.0.0.1:{}", scene.port());
    scene.java(|java| {
        (0..CLIENTS).try_for_each(|_| java.peer(&["load-start", &nobody, "none", "1"]).map(drop))?;
        for number in 0..QUESTIONS {
            let question = format!("question-{number}");
            let answer = java.ask(&[&question], CLIENT_DEADLINE)?;
            let is_its_own = answer.stderr.contains(&format!("no command {question}\n")) && answer.stdout.is_empty();
            ensure(is_its_own && !answer.stderr.contains("WARN"), || format!("{question} was answered: {answer:?}"))?;
        }
        Ok(())
    })?;
    let left = scene.rig.end_all(Duration::ZERO)?;
    let producers =
        left.iter().filter(|one| one.contains("`load-start") && one.contains("kafka-producer-network-thread"));
    ensure(producers.count() == CLIENTS, || format!("{CLIENTS} producers are left behind, and this is found: {left:?}"))
}

/// An orphaned process and a client in the shared JVM are both detected, reported and stopped.
pub(super) fn left_behind(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let mut parent = Command::new("sh");
    parent.args(["-c", "cat /dev/zero >/dev/null & echo orphan $!; wait"]);
    let parent = Running::start(&mut parent, &scene.path("parent.log"))?;
    let orphan = parent.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("orphan ").map(str::to_owned))?;
    parent.kill()?;
    let nobody = format!("127.0.0.1:{}", scene.port());
    scene.java(|java| java.peer(&["member-start", "lonely", &nobody, "group", "none"]))?;
    let left = scene.rig.end_all(Duration::ZERO)?;
    let is_named = |words: [&str; 2]| left.iter().any(|one| words.iter().all(|word| one.contains(word)));
    ensure(is_named([&orphan, "cat /dev/zero"]) && is_named(["java `member-start lonely", "with [member"]), || {
        format!("the process {orphan} and the member are left behind, and this is found: {left:?}")
    })?;
    let left = scene.rig.end_all(Duration::ZERO)?;
    ensure(left.is_empty(), || format!("they were not ended: {left:?}"))
}

/// A scenario that waits forever for a process fails without hanging the whole run.
pub(super) fn hang(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let watchdog = Watchdog::start(Duration::from_millis(50))?;
    let forever = || run(Command::new("sh").args(["-c", "exec cat /dev/zero >/dev/null"]), CLIENT_DEADLINE);
    let ended = watchdog.over(scene.name, forever);
    let was_killed = matches!(&ended, Err(Fault::Failed(why)) if !why.contains("not done after"));
    ensure(was_killed, || format!("it was not killed: {ended:?}"))
}
