//! Membership in a streams group (KIP-1071). The coordinator knows the topology and assigns tasks instead of
//! partitions.
//!
//! The caller runs its tasks from the time [`StreamsMembership::join`] returns until a heartbeat returns `false`. It
//! must then close its tasks before calling `join` again, because that call tells the coordinator that the revoked
//! tasks have been released.

use super::GroupMetadata;
use crate::client::{Client, INITIAL_BACKOFF, PoolId};
use crate::coordinator::CoordinatorKind;
use crate::error::Error;
use channel::Channel;
use protocol::messages::streams_group_heartbeat_request::{
    StreamsGroupHeartbeatRequest, TaskIds, TaskOffset, Topology,
};
use protocol::messages::streams_group_heartbeat_response::{
    self as response, StreamsGroupHeartbeatResponse,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::{Duration, Instant};
use types::ErrorCode;

/// The special member epochs that a heartbeat carries to join or leave the group.
const JOIN_GROUP_MEMBER_EPOCH: i32 = 0;
const LEAVE_GROUP_MEMBER_EPOCH: i32 = -1;
/// Status codes in a StreamsGroupHeartbeat response. Codes 0 to 3 are reasons why the topology cannot run.
const STATUS_STALE_TOPOLOGY: i8 = 0;
const STATUS_MISSING_INTERNAL_TOPICS: i8 = 3;
const SHUTDOWN_APPLICATION: i8 = 4;
const STATUS_ASSIGNMENT_DELAYED: i8 = 5;
/// The short heartbeat interval that a member uses while it is waiting for tasks. The member has to poll, because the
/// coordinator sends assignments only in heartbeat responses.
const FAST_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);

/// A task ID: the subtopology ID and the partition number.
pub type StreamsTask = (String, i32);

/// Configuration of a streams group member.
#[derive(Clone, Debug)]
pub struct StreamsMembershipOptions {
    /// `application.id`.
    pub group: String,
    /// The member ID. A process that restarts with the same ID gets its tasks back immediately.
    pub member: String,
    /// The process ID, shared by all members in one process.
    pub process: String,
    /// The topology, which must be the same for all members of the group.
    pub topology: Topology<'static>,
    /// How long the member may take to revoke tasks (`max.poll.interval.ms`).
    pub rebalance_timeout: Duration,
}

/// The tasks of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsAssignment {
    /// Tasks that the member processes.
    pub active: BTreeSet<StreamsTask>,
    /// Tasks whose state the member replicates.
    pub standby: BTreeSet<StreamsTask>,
    /// Tasks whose state the member replicates in preparation for running them.
    pub warmup: BTreeSet<StreamsTask>,
}

/// A member of a streams group.
pub struct StreamsMembership {
    client: Client,
    options: StreamsMembershipOptions,
    /// The cached node ID of the coordinator. Cleared when a request to it fails.
    coordinator: Option<i32>,
    /// Whether this member has sent a heartbeat. If so, the coordinator may have registered it even if no response has
    /// arrived.
    has_sent_heartbeat: bool,
    epoch: i32,
    /// The latest assignment from the coordinator. It may differ from `owned`, the tasks that the caller currently
    /// runs.
    assigned: StreamsAssignment,
    owned: StreamsAssignment,
    /// Whether a heartbeat response was lost. The lost response may have carried an assignment, and the coordinator
    /// sends that assignment again only if the member rejoins.
    has_missed_response: bool,
    is_assignment_delayed: bool,
    /// When the coordinator first reported that the topology cannot run.
    topology_not_ready_since: Option<Instant>,
    interval: Duration,
    next_heartbeat_at: Instant,
    /// The time until which this member uses `FAST_HEARTBEAT_INTERVAL`, because other members may still be handing
    /// tasks over to it.
    fast_heartbeats_until: Instant,
}

