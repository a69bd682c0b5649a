//! One membership in a group, from joining to leaving. A background task sends the heartbeats, so the application may
//! take long over its records. The task ends the membership if the application stops polling.

use super::classic_member::ClassicMember;
use super::consumer_member::ConsumerMember;
use super::handoff::{Change, Handoff, SharedHandoff, wait_until};
use super::options::{GroupConsumerOptions, GroupProtocol};
use crate::client::Client;
use crate::error::Error;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Duration, Instant};

/// The application's side of a membership. Dropping it makes the member leave.
pub(super) struct Session {
    pub(super) handoff: SharedHandoff,
    task: JoinHandle<Result<(), Error>>,
}

impl Session {
    pub(super) fn start(client: Client, options: Arc<GroupConsumerOptions>) -> Session {
        let handoff = Arc::new(watch::Sender::new(Handoff::new(
            Instant::now(),
            &options.group,
        )));
        let task = tokio::spawn(run(client, options, Arc::clone(&handoff)));

        Session { handoff, task }
    }

    /// Notes that the application is polling, and returns whether it has a step to take.
    pub(super) fn note_poll(&self, now: Instant) -> bool {
        let mut has_change = false;

        // This happens for every record, so it wakes no one. The task looks at the time when it could have run out.
        self.handoff.send_if_modified(|handoff| {
            handoff.polled_at = now;
            has_change = handoff.has_change();
            false
        });

        has_change
    }

    /// Returns the application's next step.
    pub(super) fn take_change(&self) -> Option<Change> {
        let mut change = None;

        // No step changes what the task waits for.
        self.handoff.send_if_modified(|handoff| {
            change = handoff.take_change();
            false
        });

        change
    }

    /// Leaves the group, and waits until the task has ended. Do not call this again once it has returned.
    pub(super) async fn close(&mut self) -> Result<(), Error> {
        self.handoff
            .send_modify(|handoff| handoff.is_closing = true);

        let joined = (&mut self.task).await;
        joined.map_err(|error| Error::TaskFailed(error.to_string()))?
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.handoff
            .send_modify(|handoff| handoff.is_closing = true);
    }
}

/// Ends the membership if its task is dropped or panics, so that the application does not read on without heartbeats.
struct EndOnDrop<'a>(&'a SharedHandoff);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|handoff| {
            if !handoff.has_ended() {
                handoff.end(Some(Error::TaskFailed(
                    "the heartbeat task has stopped".to_owned(),
                )));
            }
        });
    }
}

/// Runs the membership, and returns the result of leaving. An error that ends it goes to the handoff.
async fn run(
    client: Client,
    options: Arc<GroupConsumerOptions>,
    handoff: SharedHandoff,
) -> Result<(), Error> {
    let _end_on_drop = EndOnDrop(&handoff);
    let end = |result: Result<(), Error>| handoff.send_modify(|handoff| handoff.end(result.err()));

    if matches!(
        options.protocol,
        GroupProtocol::Auto | GroupProtocol::Consumer
    ) {
        let mut member = ConsumerMember::new(client.clone(), Arc::clone(&options));

        match until_stopped(member.run(&handoff), &handoff, options.max_poll_interval).await {
            Err(error) if options.protocol == GroupProtocol::Auto && member.is_refused(&error) => {
                tracing::debug!(%error, "joining with the classic protocol instead");
            }
            result => {
                end(result);
                return member.leave().await;
            }
        }
    }

    let mut member = match ClassicMember::new(client, &options) {
        Ok(member) => member,
        Err(error) => {
            end(Err(error));
            return Ok(());
        }
    };

    end(until_stopped(member.run(&handoff), &handoff, options.max_poll_interval).await);
    member.leave().await
}

/// Runs `member` until it ends, or the application closes the session or stops polling.
async fn until_stopped(
    member: impl Future<Output = Result<(), Error>>,
    handoff: &SharedHandoff,
    max_poll_interval: Duration,
) -> Result<(), Error> {
    tokio::select! {
        biased;
        () = wait_until(handoff, |handoff| handoff.is_closing) => Ok(()),
        () = wait_until_idle_for(handoff, max_poll_interval) => {
            tracing::warn!("leaving the group, because no poll has happened for {max_poll_interval:?}");
            Ok(())
        }
        result = member => result,
    }
}

async fn wait_until_idle_for(handoff: &SharedHandoff, limit: Duration) {
    loop {
        let idle_time = handoff.borrow().polled_at.elapsed();
        if idle_time >= limit {
            return;
        }
        tokio::time::sleep(limit - idle_time).await;
    }
}
