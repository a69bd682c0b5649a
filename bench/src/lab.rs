//! The contestants: our node with its own and with Kafka's rule of durability, Apache Kafka, and the ceiling.
//!
//! A node is started when a workload first needs it and kept for the next one, so that a JVM is measured warm. Each
//! gets load alone: the others idle meanwhile.

use crate::ceiling::{Ceiling, Shell};
use crate::cluster::{Cluster, NODES};
use crate::load::counts::Until;
use crate::load::produce::{self, Plan};
use crate::options::Options;
use crate::rounds::Named;
use crate::tls;
use crate::usage;
use crate::wire::batch;
use crate::{admin, ceiling, load};
use conformance::fault::{During, Fault};
use conformance::network::Network;
use conformance::node::{Kind, Node};
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, run, until};
use conformance::rig::Scene;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

/// The names of the contestants, in the order in which a page lists them.
pub const CEILING: &str = "ceiling";
/// Our node as it comes: what acks=all confirms is on disk.
pub const THALWEG: &str = "thalweg";
/// Our node with `log.durability=pagecache`.
pub const THALWEG_PAGECACHE: &str = "thalweg pagecache";
/// The build of `--beside`, as it comes.
pub const OTHER: &str = "other build";
/// The same with `log.durability=pagecache`.
pub const OTHER_PAGECACHE: &str = "other build pagecache";
/// Apache Kafka 4.4.0.
pub const KAFKA: &str = "kafka";

/// Settings of every node: deleted topics leave the disk at once, and a group does not wait for members that never
/// come.
const COMMON: &[(&str, &str)] = &[("log.segment.delete.delay.ms", "0"), ("group.initial.rebalance.delay.ms", "0")];
/// The topic config that makes Kafka answer acks=all from the disk.
pub const FLUSHED: &[(&str, &str)] = &[("flush.messages", "1")];
/// Load that a JVM gets before it is measured, of each kind.
const WARM_UP: Duration = Duration::from_secs(4);

/// Which nodes a workload compares.
#[derive(Clone, Copy)]
pub enum Ours {
    /// Our node as it comes.
    Default,
    /// Our node with Kafka's rule.
    PageCache,
    /// Both, one after the other.
    Both,
    /// Our node as it comes, on a listener with TLS; so is Kafka then.
    Tls,
}

/// One that takes load.
pub struct Contestant {
    /// One of the names above.
    pub name: &'static str,
    /// `HOST:PORT`.
    pub address: String,
    /// Topic configs that make it keep the workload's promise, when it makes one that is not its own.
    pub flushed: &'static [(&'static str, &'static str)],
    data: PathBuf,
    process: Process,
}

enum Process {
    Node(Node),
    Ceiling(Ceiling),
}

impl Named for Contestant {
    fn name(&self) -> &'static str {
        self.name
    }
}

impl Contestant {
    /// Of the broker, not of the load.
    pub fn pid(&self) -> u32 {
        match &self.process {
            Process::Node(node) => node.running.pid(),
            Process::Ceiling(ceiling) => ceiling.pid(),
        }
    }

    /// User and system time so far.
    pub fn cpu_seconds(&self) -> Result<f64, Fault> {
        usage::cpu_seconds(self.pid())
    }

    /// The folder of a partition's files.
    pub fn folder(&self, topic: &str, partition: i32) -> PathBuf {
        self.data.join(format!("{topic}-{partition}"))
    }

    /// [`await_folders`] in its log dir.
    pub fn await_folders(&self, topic: &str, is_enough: impl Fn(usize) -> bool) -> Result<(), Fault> {
        await_folders(&self.data, topic, is_enough)
    }

    /// Deletes a topic and waits until its files are gone. Else the next contestant would be measured beside their
    /// removal, and without the memory that they give back.
    pub fn remove(&self, topic: &str) -> Result<(), Fault> {
        admin::delete(&self.address, topic)?;
        match self.process {
            Process::Node(_) => self.await_folders(&format!("{topic}-"), |count| count == 0),
            Process::Ceiling(_) => Ok(()),
        }
    }