impl StreamsMembership {
    /// Creates a member on `client`. Call [`StreamsMembership::join`] first.
    #[must_use]
    pub fn new(client: Client, options: StreamsMembershipOptions) -> StreamsMembership {
        let now = Instant::now();
        StreamsMembership {
            client,
            options,
            coordinator: None,
            has_sent_heartbeat: false,
            epoch: JOIN_GROUP_MEMBER_EPOCH,
            assigned: StreamsAssignment::default(),
            owned: StreamsAssignment::default(),
            has_missed_response: false,
            is_assignment_delayed: false,
            topology_not_ready_since: None,
            interval: FAST_HEARTBEAT_INTERVAL,
            next_heartbeat_at: now,
            fast_heartbeats_until: now,
        }
    }

    /// Returns the identity to use in this member's offset commits.
    #[must_use]
    pub fn metadata(&self) -> GroupMetadata {
        let StreamsMembershipOptions { group, member, .. } = &self.options;
        GroupMetadata {
            group: group.clone(),
            member: member.clone(),
            generation: self.epoch,
            instance: None,
        }
    }

    /// Returns when [`StreamsMembership::heartbeat`] must be called next.
    #[must_use]
    pub fn next_heartbeat_at(&self) -> Instant {
        self.next_heartbeat_at
    }

    /// Returns whether the coordinator is delaying the assignment, as it does for a new group.
    #[must_use]
    pub fn is_assignment_delayed(&self) -> bool {
        self.is_assignment_delayed
    }

    /// Joins the group or acknowledges a new assignment, and returns the member's tasks. The result is empty if none
    /// are assigned yet. The caller must close all of its tasks first.
    ///
    /// `stored` tells the coordinator how up to date the member's local state is. It maps each task with local state to
    /// the sum of that task's changelog offsets.
    ///
    /// # Errors
    ///
    /// Returns GROUP_ID_NOT_FOUND if the group has members of another type, INVALID_REQUEST if it has a different
    /// topology, and UNSUPPORTED_VERSION or [`Error::is_unsupported`] if the cluster does not support streams groups.
    pub async fn join(
        &mut self,
        stored: &BTreeMap<StreamsTask, i64>,
    ) -> Result<StreamsAssignment, Error> {
        let mut retry = self.client.new_retry_state();

        loop {
            // A member that has missed a response must join again, because only then is its assignment resent.
            if self.has_missed_response || self.epoch == JOIN_GROUP_MEMBER_EPOCH {
                self.has_missed_response = false;
                self.epoch = JOIN_GROUP_MEMBER_EPOCH;
                self.assigned = StreamsAssignment::default();
            }
            // The caller has closed all its tasks, so the latest assignment can be acknowledged right away.
            self.owned.clone_from(&self.assigned);

            if let Err(error) = self.send_heartbeat(Some(stored)).await {
                retry.back_off(&self.error_context("join"), error).await?;
                continue;
            }

            let has_joined = self.epoch != JOIN_GROUP_MEMBER_EPOCH;
            if has_joined && self.assigned == self.owned {
                break;
            }
        }

        // Other members may still be handing tasks over, and those arrive only in heartbeat responses.
        self.fast_heartbeats_until = Instant::now() + 2 * self.interval;
        self.plan_heartbeat();
        Ok(self.assigned.clone())
    }

