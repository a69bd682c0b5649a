//! A thread's membership in its application's group, which is a streams group or a classic group.
//!
//! The coordinator delays the first rebalance of an empty group to wait for more members, usually for 3 seconds
//! (`group.initial.rebalance.delay.ms`). A thread that finds no other member does not wait, and processes all tasks in
//! the meantime:
//!
//! ```text
//! this thread                                        another thread that joins meanwhile
//! sends JoinGroup
//! initializes the shared transactional ID
//! sees no other member and starts processing
//!                                                    sends JoinGroup
//! receives its response and commits                  receives its response
//!                                                    initializes the shared transactional ID
//! opens its assigned tasks                           opens its assigned tasks
//! ```
//!
//! The shared transactional ID preserves exactly-once processing. Once another thread has initialized that ID, the
//! first thread is fenced and cannot commit, no matter how late it learns about the other member.
//!
//! In a streams group, the coordinator responds immediately but assigns no tasks yet. The thread then processes all
//! tasks until its member epoch changes.

use super::{PROTOCOL_SWITCH_BACKOFF, PROTOCOL_SWITCH_TIMEOUT, REBALANCE_TIMEOUT, Worker};
use crate::error::Error;
use crate::options::{GroupProtocol, ProcessingGuarantee};
use crate::task_id::TaskId;
use crate::worker::shared_state::SharedAppState;
use crate::worker::stop_signal::wait_for_stop;
use client::{
    Admin, Assignment, Client, GroupMember, GroupMetadata, Membership, MembershipOptions, Producer,
    StreamsMembership,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use types::ErrorCode;

/// How many times the thread checks whether the coordinator has received its JoinGroup request. It waits
/// `JOIN_CHECK_INTERVAL` between checks.
const MAX_JOIN_RECEIVED_CHECKS: usize = 50;
const JOIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The delay used when no timer is due. It is long enough to act as "never".
const FAR_FUTURE_DELAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A thread's assignment.
pub(super) enum ThreadAssignment {
    /// All tasks.
    All,
    /// The active and standby tasks assigned by a streams group.
    Tasks {
        active: BTreeSet<TaskId>,
        standbys: BTreeSet<TaskId>,
    },
    /// The partitions assigned by a classic group.
    Assigned(Assignment),
}

/// A thread's group membership.
pub(super) struct ThreadMembership {
    /// The membership in a streams group, if the thread is in one. `membership` and `background_join` are then unused.
    pub(super) streams: Option<Box<StreamsMembership>>,
    membership: Membership,
    /// The pending JoinGroup request, if the thread started processing without waiting for the response. A thread does
    /// that when it is the group's only member, and then runs all tasks until its first assignment arrives.
    background_join: Option<BackgroundJoin>,
    /// Whether the thread has yet to check if it is the group's only member. A sole member starts processing all tasks
    /// without waiting for its first assignment.
    pub(super) is_new: bool,
    /// Whether the thread is running all tasks because it is the only member of a streams group. In that state its
    /// producer uses the application-wide transactional ID from `sole_member_txn_id`.
    pub(super) is_sole_streams_member: bool,
    /// Whether the thread has chosen the classic protocol rather than a streams group.
    is_classic: bool,
}

impl SharedAppState {
    /// Returns the transactional ID that a thread uses while it processes all tasks as the group's only member. All
    /// threads of the application use the same ID for this, so each one fences the previous one.
    fn sole_member_txn_id(&self) -> String {
        format!("{}-standalone", self.application)
    }

    fn new_classic_membership(&self, client: &Client, number: usize) -> Result<Membership, Error> {
        let topics = self
            .resolved_topology
            .subtopology_by_source
            .iter()
            .filter(|(_, reader)| !self.resolved_topology.subtopologies[**reader].is_global);
        let options = MembershipOptions {
            group: self.application.clone(),
            topics: topics
                .map(|(&topic, _)| self.topology.topics()[topic].to_string())
                .collect(),
            instance: Some(self.thread_id(number)),
            session_timeout: self.options.session_timeout,
            rebalance_timeout: REBALANCE_TIMEOUT,
        };
        Ok(Membership::new(client.clone(), options, self.assignor()?))
    }

    /// Checks whether this thread is the group's only member. If so, returns a producer with which the thread can run
    /// all tasks before its first assignment arrives. The producer uses the transactional ID from `sole_member_txn_id`.
    pub(super) async fn sole_member_producer(
        &self,
        client: &Client,
        number: usize,
    ) -> Option<Producer> {
        self.try_sole_member_producer(client, number).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "thread {number} could not determine whether it is the group's only member; waiting for its assignment");
            None
        })
    }

    /// Returns a producer with the shared transactional ID if this thread is the group's only member. Returns `None` if
    /// there are others, or the thread's own join does not show in time.
    async fn try_sole_member_producer(
        &self,
        client: &Client,
        number: usize,
    ) -> Result<Option<Producer>, Error> {
        // Initialize the shared transactional ID before looking for other members. One that joins too late to be
        // seen then initializes it after this thread, and so fences this producer.
        let producer = self.new_producer(client, self.sole_member_txn_id()).await?;
        let admin = Admin::new(client.clone());
        let thread_id = self.thread_id(number);

        for _ in 0..MAX_JOIN_RECEIVED_CHECKS {
            match admin.describe_group(&self.application, false).await {
                Ok(group) if !group.members.is_empty() => {
                    let is_this_thread = |member: &GroupMember| {
                        *member.instance_id.as_ref().unwrap_or(&member.id) == thread_id
                    };
                    let is_sole_member = group.members.iter().all(is_this_thread);
                    return Ok(is_sole_member.then_some(producer));
                }
                Err(error) if error.code() != Some(ErrorCode::GroupIdNotFound) => {
                    return Err(error.into());
                }
                // The coordinator has not received this thread's JoinGroup request yet.
                _ => tokio::time::sleep(JOIN_CHECK_INTERVAL).await,
            }
        }
        Ok(None)
    }
}

