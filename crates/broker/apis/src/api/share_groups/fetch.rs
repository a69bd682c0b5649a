//! ShareFetch: processes a member's acknowledgements and acquires new records for it. Waits for `min_bytes`, as Fetch
//! does.

mod plan;
mod read;
mod response;
mod tiered;

use super::acknowledgements::{AcknowledgeResults, AcknowledgingMember, PendingShareAcks};
use super::{check_partition, share_partition_key, validate_group_member};
use crate::Broker;
use crate::api::share_groups::fetch::plan::{ShareFetchPlan, ShareFetchTarget};
use crate::request::caller::Caller;
use crate::request::item_limit::check_partition_counts;
use crate::request::session::Session;
use metadata::MetadataImage;
use network::{ConnectionContext, Reply};
use partition::keys::partition_key;
use partition::partition::{PartitionEvent, WakeupSignal};
use protocol::messages::share_fetch_request::{FetchPartition, ShareFetchRequest};
use protocol::wire::Request;
use read::{AcquireAttempt, RecordAcquirer};
use remote_log_runtime as tiers;
use share_coordinator::partition::{Acknowledgement, AcquireMode, AcquireRequest};
use share_coordinator::sessions::{FINAL_EPOCH, INITIAL_EPOCH};
use std::sync::Arc;
use tiered::RemoteRead;
use types::{ApiError, ErrorCode, TopicIdPartition};

/// The KIP-1206 acquire mode in which a member gets whole batches.
const BATCH_OPTIMIZED: i8 = 0;
/// The KIP-1206 acquire mode in which a member never gets more records than it requested.
const RECORD_LIMIT: i8 = 1;
/// The maximum number of tiered storage reads per request. Everything read stays in memory until the response is sent.
const MAX_REMOTE_READS: usize = 8;

/// Applies a member's acknowledgements and acquires records for it. Responds once the acknowledgements are persisted
/// and the wait for records has ended.
pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    request: &ShareFetchRequest<'_>,
) -> Reply {
    let partition_counts = request.topics.iter().map(|topic| topic.partitions.len());
    if let Err(reason) = check_partition_counts(&broker.context.metrics.limits, partition_counts) {
        return Reply::Close(reason.into());
    }

    let (plan, pending_acks) = match prepare_fetch(broker, caller, cx, request) {
        Ok(prepared) => prepared,
        // The client retries this error immediately, so the delay is its only backoff.
        Err(error) if error.code == ErrorCode::ShareSessionLimitReached => {
            return delayed_error_reply(broker, caller, request, error);
        }
        Err(error) => return caller.reply_error(request, &error),
    };

    let broker = Arc::clone(broker);
    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let fetch = wait_for_records(&broker, &caller, &plan);
        let (attempt, ack_results) = tokio::join!(fetch, await_acks(pending_acks));

        // Ending the session releases the member's records, so its last acknowledgements come first.
        if plan.closes_session {
            broker.coordinators.share_partitions.end_member_session(
                &broker.coordinators,
                &plan.group,
                &plan.acquire_request.member,
                None,
            );
        }

        let response = response::encode(&broker.context, &caller, &plan, attempt, ack_results);
        response
            .inspect_err(
                |reason| tracing::error!(%reason, "failed to encode the ShareFetch response"),
            )
            .ok()
    }))
}

async fn await_acks(pending_acks: Option<PendingShareAcks>) -> AcknowledgeResults {
    match pending_acks {
        Some(pending_acks) => pending_acks.await_persisted().await,
        None => AcknowledgeResults::new(),
    }
}

/// Returns a delayed error reply for a client that cannot get a share session yet. The delay acts as a backoff, because
/// the client retries immediately.
fn delayed_error_reply(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &ShareFetchRequest<'_>,
    error: ApiError,
) -> Reply {
    let response = request.error_response(caller.version(), &error);
    let now = broker.context.clock.monotonic();
    let deadline = now.plus_millis(i64::from(request.max_wait_ms));

    let broker = Arc::clone(broker);
    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        broker
            .replica_manager
            .wait_for_signal(caller.timers(), &WakeupSignal::default(), deadline)
            .await;
        caller.encode_delayed(&response)
    }))
}

/// Checks the fields that say how records are acquired.
fn validate_acquisition(request: &ShareFetchRequest<'_>) -> Result<(), ApiError> {
    let reason = if request.max_records < 0 {
        format!(
            "maxRecords is {}, but must not be negative",
            request.max_records
        )
    } else if !matches!(request.share_acquire_mode, BATCH_OPTIMIZED | RECORD_LIMIT) {
        format!(
            "share acquire mode {} is unknown",
            request.share_acquire_mode
        )
    } else {
        return Ok(());
    };

    Err(ApiError::new(ErrorCode::InvalidRequest, reason))
}

