//! The audit log: JSON lines that record who did what, from where, and whether it was allowed.
//! Denied operations are always logged. `thalweg.audit.log.allowed` selects which allowed operations are logged.
//! A line with the key `change` describes what an allowed request changed.
//! Identical entries are merged. The first is written immediately, and all repeats within the same minute are written
//! as one more line with a count. A client that repeats a request a million times therefore produces two lines.
//! If the file cannot be written for a long time, lines are dropped. The number of dropped lines is logged once writing
//! works again.
//! On the file system of a log directory, the file counts as unwritable once the disk reserve is almost used up.
//! The file is reopened for each write, so you can rotate it by renaming it.

use crate::request::caller::Caller;
use authorizer::{AuthorizationResult, Operation, Resource};
use config::NodeConfig;
use log_dirs::{DiskWriter, LogDirHandle};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::fmt;
use std::fs::OpenOptions;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use types::{Clock, ConfigError, Timestamp};

/// The window within which identical entries are merged, in ms.
const DEDUP_WINDOW_MS: i64 = 60_000;
/// The maximum number of distinct audit entries that are tracked for deduplication. Entries beyond this limit are
/// written on every occurrence.
const MAX_DEDUP_ENTRIES: usize = 20_000;
/// The maximum bytes of lines buffered for writing.
const MAX_BUFFERED_BYTES: usize = 4 << 20;

/// The audit log of a node.
#[derive(Default)]
pub struct AuditLog(Option<EnabledAuditLog>);

struct EnabledAuditLog {
    path: PathBuf,
    logs_changes: bool,
    logs_reads: bool,
    hasher: RandomState,
    clock: Arc<dyn Clock>,
    state: Mutex<AuditBuffer>,
}

#[derive(Default)]
struct AuditBuffer {
    buffer: Vec<u8>,
    dropped_lines: u64,
    recent_lines: HashMap<u64, RecentAuditLine>,
}

/// An audit log line that was written recently, and how many times the same entry has occurred since then.
struct RecentAuditLine {
    written_at: Timestamp,
    line: Value,
    repeat_count: u64,
}

impl AuditLog {
    /// Creates the audit log from the node's config.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or if no authorizer is configured.
    pub(crate) fn new(config: &NodeConfig, clock: &Arc<dyn Clock>) -> Result<Self, ConfigError> {
        let Some(path) = config
            .value("thalweg.audit.log")
            .filter(|path| !path.is_empty())
        else {
            return Ok(Self(None));
        };
        if !config.has_authorizer {
            return Err(
                "thalweg.audit.log records authorizer decisions; also set authorizer.class.name"
                    .into(),
            );
        }
        let allowed = config
            .value("thalweg.audit.log.allowed")
            .unwrap_or_default();
        let audit = EnabledAuditLog {
            path: PathBuf::from(path),
            logs_changes: allowed != "none",
            logs_reads: allowed == "all",
            hasher: RandomState::new(),
            clock: Arc::clone(clock),
            state: Mutex::default(),
        };
        audit
            .write(&[])
            .map_err(|error| format!("failed to write the audit log {path}: {error}"))?;
        Ok(Self(Some(audit)))
    }

    /// Records an authorization decision.
    pub(crate) fn record(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
        result: &AuthorizationResult<'_>,
    ) {
        let Some(on) = self
            .0
            .as_ref()
            .filter(|on| on.should_log(operation, result.is_allowed))
        else {
            return;
        };
        on.record(&AuditEvent {
            principal: caller.principal(),
            host: caller.address(),
            client_id: caller.client_id(),
            listener: caller.listener(),
            api: caller.api_key().name(),
            operation,
            resource,
            is_allowed: result.is_allowed,
            decision_reason: &result.reason,
        });
    }

    /// Records a change that the caller has made. Such lines are never merged.
    pub(crate) fn record_change(&self, caller: &Caller, change: &str) {
        if let Some(on) = self
            .0
            .as_ref()
            .filter(|on| on.logs_changes && !caller.is_node())
        {
            let line = change_line(on.clock.wall_time(), caller, change);
            on.state.lock().buffer_line(&line);
        }
    }

