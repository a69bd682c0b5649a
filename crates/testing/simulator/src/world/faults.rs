//! Fault injection (power, processes, disks and the inter-node network) and node restarts.

use super::Simulation;
use crate::client_connections::ClientConnections;
use crate::machine::GroupCommitStage;
use crate::options::Options;
use partition_log::{Disk, DiskFault, FaultyMemDisk};
use std::path::{Path, PathBuf};
use types::Clock;

impl Simulation {
    /// Injects or repairs a random fault.
    pub(super) async fn inject_random_fault(&mut self) {
        let faults = self.options.faults;
        if self.application.is_some() && self.is_cluster() && self.scheduler_rng.below(2) == 0 {
            return self.delay_fetch_responses();
        }
        if let Some(application) = self
            .application
            .as_mut()
            .filter(|_| self.scheduler_rng.below(3) > 0)
        {
            self.model.event_counts.streams_instance_exits += 1;
            return application.stop_random_instance(&mut self.peer_network, &mut self.trace);
        }
        let at = if self.is_cluster() {
            self.pick_faulty_machine()
        } else {
            0
        };
        if self.machines[at].node.is_none() {
            return;
        }
        if self.machines[at].had_disk_fault() {
            return self.repair_disk(at);
        }
        if self.is_cluster() {
            match self.scheduler_rng.below(13) {
                0..=3 => return self.toggle_network_partition(at),
                4 if faults.power_losses => return self.inject_cluster_power_loss(),
                5..=7 if self.options.has_disk_wipes() => return self.wipe_disk(at),
                5 | 6 if self.options.has_dynamic_quorum() => return self.change_voters(at),
                12 => return self.send_false_exit_notification(at),
                _ => {}
            }
        }
        match self.scheduler_rng.below(20) {
            0..=3 if faults.power_losses => {
                self.trace.record("power loss", [at as i64, 0, 0, 0]);
                let left = self.machines[at].disk.crash();
                self.inject_power_loss(at, left);
            }
            4..=8 if faults.power_losses => {
                let operations = self.scheduler_rng.below(24);
                self.trace.record(
                    "power loss scheduled",
                    [operations.cast_signed(), at as i64, 0, 0],
                );
                self.machines[at].disk.schedule_power_loss(operations);
            }
            9..=11 if faults.kills => self.kill_node(at),
            12 | 13 if faults.restarts => self.start_shutdown(at),
            14 => self.skew_clocks(at),
            15..=18 if faults.disk_errors => self.disk_error(at),
            19 if faults.bit_flips => self.flip_bit(at),
            _ => {}
        }
    }

    /// Picks a machine at random. In a large cluster, the few controllers get a third of the faults.
    fn pick_faulty_machine(&mut self) -> usize {
        let hits_controller =
            Options::step_factor(self.options.nodes) > 1 && self.scheduler_rng.below(3) == 0;
        let machines = if hits_controller {
            self.options.controller_indexes()
        } else {
            0..self.machines.len()
        };
        machines.start + self.scheduler_rng.below(machines.len() as u64) as usize
    }

    /// Skews or resets the wall clock, either on all machines or, in a cluster, only on machine `at`.
    fn skew_clocks(&mut self, at: usize) {
        self.model.event_counts.clock_jumps += 1;
        let skew = self.scheduler_rng.below(2_400_000).cast_signed() - 1_200_000;
        let skew = if self.scheduler_rng.below(2) == 0 {
            0
        } else {
            skew
        };
        if self.is_cluster() && self.scheduler_rng.below(3) > 0 {
            self.machines[at].clock.set_skew(skew);
        } else {
            self.clock.set_skew(skew);
            self.machines
                .iter()
                .for_each(|machine| machine.clock.set_skew(skew));
        }
        let skews = self.machines.iter().map(|machine| machine.clock.skew_ms());
        let (lowest, highest) = skews.fold((skew, skew), |(low, high), one| {
            (low.min(one), high.max(one))
        });
        self.trace
            .record("clocks", [at as i64, skew, lowest, highest]);
        self.model.event_counts.clock_skews += u64::from(lowest < highest);
        self.model.clock_jumps.record(lowest..=highest);
    }

    /// Injects a false alarm: tells the nodes that monitor node `at` that its process has exited, although it keeps
    /// running.
    pub(super) fn send_false_exit_notification(&mut self, at: usize) {
        self.trace.record("false exit report", [at as i64, 0, 0, 0]);
        self.model.event_counts.false_exit_notifications +=
            self.peer_network.send_false_exit_notification(at);
    }

    pub(super) fn delay_fetch_responses(&mut self) {
        let at = self.scheduler_rng.below(self.machines.len() as u64) as usize;
        let [before, after] =
            [500, 2_000].map(|millis| self.scheduler_rng.below(millis).cast_signed());
        self.trace
            .record("late fetch responses", [at as i64, before, after, 0]);
        self.model.event_counts.late_responses += 1;
        let deposed_at = self.clock.monotonic().plus_millis(before);
        self.peer_network
            .delay_fetch_responses(at, deposed_at, deposed_at.plus_millis(after));
    }

