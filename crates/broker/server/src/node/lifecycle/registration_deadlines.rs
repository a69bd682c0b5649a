//! Decides when a node warns that the controllers have not accepted its registration, and when it gives up.
//!
//! A node waits indefinitely for unreachable controllers, because machines start in any order. Kafka times out in that
//! case too.

use types::{ErrorCode, Monotonic};

/// Delay before the first warning (ms). Longer than an election or the expiry of the previous incarnation's session.
const FIRST_WARNING_DELAY_MS: i64 = 5_000;
/// Interval between warnings (ms).
const WARNING_INTERVAL_MS: i64 = 30_000;

/// Registration errors that only an operator can resolve.
const PERMANENT_ERRORS: [ErrorCode; 3] =
    [ErrorCode::DuplicateBrokerRegistration, ErrorCode::InconsistentClusterId, ErrorCode::UnsupportedVersion];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureAction {
    Wait,
    Warn,
    GiveUp,
}

/// The deadlines for one run of consecutive registration failures.
#[derive(Default)]
pub(super) struct RegistrationDeadlines {
    next_warning_at: Option<Monotonic>,
    rejected_since: Option<Monotonic>,
}

impl RegistrationDeadlines {
    /// Decides what to do after registration failed with `code`. Never gives up if `limit_ms` is `None`.
    pub(super) fn on_failure(&mut self, now: Monotonic, code: ErrorCode, limit_ms: Option<i64>) -> FailureAction {
        self.rejected_since = PERMANENT_ERRORS.contains(&code).then(|| self.rejected_since.unwrap_or(now));
        if self.rejected_since.zip(limit_ms).is_some_and(|(since, limit_ms)| now >= since.plus_millis(limit_ms)) {
            return FailureAction::GiveUp;
        }
        if now < *self.next_warning_at.get_or_insert(now.plus_millis(FIRST_WARNING_DELAY_MS)) {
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
    use super::Monotonic;
    use super::RegistrationDeadlines;

    #[test]
    fn warns_periodically_and_gives_up_only_on_persistent_rejection() {
        let (absent, duplicate) = (ErrorCode::NotController, ErrorCode::DuplicateBrokerRegistration);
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
            let now = Monotonic(0).plus_millis(seconds * 1_000);
            assert_eq!(deadlines.on_failure(now, code, limit_ms), action, "after {seconds} s");
        }
    }
}
