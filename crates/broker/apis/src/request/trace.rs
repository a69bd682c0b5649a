//! Follows one request through its phases, for the metrics and the slow-request log.
//!
//! ```text
//! Produce     queue ─► append ─► sync ─► replication ─► send
//! other APIs  queue ─► process ─► wait ─► send
//! ```
//!
//! A request is in exactly one phase at a time, so the phases add up to its whole time in the node. A trace ends when
//! the response has been sent, or when it is dropped because the connection has closed. The second case matters: a
//! client disconnects from precisely those requests that are too slow for it.

use crate::request::identity::Identity;
use crate::request::throttle::RequestAccounting;
use network::SendObserver;
use protocol::ApiKey;
use protocol::wire::Response;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use telemetry::{PhaseDurations, RequestKind, RequestPhase};
use types::{ErrorCode, MonotonicTime};

/// The APIs whose requests ask the node to wait, for new records or for other members. That wait is not slowness.
const LONG_POLL_APIS: [ApiKey; 5] = [
    ApiKey::Fetch,
    ApiKey::Replicate,
    ApiKey::ShareFetch,
    ApiKey::JoinGroup,
    ApiKey::SyncGroup,
];

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The response was sent, or there was none to send.
    Completed,
    /// The node closed the connection instead of responding.
    Closed,
    /// The connection ended before the response was sent.
    Disconnected,
}

/// The progress of one request. Its handler and its response share it.
pub(crate) struct RequestTrace {
    accounting: Rc<RequestAccounting>,
    key: Option<ApiKey>,
    kind: Cell<RequestKind>,
    request_bytes: usize,
    started: MonotonicTime,
    /// Known once the request's header has been decoded.
    client: OnceCell<Arc<Identity>>,
    /// What the request waits for. Set only while the slow-request log is enabled.
    subject: OnceCell<String>,
    /// The current phase and its start, or `None` once the trace has ended.
    current: Cell<Option<(RequestPhase, MonotonicTime)>>,
    durations: RefCell<PhaseDurations>,
}

impl RequestTrace {
    /// Starts the trace of a request that is handled from `now` on. `key` is `None` for an unknown API.
    pub(crate) fn start(
        accounting: Rc<RequestAccounting>,
        key: Option<ApiKey>,
        request_bytes: usize,
        queue_time: Duration,
        now: MonotonicTime,
    ) -> RequestTrace {
        let kind = key.map_or(RequestKind::Unknown, |key| RequestKind::Api(key.code()));
        let first_phase = match key {
            Some(ApiKey::Produce) => RequestPhase::Append,
            _ => RequestPhase::Process,
        };

        let mut durations = PhaseDurations::default();
        durations.add(RequestPhase::Queue, queue_time);

        RequestTrace {
            accounting,
            key,
            kind: Cell::new(kind),
            request_bytes,
            started: now,
            client: OnceCell::new(),
            subject: OnceCell::new(),
            current: Cell::new(Some((first_phase, now))),
            durations: RefCell::new(durations),
        }
    }

    /// Names the client in the slow-request log.
    pub(crate) fn set_client(&self, identity: &Arc<Identity>) {
        self.client.get_or_init(|| Arc::clone(identity));
    }

    /// Counts the request as `kind`, which its API key alone does not determine.
    pub(crate) fn set_kind(&self, kind: RequestKind) {
        self.kind.set(kind);
    }

    /// Names what the request waits for in the slow-request log. Calls `describe` only if that log is enabled.
    pub(crate) fn set_subject(&self, describe: impl FnOnce() -> String) {
        if self.accounting.metrics.requests.slow_threshold().is_some() {
            self.subject.get_or_init(describe);
        }
    }

    /// Starts `phase` now.
    pub(crate) fn enter(&self, phase: RequestPhase) {
        self.enter_at(phase, self.accounting.clock.monotonic());
    }

    /// Starts `phase` at a time in the past, but not before the start of the current phase.
    pub(crate) fn enter_at(&self, phase: RequestPhase, at: MonotonicTime) {
        let Some((previous, since)) = self.current.get() else {
            return;
        };

        self.durations.borrow_mut().add(previous, at.since(since));
        self.current.set(Some((phase, at.max(since))));
    }