    /// Cuts the power to all machines simultaneously.
    pub(super) fn inject_cluster_power_loss(&mut self) {
        self.trace.record("outage", [0; 4]);
        for at in 0..self.machines.len() {
            let left = self.machines[at].disk.crash();
            self.inject_power_loss(at, left);
        }
    }

    /// Replaces a machine's disk with an empty one, if the quorum can tolerate it and no replica is damaged.
    pub(super) fn wipe_disk(&mut self, at: usize) {
        if self
            .model
            .damage
            .is_some_and(|damage| damage.harmless_at.is_none())
        {
            return;
        }
        let controllers = self.options.controller_indexes();
        if controllers.contains(&at)
            && (controllers.len() < 3 || !self.all_controllers_are_voters())
        {
            return;
        }
        self.trace.record("wipe", [at as i64, 0, 0, 0]);
        self.model.event_counts.disk_wipes += 1;
        self.replace_disk(at);
    }

    /// Kills a node and gives its machine an empty disk.
    pub(super) fn replace_disk(&mut self, at: usize) {
        self.model.event_counts.disk_faults += self.machines[at].disk.faults_triggered();
        self.break_connections(at, false);
        let wiped = self.machines[at].wipe_disk(at);
        self.model.record_if_violation(wiped);
        self.model.on_power_loss();
    }

    fn disk_error(&mut self, at: usize) {
        let (kind, after) = (self.scheduler_rng.below(6), self.scheduler_rng.below(30));
        self.trace.record(
            "disk error",
            [kind.cast_signed(), after.cast_signed(), at as i64, 0],
        );
        let disk = &self.machines[at].disk;
        match kind {
            0 | 1 => disk.inject_fault(DiskFault::Sync, after / 4),
            2 => disk.inject_fault(DiskFault::Write, after),
            3 => disk.inject_fault(DiskFault::ShortWrite, after),
            4 => {
                disk.limit_free_space(Some(after * 100));
                self.model.low_disk_periods.start();
            }
            _ => disk.inject_fault(DiskFault::Read, after),
        }
    }

    /// Kills the process and clears the disk's faults, so that the node can restart.
    fn repair_disk(&mut self, at: usize) {
        self.trace.record("repair", [at as i64, 0, 0, 0]);
        self.kill_node(at);
        self.machines[at].disk.clear_faults();
        self.machines[at].disk.limit_free_space(None);
        self.model.low_disk_periods.end();
    }

    /// Cancels the pending disk errors and power losses, and kills the nodes that need a restart to use all their log
    /// directories again.
    pub(super) fn repair_machines(&mut self) {
        for at in 0..self.machines.len() {
            let machine = &self.machines[at];
            machine.disk.clear_faults();
            machine.disk.limit_free_space(None);
            machine.disk.schedule_power_loss(u64::MAX >> 1);
            if machine.is_missing_log_dir || machine.had_disk_fault() {
                self.kill_node(at);
            }
        }
    }

    /// Flips one bit in a random file. Without another replica, the node can report the corruption but cannot repair
    /// it.
    fn flip_bit(&mut self, at: usize) {
        let mut files = Vec::new();
        collect_files(&self.machines[at].disk, Path::new("/d1"), &mut files);
        if files.is_empty() {
            return;
        }
        let (file, len) = &files[self.scheduler_rng.below(files.len() as u64) as usize];
        let (position, bit) = (self.scheduler_rng.below(*len), self.scheduler_rng.below(8));
        self.trace.record(
            "flip",
            [position.cast_signed(), bit.cast_signed(), at as i64, 0],
        );
        self.machines[at]
            .disk
            .flip_bit(file, usize::try_from(position).unwrap_or(0), bit as u32);
        self.model.on_bit_flip();
    }

    /// Kills the process. Its writes remain in the page cache.
    pub(super) fn kill_node(&mut self, at: usize) {
        self.trace.record("kill", [at as i64, 0, 0, 0]);
        self.model.event_counts.kills += 1;
        self.break_connections(at, false);
        self.machines[at].kill();
        self.maybe_lose_page_cache(at);
    }

    /// If machine `at` has had a disk fault, tells the invariant checker that data not yet synced to disk may have been
    /// lost. After a disk fault, even a clean shutdown can lose data in the page cache. Call this after the process has
    /// exited or failed to start.
    fn maybe_lose_page_cache(&mut self, at: usize) {
        if self.machines[at].disk.faults_triggered() > 0 {
            self.model.on_power_loss();
        }
    }

    pub(super) fn inject_power_loss(&mut self, at: usize, left: FaultyMemDisk) {
        self.model.event_counts.power_losses += 1;
        self.break_connections(at, true);
        self.model.event_counts.disk_faults += self.machines[at].disk.faults_triggered();
        self.machines[at].lose_power(left);
        self.model.on_power_loss();
    }

