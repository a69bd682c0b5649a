//! Changes of the voters (KIP-853): a leader writes a record with one voter more, less or changed, and it counts from
//! then on.
//!
//! Invariants:
//! - The next change begins when the last one is committed, and a record of the leader's own epoch. So each majority
//!   that may decide has a voter in common with each other one.
//! - A leader that is no voter any more leads until that is committed, and does not count itself.
//!
//! A replica tells its leader what the voters' record should say of it: its new address, or that it wants to be a voter
//! (KIP-1186).

use super::election::Role;
use super::{Output, Quorum, RequestId, TestFault, VoterState, add_control};
use crate::message::{Request, Response, VoterChange, VoterOutcome};
use crate::voters::VoterSet;
use record::BatchBuilder;
use record::control::{ControlType, KRaftVersion, Voter};
use types::{NodeId, Offset};

impl Quorum {
    /// Takes over the voters that are in force now.
    pub(super) fn on_voters_changed(&mut self) {
        let (me, durable_end) = (self.me(), self.durable_end);
        let state = |voter: &Voter| {
            let known = self.voter_states.get(&voter.node).filter(|state| state.directory_id == voter.directory_id);
            let durable_end = if voter.node == me { durable_end } else { Offset::NONE };
            let new = VoterState { directory_id: voter.directory_id, durable_end };
            (voter.node, known.copied().unwrap_or(new))
        };
        self.voter_states = self.voters.latest().voters.values().map(state).collect();
        let (now, peers) = (self.now, self.peers());
        if let Role::Leader { fetched_at, .. } = &mut self.role {
            *fetched_at = peers.iter().map(|node| (*node, fetched_at.get(node).copied().unwrap_or(now))).collect();
        }
    }

    /// Whether this node may lead. A voter that a record takes out may be the only one that has the record: until that
    /// is committed, the others may need it. One that does not know what is committed hears so from a candidate.
    pub(super) fn may_lead(&self) -> bool {
        let me = &self.settings.me;
        let was_voter = || self.voters.at(self.high_watermark).has(me.node, me.directory_id);
        self.is_voter() || self.is_needed || was_voter()
    }

    /// This node, as the record of these voters should name it.
    fn described(&self, voters: &VoterSet) -> Voter {
        let mut me = self.settings.me.clone();
        if let Some(known) = voters.voters.get(&me.node).filter(|_| me.endpoints.is_empty()) {
            me.endpoints.clone_from(&known.endpoints);
        }
        me
    }

    /// The voters that a new leader writes down: when no log has them, or its own address is another one now.
    pub(super) fn first_voters(&self) -> Option<VoterSet> {
        let latest = self.voters.latest();
        let mut voters = latest.clone();
        if self.is_voter() {
            voters.voters.insert(self.me(), self.described(latest));
        }
        let is_news = self.voters.latest_offset() == Offset::NONE || voters != *latest;
        (latest.kraft_version > 0 && is_news).then_some(voters)
    }

    /// Adds the record of these voters to the leader's next batch, from which on they count. Returns its offset.
    pub(super) fn add_voters(&mut self, batch: &mut BatchBuilder, voters: VoterSet) -> Offset {
        let level = voters.kraft_version;
        if self.voters.latest_offset() == Offset::NONE || self.voters.latest().kraft_version != level {
            add_control(batch, self.wall, ControlType::KRaftVersion, &KRaftVersion { level }.encode());
        }
        let offset = self.log_end().plus(i64::from(batch.record_count()));
        let record = voters.record().expect("a static quorum has no record of its voters");
        add_control(batch, self.wall, ControlType::KRaftVoters, &record.encode());
        self.voters.push(offset, voters);
        self.on_voters_changed();
        offset
    }

    /// Carries out a change of the voters, or says why not.
    pub(super) fn on_change_voters(&mut self, id: RequestId, change: &VoterChange, out: &mut Vec<Output>) {
        let outcome = match self.changed_voters(change) {
            Ok(Some(voters)) => {
                let mut batch = self.builder(true);
                let offset = self.add_voters(&mut batch, voters);
                self.append_batch(batch, out);
                self.respond_to_parked(out);
                match (change, &mut self.role) {
                    (VoterChange::Add { ack_when_committed: false, .. }, _) => VoterOutcome::Done,
                    (_, Role::Leader { changing, .. }) => {
                        *changing = Some((id, offset));
                        return;
                    }
                    _ => VoterOutcome::NotLeader,
                }
            }
            Ok(None) => VoterOutcome::Done,
            Err(outcome) => outcome,
        };
        out.push(Output::Respond { request: id, response: Response::ChangeVoters(outcome) });
    }

