//! Disk reports: how a broker tells the controller that a log directory may be unfit to lead.
//!
//! Like [log reports](crate::LogReport), they travel in a tagged field of an otherwise empty AssignReplicasToDirs
//! request. The value is a version byte and the threshold, followed by the ID, a byte that is 1 for a full disk, and
//! the latency of each directory. Durations are `uint32` milliseconds.

use crate::log_report::take;
use protocol::custom_tagged_fields::DISK_REPORT_TAG;
use protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use protocol::wire::UnknownTags;
use std::time::Duration;
use types::{ApiError, BrokerEpoch, ErrorCode, NodeId, Uuid};

const FORMAT_VERSION: u8 = 0;
/// The encoded latency of a directory that has completed no sync.
const NOT_MEASURED: u32 = u32::MAX;
/// The maximum number of log directories in a report.
const MAX_REPORTED_DIRS: usize = 1_024;

/// The state of a broker's online log directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskReport {
    /// The broker's `thalweg.disk.slow.threshold.ms`. If it is zero, no directory is demoted as slow.
    pub slow_threshold: Duration,
    /// The directories.
    pub dirs: Vec<LogDirReport>,
}

/// The state of one log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogDirReport {
    /// The directory's ID.
    pub directory: Uuid,
    /// Whether the directory rejects producers for lack of space.
    pub is_full: bool,
    /// The mean duration of the syncs since the previous report, or `None` if none has completed.
    pub sync_latency: Option<Duration>,
}

impl DiskReport {
    /// Returns whether a directory is full or may be slow, so that the controller needs frequent reports.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        let may_be_slow =
            |latency: Duration| !self.slow_threshold.is_zero() && latency >= self.slow_threshold;

        self.dirs
            .iter()
            .any(|dir| dir.is_full || dir.sync_latency.is_some_and(may_be_slow))
    }

    /// Builds the request that delivers this report.
    #[must_use]
    pub fn build_request(&self, node: NodeId, epoch: BrokerEpoch) -> AssignReplicasToDirsRequest {
        let mut bytes = vec![FORMAT_VERSION];
        bytes.extend(to_millis(self.slow_threshold).to_be_bytes());

        for dir in self.dirs.iter().take(MAX_REPORTED_DIRS) {
            let latency_ms = dir.sync_latency.map_or(NOT_MEASURED, to_millis);
            bytes.extend(dir.directory.0.to_be_bytes());
            bytes.push(u8::from(dir.is_full));
            bytes.extend(latency_ms.to_be_bytes());
        }

        AssignReplicasToDirsRequest {
            broker_id: node.0,
            broker_epoch: epoch.0,
            unknown_tags: UnknownTags::single(DISK_REPORT_TAG, bytes),
            ..AssignReplicasToDirsRequest::default()
        }
    }

    /// Parses the value of the tagged field.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, ApiError> {
        Self::try_decode(bytes).ok_or_else(|| {
            let reason = "the disk report is malformed, too large or of an unknown version";
            ApiError::new(ErrorCode::InvalidRequest, reason)
        })
    }

    fn try_decode(mut bytes: &[u8]) -> Option<Self> {
        if take(&mut bytes)? != [FORMAT_VERSION] {
            return None;
        }
        let slow_threshold = from_millis(u32::from_be_bytes(take(&mut bytes)?));

        let mut dirs = Vec::new();
        while !bytes.is_empty() {
            if dirs.len() == MAX_REPORTED_DIRS {
                return None;
            }

            let directory = Uuid(u128::from_be_bytes(take(&mut bytes)?));
            let is_full = take(&mut bytes)? == [1];
            let sync_latency = match u32::from_be_bytes(take(&mut bytes)?) {
                NOT_MEASURED => None,
                millis => Some(from_millis(millis)),
            };
            dirs.push(LogDirReport {
                directory,
                is_full,
                sync_latency,
            });
        }

        Some(Self {
            slow_threshold,
            dirs,
        })
    }
}

fn to_millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(NOT_MEASURED)
}

fn from_millis(millis: u32) -> Duration {
    Duration::from_millis(u64::from(millis))
}

#[cfg(test)]
mod tests {
    use super::{DISK_REPORT_TAG, DiskReport, LogDirReport, MAX_REPORTED_DIRS};
    use std::time::Duration;
    use types::{BrokerEpoch, NodeId, Uuid};

    #[test]
    fn report_is_rejected_if_truncated_too_large_or_of_another_version() {
        let idle = LogDirReport {
            directory: Uuid(700),
            is_full: true,
            sync_latency: None,
        };
        let busy = LogDirReport {
            directory: Uuid(701),
            is_full: false,
            sync_latency: Some(Duration::from_millis(12)),
        };
        let report = DiskReport {
            slow_threshold: Duration::from_millis(500),
            dirs: vec![idle, busy],
        };

        let request = report.build_request(NodeId(1), BrokerEpoch(1));
        let bytes = request.unknown_tags.get(DISK_REPORT_TAG).unwrap();
        assert_eq!(DiskReport::decode(bytes).unwrap(), report);

        let truncated = bytes[..bytes.len() - 1].to_vec();
        let too_large = [bytes, &bytes[5..].repeat(MAX_REPORTED_DIRS)].concat();
        let other_version = [&[1], &bytes[1..]].concat();
        for invalid in [Vec::new(), truncated, too_large, other_version] {
            assert!(DiskReport::decode(&invalid).is_err());
        }
    }
}
