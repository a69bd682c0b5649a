//! Creates topics and deletes older ones, so that crashes also hit metadata log writes, directory creation and
//! directory renames.

use super::{Client, EXTRA, World};
use crate::wire::connection::{Connection, Request};
use crate::wire::messages;
use conformance::fault::Fault;
use history_checker::{Event, Span, Tick};

/// The number of topics that exist at a time.
const KEPT: u64 = 6;

/// The number of records acknowledged between topic creations, so that the produce load dominates.
const RECORDS_BETWEEN: u64 = 2_000;

#[derive(Default)]
pub(super) struct Topics {
    next: u64,
}

impl Topics {
    fn ask(
        &self,
        (name, deleted): (String, bool),
        request: &Request,
        connection: &mut Connection,
        world: &World,
        events: &mut Vec<Event>,
    ) -> Result<(), Fault> {
        let invoked = world.tick();
        let answer = connection.send(request).and_then(|()| world.answer(connection));
        let completed = world.tick();
        let done = answer.as_deref().ok().and_then(|body| messages::topics_done(body, !deleted).ok());
        let acked = done.is_some_and(|done| done.iter().all(|(_, error)| *error == 0));
        let span = Span { invoked, completed: if acked { completed } else { Tick::MAX } };
        events.push(Event::Topic { span, name, deleted, acked });
        answer.map(|_| ())
    }
}

/// Lists the node's topics that this client created.
pub(super) fn list(connection: &mut Connection, world: &World) -> Result<Event, Fault> {
    let (span, body) = world.timed(connection, &messages::metadata())?;
    let names =
        messages::topics(&body)?.into_iter().map(|(name, _)| name).filter(|name| name.starts_with(EXTRA)).collect();
    Ok(Event::Topics { span, names })
}

impl Client for Topics {
    fn work(&mut self, connection: &mut Connection, world: &World, events: &mut Vec<Event>) -> Result<(), Fault> {
        while world.gate.is_open() && !world.is_draining() {
            let name = format!("{EXTRA}{}", self.next);
            self.next += 1;
            let create = messages::create_topic(&name, 2, 1, &[]);
            self.ask((name, false), &create, connection, world, events)?;
            if self.next > KEPT {
                let old = format!("{EXTRA}{}", self.next - 1 - KEPT);
                let delete = messages::delete_topic(&old);
                self.ask((old, true), &delete, connection, world, events)?;
            }
            events.push(list(connection, world)?);
            world.gate.pace(RECORDS_BETWEEN);
        }
        Ok(())
    }

    fn settle(&mut self, _world: &World, _events: &mut Vec<Event>) {}

    fn is_done(&self) -> bool {
        true
    }
}
