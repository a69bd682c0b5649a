//! ShareFetch: processes a member's acknowledgements and acquires new records for it. Waits for `min_bytes`, as Fetch
//! does.

mod read;
mod response;
mod tiered;

use super::acknowledgements::{AcknowledgeResults, AcknowledgingMember, PendingShareAcks};
use super::{check_partition, validate_group_member};
use crate::Broker;
use crate::request::caller::Caller;
use crate::request::session::Session;
use coordinator_runtime::share_partitions::{HostedSharePartition, ShareGroupSettings};
use network::{ConnectionContext, Reply};
use partition::partition::{PartitionEvent, WakeupSignal};
use protocol::messages::share_fetch_request::ShareFetchRequest;
use read::{AcquireAttempt, RecordAcquirer};
use remote_log_runtime as tiers;
use share_coordinator::SharePartitionKey;
use share_coordinator::partition::{Acknowledgement, AcquireMode, AcquireRequest};
use share_coordinator::sessions::{FINAL_EPOCH, INITIAL_EPOCH, TopicIdPartition};
use std::borrow::Cow;
use std::sync::Arc;
use tiered::RemoteRead;
use types::{ApiError, ErrorCode, MonotonicTime};

/// The KIP-1206 acquire mode in which a member never gets more records than it requested.
const RECORD_LIMIT: i8 = 1;
/// The maximum number of tiered storage reads per request. Everything read stays in memory until the response is sent.
const MAX_REMOTE_READS: usize = 8;

/// A partition that a member reads.
struct ShareFetchTarget {
    topic_partition: TopicIdPartition,
    share_partition: Result<Arc<HostedSharePartition>, ApiError>,
}

/// The state of a ShareFetch request after its share session has been opened or looked up.
struct ShareFetchPlan {
    group: Arc<str>,
    settings: ShareGroupSettings,
    targets: Vec<ShareFetchTarget>,
    acquire_request: AcquireRequest,
    bytes_min: usize,
    bytes_max: usize,
    deadline: MonotonicTime,
    /// Whether the request opens the session, in which case the response lists all partitions.
    opens_session: bool,
    /// Whether the session closes once the response is ready.
    closes_session: bool,
}

pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    request: &ShareFetchRequest<'_>,
) -> Reply {
    let named = request
        .topics
        .iter()
        .map(|topic| topic.partitions.len().max(1))
        .sum();
    if let Err(reason) = crate::api::check_item_count(&broker.context.metrics.limits, named) {
        return Reply::Close(reason.into());
    }
    let (plan, settling) = match prepare_fetch(broker, caller, cx, request) {
        Ok(started) => started,
        Err(error) if error.code == ErrorCode::ShareSessionLimitReached => {
            return delayed_error_reply(broker, caller, request, error);
        }
        Err(error) => return caller.reply_error(request, &error),
    };
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let fetch = wait_for_records(&broker, &caller, &plan);
        let (attempt, ack_results) = tokio::join!(fetch, await_acks(settling));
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

async fn await_acks(settling: Option<PendingShareAcks>) -> AcknowledgeResults {
    match settling {
        Some(settling) => settling.await_persisted().await,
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
    use protocol::wire::Request;
    let response = request.error_response(caller.version(), &error);
    let deadline = broker
        .context
        .clock
        .monotonic()
        .plus_millis(i64::from(request.max_wait_ms));
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Deferred(Box::pin(async move {
        broker
            .replica_manager
            .wait_for_signal(caller.timers(), &WakeupSignal::default(), deadline)
            .await;
        caller.encode_delayed(&response)
    }))
}

/// Checks that a lock renewal does not also ask for records or wait for them.
fn validate_lock_renewal(request: &ShareFetchRequest<'_>) -> Result<(), ApiError> {
    let limits = [
        ("maxBytes", request.max_bytes),
        ("minBytes", request.min_bytes),
        ("maxRecords", request.max_records),
        ("maxWaitMs", request.max_wait_ms),
    ];
    let violations = limits
        .iter()
        .filter(|(_, limit)| request.is_renew_ack && *limit != 0);
    let violations: String = violations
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
    let (group, member): (Arc<str>, Arc<str>) = (group.into(), member.into());
    let epoch = request.share_session_epoch;
    let has_acks = request.topics.iter().flat_map(|topic| &topic.partitions);
    let has_acks = has_acks
        .into_iter()
        .any(|partition| !partition.acknowledgement_batches.is_empty());
    let partitions = session_partitions(broker, cx, request, &group, &member, has_acks)?;
    let image = broker.context.image();
    let settling = has_acks.then(|| {
        let is_renewal = request.is_renew_ack;
        let acker = AcknowledgingMember {
            coordinators: &broker.coordinators,
            caller,
            image: &image,
            group: &group,
            member: &member,
            is_renewal,
        };
        acker.acknowledge(request_acks(request))
    });
    let partitions = if epoch == FINAL_EPOCH || request.is_renew_ack {
        Vec::new()
    } else {
        partitions
    };
    let target = |topic_partition: TopicIdPartition| {
        let key = SharePartitionKey {
            group: Arc::clone(&group),
            topic: topic_partition.0,
            partition: topic_partition.1,
        };
        let share_partition = check_partition(caller, &image, topic_partition).and_then(|()| {
            broker
                .coordinators
                .share_partitions
                .get_or_load(&broker.coordinators, &key)
        });
        ShareFetchTarget {
            topic_partition,
            share_partition,
        }
    };
    let is_limited = request.share_acquire_mode == RECORD_LIMIT;
    let of_quota = broker.throttle.max_response_bytes(caller);
    let bytes_max = usize::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(broker.context.config.fetch_bytes_max)
        .min(of_quota);
    let plan = ShareFetchPlan {
        settings: broker
            .coordinators
            .share_partitions
            .settings(&image, &group),
        targets: partitions.into_iter().map(target).collect(),
        acquire_request: AcquireRequest {
            member,
            mode: if is_limited {
                AcquireMode::RecordLimit
            } else {
                AcquireMode::BatchOptimized
            },
            records_max: i64::from(request.max_records),
            batch_size: i64::from(request.batch_size),
        },
        bytes_min: usize::try_from(request.min_bytes)
            .unwrap_or(0)
            .min(bytes_max),
        bytes_max,
        deadline: broker
            .context
            .clock
            .monotonic()
            .plus_millis(i64::from(request.max_wait_ms)),
        opens_session: epoch == INITIAL_EPOCH,
        closes_session: epoch == FINAL_EPOCH,
        group,
    };
    Ok((plan, settling))
}

/// Returns the partitions in the share session. The order is rotated on each request, so that no partition is starved.
fn session_partitions(
    broker: &Arc<Broker>,
    cx: &mut ConnectionContext<Session>,
    request: &ShareFetchRequest<'_>,
    group: &Arc<str>,
    member: &Arc<str>,
    has_acks: bool,
) -> Result<Vec<TopicIdPartition>, ApiError> {
    let named = request.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|partition| (topic.topic_id, partition.partition_index))
    });
    let named: Vec<TopicIdPartition> = named.collect();
    match request.share_session_epoch {
        INITIAL_EPOCH if has_acks => Err(ApiError::new(
            ErrorCode::InvalidRequest,
            "the first request of a share session cannot contain acknowledgements",
        )),
        INITIAL_EPOCH => {
            let connection = cx.session.share_members(&broker.coordinators);
            broker.coordinators.share_partitions.sessions().open(
                group,
                member,
                named.clone(),
                connection.connection_id(),
            )?;
            connection.add(group, member);
            Ok(named)
        }
        epoch => {
            let forgotten = request.forgotten_topics_data.iter();
            let forgotten = forgotten.flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|index| (topic.topic_id, *index))
            });
            let forgotten: Vec<TopicIdPartition> = forgotten.collect();
            let mut partitions = broker
                .coordinators
                .share_partitions
                .sessions()
                .update_partitions(group, member, epoch, &named, &forgotten)?;
            let rotation = usize::try_from(epoch)
                .unwrap_or(0)
                .checked_rem(partitions.len())
                .unwrap_or(0);
            partitions.rotate_left(rotation);
            Ok(partitions)
        }
    }
}