    /// Records a change that an authorized caller requests with an API that applications also use routinely. Requests
    /// for the same `resource` are merged, and the line with their count describes the last one.
    pub(crate) fn record_requested_change(
        &self,
        caller: &Caller,
        resource: Resource<'_>,
        describe: impl FnOnce() -> String,
    ) {
        let Some(on) = self.0.as_ref().filter(|on| on.logs_changes) else {
            return;
        };
        let (principal, written_at) = (caller.principal(), on.clock.wall_time());
        let kind = (
            principal.principal_type,
            principal.name,
            caller.address(),
            caller.api_key().name(),
            resource.name,
        );
        let kind = on.hasher.hash_one(kind);
        let mut line = change_line(written_at, caller, &describe());
        line["resource"] = resource.to_string().into();
        let mut state = on.state.lock();
        match state.recent_lines.get_mut(&kind) {
            Some(known) => (known.line, known.repeat_count) = (line, known.repeat_count + 1),
            None => state.buffer_first_line(kind, written_at, line),
        }
    }

    /// Records a decision made outside of a Kafka request, such as by another service in this process.
    pub fn record_non_kafka_decision(&self, decision: &AuditEvent<'_>) {
        // The console itself authorizes WRITE only to register a schema, which is a change and not routine traffic.
        let is_registration = decision.api == "Console" && decision.operation == Operation::Write;
        let operation = if is_registration {
            Operation::Create
        } else {
            decision.operation
        };
        if let Some(on) = self
            .0
            .as_ref()
            .filter(|on| on.should_log(operation, decision.is_allowed))
        {
            on.record(decision);
        }
    }

    /// Writes the buffered audit lines, and the repeat count of each entry whose deduplication window has ended. If
    /// `stops` is set, the node is shutting down and all repeat counts are written.
    pub fn flush(&self, stops: bool, log_dirs: &[LogDirHandle]) {
        if let Some(on) = &self.0 {
            on.flush(stops, log_dirs);
        }
    }
}

fn change_line(now: Timestamp, caller: &Caller, change: &str) -> Value {
    json!({
        "timestamp": now.0,
        "principal": caller.principal().to_string(),
        "host": caller.address().to_string(),
        "client_id": caller.client_id(),
        "listener": caller.listener(),
        "api": caller.api_key().name(),
        "allowed": true,
        "change": change,
    })
}

/// An authorization decision as recorded in the audit log.
pub struct AuditEvent<'a> {
    /// The user.
    pub principal: authorizer::Principal<'a>,
    /// The client's IP address.
    pub host: IpAddr,
    /// The client ID.
    pub client_id: &'a str,
    /// The listener that accepted the connection.
    pub listener: &'a str,
    /// The API that was called.
    pub api: &'a str,
    /// The requested operation.
    pub operation: Operation,
    /// The resource that the operation targets.
    pub resource: Resource<'a>,
    /// Whether the operation was allowed.
    pub is_allowed: bool,
    /// The reason for the decision.
    pub decision_reason: &'a dyn fmt::Display,
}

impl EnabledAuditLog {
    fn should_log(&self, operation: Operation, is_allowed: bool) -> bool {
        match operation {
            _ if !is_allowed => true,
            Operation::Read
            | Operation::Write
            | Operation::Describe
            | Operation::DescribeConfigs => self.logs_reads,
            // Treat CLUSTER_ACTION operations like reads when deciding whether to audit them, because they include
            // routine traffic such as broker heartbeats.
            Operation::ClusterAction => self.logs_reads,
            _ => self.logs_changes,
        }
    }

    fn record(&self, decision: &AuditEvent<'_>) {
        let AuditEvent {
            principal,
            host,
            client_id,
            listener,
            api,
            operation,
            resource,
            is_allowed,
            decision_reason,
        } = decision;
        let kind = (
            principal.principal_type,
            principal.name,
            host,
            api,
            operation,
            resource.resource_type,
            resource.name,
        );
        let kind = self.hasher.hash_one((kind, is_allowed));
        let mut state = self.state.lock();
        if let Some(known) = state.recent_lines.get_mut(&kind) {
            known.repeat_count += 1;
            return;
        }
        let written_at = self.clock.wall_time();
        let line = json!({
            "timestamp": written_at.0,
            "principal": principal.to_string(),
            "host": host.to_string(),
            "client_id": client_id,
            "listener": listener,
            "api": api,
            "operation": operation.name(),
            "resource": resource.to_string(),
            "allowed": is_allowed,
            "reason": decision_reason.to_string(),
        });
        state.buffer_first_line(kind, written_at, line);
    }

