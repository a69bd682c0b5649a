//! An episode in which one machine's clock is wrong by more than any retention time, while the ordinary faults continue.
//!
//! Nothing in a run is old enough to expire. The models of the logs and of the committed offsets therefore report
//! whatever the wrong clock deletes, and whatever the other clocks delete because a slow one has stamped it.

use crate::swarm::Factor;
use crate::world::Simulation;

const ERROR_MS: i64 = 30 * 86_400_000;
/// How long the clock is wrong, in milliseconds. This is longer than any interval between two retention checks.
const EPISODE_MS: i64 = 6_000;

impl Simulation {
    pub(in crate::world) async fn run_wrong_clock_episode(&mut self) {
        let at = self.episodes.pick(0..self.machines.len());
        let is_slow = self.episodes.rng.below(3) == 0;
        let error_ms = if is_slow { -ERROR_MS } else { ERROR_MS };

        // The clock jumps under a running node, or the node boots with it, possibly before all others.
        match self.episodes.rng.below(3) {
            0 if self.machines[at].node.is_some() => self.kill_node(at),
            1 if self.options.faults.power_losses => self.inject_cluster_power_loss(),
            _ => {}
        }

        self.observed.insert(Factor::WrongClocks);
        self.set_clock_error(at, error_ms);
        self.run_for(EPISODE_MS).await;
        self.set_clock_error(at, 0);
    }

    fn set_clock_error(&mut self, at: usize, error_ms: i64) {
        self.machines[at].clock.set_error(error_ms);
        self.trace
            .record("wrong clock", [at as i64, error_ms, 0, 0]);

        let skews = self.machines.iter().map(|machine| machine.clock.skew_ms());
        let lowest = skews.clone().min().unwrap_or(0);
        let highest = skews.max().unwrap_or(0);
        self.model.clock_jumps.record(lowest..=highest);
    }
}
