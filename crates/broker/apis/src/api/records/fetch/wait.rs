//! Responds to a Fetch request immediately, or once enough records have arrived.

use super::{response, tiered};
use crate::Broker;
use crate::api::records::fetch::attempt::FetchAttempt;
use crate::api::records::fetch::plan::FetchPlan;
use crate::request::awaited_commits::COMMIT_WAIT_MS_MAX;
use crate::request::caller::Caller;
use crate::request::session::Session;
use network::Reply;
use protocol::messages::fetch_request::FetchRequest;
use std::sync::Arc;
use std::time::Duration;
use telemetry::RequestPhase;
use types::{ApiError, MonotonicTime};

/// Applies the request to its session, and responds as soon as there are enough records.
pub(super) fn read_or_wait(
    broker: &Arc<Broker>,
    caller: &Caller,
    connection: Option<&mut Session>,
    request: &FetchRequest<'_>,
) -> Reply {
    let plan = match FetchPlan::from_request(broker, caller, connection, request) {
        Ok(plan) => plan,
        Err(code) => {
            let reason = "the client's fetch session does not match the broker's";
            return caller.reply_error(request, &ApiError::new(code, reason));
        }
    };

    // A follower sends an empty, sessionless Fetch to make this node complete its delayed fetch early.
    let is_nudge = plan.is_replica && plan.session.id() == 0 && plan.targets.is_empty();
    if is_nudge && let Some(follower) = plan.follower {
        broker.delayed_follower_fetches.complete(follower.node);
    }

    let started = broker.context.clock.monotonic();
    let previous_outcomes = Vec::new();
    let attempt = FetchAttempt::run(broker, &plan, previous_outcomes, &[]);
    if !attempt.can_complete(&plan) || attempt.is_tiered {
        return respond_later(broker, caller, plan, attempt, started);
    }

    let response = response::encode(broker, caller, &plan, attempt);
    record_latency(broker, &plan, started, Duration::ZERO);

    match response {
        Ok(outgoing) => Reply::Ready(outgoing),
        Err(reason) => Reply::Close(reason.into()),
    }
}

/// Waits for more records or for tiered storage, and then responds. `started` is the time of the first attempt.
pub(super) fn respond_later(
    broker: &Arc<Broker>,
    caller: &Caller,
    mut plan: FetchPlan,
    mut attempt: FetchAttempt,
    started: MonotonicTime,
) -> Reply {
    let wait_started = broker.context.clock.monotonic();
    let deadline = wait_started.plus_millis(i64::from(plan.max_wait_ms));
    let broker = Arc::clone(broker);
    let caller = caller.clone();

    // Register the delayed fetch now, before the future is first polled. The follower may immediately send a second,
    // empty Fetch that asks this node to complete the delayed one early. See `follower_fetches`.
    let registration = plan.follower.map(|follower| {
        broker
            .delayed_follower_fetches
            .register(follower.node, plan.session.signal())
    });

    Reply::Deferred(Box::pin(async move {
        let _registration = registration;
        if !attempt.is_tiered {
            attempt = wait_for_bytes(&broker, &caller, &mut plan, attempt, deadline).await;
        }

        let wait_ended = broker.context.clock.monotonic();
        let waited = wait_ended.since(wait_started);
        caller.trace(|trace| trace.enter_at(RequestPhase::Process, wait_ended));

        let attempt =
            tiered::fetch_remote(&broker, caller.timers(), &plan, attempt, deadline).await;
        let response = response::encode(&broker, &caller, &plan, attempt);
        record_latency(&broker, &plan, started, waited);

        response
            .inspect_err(|reason| tracing::error!(%reason, "failed to encode the Fetch response"))
            .ok()
    }))
}

/// Records the latency of a consumer's fetch. `waited` is the time spent waiting for new records, which the consumer
/// has asked for and which is therefore not latency.
pub(super) fn record_latency(
    broker: &Broker,
    plan: &FetchPlan,
    started: MonotonicTime,
    waited: Duration,
) {
    if plan.is_consumer {
        let elapsed = broker.context.clock.monotonic().since(started);
        broker
            .context
            .metrics
            .consumer_fetch_seconds
            .local()
            .observe(elapsed.saturating_sub(waited));
    }
}

/// Waits until the fetch can complete or `deadline` passes. `attempt` has found too few bytes, and has therefore
/// watched its partitions.
pub(super) async fn wait_for_bytes(
    broker: &Broker,
    caller: &Caller,
    plan: &mut FetchPlan,
    mut attempt: FetchAttempt,
    deadline: MonotonicTime,
) -> FetchAttempt {
    let now = broker.context.clock.monotonic();
    let sync_deadline = now.plus_millis(COMMIT_WAIT_MS_MAX);

    loop {
        // A record produced with acks=1 is acknowledged before it is readable. The fetch waits for its sync even past
        // the client's deadline, so that the consumer receives it.
        let until = if attempt.waits_for_sync() {
            deadline.max(sync_deadline)
        } else {
            deadline
        };
        let is_woken = broker
            .replica_manager
            .wait_for_signal(caller.timers(), plan.session.signal(), until)
            .await;

        let Some(changed) = plan.take_changes(broker, caller) else {
            // Pass the notification on to the request that now uses the session.
            plan.session.signal().notify_one();
            return attempt;
        };
        attempt = FetchAttempt::run(broker, plan, attempt.outcomes, &changed);

        // Only followers send nudges, which ask this node to respond immediately.
        let is_nudged = plan.follower.is_some() && plan.session.signal().take_needs_recheck();
        if !is_woken || attempt.can_complete(plan) || attempt.is_tiered || is_nudged {
            return attempt;
        }
    }
}