    /// Records that the handler has returned without a response. Produce names its own phases.
    pub(crate) fn on_deferred(&self) {
        if matches!(self.current.get(), Some((RequestPhase::Process, _))) {
            self.enter(RequestPhase::Wait);
        }
    }

    /// Counts each error code that occurs in `response` once.
    #[cold]
    pub(crate) fn record_error_codes(&self, response: &impl Response) {
        let codes = RefCell::new(BTreeSet::new());
        // No code matches, so all of them are visited.
        response.has_error_matching(|code| {
            let code = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
            codes.borrow_mut().insert(code);
            false
        });

        for code in codes.into_inner() {
            if code != ErrorCode::None {
                self.accounting
                    .metrics
                    .requests
                    .record_error_code(self.kind.get(), code);
            }
        }
    }

    /// Counts the request, whose response is ready to be sent.
    pub(crate) fn on_response_ready(&self, failed: bool) {
        let now = self.count_request(failed);
        self.enter_at(RequestPhase::Send, now);
    }

    /// Counts the request, which succeeded but gets no response, and ends the trace.
    pub(crate) fn on_no_response(&self) {
        let failed = false;
        let now = self.count_request(failed);
        self.end(Outcome::Completed, now);
    }

    /// Counts the request, for which the node closes the connection instead of responding, and ends the trace.
    pub(crate) fn on_closed(&self) {
        let failed = true;
        let now = self.count_request(failed);
        self.end(Outcome::Closed, now);
    }

    /// Counts the request and its latency so far. Returns the current time.
    fn count_request(&self, failed: bool) -> MonotonicTime {
        let now = self.accounting.clock.monotonic();
        self.accounting
            .metrics
            .requests
            .record(self.kind.get(), now.since(self.started), failed);
        now
    }

    fn end(&self, outcome: Outcome, now: MonotonicTime) {
        let Some((phase, since)) = self.current.take() else {
            return;
        };
        self.durations.borrow_mut().add(phase, now.since(since));

        let requests = &self.accounting.metrics.requests;
        requests.record_phases(self.kind.get(), &self.durations.borrow());

        if let Some(threshold) = requests.slow_threshold()
            && self.latency() >= threshold
        {
            self.log_as_slow(outcome);
        }
    }

    /// Returns the time in all phases, except for a wait that the client has asked for.
    fn latency(&self) -> Duration {
        let is_long_poll = self.key.is_some_and(|key| LONG_POLL_APIS.contains(&key));

        self.durations
            .borrow()
            .iter()
            .filter(|(phase, _)| !(is_long_poll && *phase == RequestPhase::Wait))
            .map(|(_, duration)| duration)
            .sum()
    }

    /// Logs a warning with the time that the request spent in each phase.
    #[cold]
    fn log_as_slow(&self, outcome: Outcome) {
        let api = self
            .kind
            .get()
            .name(&|key| ApiKey::from_code(key).map(ApiKey::name));
        let phases: Vec<String> = self
            .durations
            .borrow()
            .iter()
            .map(|(phase, duration)| format!("{} {}", phase.name(), format_millis(duration)))
            .collect();

        tracing::warn!(
            %api,
            latency_ms = %format_millis(self.latency()),
            phases_ms = phases.join(", "),
            ?outcome,
            request_bytes = self.request_bytes,
            partitions = self.subject.get(),
            client = self.client.get().map(tracing::field::display),
            "slow request"
        );
    }
}

impl SendObserver for RequestTrace {
    fn on_sent(&self) {
        self.end(Outcome::Completed, self.accounting.clock.monotonic());
    }
}

impl Drop for RequestTrace {
    fn drop(&mut self) {
        if self.current.get().is_some() {
            self.end(Outcome::Disconnected, self.accounting.clock.monotonic());
        }
    }
}

impl fmt::Debug for RequestTrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestTrace")
            .field("kind", &self.kind.get())
            .field("current", &self.current.get())
            .finish_non_exhaustive()
    }
}

fn format_millis(duration: Duration) -> String {
    format!("{:.1}", duration.as_secs_f64() * 1e3)
}

#[cfg(test)]
mod tests;
