//! Changes the pods in rounds, and checks who owns the partitions.
//!
//! A round has a few changes in quick succession, so that most meet a rebalance. The next round waits until every
//! subscribed partition has exactly one owner. A later rebalance can therefore not hide a group that was stuck.

use crate::config::{Config, Topics};
use crate::messages::{Action, Response};
use crate::pod::{Pod, Stop};
use types::{ErrorCode, MonotonicTime, SeededRng};

/// The number of pods.
pub const POD_COUNT: usize = 3;
const CHANGES_PER_ROUND_MAX: u64 = 4;
/// The longest time between two changes of a round.
const CHANGE_INTERVAL_MS: u64 = 700;

/// The consumers of one group.
#[derive(Debug)]
pub struct Deployment {
    rng: SeededRng,
    topics: Topics,
    pods: Vec<Pod>,
    changes_left: u64,
    next_change: MonotonicTime,
    started_rounds: u64,
}

impl Deployment {
    /// Creates pods that subscribe to some of `topics`.
    #[must_use]
    pub fn new(group: &'static str, topics: Topics, mut rng: SeededRng) -> Deployment {
        let pods = (0..POD_COUNT)
            .map(|pod| Pod::new(Config::draw(group, pod, &topics, &mut rng)))
            .collect();

        Deployment {
            rng,
            topics,
            pods,
            changes_left: 0,
            next_change: MonotonicTime(0),
            started_rounds: 0,
        }
    }

    /// Tells the consumers that a topic now has `partitions` partitions.
    pub fn set_partition_count(&mut self, topic: &str, partitions: i32) {
        let topic = self
            .topics
            .get_mut(topic)
            .expect("the set of topics is fixed");
        topic.partitions = partitions;
    }

    /// Returns the number of rounds after which the group has settled.
    #[must_use]
    pub fn finished_rounds(&self) -> u64 {
        self.started_rounds.saturating_sub(1)
    }

    /// Makes the next change, if it is due. Returns whether it was.
    pub fn change(&mut self, now: MonotonicTime) -> bool {
        if now < self.next_change {
            return false;
        }
        if self.changes_left == 0 {
            if self.unsettled_reason().is_some() {
                return false;
            }
            self.changes_left = 1 + self.rng.below(CHANGES_PER_ROUND_MAX);
            self.started_rounds += 1;
        }

        self.changes_left -= 1;
        self.next_change = now.plus_millis(self.rng.below(CHANGE_INTERVAL_MS).cast_signed());

        let index = self.rng.below(POD_COUNT as u64) as usize;
        let pod = &mut self.pods[index];
        let stop = match self.rng.below(6) {
            0 => {
                pod.resubscribe(&self.topics, &mut self.rng);
                return true;
            }
            1 => Stop::Kill,
            _ => Stop::Close,
        };

        let mut config = pod.config().clone();
        config.mutate(index, &self.topics, &mut self.rng);
        pod.roll_out(config, stop);
        true
    }

    /// Lets a pod act.
    pub fn poll(&mut self, pod: usize, now: MonotonicTime) -> Option<Action> {
        self.pods[pod].poll(now, &self.topics, &mut self.rng)
    }

    /// Delivers the response to a pod's request.
    ///
    /// # Errors
    ///
    /// Returns the response's error if it is fatal to Java's consumer. The pod then restarts its process.
    pub fn on_response(
        &mut self,
        pod: usize,
        now: MonotonicTime,
        response: &Response<'_>,
    ) -> Result<(), ErrorCode> {
        self.pods[pod].on_response(now, &self.topics, response, &mut self.rng)
    }

    /// Tells a pod that its request, if it has one, will not be answered.
    pub fn on_disconnect(&mut self, pod: usize, now: MonotonicTime) {
        self.pods[pod].on_disconnect(now, &mut self.rng);
    }

    /// Describes a partition that two pods consume. There is none at any time, unless a running consumer is expelled.
    #[must_use]
    pub fn shared_partition(&self) -> Option<String> {
        let owned = || self.pods.iter().filter_map(Pod::owned);
        for (index, first) in owned().enumerate() {
            for second in owned().skip(index + 1) {
                if let Some((topic, partition)) = first.intersection(second).next() {
                    return Some(format!("{topic}-{partition} has two owners"));
                }
            }
        }
        None
    }

    /// Returns `None` if all pods are stable and each subscribed partition has one owner, which subscribes to it.
    #[must_use]
    pub fn unsettled_reason(&self) -> Option<String> {
        for (index, pod) in self.pods.iter().enumerate() {
            if !pod.is_stable() {
                return Some(format!("pod {index} is still rebalancing"));
            }

            let mut owned = pod.owned().into_iter().flatten();
            if let Some((topic, _)) = owned.find(|(topic, _)| !pod.config().topics.contains(topic))
            {
                return Some(format!(
                    "pod {index} consumes {topic} without subscribing to it"
                ));
            }
        }

        self.shared_partition().or_else(|| self.unowned_partition())
    }

    fn unowned_partition(&self) -> Option<String> {
        for name in self.pods.iter().flat_map(|pod| &pod.config().topics) {
            for index in 0..self.topics[name].partitions {
                let partition = (name.clone(), index);
                let mut owned = self.pods.iter().filter_map(Pod::owned);
                if !owned.any(|owned| owned.contains(&partition)) {
                    return Some(format!("{name}-{index} has no owner"));
                }
            }
        }
        None
    }
}
