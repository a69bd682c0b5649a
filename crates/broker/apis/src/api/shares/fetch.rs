//! ShareFetch: processes a member's acknowledgements and acquires new records for it. Waits for `min_bytes`, as Fetch
//! does.

mod read;
mod respond;
mod tiered;

use super::acknowledged::{AcknowledgeResults, AcknowledgingMember, PendingShareAcks};
use super::{check_place, member};
use crate::Broker;
use crate::request::caller::Caller;
use crate::request::session::Session;
use coordinator_runtime::shares::{Held, Settings};
use network::{ConnContext, Reply};
use partition::partition::{Event, Signal};
use protocol::messages::share_fetch_request::ShareFetchRequest;
use read::{Attempt, RecordAcquirer};
use remote_log_runtime as tiers;
use share_coordinator::Key;
use share_coordinator::partition::{Acknowledgement, AcquireMode, Wish};
use share_coordinator::sessions::{FINAL, FIRST, Place};
use std::borrow::Cow;
use std::sync::Arc;
use tiered::Brought;
use types::{ErrorCode, Monotonic, Refusal};

/// The KIP-1206 acquire mode in which a member never gets more records than it requested.
const RECORD_LIMIT: i8 = 1;
/// The maximum number of tiered storage reads per request. Everything read stays in memory until the response is sent.
const BRINGS_MAX: usize = 8;

/// A partition that a member reads.
struct Target {
    place: Place,
    held: Result<Arc<Held>, Refusal>,
}

/// A ShareFetch whose session has been opened or continued.
struct Plan {
    group: Arc<str>,
    settings: Settings,
    targets: Vec<Target>,
    wish: Wish,
    bytes_min: usize,
    bytes_max: usize,
    deadline: Monotonic,
    /// Whether the request opens the session, in which case the response lists all partitions.
    is_first: bool,
    /// Whether the session closes once the response is ready.
    is_last: bool,
}

pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    cx: &mut ConnContext<Session>,
    request: &ShareFetchRequest<'_>,
) -> Reply {
    let named = request.topics.iter().map(|topic| topic.partitions.len().max(1)).sum();
    if let Err(reason) = crate::api::check_named(named) {
        return Reply::Close(reason.into());
    }
    let (plan, settling) = match begin(broker, caller, cx, request) {
        Ok(begun) => begun,
        Err(refusal) if refusal.code == ErrorCode::ShareSessionLimitReached => {
            return refuse_later(broker, caller, request, refusal);
        }
        Err(refusal) => return caller.refuse(request, &refusal),
    };
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Later(Box::pin(async move {
        let fetch = wait(&broker, &caller, &plan);
        let (attempt, told) = tokio::join!(fetch, settling_done(settling));
        if plan.is_last {
            broker.coordinators.shares.leave(&broker.coordinators, &plan.group, &plan.wish.member, None);
        }
        let answer = respond::encode(&broker.context, &caller, &plan, attempt, told);
        answer.inspect_err(|reason| tracing::error!(%reason, "failed to encode the ShareFetch response")).ok()
    }))
}

async fn settling_done(settling: Option<PendingShareAcks>) -> AcknowledgeResults {
    match settling {
        Some(settling) => settling.done().await,
        None => AcknowledgeResults::new(),
    }
}

/// Delays the error for a client that cannot get a session yet, because it retries immediately.
fn refuse_later(broker: &Arc<Broker>, caller: &Caller, request: &ShareFetchRequest<'_>, refusal: Refusal) -> Reply {
    use protocol::wire::Request;
    let response = request.refused(caller.version(), &refusal);
    let deadline = broker.context.clock.monotonic().plus_millis(i64::from(request.max_wait_ms));
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Later(Box::pin(async move {
        broker.manager.wait(caller.timers(), &Signal::default(), deadline).await;
        caller.later(&response)
    }))
}

/// Checks that a lock renewal does not also ask for records or wait for them.
fn check_renewal(request: &ShareFetchRequest<'_>) -> Result<(), Refusal> {
    let limits = [
        ("maxBytes", request.max_bytes),
        ("minBytes", request.min_bytes),
        ("maxRecords", request.max_records),
        ("maxWaitMs", request.max_wait_ms),
    ];
    let wrong = limits.iter().filter(|(_, limit)| request.is_renew_ack && *limit != 0);
    let wrong: String = wrong.map(|(name, _)| format!("{name} must be set to 0, ")).collect();
    if wrong.is_empty() {
        return Ok(());
    }
    Err(Refusal::new(ErrorCode::InvalidRequest, format!("{wrong}if isRenewAck is true.")))
}

