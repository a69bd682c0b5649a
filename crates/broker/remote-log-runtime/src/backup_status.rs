//! The state of the backup coordinator, which requests read and change too.

use protocol::messages::cluster_backup_response::BackupSummary;

/// The coordinator's state. It is reset when another broker becomes the coordinator.
#[derive(Default)]
pub(crate) struct BackupStatus {
    /// When this broker became the coordinator, in milliseconds since the Unix epoch. It is set once the broker has
    /// tried to read the latest backup.
    pub(crate) active_since_ms: Option<i64>,
    pub(crate) is_requested: bool,
    pub(crate) is_running: bool,
    pub(crate) latest: Option<BackupSummary<'static>>,
    pub(crate) failure: Option<String>,
}
