//! A thread's place in the group of its application: a streams group, or else a classic one.
//!
//! A group without members lets the first one wait for others, mostly for 3 seconds
//! (`group.initial.rebalance.delay.ms`). A thread that finds nobody else there works on all tasks meanwhile:
//!
//! ```text
//! this thread                                        another one, which comes meanwhile
//! sends JoinGroup
//! takes the transactional id of those that are alone
//! sees no other member, and begins
//!                                                    sends JoinGroup
//! is answered, and commits                           is answered
//!                                                    takes that transactional id
//! opens the tasks that it is given                   opens its tasks
//! ```
//!
//! The id keeps it exact: once another thread has taken it, this one cannot commit any more, however late it hears of
//! the group. A streams group answers at once, with no tasks; there the thread works alone until its epoch changes.

use super::{OTHERS_SESSION_LOOK, OTHERS_SESSION_MAX, REBALANCE_TIMEOUT, Shared, Worker, stopped};
use crate::error::Error;
use crate::options::{GroupProtocol, Guarantee};
use crate::task_id::TaskId;
use client::{
    Admin, Assignment, Client, GroupMember, GroupMetadata, Membership, MembershipOptions, Producer, StreamsMembership,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use types::ErrorCode;

/// How often, and after which pauses, a thread looks whether its own JoinGroup has arrived.
const LOOKS: usize = 50;
const LOOK_PAUSE: Duration = Duration::from_millis(10);
/// A time at which nothing is due.
const NEVER: Duration = Duration::from_secs(24 * 60 * 60);

/// The tasks of a thread.
pub(super) enum Share {
    /// All of them.
    All,
    /// The tasks that a streams group has given to it, and those whose state it is to keep a copy of.
    Tasks { active: BTreeSet<TaskId>, standbys: BTreeSet<TaskId> },
    /// The partitions that a classic group has given to it.
    Assigned(Assignment),
}

/// The place of a thread.
pub(super) struct Place {
    /// Set while it is in a streams group; the next two fields mean nothing then.
    pub(super) streams: Option<Box<StreamsMembership>>,
    membership: Membership,
    /// Set while it has no other members to wait for, and joins beside its work.
    alone: Option<Alone>,
    /// Whether it has not looked for others yet.
    pub(super) is_new: bool,
    /// Whether it has the producer of those that are alone, in a streams group.
    pub(super) is_alone_in_streams_group: bool,
    /// Whether it has settled for a classic group.
    is_classic: bool,
}

impl Shared {
    /// Names all threads that work alone: each takes the place of the last one.
    fn alone_id(&self) -> String {
        format!("{}-alone", self.application)
    }

    fn membership(&self, client: &Client, number: usize) -> Result<Membership, Error> {
        let topics = self.layout.readers.iter().filter(|(_, reader)| !self.layout.subtopologies[**reader].is_global);
        let options = MembershipOptions {
            group: self.application.clone(),
            topics: topics.map(|(&topic, _)| self.topology.topics()[topic].to_string()).collect(),
            instance: Some(self.thread_id(number)),
            session_timeout: self.options.session_timeout,
            rebalance_timeout: REBALANCE_TIMEOUT,
        };
        Ok(Membership::new(client.clone(), options, self.assignor()?))
    }

    /// Whether the thread with this number is the group's only member; its producer then.
    pub(super) async fn producer_if_alone(&self, client: &Client, number: usize) -> Option<Producer> {
        self.find_alone(client, number).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "thread {number} is waiting for its group");
            None
        })
    }

    async fn find_alone(&self, client: &Client, number: usize) -> Result<Option<Producer>, Error> {
        let producer = self.new_producer(client, self.alone_id()).await?;
        let (admin, own) = (Admin::new(client.clone()), self.thread_id(number));
        for _ in 0..LOOKS {
            match admin.describe_group(&self.application, false).await {
                Ok(group) if !group.members.is_empty() => {
                    let is_own = |member: &GroupMember| *member.instance_id.as_ref().unwrap_or(&member.id) == own;
                    return Ok(group.members.iter().all(is_own).then_some(producer));
                }
                Err(error) if error.code() != Some(ErrorCode::GroupIdNotFound) => return Err(error.into()),
                _ => tokio::time::sleep(LOOK_PAUSE).await,
            }
        }
        Ok(None)
    }
}