    /// Ends it; a node cleanly.
    pub fn stop(self) -> Result<(), Fault> {
        match self.process {
            Process::Node(node) => node.stop(),
            Process::Ceiling(_) => Ok(()),
        }
    }

    /// SIGKILL.
    pub fn kill(self) -> Result<(), Fault> {
        match self.process {
            Process::Node(node) => node.kill(),
            Process::Ceiling(_) => Ok(()),
        }
    }

    /// SIGSTOP of a node: a ceiling sleeps when it has no load.
    fn pause(&self) -> Result<(), Fault> {
        match &self.process {
            Process::Node(node) => node.running.pause(),
            Process::Ceiling(_) => Ok(()),
        }
    }

    /// SIGCONT.
    fn go_on(&self) -> Result<(), Fault> {
        match &self.process {
            Process::Node(node) => node.running.go_on(),
            Process::Ceiling(_) => Ok(()),
        }
    }

    /// From the start of a node's process to its first answer; a ceiling answers at once.
    pub fn first_answer(&self) -> Duration {
        match &self.process {
            Process::Node(node) => node.first_reply,
            Process::Ceiling(_) => Duration::ZERO,
        }
    }

    fn node(name: &'static str, node: Node, data: &Path) -> Contestant {
        let flushed = if node.kind == Kind::Kafka { FLUSHED } else { &[] };
        Contestant { name, address: node.address.clone(), flushed, data: data.to_owned(), process: Process::Node(node) }
    }
}

/// Waits until a log dir has as many folders that begin with a topic's name as it should; those that are renamed for
/// removal count.
pub fn await_folders(log_dir: &Path, topic: &str, is_enough: impl Fn(usize) -> bool) -> Result<(), Fault> {
    let count = || {
        let entries = std::fs::read_dir(log_dir).during(log_dir.display())?;
        let names = entries.filter_map(|entry| Some(entry.ok()?.file_name().to_string_lossy().into_owned()));
        Ok(is_enough(names.filter(|name| name.starts_with(topic)).count()).then_some(()))
    };
    until(CLIENT_DEADLINE, || format!("the folders of {topic} are not as they should be"), count)
}

/// State that all workloads share.
pub struct Lab<'a> {
    /// Where files go.
    pub scene: &'a Scene<'a>,
    /// The command line's options.
    pub options: &'a Options,
    nodes: RefCell<BTreeMap<&'static str, Rc<Contestant>>>,
    clusters: RefCell<BTreeMap<&'static str, Rc<Cluster>>>,
}

