//! The health problem of a broker that does not age data by its own clock.

use super::problem::{HealthProblem, HealthSeverity};
use protocol::clock_problem::ClockProblem;
use protocol::custom_tagged_fields::CLOCK_PROBLEM_TAG;
use protocol::wire::UnknownTags;

/// Returns the problem that the `tags` of a broker's DescribeLogDirs response report, if any.
pub(super) fn diagnose(broker: i32, tags: &UnknownTags) -> Option<HealthProblem> {
    let problem = ClockProblem::from_bytes(tags.get(CLOCK_PROBLEM_TAG)?)?;

    let (severity, reason, fix) = match problem {
        ClockProblem::Outvoted { ahead_ms } => (
            HealthSeverity::Degraded,
            format!(
                "is {} the other nodes, so the broker deletes data by their time",
                difference(ahead_ms)
            ),
            "synchronize this clock with a time server, for example with chrony",
        ),
        ClockProblem::Disputed { ahead_ms } => (
            HealthSeverity::Degraded,
            format!(
                "is {} another node, so the broker holds back deletions by age to the earlier time",
                difference(ahead_ms)
            ),
            "synchronize the clocks of all brokers and controllers with a time server, for example with chrony",
        ),
        ClockProblem::Jumped { ahead_ms } => (
            HealthSeverity::Advisory,
            format!(
                "has jumped {} its previous time, so for 24 hours the broker holds back deletions by age to the \
                 earlier time",
                difference(ahead_ms)
            ),
            "if the clock is wrong, correct it before that time ends or the broker restarts",
        ),
        ClockProblem::Unconfirmed => (
            HealthSeverity::Degraded,
            "is confirmed by no other node, so the broker holds back all deletions by age"
                .to_owned(),
            "start another broker, or unregister the brokers that will not return",
        ),
    };

    let subject = format!("clock of broker {broker}");
    Some(HealthProblem::new(severity, subject, reason, fix))
}

/// Describes a difference between two clocks, such as `30 days ahead of`.
fn difference(ahead_ms: i64) -> String {
    let seconds = ahead_ms.unsigned_abs() as f64 / 1e3;
    let (count, unit) = [(86_400.0, "days"), (3_600.0, "hours"), (60.0, "minutes")]
        .into_iter()
        .map(|(unit_seconds, unit)| (seconds / unit_seconds, unit))
        .find(|(count, _)| *count >= 2.0)
        .unwrap_or((seconds, "seconds"));

    let direction = if ahead_ms < 0 { "behind" } else { "ahead of" };
    format!("{count:.0} {unit} {direction}")
}

#[cfg(test)]
mod tests {
    use super::{CLOCK_PROBLEM_TAG, ClockProblem, UnknownTags, diagnose};

    #[test]
    fn each_clock_problem_is_described() {
        for (problem, start) in [
            (
                ClockProblem::Outvoted {
                    ahead_ms: 2_591_999_900,
                },
                "is 30 days ahead of the other",
            ),
            (
                ClockProblem::Disputed { ahead_ms: -90_000 },
                "is 90 seconds behind another",
            ),
            (
                ClockProblem::Jumped {
                    ahead_ms: 7_200_000,
                },
                "has jumped 2 hours ahead of its",
            ),
            (ClockProblem::Unconfirmed, "is confirmed by no other"),
        ] {
            let tags = UnknownTags::single(CLOCK_PROBLEM_TAG, problem.to_bytes());
            let reason = diagnose(1, &tags).unwrap().reason;
            assert!(reason.starts_with(start), "{reason}");
        }
    }
}