impl Place {
    pub(super) fn new(shared: &Shared, client: &Client, number: usize) -> Result<Place, Error> {
        // The threads of one process share its stores, so none of them begins before the others.
        let is_new = shared.options.guarantee == Guarantee::ExactlyOnce && shared.options.threads <= 1;
        Ok(Place {
            streams: None,
            membership: shared.membership(client, number)?,
            alone: None,
            is_new,
            is_alone_in_streams_group: false,
            is_classic: shared.options.group_protocol == GroupProtocol::Classic,
        })
    }

    /// The member as commits name it.
    pub(super) fn metadata(&self, shared: &Shared) -> GroupMetadata {
        if let Some(streams) = &self.streams {
            return streams.metadata();
        }
        match &self.alone {
            Some(_) => GroupMetadata::without_members(&shared.application),
            None => self.membership.metadata(),
        }
    }

    /// When [`Place::is_kept`] is to be asked next.
    pub(super) fn heartbeat_at(&self) -> Instant {
        if let Some(streams) = &self.streams {
            return streams.heartbeat_at();
        }
        match &self.alone {
            Some(alone) if *alone.is_answered.borrow() => alone.begun,
            Some(_) => Instant::now() + NEVER,
            None => self.membership.heartbeat_at(),
        }
    }

    /// Returns at `wake`, or when a heartbeat may be due before it.
    pub(super) async fn rest_until(&self, wake: Instant) {
        if let Some(streams) = &self.streams {
            return tokio::time::sleep_until(wake.min(streams.heartbeat_at())).await;
        }
        match &self.alone {
            Some(alone) => {
                tokio::select! {
                    biased;
                    () = alone.answer() => {}
                    () = tokio::time::sleep_until(wake) => {}
                }
            }
            None => self.membership.rest_until(wake).await,
        }
    }

    /// Whether it still has its tasks: tells the group that it lives.
    pub(super) async fn is_kept(&mut self) -> Result<bool, Error> {
        if let Some(streams) = &mut self.streams {
            return Ok(streams.heartbeat().await?);
        }
        match &self.alone {
            Some(alone) => Ok(!*alone.is_answered.borrow()),
            None => Ok(self.membership.heartbeat().await?),
        }
    }

    /// A late JoinGroup of this process's killed predecessor may have taken the place. No other process can have its
    /// instance id, so the thread joins as a new member.
    pub(super) fn recover(&mut self, error: &Error) {
        if matches!(error, Error::Client(error) if error.code() == Some(ErrorCode::FencedInstanceId)) {
            self.membership.forget_id();
        }
    }

    /// Leaves the group, so that others need not wait for the end of its session.
    pub(super) async fn leave(self) -> Result<(), Error> {
        if let Some(mut streams) = self.streams {
            return Ok(streams.leave().await?);
        }
        match self.alone {
            Some(alone) => {
                alone.leave().await;
                Ok(())
            }
            None => Ok(self.membership.leave().await?),
        }
    }
}

impl Worker {
    /// Finds out which tasks the thread has now; `None` when the application stops.
    pub(super) async fn find_share(&mut self, stop: &mut watch::Receiver<bool>) -> Result<Option<Share>, Error> {
        if !self.place.is_classic {
            let share = tokio::select! {
                biased;
                share = self.join_streams_group() => share?,
                () = stopped(stop) => return Ok(None),
            };
            if share.is_some() {
                return Ok(share);
            }
            if self.place.is_alone_in_streams_group {
                self.renew_producer().await?;
            }
            self.place.is_classic = true;
        }
        self.find_classic_share(stop).await
    }

