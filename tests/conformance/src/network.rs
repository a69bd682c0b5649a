//! A test network for a cluster: one network namespace per machine, all on one bridge. A machine can be partitioned in
//! one or both directions, and its link can be slowed down.
//!
//! Packets are dropped rather than rejected, as with an unplugged cable, so the other side gets no response.

use crate::error::{TestError, fail};
use crate::external_tools;
use crate::process::{CLIENT_DEADLINE, run};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// The direction in which a machine is partitioned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkPartitionDirection {
    /// Drops both incoming and outgoing packets.
    Both,
    /// Drops incoming packets only.
    Inbound,
    /// Drops outgoing packets only.
    Outbound,
}

impl NetworkPartitionDirection {
    /// Returns the iptables rules for this partition. Loopback traffic is unaffected.
    fn iptables_rules(self) -> &'static [[&'static str; 3]] {
        const INBOUND_RULE: [&str; 3] = ["INPUT", "!", "-i"];
        const OUTBOUND_RULE: [&str; 3] = ["OUTPUT", "!", "-o"];
        match self {
            NetworkPartitionDirection::Both => &[INBOUND_RULE, OUTBOUND_RULE],
            NetworkPartitionDirection::Inbound => &[INBOUND_RULE],
            NetworkPartitionDirection::Outbound => &[OUTBOUND_RULE],
        }
    }
}

/// A test network of simulated machines (network namespaces), numbered 1 to `len`. The test harness can reach all of
/// them.
pub struct Network {
    /// The name prefix of the bridge, links and namespaces.
    name: String,
    /// The first three octets of every address.
    prefix: String,
    len: usize,
}

impl Network {
    /// Creates `len` connected machines. Skips the test if the process lacks the permissions.
    pub fn new(len: usize) -> Result<Network, TestError> {
        static NEXT_NETWORK_ID: AtomicU32 = AtomicU32::new(0);
        external_tools::ensure_network_tools()?;
        let id =
            std::process::id().wrapping_mul(8) + NEXT_NETWORK_ID.fetch_add(1, Ordering::Relaxed);
        let network = Network {
            name: format!("tw{}", id % 100_000),
            prefix: unused_prefix(id)?,
            len,
        };
        let no_right = |error| {
            TestError::Skipped(format!(
                "cannot create network namespaces on this machine: {error:?}"
            ))
        };
        network.create().map_err(no_right)?;
        Ok(network)
    }

    fn create(&self) -> Result<(), TestError> {
        let (name, prefix) = (&self.name, &self.prefix);
        run_ip(&format!("link add {name} type bridge"))?;
        run_ip(&format!("address add {prefix}.254/24 dev {name}"))?;
        run_ip(&format!("link set {name} up"))?;
        for at in 1..=self.len {
            let machine = self.namespace_name(at);
            run_ip(&format!("netns add {machine}"))?;
            run_ip(&format!(
                "link add {name}v{at} type veth peer name eth0 netns {machine}"
            ))?;
            run_ip(&format!("link set {name}v{at} master {name} up"))?;
            run_ip(&format!(
                "-n {machine} address add {prefix}.{at}/24 dev eth0"
            ))?;
            run_ip(&format!("-n {machine} link set eth0 up"))?;
            run_ip(&format!("-n {machine} link set lo up"))?;
        }
        Ok(())
    }

    fn namespace_name(&self, at: usize) -> String {
        format!("{}-{at}", self.name)
    }

    /// Returns a machine's IP address.
    pub fn host(&self, at: usize) -> String {
        format!("{}.{at}", self.prefix)
    }

    /// Returns the command prefix that runs a process on a machine. `ip netns exec` would also copy all mounts, which
    /// keeps another machine's file system mounted after its power loss.
    pub fn command_prefix(&self, at: usize) -> [String; 2] {
        [
            "nsenter".to_owned(),
            format!("--net=/run/netns/{}", self.namespace_name(at)),
        ]
    }

    /// Limits a machine's link to the given rate in each direction, or removes the limit.
    pub fn limit_bandwidth(
        &self,
        at: usize,
        kbit_per_second: Option<u32>,
    ) -> Result<(), TestError> {
        let (inbound, outbound) = (
            format!("{}v{at}", self.name),
            format!("-n {}", self.namespace_name(at)),
        );
        for (namespace, device) in [("", inbound.as_str()), (&outbound, "eth0")] {
            let words = match kbit_per_second {
                Some(rate) => {
                    format!(
                        "{namespace} qdisc add dev {device} root tbf rate {rate}kbit burst 16k latency 200ms"
                    )
                }
                None => format!("{namespace} qdisc delete dev {device} root"),
            };
            run(
                Command::new("tc").args(words.split_whitespace()),
                CLIENT_DEADLINE,
            )?;
        }
        Ok(())
    }

    /// Partitions a machine from the network.
    pub fn isolate(
        &self,
        at: usize,
        direction: NetworkPartitionDirection,
    ) -> Result<(), TestError> {
        direction
            .iptables_rules()
            .iter()
            .try_for_each(|[chain, not, interface]| {
                self.run_iptables(at, &["-A", chain, not, interface, "lo", "-j", "DROP"])
            })
    }

    /// Heals a machine's network partition.
    pub fn heal(&self, at: usize) -> Result<(), TestError> {
        self.run_iptables(at, &["-F"])
    }

    fn run_iptables(&self, at: usize, words: &[&str]) -> Result<(), TestError> {
        let [binary, first @ ..] = self.command_prefix(at);
        let mut command = Command::new(binary);
        run(
            command.args(first).arg("iptables").args(words),
            CLIENT_DEADLINE,
        )
        .map(drop)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for at in 1..=self.len {
            // Ignore the error, which occurs if the namespace was never created. Deleting a namespace also deletes its
            // network link.
            let _ = run_ip(&format!("netns delete {}", self.namespace_name(at)));
        }
        let _ = run_ip(&format!("link delete {}", self.name));
    }
}

/// Returns the first three octets of a subnet that no other test network uses, such as that of a soak test that runs at
/// the same time. The search starts at `id`.
fn unused_prefix(id: u32) -> Result<String, TestError> {
    let routes = run(Command::new("ip").arg("route"), CLIENT_DEADLINE)?.stdout_text();
    // This range is reserved for benchmarking (RFC 2544), so no real host uses it.
    let mut prefixes = (0..256).map(|step| format!("198.18.{}", (id % 256 + step) % 256));
    let unused = prefixes.find(|prefix| !routes.contains(&format!("{prefix}.0/24")));
    unused.map_or_else(
        || fail("all subnets of 198.18.0.0/16 are in use".to_owned()),
        Ok,
    )
}

fn run_ip(words: &str) -> Result<(), TestError> {
    run(Command::new("ip").args(words.split(' ')), CLIENT_DEADLINE).map(drop)
}