    /// Sends a heartbeat. Returns `false` if the caller must close its tasks and rejoin. The caller can still commit
    /// offsets before rejoining, unless the coordinator has removed the member.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator rejects the member or the topology cannot run.
    pub async fn heartbeat(&mut self) -> Result<bool, Error> {
        let epoch = self.epoch;
        match self.send_heartbeat(None).await {
            Ok(()) => {
                self.plan_heartbeat();
                // Require a rejoin after any epoch change, even if the tasks are the same, because a topic that the
                // tasks read may have gained partitions.
                Ok(self.epoch == epoch && self.assigned == self.owned && !self.has_missed_response)
            }
            Err(error) if error.is_retriable() => {
                tracing::debug!(%error, "heartbeat failed; retrying");
                self.next_heartbeat_at = Instant::now() + INITIAL_BACKOFF;
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }

    /// Leaves the group, so that other members need not wait for the session timeout. The member may rejoin afterwards.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator cannot be reached.
    pub async fn leave(&mut self) -> Result<(), Error> {
        if !self.has_sent_heartbeat {
            return Ok(());
        }
        self.epoch = JOIN_GROUP_MEMBER_EPOCH;

        let channel = self.coordinator_channel().await?;
        let request = self.base_heartbeat_request(LEAVE_GROUP_MEMBER_EPOCH);
        let frame = self.client.send(&channel, &request).await?;
        let response = frame.decode()?;

        match ErrorCode::from_code(response.error_code) {
            // The member is already out of the group, because its session has expired or it never joined.
            Some(ErrorCode::UnknownMemberId | ErrorCode::GroupIdNotFound) => Ok(()),
            _ => Error::check_error_code(
                self.error_context("leave"),
                response.error_code,
                response.error_message.as_deref(),
            ),
        }
    }

    fn plan_heartbeat(&mut self) {
        let now = Instant::now();
        let is_eager = self.is_assignment_delayed
            || self.topology_not_ready_since.is_some()
            || now < self.fast_heartbeats_until;

        let interval = if is_eager {
            self.interval.min(FAST_HEARTBEAT_INTERVAL)
        } else {
            self.interval
        };
        self.next_heartbeat_at = now + interval;
    }

    fn error_context(&self, action: &str) -> String {
        format!("cannot {action} streams group {}", self.options.group)
    }

    async fn coordinator_channel(&mut self) -> Result<Channel, Error> {
        // Take the coordinator out of the cache, and put it back only after connecting to it. If the connection fails,
        // the next call looks the coordinator up again.
        let node = match self.coordinator.take() {
            Some(node) => node,
            None => {
                self.client
                    .find_coordinator(CoordinatorKind::Group, &self.options.group)
                    .await?
            }
        };
        let channel = self.client.channel(PoolId::HEARTBEATS, node).await?;
        self.coordinator = Some(node);
        Ok(channel)
    }

    /// Sends a heartbeat and applies the response. Resets the epoch to [`JOIN_GROUP_MEMBER_EPOCH`] if the coordinator
    /// has removed the member.
    async fn send_heartbeat(
        &mut self,
        stored: Option<&BTreeMap<StreamsTask, i64>>,
    ) -> Result<(), Error> {
        let channel = self.coordinator_channel().await?;
        let request = self.heartbeat_request(stored);
        self.has_sent_heartbeat = true;

        // Assume the worst until a response arrives: mark the response as missed and clear the cached coordinator. Both
        // fields are restored after a successful response.
        let had_missed_response = std::mem::replace(&mut self.has_missed_response, true);
        let coordinator = self.coordinator.take();

        let frame = self.client.send(&channel, &request).await?;
        let response = frame.decode()?;

        let code = ErrorCode::from_code(response.error_code);
        let is_fenced = matches!(
            code,
            Some(
                ErrorCode::UnknownMemberId
                    | ErrorCode::FencedMemberEpoch
                    | ErrorCode::GroupIdNotFound
            )
        );
        // In response to a join, these codes are real errors. For example, GROUP_ID_NOT_FOUND then means that the
        // group has another type.
        if is_fenced && self.epoch != JOIN_GROUP_MEMBER_EPOCH {
            self.epoch = JOIN_GROUP_MEMBER_EPOCH;
            return Ok(());
        }

        let action = if self.epoch == JOIN_GROUP_MEMBER_EPOCH {
            "join"
        } else {
            "send a heartbeat to"
        };
        let message = response.error_message.as_deref();
        Error::check_error_code(self.error_context(action), response.error_code, message)?;

        self.has_missed_response = had_missed_response;
        self.coordinator = coordinator;
        self.apply_response(&response)
    }

    fn base_heartbeat_request(&self, member_epoch: i32) -> StreamsGroupHeartbeatRequest<'static> {
        StreamsGroupHeartbeatRequest {
            group_id: Cow::Owned(self.options.group.clone()),
            member_id: Cow::Owned(self.options.member.clone()),
            member_epoch,
            ..StreamsGroupHeartbeatRequest::default()
        }
    }

    fn heartbeat_request(
        &self,
        stored: Option<&BTreeMap<StreamsTask, i64>>,
    ) -> StreamsGroupHeartbeatRequest<'static> {
        let mut request = StreamsGroupHeartbeatRequest {
            active_tasks: Some(to_task_ids(&self.owned.active)),
            standby_tasks: Some(to_task_ids(&self.owned.standby)),
            warmup_tasks: Some(to_task_ids(&self.owned.warmup)),
            task_offsets: stored.map(to_task_offsets),
            ..self.base_heartbeat_request(self.epoch)
        };

        if self.epoch == JOIN_GROUP_MEMBER_EPOCH {
            request.rebalance_timeout_ms =
                i32::try_from(self.options.rebalance_timeout.as_millis()).unwrap_or(i32::MAX);
            request.process_id = Some(Cow::Owned(self.options.process.clone()));
            request.topology = Some(self.options.topology.clone());
            request.client_tags = Some(Vec::new());
        }

        request
    }