fn begin(
    broker: &Arc<Broker>,
    caller: &Caller,
    cx: &mut ConnContext<Session>,
    request: &ShareFetchRequest<'_>,
) -> Result<(Plan, Option<PendingShareAcks>), Refusal> {
    let (group, member) = member(&broker.context, caller, request.group_id.as_deref(), request.member_id.as_deref())?;
    check_renewal(request)?;
    let (group, member): (Arc<str>, Arc<str>) = (group.into(), member.into());
    let epoch = request.share_session_epoch;
    let has_said = request.topics.iter().flat_map(|topic| &topic.partitions);
    let has_said = has_said.into_iter().any(|partition| !partition.acknowledgement_batches.is_empty());
    let places = places(broker, cx, request, &group, &member, has_said)?;
    let image = broker.context.image();
    let settling = has_said.then(|| {
        let is_renewal = request.is_renew_ack;
        let speaker = AcknowledgingMember {
            coordinators: &broker.coordinators,
            caller,
            image: &image,
            group: &group,
            member: &member,
            is_renewal,
        };
        speaker.say(said(request))
    });
    let places = if epoch == FINAL || request.is_renew_ack { Vec::new() } else { places };
    let target = |place: Place| {
        let key = Key { group: Arc::clone(&group), topic: place.0, partition: place.1 };
        let held = check_place(caller, &image, place)
            .and_then(|()| broker.coordinators.shares.hold(&broker.coordinators, &key));
        Target { place, held }
    };
    let is_limited = request.share_acquire_mode == RECORD_LIMIT;
    let of_quota = broker.throttle.answer_bytes_max(caller);
    let bytes_max =
        usize::try_from(request.max_bytes).unwrap_or(0).min(broker.context.config.fetch_bytes_max).min(of_quota);
    let plan = Plan {
        settings: broker.coordinators.shares.settings(&image, &group),
        targets: places.into_iter().map(target).collect(),
        wish: Wish {
            member,
            mode: if is_limited { AcquireMode::RecordLimit } else { AcquireMode::BatchOptimized },
            records_max: i64::from(request.max_records),
            batch_size: i64::from(request.batch_size),
        },
        bytes_min: usize::try_from(request.min_bytes).unwrap_or(0).min(bytes_max),
        bytes_max,
        deadline: broker.context.clock.monotonic().plus_millis(i64::from(request.max_wait_ms)),
        is_first: epoch == FIRST,
        is_last: epoch == FINAL,
        group,
    };
    Ok((plan, settling))
}

/// Returns the session's current partitions. Each request starts with a different one, so that none is starved.
fn places(
    broker: &Arc<Broker>,
    cx: &mut ConnContext<Session>,
    request: &ShareFetchRequest<'_>,
    group: &Arc<str>,
    member: &Arc<str>,
    has_said: bool,
) -> Result<Vec<Place>, Refusal> {
    let named = request
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|partition| (topic.topic_id, partition.partition_index)));
    let named: Vec<Place> = named.collect();
    match request.share_session_epoch {
        FIRST if has_said => Err(Refusal::new(
            ErrorCode::InvalidRequest,
            "the first request of a share session cannot contain acknowledgements",
        )),
        FIRST => {
            let connection = cx.session.shares(&broker.coordinators);
            broker.coordinators.shares.sessions().begin(group, member, named.clone(), connection.number())?;
            connection.add(group, member);
            Ok(named)
        }
        epoch => {
            let forgotten = request.forgotten_topics_data.iter();
            let forgotten = forgotten.flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index)));
            let forgotten: Vec<Place> = forgotten.collect();
            let mut places = broker.coordinators.shares.sessions().go_on(group, member, epoch, &named, &forgotten)?;
            let turn = usize::try_from(epoch).unwrap_or(0).checked_rem(places.len()).unwrap_or(0);
            places.rotate_left(turn);
            Ok(places)
        }
    }
}

fn said(request: &ShareFetchRequest<'_>) -> impl Iterator<Item = (Place, Vec<Acknowledgement>)> {
    let with_words = |partition: &&protocol::messages::share_fetch_request::FetchPartition| {
        !partition.acknowledgement_batches.is_empty()
    };
    request.topics.iter().flat_map(move |topic| {
        topic.partitions.iter().filter(with_words).map(|partition| {
            let batches = partition.acknowledgement_batches.iter().map(|batch| Acknowledgement {
                first: batch.first_offset,
                last: batch.last_offset,
                said: batch.acknowledge_types.clone(),
            });
            ((topic.topic_id, partition.partition_index), batches.collect())
        })
    })
}

/// Waits until enough records can be acquired or the deadline passes.
async fn wait(broker: &Arc<Broker>, caller: &Caller, plan: &Plan) -> Attempt {
    let signal = Arc::new(Signal::default());
    let _watch = Watch { targets: &plan.targets, signal: &signal };
    let mut brought: Vec<Brought> = Vec::new();
    loop {
        // Watch first, then read, so that a change between the two is seen by one of them.
        for held in plan.targets.iter().filter_map(|target| target.held.as_ref().ok()) {
            held.partition.watch(&signal, Event::Visible);
            held.watch(&signal);
        }
        let is_over = broker.context.clock.monotonic() >= plan.deadline;
        let has_failed = brought.iter().any(|brought| brought.read.is_err());
        // Tiered storage is always read once. Another member may acquire those records first, so it is read again as
        // long as there is time and the store works.
        let may_bring = brought.is_empty() || (brought.len() < BRINGS_MAX && !is_over && !has_failed);
        let attempt = RecordAcquirer::new(&broker.coordinators, plan, &brought).take(is_over, may_bring);
        if let Some(lacks) = attempt.lacks {
            // Nothing has been acquired yet.
            brought.push(tiered::bring(broker, caller, plan, lacks).await);
            continue;
        }
        if is_over || attempt.is_enough(plan) {
            if has_failed && attempt.bytes == 0 {
                tiers::pause_after_failure(&broker.manager, caller.timers(), plan.deadline).await;
            }
            return attempt;
        }
        broker.manager.wait(caller.timers(), &signal, plan.deadline).await;
    }
}

/// A guard that unregisters the signal from all waiter lists however the wait ends.
struct Watch<'w> {
    targets: &'w [Target],
    signal: &'w Arc<Signal>,
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        for held in self.targets.iter().filter_map(|target| target.held.as_ref().ok()) {
            held.partition.forget(self.signal);
            held.forget(self.signal);
        }
    }
}

/// Returns the error's message, unless it is empty.
fn message(refusal: &Refusal) -> Option<Cow<'static, str>> {
    Some(refusal.message.clone()).filter(|message| !message.is_empty())
}