impl ThreadMembership {
    pub(super) fn new(
        shared: &SharedAppState,
        client: &Client,
        number: usize,
    ) -> Result<ThreadMembership, Error> {
        // A thread that is the group's only member may run all tasks before its first assignment arrives. Allow this
        // only with exactly-once processing and a single thread. The threads of a process share its stores, so one of
        // several threads must not take all tasks.
        let is_new = shared.options.guarantee == ProcessingGuarantee::ExactlyOnce
            && shared.options.threads <= 1;
        Ok(ThreadMembership {
            streams: None,
            membership: shared.new_classic_membership(client, number)?,
            background_join: None,
            is_new,
            is_sole_streams_member: false,
            is_classic: shared.options.group_protocol == GroupProtocol::Classic,
        })
    }

    /// Returns the identity to use in this member's offset commits.
    pub(super) fn metadata(&self, shared: &SharedAppState) -> GroupMetadata {
        if let Some(streams) = &self.streams {
            return streams.metadata();
        }
        match &self.background_join {
            Some(_) => GroupMetadata::without_members(&shared.application),
            None => self.membership.metadata(),
        }
    }

    /// Returns when [`ThreadMembership::heartbeat`] must be called next.
    pub(super) fn next_heartbeat_at(&self) -> Instant {
        if let Some(streams) = &self.streams {
            return streams.next_heartbeat_at();
        }
        match &self.background_join {
            Some(join) if *join.has_response.borrow() => join.started_at,
            Some(_) => Instant::now() + FAR_FUTURE_DELAY,
            None => self.membership.next_heartbeat_at(),
        }
    }

    /// Sleeps until `wake`, or until a heartbeat may be due if that is earlier.
    pub(super) async fn sleep_until_due(&self, wake: Instant) {
        if let Some(streams) = &self.streams {
            return tokio::time::sleep_until(wake.min(streams.next_heartbeat_at())).await;
        }
        match &self.background_join {
            Some(join) => {
                tokio::select! {
                    biased;
                    () = join.wait_for_response() => {}
                    () = tokio::time::sleep_until(wake) => {}
                }
            }
            None => self.membership.sleep_until_due(wake).await,
        }
    }