    fn apply_response(
        &mut self,
        response: &StreamsGroupHeartbeatResponse<'_>,
    ) -> Result<(), Error> {
        self.epoch = response.member_epoch;
        self.interval = Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());

        // Null task lists mean that the assignment is unchanged.
        if response.active_tasks.is_some() {
            self.assigned = StreamsAssignment {
                active: tasks_from_ids(response.active_tasks.as_deref()),
                standby: tasks_from_ids(response.standby_tasks.as_deref()),
                warmup: tasks_from_ids(response.warmup_tasks.as_deref()),
            };
        }

        self.apply_status(response.status.as_deref().unwrap_or_default())
    }

    /// Handles the status codes in a heartbeat response. If the coordinator reports that the topology cannot run, this
    /// returns an error only once that status has lasted longer than the API timeout. The status may be temporary,
    /// because the coordinator may not know about a newly created topic yet.
    fn apply_status(&mut self, statuses: &[response::Status<'_>]) -> Result<(), Error> {
        self.is_assignment_delayed = statuses
            .iter()
            .any(|status| status.status_code == STATUS_ASSIGNMENT_DELAYED);

        let not_ready_codes = STATUS_STALE_TOPOLOGY..=STATUS_MISSING_INTERNAL_TOPICS;
        let not_ready = statuses
            .iter()
            .find(|status| not_ready_codes.contains(&status.status_code));
        let not_ready_time = if not_ready.is_some() {
            self.topology_not_ready_since
                .get_or_insert_with(Instant::now)
                .elapsed()
        } else {
            self.topology_not_ready_since = None;
            Duration::ZERO
        };

        let shutdown = statuses
            .iter()
            .find(|status| status.status_code == SHUTDOWN_APPLICATION);
        if let Some(status) = shutdown {
            return Err(self.status_error(status));
        }

        match not_ready {
            Some(status) if not_ready_time > self.client.options().api_timeout => {
                Err(self.status_error(status))
            }
            _ => Ok(()),
        }
    }

    fn status_error(&self, status: &response::Status<'_>) -> Error {
        let context = self.error_context("run tasks in");
        Error::Invalid(format!("{context}: {}", status.status_detail))
    }
}

fn to_task_offsets(stored: &BTreeMap<StreamsTask, i64>) -> Vec<TaskOffset<'static>> {
    let offsets = stored
        .iter()
        .map(|((subtopology, partition), offset)| TaskOffset {
            subtopology_id: Cow::Owned(subtopology.clone()),
            partition: *partition,
            offset: *offset,
            ..TaskOffset::default()
        });
    offsets.collect()
}

fn to_task_ids(tasks: &BTreeSet<StreamsTask>) -> Vec<TaskIds<'static>> {
    let mut by_subtopology: BTreeMap<&String, Vec<i32>> = BTreeMap::new();
    for (subtopology, partition) in tasks {
        by_subtopology
            .entry(subtopology)
            .or_default()
            .push(*partition);
    }

    let task_ids = by_subtopology.into_iter().map(|(id, partitions)| TaskIds {
        subtopology_id: Cow::Owned(id.clone()),
        partitions,
        ..TaskIds::default()
    });
    task_ids.collect()
}

fn tasks_from_ids(listed: Option<&[response::TaskIds<'_>]>) -> BTreeSet<StreamsTask> {
    let mut tasks = BTreeSet::new();

    for task_ids in listed.unwrap_or_default() {
        for partition in &task_ids.partitions {
            tasks.insert((task_ids.subtopology_id.to_string(), *partition));
        }
    }
    tasks
}
