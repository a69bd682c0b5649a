//! Machines of a cluster: network namespaces on one bridge, whose links can be cut, also in one direction only.
//!
//! Packets are dropped and not refused, as by a cable that is pulled out: the other side hears nothing.

use crate::fault::Fault;
use crate::peers;
use crate::process::{CLIENT_DEADLINE, run};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// How a machine is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// It neither hears the others nor is heard.
    Whole,
    /// It is heard and hears nobody.
    Deaf,
    /// It hears the others and is not heard.
    Mute,
}

impl Cut {
    /// The rules of its packet filter. A machine still reaches itself.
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

/// The machines 1 to `len`, which the rig reaches, too.
pub struct Network {
    /// Names of what is made in the kernel begin so.
    name: String,
    /// The first three numbers of every address.
    prefix: String,
    len: usize,
}

impl Network {
    /// Makes so many machines, all connected. Skipped where the rig may not do that.
    pub fn new(len: usize) -> Result<Network, Fault> {
        static MADE: AtomicU32 = AtomicU32::new(0);
        peers::network_tools()?;
        let id = std::process::id().wrapping_mul(8) + MADE.fetch_add(1, Ordering::Relaxed);
        // Addresses of this range are for tests of devices (RFC 2544), so that no machine has them.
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

    /// The address of a machine.
    pub fn host(&self, at: usize) -> String {
        format!("{}.{at}", self.prefix)
    }

    /// The words that start a process on a machine.
    pub fn through(&self, at: usize) -> [String; 4] {
        ["ip", "netns", "exec", &self.machine(at)].map(str::to_owned)
    }

    /// Cuts a machine off.
    pub fn cut(&self, at: usize, cut: Cut) -> Result<(), Fault> {
        cut.rules()
            .iter()
            .try_for_each(|[chain, not, interface]| self.filter(at, &["-A", chain, not, interface, "lo", "-j", "DROP"]))
    }

    /// Connects it again.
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
            // A machine that was not made cannot be removed. Its link goes with it.
            let _ = ip(&format!("netns delete {}", self.machine(at)));
        }
        let _ = ip(&format!("link delete {}", self.name));
    }
}

fn ip(words: &str) -> Result<(), Fault> {
    run(Command::new("ip").args(words.split(' ')), CLIENT_DEADLINE).map(drop)
}
