//! The audit log: JSON lines that record who did what, from where, and whether it was allowed.
//! `thalweg.audit.log.allowed` selects which allowed operations are logged. Denied operations are logged up to a budget
//! for each principal, beyond which they are only counted.
//! A line with the key `change` describes what an allowed request changed.
//! Identical entries are merged. The first is written immediately, and all repeats within the same minute are written
//! as one more line with a count. A client that repeats a request a million times therefore produces two lines.
//! If lines arrive faster than they are written, some are dropped, and their number is logged. Part of the buffer is
//! reserved for changes, so that denials and reads cannot displace them.
//! On the file system of a log directory, the file counts as unwritable once the disk reserve is almost used up.
//! The file is reopened for each write, so you can rotate it by renaming it.

use crate::request::caller::Caller;
use authorizer::{AuthorizationResult, Operation, Resource};
use config::NodeConfig;
use log_dirs::{DiskWriter, LogDirHandle};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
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
/// The total size of those entries as JSON.
const MAX_DEDUP_BYTES: usize = 8 << 20;
/// The maximum bytes of lines buffered for writing.
const MAX_BUFFERED_BYTES: usize = 4 << 20;
/// The number of different denials that are logged for one principal within [`DEDUP_WINDOW_MS`].
const MAX_DENIALS_PER_WINDOW: u64 = 1_000;
/// The logged length of a client ID, and of the name of a resource that was denied. Any client can choose these.
const MAX_UNTRUSTED_TEXT_BYTES: usize = 300;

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
    /// The sum of the sizes in `recent_lines`.
    recent_bytes: usize,
    /// The denials of each principal in its current window. Has at most [`MAX_DEDUP_ENTRIES`] entries.
    denials: BTreeMap<String, DenialCount>,
}

/// Decides which lines are dropped first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Priority {
    /// A change of the cluster's metadata, or a count of lines that are missing.
    Change,
    /// An allowed request for a change. Ordinary users can cause any number of these.
    Request,
    /// A denial, or an allowed read or write.
    Routine,
}

impl Priority {
    /// Returns how much of a limit the lines with this priority may use.
    fn share_of(self, limit: usize) -> usize {
        match self {
            Priority::Change => limit,
            Priority::Request => limit / 4 * 3,
            Priority::Routine => limit / 2,
        }
    }
}

struct DenialCount {
    since: Timestamp,
    count: u64,
}

/// An audit log line that was written recently, and how many times the same entry has occurred since then.
struct RecentAuditLine {
    written_at: Timestamp,
    line: Value,
    /// The size of `line` as JSON.
    bytes: usize,
    priority: Priority,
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
            .filter(|on| on.should_log(is_routine(operation), result.is_allowed))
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
            on.state.lock().buffer_line(&line, Priority::Change);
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
        if !state.merge_change(kind, &line) {
            state.buffer_first_line(kind, written_at, line, Priority::Request);
        }
    }

    /// Records a decision made outside of a Kafka request, such as by another service in this process.
    pub fn record_non_kafka_decision(&self, decision: &AuditEvent<'_>) {
        if let Some(on) = self
            .0
            .as_ref()
            .filter(|on| on.should_log(decision.is_routine(), decision.is_allowed))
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
        "client_id": shorten(caller.client_id()),
        "listener": caller.listener(),
        "api": caller.api_key().name(),
        "allowed": true,
        "change": change,
    })
}

fn shorten(text: &str) -> Cow<'_, str> {
    if text.len() <= MAX_UNTRUSTED_TEXT_BYTES {
        return text.into();
    }

    let kept = &text[..text.floor_char_boundary(MAX_UNTRUSTED_TEXT_BYTES)];
    format!("{kept}...").into()
}

/// Returns whether an operation is part of ordinary traffic. CLUSTER_ACTION is, because it covers broker heartbeats.
fn is_routine(operation: Operation) -> bool {
    use Operation::{ClusterAction, Describe, DescribeConfigs, Read, Write};

    matches!(
        operation,
        Read | Write | Describe | DescribeConfigs | ClusterAction
    )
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

impl AuditEvent<'_> {
    fn is_routine(&self) -> bool {
        // The console itself authorizes WRITE only to register a schema, which is a change.
        let is_registration = self.api == "Console" && self.operation == Operation::Write;

        is_routine(self.operation) && !is_registration
    }
}

