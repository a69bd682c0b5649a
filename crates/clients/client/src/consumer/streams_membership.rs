//! A place in a streams group (KIP-1071): the coordinator knows the topology, and gives tasks instead of partitions.
//!
//! The member works on its tasks between [`StreamsMembership::join`] and the heartbeat that answers false. It tells the
//! coordinator that it has given tasks up only in the next `join`, so the caller closes them before that.

use super::GroupMetadata;
use crate::client::{BACKOFF, Client, Lane};
use crate::coordinator::Coordinated;
use crate::error::Error;
use network::Channel;
use protocol::messages::streams_group_heartbeat_request::{
    StreamsGroupHeartbeatRequest, TaskIds, TaskOffset, Topology,
};
use protocol::messages::streams_group_heartbeat_response::{self as response, StreamsGroupHeartbeatResponse};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::{Duration, Instant};
use types::ErrorCode;

/// The epochs of a member that joins, and of one that leaves.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;
/// Codes of a status. The first four say why the topology cannot run.
const STALE_TOPOLOGY: i8 = 0;
const MISSING_INTERNAL_TOPICS: i8 = 3;
const SHUTDOWN_APPLICATION: i8 = 4;
const ASSIGNMENT_DELAYED: i8 = 5;
/// The coordinator only answers, and never calls. So a member that expects tasks asks this often.
const EAGER_INTERVAL: Duration = Duration::from_millis(200);

/// A task: the id of its sub-topology, and its partition number.
pub type StreamsTask = (String, i32);

/// How a member takes part.
#[derive(Clone, Debug)]
pub struct StreamsMembershipOptions {
    /// `application.id`.
    pub group: String,
    /// The member's id. A process that begins again with the same one has its tasks again at once.
    pub member: String,
    /// The same for all members of one process.
    pub process: String,
    /// The same for all members of the group.
    pub topology: Topology<'static>,
    /// How long the member may take to give up tasks (`max.poll.interval.ms`).
    pub rebalance_timeout: Duration,
}

/// The tasks of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsAssignment {
    /// It works on these.
    pub active: BTreeSet<StreamsTask>,
    /// It keeps copies of the state of these.
    pub standby: BTreeSet<StreamsTask>,
    /// It keeps copies of the state of these, too, and is to work on them soon.
    pub warmup: BTreeSet<StreamsTask>,
}

/// A place in a streams group.
pub struct StreamsMembership {
    client: Client,
    options: StreamsMembershipOptions,
    /// The coordinator's node, as long as it answers.
    coordinator: Option<i32>,
    /// Whether the group may know of it.
    has_asked: bool,
    epoch: i32,
    /// The tasks that the coordinator has given last, and those that the caller has.
    assigned: StreamsAssignment,
    owned: StreamsAssignment,
    /// Set when an answer was lost. It may have had tasks, and the coordinator tells them again only to one that joins.
    has_missed_answer: bool,
    is_delayed: bool,
    /// Since when the coordinator says that the topology cannot run.
    unready_since: Option<Instant>,
    interval: Duration,
    heartbeat_at: Instant,
    /// Until then other members may still hand tasks over.
    eager_until: Instant,
}

impl StreamsMembership {
    /// Over this client. It begins with [`StreamsMembership::join`].
    #[must_use]
    pub fn new(client: Client, options: StreamsMembershipOptions) -> StreamsMembership {
        let now = Instant::now();
        StreamsMembership {
            client,
            options,
            coordinator: None,
            has_asked: false,
            epoch: JOIN,
            assigned: StreamsAssignment::default(),
            owned: StreamsAssignment::default(),
            has_missed_answer: false,
            is_delayed: false,
            unready_since: None,
            interval: EAGER_INTERVAL,
            heartbeat_at: now,
            eager_until: now,
        }
    }

    /// The member as its commits name it.
    #[must_use]
    pub fn metadata(&self) -> GroupMetadata {
        let StreamsMembershipOptions { group, member, .. } = &self.options;
        GroupMetadata { group: group.clone(), member: member.clone(), generation: self.epoch, instance: None }
    }

    /// When [`StreamsMembership::heartbeat`] is to be called next.
    #[must_use]
    pub fn heartbeat_at(&self) -> Instant {
        self.heartbeat_at
    }

    /// Whether the coordinator waits before it shares tasks out, as it does in a new group.
    #[must_use]
    pub fn is_delayed(&self) -> bool {
        self.is_delayed
    }

