//! The configuration of a group consumer.

use crate::consumer::{ConsumerOptions, Start};
use tokio::time::Duration;

/// How the members of a group agree on their partitions, like `group.protocol` and `partition.assignment.strategy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupProtocol {
    /// The first of the following that both the cluster and the group's members support.
    #[default]
    Auto,
    /// The coordinator assigns the partitions, and moves one at a time (KIP-848). Needs Kafka 4.0 or later.
    Consumer,
    /// The classic protocol with the `cooperative-sticky` assignor (KIP-429). Members keep reading in a rebalance.
    ClassicCooperative,
    /// The classic protocol with the `range` assignor, which every client supports. A rebalance revokes all partitions.
    ClassicEager,
}

/// Configuration of a group consumer.
#[derive(Clone, Debug)]
pub struct GroupConsumerOptions {
    /// `group.id`.
    pub group: String,
    /// The subscribed topics.
    pub topics: Vec<String>,
    /// A regular expression in RE2 syntax. Topics whose whole name matches are subscribed too, including later ones.
    pub pattern: Option<String>,
    /// `group.instance.id`: a process that restarts with the same ID gets its partitions back (KIP-345).
    pub instance: Option<String>,
    /// The group protocol.
    pub protocol: GroupProtocol,
    /// Where to start in a partition that has no committed offset.
    pub start: Start,
    /// `auto.commit.interval.ms`, at least 1 ms, or `None` if the application commits. An automatic commit covers the
    /// records that earlier polls have returned. It also precedes giving up partitions, and leaving the group.
    pub auto_commit_interval: Option<Duration>,
    /// `session.timeout.ms`: after this long without an answer from the coordinator, the member's partitions are lost.
    /// With KIP-848, the coordinator uses its own `group.consumer.session.timeout.ms`.
    pub session_timeout: Duration,
    /// `max.poll.interval.ms`: the longest time between polls. After it, the member leaves and loses its partitions.
    pub max_poll_interval: Duration,
    /// Makes the member IDs of KIP-848 repeatable, for simulations. Each consumer of a group needs its own seed. If
    /// `None`, the operating system provides one.
    pub member_id_seed: Option<u64>,
    /// Fetch options.
    pub consumer: ConsumerOptions,
}

impl Default for GroupConsumerOptions {
    fn default() -> Self {
        Self {
            group: String::new(),
            topics: Vec::new(),
            pattern: None,
            instance: None,
            protocol: GroupProtocol::Auto,
            start: Start::Earliest,
            auto_commit_interval: None,
            session_timeout: Duration::from_secs(45),
            max_poll_interval: Duration::from_secs(300),
            member_id_seed: None,
            consumer: ConsumerOptions::default(),
        }
    }
}
