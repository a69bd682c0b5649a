//! The context of a test run (the broker under test, the output directory and the shared JVM) and of one scenario (its
//! directory and nodes).
//!
//! A scenario must stop everything that it starts. [`Rig::end`] detects leaks, which would otherwise fail a later
//! scenario.

use crate::descendants;
use crate::fault::{ErrorContext, Fault, fail};
use crate::java::Java;
use crate::node::{Kind, Plan};
use crate::process::{CLIENT_DEADLINE, until};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use test_util::ReservedPort;

/// How long clients, processes and threads have to exit before they count as leaked.
const GRACE: Duration = Duration::from_secs(30);
/// The maximum number of directories kept from failed runs.
const RUNS_KEPT_MAX: u32 = 1_000;
/// The name of the thread that reads the shared JVM's responses.
const READER: &str = "java";

/// Returns the repository root.
pub fn workspace() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).unwrap_or(here).to_owned()
}

/// Creates a directory in `parent` that no earlier or concurrent run uses.
fn fresh(parent: &Path) -> Result<PathBuf, Fault> {
    std::fs::create_dir_all(parent).during(parent.display())?;
    for number in 0..RUNS_KEPT_MAX {
        let folder = parent.join(number.to_string());
        match std::fs::create_dir(&folder) {
            Ok(()) => return Ok(folder),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(Fault::from(error).during(folder.display())),
        }
    }
    fail(format!("{} holds what {RUNS_KEPT_MAX} failed runs have left: remove it", parent.display()))
}

/// State that all scenarios of a run share.
pub struct Rig {
    /// The broker under test. `THALWEG_CONFORMANCE_TARGET=kafka` selects Apache Kafka, to validate the scenarios
    /// themselves.
    pub target: Kind,
    home: PathBuf,
    java: RefCell<Option<Java>>,
    /// The threads of this process that belong to no scenario.
    threads: BTreeSet<u32>,
}

impl Rig {
    /// Creates a run with its files under `target/conformance`.
    pub fn new() -> Result<Rig, Fault> {
        let target = match std::env::var("THALWEG_CONFORMANCE_TARGET").as_deref() {
            Err(_) | Ok("thalweg") => Kind::Thalweg,
            Ok("kafka") => Kind::Kafka,
            Ok(other) => {
                return Err(Fault::Failed(format!("THALWEG_CONFORMANCE_TARGET is `{other}`, not thalweg or kafka")));
            }
        };
        let home = fresh(&workspace().join("target/conformance"))?;
        descendants::adopt_orphans()?;
        let threads = descendants::threads()?.into_keys().collect();
        Ok(Rig { target, home, java: RefCell::new(None), threads })
    }

