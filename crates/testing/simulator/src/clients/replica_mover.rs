//! A client that moves replicas between brokers (AlterPartitionReassignments) and between a broker's log directories
//! (AlterReplicaLogDirs). The moves must not affect the clients that produce and consume concurrently.

use super::{Client, InFlightRequests, SimClientContext, decode_response, pick_random};
use crate::options::Options;
use crate::partition_keys::partition_key;
use protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use std::borrow::Cow;
use types::{ErrorCode, MonotonicTime, SeededRng, TopicIdPartition};

const TIMEOUT_MS: i32 = 10_000;
/// The maximum pause between moves, in milliseconds. Most moves, but not all, finish before the next one starts.
const MAX_PAUSE_MS: u64 = 4_000;
/// One in this many requests cancels a reassignment instead of starting one.
const REQUESTS_PER_CANCELLATION: u64 = 6;

/// The log directory paths of a simulated machine that has two log directories.
const LOG_DIRS: [&str; 2] = ["/d1", "/d2"];

enum SentRequest {
    /// A partition reassignment. `None` cancels the reassignment in progress.
    Nodes {
        key: TopicIdPartition,
        replicas: Option<Vec<i32>>,
    },
    /// A move of a replica to another log directory.
    Dir,
}

/// The client that moves replicas.
pub(crate) struct SimReplicaMover {
    rng: SeededRng,
    in_flight: InFlightRequests<SentRequest>,
    nodes: i32,
    max_replicas: usize,
    idle_until: MonotonicTime,
}

impl SimReplicaMover {
    pub(crate) fn new(options: &Options, rng: SeededRng) -> SimReplicaMover {
        let nodes = i32::try_from(options.broker_indexes().len())
            .expect("the node count should fit in an i32");
        SimReplicaMover {
            rng,
            in_flight: InFlightRequests::new("mover".to_owned()),
            nodes,
            max_replicas: options.max_replicas(),
            idle_until: MonotonicTime(0),
        }
    }

    fn move_to_dir(&mut self, cx: &mut SimClientContext<'_>, topic: String, partition: i32) {
        let topic = AlterReplicaLogDirTopic {
            name: Cow::Owned(topic),
            partitions: vec![partition],
            ..AlterReplicaLogDirTopic::default()
        };
        let path = Cow::Borrowed(LOG_DIRS[self.rng.below(2) as usize]);
        let dir = AlterReplicaLogDir {
            path,
            topics: vec![topic],
            ..AlterReplicaLogDir::default()
        };
        let request = AlterReplicaLogDirsRequest {
            dirs: vec![dir],
            ..AlterReplicaLogDirsRequest::default()
        };
        self.in_flight.send(cx, 2, &request, SentRequest::Dir);
    }

    fn on_log_dir_response(cx: &mut SimClientContext<'_>, frame: &[u8], version: i16) {
        let response = match decode_response::<AlterReplicaLogDirsRequest<'_>>(frame, version) {
            Ok(response) => response,
            Err(reason) => return cx.model.record_violation(reason),
        };
        let code = response
            .results
            .first()
            .and_then(|topic| topic.partitions.first())
            .map(|one| one.error_code);
        match code.and_then(ErrorCode::from_code) {
            Some(ErrorCode::None) => cx.model.event_counts.dir_moves += 1,
            // These errors are expected if the broker has only one log directory, a directory has failed, or the broker
            // does not host the replica.
            Some(
                ErrorCode::LogDirNotFound
                | ErrorCode::KafkaStorageError
                | ErrorCode::NotLeaderOrFollower
                | ErrorCode::UnknownTopicOrPartition,
            ) => {}
            other => cx
                .model
                .record_violation(format!("a move to another log dir failed with {other:?}")),
        }
    }

    /// Returns a random replica set, with the preferred leader first. Most of the returned sets are large enough to
    /// tolerate the loss of one replica.
    fn random_replicas(&mut self) -> Vec<i32> {
        let least = if self.rng.below(8) == 0 { 1 } else { 2 };
        let count = least + self.rng.below((self.max_replicas + 1 - least) as u64) as usize;
        let mut nodes: Vec<i32> = (1..=self.nodes).collect();
        let mut drawn = Vec::new();
        for _ in 0..count {
            drawn.push(nodes.swap_remove(self.rng.below(nodes.len() as u64) as usize));
        }
        drawn
    }
}