impl<'a> Lab<'a> {
    /// Nothing runs yet.
    pub fn new(scene: &'a Scene<'a>, options: &'a Options) -> Lab<'a> {
        Lab { scene, options, nodes: RefCell::default(), clusters: RefCell::default() }
    }

    /// Ceiling, ours and, when asked for, Kafka.
    pub fn contestants(&self, work: ceiling::Work, ours: Ours) -> Result<Vec<Rc<Contestant>>, Fault> {
        let mut found = vec![Rc::new(self.ceiling(work)?)];
        found.extend(self.nodes(ours)?);
        Ok(found)
    }

    /// As [`Lab::contestants`], where no bare kernel work can be named.
    pub fn nodes(&self, ours: Ours) -> Result<Vec<Rc<Contestant>>, Fault> {
        let node = |name| match (ours, name) {
            (Ours::Tls, KAFKA) => self.secured(name, "kafka tls"),
            (Ours::Tls, OTHER) => self.secured(name, "other build tls"),
            (Ours::Tls, _) => self.secured(name, "thalweg tls"),
            _ => self.shared(name),
        };
        self.names(ours).into_iter().map(node).collect()
    }

    /// Clusters of ours and, when asked for, of Kafka.
    pub fn clusters(&self, ours: Ours) -> Result<Vec<Rc<Cluster>>, Fault> {
        let cluster = |name| {
            if let Some(found) = self.clusters.borrow().get(name) {
                return Ok(Rc::clone(found));
            }
            let started = self.cluster(name, None)?;
            self.clusters.borrow_mut().insert(name, Rc::clone(&started));
            Ok(started)
        };
        self.names(ours).into_iter().map(cluster).collect()
    }

    /// Clusters for one case, whose nodes have network namespaces of their own. All other clusters end.
    pub fn clusters_on_machines(&self) -> Result<Vec<Rc<Cluster>>, Fault> {
        self.clusters.borrow_mut().clear();
        self.names(Ours::Default).into_iter().map(|name| self.cluster(name, Some(Network::new(NODES.len())?))).collect()
    }

    fn cluster(&self, name: &'static str, network: Option<Network>) -> Result<Rc<Cluster>, Fault> {
        let plans = NODES.iter().map(|_| self.plan(name)).collect::<Result<_, _>>()?;
        Cluster::start(self.scene, name, plans, network).map(Rc::new).during(format!("starting three of {name}"))
    }

    /// The names of the nodes that take part.
    pub fn names(&self, ours: Ours) -> Vec<&'static str> {
        let ours = match ours {
            Ours::Default | Ours::Tls => &[THALWEG][..],
            Ours::PageCache => &[THALWEG_PAGECACHE],
            Ours::Both => &[THALWEG, THALWEG_PAGECACHE],
        };
        let others = ours.iter().filter(|_| self.options.beside.is_some());
        let others = others.map(|name| if *name == THALWEG { OTHER } else { OTHER_PAGECACHE });
        ours.iter().copied().chain(others).chain(self.options.kafka.then_some(KAFKA)).collect()
    }

    /// The bare kernel work, in a process of its own.
    pub fn ceiling(&self, work: ceiling::Work) -> Result<Contestant, Fault> {
        let data = self.scene.path("ceiling");
        let pem = if work.shell == Shell::Tls { self.certificate()? } else { PathBuf::new() };
        let ceiling = Ceiling::start(work, &data, &self.scene.path("ceiling.log"), &pem)?;
        let address = ceiling.address.clone();
        Ok(Contestant { name: CEILING, address, flushed: &[], data, process: Process::Ceiling(ceiling) })
    }

    /// A plan for a node of this name.
    pub fn plan(&self, name: &str) -> Result<conformance::node::Plan, Fault> {
        let kind = if name == KAFKA { Kind::Kafka } else { Kind::Thalweg };
        let mut plan = self.scene.plan_of(kind)?.configured().measured();
        for (key, value) in COMMON {
            plan = plan.with(key, value);
        }
        plan.program = self.options.beside.clone().filter(|_| [OTHER, OTHER_PAGECACHE].contains(&name));
        let is_pagecache = [THALWEG_PAGECACHE, OTHER_PAGECACHE].contains(&name);
        Ok(if is_pagecache { plan.with("log.durability", "pagecache") } else { plan })
    }

    /// Starts a node of its own for one workload.
    pub fn start(&self, name: &'static str, plan: &conformance::node::Plan) -> Result<Contestant, Fault> {
        if !plan.data.join("meta.properties").exists() {
            plan.format(self.scene, &[]).during(format!("formatting for {name}"))?;
        }
        let node = plan.start(self.scene).during(format!("starting {name}"))?;
        Ok(Contestant::node(name, node, &plan.data))
    }

    /// Starts or stops a node while every JVM that idles beside it stands still: on few cores the idle work of one with
    /// ten thousand partitions would be measured with it. Sessions of those may end meanwhile: no load follows.
    pub fn alone<T>(&self, others: &[Rc<Contestant>], work: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
        let shared: Vec<Rc<Contestant>> = self.nodes.borrow().values().map(Rc::clone).collect();
        let idle = || shared.iter().chain(others).filter(|node| node.name == KAFKA);
        idle().try_for_each(|node| node.pause())?;
        let done = work();
        idle().try_for_each(|node| node.go_on())?;
        done
    }

