//! Verifies the topics of a promotion once nothing else keeps it waiting.
//!
//! The verification is a task of its own, so that the other topics keep their recovery point. Its result counts only in
//! a later cycle, whose sample shows that the source has stayed idle.

use super::{MAX_MESSAGES, MirrorTask};
use crate::cluster::MirrorError;
use crate::task_guard::TaskGuard;
use crate::verification::{Purpose, Verification};
use mirror_coordinator::{Finding, Report, Severity};
use protocol::mirror::MirrorCheck;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::{Duration, Instant};

/// The time between two verifications that find differences.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const IN_PROGRESS: &str = "the mirror is comparing the two clusters";

/// The verification of one promotion.
#[derive(Default)]
pub(super) struct PromotionCheck {
    /// The version of the mirror that is being verified.
    mirror_version: i64,
    running: Option<RunningCheck>,
    /// The differences that the last verification has found, and when it ended.
    failure: Option<(Vec<String>, Instant)>,
    warnings: Vec<String>,
}

struct RunningCheck {
    result: oneshot::Receiver<Result<Report, MirrorError>>,
    _task: TaskGuard,
}

impl MirrorTask {
    /// Returns what a promotion is waiting for: its `other_blockers` if there are any, and otherwise the verification.
    /// Call it once in each cycle of a promotion.
    pub(super) fn verify_promotion(&mut self, other_blockers: Vec<String>) -> Vec<String> {
        // A result counts only if nothing has blocked or changed the promotion since its verification started.
        let is_same_promotion = self.promotion_check.mirror_version == self.mirror.version;
        if !other_blockers.is_empty() || !is_same_promotion {
            self.promotion_check = PromotionCheck {
                mirror_version: self.mirror.version,
                ..PromotionCheck::default()
            };
        }
        if !other_blockers.is_empty() {
            return other_blockers;
        }

        if let Some(result) = self.promotion_check.take_result() {
            self.promotion_check.record_result(result);
            if self.promotion_check.failure.is_none() {
                return Vec::new();
            }
        }

        if self.promotion_check.is_due() {
            self.promotion_check.running = Some(self.start_verification());
        }

        match &self.promotion_check.failure {
            Some((differences, _)) => differences.clone(),
            None => vec![IN_PROGRESS.to_owned()],
        }
    }

    /// Adds the warnings of the verification that has just passed, if there is one, to the report of the cutover.
    pub(super) fn note_verification_warnings(&mut self) {
        let warnings = std::mem::take(&mut self.promotion_check.warnings);

        self.core.stored.cutover_notes.extend(warnings);
    }

    /// Verifies the mirror's selection in a task of its own.
    fn start_verification(&self) -> RunningCheck {
        let manager = Arc::clone(&self.manager);
        let access = self.local_access.clone();
        let mirror = self.mirror.clone();

        let verify = async move {
            let selection = mirror.selection.clone();
            let verification =
                Verification::connect(&manager, &access, mirror, Purpose::Promotion).await?;
            Ok(verification.run(&selection).await?.report)
        };

        let (sender, result) = oneshot::channel();
        let task = self.manager.spawn(async move {
            // The promotion may have been canceled.
            drop(sender.send(verify.await));
        });
        RunningCheck {
            result,
            _task: TaskGuard(task),
        }
    }
}

/// Returns what the operator should know before starting the applications.
fn warnings_of(report: &Report) -> Vec<String> {
    // The mirror has its own notes about configs, and the ACLs of a cutover differ on purpose.
    let warnings = report
        .findings(Severity::Warning)
        .filter(|finding| matches!(finding.check, MirrorCheck::Groups | MirrorCheck::Schemas));

    let findings = report.findings(Severity::Accepted).chain(warnings);
    findings
        .take(MAX_MESSAGES / 2)
        .map(|finding| finding.message.clone())
        .collect()
}

impl PromotionCheck {
    /// Stores the warnings of a verification that has passed, or the differences of one that has not.
    fn record_result(&mut self, result: Result<Report, MirrorError>) {
        let differences = match result {
            Ok(report) if !report.has_differences() => {
                self.failure = None;
                self.warnings = warnings_of(&report);
                return;
            }
            Ok(report) => {
                let findings = report.findings(Severity::Difference);
                findings.map(Finding::with_advice).collect()
            }
            Err(error) => vec![format!("cannot compare the two clusters: {error}")],
        };
        self.failure = Some((differences, Instant::now()));
    }

    fn take_result(&mut self) -> Option<Result<Report, MirrorError>> {
        let result = self.running.as_mut()?.result.try_recv().ok()?;

        self.running = None;
        Some(result)
    }

    fn is_due(&self) -> bool {
        let is_resting = self
            .failure
            .as_ref()
            .is_some_and(|(_, ended_at)| ended_at.elapsed() < RETRY_INTERVAL);

        self.running.is_none() && !is_resting
    }
}