    /// Creates the context and directory for a scenario.
    pub fn scene(&self, name: &'static str) -> Result<ScenarioContext<'_>, Fault> {
        let folder = self.home.join(name);
        std::fs::create_dir_all(&folder).during(folder.display())?;
        Ok(ScenarioContext {
            rig: self,
            name,
            folder,
            skipped: RefCell::default(),
            nodes: Cell::new(0),
            ports: RefCell::default(),
        })
    }

    /// Cleans up after a scenario, given its result. Stops anything that it leaked, and turns a pass with leaks into a
    /// failure.
    pub fn end(&self, went: Result<(), Fault>) -> Result<(), Fault> {
        // A failed scenario stops midway, so leaks are expected and need no grace period.
        let is_failure = matches!(went, Err(Fault::Failed(_)));
        let left = self.end_all(if is_failure { Duration::ZERO } else { GRACE });
        match left {
            _ if is_failure => went,
            Ok(left) if left.is_empty() => went,
            Ok(left) => fail(format!("it left behind: {}", left.join("; "))),
            Err(fault) => Err(fault.during("looking for what it left behind")),
        }
    }

    /// Stops and returns everything that does not exit on its own within `grace`. If the shared JVM has leaked clients,
    /// it is stopped too, and the next command starts a new one.
    pub fn end_all(&self, grace: Duration) -> Result<Vec<String>, Fault> {
        let mut java = self.java.borrow_mut();
        let mut left = match java.as_mut().and_then(|java| java.is_alive().then_some(java)) {
            Some(java) => java.left_behind(grace)?,
            None => Vec::new(),
        };
        if !left.is_empty() {
            *java = None;
        }
        left.extend(descendants::end_all(java.as_ref().map(Java::pid), grace)?);
        // A thread exits with the process or connection that it serves.
        let threads = || {
            let mut threads = descendants::threads()?;
            threads.retain(|id, name| !self.threads.contains(id) && name != READER);
            Ok::<_, Fault>(threads)
        };
        let ended = until(CLIENT_DEADLINE, String::new, || Ok(threads()?.is_empty().then_some(())));
        if ended.is_err() {
            left.extend(threads()?.into_values().map(|name| format!("the thread `{name}` of the rig")));
        }
        Ok(left)
    }

    /// Removes the run's files unless a scenario failed.
    pub fn close(self) {
        *self.java.borrow_mut() = None;
        let failures = std::fs::read_dir(&self.home)
            .is_ok_and(|mut inside| inside.any(|entry| entry.is_ok_and(|entry| entry.path().is_dir())));
        if !failures {
            drop(std::fs::remove_file(self.home.join("java.log")));
        }
        // This intentionally fails if a failed scenario's directory remains.
        drop(std::fs::remove_dir(&self.home));
    }
}

/// The context of one scenario.
pub struct ScenarioContext<'a> {
    /// The run that the scenario belongs to.
    pub rig: &'a Rig,
    /// The scenario's name.
    pub name: &'static str,
    /// The scenario's directory, which is kept if it fails.
    pub folder: PathBuf,
    /// The skipped parts, each with a reason.
    pub skipped: RefCell<Vec<(String, String)>>,
    nodes: Cell<u32>,
    ports: RefCell<Vec<ReservedPort>>,
}

impl ScenarioContext<'_> {
    /// Returns a plan for the broker under test, with its own empty data directory.
    pub fn plan(&self) -> Result<Plan, Fault> {
        self.plan_of(self.rig.target)
    }

    /// Returns a plan for the given broker implementation.
    pub fn plan_of(&self, kind: Kind) -> Result<Plan, Fault> {
        self.nodes.set(self.nodes.get() + 1);
        Ok(Plan::new(kind, &self.folder, self.nodes.get(), [self.port(), self.port()]))
    }

    /// Reserves a port on 127.0.0.1 until the scenario ends.
    pub fn port(&self) -> u16 {
        let port = ReservedPort::new();
        let number = port.address().port();
        self.ports.borrow_mut().push(port);
        number
    }

    /// Returns a path in the scenario's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Runs `work` with the shared JVM, which is started on first use and restarted after a tool has hung in it.
    pub fn java<T>(&self, work: impl FnOnce(&mut Java) -> Result<T, Fault>) -> Result<T, Fault> {
        let mut slot = self.rig.java.borrow_mut();
        let alive = slot.as_mut().is_some_and(Java::is_alive);
        if !alive {
            *slot = Some(Java::start(&self.rig.home.join("java.log"))?);
        }
        match slot.as_mut() {
            Some(java) => work(java),
            None => Err(Fault::Failed("no JVM after starting one".to_owned())),
        }
    }

    /// Like [`ScenarioContext::java`], with a JVM that exits afterward. Some tools rely on JVM exit to close their
    /// clients.
    pub fn ending_java<T>(&self, work: impl FnOnce(&mut Java) -> Result<T, Fault>) -> Result<T, Fault> {
        work(&mut Java::start(&self.rig.home.join("java.log"))?)
    }

    /// Prints a measurement that does not affect the test result.
    pub fn figure(&self, what: &str) {
        println!("figure {}: {what}", self.name);
    }

    /// Returns the peer, or records this part of the scenario as skipped if the peer is unavailable.
    pub fn peer<T>(&self, part: &str, peer: Result<T, Fault>) -> Result<Option<T>, Fault> {
        match peer {
            Ok(peer) => Ok(Some(peer)),
            Err(Fault::Skipped(why)) => {
                self.skipped.borrow_mut().push((part.to_owned(), why));
                Ok(None)
            }
            Err(failed) => Err(failed),
        }
    }
}
