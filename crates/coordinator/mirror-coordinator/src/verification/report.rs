//! The findings of a verification.

use config::NameFilter;
use protocol::messages::verify_mirror_response::{
    MirrorCheckCount, MirrorFinding, VerifyMirrorResponse,
};
use protocol::mirror::MirrorCheck;

/// The number of findings of each check and severity that a report lists. It counts the others.
const MAX_LISTED_FINDINGS: i64 = 100;
/// The number of characters of a message. Names and errors come from the source.
const MAX_MESSAGE_CHARS: usize = 1_000;

/// Whether a finding fails the verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// It does not.
    Warning,
    /// It would, but the operator has accepted it.
    Accepted,
    /// It does.
    Difference,
}

/// One result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The check.
    pub check: MirrorCheck,
    /// The topic, group, ACL resource or schema subject.
    pub name: String,
    /// The severity.
    pub severity: Severity,
    /// The description.
    pub message: String,
}

impl Finding {
    /// Creates a finding. A difference that the mirror's `differences.accepted` matches is accepted.
    #[must_use]
    pub fn new(
        accepted: &NameFilter,
        check: MirrorCheck,
        name: &str,
        severity: Severity,
        message: &str,
    ) -> Finding {
        let printable = message.chars().filter(|c| !c.is_control());
        let mut finding = Finding {
            check,
            name: name.to_owned(),
            severity,
            message: printable.take(MAX_MESSAGE_CHARS).collect(),
        };

        if severity == Severity::Difference && accepted.matches(&finding.key()) {
            finding.severity = Severity::Accepted;
            finding.message.insert_str(0, "accepted: ");
        }

        finding
    }

    /// Returns the message of a difference, and how to continue in spite of it.
    #[must_use]
    pub fn with_advice(&self) -> String {
        format!(
            "{}. To continue anyway, add {} to the mirror's differences.accepted",
            self.message,
            self.key()
        )
    }

    fn key(&self) -> String {
        format!("{}:{}", self.check.name(), self.name)
    }
}

/// The results of the checks of one verification.
#[derive(Debug)]
pub struct Report {
    accepted: NameFilter,
    counts: Vec<MirrorCheckCount<'static>>,
    findings: Vec<Finding>,
}

impl Report {
    /// Creates a report of these `checks`, in which the `accepted` differences are only warnings.
    #[must_use]
    pub fn new(checks: &[MirrorCheck], accepted: NameFilter) -> Report {
        let counts = checks.iter().map(|check| MirrorCheckCount {
            check: check.name().into(),
            ..MirrorCheckCount::default()
        });

        Report {
            accepted,
            counts: counts.collect(),
            findings: Vec::new(),
        }
    }

    /// Counts items that a check has compared.
    pub fn count(&mut self, check: MirrorCheck, compared: usize) {
        self.counts_of(check).compared += compared as i64;
    }

    /// Counts items that a check could not compare.
    pub fn count_skipped(&mut self, check: MirrorCheck, skipped: usize) {
        self.counts_of(check).skipped += skipped as i64;
    }

    /// Adds a finding about the topic, group, ACL resource or subject `name`.
    pub fn add(&mut self, check: MirrorCheck, name: &str, severity: Severity, message: String) {
        let finding = Finding::new(&self.accepted, check, name, severity, &message);

        let counts = self.counts_of(check);
        let count = match finding.severity {
            Severity::Difference => &mut counts.differences,
            Severity::Warning | Severity::Accepted => &mut counts.warnings,
        };
        *count += 1;

        if *count <= MAX_LISTED_FINDINGS {
            self.findings.push(finding);
        }
    }

    /// Returns the listed findings of one severity.
    pub fn findings(&self, severity: Severity) -> impl Iterator<Item = &Finding> {
        self.findings
            .iter()
            .filter(move |finding| finding.severity == severity)
    }

    /// Returns whether the verification has failed.
    #[must_use]
    pub fn has_differences(&self) -> bool {
        self.counts.iter().any(|counts| counts.differences > 0)
    }

    /// Converts the report to a response without ranges.
    #[must_use]
    pub fn into_response(self) -> VerifyMirrorResponse<'static> {
        let findings = self.findings.into_iter().map(|finding| MirrorFinding {
            check: finding.check.name().into(),
            name: finding.name.into(),
            is_difference: finding.severity == Severity::Difference,
            message: finding.message.into(),
            ..MirrorFinding::default()
        });

        VerifyMirrorResponse {
            checks: self.counts,
            findings: findings.collect(),
            ..VerifyMirrorResponse::default()
        }
    }

    fn counts_of(&mut self, check: MirrorCheck) -> &mut MirrorCheckCount<'static> {
        let counts = self
            .counts
            .iter_mut()
            .find(|counts| counts.check == check.name());

        counts.expect("the report was created for this check")
    }
}
