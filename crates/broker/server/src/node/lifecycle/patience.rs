//! Decides when a node warns that the controllers do not accept it, and when it gives up.
//!
//! A node waits for absent controllers without a limit, since machines start in any order. Kafka gives up then too.

use types::{ErrorCode, Monotonic};

/// An election, or the end of an earlier start's session, takes less than this.
const QUIET_MS: i64 = 5_000;
/// The time between two warnings.
const REPEAT_MS: i64 = 30_000;

/// The refusals that only an operator can end.
const FOR_GOOD: [ErrorCode; 3] =
    [ErrorCode::DuplicateBrokerRegistration, ErrorCode::InconsistentClusterId, ErrorCode::UnsupportedVersion];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Wait,
    Warn,
    GiveUp,
}

/// The deadlines of one unbroken series of failures.
#[derive(Default)]
pub(super) struct Patience {
    warns_at: Option<Monotonic>,
    refused_since: Option<Monotonic>,
}

impl Patience {
    /// The node is still not accepted, because of `code`. Without `limit_ms` it never gives up.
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
    use super::Patience;
    use super::Verdict::GiveUp;
    use super::Verdict::Wait;
    use super::Verdict::Warn;

    #[test]
    fn a_node_warns_now_and_then_and_gives_up_only_after_an_unbroken_refusal() {
        let (absent, taken) = (ErrorCode::NotController, ErrorCode::DuplicateBrokerRegistration);
        let mut patience = Patience::default();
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