    /// Sends a heartbeat and returns whether the thread still owns its tasks.
    pub(super) async fn heartbeat(&mut self) -> Result<bool, Error> {
        if let Some(streams) = &mut self.streams {
            return Ok(streams.heartbeat().await?);
        }
        match &self.background_join {
            Some(join) => Ok(!*join.has_response.borrow()),
            None => Ok(self.membership.heartbeat().await?),
        }
    }

    /// Recovers from FENCED_INSTANCE_ID by rejoining as a new member. This error occurs if the process was killed and
    /// restarted, and a JoinGroup request from before the restart reaches the coordinator late. Rejoining is safe
    /// because no other live process can have the same instance ID.
    pub(super) fn recover_if_fenced(&mut self, error: &Error) {
        if matches!(error, Error::Client(error) if error.code() == Some(ErrorCode::FencedInstanceId))
        {
            self.membership.reset_member_id();
        }
    }

    /// Leaves the group, so that other members need not wait for the session timeout.
    pub(super) async fn leave(self) -> Result<(), Error> {
        if let Some(mut streams) = self.streams {
            return Ok(streams.leave().await?);
        }
        match self.background_join {
            Some(join) => {
                join.leave().await;
                Ok(())
            }
            None => Ok(self.membership.leave().await?),
        }
    }
}

