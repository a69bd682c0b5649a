//! `cargo xtask peers`: concurrently downloads the clients and tools that the test harnesses use. The harnesses would
//! otherwise download each on first use; CI does it while the node compiles.

use conformance::fault::Fault;
use conformance::peers;

/// A client script to copy next to the Node packages. Any one will do.
const NODE_SCRIPT: &str = "peer.mjs";

/// A package manager's name and the function that downloads its packages.
type Fetch = (&'static str, fn() -> Result<(), Fault>);

const FETCHES: [Fetch; 5] = [("apt-get", debian), ("maven", java), ("pip", python), ("npm", node), ("go", go)];

/// Downloads everything. An unavailable peer is not an error here; the tests that need it report it.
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