impl Client for SimReplicaMover {
    fn maybe_send_requests(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.check_timeout(cx);
        if cx.is_run_ending
            || cx.should_disconnect
            || self.in_flight.len() > 0
            || cx.now < self.idle_until
        {
            return;
        }
        if cx.model.pauses_replica_moves {
            return;
        }
        self.idle_until = cx.now.plus_millis(self.rng.below(MAX_PAUSE_MS) as i64);
        let partitions = cx.model.topics.iter().flat_map(|(name, topic)| {
            (0..topic.partitions)
                .map(move |index| (name.to_owned(), partition_key(topic.id, index)))
        });
        let all: Vec<(String, TopicIdPartition)> = partitions.collect();
        let Some((name, key)) = pick_random(&mut self.rng, &all).cloned() else {
            return;
        };
        // Replicas of tiered topics cannot be moved between log directories.
        if !cx.is_tiered && (!cx.is_cluster || self.rng.below(3) == 0) {
            return self.move_to_dir(cx, name, key.partition.0);
        }
        let replicas =
            (self.rng.below(REQUESTS_PER_CANCELLATION) != 0).then(|| self.random_replicas());
        let partition = ReassignablePartition {
            partition_index: key.partition.0,
            replicas: replicas.clone(),
            ..Default::default()
        };
        let topic = ReassignableTopic {
            name: Cow::Owned(name),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: TIMEOUT_MS,
            topics: vec![topic],
            ..AlterPartitionReassignmentsRequest::default()
        };
        cx.model.replicas.reassignments.remove(&key);
        self.in_flight
            .send(cx, 1, &request, SentRequest::Nodes { key, replicas });
    }

    fn on_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, sent)) = self.in_flight.pop_oldest() else {
            return;
        };
        let SentRequest::Nodes { key, replicas } = sent else {
            return Self::on_log_dir_response(cx, frame, version);
        };
        let response =
            match decode_response::<AlterPartitionReassignmentsRequest<'_>>(frame, version) {
                Ok(response) => response,
                Err(reason) => return cx.model.record_violation(reason),
            };
        let partition = response
            .responses
            .first()
            .and_then(|topic| topic.partitions.first());
        let code = partition.map_or(response.error_code, |partition| partition.error_code);
        match (ErrorCode::from_code(code), replicas) {
            (Some(ErrorCode::None), Some(replicas)) => {
                cx.model.event_counts.reassignments += 1;
                cx.model.replicas.reassignments.insert(key, replicas);
            }
            (Some(ErrorCode::None | ErrorCode::NoReassignmentInProgress), None) => {}
            // Besides their usual causes, the errors below can occur when none of the target brokers is alive or the
            // controller's disk has failed.
            (
                Some(
                    ErrorCode::RequestTimedOut
                    | ErrorCode::NotController
                    | ErrorCode::InvalidReplicaAssignment
                    | ErrorCode::KafkaStorageError,
                ),
                _,
            ) => {}
            // The admin client has deleted the topic in the meantime.
            (Some(ErrorCode::UnknownTopicOrPartition), _)
                if cx.model.log_model_mut(key).is_being_deleted => {}
            (other, replicas) => {
                let message = partition.and_then(|partition| partition.error_message.as_deref());
                let reason = format!(
                    "reassignment of {key:?} to {replicas:?} failed with {other:?}: {message:?}"
                );
                cx.model.record_violation(reason);
            }
        }
    }

    fn on_disconnect(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.drain();
        self.idle_until = cx.now.plus_millis(self.rng.below(300) as i64);
    }

    fn pending_work(&self) -> Option<String> {
        (self.in_flight.len() > 0).then(|| "the replica mover is waiting for a response".to_owned())
    }

    fn tolerates_late_requests(&self) -> bool {
        // A request that arrives after its connection has closed could override a newer reassignment, and the simulator
        // would no longer know which replicas to expect.
        false
    }
}
