//! A replica of a partition as its node sees it, leading or following (KIP-101, KIP-320, KIP-497, KIP-966).
//!
//! Pure: ends of logs, fetches and decisions of the controller come in; the high watermark, wishes for the ISR and the
//! offset to fetch from come out. It knows offsets, not records: its node looks up where two logs part.
//!
//! A record is committed when every replica in sync has it, counting those that may just have been admitted. Under
//! fsync a replica has what is on its disk: a leader counts its durable end, and a follower asks from there.
//!
//! A node has ten thousand of these, most of them at rest. A partition with one replica needs no memory beside this.

use types::{BrokerEpoch, ErrorCode, LeaderEpoch, Monotonic, NodeId, Offset, Refusal};

/// How far a reader may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// To the log's end: other replicas.
    LogEnd,
    /// To the high watermark: consumers.
    ReadUncommitted,
    /// To the last stable offset: consumers of transactions.
    ReadCommitted,
}

/// The controller's decision about a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The leader, or [`NodeId::NONE`].
    pub leader: NodeId,
    /// Grows with each election.
    pub leader_epoch: LeaderEpoch,
    /// Grows with each decision.
    pub partition_epoch: i32,
    /// All replicas.
    pub replicas: Vec<NodeId>,
    /// Those in sync.
    pub isr: Vec<NodeId>,
}

/// A follower by its node and that node's registration: after a restart it may have lost what it had (KIP-903).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Follower {
    /// The node.
    pub node: NodeId,
    /// The epoch of its registration.
    pub broker_epoch: BrokerEpoch,
}

/// A change of the ISR that a leader asks the controller for (AlterPartition).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrWish {
    /// The followers that are to be in sync with the leader.
    pub followers: Vec<Follower>,
    /// The epoch that the leader leads in.
    pub leader_epoch: LeaderEpoch,
    /// The decision that the wish changes.
    pub partition_epoch: i32,
}

/// Rules that a replica leaves out: none, but in negative controls.
#[derive(Clone, Copy, Debug, Default)]
pub struct DisabledSafetyChecks {
    /// Replicas that may just have been admitted count (R08).
    pub skip_pending_isr_members: types::NegativeControl,
    /// A follower joins only with all that is committed, and all from before the leader's epoch (R07).
    pub skip_catch_up_before_join: types::NegativeControl,
    /// Only durable records count under fsync (R12).
    pub skip_durability_of_high_watermark: types::NegativeControl,
}

/// A leader's knowledge of a follower.
#[derive(Clone, Copy, Debug)]
struct Progress {
    node: NodeId,
    broker_epoch: BrokerEpoch,
    /// It has everything below.
    end: Offset,
    /// The first offset that it has.
    log_start: Offset,
    /// When it last had all that the leader had at that time.
    caught_up: Monotonic,
    /// The leader's end at its last fetch, and when that was.
    asked: (Offset, Monotonic),
}

/// The other replicas of a partition.
#[derive(Clone, Debug, Default)]
struct Others {
    /// All replicas, this node's among them.
    replicas: Vec<NodeId>,
    /// The replicas in sync, this node's among them.
    isr: Vec<NodeId>,
    /// How far the others have got, as the leader of the current epoch knows.
    progress: Vec<Progress>,
    /// The ISR that the controller was asked for, until it has answered.
    wished: Option<Vec<NodeId>>,
    /// The start of this node's log.
    log_start: Offset,
    /// The high watermark that the leader of the current epoch has told this follower.
    told: Offset,
}

impl Others {
    /// The ISR, and those that the controller may just have admitted to it (R08).
    fn maximal_isr(&self, disabled_checks: DisabledSafetyChecks) -> impl Iterator<Item = &NodeId> {
        self.isr
            .iter()
            .chain(self.wished.iter().flatten().filter(move |_| !disabled_checks.skip_pending_isr_members.is_active()))
    }
}