    fn flush(&self, stops: bool, log_dirs: &[LogDirHandle]) {
        let now = self.clock.wall_time();
        let waiting = {
            let mut state = self.state.lock();
            let is_over = |known: &RecentAuditLine| {
                stops || now.millis_since(known.written_at) >= DEDUP_WINDOW_MS
            };
            let expired: Vec<_> = state
                .recent_lines
                .extract_if(|_, known| is_over(known))
                .collect();
            for (_, mut known) in expired {
                if known.repeat_count > 0 {
                    known.line["timestamp"] = now.0.into();
                    known.line["repeats"] = known.repeat_count.into();
                    state.buffer_line(&known.line);
                }
            }
            if state.dropped_lines > 0 && state.buffer.is_empty() {
                let lost = std::mem::take(&mut state.dropped_lines);
                state.buffer_line(&json!({ "timestamp": now.0, "lost_lines": lost }));
            }
            std::mem::take(&mut state.buffer)
        };
        if waiting.is_empty() {
            return;
        }

        let written = self
            .claim_space(log_dirs, waiting.len())
            .and_then(|()| self.write(&waiting));
        if let Err(error) = written {
            tracing::error!(%error, path = %self.path.display(), "failed to write the audit log; buffering its entries");
            let mut state = self.state.lock();
            let since = std::mem::replace(&mut state.buffer, waiting);
            state.buffer.extend(since);
        }
    }

    /// Claims space from the log directory that shares the file's disk, if there is one.
    fn claim_space(&self, log_dirs: &[LogDirHandle], bytes: usize) -> std::io::Result<()> {
        let mut online = log_dirs.iter().filter(|handle| !handle.is_offline());
        let Some(handle) =
            online.find(|handle| partition_log::is_same_file_system(handle.dir.path(), &self.path))
        else {
            return Ok(());
        };

        if handle
            .space_budget
            .try_claim(DiskWriter::AuditLog, bytes as u64)
        {
            Ok(())
        } else {
            Err(std::io::ErrorKind::StorageFull.into())
        }
    }

    fn write(&self, lines: &[u8]) -> std::io::Result<()> {
        OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.path)?
            .write_all(lines)
    }
}

impl AuditBuffer {
    /// Buffers a line, and remembers it so that later lines with the hash `kind` are merged.
    fn buffer_first_line(&mut self, kind: u64, written_at: Timestamp, line: Value) {
        self.buffer_line(&line);
        if self.recent_lines.len() < MAX_DEDUP_ENTRIES {
            self.recent_lines.insert(
                kind,
                RecentAuditLine {
                    written_at,
                    line,
                    repeat_count: 0,
                },
            );
        }
    }

    fn buffer_line(&mut self, line: &Value) {
        let line = line.to_string();
        if self.buffer.len() + line.len() >= MAX_BUFFERED_BYTES {
            self.dropped_lines += 1;
            return;
        }
        self.buffer.extend_from_slice(line.as_bytes());
        self.buffer.push(b'\n');
    }
}

#[cfg(test)]
mod tests {
    use super::{EnabledAuditLog, LogDirHandle, Mutex, RandomState};
    use partition_log::{Disk, FaultyMemDisk, LogDir, WriteAheadLog};
    use serde_json::json;
    use std::sync::Arc;
    use test_util::{ManualClock, TempDir};
    use types::SeededRng;

    #[test]
    fn lines_stay_buffered_while_the_log_directory_on_the_same_disk_has_no_space() {
        let path = TempDir::new("audit-reserve");
        let clock = Arc::new(ManualClock::default());
        let disk: Arc<dyn Disk> = Arc::new(FaultyMemDisk::new(1));
        let wal = WriteAheadLog::new(Arc::clone(&disk), &path, &mut SeededRng::new(1));
        let dir = LogDir::offline_placeholder(disk, &path, "cluster", 1);
        let log_dirs = [LogDirHandle::new(dir, clock.clone(), wal, 800)];

        let audit = EnabledAuditLog {
            path: path.join("audit.log"),
            logs_changes: true,
            logs_reads: false,
            hasher: RandomState::new(),
            clock,
            state: Mutex::default(),
        };
        audit.state.lock().buffer_line(&json!("line"));

        log_dirs[0].space_budget.update(100);
        audit.flush(false, &log_dirs);
        assert!(!audit.path.exists());

        log_dirs[0].space_budget.update(200);
        audit.flush(false, &log_dirs);
        assert_eq!(std::fs::read_to_string(&audit.path).unwrap(), "\"line\"\n");
    }
}