    /// Writes all dirty pages of the contestants' file system to its disk.
    pub fn sync_disk(&self) -> Result<(), Fault> {
        rustix::fs::syncfs(std::fs::File::open(&self.scene.folder)?).during("syncfs")
    }

    /// The file with a node's key and certificate, made when it is first needed.
    fn certificate(&self) -> Result<PathBuf, Fault> {
        let folder = self.scene.path("security");
        let pem = folder.join("node-1.pem");
        if !pem.exists() {
            let mut command = Command::new(peers::thalweg()?);
            command.args(["security", "init", "--host", "localhost", "--dir"]).arg(&folder);
            run(&mut command, CLIENT_DEADLINE)?;
        }
        Ok(pem)
    }

    /// As [`Lab::shared`], a node whose clients use TLS. `kept` is the name that it is kept by.
    fn secured(&self, name: &'static str, kept: &'static str) -> Result<Rc<Contestant>, Fault> {
        if let Some(found) = self.nodes.borrow().get(kept) {
            return Ok(Rc::clone(found));
        }
        let (pem, plan, [tls, controller]) =
            (self.certificate()?, self.plan(name)?, [(); 2].map(|()| self.scene.port()));
        let listeners = format!("PLAINTEXT://127.0.0.1:{},TLS://127.0.0.1:{tls}", plan.port);
        let plan = plan
            .with("controller.quorum.bootstrap.servers", &format!("127.0.0.1:{controller}"))
            .with("listeners", &format!("{listeners},CONTROLLER://127.0.0.1:{controller}"))
            .with("advertised.listeners", &listeners)
            .with("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,TLS:SSL,CONTROLLER:PLAINTEXT")
            .with("ssl.keystore.type", "PEM")
            .with("ssl.keystore.location", &pem.display().to_string());
        let mut started = self.start(name, &plan)?;
        started.address = format!("{}127.0.0.1:{tls}", tls::SCHEME);
        if name == KAFKA {
            warm_up(&started).during("warming up")?;
        }
        let started = Rc::new(started);
        self.nodes.borrow_mut().insert(kept, Rc::clone(&started));
        Ok(started)
    }

    fn shared(&self, name: &'static str) -> Result<Rc<Contestant>, Fault> {
        if let Some(found) = self.nodes.borrow().get(name) {
            return Ok(Rc::clone(found));
        }
        let started = Rc::new(self.start(name, &self.plan(name)?)?);
        if name == KAFKA {
            warm_up(&started).during("warming up")?;
        }
        self.nodes.borrow_mut().insert(name, Rc::clone(&started));
        Ok(started)
    }

    /// After a failure: kills every node, for one that misbehaved must not be measured again.
    pub fn forget(&self) {
        self.nodes.borrow_mut().clear();
        self.clusters.borrow_mut().clear();
    }

    /// Stops every node that still runs.
    pub fn close(self) -> Result<(), Fault> {
        for (name, node) in self.nodes.into_inner() {
            let node = Rc::try_unwrap(node).map_err(|_| Fault::Failed(format!("{name} is still in use")))?;
            node.stop().during(format!("stopping {name}"))?;
        }
        Ok(())
    }
}

/// Small and large batches and a reader of both: what a JVM must have compiled before its figures mean anything.
pub fn warm_up(on: &Contestant) -> Result<(), Fault> {
    let topic = "warm-up";
    admin::create(&on.address, topic, 2, &[])?;
    for (partition, size) in [(0, 1 << 10), (1, 64 << 10)] {
        let batch = batch::batch(size, 100);
        let plan = Plan { topic, acks: 1, depth: 5, partitions: partition..partition + 1, batch: &batch };
        produce::pipeline(&on.address, &plan, &Until::new(WARM_UP, 2 << 30))?;
        load::drain::drain(&on.address, topic, partition, 1 << 20, &Until::new(WARM_UP / 4, u64::MAX))?;
    }
    on.remove(topic)
}
