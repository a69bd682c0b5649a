//! A member of a group with the classic protocol.
//!
//! An eager member releases all partitions before it rejoins. A cooperative one rejoins with them, releases those that
//! its new assignment lacks, and rejoins again so that the leader can assign them to others (KIP-429).

use super::handoff::{Handoff, Partitions, SharedHandoff, wait_until};
use super::options::{GroupConsumerOptions, GroupProtocol};
use crate::client::Client;
use crate::consumer::assignor::RangeAssignor;
use crate::consumer::cooperative_assignor::CooperativeStickyAssignor;
use crate::consumer::{Assignor, Membership, MembershipOptions};
use crate::error::Error;
use regex::Regex;
use std::collections::BTreeSet;
use tokio::time::{Duration, Instant};
use types::ErrorCode;

/// How often a member with a pattern lists the cluster's topics.
const PATTERN_REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// The most that the protocol can express.
const REBALANCE_TIMEOUT_MAX: Duration = Duration::from_millis(i32::MAX as u64);

/// What a member learns while it sends heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Stable,
    MustRejoin,
    /// The coordinator has removed the member, or may have. Others may be reading its partitions.
    Removed,
}

pub(super) struct ClassicMember {
    client: Client,
    membership: Membership,
    protocol: GroupProtocol,
    named_topics: BTreeSet<String>,
    pattern: Option<Regex>,
    /// The named topics and those that have matched the pattern.
    topics: BTreeSet<String>,
    topics_listed_at: Option<Instant>,
    is_static: bool,
}

impl ClassicMember {
    pub(super) fn new(
        client: Client,
        options: &GroupConsumerOptions,
    ) -> Result<ClassicMember, Error> {
        let assignor: Box<dyn Assignor> = match options.protocol {
            GroupProtocol::ClassicEager => Box::new(RangeAssignor),
            _ => Box::new(CooperativeStickyAssignor),
        };
        let membership = MembershipOptions {
            group: options.group.clone(),
            topics: options.topics.clone(),
            instance: options.instance.clone(),
            session_timeout: options.session_timeout,
            rebalance_timeout: options.max_poll_interval.min(REBALANCE_TIMEOUT_MAX),
        };
        let named_topics = BTreeSet::from_iter(options.topics.iter().cloned());

        Ok(ClassicMember {
            membership: Membership::new(client.clone(), membership, assignor),
            client,
            protocol: options.protocol,
            pattern: options
                .pattern
                .as_deref()
                .map(compile_pattern)
                .transpose()?,
            topics: named_topics.clone(),
            named_topics,
            topics_listed_at: None,
            is_static: options.instance.is_some(),
        })
    }

    /// Takes part in the group until the coordinator removes the member.
    pub(super) async fn run(&mut self, handoff: &SharedHandoff) -> Result<(), Error> {
        self.refresh_topics().await?;

        loop {
            let owned = handoff.borrow().owned();
            handoff.send_modify(|handoff| handoff.is_rejoining = !owned.is_empty());

            let assigned = match self.join(&owned).await {
                Err(error) if error.is_assignment_lost() => return Ok(()),
                joined => joined?,
            };
            let keeps_all = owned.is_subset(&assigned);

            handoff.send_modify(|handoff| {
                handoff.member = self.membership.metadata();
                handoff.is_rejoining = false;
                handoff.assign(assigned);
            });

            // A member that loses partitions rejoins as soon as it has released them, because only another rebalance
            // can give them to their new owners (KIP-429).
            if keeps_all && self.await_rebalance().await? == Standing::Removed {
                return Ok(());
            }

            if self.protocol == GroupProtocol::ClassicEager {
                handoff.send_modify(Handoff::revoke_all);
            }
            if self.await_release(handoff).await? == Standing::Removed {
                return Ok(());
            }
        }
    }