/// This node's replica.
#[derive(Clone, Debug)]
pub struct Replica {
    node: NodeId,
    leader: NodeId,
    leader_epoch: LeaderEpoch,
    partition_epoch: i32,
    /// `min.insync.replicas`: with fewer in sync nothing more is committed, where there are as many replicas.
    isr_min: u32,
    fsync: bool,
    disabled_checks: DisabledSafetyChecks,
    log_end: Offset,
    durable_end: Offset,
    high_watermark: Offset,
    /// Where the log ended when this epoch's leader was elected.
    epoch_start: Offset,
    /// None while this is the only replica.
    others: Option<Box<Others>>,
}

impl Replica {
    /// A replica that leads nothing yet. `high_watermark` is what its checkpoint says; everything that recovery found
    /// is on disk.
    #[must_use]
    pub fn new(node: NodeId, fsync: bool, log_end: Offset, high_watermark: Offset) -> Self {
        Self {
            node,
            leader: NodeId::NONE,
            leader_epoch: LeaderEpoch::NONE,
            partition_epoch: -1,
            isr_min: 1,
            fsync,
            disabled_checks: DisabledSafetyChecks::default(),
            log_end,
            durable_end: log_end,
            high_watermark: high_watermark.min(log_end),
            epoch_start: log_end,
            others: None,
        }
    }

    /// The same, without some of its rules.
    #[must_use]
    pub fn without(self, disabled_checks: DisabledSafetyChecks) -> Self {
        Self { disabled_checks, ..self }
    }

    /// Takes over a decision of the controller; false when a newer one is known. The high watermark may have moved.
    pub fn follow(&mut self, now: Monotonic, decision: &Decision) -> bool {
        if decision.partition_epoch <= self.partition_epoch {
            return false;
        }
        let is_elected = decision.leader_epoch != self.leader_epoch;
        if is_elected {
            self.epoch_start = self.log_end;
        }
        let is_alone = |nodes: &[NodeId]| nodes.iter().all(|node| *node == self.node);
        if is_alone(&decision.replicas) && is_alone(&decision.isr) {
            self.others = None;
        } else {
            let log_end = self.log_end;
            let others = self.others.get_or_insert_default();
            if is_elected {
                others.progress.clear();
                others.told = Offset::ZERO;
            }
            others.progress.retain(|progress| decision.replicas.contains(&progress.node));
            for node in decision.replicas.iter().copied().filter(|node| *node != self.node) {
                if !others.progress.iter().any(|progress| progress.node == node) {
                    // Each gets the whole time to catch up.
                    let (end, asked) = (Offset::ZERO, (log_end, now));
                    let broker_epoch = BrokerEpoch::NONE;
                    let log_start = Offset::ZERO;
                    others.progress.push(Progress { node, broker_epoch, end, log_start, caught_up: now, asked });
                }
            }
            others.replicas.clone_from(&decision.replicas);
            others.isr.clone_from(&decision.isr);
            others.wished = None;
        }
        (self.leader, self.leader_epoch) = (decision.leader, decision.leader_epoch);
        self.partition_epoch = decision.partition_epoch;
        self.advance();
        true
    }

    /// The leader and its epoch.
    #[must_use]
    pub fn leader(&self) -> (NodeId, LeaderEpoch) {
        (self.leader, self.leader_epoch)
    }

    /// The number of the decision in force.
    #[must_use]
    pub fn partition_epoch(&self) -> i32 {
        self.partition_epoch
    }