    /// Stops a node cleanly, after leadership of its partitions has moved to other nodes.
    pub(super) fn stop_node(&mut self, at: usize) {
        self.trace.record("stop", [at as i64, 0, 0, 0]);
        if let Some(node) = &mut self.machines[at].node {
            node.prepare_stop();
        }
        // Send the responses that are ready.
        for client in 0..self.connections.len() {
            for _ in 0..8 {
                if let Some(link) = self.connections[client]
                    .connection_to(at)
                    .filter(|link| link.can_advance())
                {
                    link.advance_response(&mut self.trace);
                }
            }
        }
        self.break_connections(at, false);
        if self.options.faults.power_losses
            && self.may_inject_faults()
            && self.scheduler_rng.below(4) == 0
        {
            self.machines[at]
                .disk
                .schedule_power_loss(self.scheduler_rng.below(40));
        }
        let stopped = self.machines[at].stop();
        if let Some(left) = self.machines[at].disk.take_crashed_disk() {
            self.trace
                .record("power loss during shutdown", [at as i64, 0, 0, 0]);
            self.model.event_counts.recovery_power_losses += 1;
            return self.inject_power_loss(at, left);
        }
        self.maybe_lose_page_cache(at);
        match stopped {
            Ok(()) => self.model.event_counts.clean_stops += 1,
            Err(_) if self.machines[at].had_disk_fault() || self.model.is_corrupt => {}
            Err(reason) => self
                .model
                .record_violation(format!("the node failed to shut down cleanly: {reason}")),
        }
    }

    /// Starts a machine's node. The power may be cut during recovery.
    pub(super) fn start_node(&mut self, at: usize) {
        self.trace.record("start", [at as i64, 0, 0, 0]);
        let is_first = self.trace.step_count() == 0;
        let may_lose_power = self.options.faults.power_losses && self.may_inject_faults();
        let machine = &mut self.machines[at];
        machine.disk_faults_at_start = machine.disk.faults_triggered();
        if may_lose_power && self.scheduler_rng.below(4) == 0 && !is_first {
            machine
                .disk
                .schedule_power_loss(self.scheduler_rng.below(60));
        }
        let started = machine
            .start(self.options.faults.missing_log_dirs && !self.is_final_phase && !is_first);
        if machine.is_missing_log_dir {
            self.trace.record("without a log dir", [at as i64, 0, 0, 0]);
        }
        if let Some(left) = machine.disk.take_crashed_disk() {
            self.trace
                .record("power loss during startup", [at as i64, 0, 0, 0]);
            self.model.event_counts.recovery_power_losses += 1;
            return self.inject_power_loss(at, left);
        }
        match started {
            Ok(()) => self.peer_network.on_process_start(at),
            Err(_) if self.machines[at].had_disk_fault() && self.episodes.full_disk != Some(at) => {
                self.maybe_lose_page_cache(at);
                self.machines[at].disk.clear_faults();
                self.machines[at].disk.limit_free_space(None);
                self.model.low_disk_periods.end();
            }
            Err(_) if self.model.is_corrupt => self.cannot_continue = true,
            Err(reason) => self
                .model
                .record_violation(format!("the node failed to start: {reason}")),
        }
    }

    /// Breaks all connections to a node. Some of the responses that it has already sent still arrive.
    fn break_connections(&mut self, at: usize, is_dark: bool) {
        self.abandoned_connections
            .retain(|abandoned| abandoned.node_index != at);
        for client in 0..self.connections.len() {
            if self.connections[client].connection_to(at).is_none() {
                continue;
            }
            let mut routes = std::mem::take(&mut self.connections[client]);
            self.deliver_some_responses(client, at, &mut routes);
            routes.close(at);
            self.keep_abandoned_connections(client, routes);
            self.with_client(client, |client, cx| client.on_disconnect(cx));
        }
        self.machines[at]
            .commit_stages
            .iter_mut()
            .for_each(|stage| *stage = GroupCommitStage::Idle);
        self.model.scenario_detector.on_node_exit(at, is_dark);
        self.model
            .committed
            .on_node_exit(types::NodeId(at as i32 + 1));
        self.peer_network.on_process_exit(at, is_dark);
    }

    fn deliver_some_responses(&mut self, client: usize, at: usize, routes: &mut ClientConnections) {
        while self.network.below(3) != 0 {
            if self.is_cluster() && routes.next_ready_node() != Some(at) {
                return;
            }
            let Some(frame) = routes.receive() else {
                return;
            };
            // Discard any frames that the client sends in reaction to the response.
            self.drops_client_frames = true;
            self.with_client(client, |client, cx| client.on_response(cx, &frame));
            self.drops_client_frames = false;
        }
    }
}

/// Collects all non-empty files under a directory, with their lengths.
fn collect_files(disk: &FaultyMemDisk, dir: &Path, files: &mut Vec<(PathBuf, u64)>) {
    for entry in disk.list_entries(dir).unwrap_or_default() {
        let path = dir.join(&entry.name);
        if entry.is_dir {
            collect_files(disk, &path, files);
        } else if entry.len > 0 {
            files.push((path, entry.len));
        }
    }
}
