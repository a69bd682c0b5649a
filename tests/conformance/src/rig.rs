//! One run: which broker is under test, where files go, the shared JVM; and a scene, the folder and node of one
//! scenario.
//!
//! A scenario ends everything that it has started. [`Rig::end`] finds what it has not: a later scenario would fail for
//! it.

use crate::descendants;
use crate::fault::{During, Fault, fail};
use crate::java::Java;
use crate::node::{Kind, Plan};
use crate::process::{CLIENT_DEADLINE, until};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use test_util::ReservedPort;

/// Time that clients, processes and threads have to end when told to, before they count as left behind.
const GRACE: Duration = Duration::from_secs(30);
/// Folders of failed runs that may stand side by side.
const RUNS_KEPT_MAX: u32 = 1_000;
/// The thread that reads what the shared JVM answers.
const READER: &str = "java";

/// The repository's root.
pub fn workspace() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).unwrap_or(here).to_owned()
}

/// Makes a folder in `parent` that no earlier run has left and no other run has.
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
    /// The broker under test; `THALWEG_CONFORMANCE_TARGET=kafka` puts Apache Kafka in its place, to test the scenarios
    /// themselves.
    pub target: Kind,
    home: PathBuf,
    java: RefCell<Option<Java>>,
    /// Threads of this process that are no scenario's.
    threads: BTreeSet<u32>,
}

impl Rig {
    /// A run with its files below `target/conformance`.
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

    /// A fresh folder for a scenario.
    pub fn scene(&self, name: &'static str) -> Result<Scene<'_>, Fault> {
        let folder = self.home.join(name);
        std::fs::create_dir_all(&folder).during(folder.display())?;
        Ok(Scene {
            rig: self,
            name,
            folder,
            skipped: RefCell::default(),
            nodes: Cell::new(0),
            ports: RefCell::default(),
        })
    }

    /// The end of a scenario, given how it went: whatever it has left ends with it, and one that passed but left
    /// something has failed.
    pub fn end(&self, went: Result<(), Fault>) -> Result<(), Fault> {
        // A failure ends in the middle of things: what it leaves is no news, and need not be waited for.
        let is_failure = matches!(went, Err(Fault::Failed(_)));
        let left = self.end_all(if is_failure { Duration::ZERO } else { GRACE });
        match left {
            _ if is_failure => went,
            Ok(left) if left.is_empty() => went,
            Ok(left) => fail(format!("it left behind: {}", left.join("; "))),
            Err(fault) => Err(fault.during("looking for what it left behind")),
        }
    }

    /// Ends everything that was started and does not end by itself within `grace`; what that was. With clients in it
    /// the shared JVM ends too, and the next command starts another.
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
        // A thread ends with the process or the connection that it serves.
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

    /// Removes what is left when nothing in it is of interest.
    pub fn close(self) {
        *self.java.borrow_mut() = None;
        let failures = std::fs::read_dir(&self.home)
            .is_ok_and(|mut inside| inside.any(|entry| entry.is_ok_and(|entry| entry.path().is_dir())));
        if !failures {
            drop(std::fs::remove_file(self.home.join("java.log")));
        }
        // Fails while the folder of a failed scenario is in it, as it should.
        drop(std::fs::remove_dir(&self.home));
    }
}

/// One scenario's world.
pub struct Scene<'a> {
    /// The run that it belongs to.
    pub rig: &'a Rig,
    /// Its name in the table of scenarios.
    pub name: &'static str,
    /// Its own folder; kept when it fails.
    pub folder: PathBuf,
    /// Parts that could not run, and why.
    pub skipped: RefCell<Vec<(String, String)>>,
    nodes: Cell<u32>,
    ports: RefCell<Vec<ReservedPort>>,
}

impl Scene<'_> {
    /// A plan for the broker under test with an empty data folder of its own.
    pub fn plan(&self) -> Result<Plan, Fault> {
        self.plan_of(self.rig.target)
    }

    /// A plan for a broker of this kind.
    pub fn plan_of(&self, kind: Kind) -> Result<Plan, Fault> {
        self.nodes.set(self.nodes.get() + 1);
        Ok(Plan::new(kind, &self.folder, self.nodes.get(), [self.port(), self.port()]))
    }

    /// A port of 127.0.0.1 that is this scenario's until it ends.
    pub fn port(&self) -> u16 {
        let port = ReservedPort::new();
        let number = port.address().port();
        self.ports.borrow_mut().push(port);
        number
    }

    /// A path in the scenario's folder.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Uses the shared JVM, started when first needed and again when a tool hung in it.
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

    /// As [`Scene::java`], with a JVM that ends right after: some tools leave it to that to close their clients.
    pub fn ending_java<T>(&self, work: impl FnOnce(&mut Java) -> Result<T, Fault>) -> Result<T, Fault> {
        work(&mut Java::start(&self.rig.home.join("java.log"))?)
    }

    /// Prints a figure that is reported and not judged.
    pub fn figure(&self, what: &str) {
        println!("figure {}: {what}", self.name);
    }

    /// Takes a peer, or notes that this part of the scenario is skipped.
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
