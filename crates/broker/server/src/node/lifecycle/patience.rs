//! Decides when a node warns that the controllers have not accepted its registration, and when it gives up.
//!
//! A node waits indefinitely for unreachable controllers, because machines start in any order. Kafka times out in that
//! case too.

use types::{ErrorCode, Monotonic};

/// Delay before the first warning (ms). Longer than an election or the expiry of the previous incarnation's session.
const QUIET_MS: i64 = 5_000;
/// Interval between warnings (ms).
const REPEAT_MS: i64 = 30_000;

/// Registration errors that only an operator can resolve.
const FOR_GOOD: [ErrorCode; 3] =
    [ErrorCode::DuplicateBrokerRegistration, ErrorCode::InconsistentClusterId, ErrorCode::UnsupportedVersion];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Wait,
    Warn,
    GiveUp,
}

/// The deadlines for one run of consecutive registration failures.
#[derive(Default)]
pub(super) struct RegistrationDeadlines {
    warns_at: Option<Monotonic>,
    refused_since: Option<Monotonic>,
}

impl RegistrationDeadlines {
    /// Decides what to do after registration failed with `code`. Never gives up if `limit_ms` is `None`.
    pub(super) fn judge(&mut self, now: Monotonic, code: ErrorCode, limit_ms: Option<i64>) -> Verdict {
        self.refused_since = FOR_GOOD.contains(&code).then(|| self.refused_since.unwrap_or(now));
        if self.refused_since.zip(limit_ms).is_some_and(|(since, limit_ms)| now >= since.plus_millis(limit_ms)) {
            return Verdict::GiveUp;
        }
        if now < *self.warns_at.get_or_insert(now.plus_millis(QUIET_MS)) {
            return Verdict::Wait;
        }
        self.warns_at = Some(now.plus_millis(REPEAT_MS));
        Verdict::Warn
    }
}

#[cfg(test)]
mod tests {
    use super::ErrorCode;
    use super::Monotonic;
    use super::RegistrationDeadlines;
    use super::Verdict::GiveUp;
    use super::Verdict::Wait;
    use super::Verdict::Warn;

    #[test]
    fn warns_periodically_and_gives_up_only_on_persistent_rejection() {
        let (absent, taken) = (ErrorCode::NotController, ErrorCode::DuplicateBrokerRegistration);
        let mut patience = RegistrationDeadlines::default();
        for (seconds, code, limit_ms, verdict) in [
            (0, taken, Some(60_000), Wait),
            (5, absent, Some(60_000), Warn),
            (34, absent, Some(60_000), Wait),
            (100, absent, Some(60_000), Warn),
            (101, taken, Some(60_000), Wait),
            (161, taken, None, Warn),
            (161, taken, Some(60_000), GiveUp),
        ] {
            let now = Monotonic(0).plus_millis(seconds * 1_000);
            assert_eq!(patience.judge(now, code, limit_ms), verdict, "after {seconds} s");
        }
    }
}
