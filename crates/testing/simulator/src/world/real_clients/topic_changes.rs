//! The changes that a run with the real clients makes to its topic.
//!
//! The topic has two replicas and `min.insync.replicas=1`, so that a partition can go offline while the quorum stays
//! available. It loses acknowledged records only in the changes that are meant to remove them.

use super::workload::TOPIC;
use super::{CLUSTER_LIMIT_MS, Role, machine_of};
use crate::world::Simulation;
use client::{Admin, Error, NewTopic};
use metadata::TopicImage;
use protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use types::{LeaderEpoch, NodeId, Offset, Uuid};

/// How long faults continue while an admin request has had no effect, in milliseconds.
const FAULTY_CHANGE_MS: i64 = 3_000;
const ADMIN_RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// The time that the producer gets to notice an offline partition, in milliseconds.
const OFFLINE_NOTICE_MS: i64 = 1_000;
/// How long records without a key are then watched, and how long they may take, in milliseconds.
const OFFLINE_WATCH_MS: i64 = 1_500;
/// `max.message.bytes`, which is below the producer's batch size, so that it has to split batches.
const MESSAGE_BYTES_MAX: &str = "300";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TopicChange {
    /// The topic gets more partitions.
    Grow,
    /// The topic is deleted, and created again with any number of partitions.
    Recreate,
    /// A partition has no leader for some seconds.
    GoOffline,
    /// A partition goes offline, and a replica that lacks its newest records is elected.
    LoseTail,
}

impl TopicChange {
    pub(super) const ALL: [TopicChange; 4] = [
        TopicChange::Grow,
        TopicChange::Recreate,
        TopicChange::GoOffline,
        TopicChange::LoseTail,
    ];

    pub(super) fn needs_healthy_cluster(self) -> bool {
        matches!(self, TopicChange::GoOffline | TopicChange::LoseTail)
    }
}

/// The records that an unclean election gives up. If the elected replica fails before it has appended anything, the
/// recovery prefers the longer log, and they return.
pub(super) struct LostTail {
    pub(super) topic_id: Uuid,
    pub(super) partition: i32,
    pub(super) start_offset: Offset,
    /// The last leader epoch before the election.
    pub(super) leader_epoch: LeaderEpoch,
}

impl Simulation {
    pub(super) async fn change_topic(&mut self, change: TopicChange) -> Result<(), String> {
        self.trace.record("topic change", [change as i64, 0, 0, 0]);

        match change {
            TopicChange::Grow => self.grow_topic().await?,
            TopicChange::Recreate => self.recreate_topic().await?,
            TopicChange::GoOffline => {
                self.take_partition_offline().await?;
                self.check_keyless_records().await?;
            }
            TopicChange::LoseTail => {
                self.take_partition_offline().await?;
                self.elect_unclean_leaders().await?;
            }
        }

        self.episodes.absent.clear();
        Ok(())
    }

    pub(super) async fn create_changing_topic(&mut self) -> Result<(), String> {
        let count = 1 + self.real_clients.below(4);
        self.real_clients.journal.borrow_mut().on_new_count(count);

        let configs = [
            ("min.insync.replicas", "1"),
            ("max.message.bytes", MESSAGE_BYTES_MAX),
        ];
        let topic = NewTopic {
            name: TOPIC.to_owned(),
            partitions: Some(count as i32),
            replication_factor: Some(2),
            configs: configs.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            ..NewTopic::default()
        };

        let create = async move |admin: &Admin| admin.create_topic(&topic, false).await.map(drop);
        self.administer(create, |topic| topic.is_some()).await
    }

    async fn grow_topic(&mut self) -> Result<(), String> {
        let count = self.existing_topic()?.partition_count() + 1 + self.real_clients.below(2);
        self.real_clients.journal.borrow_mut().on_new_count(count);
        self.maybe_isolate_node();

        let grow =
            async move |admin: &Admin| admin.create_partitions(TOPIC, count as i32, false).await;
        let has_grown = |topic: &TopicImage| topic.partition_count() >= count;
        self.administer(grow, |topic| topic.is_some_and(has_grown))
            .await
    }

    async fn recreate_topic(&mut self) -> Result<(), String> {
        let id = self.existing_topic()?.id();
        self.real_clients.journal.borrow_mut().allow_loss();
        self.maybe_isolate_node();

        let delete = async move |admin: &Admin| delete_topic(admin, id).await;
        self.administer(delete, |topic| topic.is_none_or(|topic| topic.id() != id))
            .await?;

        let pause_ms = [0, 0, 300, 2_000][self.real_clients.below(4)];
        self.run_for(pause_ms).await;

        self.create_changing_topic().await
    }

    /// Cuts a node off from the others in half of the calls, so that it gives the clients stale metadata.
    fn maybe_isolate_node(&mut self) {
        let at = self.real_clients.below(self.machines.len());
        if self.real_clients.below(2) == 0 {
            return;
        }

        self.trace.record("isolate", [at as i64, 0, 0, 0]);
        for other in (0..self.machines.len()).filter(|other| *other != at) {
            self.peer_network.block_link(at, other);
            self.peer_network.block_link(other, at);
        }
    }