    /// Joins, or confirms a change, and gives the tasks that the member has now; there may be none yet. The caller has
    /// no task open. `stored` says how far its state of tasks is: the sum of the offsets of their changelogs.
    ///
    /// # Errors
    /// GROUP_ID_NOT_FOUND when the group has members of another kind, INVALID_REQUEST when it has another topology, and
    /// UNSUPPORTED_VERSION or [`Error::is_unsupported`] where there are no streams groups.
    pub async fn join(&mut self, stored: &BTreeMap<StreamsTask, i64>) -> Result<StreamsAssignment, Error> {
        let mut retry = self.client.retry();
        loop {
            if std::mem::take(&mut self.has_missed_answer) || self.epoch == JOIN {
                (self.epoch, self.assigned) = (JOIN, StreamsAssignment::default());
            }
            self.owned.clone_from(&self.assigned);
            match self.exchange(Some(stored)).await {
                Ok(()) if self.epoch != JOIN && self.assigned == self.owned => break,
                Ok(()) => {}
                Err(error) => retry.again(&self.what("join"), error).await?,
            }
        }
        self.eager_until = Instant::now() + 2 * self.interval;
        self.plan_heartbeat();
        Ok(self.assigned.clone())
    }

    /// Tells the coordinator that it lives; false when the caller has to close its tasks and join again. A commit still
    /// counts before it does, unless the group has given the member up.
    ///
    /// # Errors
    /// When the group refuses it, or its topology cannot run.
    pub async fn heartbeat(&mut self) -> Result<bool, Error> {
        let epoch = self.epoch;
        match self.exchange(None).await {
            Ok(()) => {
                self.plan_heartbeat();
                // A new epoch with the same tasks may mean that one of their topics has grown.
                Ok(self.epoch == epoch && self.assigned == self.owned && !self.has_missed_answer)
            }
            Err(error) if error.is_retriable() => {
                tracing::debug!(%error, "heartbeat failed; retrying");
                self.heartbeat_at = Instant::now() + BACKOFF;
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }

    /// Leaves the group, so that others need not wait for the end of its session. It may join again afterwards.
    ///
    /// # Errors
    /// When the coordinator cannot be reached.
    pub async fn leave(&mut self) -> Result<(), Error> {
        if !self.has_asked {
            return Ok(());
        }
        self.epoch = JOIN;
        let channel = self.channel().await?;
        let frame = self.client.send(&channel, &self.request(LEAVE)).await?;
        let response = frame.decode()?;
        match ErrorCode::from_code(response.error_code) {
            // Its session has ended before, or has never begun.
            Some(ErrorCode::UnknownMemberId | ErrorCode::GroupIdNotFound) => Ok(()),
            _ => Error::check(self.what("leave"), response.error_code, response.error_message.as_deref()),
        }
    }

    fn plan_heartbeat(&mut self) {
        let now = Instant::now();
        let is_eager = self.is_delayed || self.unready_since.is_some() || now < self.eager_until;
        self.heartbeat_at = now + if is_eager { self.interval.min(EAGER_INTERVAL) } else { self.interval };
    }

    fn what(&self, what: &str) -> String {
        format!("cannot {what} streams group {}", self.options.group)
    }

    async fn channel(&mut self) -> Result<Channel, Error> {
        // Kept only if it can be reached.
        let node = match self.coordinator.take() {
            Some(node) => node,
            None => self.client.coordinator(Coordinated::Group, &self.options.group).await?,
        };
        let channel = self.client.channel(Lane::HEARTBEATS, node).await?;
        self.coordinator = Some(node);
        Ok(channel)
    }

    /// Sends a heartbeat and takes its answer in. A member that the group has given up is at [`JOIN`] afterwards.
    async fn exchange(&mut self, stored: Option<&BTreeMap<StreamsTask, i64>>) -> Result<(), Error> {
        let channel = self.channel().await?;
        let request = self.heartbeat_request(stored);
        self.has_asked = true;
        // Both are put back when a good answer has come.
        let before = (std::mem::replace(&mut self.has_missed_answer, true), self.coordinator.take());
        let frame = self.client.send(&channel, &request).await?;
        let response = frame.decode()?;
        let code = ErrorCode::from_code(response.error_code);
        let is_given_up = matches!(
            code,
            Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch | ErrorCode::GroupIdNotFound)
        );
        if is_given_up && self.epoch != JOIN {
            self.epoch = JOIN;
            return Ok(());
        }
        let what = self.what(if self.epoch == JOIN { "join" } else { "stay in" });
        Error::check(what, response.error_code, response.error_message.as_deref())?;
        (self.has_missed_answer, self.coordinator) = before;
        self.take(&response)
    }

    fn request(&self, member_epoch: i32) -> StreamsGroupHeartbeatRequest<'static> {
        StreamsGroupHeartbeatRequest {
            group_id: Cow::Owned(self.options.group.clone()),
            member_id: Cow::Owned(self.options.member.clone()),
            member_epoch,
            ..StreamsGroupHeartbeatRequest::default()
        }
    }

