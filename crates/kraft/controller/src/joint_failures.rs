//! Fences the brokers that fail together in one step. See `docs/rfcs/0006-recovery.md`.
//!
//! After a power cut, the sessions of the brokers end at slightly different times. If each broker left the ISR on its
//! own, the last one would seem to be the only complete replica, although it had failed just as early. The controller
//! therefore waits while another broker has gone silent too. All of them then leave the ISR in one change, and all
//! become eligible leader replicas (KIP-966).
//!
//! The wait only delays an ISR change, so it cannot lose records. It ends at the latest one session timeout after the
//! failed broker's own session.

use crate::{Controller, VersionedRecord};
use metadata::BrokerRegistration;
use std::collections::BTreeMap;
use types::{BrokerEpoch, MonotonicTime, NodeId};

impl Controller {
    /// Returns the records that fence brokers whose session has expired or whose process has exited. `exited` maps each
    /// exited broker to the broker epoch that it had. `local_node` is the broker in this controller's process, whose
    /// session never expires.
    #[must_use]
    pub fn fence_expired_brokers(
        &self,
        now: MonotonicTime,
        local_node: NodeId,
        exited: &BTreeMap<NodeId, BrokerEpoch>,
    ) -> Vec<VersionedRecord> {
        let (mut failed, running): (Vec<NodeId>, Vec<NodeId>) = self
            .image
            .brokers()
            .filter(|broker| !broker.is_fenced())
            .map(BrokerRegistration::node)
            .partition(|node| {
                let has_timed_out = *node != local_node && self.is_session_expired(*node, now);
                has_timed_out || self.has_exited(*node, exited)
            });

        // A silent broker may have failed at the same time. If the brokers left the ISR one at a time, the last one
        // would seem to be the only complete replica, so wait for a limited time and fence them together.
        let is_another_silent = running
            .iter()
            .any(|node| *node != local_node && self.is_silent(*node, now));
        let may_wait = failed.iter().all(|node| now < self.wait_deadline(*node));
        if failed.is_empty() || (is_another_silent && may_wait) {
            return Vec::new();
        }

        // The previous process of the local broker failed together with the others, and its successor is waiting to
        // register.
        let have_sessions_ended = failed
            .iter()
            .any(|node| self.is_session_expired(*node, now));
        if have_sessions_ended
            && self.is_unheard_since_cold_start(local_node)
            && !failed.contains(&local_node)
        {
            failed.push(local_node);
        }

        failed
            .into_iter()
            .flat_map(|node| self.fence_broker(node))
            .collect()
    }

    /// Returns whether `exited` lists the registered incarnation of the broker `node`.
    fn has_exited(&self, node: NodeId, exited: &BTreeMap<NodeId, BrokerEpoch>) -> bool {
        self.image
            .broker(node)
            .is_some_and(|broker| exited.get(&node) == Some(&broker.epoch()))
    }

    /// Returns whether the registration of a restarted broker must wait, so that its previous incarnation is fenced
    /// together with other brokers that may have failed.
    pub(crate) fn must_delay_registration(&self, node: NodeId, now: MonotonicTime) -> bool {
        if !self.image.is_alive(node) || now >= self.wait_deadline(node) {
            return false;
        }

        let mut others = self.image.brokers().filter(|other| other.node() != node);
        others.any(|other| !other.is_fenced() && self.is_silent(other.node(), now))
    }

    /// Returns whether a broker may have failed: at most half a session timeout is left of its session, or it has sent
    /// no heartbeat since the whole quorum restarted.
    pub(crate) fn is_silent(&self, node: NodeId, now: MonotonicTime) -> bool {
        let negative_control = self.disabled_checks.skip_eligibility_after_crash;
        if negative_control.is_active() {
            return false;
        }

        let Some(session_end) = self.sessions.get(&node) else {
            return false;
        };

        let is_session_ending =
            now.plus_millis(self.settings.session_timeout_ms / 2) >= *session_end;
        is_session_ending || self.is_unheard_since_cold_start(node)
    }

    fn is_unheard_since_cold_start(&self, node: NodeId) -> bool {
        self.recovery.is_cold_start && self.last_heartbeat(node).is_none()
    }

    fn is_session_expired(&self, node: NodeId, now: MonotonicTime) -> bool {
        self.sessions.get(&node).is_some_and(|until| *until <= now)
    }

    /// Returns when a failed broker is fenced even if others are still silent.
    fn wait_deadline(&self, node: NodeId) -> MonotonicTime {
        let timeout_ms = self.settings.session_timeout_ms;
        let session_end = match self.sessions.get(&node) {
            Some(until) => *until,
            None => self.recovery.activated_at.plus_millis(timeout_ms),
        };
        session_end.plus_millis(timeout_ms)
    }
}