impl EnabledAuditLog {
    fn should_log(&self, is_routine: bool, is_allowed: bool) -> bool {
        if !is_allowed {
            return true;
        }

        if is_routine {
            self.logs_reads
        } else {
            self.logs_changes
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
        let principal = principal.to_string();
        if !is_allowed && !state.admit_denial(written_at, &principal) {
            return;
        }

        let name = if *is_allowed {
            resource.name.into()
        } else {
            shorten(resource.name)
        };
        let resource = Resource {
            name: &name,
            ..*resource
        };
        let line = json!({
            "timestamp": written_at.0,
            "principal": principal,
            "host": host.to_string(),
            "client_id": shorten(client_id),
            "listener": listener,
            "api": api,
            "operation": operation.name(),
            "resource": resource.to_string(),
            "allowed": is_allowed,
            "reason": decision_reason.to_string(),
        });

        let is_change = *is_allowed && !decision.is_routine();
        let priority = if is_change {
            Priority::Request
        } else {
            Priority::Routine
        };
        state.buffer_first_line(kind, written_at, line, priority);
    }

    fn flush(&self, stops: bool, log_dirs: &[LogDirHandle]) {
        let now = self.clock.wall_time();
        let waiting = {
            let mut state = self.state.lock();
            state.end_windows(now, stops);

            if state.dropped_lines > 0 && state.buffer.is_empty() {
                let lost = std::mem::take(&mut state.dropped_lines);
                state.buffer_line(
                    &json!({ "timestamp": now.0, "lost_lines": lost }),
                    Priority::Change,
                );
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
    /// Counts a denial that has not been merged, and returns whether it is within its principal's budget.
    fn admit_denial(&mut self, now: Timestamp, principal: &str) -> bool {
        if let Some(denials) = self.denials.get_mut(principal) {
            denials.count += 1;
            return denials.count <= MAX_DENIALS_PER_WINDOW;
        }

        if self.denials.len() < MAX_DEDUP_ENTRIES {
            self.denials.insert(
                principal.to_owned(),
                DenialCount {
                    since: now,
                    count: 1,
                },
            );
        }
        true
    }

    /// Counts `line` as a repeat of the recent line with the hash `kind`, which it replaces. Returns `false` if there
    /// is none, or no room for the replacement.
    fn merge_change(&mut self, kind: u64, line: &Value) -> bool {
        let Some(known) = self.recent_lines.get_mut(&kind) else {
            return false;
        };

        let bytes = line.to_string().len();
        let recent_bytes = self.recent_bytes - known.bytes + bytes;
        if recent_bytes > MAX_DEDUP_BYTES {
            return false;
        }

        known.line = line.clone();
        known.bytes = bytes;
        known.repeat_count += 1;
        self.recent_bytes = recent_bytes;
        true
    }

    /// Buffers a line, and remembers it so that later lines with the hash `kind` are merged.
    fn buffer_first_line(
        &mut self,
        kind: u64,
        written_at: Timestamp,
        line: Value,
        priority: Priority,
    ) {
        let bytes = self.buffer_line(&line, priority);

        let has_room = self.recent_lines.len() < priority.share_of(MAX_DEDUP_ENTRIES)
            && self.recent_bytes + bytes <= priority.share_of(MAX_DEDUP_BYTES);
        if has_room && let Entry::Vacant(entry) = self.recent_lines.entry(kind) {
            entry.insert(RecentAuditLine {
                written_at,
                line,
                bytes,
                priority,
                repeat_count: 0,
            });
            self.recent_bytes += bytes;
        }
    }

    /// Buffers a line, or counts it as dropped. Returns its size in bytes.
    fn buffer_line(&mut self, line: &Value, priority: Priority) -> usize {
        let line = line.to_string();

        if self.buffer.len() + line.len() < priority.share_of(MAX_BUFFERED_BYTES) {
            self.buffer.extend_from_slice(line.as_bytes());
            self.buffer.push(b'\n');
        } else {
            self.dropped_lines += 1;
        }

        line.len()
    }

    /// Buffers the counts of the windows that have ended, or of all windows if the node `stops`.
    fn end_windows(&mut self, now: Timestamp, stops: bool) {
        let has_ended = |since: Timestamp| stops || now.millis_since(since) >= DEDUP_WINDOW_MS;

        let lines = Vec::from_iter(
            self.recent_lines
                .extract_if(|_, known| has_ended(known.written_at)),
        );
        for (_, mut known) in lines {
            self.recent_bytes -= known.bytes;

            if known.repeat_count > 0 {
                known.line["timestamp"] = now.0.into();
                known.line["repeats"] = known.repeat_count.into();
                self.buffer_line(&known.line, known.priority);
            }
        }

        let principals = Vec::from_iter(
            self.denials
                .extract_if(.., |_, denials| has_ended(denials.since)),
        );
        for (principal, denials) in principals {
            let omitted = denials.count.saturating_sub(MAX_DENIALS_PER_WINDOW);

            if omitted > 0 {
                let line =
                    json!({"timestamp": now.0, "principal": principal, "omitted_denials": omitted});
                self.buffer_line(&line, Priority::Change);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use partition_log::{Disk, FaultyMemDisk, LogDir, WriteAheadLog};
    use test_util::{ManualClock, TempDir};
    use types::SeededRng;

    fn audit_log(dir: &TempDir) -> EnabledAuditLog {
        EnabledAuditLog {
            path: dir.join("audit.log"),
            logs_changes: true,
            logs_reads: true,
            hasher: RandomState::new(),
            clock: Arc::new(ManualClock::default()),
            state: Mutex::default(),
        }
    }

    fn record(
        audit: &EnabledAuditLog,
        user: &str,
        operation: Operation,
        name: &str,
        is_allowed: bool,
    ) {
        audit.record(&AuditEvent {
            principal: authorizer::Principal {
                principal_type: "User",
                name: user,
            },
            host: IpAddr::from([192, 0, 2, 1]),
            client_id: &"c".repeat(1_000),
            listener: "CLIENTS",
            api: "Metadata",
            operation,
            resource: Resource::topic(name),
            is_allowed,
            decision_reason: &"no ACL",
        });
    }

    fn written_lines(audit: &EnabledAuditLog) -> Vec<Value> {
        audit.flush(true, &[]);
        assert_eq!(audit.state.lock().recent_bytes, 0);

        let text = std::fs::read_to_string(&audit.path).expect("the log should exist");
        let parse = |line| serde_json::from_str(line).expect("a line should be JSON");
        text.lines().map(parse).collect()
    }

    #[test]
    fn denials_beyond_the_budget_of_a_principal_are_only_counted() {
        let dir = TempDir::new("audit-denials");
        let audit = audit_log(&dir);

        for number in 0..MAX_DENIALS_PER_WINDOW + 7 {
            record(
                &audit,
                "noisy",
                Operation::Describe,
                &format!("{number:x<1000}"),
                false,
            );
        }
        record(&audit, "quiet", Operation::Describe, "orders", false);

        let lines = written_lines(&audit);
        let [denials @ .., other, summary] = &lines[..] else {
            panic!("{lines:?}");
        };
        assert_eq!(denials.len() as u64, MAX_DENIALS_PER_WINDOW);
        assert!(denials.iter().all(|line| line.to_string().len() < 1_000));
        assert_eq!(other["principal"], "User:quiet");
        assert_eq!(summary["omitted_denials"], 7);
    }

    #[test]
    fn reads_cannot_displace_a_request_for_a_change() {
        let dir = TempDir::new("audit-priority");
        let audit = audit_log(&dir);

        let mut number = 0;
        while audit.state.lock().dropped_lines == 0 {
            record(
                &audit,
                "noisy",
                Operation::Read,
                &format!("{number:x<10000}"),
                true,
            );
            number += 1;
        }
        record(
            &audit,
            "admin",
            Operation::Delete,
            &"x".repeat(20_000),
            true,
        );

        assert_eq!(
            written_lines(&audit).last().unwrap()["principal"],
            "User:admin"
        );
    }

    #[test]
    fn lines_stay_buffered_while_the_log_directory_on_the_same_disk_has_no_space() {
        let path = TempDir::new("audit-reserve");
        let clock = Arc::new(ManualClock::default());
        let disk: Arc<dyn Disk> = Arc::new(FaultyMemDisk::new(1));
        let wal = WriteAheadLog::new(Arc::clone(&disk), &path, &mut SeededRng::new(1));
        let dir = LogDir::offline_placeholder(disk, &path, "cluster", 1);
        let log_dirs = [LogDirHandle::new(dir, clock, wal, 800)];

        let audit = audit_log(&path);
        audit
            .state
            .lock()
            .buffer_line(&json!("line"), Priority::Change);

        log_dirs[0].space_budget.update(100);
        audit.flush(false, &log_dirs);
        assert!(!audit.path.exists());

        log_dirs[0].space_budget.update(200);
        audit.flush(false, &log_dirs);
        assert_eq!(std::fs::read_to_string(&audit.path).unwrap(), "\"line\"\n");
    }
}
