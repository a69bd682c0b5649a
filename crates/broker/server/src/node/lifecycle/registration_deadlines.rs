//! Decides when a node warns that the controllers have not accepted its registration, and when it gives up.
//! If the controllers are unreachable, the node waits indefinitely, because machines may start in any order. Kafka
//! differs here: it gives up after a timeout even when the controllers are only unreachable.

use types::{ErrorCode, MonotonicTime};

/// How long (ms) registration must keep failing before the first warning. The delay is long enough for a controller
/// election to finish, or for this broker's session from before a restart to expire.
const FIRST_WARNING_DELAY_MS: i64 = 5_000;
/// Interval between warnings (ms).
const WARNING_INTERVAL_MS: i64 = 30_000;

/// Registration errors that only an operator can resolve.
const PERMANENT_ERRORS: [ErrorCode; 3] = [
    ErrorCode::DuplicateBrokerRegistration,
    ErrorCode::InconsistentClusterId,
    ErrorCode::UnsupportedVersion,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureAction {
    Wait,
    Warn,
    GiveUp,
}

/// Tracks when to warn and when to give up during a series of consecutive registration failures.
#[derive(Default)]
pub(super) struct RegistrationDeadlines {
    next_warning_at: Option<MonotonicTime>,
    rejected_since: Option<MonotonicTime>,
}

impl RegistrationDeadlines {
    /// Decides what to do after registration failed with `code`. Never gives up if `limit_ms` is `None`.
    pub(super) fn on_failure(
        &mut self,
        now: MonotonicTime,
        code: ErrorCode,
        limit_ms: Option<i64>,
    ) -> FailureAction {
        if PERMANENT_ERRORS.contains(&code) {
            let rejected_since = *self.rejected_since.get_or_insert(now);
            if let Some(limit_ms) = limit_ms
                && now >= rejected_since.plus_millis(limit_ms)
            {
                return FailureAction::GiveUp;
            }
        } else {
            self.rejected_since = None;
        }

        let next_warning_at = *self
            .next_warning_at
            .get_or_insert(now.plus_millis(FIRST_WARNING_DELAY_MS));
        if now < next_warning_at {
            return FailureAction::Wait;
        }

        self.next_warning_at = Some(now.plus_millis(WARNING_INTERVAL_MS));
        FailureAction::Warn
    }
}

#[cfg(test)]
mod tests {
    use super::ErrorCode;
    use super::FailureAction::GiveUp;
    use super::FailureAction::Wait;
    use super::FailureAction::Warn;
    use super::MonotonicTime;
    use super::RegistrationDeadlines;

    #[test]
    fn registration_times_out_only_while_the_controller_keeps_rejecting_it() {
        let (absent, duplicate) = (
            ErrorCode::NotController,
            ErrorCode::DuplicateBrokerRegistration,
        );
        let mut deadlines = RegistrationDeadlines::default();
        for (seconds, code, limit_ms, action) in [
            (0, duplicate, Some(60_000), Wait),
            (5, absent, Some(60_000), Warn),
            (34, absent, Some(60_000), Wait),
            (100, absent, Some(60_000), Warn),
            (101, duplicate, Some(60_000), Wait),
            (161, duplicate, None, Warn),
            (161, duplicate, Some(60_000), GiveUp),
        ] {
            let now = MonotonicTime(0).plus_millis(seconds * 1_000);
            assert_eq!(
                deadlines.on_failure(now, code, limit_ms),
                action,
                "after {seconds} s"
            );
        }
    }
}