    fn heartbeat_request(&self, stored: Option<&BTreeMap<StreamsTask, i64>>) -> StreamsGroupHeartbeatRequest<'static> {
        let offset = |((subtopology, partition), offset): (&StreamsTask, &i64)| TaskOffset {
            subtopology_id: Cow::Owned(subtopology.clone()),
            partition: *partition,
            offset: *offset,
            ..TaskOffset::default()
        };
        let mut request = StreamsGroupHeartbeatRequest {
            active_tasks: Some(listed(&self.owned.active)),
            standby_tasks: Some(listed(&self.owned.standby)),
            warmup_tasks: Some(listed(&self.owned.warmup)),
            task_offsets: stored.map(|stored| stored.iter().map(offset).collect()),
            ..self.request(self.epoch)
        };
        if self.epoch == JOIN {
            request.rebalance_timeout_ms =
                i32::try_from(self.options.rebalance_timeout.as_millis()).unwrap_or(i32::MAX);
            request.process_id = Some(Cow::Owned(self.options.process.clone()));
            request.topology = Some(self.options.topology.clone());
            request.client_tags = Some(Vec::new());
        }
        request
    }

    fn take(&mut self, response: &StreamsGroupHeartbeatResponse<'_>) -> Result<(), Error> {
        self.epoch = response.member_epoch;
        self.interval = Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());
        // Without lists, the tasks are those from before.
        if response.active_tasks.is_some() {
            self.assigned = StreamsAssignment {
                active: tasks(response.active_tasks.as_deref()),
                standby: tasks(response.standby_tasks.as_deref()),
                warmup: tasks(response.warmup_tasks.as_deref()),
            };
        }
        self.take_status(response.status.as_deref().unwrap_or_default())
    }

    /// A coordinator may not have heard yet of a topic that was just made, so its complaints are borne for a while.
    fn take_status(&mut self, all: &[response::Status<'_>]) -> Result<(), Error> {
        self.is_delayed = all.iter().any(|status| status.status_code == ASSIGNMENT_DELAYED);
        let shutdown = all.iter().find(|status| status.status_code == SHUTDOWN_APPLICATION);
        let unready =
            all.iter().find(|status| (STALE_TOPOLOGY..=MISSING_INTERNAL_TOPICS).contains(&status.status_code));
        self.unready_since = unready.map(|_| self.unready_since.unwrap_or_else(Instant::now));
        let has_lasted = self.unready_since.is_some_and(|since| since.elapsed() > self.client.options().api_timeout);
        match shutdown.or(unready.filter(|_| has_lasted)) {
            Some(status) => Err(Error::Invalid(format!("{}: {}", self.what("work in"), status.status_detail))),
            None => Ok(()),
        }
    }
}

fn listed(tasks: &BTreeSet<StreamsTask>) -> Vec<TaskIds<'static>> {
    let mut listed: BTreeMap<&String, Vec<i32>> = BTreeMap::new();
    tasks.iter().for_each(|(subtopology, partition)| listed.entry(subtopology).or_default().push(*partition));
    let of = |(id, partitions): (&String, _)| TaskIds {
        subtopology_id: Cow::Owned(id.clone()),
        partitions,
        ..TaskIds::default()
    };
    listed.into_iter().map(of).collect()
}

fn tasks(listed: Option<&[response::TaskIds<'_>]>) -> BTreeSet<StreamsTask> {
    let listed = listed.unwrap_or_default().iter();
    listed.flat_map(|of| of.partitions.iter().map(|partition| (of.subtopology_id.to_string(), *partition))).collect()
}
