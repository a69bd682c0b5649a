//! A consumer's fetch session with one broker (KIP-227). Within a session, a request names only the partitions that
//! have changed, and a response only those that have news.

use super::options::ConsumerOptions;
use super::requests::{FetchTarget, fetch_request, is_same_topic};
use protocol::messages::fetch_request::{FetchRequest, FetchTopic, ForgottenTopic};
use std::borrow::Cow;

/// A broker has room for few sessions, so a consumer with fewer partitions there does not take one.
const SESSION_PARTITIONS_MIN: usize = 16;

const NO_SESSION_ID: i32 = 0;
/// The epoch of a full fetch that replaces the session by a new one.
const OPENING_EPOCH: i32 = 0;
/// The epoch of a full fetch that ends the session.
const CLOSING_EPOCH: i32 = -1;

#[derive(Default)]
pub(super) struct FetchSession {
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    /// What the broker has stored, sorted by topic and partition.
    targets: Vec<FetchTarget>,
    /// The number of responses that may have had no room for some partition.
    size_limited_count: usize,
}

impl FetchSession {
    /// Builds the next request for `targets`, which must be sorted by topic and partition.
    pub(super) fn next_request(
        &mut self,
        options: &ConsumerOptions,
        targets: &[FetchTarget],
    ) -> FetchRequest<'static> {
        let previous = std::mem::replace(&mut self.targets, targets.to_vec());

        if self.epoch != OPENING_EPOCH {
            return self.incremental_request(options, &previous);
        }

        let mut request = fetch_request(options, targets);
        rotate_partitions(&mut request.topics, self.size_limited_count);

        // A broker has few session slots, so a small fetch does not take one. Either epoch also closes the
        // previous session, if there is one (KIP-227).
        let wants_session = targets.len() >= SESSION_PARTITIONS_MIN;
        request.session_id = self.id;
        request.session_epoch = if wants_session {
            OPENING_EPOCH
        } else {
            CLOSING_EPOCH
        };

        request
    }

    /// Builds a request with only the differences from the `previous` targets: the partitions that are new or have
    /// changed, and those that the session must forget.
    fn incremental_request(
        &self,
        options: &ConsumerOptions,
        previous: &[FetchTarget],
    ) -> FetchRequest<'static> {
        let mut changed = self.targets.clone();
        changed.retain(|target| find(previous, target) != Some(target));

        let mut removed = previous.to_vec();
        removed.retain(|target| find(&self.targets, target).is_none());

        let to_forgotten = |same_topic: &[FetchTarget]| ForgottenTopic {
            topic: Cow::Owned(same_topic[0].key.topic.to_string()),
            topic_id: same_topic[0].topic_id,
            partitions: same_topic
                .iter()
                .map(|target| target.key.partition.0)
                .collect(),
            ..ForgottenTopic::default()
        };

        FetchRequest {
            session_id: self.id,
            session_epoch: self.epoch,
            forgotten_topics_data: removed.chunk_by(is_same_topic).map(to_forgotten).collect(),
            ..fetch_request(options, &changed)
        }
    }

    /// Takes the session ID of a successful response.
    pub(super) fn on_response(&mut self, session_id: i32) {
        self.id = session_id;

        self.epoch = if session_id == NO_SESSION_ID {
            OPENING_EPOCH
        } else {
            self.epoch.checked_add(1).unwrap_or(1)
        };
    }

    /// Makes the next full fetch start with another partition.
    pub(super) fn on_size_limit(&mut self) {
        self.size_limited_count += 1;
    }

    /// Makes the next fetch a full one, whose response has every partition.
    pub(super) fn restart(&mut self) {
        self.epoch = OPENING_EPOCH;
    }
}

/// Returns the entry of `sorted` for the same partition of the same topic as `target`.
fn find<'a>(sorted: &'a [FetchTarget], target: &FetchTarget) -> Option<&'a FetchTarget> {
    let index = sorted
        .binary_search_by(|other| other.key.cmp(&target.key))
        .ok()?;

    let entry = &sorted[index];
    (entry.topic_id == target.topic_id).then_some(entry)
}

/// Rotates the order of topics and partitions in a fetch request by `rotation` steps. A broker fills its response in
/// request order, so with a fixed order the later partitions would starve while the earlier ones have records (KIP-74).
/// Within a session, the broker rotates them.
fn rotate_partitions(topics: &mut [FetchTopic<'_>], rotation: usize) {
    let count = topics.len().max(1);
    topics.rotate_left(rotation % count);

    for FetchTopic { partitions, .. } in topics {
        let first = rotation / count % partitions.len();
        partitions.rotate_left(first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{TopicPartition, Uuid};

    fn targets(topic: &str, count: i32) -> Vec<FetchTarget> {
        let target = |partition| FetchTarget {
            key: TopicPartition::new(topic, partition),
            topic_id: Uuid(1),
            leader_epoch: 0,
            offset: 0,
        };

        (0..count).map(target).collect()
    }

    /// Returns the session ID and epoch of the next request, and its added and its forgotten partitions.
    fn next(session: &mut FetchSession, targets: &[FetchTarget]) -> (i32, i32, Vec<i32>, Vec<i32>) {
        let request = session.next_request(&ConsumerOptions::default(), targets);

        let added = request.topics.iter().flat_map(|topic| &topic.partitions);
        let added = added.map(|partition| partition.partition).collect();
        let forgotten = request.forgotten_topics_data.iter();
        let forgotten = forgotten
            .flat_map(|topic| topic.partitions.clone())
            .collect();

        (request.session_id, request.session_epoch, added, forgotten)
    }

    #[test]
    fn requests_in_a_session_name_only_what_has_changed() {
        let mut session = FetchSession::default();
        let mut targets = targets("t", 20);

        assert_eq!(
            next(&mut session, &targets),
            (0, 0, (0..20).collect(), vec![])
        );
        session.on_response(77);
        assert_eq!(next(&mut session, &targets), (77, 1, vec![], vec![]));
        session.on_response(77);

        targets[3].offset = 9;
        targets[4].topic_id = Uuid(2);
        targets.pop();
        assert_eq!(
            next(&mut session, &targets),
            (77, 2, vec![3, 4], vec![4, 19])
        );

        session.restart();
        assert_eq!(
            next(&mut session, &targets[..2]),
            (77, -1, vec![0, 1], vec![])
        );
    }

    #[test]
    fn each_partition_gets_a_turn_at_the_front_of_a_full_fetch() {
        let mut session = FetchSession::default();
        let targets = [targets("a", 2), targets("b", 3)].concat();

        for expected in ["a-0", "b-0", "a-1", "b-1", "a-0", "b-2"] {
            let request = session.next_request(&ConsumerOptions::default(), &targets);
            let first = &request.topics[0];

            assert_eq!(
                format!("{}-{}", first.topic, first.partitions[0].partition),
                expected
            );
            session.on_size_limit();
        }
    }
}