    /// Leaves a partition with only a replica that lacks the newest records. The other one stays down.
    async fn take_partition_offline(&mut self) -> Result<(), String> {
        self.await_healthy_cluster().await?;

        let topic = self.existing_topic()?;
        let index = self.real_clients.below(topic.partition_count()) as i32;
        let partition = topic.partition(index).expect("the index is in range");

        let leader = partition.leader;
        let follower = partition.replicas.iter().find(|node| **node != leader);
        let follower = *follower.expect("the topic has two replicas");

        self.keep_down(follower);
        self.require_within(CLUSTER_LIMIT_MS, "after a follower exited", |world| {
            let topic = world.changing_topic()?;
            let isr = &topic.partition(index)?.isr;
            (*isr != [leader]).then(|| format!("{TOPIC}-{index} has the ISR {isr:?}"))
        })
        .await?;

        let unreplicated_ms = self.real_clients.below(1_000) as i64;
        self.run_for(unreplicated_ms).await;

        self.keep_down(leader);
        self.require_within(CLUSTER_LIMIT_MS, "after a leader exited", |world| {
            let at = world.find_node_that_is_unaware(leader)?;
            Some(format!("node {} has stale metadata", at + 1))
        })
        .await
    }

    /// Kills a node, and lets only the others start.
    fn keep_down(&mut self, node: NodeId) {
        self.kill_node(machine_of(node));
        self.episodes.absent = vec![machine_of(node)];
    }

    /// Returns another machine whose node does not serve yet, or does not see that exactly `absent` is fenced.
    fn find_node_that_is_unaware(&self, absent: NodeId) -> Option<usize> {
        let is_aware = |node: &server::SteppedNode| {
            let image = node.metadata();
            let mut brokers = image.brokers();

            node.is_ready() && brokers.all(|one| one.is_fenced() == (one.node() == absent))
        };

        let mut others = (0..self.machines.len()).filter(|at| *at != machine_of(absent));
        others.find(|at| !self.machines[*at].node.as_ref().is_some_and(is_aware))
    }

    /// Checks that records without a key are acknowledged while some partitions are offline.
    async fn check_keyless_records(&mut self) -> Result<(), String> {
        let journal = Rc::clone(&self.real_clients.journal);
        self.run_for(OFFLINE_NOTICE_MS).await;

        let first = journal.borrow().next_record_id();
        self.run_for(OFFLINE_WATCH_MS).await;
        let watched = first..journal.borrow().next_record_id();

        let topic = self.existing_topic()?;
        if offline_partitions(&topic).len() == topic.partition_count() {
            return Ok(());
        }

        self.model.event_counts.checked_outages += 1;
        self.require_within(OFFLINE_WATCH_MS, "into an outage of a partition", |_| {
            journal.borrow().keyless_problem(watched.clone())
        })
        .await
    }

    async fn elect_unclean_leaders(&mut self) -> Result<(), String> {
        let topic = self.existing_topic()?;
        let offline = offline_partitions(&topic);

        for (_, index) in &offline {
            self.note_lost_tail(&topic, *index);
        }
        self.real_clients.journal.borrow_mut().allow_loss();

        let elect =
            async move |admin: &Admin| admin.elect_leaders(Some(&offline), true).await.map(drop);
        let is_online = |topic: &TopicImage| offline_partitions(topic).is_empty();
        self.administer(elect, |topic| topic.is_some_and(is_online))
            .await
    }

    /// Notes where the log of an offline partition ends on the replica that is still running.
    fn note_lost_tail(&mut self, topic: &TopicImage, index: i32) {
        let partition = topic.partition(index).expect("the index is in range");

        let nodes = self.machines.iter().flat_map(|machine| &machine.node);
        let mut views = nodes.flat_map(|node| node.partitions());
        let survivor =
            views.find(|view| view.topic_id == topic.id() && view.partition.partition.0 == index);

        if let Some(survivor) = survivor {
            self.real_clients.lost_tails.push(LostTail {
                topic_id: topic.id(),
                partition: index,
                start_offset: survivor.log_end,
                leader_epoch: partition.leader_epoch,
            });
        }
    }

    /// Repeats `request` until the topic, or its absence, satisfies `is_done`. Lifts the faults if that takes long.
    async fn administer(
        &mut self,
        request: impl AsyncFn(&Admin) -> Result<(), Error> + 'static,
        is_done: impl Fn(Option<&TopicImage>) -> bool,
    ) -> Result<(), String> {
        let last_result = Rc::new(RefCell::new(None));
        let reported = Rc::clone(&last_result);

        self.start_client(Role::Admin, async move |client| {
            let admin = Admin::new(client);
            loop {
                let result = request(&admin).await;
                reported.replace(Some(result));
                tokio::time::sleep(ADMIN_RETRY_BACKOFF).await;
            }
        });

        let is_applied = |world: &mut Simulation| is_done(world.changing_topic().as_ref());
        if !self.run_until(FAULTY_CHANGE_MS, is_applied).await {
            self.lift_faults();
        }

        self.require_within(CLUSTER_LIMIT_MS, "without faults", |world| {
            let describe = || format!("an admin request returns {:?}", last_result.borrow());
            (!is_applied(world)).then(describe)
        })
        .await?;

        self.kill_client(Role::Admin);
        self.model.event_counts.metadata_changes += 1;
        Ok(())
    }
}

/// Requests the deletion of a topic by its ID, because a late request by name would delete its successor.
async fn delete_topic(admin: &Admin, topic_id: Uuid) -> Result<(), Error> {
    let request = DeleteTopicsRequest {
        topics: vec![DeleteTopicState {
            name: None,
            topic_id,
            ..DeleteTopicState::default()
        }],
        timeout_ms: 1_000,
        ..DeleteTopicsRequest::default()
    };

    let channel = admin.client().controller_channel().await?;
    admin.client().send(&channel, &request).await.map(drop)
}

fn offline_partitions(topic: &TopicImage) -> Vec<(String, i32)> {
    let partitions = topic.partitions_from(0);

    partitions
        .filter(|(_, partition)| partition.leader == NodeId::NONE)
        .map(|(index, _)| (TOPIC.to_owned(), index))
        .collect()
}
