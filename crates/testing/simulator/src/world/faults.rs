//! Fault injection (power, processes, disks and the inter-node network) and node restarts.

use super::World;
use crate::machine::GroupCommitStage;
use crate::routes::ClientConnections;
use partition_log::{Disk, DiskFault, FaultyMemDisk};
use std::path::{Path, PathBuf};
use types::Clock;

impl World {
    /// Injects or repairs a random fault.
    pub(super) async fn fault(&mut self) {
        let faults = self.options.faults;
        if self.application.is_some() && self.is_cluster() && self.scheduler.below(2) == 0 {
            return self.late_fetch_responses();
        }
        if let Some(application) = self.application.as_mut().filter(|_| self.scheduler.below(3) > 0) {
            self.model.seen.instance_ends += 1;
            return application.end_an_instance(&mut self.between, &mut self.trace);
        }
        let at = if self.is_cluster() { self.scheduler.below(self.machines.len() as u64) as usize } else { 0 };
        if self.machines[at].node.is_none() {
            return;
        }
        if self.machines[at].is_troubled() {
            return self.repair(at);
        }
        if self.is_cluster() {
            match self.scheduler.below(13) {
                0..=3 => return self.network_fault(at),
                4 if faults.power_cuts => return self.outage(),
                5..=7 if self.options.has_wipes() => return self.wipe(at),
                5 | 6 if self.options.is_founded() => return self.change_voters(at),
                12 => return self.false_alarm(at),
                _ => {}
            }
        }
        match self.scheduler.below(20) {
            0..=3 if faults.power_cuts => {
                self.trace.note("power cut", [at as i64, 0, 0, 0]);
                let left = self.machines[at].disk.crash();
                self.power_cut(at, left);
            }
            4..=8 if faults.power_cuts => {
                let operations = self.scheduler.below(24);
                self.trace.note("power will be cut", [operations.cast_signed(), at as i64, 0, 0]);
                self.machines[at].disk.cut_power_after(operations);
            }
            9..=11 if faults.kills => self.kill(at),
            12 | 13 if faults.restarts => self.begin_stopping(at),
            14 => self.set_clocks(at),
            15..=18 if faults.disk_errors => self.disk_error(at),
            19 if faults.bit_flips => self.flip_bit(at),
            _ => {}
        }
    }

    /// Skews or resets the wall clock, either on all machines or, in a cluster, only on this one.
    fn set_clocks(&mut self, at: usize) {
        self.model.seen.clock_jumps += 1;
        let skew = self.scheduler.below(2_400_000).cast_signed() - 1_200_000;
        let skew = if self.scheduler.below(2) == 0 { 0 } else { skew };
        if self.is_cluster() && self.scheduler.below(3) > 0 {
            self.machines[at].clock.skew(skew);
        } else {
            self.clock.skew(skew);
            self.machines.iter().for_each(|machine| machine.clock.skew(skew));
        }
        let skews = self.machines.iter().map(|machine| machine.clock.skew_ms());
        let (lowest, highest) = skews.fold((skew, skew), |(low, high), one| (low.min(one), high.max(one)));
        self.trace.note("clocks", [at as i64, skew, lowest, highest]);
        self.model.seen.clocks_apart += u64::from(lowest < highest);
        self.model.jumps.note(lowest..=highest);
    }

    /// Falsely notifies the watchers of a running node that its process has exited.
    fn false_alarm(&mut self, at: usize) {
        self.trace.note("false alarm", [at as i64, 0, 0, 0]);
        self.model.seen.false_alarms += self.between.false_alarm(at);
    }

    fn late_fetch_responses(&mut self) {
        let at = self.scheduler.below(self.machines.len() as u64) as usize;
        let [before, after] = [500, 2_000].map(|millis| self.scheduler.below(millis).cast_signed());
        self.trace.note("late fetch responses", [at as i64, before, after, 0]);
        self.model.seen.late_responses += 1;
        let deposed_at = self.clock.monotonic().plus_millis(before);
        self.between.hold_fetches(at, deposed_at, deposed_at.plus_millis(after));
    }