/// Checks that a lock renewal does not also ask for records or wait for them.
fn validate_lock_renewal(request: &ShareFetchRequest<'_>) -> Result<(), ApiError> {
    if !request.is_renew_ack {
        return Ok(());
    }

    let limits = [
        ("maxBytes", request.max_bytes),
        ("minBytes", request.min_bytes),
        ("maxRecords", request.max_records),
        ("maxWaitMs", request.max_wait_ms),
    ];
    let violations: String = limits
        .iter()
        .filter(|(_, limit)| *limit != 0)
        .map(|(name, _)| format!("{name} must be set to 0, "))
        .collect();
    if violations.is_empty() {
        return Ok(());
    }

    Err(ApiError::new(
        ErrorCode::InvalidRequest,
        format!("{violations}if isRenewAck is true."),
    ))
}

/// Applies the request to its share session and applies its acknowledgements. Returns what to fetch, and the
/// acknowledgements that are being persisted.
fn prepare_fetch(
    broker: &Arc<Broker>,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    request: &ShareFetchRequest<'_>,
) -> Result<(ShareFetchPlan, Option<PendingShareAcks>), ApiError> {
    let (group, member) = validate_group_member(
        &broker.context,
        caller,
        request.group_id.as_deref(),
        request.member_id.as_deref(),
    )?;
    validate_lock_renewal(request)?;
    validate_acquisition(request)?;
    let group: Arc<str> = group.into();
    let member: Arc<str> = member.into();

    let partitions = session_partitions(broker, cx, request, &group, &member)?;
    let image = broker.context.image();

    let mut pending_acks = None;
    if has_acks(request) {
        let acknowledger = AcknowledgingMember {
            coordinators: &broker.coordinators,
            caller,
            image: &image,
            group: &group,
            member: &member,
            is_renewal: request.is_renew_ack,
        };
        pending_acks = Some(acknowledger.acknowledge(request_acks(request)));
    }

    let acquire_request = acquire_request(request, member);
    let mut plan = plan_without_targets(broker, caller, &image, request, group, acquire_request);

    let only_acknowledges = plan.closes_session || request.is_renew_ack;
    if !only_acknowledges {
        plan.targets = partitions
            .into_iter()
            .map(|tp| resolve_target(broker, caller, &image, &plan.group, tp))
            .collect();
    }
    Ok((plan, pending_acks))
}

/// Returns the limits and the deadline of a fetch, with no partitions to read yet.
fn plan_without_targets(
    broker: &Broker,
    caller: &Caller,
    image: &MetadataImage,
    request: &ShareFetchRequest<'_>,
    group: Arc<str>,
    acquire_request: AcquireRequest,
) -> ShareFetchPlan {
    let bytes_max = response_bytes_max(broker, caller, request);
    let settings = broker.coordinators.share_partitions.settings(image, &group);
    let now = broker.context.clock.monotonic();

    ShareFetchPlan {
        group,
        settings,
        targets: Vec::new(),
        acquire_request,
        bytes_min: usize::try_from(request.min_bytes)
            .unwrap_or(0)
            .min(bytes_max),
        bytes_max,
        deadline: now.plus_millis(i64::from(request.max_wait_ms)),
        opens_session: request.share_session_epoch == INITIAL_EPOCH,
        closes_session: request.share_session_epoch == FINAL_EPOCH,
    }
}

fn has_acks(request: &ShareFetchRequest<'_>) -> bool {
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.any(|partition| !partition.acknowledgement_batches.is_empty())
}

/// Returns the lowest of the request's limit, `fetch.max.bytes` and the client's quota.
fn response_bytes_max(broker: &Broker, caller: &Caller, request: &ShareFetchRequest<'_>) -> usize {
    usize::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(broker.context.config.fetch_bytes_max)
        .min(broker.throttle.max_response_bytes(caller))
}

/// Authorizes a partition, and looks up or starts to load the group's share partition for it.
fn resolve_target(
    broker: &Broker,
    caller: &Caller,
    image: &MetadataImage,
    group: &Arc<str>,
    topic_partition: TopicIdPartition,
) -> ShareFetchTarget {
    let coordinators = &broker.coordinators;
    let key = share_partition_key(group, topic_partition);
    let share_partition = check_partition(caller, image, topic_partition).and_then(|()| {
        coordinators
            .share_partitions
            .get_or_load(coordinators, &key)
    });

    ShareFetchTarget {
        topic_partition,
        share_partition,
    }
}

fn acquire_request(request: &ShareFetchRequest<'_>, member: Arc<str>) -> AcquireRequest {
    let mode = if request.share_acquire_mode == RECORD_LIMIT {
        AcquireMode::RecordLimit
    } else {
        AcquireMode::BatchOptimized
    };

    AcquireRequest {
        member,
        mode,
        records_max: i64::from(request.max_records),
        batch_size: i64::from(request.batch_size),
    }
}