fn request_acks(
    request: &ShareFetchRequest<'_>,
) -> impl Iterator<Item = (TopicIdPartition, Vec<Acknowledgement>)> {
    let with_words = |partition: &&protocol::messages::share_fetch_request::FetchPartition| {
        !partition.acknowledgement_batches.is_empty()
    };
    request.topics.iter().flat_map(move |topic| {
        topic.partitions.iter().filter(with_words).map(|partition| {
            let batches = partition
                .acknowledgement_batches
                .iter()
                .map(|batch| Acknowledgement {
                    first_offset: batch.first_offset,
                    last_offset: batch.last_offset,
                    ack_types: batch.acknowledge_types.clone(),
                });
            (
                (topic.topic_id, partition.partition_index),
                batches.collect(),
            )
        })
    })
}

/// Waits until enough records can be acquired or the deadline passes.
async fn wait_for_records(
    broker: &Arc<Broker>,
    caller: &Caller,
    plan: &ShareFetchPlan,
) -> AcquireAttempt {
    let signal = Arc::new(WakeupSignal::default());
    let _watch = WatchGuard {
        targets: &plan.targets,
        signal: &signal,
    };
    let mut remote_reads: Vec<RemoteRead> = Vec::new();
    loop {
        // Register for notifications before reading. A change that happens in between is then either seen by the read
        // or triggers a notification.
        for share_partition in plan
            .targets
            .iter()
            .filter_map(|target| target.share_partition.as_ref().ok())
        {
            share_partition
                .partition
                .watch(&signal, PartitionEvent::RecordsVisible);
            share_partition.watch(&signal);
        }
        let is_over = broker.context.clock.monotonic() >= plan.deadline;
        let has_failed = remote_reads
            .iter()
            .any(|remote_reads| remote_reads.read.is_err());
        // The first read from tiered storage is always allowed. More reads may be needed, because another member can
        // acquire the records before a read completes. Allow those until the deadline passes, a read fails or
        // `MAX_REMOTE_READS` is reached.
        let may_read_remote = remote_reads.is_empty()
            || (remote_reads.len() < MAX_REMOTE_READS && !is_over && !has_failed);
        let attempt = RecordAcquirer::new(&broker.coordinators, plan, &remote_reads)
            .acquire(is_over, may_read_remote);
        if let Some(missing) = attempt.required_remote_read {
            // This attempt acquired no records, so the member holds no locks while it waits for the remote read.
            remote_reads.push(tiered::fetch_remote(broker, caller, plan, missing).await);
            continue;
        }
        if is_over || attempt.should_respond(plan) {
            if has_failed && attempt.bytes == 0 {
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

/// A guard that removes the fetch's wake-up signal from all waiter lists when dropped.
struct WatchGuard<'w> {
    targets: &'w [ShareFetchTarget],
    signal: &'w Arc<WakeupSignal>,
}

impl Drop for WatchGuard<'_> {
    fn drop(&mut self) {
        for share_partition in self
            .targets
            .iter()
            .filter_map(|target| target.share_partition.as_ref().ok())
        {
            share_partition.partition.unwatch(self.signal);
            share_partition.unwatch(self.signal);
        }
    }
}

/// Returns the error's message, unless it is empty.
fn non_empty_message(error: &ApiError) -> Option<Cow<'static, str>> {
    Some(error.message.clone()).filter(|message| !message.is_empty())
}
