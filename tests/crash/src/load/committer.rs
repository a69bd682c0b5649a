//! A client that commits offsets without joining a group. It commits increasing offsets, and fetches them back after
//! every commit.

use super::{Client, LoadProfile, SharedState, TOPIC};
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::error::TestError;
use history_checker::{Event, OperationInterval, Tick};

/// The maximum number of partitions that a group commits.
const PARTITIONS_MAX: i32 = 16;

pub(super) struct OffsetCommitClient {
    group: u32,
    partitions: Vec<i32>,
    next: i64,
}

impl OffsetCommitClient {
    pub(super) fn new(group: u32, cast: &LoadProfile) -> OffsetCommitClient {
        OffsetCommitClient {
            group,
            partitions: (0..cast.partitions.min(PARTITIONS_MAX)).collect(),
            next: 1,
        }
    }

    fn commit(
        &mut self,
        connection: &mut Connection,
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        let (group, offset) = (self.group, self.next);
        self.next += 1;
        let offsets: Vec<(i32, i64)> = self
            .partitions
            .iter()
            .map(|partition| (*partition, offset))
            .collect();
        let invoked_at = world.next_logical_time();
        let response = connection
            .send(&messages::offset_commit(
                &group_name(group),
                TOPIC,
                &offsets,
            ))
            .and_then(|()| world.receive_response(connection));
        let completed = world.next_logical_time();
        let codes = response
            .as_deref()
            .ok()
            .and_then(|body| messages::parse_offset_commit_response(body).ok())
            .unwrap_or_default();
        for partition in &self.partitions {
            let acked = codes
                .iter()
                .any(|(index, code)| index == partition && *code == 0);
            let span = OperationInterval {
                invoked_at,
                completed_at: if acked { completed } else { Tick::MAX },
            };
            events.push(Event::Commit {
                span,
                group,
                partition: *partition,
                offset,
                acked,
            });
        }
        response.map(|_| ())
    }

    fn fetch_offsets(
        &self,
        connection: &mut Connection,
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        let request = messages::offset_fetch(&group_name(self.group), TOPIC, &self.partitions);
        let (span, body) = world.send_timed(connection, &request)?;
        for (partition, (error, offset)) in messages::offsets_read(&body)? {
            if error == 0 {
                events.push(Event::Committed {
                    span,
                    group: self.group,
                    partition,
                    offset,
                });
            }
        }
        Ok(())
    }
}

fn group_name(group: u32) -> String {
    format!("group-{group}")
}

impl Client for OffsetCommitClient {
    fn run(
        &mut self,
        connection: &mut Connection,
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        while world.gate.is_open() && !world.is_draining() {
            let found = connection.call(&messages::find_coordinator(&group_name(self.group)))?;
            if messages::parse_find_coordinator(&found)?.0 == 0 {
                self.fetch_offsets(connection, world, events)?;
                self.commit(connection, world, events)?;
            }
        }
        Ok(())
    }

    fn abandon_in_flight(&mut self, _world: &SharedState, _events: &mut Vec<Event>) {}

    fn is_done(&self) -> bool {
        true
    }
}
