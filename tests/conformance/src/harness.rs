//! Defines two contexts: one for a whole test run (the broker under test, the output directory and the shared JVM) and
//! one for a single scenario (its directory and nodes). A scenario must stop everything that it starts.
//! [`Harness::end_scenario`] detects leaked processes, threads and clients, which could otherwise make a later scenario
//! fail.

use crate::descendants;
use crate::error::{ErrorContext, TestError, fail};
use crate::java::JvmProcess;
use crate::node::{BrokerKind, LaunchConfig};
use crate::process::{CLIENT_DEADLINE, poll_until};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use test_util::ReservedPort;

/// How long clients, processes and threads have to exit before they count as leaked.
const EXIT_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// The maximum number of directories kept from failed runs.
const MAX_RETAINED_RUNS: u32 = 1_000;
/// The name of the thread that reads the shared JVM's responses.
const JVM_READER_THREAD_NAME: &str = "java";

/// Returns the repository root.
pub fn workspace_root() -> PathBuf {
    let manifest_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest_dir
        .ancestors()
        .nth(2)
        .unwrap_or(manifest_dir)
        .to_owned()
}

/// Returns Cargo's target directory.
pub fn target_dir() -> PathBuf {
    let configured = std::env::var_os("CARGO_TARGET_DIR");
    workspace_root().join(configured.unwrap_or_else(|| "target".into()))
}

/// Creates a directory in `parent` that no earlier or concurrent run uses.
fn create_unique_dir(parent: &Path) -> Result<PathBuf, TestError> {
    std::fs::create_dir_all(parent).context(parent.display())?;
    for number in 0..MAX_RETAINED_RUNS {
        let dir = parent.join(number.to_string());
        match std::fs::create_dir(&dir) {
            Ok(()) => return Ok(dir),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(TestError::from(error).context(dir.display())),
        }
    }
    fail(format!(
        "{} contains the files of {MAX_RETAINED_RUNS} failed runs; remove it",
        parent.display()
    ))
}

/// Returns the CPU seconds of a process and of the children that it has waited for, or `None` if it is gone.
fn cpu_seconds_with_children(pid: u32) -> Option<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;

    // The fields `utime`, `stime`, `cutime` and `cstime` of proc_pid_stat(5) start at the twelfth after the name.
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, after_name) = stat.rsplit_once(") ")?;
    let times = after_name.split(' ').skip(11).take(4);

    let ticks: f64 = times.filter_map(|time| time.parse::<f64>().ok()).sum();
    Some(ticks / TICKS_PER_SECOND)
}

/// State that all scenarios of a run share.
pub struct Harness {
    /// The broker under test. `THALWEG_CONFORMANCE_TARGET=kafka` selects Apache Kafka, to check that the test scenarios
    /// themselves are correct.
    pub target: BrokerKind,
    run_dir: PathBuf,
    java: RefCell<Option<JvmProcess>>,
    /// The IDs of this process's threads that were not started by a test scenario.
    threads: BTreeSet<u32>,
}

impl Harness {
    /// Creates a run with its files under `target/conformance`.
    pub fn new() -> Result<Harness, TestError> {
        let target = match std::env::var("THALWEG_CONFORMANCE_TARGET").as_deref() {
            Err(_) | Ok("thalweg") => BrokerKind::Thalweg,
            Ok("kafka") => BrokerKind::Kafka,
            Ok(other) => {
                return Err(TestError::Failed(format!(
                    "THALWEG_CONFORMANCE_TARGET is `{other}`, not thalweg or kafka"
                )));
            }
        };
        let run_dir = create_unique_dir(&workspace_root().join("target/conformance"))?;
        descendants::adopt_orphans()?;
        let threads = descendants::thread_names_by_id()?.into_keys().collect();
        Ok(Harness {
            target,
            run_dir,
            java: RefCell::new(None),
            threads,
        })
    }