impl Worker {
    /// Returns the thread's current assignment, or `None` if the application is stopping.
    pub(super) async fn find_assignment(
        &mut self,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<Option<ThreadAssignment>, Error> {
        if !self.membership.is_classic {
            let assignment = tokio::select! {
                biased;
                assignment = self.join_streams_group() => assignment?,
                () = wait_for_stop(stop) => return Ok(None),
            };
            if assignment.is_some() {
                return Ok(assignment);
            }

            // The thread must use a classic group instead.
            if self.membership.is_sole_streams_member {
                self.renew_producer().await?;
            }
            self.membership.is_classic = true;
        }

        self.find_classic_assignment(stop).await
    }

    /// Returns the thread's assignment in a classic group, or `None` if the application is stopping. A new thread that
    /// is the only member gets all tasks, while its JoinGroup request continues in the background.
    async fn find_classic_assignment(
        &mut self,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<Option<ThreadAssignment>, Error> {
        if self.membership.is_new {
            self.membership.is_new = false;
            let membership = self
                .shared
                .new_classic_membership(&self.client, self.thread_index)?;
            let join = self
                .membership
                .background_join
                .insert(BackgroundJoin::start(membership));

            let producer = tokio::select! {
                biased;
                () = join.wait_for_response() => None,
                producer = self.shared.sole_member_producer(&self.client, self.thread_index) => producer,
                () = wait_for_stop(stop) => return Ok(None),
            };
            if let Some(producer) = producer {
                self.producer = producer;
                return Ok(Some(ThreadAssignment::All));
            }
        }

        if let Some(join) = &self.membership.background_join {
            tokio::select! {
                biased;
                () = join.wait_for_response() => {}
                () = wait_for_stop(stop) => return Ok(None),
            }
        }
        if let Some(assignment) = self.finish_background_join().await? {
            return Ok(Some(ThreadAssignment::Assigned(assignment)));
        }

        let assignor = self.shared.assignor()?;
        self.membership.membership.set_assignor(assignor);
        tokio::select! {
            biased;
            assignment = self.join_group() => assignment.map(Some),
            () = wait_for_stop(stop) => Ok(None),
        }
    }

    /// Takes the membership back from the background join, if there is one, and returns its assignment. Returns `None`
    /// if the thread has yet to join.
    async fn finish_background_join(&mut self) -> Result<Option<Assignment>, Error> {
        let Some(join) = self.membership.background_join.take() else {
            return Ok(None);
        };

        let (membership, joined) = join.finish().await?;
        self.membership.membership = membership;
        // The thread may have been using the sole member's transactional ID, which is fenced when the assigned
        // tasks are opened.
        self.renew_producer().await?;

        match joined {
            Ok(assignment) => Ok(Some(assignment)),
            // `join_group` waits for the incompatible members to leave.
            Err(error) if error.code() == Some(ErrorCode::InconsistentGroupProtocol) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Joins the classic group, or the streams group if other instances have converted the group in the meantime. Kafka
    /// Streams instances do not leave the group when they stop, so this may have to wait for their sessions to expire.
    async fn join_group(&mut self) -> Result<ThreadAssignment, Error> {
        let started = Instant::now();
        loop {
            match self.membership.membership.join().await {
                Err(error) if error.code() == Some(ErrorCode::InconsistentGroupProtocol) => {}
                joined => return Ok(ThreadAssignment::Assigned(joined?)),
            }

            let group = &self.shared.application;
            if started.elapsed() > PROTOCOL_SWITCH_TIMEOUT {
                return Err(Error::Invalid(format!(
                    "group {group} has incompatible members, such as Kafka Streams instances or instances \
                     with a different topology or group.protocol: stop them first"
                )));
            }
            tracing::info!(
                "group {group} has incompatible members; waiting for their sessions to expire"
            );
            tokio::time::sleep(PROTOCOL_SWITCH_BACKOFF).await;

            if self.shared.options.group_protocol == GroupProtocol::Auto {
                self.membership.is_classic = false;
                if let Some(assignment) = self.join_streams_group().await? {
                    return Ok(assignment);
                }
                self.membership.is_classic = true;
            }
        }
    }

    /// Fences any thread that is still processing all tasks because it believes that it is the group's only member.
    pub(super) async fn fence_sole_member(&self) -> Result<(), Error> {
        if self.shared.options.guarantee == ProcessingGuarantee::ExactlyOnce {
            self.shared
                .new_producer(&self.client, self.shared.sole_member_txn_id())
                .await?;
        }
        Ok(())
    }
}

/// The output of a background join: the `Membership`, which is handed back to the thread, and its assignment or the
/// error.
type JoinOutcome = (Membership, Result<Assignment, client::Error>);

/// A JoinGroup in flight while the thread processes tasks.
struct BackgroundJoin {
    /// The join task. It yields `None` if it was canceled.
    join_task: JoinHandle<Option<JoinOutcome>>,
    has_response: watch::Receiver<bool>,
    cancel: Arc<Notify>,
    started_at: Instant,
}

impl BackgroundJoin {
    /// Joins the group in a background task, which leaves the group instead if it is canceled first.
    fn start(mut membership: Membership) -> BackgroundJoin {
        let (responded_tx, responded_rx) = watch::channel(false);
        let cancel = Arc::new(Notify::new());
        let canceled = Arc::clone(&cancel);

        let join_task = tokio::task::spawn_local(async move {
            let joined = tokio::select! {
                biased;
                joined = membership.join() => joined,
                () = canceled.notified() => {
                    if let Err(error) = membership.leave().await {
                        tracing::warn!(%error, "a thread exited without leaving its group");
                    }
                    return None;
                }
            };
            responded_tx.send_replace(true);
            Some((membership, joined))
        });

        BackgroundJoin {
            join_task,
            has_response: responded_rx,
            cancel,
            started_at: Instant::now(),
        }
    }

    /// Waits until the coordinator has responded.
    async fn wait_for_response(&self) {
        let mut responded_rx = self.has_response.clone();
        // An error means that the join task has ended, so there is nothing to wait for.
        let _ = responded_rx.wait_for(|has_response| *has_response).await;
    }

    async fn finish(mut self) -> Result<JoinOutcome, Error> {
        let joined = (&mut self.join_task).await.ok().flatten();
        joined.ok_or_else(|| Error::State("a thread stopped while joining its group".to_owned()))
    }

    async fn leave(mut self) {
        self.cancel.notify_one();
        // Normally the canceled join task leaves the group itself. But if the join completed before the cancellation,
        // the task returns the membership, and we must leave the group here.
        if let Ok(Some((membership, _))) = (&mut self.join_task).await
            && let Err(error) = membership.leave().await
        {
            tracing::warn!(%error, "a thread exited without leaving its group");
        }
    }
}

impl Drop for BackgroundJoin {
    fn drop(&mut self) {
        self.join_task.abort();
    }
}