    /// Cuts the power to all machines simultaneously.
    fn outage(&mut self) {
        self.trace.note("outage", [0; 4]);
        for at in 0..self.machines.len() {
            let left = self.machines[at].disk.crash();
            self.power_cut(at, left);
        }
    }

    /// Replaces a machine's disk with an empty one, if the quorum can tolerate it.
    fn wipe(&mut self, at: usize) {
        let controllers = self.options.controllers();
        if controllers.contains(&at) && (controllers.len() < 3 || !self.are_all_voters()) {
            return;
        }
        self.trace.note("wipe", [at as i64, 0, 0, 0]);
        self.model.seen.wipes += 1;
        self.model.seen.disk_faults += self.machines[at].disk.faults_struck();
        self.break_connections(at, false);
        let wiped = self.machines[at].wipe(at);
        self.model.check(wiped);
        self.model.power_cut();
    }

    fn disk_error(&mut self, at: usize) {
        let (kind, after) = (self.scheduler.below(6), self.scheduler.below(30));
        self.trace.note("disk error", [kind.cast_signed(), after.cast_signed(), at as i64, 0]);
        let disk = &self.machines[at].disk;
        match kind {
            0 | 1 => disk.inject(DiskFault::Sync, after / 4),
            2 => disk.inject(DiskFault::Write, after),
            3 => disk.inject(DiskFault::ShortWrite, after),
            4 => {
                disk.limit_room(Some(after * 100));
                self.model.shortages.begin();
            }
            _ => disk.inject(DiskFault::Read, after),
        }
    }

    /// Kills the process and clears the disk's faults, so that the node can restart.
    fn repair(&mut self, at: usize) {
        self.trace.note("repair", [at as i64, 0, 0, 0]);
        self.kill(at);
        self.machines[at].disk.clear_faults();
        self.machines[at].disk.limit_room(None);
        self.model.shortages.end();
    }

    /// Flips one bit in a random file. A single replica cannot repair this; it can only report it.
    fn flip_bit(&mut self, at: usize) {
        let mut files = Vec::new();
        collect(&self.machines[at].disk, Path::new("/d1"), &mut files);
        if files.is_empty() {
            return;
        }
        let (file, len) = &files[self.scheduler.below(files.len() as u64) as usize];
        let (place, bit) = (self.scheduler.below(*len), self.scheduler.below(8));
        self.trace.note("flip", [place.cast_signed(), bit.cast_signed(), at as i64, 0]);
        self.machines[at].disk.flip_bit(file, usize::try_from(place).unwrap_or(0), bit as u32);
        self.model.damage();
    }

    /// Kills the process. Its writes remain in the page cache.
    pub(super) fn kill(&mut self, at: usize) {
        self.trace.note("kill", [at as i64, 0, 0, 0]);
        self.model.seen.kills += 1;
        self.break_connections(at, false);
        self.machines[at].kill();
        self.forget_page_cache(at);
    }

    /// Called after the process has exited or failed to start. After a disk fault, data in the page cache may be lost,
    /// even on a clean shutdown.
    fn forget_page_cache(&mut self, at: usize) {
        if self.machines[at].disk.faults_struck() > 0 {
            self.model.power_cut();
        }
    }

    pub(super) fn power_cut(&mut self, at: usize, left: FaultyMemDisk) {
        self.model.seen.power_cuts += 1;
        self.break_connections(at, true);
        self.model.seen.disk_faults += self.machines[at].disk.faults_struck();
        self.machines[at].power_cut(left);
        self.model.power_cut();
    }