    /// Creates the context and directory for a scenario.
    pub fn scenario_context(&self, name: &'static str) -> Result<ScenarioContext<'_>, TestError> {
        let dir = self.run_dir.join(name);
        std::fs::create_dir_all(&dir).context(dir.display())?;
        Ok(ScenarioContext {
            harness: self,
            name,
            dir,
            skipped_parts: RefCell::default(),
            nodes: Cell::new(0),
            ports: RefCell::default(),
        })
    }

    /// Cleans up after a scenario, given its result. Stops any process, thread or client that the scenario left
    /// running. If the scenario passed but left something running, returns a failure.
    pub fn end_scenario(&self, went: Result<(), TestError>) -> Result<(), TestError> {
        // A failed scenario stops midway, so leaks are expected and need no grace period.
        let is_failure = matches!(went, Err(TestError::Failed(_)));
        let left = self.terminate_leaked_processes(if is_failure {
            Duration::ZERO
        } else {
            EXIT_GRACE_PERIOD
        });
        match left {
            _ if is_failure => went,
            Ok(left) if left.is_empty() => went,
            Ok(left) => fail(format!("the scenario leaked: {}", left.join("; "))),
            Err(error) => Err(error.context("checking for leaks")),
        }
    }

    /// Waits up to `grace` for the scenario's processes, threads and Java clients to exit. Then stops those that are
    /// left and returns a description of each. If a client has leaked inside the shared JVM, the whole JVM is stopped,
    /// and the next command starts a new one.
    pub fn terminate_leaked_processes(&self, grace: Duration) -> Result<Vec<String>, TestError> {
        let mut java = self.java.borrow_mut();
        let mut left = match java
            .as_mut()
            .and_then(|java| java.is_alive().then_some(java))
        {
            Some(java) => java.commands_with_leaked_threads(grace)?,
            None => Vec::new(),
        };
        if !left.is_empty() {
            *java = None;
        }
        left.extend(descendants::terminate_all(
            java.as_ref().map(JvmProcess::pid),
            grace,
        )?);
        // Harness threads need not be stopped explicitly: each exits when the process or connection that it serves
        // ends.
        let threads = || {
            let mut threads = descendants::thread_names_by_id()?;
            threads.retain(|id, name| !self.threads.contains(id) && name != JVM_READER_THREAD_NAME);
            Ok::<_, TestError>(threads)
        };
        let ended = poll_until(CLIENT_DEADLINE, String::new, || {
            Ok(threads()?.is_empty().then_some(()))
        });
        if ended.is_err() {
            left.extend(
                threads()?
                    .into_values()
                    .map(|name| format!("harness thread `{name}`")),
            );
        }
        Ok(left)
    }

    /// Returns the CPU seconds so far of this process, of its children that have exited, and of the shared JVM.
    pub fn cpu_seconds(&self) -> f64 {
        let java_pid = self.java.borrow().as_ref().map(JvmProcess::pid);
        let pids = [std::process::id()].into_iter().chain(java_pid);

        pids.filter_map(cpu_seconds_with_children).sum()
    }

    /// Removes the run's files unless a scenario failed.
    pub fn close(self) {
        *self.java.borrow_mut() = None;
        let failures = std::fs::read_dir(&self.run_dir).is_ok_and(|mut inside| {
            inside.any(|entry| entry.is_ok_and(|entry| entry.path().is_dir()))
        });
        if !failures {
            drop(std::fs::remove_file(self.run_dir.join("java.log")));
        }
        // `remove_dir` only removes an empty directory, so the files of failed scenarios are kept.
        drop(std::fs::remove_dir(&self.run_dir));
    }
}

/// The context of one scenario.
pub struct ScenarioContext<'a> {
    /// The run that the scenario belongs to.
    pub harness: &'a Harness,
    /// The scenario's name.
    pub name: &'static str,
    /// The scenario's directory, which is kept if it fails.
    pub dir: PathBuf,
    /// The parts of this test scenario that were skipped, each with a reason.
    pub skipped_parts: RefCell<Vec<(String, String)>>,
    nodes: Cell<u32>,
    ports: RefCell<Vec<ReservedPort>>,
}

impl ScenarioContext<'_> {
    /// Returns a launch configuration for the broker under test, with a new empty data directory.
    pub fn launch_config(&self) -> Result<LaunchConfig, TestError> {
        self.launch_config_for(self.harness.target)
    }

    /// Returns a launch configuration for the given broker implementation.
    pub fn launch_config_for(&self, kind: BrokerKind) -> Result<LaunchConfig, TestError> {
        self.nodes.set(self.nodes.get() + 1);
        Ok(LaunchConfig::new(
            kind,
            &self.dir,
            self.nodes.get(),
            [self.reserve_port(), self.reserve_port()],
        ))
    }

    /// Reserves a port on 127.0.0.1 until the scenario ends.
    pub fn reserve_port(&self) -> u16 {
        let port = ReservedPort::new();
        let number = port.address().port();
        self.ports.borrow_mut().push(port);
        number
    }

    /// Returns a path in the scenario's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Runs `work` with the JVM that all test scenarios share. The JVM is started on first use, and restarted if a tool
    /// has hung in it.
    pub fn with_shared_jvm<T>(
        &self,
        work: impl FnOnce(&mut JvmProcess) -> Result<T, TestError>,
    ) -> Result<T, TestError> {
        let mut slot = self.harness.java.borrow_mut();
        let alive = slot.as_mut().is_some_and(JvmProcess::is_alive);
        if !alive {
            *slot = Some(JvmProcess::start(&self.harness.run_dir.join("java.log"))?);
        }
        match slot.as_mut() {
            Some(java) => work(java),
            None => Err(TestError::Failed(
                "the JVM is missing after being started".to_owned(),
            )),
        }
    }

    /// Like [`ScenarioContext::with_shared_jvm`], but starts a new JVM that exits afterward. Some tools rely on JVM
    /// exit to close their clients.
    pub fn with_temporary_jvm<T>(
        &self,
        work: impl FnOnce(&mut JvmProcess) -> Result<T, TestError>,
    ) -> Result<T, TestError> {
        work(&mut JvmProcess::start(
            &self.harness.run_dir.join("java.log"),
        )?)
    }

    /// Returns how often to repeat a fault: `rounds`, or twice that if `THALWEG_CONFORMANCE_LONG` is set, as it is in
    /// the nightly run.
    pub fn repetitions(&self, rounds: usize) -> usize {
        if std::env::var_os("THALWEG_CONFORMANCE_LONG").is_some() {
            2 * rounds
        } else {
            rounds
        }
    }

    /// Prints a measurement that does not affect the test result.
    pub fn report_measurement(&self, measurement: &str) {
        println!("figure {}: {measurement}", self.name);
    }

    /// Unwraps `peer`, the result of looking up a third-party client or tool. If the tool is unavailable, returns
    /// `None` and records that the part of the scenario named `part` was skipped.
    pub fn tool_or_skip<T>(
        &self,
        part: &str,
        peer: Result<T, TestError>,
    ) -> Result<Option<T>, TestError> {
        match peer {
            Ok(peer) => Ok(Some(peer)),
            Err(TestError::Skipped(reason)) => {
                self.skipped_parts
                    .borrow_mut()
                    .push((part.to_owned(), reason));
                Ok(None)
            }
            Err(failed) => Err(failed),
        }
    }
}