    async fn find_classic_share(&mut self, stop: &mut watch::Receiver<bool>) -> Result<Option<Share>, Error> {
        if std::mem::take(&mut self.place.is_new) {
            let alone = self.place.alone.insert(Alone::begin(self.shared.membership(&self.client, self.number)?));
            let producer = tokio::select! {
                biased;
                () = alone.answer() => None,
                found = self.shared.producer_if_alone(&self.client, self.number) => found,
                () = stopped(stop) => return Ok(None),
            };
            if let Some(producer) = producer {
                self.producer = producer;
                return Ok(Some(Share::All));
            }
        }
        if let Some(alone) = &self.place.alone {
            tokio::select! {
                biased;
                () = alone.answer() => {}
                () = stopped(stop) => return Ok(None),
            }
        }
        if let Some(alone) = self.place.alone.take() {
            let (membership, joined) = alone.finish().await?;
            self.place.membership = membership;
            self.renew_producer().await?;
            match joined {
                Err(error) if error.code() == Some(ErrorCode::InconsistentGroupProtocol) => {}
                joined => return Ok(Some(Share::Assigned(joined?))),
            }
        }
        self.place.membership.set_assignor(self.shared.assignor()?);
        tokio::select! {
            biased;
            share = self.join() => share.map(Some),
            () = stopped(stop) => Ok(None),
        }
    }

    /// Joins the classic group, or the streams group that other instances have made of it meanwhile. An application of
    /// Kafka Streams that was stopped does not leave its group, and its session has to end first.
    async fn join(&mut self) -> Result<Share, Error> {
        let begun = Instant::now();
        loop {
            match self.place.membership.join().await {
                Err(error) if error.code() == Some(ErrorCode::InconsistentGroupProtocol) => {
                    let group = &self.shared.application;
                    if begun.elapsed() > OTHERS_SESSION_MAX {
                        return Err(Error::Invalid(format!(
                            "group {group} has incompatible members, such as Kafka Streams instances or instances \
                             with a different topology or group.protocol: stop them first"
                        )));
                    }
                    tracing::info!("group {group} has incompatible members; waiting for their sessions to expire");
                    tokio::time::sleep(OTHERS_SESSION_LOOK).await;
                    if self.shared.options.group_protocol == GroupProtocol::Auto {
                        self.place.is_classic = false;
                        match self.join_streams_group().await? {
                            Some(share) => return Ok(share),
                            None => self.place.is_classic = true,
                        }
                    }
                }
                joined => return Ok(Share::Assigned(joined?)),
            }
        }
    }

    /// Ends the work of a thread that was alone, and has not heard yet that it is not any more.
    pub(super) async fn end_alone(&self) -> Result<(), Error> {
        if self.shared.options.guarantee == Guarantee::ExactlyOnce {
            self.shared.new_producer(&self.client, self.shared.alone_id()).await?;
        }
        Ok(())
    }
}

/// A member, and the answer to its JoinGroup.
type Joined = (Membership, Result<Assignment, client::Error>);

/// A JoinGroup on its way beside the thread's work.
struct Alone {
    /// `None` when it was given up.
    joining: JoinHandle<Option<Joined>>,
    is_answered: watch::Receiver<bool>,
    given_up: Arc<Notify>,
    begun: Instant,
}

impl Alone {
    fn begin(mut membership: Membership) -> Alone {
        let (answered, is_answered) = watch::channel(false);
        let given_up = Arc::new(Notify::new());
        let give_up = Arc::clone(&given_up);
        let joining = tokio::task::spawn_local(async move {
            let joined = tokio::select! {
                biased;
                joined = membership.join() => joined,
                () = give_up.notified() => {
                    if let Err(error) = membership.leave().await {
                        tracing::warn!(%error, "a thread exited without leaving its group");
                    }
                    return None;
                }
            };
            answered.send_replace(true);
            Some((membership, joined))
        });
        Alone { joining, is_answered, given_up, begun: Instant::now() }
    }

    /// Returns when the group has answered.
    async fn answer(&self) {
        let mut is_answered = self.is_answered.clone();
        // It fails when the task has ended, and then there is nothing to wait for either.
        let _ = is_answered.wait_for(|is_answered| *is_answered).await;
    }

    async fn finish(mut self) -> Result<Joined, Error> {
        let joined = (&mut self.joining).await.ok().flatten();
        joined.ok_or_else(|| Error::State("a thread stopped while joining its group".to_owned()))
    }

    async fn leave(mut self) {
        self.given_up.notify_one();
        // It has either left, or was answered before.
        if let Ok(Some((membership, _))) = (&mut self.joining).await
            && let Err(error) = membership.leave().await
        {
            tracing::warn!(%error, "a thread exited without leaving its group");
        }
    }
}

impl Drop for Alone {
    fn drop(&mut self) {
        self.joining.abort();
    }
}
