//! The faults that a run with a mirror has in addition to those of a cluster.

use super::Cluster;
use crate::machine::slow_link::SlowLink;
use crate::swarm::Factor;
use crate::world::Simulation;
use std::ops::Range;
use types::{Clock, MonotonicTime};

/// The average numbers of steps between two faults, of which the seed selects one. A recovery point needs about 5,000
/// steps without a fault at the source.
const STEPS_PER_FAULT: [u64; 5] = [6_000, 12_000, 20_000, 20_000, 40_000];
/// The average number of steps between two further faults of a destination whose mirror is stopping.
const STEPS_PER_CUTOVER_FAULT: u64 = 6_000;
/// The longest network fault or absence of a node, in milliseconds.
const MAX_FAULT_MS: u64 = 4_000;
/// The one-way latency to a distant standby, in milliseconds.
const DISTANT_LATENCY_MS: i64 = 35;

impl Simulation {
    /// Lifts the faults that are over, and occasionally injects one. Returns whether it has injected one.
    pub(super) async fn step_mirror_faults(&mut self) -> bool {
        self.lift_expired_faults();
        let rng = &mut self.mirror.rng;
        if let Some(destination) = self
            .mirror
            .stopping
            .filter(|_| rng.below(STEPS_PER_CUTOVER_FAULT) == 0)
        {
            let at = self.pick_machine(destination);
            match self.mirror.rng.below(4) {
                0 => self.start_absence(at),
                1 => self.block_links(at..at + 1, destination.machines()),
                2 => self.send_false_exit_notification(at),
                _ => self.inject_power_loss(at, self.machines[at].disk.crash()),
            }
        } else if rng.below(STEPS_PER_FAULT[self.options.seed as usize % STEPS_PER_FAULT.len()])
            == 0
        {
            self.inject_mirror_fault().await;
        } else {
            return false;
        }
        if self.mirror.is_source_cut_off {
            self.block_links(Cluster::Primary.machines(), Cluster::Standby.machines());
        }
        self.mirror.network_heals_at = self.mirror.network_heals_at.or(Some(self.fault_deadline()));
        true
    }

    async fn inject_mirror_fault(&mut self) {
        let cluster = if self.mirror.rng.below(2) == 0 {
            Cluster::Primary
        } else {
            Cluster::Standby
        };
        let (at, kind) = (self.pick_machine(cluster), self.mirror.rng.below(16));
        self.trace
            .record("mirror fault", [kind.cast_signed(), at as i64, 0, 0]);
        match kind {
            0 | 1 => {
                // The mirror and the clients still reach the broker, which does not learn that it has been fenced.
                self.block_links(at..at + 1, cluster.machines());
                self.model.event_counts.isolated_brokers += 1;
            }
            2 | 3 => {
                self.block_links(
                    if kind == 2 {
                        at..at + 1
                    } else {
                        cluster.machines()
                    },
                    cluster.other().machines(),
                );
                self.model.event_counts.network_partitions += 1;
            }
            4 | 5 => {
                let machines = if kind == 4 {
                    at..at + 1
                } else {
                    Cluster::Standby.machines()
                };
                let latency_ms = self.mirror.rng.below(80).cast_signed();
                self.peer_network.set_slow_link(Some(SlowLink {
                    machines,
                    latency_ms,
                    bytes_per_sec: 64 << 10,
                }));
                self.model.event_counts.slow_links += 1;
            }
            6 | 7 => self.start_absence(at),
            8 => {
                let millis = self.mirror.rng.below(2_000);
                self.advance_by(millis).await;
            }
            _ => self.inject_random_fault().await,
        }
    }

    fn lift_expired_faults(&mut self) {
        let now = self.clock.monotonic();
        if self
            .mirror
            .network_heals_at
            .take_if(|at| *at <= now)
            .is_some()
        {
            self.heal_network();
        }
        // If another node leaves just as this one returns, some partition has only a stale replica left.
        if self
            .mirror
            .absence_ends_at
            .take_if(|at| *at <= now)
            .is_some()
            && let Some(returning) = self.episodes.absent.pop()
            && self.mirror.rng.below(2) == 0
        {
            let next = self.pick_machine(Cluster::of(returning));
            self.start_absence(next);
        }
    }

    /// Lifts all faults other than the loss of the source, and injects no new ones.
    pub(super) fn pause_faults(&mut self) {
        self.episodes.is_isolated = true;
        self.episodes.absent.clear();
        self.stop_store_faults();
        self.heal_network();
        self.repair_machines();
    }

    /// Makes the source's brokers unreachable one after another, so that the partitions end at different times.
    pub(super) async fn cut_off_source(&mut self) {
        for at in Cluster::Primary.machines() {
            self.run_with_faults(0..3_000).await;
            self.block_links(at..at + 1, Cluster::Standby.machines());
        }
        self.mirror.is_source_cut_off = true;
        self.block_links(Cluster::Primary.machines(), Cluster::Standby.machines());
    }

    fn heal_network(&mut self) {
        self.trace.record("heal", [0; 4]);
        self.model.event_counts.slow_links += u64::from(self.distant_link().is_some());
        self.peer_network.heal();
        self.peer_network.set_slow_link(self.distant_link());
        if self.mirror.is_source_cut_off {
            self.block_links(Cluster::Primary.machines(), Cluster::Standby.machines());
        }
    }

    /// Returns the link of a standby that is far away for the whole run, as in half of the runs with slow links.
    pub(super) fn distant_link(&self) -> Option<SlowLink> {
        if !self.options.has_factor(Factor::SlowLinks) || self.options.seed % 16 < 8 {
            return None;
        }

        Some(SlowLink {
            machines: Cluster::Standby.machines(),
            latency_ms: DISTANT_LATENCY_MS,
            bytes_per_sec: u64::MAX,
        })
    }

    fn block_links(&mut self, machines: Range<usize>, others: Range<usize>) {
        self.trace.record(
            "block",
            [machines.start, machines.end, others.start, others.end].map(|at| at as i64),
        );
        for at in machines {
            for other in others.clone().filter(|other| *other != at) {
                self.peer_network.block_link(at, other);
                self.peer_network.block_link(other, at);
            }
        }
    }

    /// Kills a node and keeps it down for a while.
    fn start_absence(&mut self, at: usize) {
        if self.machines[at].node.is_some() {
            self.kill_node(at);
        }
        self.episodes.absent = vec![at];
        self.mirror.absence_ends_at = Some(self.fault_deadline());
    }

    fn fault_deadline(&mut self) -> MonotonicTime {
        self.clock
            .monotonic()
            .plus_millis(self.mirror.rng.below(MAX_FAULT_MS).cast_signed())
    }

    fn pick_machine(&mut self, cluster: Cluster) -> usize {
        cluster.machines().start + self.mirror.rng.below(cluster.machines().len() as u64) as usize
    }
}