    /// The voters after a change; `None` when it needs no record.
    fn changed_voters(&mut self, change: &VoterChange) -> Result<Option<VoterSet>, VoterOutcome> {
        let is_settled = self.is_settled();
        let mut voters = self.voters.latest().clone();
        let Role::Leader { told, replicas, .. } = &mut self.role else { return Err(VoterOutcome::NotLeader) };
        match change {
            VoterChange::Update { epoch, .. } if *epoch != self.state.epoch => return Err(VoterOutcome::NotLeader),
            VoterChange::Update { voter, .. } => {
                if !voters.has(voter.node, voter.directory_id) {
                    return Err(VoterOutcome::Unknown);
                }
                if voters.kraft_version == 0 {
                    told.insert(voter.node, voter.clone());
                    return Ok(None);
                }
                if voters.voters.insert(voter.node, voter.clone()).as_ref() == Some(voter) {
                    return Ok(None);
                }
            }
            VoterChange::Upgrade if voters.kraft_version > 0 => return Ok(None),
            VoterChange::Upgrade => {
                let mut told = told.clone();
                told.insert(self.settings.me.node, self.described(&voters));
                told.retain(|node, voter| voters.voters.contains_key(node) && voter.kraft_version_max > 0);
                if told.len() < voters.voters.len() {
                    return Err(VoterOutcome::Unprepared);
                }
                voters = VoterSet { kraft_version: 1, voters: told };
            }
            VoterChange::Add { .. } | VoterChange::Remove { .. } if voters.kraft_version == 0 => {
                return Err(VoterOutcome::Static);
            }
            VoterChange::Add { voter, .. } => {
                let replica = replicas.get(&voter.node).filter(|state| state.directory_id == voter.directory_id);
                let is_behind = replica.is_none_or(|state| state.log_end < self.high_watermark);
                if voters.voters.insert(voter.node, voter.clone()).is_some() {
                    return Err(VoterOutcome::Duplicate);
                }
                if is_behind {
                    return Err(VoterOutcome::Behind);
                }
            }
            VoterChange::Remove { node, directory_id } => {
                if voters.voters.remove(node).is_none_or(|voter| voter.directory_id != *directory_id) {
                    return Err(VoterOutcome::Unknown);
                }
                if !self.reaches_majority(&voters) {
                    return Err(VoterOutcome::NoMajority);
                }
            }
        }
        if is_settled { Ok(Some(voters)) } else { Err(VoterOutcome::Busy) }
    }

    /// Whether enough of these voters live to commit their own record. Kafka does not ask, and a quorum of three with a
    /// dead voter is lost there for good when one of the other two is removed.
    fn reaches_majority(&self, voters: &VoterSet) -> bool {
        let Role::Leader { replicas, .. } = &self.role else { return false };
        let patience = self.settings.timing.voter_patience();
        let lives = |voter: &&Voter| {
            let replica = replicas.get(&voter.node).filter(|state| voters.has(voter.node, state.directory_id));
            voter.node == self.me() || replica.is_some_and(|state| self.now.since(state.fetched_at) < patience)
        };
        voters.voters.values().filter(lives).count() > voters.voters.len() / 2
    }

    /// Whether the voters may change. A record of the leader's own epoch has to be committed first: an earlier leader
    /// may have begun a change that this one does not know, and could commit it with a majority of its own.
    fn is_settled(&self) -> bool {
        let leads_for_sure = self.high_watermark > self.epoch_start || self.has(TestFault::EarlyChange);
        leads_for_sure && (self.high_watermark > self.voters.latest_offset() || self.has(TestFault::ChangesOverlap))
    }

    /// Ends a change of the voters that is committed now.
    pub(super) fn on_voters_committed(&mut self, out: &mut Vec<Output>) {
        if self.high_watermark <= self.voters.latest_offset() {
            return;
        }
        if let Role::Leader { changing, .. } = &mut self.role
            && let Some((request, _)) = changing.take()
        {
            out.push(Output::Respond { request, response: Response::ChangeVoters(VoterOutcome::Done) });
        }
        if !self.is_voter() {
            self.resign(out);
        }
    }

    /// Ends this node's wish to join once it has been a voter, so that it stays out when it is removed (R18). True when
    /// that was now. The server then remembers it for this disk: see [`super::Settings::joins`].
    pub fn end_joining(&mut self) -> bool {
        let me = &self.settings.me;
        let ends = self.settings.joins && self.voters.has_had(me.node, me.directory_id, self.high_watermark);
        self.settings.joins &= !ends;
        ends
    }

    /// The change that makes the voters' record say of this node what is true.
    fn wish(&self, is_told: bool) -> Option<VoterChange> {
        let (voters, me) = (self.voters.latest(), &self.settings.me);
        match voters.voters.get(&me.node) {
            Some(known) if voters.has(me.node, me.directory_id) => {
                let voter = self.described(voters);
                let is_news = if voters.kraft_version == 0 { !is_told } else { voter != *known };
                is_news.then_some(VoterChange::Update { epoch: self.state.epoch, voter })
            }
            _ if !self.settings.joins || voters.kraft_version == 0 || !self.is_caught_up() => None,
            // The disk of this node was replaced.
            Some(known) => Some(VoterChange::Remove { node: me.node, directory_id: known.directory_id }),
            None => Some(VoterChange::Add { voter: me.clone(), ack_when_committed: false }),
        }
    }

    /// Tells the leader of this node's wish, and again after a while if it still has one.
    pub(super) fn tell_wish(&mut self, out: &mut Vec<Output>) {
        let Role::Follower(following) = &self.role else { return };
        let (leader, is_due) = (following.leader, self.now >= following.wish_at);
        let Some(change) = self.wish(following.is_told).filter(|_| is_due) else { return };
        let later = self.now.plus(self.settings.timing.fetch_timeout);
        if let Role::Follower(following) = &mut self.role {
            following.wish_at = later;
        }
        Self::ask(leader, Request::ChangeVoters(change), out);
    }

    /// The leader of a static quorum keeps in mind what it was told, and no record says so.
    pub(super) fn on_voters_told(&mut self, from: NodeId, outcome: VoterOutcome) {
        if let Role::Follower(following) = &mut self.role
            && following.leader == from
        {
            following.is_told |= outcome == VoterOutcome::Done;
        }
    }
}
