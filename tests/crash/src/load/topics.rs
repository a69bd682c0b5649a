//! Creates topics and deletes older ones, so that crashes also hit metadata log writes, directory creation and
//! directory renames.

use super::{CHURN_TOPIC_PREFIX, Client, SharedState};
use crate::wire::connection::{Connection, Request};
use crate::wire::messages;
use conformance::error::TestError;
use history_checker::{Event, OperationInterval, Tick};

/// The number of topics that exist at a time.
const LIVE_TOPIC_COUNT: u64 = 6;

/// The number of records that must be acknowledged between two topic creations. This keeps topic operations a small
/// part of the load.
const RECORDS_PER_TOPIC_CREATION: u64 = 2_000;

#[derive(Default)]
pub(super) struct TopicChurnClient {
    next: u64,
}

impl TopicChurnClient {
    fn send_request(
        &self,
        (name, deleted): (String, bool),
        request: &Request,
        connection: &mut Connection,
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        let invoked_at = world.next_logical_time();
        let response = connection
            .send(request)
            .and_then(|()| world.receive_response(connection));
        let completed = world.next_logical_time();
        let done = response
            .as_deref()
            .ok()
            .and_then(|body| messages::parse_topic_results(body, !deleted).ok());
        let acked = done.is_some_and(|done| done.iter().all(|(_, error)| *error == 0));
        let span = OperationInterval {
            invoked_at,
            completed_at: if acked { completed } else { Tick::MAX },
        };
        events.push(Event::Topic {
            span,
            name,
            deleted,
            acked,
        });
        response.map(|_| ())
    }
}

/// Lists the node's topics that this client created.
pub(super) fn list_churn_topics(
    connection: &mut Connection,
    world: &SharedState,
) -> Result<Event, TestError> {
    let (span, body) = world.send_timed(connection, &messages::metadata_request())?;
    let names = messages::parse_metadata_response(&body)?
        .into_iter()
        .map(|(name, _)| name)
        .filter(|name| name.starts_with(CHURN_TOPIC_PREFIX))
        .collect();
    Ok(Event::Topics { span, names })
}

impl Client for TopicChurnClient {
    fn run(
        &mut self,
        connection: &mut Connection,
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        while world.gate.is_open() && !world.is_draining() {
            let name = format!("{CHURN_TOPIC_PREFIX}{}", self.next);
            self.next += 1;
            let create = messages::create_topic(&name, 2, 1, &[]);
            self.send_request((name, false), &create, connection, world, events)?;
            if self.next > LIVE_TOPIC_COUNT {
                let old = format!("{CHURN_TOPIC_PREFIX}{}", self.next - 1 - LIVE_TOPIC_COUNT);
                let delete = messages::delete_topic(&old);
                self.send_request((old, true), &delete, connection, world, events)?;
            }
            events.push(list_churn_topics(connection, world)?);
            world.gate.throttle(RECORDS_PER_TOPIC_CREATION);
        }
        Ok(())
    }

    fn abandon_in_flight(&mut self, _world: &SharedState, _events: &mut Vec<Event>) {}

    fn is_done(&self) -> bool {
        true
    }
}