    /// Whether this node leads.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leader == self.node
    }

    /// Whether another node has a replica, and may copy this one.
    #[must_use]
    pub fn has_follower(&self, node: NodeId) -> bool {
        node != self.node && self.others.as_ref().is_some_and(|others| others.replicas.contains(&node))
    }

    /// Where the log ended when the leader of this epoch was elected.
    #[must_use]
    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// Everything below is committed.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Checks that this node leads, in the epoch that the client believes in (KIP-320; -1 for any).
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER, FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH (R05).
    pub fn check(&self, believed: LeaderEpoch) -> Result<(), Refusal> {
        self.check_epoch(believed)?;
        if !self.leads() {
            let why = format!("the partition leader is node {}, not node {}", self.leader, self.node);
            return Err(Refusal::new(ErrorCode::NotLeaderOrFollower, why));
        }
        Ok(())
    }

    /// The replicas in sync that have the record at `offset`, which a consumer may read from instead of this leader
    /// (KIP-392).
    pub fn readable_from(&self, offset: Offset) -> impl Iterator<Item = NodeId> {
        let others = self.others.iter().filter(|_| self.leads());
        others.flat_map(move |others| {
            let has_it = move |progress: &&Progress| {
                (progress.log_start..progress.end).contains(&offset) && others.isr.contains(&progress.node)
            };
            others.progress.iter().filter(has_it).map(|progress| progress.node)
        })
    }

    /// As [`Replica::check`], where it does not matter who leads.
    ///
    /// # Errors
    /// FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH.
    pub fn check_epoch(&self, believed: LeaderEpoch) -> Result<(), Refusal> {
        if believed != LeaderEpoch::NONE && believed < self.leader_epoch {
            let why = format!("leader epoch {believed} is older than the current epoch {}", self.leader_epoch);
            return Err(Refusal::new(ErrorCode::FencedLeaderEpoch, why));
        }
        if believed > self.leader_epoch {
            let why = format!("leader epoch {believed} is newer than the latest known epoch {}", self.leader_epoch);
            return Err(Refusal::new(ErrorCode::UnknownLeaderEpoch, why));
        }
        Ok(())
    }

    /// Checks that enough replicas are in sync for a promise to all of them. More replicas than there are cannot be
    /// asked for, as in Kafka: else a value meant for a larger cluster would stop every producer of a small one.
    ///
    /// # Errors
    /// NOT_ENOUGH_REPLICAS.
    pub fn check_in_sync(&self) -> Result<(), Refusal> {
        let (in_sync, least) = (self.in_sync(), self.least_in_sync());
        if in_sync >= least {
            return Ok(());
        }
        let why = format!("{in_sync} replica(s) are in sync, but min.insync.replicas requires {least}");
        Err(Refusal::new(ErrorCode::NotEnoughReplicas, why))
    }

    /// Records that the slowest follower lacks, as far as followers have been heard of; 0 where another node leads.
    #[must_use]
    pub fn lag(&self) -> i64 {
        let known = self.others.iter().filter(|_| self.leads()).flat_map(|others| &others.progress);
        let heard = known.filter(|progress| progress.broker_epoch != BrokerEpoch::NONE);
        heard.map(|progress| self.log_end.0 - progress.end.0).max().unwrap_or(0).max(0)
    }

    /// How many replicas are in sync, this one among them.
    #[must_use]
    pub fn in_sync(&self) -> usize {
        self.others.as_ref().map_or(1, |others| others.isr.len())
    }

    /// The replicas that the high watermark waits for. None are named where it cannot move, or where there are no
    /// others: on a follower, with too few in sync, and with a single replica.
    #[must_use]
    pub fn maximal_isr(&self) -> Vec<NodeId> {
        let others = self.others.iter().filter(|_| self.leads() && self.in_sync() >= self.least_in_sync());
        others.flat_map(|others| others.maximal_isr(self.disabled_checks)).copied().collect()
    }

    fn least_in_sync(&self) -> usize {
        let replicas = self.others.as_ref().map_or(1, |others| others.replicas.len());
        usize::try_from(self.isr_min).unwrap_or(usize::MAX).min(replicas)
    }

    /// The topic's `min.insync.replicas` and durability have changed; true when the high watermark moved. It never goes
    /// back: what was shown stays shown.
    pub fn reconfigure(&mut self, fsync: bool, isr_min: i32) -> bool {
        (self.fsync, self.isr_min) = (fsync, isr_min.unsigned_abs());
        self.advance()
    }

    /// Up to where the log is on disk.
    #[must_use]
    pub fn durable_end(&self) -> Offset {
        self.durable_end
    }

    /// Whether a record is committed only once it is on disk.
    #[must_use]
    pub fn is_fsync(&self) -> bool {
        self.fsync
    }

    /// Whether there are records that wait to become durable.
    #[must_use]
    pub fn awaits_sync(&self) -> bool {
        self.fsync && self.durable_end < self.log_end
    }

    /// Records were appended; true when the high watermark moved.
    pub fn on_appended(&mut self, log_end: Offset) -> bool {
        self.log_end = log_end;
        self.advance()
    }

    /// Everything below `up_to` is on disk; true when the high watermark moved.
    pub fn on_durable(&mut self, up_to: Offset) -> bool {
        self.durable_end = self.durable_end.max(up_to.min(self.log_end));
        self.advance()
    }

    /// A follower asks a leader for records from `offset` on, so it has all before. True when the high watermark moved.
    /// The caller has made sure that its log does not part from the leader's before `offset` (R06).
    pub fn on_fetched(&mut self, now: Monotonic, follower: Follower, offset: Offset) -> bool {
        let (log_end, leads) = (self.log_end, self.leads());
        let Some(others) = &mut self.others else { return false };
        let mut known = others.progress.iter_mut().filter(|progress| progress.node == follower.node);
        // R10: a fetch from before the follower's restart may come late.
        let known = known.next().filter(|known| leads && known.broker_epoch <= follower.broker_epoch);
        let Some(progress) = known else { return false };
        if offset >= log_end {
            progress.caught_up = now;
        } else if offset >= progress.asked.0 {
            progress.caught_up = progress.caught_up.max(progress.asked.1);
        }
        *progress = Progress { broker_epoch: follower.broker_epoch, end: offset, asked: (log_end, now), ..*progress };
        self.advance()
    }

    /// A follower says where its log starts; true when that is news.
    pub fn on_start_told(&mut self, node: NodeId, log_start: Offset) -> bool {
        let known = self.others.iter_mut().flat_map(|others| &mut others.progress);
        let Some(progress) = known.into_iter().find(|progress| progress.node == node) else { return false };
        std::mem::replace(&mut progress.log_start, log_start) != log_start
    }

    /// The log starts here by now. No follower joins without having deleted as much.
    pub fn on_log_start(&mut self, log_start: Offset) {
        if let Some(others) = &mut self.others {
            others.log_start = log_start;
        }
    }

    /// The lowest log start among this leader's, `own_start`, and those of the replicas that may lead next: the ISR and
    /// those that may just have been admitted (KIP-107). `None` with too few in sync, when others may lead (KIP-966).
    #[must_use]
    pub fn low_watermark(&self, own_start: Offset) -> Option<Offset> {
        let Some(others) = &self.others else { return Some(own_start) };
        let counts = |progress: &&Progress| others.maximal_isr(self.disabled_checks).any(|node| *node == progress.node);
        let starts = others.progress.iter().filter(counts).map(|progress| progress.log_start);
        (self.in_sync() >= self.least_in_sync()).then(|| starts.fold(own_start, Offset::min))
    }

    /// Whether a follower has what it needs to be in sync, and the controller is to be asked for that.
    #[must_use]
    pub fn may_join(&self, node: NodeId) -> bool {
        let committed = self.high_watermark.max(self.epoch_start);
        self.leads()
            && self.others.as_ref().is_some_and(|others| {
                let has_all = |progress: &Progress| {
                    progress.node == node && progress.end >= committed && progress.log_start >= others.log_start
                };
                others.wished.is_none() && !others.isr.contains(&node) && others.progress.iter().any(has_all)
            })
    }

    /// Whether a follower is in sync and has all records, and all of them are committed. Its fetches change nothing
    /// then.
    #[must_use]
    pub fn is_settled(&self, node: NodeId) -> bool {
        let has_all = |progress: &Progress| progress.node == node && progress.end == self.log_end;
        let is_in_sync = |others: &Others| others.isr.contains(&node) && others.progress.iter().any(has_all);
        self.leads() && self.high_watermark == self.log_end && self.others.as_deref().is_some_and(is_in_sync)
    }

    /// The change of the ISR that is due: followers that were not caught up for `lag_max_ms` go, and those that have
    /// all that is committed come. One at a time is asked for, until [`Replica::follow`] or [`Replica::on_refused`].
    ///
    /// Only followers come that have fetched lately and whose broker `serves`. The controller refuses a wish as a
    /// whole, so one dead follower that had everything would keep all others out.
    pub fn wish(&mut self, now: Monotonic, lag_max_ms: i64, serves: impl Fn(Follower) -> bool) -> Option<IsrWish> {
        let (committed, disabled_checks, node) =
            (self.high_watermark.max(self.epoch_start), self.disabled_checks, self.node);
        let leads = self.leads();
        let others = self.others.as_mut().filter(|others| leads && others.wished.is_none())?;
        let follower = |progress: &&Progress| Follower { node: progress.node, broker_epoch: progress.broker_epoch };
        let is_wanted = |progress: &&Progress| {
            if others.isr.contains(&progress.node) {
                return progress.caught_up.plus_millis(lag_max_ms) > now;
            }
            let is_complete = progress.end >= committed && progress.log_start >= others.log_start;
            let has_fetched = progress.broker_epoch.0 >= 0 && progress.asked.1.plus_millis(lag_max_ms) > now;
            has_fetched
                && (is_complete || disabled_checks.skip_catch_up_before_join.is_active())
                && serves(follower(progress))
        };
        let wanted: Vec<&Progress> = others.progress.iter().filter(is_wanted).collect();
        let mut isr: Vec<NodeId> = wanted.iter().map(|progress| progress.node).collect();
        isr.push(node);
        if isr.len() == others.isr.len() && isr.iter().all(|node| others.isr.contains(node)) {
            return None;
        }
        let followers = wanted.iter().map(follower).collect();
        others.wished = Some(isr);
        Some(IsrWish { followers, leader_epoch: self.leader_epoch, partition_epoch: self.partition_epoch })
    }

    /// The controller has refused the change of the ISR, and not for a decision that is newer. True when the high
    /// watermark moved. Without an answer, or when there is a newer decision, the change may have been made: the wish
    /// stays. `partition_epoch` is that of the refused wish: a later one may be under way by now.
    pub fn on_refused(&mut self, partition_epoch: i32) -> bool {
        if let Some(others) = self.others.as_mut().filter(|_| partition_epoch == self.partition_epoch) {
            others.wished = None;
        }
        self.advance()
    }

    /// The offset that a follower fetches from: the end of what is on its disk, since the leader counts on that.
    ///
    /// A follower that catches up does not wait for its disk. An offset below the leader's high watermark neither
    /// commits a record nor admits the follower to the ISR.
    #[must_use]
    pub fn fetch_from(&self) -> Offset {
        if self.is_catching_up() { self.log_end } else { self.own_end() }
    }

    /// Whether this is a follower whose log ends below the high watermark that its leader told last.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        !self.leads() && self.others.as_ref().is_some_and(|others| self.log_end < others.told)
    }

    /// The leader has answered that everything below `high_watermark` is committed; true when it moved.
    pub fn on_answered(&mut self, high_watermark: Offset) -> bool {
        let before = self.high_watermark;
        if !self.leads() {
            self.high_watermark = before.max(high_watermark.min(self.log_end));
            self.others.iter_mut().for_each(|others| others.told = high_watermark);
        }
        self.high_watermark > before
    }

    /// The log is empty, and goes on at `start`: what was before, the leader has no more either.
    pub fn begin_at(&mut self, start: Offset) {
        (self.log_end, self.durable_end, self.high_watermark) = (start, start, start);
    }

    /// The log was cut to `end`, where it parted from the leader's (R01).
    pub fn on_truncated(&mut self, end: Offset) {
        self.log_end = self.log_end.min(end);
        self.durable_end = self.durable_end.min(end);
        self.high_watermark = self.high_watermark.min(end);
    }

    /// The end of what this replica has, as others may count on it.
    fn own_end(&self) -> Offset {
        if self.fsync && !self.disabled_checks.skip_durability_of_high_watermark.is_active() {
            self.durable_end
        } else {
            self.log_end
        }
    }

    fn advance(&mut self) -> bool {
        if !self.leads() || self.in_sync() < self.least_in_sync() {
            return false;
        }
        let mut end = self.own_end();
        if let Some(others) = &self.others {
            for node in others.maximal_isr(self.disabled_checks).filter(|node| **node != self.node) {
                let known = others.progress.iter().find(|progress| progress.node == *node);
                end = end.min(known.map_or(Offset::ZERO, |progress| progress.end));
            }
        }
        let moves = end > self.high_watermark;
        // It never goes back: what was shown stays shown.
        self.high_watermark = self.high_watermark.max(end);
        moves
    }
}

#[cfg(test)]
mod tests;
