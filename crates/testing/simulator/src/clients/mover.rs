//! A client that moves replicas between brokers (AlterPartitionReassignments) and between a broker's log directories
//! (AlterReplicaLogDirs). The moves must not affect the clients that produce and consume concurrently.

use super::{Client, InFlightRequests, SimClientContext, decode, pick};
use crate::model::Key;
use protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use std::borrow::Cow;
use types::{ErrorCode, Monotonic, SeededRng};

const TIMEOUT_MS: i32 = 10_000;
/// The maximum pause between moves, in milliseconds. Most moves, but not all, finish before the next one starts.
const REST_MS_MAX: u64 = 4_000;
/// One in this many requests cancels a reassignment instead of starting one.
const CANCELS: u64 = 6;

/// The log directories of machines that have two.
const DIRS: [&str; 2] = ["/d1", "/d2"];

enum Sent {
    /// A partition reassignment. `None` cancels the reassignment in progress.
    Nodes { key: Key, replicas: Option<Vec<i32>> },
    /// A move of a replica to another log directory.
    Dir,
}

/// The client that moves replicas.
pub(crate) struct Mover {
    rng: SeededRng,
    wire: InFlightRequests<Sent>,
    nodes: i32,
    rests_until: Monotonic,
}

impl Mover {
    pub(crate) fn new(nodes: usize, rng: SeededRng) -> Mover {
        let nodes = i32::try_from(nodes).expect("a run has few nodes");
        Mover { rng, wire: InFlightRequests::new("mover".to_owned()), nodes, rests_until: Monotonic(0) }
    }

    fn move_to_dir(&mut self, cx: &mut SimClientContext<'_>, topic: String, partition: i32) {
        let topic = AlterReplicaLogDirTopic {
            name: Cow::Owned(topic),
            partitions: vec![partition],
            ..AlterReplicaLogDirTopic::default()
        };
        let path = Cow::Borrowed(DIRS[self.rng.below(2) as usize]);
        let dir = AlterReplicaLogDir { path, topics: vec![topic], ..AlterReplicaLogDir::default() };
        let request = AlterReplicaLogDirsRequest { dirs: vec![dir], ..AlterReplicaLogDirsRequest::default() };
        self.wire.send(cx, 2, &request, Sent::Dir);
    }

    fn answered_dir(cx: &mut SimClientContext<'_>, frame: &[u8], version: i16) {
        let answer = match decode::<AlterReplicaLogDirsRequest<'_>>(frame, version) {
            Ok(answer) => answer,
            Err(what) => return cx.model.breach(what),
        };
        let code = answer.results.first().and_then(|topic| topic.partitions.first()).map(|one| one.error_code);
        match code.and_then(ErrorCode::from_code) {
            Some(ErrorCode::None) => cx.model.seen.dir_moves += 1,
            // The broker has only one log directory, a directory has failed, or the broker does not host the replica.
            Some(
                ErrorCode::LogDirNotFound
                | ErrorCode::KafkaStorageError
                | ErrorCode::NotLeaderOrFollower
                | ErrorCode::UnknownTopicOrPartition,
            ) => {}
            other => cx.model.breach(format!("a move to another log dir was refused with {other:?}")),
        }
    }

    /// Returns a random replica set, with the preferred leader first. Most sets tolerate the loss of one replica.
    fn draw_replicas(&mut self) -> Vec<i32> {
        let least = if self.rng.below(8) == 0 { 1 } else { 2 };
        let count = least + self.rng.below((self.nodes - least + 1) as u64) as i32;
        let mut nodes: Vec<i32> = (1..=self.nodes).collect();
        let mut drawn = Vec::new();
        for _ in 0..count {
            drawn.push(nodes.swap_remove(self.rng.below(nodes.len() as u64) as usize));
        }
        drawn
    }
}

impl Client for Mover {
    fn act(&mut self, cx: &mut SimClientContext<'_>) {
        self.wire.check_patience(cx);
        if cx.is_ending || cx.disconnect || self.wire.len() > 0 || cx.now < self.rests_until {
            return;
        }
        self.rests_until = cx.now.plus_millis(self.rng.below(REST_MS_MAX) as i64);
        let partitions = cx
            .model
            .topics
            .iter()
            .flat_map(|(name, topic)| (0..topic.partitions).map(move |index| (name.to_owned(), (topic.id, index))));
        let all: Vec<(String, Key)> = partitions.collect();
        let Some((name, key)) = pick(&mut self.rng, &all).cloned() else { return };
        if !cx.is_cluster || self.rng.below(3) == 0 {
            return self.move_to_dir(cx, name, key.1);
        }
        let replicas = (self.rng.below(CANCELS) != 0).then(|| self.draw_replicas());
        let partition =
            ReassignablePartition { partition_index: key.1, replicas: replicas.clone(), ..Default::default() };
        let topic = ReassignableTopic { name: Cow::Owned(name), partitions: vec![partition], ..Default::default() };
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: TIMEOUT_MS,
            topics: vec![topic],
            ..AlterPartitionReassignmentsRequest::default()
        };
        cx.model.replicas.moves.remove(&key);
        self.wire.send(cx, 1, &request, Sent::Nodes { key, replicas });
    }

    fn answered(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, sent)) = self.wire.next() else { return };
        let Sent::Nodes { key, replicas } = sent else { return Self::answered_dir(cx, frame, version) };
        let answer = match decode::<AlterPartitionReassignmentsRequest<'_>>(frame, version) {
            Ok(answer) => answer,
            Err(what) => return cx.model.breach(what),
        };
        let partition = answer.responses.first().and_then(|topic| topic.partitions.first());
        let code = partition.map_or(answer.error_code, |partition| partition.error_code);
        match (ErrorCode::from_code(code), replicas) {
            (Some(ErrorCode::None), Some(replicas)) => {
                cx.model.seen.moves += 1;
                cx.model.replicas.moves.insert(key, replicas);
            }
            (Some(ErrorCode::None | ErrorCode::NoReassignmentInProgress), None) => {}
            // These also occur when none of the target brokers is alive, or the controller's disk has failed.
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
            (Some(ErrorCode::UnknownTopicOrPartition), _) if cx.model.log(key).is_doomed => {}
            (other, replicas) => {
                let why = partition.and_then(|partition| partition.error_message.as_deref());
                let what = format!("a move of {key:?} to {replicas:?} was refused with {other:?}: {why:?}");
                cx.model.breach(what);
            }
        }
    }

    fn disconnected(&mut self, cx: &mut SimClientContext<'_>) {
        self.wire.drain();
        self.rests_until = cx.now.plus_millis(self.rng.below(300) as i64);
    }

    fn waits_for(&self) -> Option<String> {
        (self.wire.len() > 0).then(|| "the mover waits for a reply".to_owned())
    }

    fn may_be_late(&self) -> bool {
        // A late request would override the most recent reassignment.
        false
    }
}
