//! The result of one check of `thalweg doctor`.

use admin_tools::HealthFinding;
use cli_common::output::format_bytes;

/// A disk is reported as a problem if the fraction of its space that is free falls below this value.
pub(super) const MIN_FREE_DISK_RATIO: f64 = 0.1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FindingSeverity {
    /// A problem that already prevents something from working.
    Error,
    /// A problem that may cause a failure later, or behavior that the user does not expect.
    Warning,
}

/// A diagnosed problem, with its cause and suggested fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) severity: FindingSeverity,
    pub(super) subject: String,
    pub(super) cause: String,
    pub(super) fix: String,
}

impl Finding {
    pub(super) fn error(
        subject: impl Into<String>,
        cause: impl Into<String>,
        fix: impl Into<String>,
    ) -> Finding {
        Finding {
            severity: FindingSeverity::Error,
            subject: subject.into(),
            cause: cause.into(),
            fix: fix.into(),
        }
    }

    pub(super) fn warning(
        subject: impl Into<String>,
        cause: impl Into<String>,
        fix: impl Into<String>,
    ) -> Finding {
        Finding {
            severity: FindingSeverity::Warning,
            ..Finding::error(subject, cause, fix)
        }
    }

    pub(super) fn from_health(finding: HealthFinding) -> Finding {
        let cause = finding.text();
        if finding.severity.is_warning() {
            Finding::warning(finding.subject, cause, finding.fix)
        } else {
            Finding::error(finding.subject, cause, finding.fix)
        }
    }
}

pub(super) fn nearly_full_disk_finding(subject: String, free: u64, total: u64) -> Finding {
    let cause = format!(
        "only {} of {} is free; produce requests fail when the disk is full",
        format_bytes(free),
        format_bytes(total)
    );
    let fix = "add a disk. Otherwise find large topics with `thalweg topic describe`, and lower their retention or run \
               `thalweg topic trim`; both destroy their oldest records";
    Finding::warning(subject, cause, fix)
}

pub(super) fn default_log_dir_finding(node: i32, dir: impl std::fmt::Display) -> Finding {
    Finding::warning(
        format!("log dir {dir} of node {node}"),
        "log.dirs is not set, so the data is in a temporary directory, which the system may empty",
        "stop the node, move the directory to a persistent disk, and set log.dirs to its new path",
    )
}
