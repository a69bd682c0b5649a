//! `cargo xtask peers`: fetches the clients and tools that the rigs drive, all at once. The rigs would fetch them too,
//! each when it is first needed; CI does it while the node is compiled.

use conformance::fault::Fault;
use conformance::peers;

/// The client's script that is copied beside its packages; any will do.
const NODE_SCRIPT: &str = "peer.mjs";

/// A package manager, and what it fetches.
type Fetch = (&'static str, fn() -> Result<(), Fault>);

const FETCHES: [Fetch; 5] = [("apt-get", debian), ("maven", java), ("pip", python), ("npm", node), ("go", go)];

/// Fetches everything. A peer that cannot be had is no failure here: the tests that want it say so.
pub(crate) fn run() {
    std::thread::scope(|scope| {
        for (manager, fetch) in FETCHES {
            scope.spawn(move || match fetch() {
                Ok(()) => println!("{manager}: all is there"),
                Err(Fault::Failed(why) | Fault::Skipped(why)) => println!("{manager}: {why}"),
            });
        }
    });
}

fn debian() -> Result<(), Fault> {
    peers::kcat()?;
    peers::prometheus()?;
    peers::network_tools()?;
    peers::debian("strace", "--version")?;
    peers::debian("chromium", "--version")?;
    peers::debian("valgrind", "--version").map(drop)
}

fn java() -> Result<(), Fault> {
    peers::java_peer(&peers::kafka_jars()?)?;
    peers::java_schemas().map(drop)
}

fn python() -> Result<(), Fault> {
    peers::moto()?;
    peers::python().map(drop)
}

fn node() -> Result<(), Fault> {
    peers::node_script(NODE_SCRIPT)?;
    peers::node_schemas()?;
    peers::azurite()?;
    peers::browser_script("console.mjs").map(drop)
}

fn go() -> Result<(), Fault> {
    peers::go("franz").map(drop)
}