    /// Stops a node cleanly, after its leaderships have moved.
    pub(super) fn stop(&mut self, at: usize) {
        self.trace.note("stop", [at as i64, 0, 0, 0]);
        if let Some(node) = &mut self.machines[at].node {
            node.prepare_stop();
        }
        // Send the responses that are ready.
        for client in 0..self.routes.len() {
            for _ in 0..8 {
                if let Some(link) = self.routes[client].to(at).filter(|link| link.can_settle()) {
                    link.settle(&mut self.trace);
                }
            }
        }
        self.break_connections(at, false);
        if self.options.faults.power_cuts && !self.is_ending && self.scheduler.below(4) == 0 {
            self.machines[at].disk.cut_power_after(self.scheduler.below(40));
        }
        let stopped = self.machines[at].stop();
        if let Some(left) = self.machines[at].disk.take_cut() {
            self.trace.note("power cut while stopping", [at as i64, 0, 0, 0]);
            self.model.seen.cuts_in_recovery += 1;
            return self.power_cut(at, left);
        }
        self.forget_page_cache(at);
        match stopped {
            Ok(()) => self.model.seen.clean_stops += 1,
            Err(_) if self.machines[at].is_troubled() || self.model.is_damaged => {}
            Err(what) => self.model.breach(format!("the node does not stop cleanly: {what}")),
        }
    }

    /// Starts a machine's node. The power may be cut during recovery.
    pub(super) fn start(&mut self, at: usize) {
        self.trace.note("start", [at as i64, 0, 0, 0]);
        let is_first = self.trace.steps() == 0;
        let machine = &mut self.machines[at];
        machine.struck_before = machine.disk.faults_struck();
        if self.options.faults.power_cuts && !self.is_ending && self.scheduler.below(4) == 0 && !is_first {
            machine.disk.cut_power_after(self.scheduler.below(60));
        }
        let started = machine.start(self.options.faults.absences && !self.is_ending && !is_first);
        if machine.is_without_dir {
            self.trace.note("without a log dir", [at as i64, 0, 0, 0]);
        }
        if let Some(left) = machine.disk.take_cut() {
            self.trace.note("power cut while starting", [at as i64, 0, 0, 0]);
            self.model.seen.cuts_in_recovery += 1;
            return self.power_cut(at, left);
        }
        match started {
            Ok(()) => self.between.started(at),
            Err(_) if self.machines[at].is_troubled() => {
                self.forget_page_cache(at);
                self.machines[at].disk.clear_faults();
                self.machines[at].disk.limit_room(None);
                self.model.shortages.end();
            }
            Err(_) if self.model.is_damaged => self.is_over = true,
            Err(what) => self.model.breach(format!("the node does not start: {what}")),
        }
    }

    /// Breaks all connections to a node. Some of the responses that it has already sent still arrive.
    fn break_connections(&mut self, at: usize, is_dark: bool) {
        self.orphans.retain(|(to, _)| *to != at);
        for client in 0..self.routes.len() {
            if self.routes[client].to(at).is_none() {
                continue;
            }
            let mut routes = std::mem::take(&mut self.routes[client]);
            self.take_some(client, at, &mut routes);
            routes.close(at);
            self.leave_behind(routes);
            self.with_client(client, |client, cx| client.disconnected(cx));
        }
        self.machines[at].stages.iter_mut().for_each(|stage| *stage = GroupCommitStage::Idle);
        self.model.branches.ended(at, is_dark);
        self.model.committed.ended(types::NodeId(at as i32 + 1));
        self.between.ended(at, is_dark);
    }

    fn take_some(&mut self, client: usize, at: usize, routes: &mut ClientConnections) {
        while self.network.below(3) != 0 {
            if self.is_cluster() && routes.next() != Some(at) {
                return;
            }
            let Some(frame) = routes.receive() else { return };
            // Discard any frames that the client sends in reaction to the response.
            self.is_mute = true;
            self.with_client(client, |client, cx| client.answered(cx, &frame));
            self.is_mute = false;
        }
    }
}

/// Collects all non-empty files under a directory, with their lengths.
fn collect(disk: &FaultyMemDisk, folder: &Path, files: &mut Vec<(PathBuf, u64)>) {
    for entry in disk.list(folder).unwrap_or_default() {
        let path = folder.join(&entry.name);
        if entry.is_dir {
            collect(disk, &path, files);
        } else if entry.len > 0 {
            files.push((path, entry.len));
        }
    }
}
