//! The health problems of a broker's certificates.

use super::problem::{HealthProblem, HealthSeverity};
use protocol::custom_tagged_fields::{CERTIFICATE_EXPIRY_TAG, REFUSED_SECURITY_CHANGE_TAG};
use protocol::wire::UnknownTags;
use types::Timestamp;

/// Returns the problems that the `tags` of a broker's DescribeLogDirs response report.
pub(super) fn diagnose(broker: i32, tags: &UnknownTags) -> Vec<HealthProblem> {
    let expiry = tags
        .get(CERTIFICATE_EXPIRY_TAG)
        .and_then(|value| expiry_problem(broker, value));
    let refusal = tags
        .get(REFUSED_SECURITY_CHANGE_TAG)
        .map(|value| refusal_problem(broker, value));

    expiry.into_iter().chain(refusal).collect()
}

/// Reports a certificate that has expired or soon will. `value` has the milliseconds that remain, as a big-endian
/// `i64`, followed by the certificate's location.
fn expiry_problem(broker: i32, value: &[u8]) -> Option<HealthProblem> {
    let (remaining_ms, location) = value.split_first_chunk()?;
    let remaining_ms = i64::from_be_bytes(*remaining_ms);
    let warning = tls::expiry_warning(Timestamp(0), Timestamp(remaining_ms))?;

    let severity = if remaining_ms < 0 {
        HealthSeverity::Degraded
    } else {
        HealthSeverity::Advisory
    };

    Some(HealthProblem::new(
        severity,
        format!("broker {broker}"),
        format!(
            "has a certificate that {warning}, in the {}",
            String::from_utf8_lossy(location)
        ),
        "replace the file, which needs no restart; for a cluster from `thalweg security init`, run `thalweg security \
         renew`",
    ))
}

fn refusal_problem(broker: i32, reason: &[u8]) -> HealthProblem {
    let problem = HealthProblem::new(
        HealthSeverity::Degraded,
        format!("broker {broker}"),
        "has refused its new TLS files or security settings, and still uses the previous ones",
        "fix or revert the change before you restart the broker, which would then use it without these checks",
    );

    HealthProblem {
        detail: Some(String::from_utf8_lossy(reason).into_owned()),
        ..problem
    }
}

#[cfg(test)]
mod tests {
    use super::{CERTIFICATE_EXPIRY_TAG, HealthSeverity, UnknownTags, diagnose};

    #[test]
    fn expiry_is_advisory_for_thirty_days_and_then_an_error() {
        let severity = |days: i64| {
            let value = [&(days * 86_400_000).to_be_bytes()[..], b"keystore"].concat();
            let problems = diagnose(1, &UnknownTags::single(CERTIFICATE_EXPIRY_TAG, value));

            problems.first().map(|problem| problem.severity)
        };

        assert_eq!(severity(30), None);
        assert_eq!(severity(29), Some(HealthSeverity::Advisory));
        assert_eq!(severity(-1), Some(HealthSeverity::Degraded));
    }
}