/// Returns the partitions in the share session, in the order in which this request reads them.
fn session_partitions(
    broker: &Arc<Broker>,
    cx: &mut ConnectionContext<Session>,
    request: &ShareFetchRequest<'_>,
    group: &Arc<str>,
    member: &Arc<str>,
) -> Result<Vec<TopicIdPartition>, ApiError> {
    let share_partitions = &broker.coordinators.share_partitions;
    let epoch = request.share_session_epoch;
    let requested = requested_partitions(request);

    if epoch == INITIAL_EPOCH {
        if has_acks(request) {
            let reason = "the first request of a share session cannot contain acknowledgements";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }

        let connection = cx.session.share_members(&broker.coordinators);
        share_partitions.sessions().open(
            group,
            member,
            requested.clone(),
            connection.connection_id(),
        )?;
        connection.add(group, member);
        return Ok(requested);
    }

    let forgotten = forgotten_partitions(request);
    share_partitions
        .sessions()
        .update_partitions(group, member, epoch, &requested, &forgotten)
}

fn requested_partitions(request: &ShareFetchRequest<'_>) -> Vec<TopicIdPartition> {
    let mut partitions = Vec::new();

    for topic in &request.topics {
        for partition in &topic.partitions {
            partitions.push(partition_key(topic.topic_id, partition.partition_index));
        }
    }

    partitions
}

fn forgotten_partitions(request: &ShareFetchRequest<'_>) -> Vec<TopicIdPartition> {
    let mut partitions = Vec::new();

    for topic in &request.forgotten_topics_data {
        for index in &topic.partitions {
            partitions.push(partition_key(topic.topic_id, *index));
        }
    }

    partitions
}

/// Returns the acknowledgements of each partition that has any.
fn request_acks(
    request: &ShareFetchRequest<'_>,
) -> impl Iterator<Item = (TopicIdPartition, Vec<Acknowledgement>)> {
    request.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .filter(|partition| !partition.acknowledgement_batches.is_empty())
            .map(|partition| {
                let tp = partition_key(topic.topic_id, partition.partition_index);
                (tp, partition_acks(partition))
            })
    })
}

fn partition_acks(partition: &FetchPartition) -> Vec<Acknowledgement> {
    let batches = partition.acknowledgement_batches.iter();
    batches
        .map(|batch| Acknowledgement {
            first_offset: batch.first_offset,
            last_offset: batch.last_offset,
            ack_types: batch.acknowledge_types.clone(),
        })
        .collect()
}

/// Waits until enough records can be acquired or the deadline passes.
async fn wait_for_records(
    broker: &Arc<Broker>,
    caller: &Caller,
    plan: &ShareFetchPlan,
) -> AcquireAttempt {
    let signal = Arc::new(WakeupSignal::default());
    let watch = WatchGuard {
        targets: &plan.targets,
        signal: &signal,
    };
    let mut remote_reads: Vec<RemoteRead> = Vec::new();

    loop {
        // Register for notifications before reading. A change that happens in between is then either seen by the read
        // or triggers a notification.
        watch.register();

        let is_expired = broker.context.clock.monotonic() >= plan.deadline;

        let may_read_remote = may_read_remote(&remote_reads, is_expired);
        let acquirer = RecordAcquirer::new(&broker.coordinators, plan, &remote_reads);
        let room = broker.response_resources.client_room();
        let attempt = acquirer.acquire(room, is_expired, may_read_remote);
        if let Some(missing) = attempt.required_remote_read {
            // This attempt acquired no records, so the member holds no locks while it waits for the remote read.
            remote_reads.push(tiered::fetch_remote(broker, caller, plan, missing).await);
            continue;
        }

        if is_expired || attempt.should_respond(plan) {
            // Clients retry a failed read immediately, so the delay is their only backoff.
            if has_failed_read(&remote_reads) && attempt.bytes == 0 {
                tiers::delay_error_response(
                    &broker.replica_manager,
                    caller.timers(),
                    plan.deadline,
                )
                .await;
            }
            return attempt;
        }

        broker
            .replica_manager
            .wait_for_signal(caller.timers(), &signal, plan.deadline)
            .await;
    }
}

/// Returns whether a fetch may start another read from tiered storage.
fn may_read_remote(remote_reads: &[RemoteRead], is_expired: bool) -> bool {
    if remote_reads.is_empty() {
        return true;
    }

    // More reads may be needed, because another member can acquire the records before a read completes.
    remote_reads.len() < MAX_REMOTE_READS && !is_expired && !has_failed_read(remote_reads)
}

fn has_failed_read(remote_reads: &[RemoteRead]) -> bool {
    remote_reads.iter().any(|remote| remote.read.is_err())
}

/// A guard that removes the fetch's wake-up signal from all waiter lists when dropped.
struct WatchGuard<'w> {
    targets: &'w [ShareFetchTarget],
    signal: &'w Arc<WakeupSignal>,
}

impl WatchGuard<'_> {
    /// Registers the signal with each share partition and with its log.
    fn register(&self) {
        for share_partition in self
            .targets
            .iter()
            .flat_map(|target| &target.share_partition)
        {
            share_partition
                .partition
                .watch(self.signal, PartitionEvent::RecordsVisible);
            share_partition.watch(self.signal);
        }
    }
}

impl Drop for WatchGuard<'_> {
    fn drop(&mut self) {
        for share_partition in self
            .targets
            .iter()
            .flat_map(|target| &target.share_partition)
        {
            share_partition.partition.unwatch(self.signal);
            share_partition.unwatch(self.signal);
        }
    }
}
