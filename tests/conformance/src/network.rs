//! A test network for a cluster: one network namespace per machine, all on one bridge. A machine can be partitioned in
//! one or both directions.
//!
//! Packets are dropped rather than rejected, as with an unplugged cable, so the other side gets no response.

use crate::fault::Fault;
use crate::peers;
use crate::process::{CLIENT_DEADLINE, run};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// The direction in which a machine is partitioned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Drops both incoming and outgoing packets.
    Whole,
    /// Drops incoming packets only.
    Deaf,
    /// Drops outgoing packets only.
    Mute,
}

impl Cut {
    /// Returns the iptables rules for this partition. Loopback traffic is unaffected.
    fn rules(self) -> &'static [[&'static str; 3]] {
        const IN: [&str; 3] = ["INPUT", "!", "-i"];
        const OUT: [&str; 3] = ["OUTPUT", "!", "-o"];
        match self {
            Cut::Whole => &[IN, OUT],
            Cut::Deaf => &[IN],
            Cut::Mute => &[OUT],
        }
    }
}

/// A network of machines numbered 1 to `len`, which the test harness can also reach.
pub struct Network {
    /// The name prefix of the bridge, links and namespaces.
    name: String,
    /// The first three octets of every address.
    prefix: String,
    len: usize,
}

impl Network {
    /// Creates `len` connected machines. Skips the test if the process lacks the permissions.
    pub fn new(len: usize) -> Result<Network, Fault> {
        static MADE: AtomicU32 = AtomicU32::new(0);
        peers::network_tools()?;
        let id = std::process::id().wrapping_mul(8) + MADE.fetch_add(1, Ordering::Relaxed);
        // This range is reserved for benchmarking (RFC 2544), so no real host uses it.
        let network = Network { name: format!("tw{}", id % 100_000), prefix: format!("198.18.{}", id % 256), len };
        let no_right = |fault| Fault::Skipped(format!("networks of machines cannot be made here: {fault:?}"));
        network.make().map_err(no_right)?;
        Ok(network)
    }

    fn make(&self) -> Result<(), Fault> {
        let (name, prefix) = (&self.name, &self.prefix);
        ip(&format!("link add {name} type bridge"))?;
        ip(&format!("address add {prefix}.254/24 dev {name}"))?;
        ip(&format!("link set {name} up"))?;
        for at in 1..=self.len {
            let machine = self.machine(at);
            ip(&format!("netns add {machine}"))?;
            ip(&format!("link add {name}v{at} type veth peer name eth0 netns {machine}"))?;
            ip(&format!("link set {name}v{at} master {name} up"))?;
            ip(&format!("-n {machine} address add {prefix}.{at}/24 dev eth0"))?;
            ip(&format!("-n {machine} link set eth0 up"))?;
            ip(&format!("-n {machine} link set lo up"))?;
        }
        Ok(())
    }

    fn machine(&self, at: usize) -> String {
        format!("{}-{at}", self.name)
    }

    /// Returns a machine's IP address.
    pub fn host(&self, at: usize) -> String {
        format!("{}.{at}", self.prefix)
    }

    /// Returns the command prefix that runs a process on a machine.
    pub fn through(&self, at: usize) -> [String; 4] {
        ["ip", "netns", "exec", &self.machine(at)].map(str::to_owned)
    }

    /// Partitions a machine from the network.
    pub fn cut(&self, at: usize, cut: Cut) -> Result<(), Fault> {
        cut.rules()
            .iter()
            .try_for_each(|[chain, not, interface]| self.filter(at, &["-A", chain, not, interface, "lo", "-j", "DROP"]))
    }

    /// Heals a machine's network partition.
    pub fn heal(&self, at: usize) -> Result<(), Fault> {
        self.filter(at, &["-F"])
    }

    fn filter(&self, at: usize, words: &[&str]) -> Result<(), Fault> {
        let [program, first @ ..] = self.through(at);
        let mut command = Command::new(program);
        run(command.args(first).arg("iptables").args(words), CLIENT_DEADLINE).map(drop)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for at in 1..=self.len {
            // Deleting a namespace that was never created fails. Its link is deleted along with it.
            let _ = ip(&format!("netns delete {}", self.machine(at)));
        }
        let _ = ip(&format!("link delete {}", self.name));
    }
}

fn ip(words: &str) -> Result<(), Fault> {
    run(Command::new("ip").args(words.split(' ')), CLIENT_DEADLINE).map(drop)
}
