//! Records on each partition why it cannot be replicated, and logs the problems that last.

use super::{FetchError, Fetcher};
use network::PeerError;
use partition::partition::Partition;
use protocol::replica_status::ReplicaCondition;
use std::fmt::Display;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

impl Fetcher {
    /// Records a problem of one partition. The next successful fetch of the partition clears it.
    pub(super) fn report_problem(&self, partition: &Partition, detail: &str) {
        let now = self.deps.context.clock.monotonic();
        let leader = self.leader;

        let should_log =
            partition.on_fetch_problem(now, leader, ReplicaCondition::FetchFailed, detail.into());
        if should_log {
            tracing::warn!(partition = %partition.tp, %leader, error = %detail, "cannot replicate the partition");
        }
    }

    /// Records the error code that the leader returned for a partition.
    pub(super) fn report_leader_error(&self, partition: &Partition, code: Option<ErrorCode>) {
        let code = code.unwrap_or(ErrorCode::UnknownServerError);
        self.report_problem(partition, &format!("the leader returned {}", code.name()));
    }

    /// Records a failure to append to or truncate a log.
    pub(super) fn report_local_error(&self, partition: &Partition, error: &ApiError) {
        // A response that arrives after a leader change or topic deletion is not an error.
        let is_expected = matches!(
            error.code,
            ErrorCode::NotLeaderOrFollower | ErrorCode::UnknownTopicOrPartition
        );
        if !is_expected {
            tracing::error!(partition = %partition.tp, %error, "replica fetch failed");
        }

        let now = self.deps.context.clock.monotonic();
        partition.on_fetch_problem(
            now,
            self.leader,
            ReplicaCondition::FetchFailed,
            Arc::from(&*error.message),
        );
    }

    /// Reports a fetch that has failed as a whole, and adapts the next ones.
    pub(super) fn on_fetch_error(&mut self, error: FetchError) {
        match error {
            FetchError::NoListener => {
                let listener = &self.deps.context.inter_broker_listener;
                let reason = format!("the leader has no listener named {listener}");
                self.report_failed_request(ReplicaCondition::LeaderUnreachable, &reason);
            }
            FetchError::Unencodable(error) => {
                self.report_failed_request(ReplicaCondition::FetchFailed, &error);
            }
            FetchError::NoResponse(error) => {
                if error == PeerError::TimedOut {
                    self.response_limit.on_timeout();
                }

                self.report_failed_request(ReplicaCondition::LeaderUnreachable, &error);
            }
            FetchError::Rejected(code) => {
                // If the session was evicted because it grew too large, growing another one would end the same way.
                self.session.is_denied |= code == ErrorCode::FetchSessionIdNotFound;

                tracing::debug!(leader = %self.leader, ?code, "fetch session with the leader ended");
                self.report_failed_request(ReplicaCondition::FetchFailed, &code.name());
            }
        }
    }

    /// Records a failed Fetch request on every partition in the session, and logs one line for all of them.
    pub(super) fn report_failed_request(&self, cause: ReplicaCondition, error: &dyn Display) {
        let now = self.deps.context.clock.monotonic();
        let leader = self.leader;
        let detail: Arc<str> = match self.deps.context.broker_address(leader) {
            Some(address) => format!("{address}: {error}").into(),
            None => error.to_string().into(),
        };

        let mut partitions = 0_usize;
        let mut should_log = false;
        for followed in self.partitions.values() {
            if followed.session_position.is_none() {
                continue;
            }

            let is_due =
                followed
                    .partition
                    .on_fetch_problem(now, leader, cause, Arc::clone(&detail));
            should_log |= is_due;
            partitions += 1;
        }

        if should_log {
            tracing::warn!(%leader, partitions, error = %detail, "cannot fetch from the leader");
        }
    }
}