    /// Joins with the partitions `owned`, and returns the assignment.
    async fn join(&mut self, owned: &Partitions) -> Result<Partitions, Error> {
        if self.protocol != GroupProtocol::ClassicEager {
            self.membership.claim_partitions(owned);
        }

        let assignment = match self.membership.join().await {
            Err(error) if self.may_fall_back(&error, owned) => {
                self.protocol = GroupProtocol::ClassicEager;
                self.membership.set_assignor(Box::new(RangeAssignor));
                self.membership.join().await?
            }
            joined => joined?,
        };

        let mut assigned = Partitions::new();
        for (topic, partitions) in assignment.partitions {
            for partition in partitions {
                assigned.insert((topic.clone(), partition));
            }
        }
        Ok(assigned)
    }

    /// Returns whether to join as an eager member, because the others lack the cooperative assignor.
    fn may_fall_back(&self, error: &Error, owned: &Partitions) -> bool {
        let is_refused = error.code() == Some(ErrorCode::InconsistentGroupProtocol);

        is_refused && self.protocol == GroupProtocol::Auto && owned.is_empty()
    }

    /// Sends heartbeats for as long as the group is stable.
    async fn await_rebalance(&mut self) -> Result<Standing, Error> {
        loop {
            self.await_heartbeat_time().await;

            let standing = self.heartbeat().await?;
            if standing != Standing::Stable {
                return Ok(standing);
            }

            if self.refresh_topics().await? {
                return Ok(Standing::MustRejoin);
            }
        }
    }

    /// Sends heartbeats until the application has released the partitions that it should not hold.
    async fn await_release(&mut self, handoff: &SharedHandoff) -> Result<Standing, Error> {
        loop {
            tokio::select! {
                biased;
                () = wait_until(handoff, Handoff::is_released) => return Ok(Standing::MustRejoin),
                () = self.await_heartbeat_time() => {}
            }

            if self.heartbeat().await? == Standing::Removed {
                return Ok(Standing::Removed);
            }
        }
    }

    async fn await_heartbeat_time(&self) {
        // A rebalance of another member on this client ends the sleep early, and moves the time.
        while Instant::now() < self.membership.next_heartbeat_at() {
            self.membership
                .sleep_until_due(self.membership.next_heartbeat_at())
                .await;
        }
    }

    async fn heartbeat(&mut self) -> Result<Standing, Error> {
        let is_stable = self.membership.heartbeat().await?;

        let was_removed = self.membership.metadata().member.is_empty();

        if was_removed || self.membership.has_session_expired() {
            Ok(Standing::Removed)
        } else if is_stable {
            Ok(Standing::Stable)
        } else {
            Ok(Standing::MustRejoin)
        }
    }

    /// Matches the pattern against the cluster's topics, if that is due. Returns whether the subscription has changed.
    async fn refresh_topics(&mut self) -> Result<bool, Error> {
        let Some(pattern) = &self.pattern else {
            return Ok(false);
        };
        if let Some(listed_at) = self.topics_listed_at
            && listed_at.elapsed() < PATTERN_REFRESH_INTERVAL
        {
            return Ok(false);
        }

        let mut topics = self.named_topics.clone();
        for topic in self.client.refresh_all().await?.topics.values() {
            if !topic.internal && pattern.is_match(&topic.name) {
                topics.insert(topic.name.clone());
            }
        }
        self.topics_listed_at = Some(Instant::now());

        let has_changed = topics != self.topics;
        self.membership.set_topics(topics.iter().cloned().collect());
        self.topics = topics;

        Ok(has_changed)
    }

    /// Leaves the group. A static member keeps its partitions until its session ends, so that it can return.
    pub(super) async fn leave(self) -> Result<(), Error> {
        if self.is_static {
            return Ok(());
        }

        self.membership.leave().await
    }
}

fn compile_pattern(pattern: &str) -> Result<Regex, Error> {
    let invalid = |error| {
        Error::config(
            "pattern",
            format!("`{pattern}` is not a valid topic pattern: {error}"),
        )
    };

    // Checked alone first, because the group around it could balance a stray parenthesis.
    Regex::new(pattern).map_err(invalid)?;
    Regex::new(&format!("^(?:{pattern})$")).map_err(invalid)
}
