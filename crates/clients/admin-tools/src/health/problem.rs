//! The problems that a health check reports, and their severities.

use protocol::replica_status::ReplicaProgress;
use serde::{Serialize, Serializer};

/// How serious a health problem is. The most serious sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthSeverity {
    /// A partition has no leader or fails requests, a broker does not respond or has a full or stalled disk, or the
    /// cluster has no active controller or too few brokers for its offsets topic.
    Outage,
    /// A partition has fewer in-sync replicas than `min.insync.replicas`, so it rejects writes with `acks=all`.
    UnderMinIsr,
    /// Clients are served, but a node, replica or mirror needs attention.
    Degraded,
    /// Clients are served, and a replica is catching up without help.
    Recovering,
    /// The cluster works, but something needs action, such as a certificate that expires soon or a failed SQL query.
    Advisory,
}

impl HealthSeverity {
    /// Returns `critical`, `error` or `warning`.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            HealthSeverity::Outage | HealthSeverity::UnderMinIsr => "critical",
            HealthSeverity::Degraded => "error",
            HealthSeverity::Recovering | HealthSeverity::Advisory => "warning",
        }
    }

    /// Returns whether the [label](HealthSeverity::label) is `warning`.
    #[must_use]
    pub fn is_warning(self) -> bool {
        self >= HealthSeverity::Recovering
    }
}

impl Serialize for HealthSeverity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.label())
    }
}

/// A problem with a broker, controller, partition or mirror, with its cause and a suggested fix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HealthProblem {
    /// How serious the problem is.
    pub severity: HealthSeverity,
    /// The affected entity, such as `broker 3`, `rides-0` or `mirror legacy`.
    pub subject: String,
    /// The topic, if the subject is a partition.
    #[serde(skip)]
    pub topic: Option<String>,
    /// A description of the problem, such as "has no leader". Appending it to `subject` gives a complete sentence.
    pub reason: String,
    /// The error or setting behind the problem, if known.
    pub detail: Option<String>,
    /// The combined progress of the partition's out-of-sync replicas. Apache Kafka brokers do not report it.
    #[serde(serialize_with = "serialize_progress")]
    pub progress: Option<ReplicaProgress>,
    /// The suggested fix.
    pub fix: String,
}

impl HealthProblem {
    /// Creates a problem without a topic, detail or progress.
    #[must_use]
    pub fn new(
        severity: HealthSeverity,
        subject: impl Into<String>,
        reason: impl Into<String>,
        fix: impl Into<String>,
    ) -> HealthProblem {
        HealthProblem {
            severity,
            subject: subject.into(),
            topic: None,
            reason: reason.into(),
            detail: None,
            progress: None,
            fix: fix.into(),
        }
    }

    /// Returns the problem to report when there is no active controller. In that state, the cluster metadata cannot
    /// change.
    #[must_use]
    pub fn no_active_controller() -> HealthProblem {
        HealthProblem::new(
            HealthSeverity::Outage,
            "the metadata quorum",
            "has no leader: no majority of the controllers is reachable, so the state of brokers and partitions may be \
             out of date",
            "start the controllers; each node's log lists the controllers it cannot reach. As a last resort, if a \
             majority is lost for good, see `thalweg storage recover-metadata --help`",
        )
    }
}

fn serialize_progress<S: Serializer>(
    progress: &Option<ReplicaProgress>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Progress {
        lag_records: i64,
        bytes_per_second: i64,
        lag_decrease_per_minute: i64,
        idle_ms: i64,
    }

    let progress = progress.map(|progress| Progress {
        lag_records: progress.lag_records,
        bytes_per_second: progress.bytes_per_second,
        lag_decrease_per_minute: progress.lag_decrease_per_minute,
        idle_ms: progress.idle_ms,
    });
    progress.serialize(serializer)
}
