//! The audit log: JSON lines that record who did what, from where, and whether it was allowed.
//! `thalweg.audit.log.allowed` selects which allowed operations are logged. Denied operations are logged up to a budget
//! for each principal, beyond which they are only counted.
//! A line with the key `change` describes what an allowed request changed.
//! Identical entries are merged. The first is written immediately, and all repeats within the same minute are written
//! as one more line with a count. A client that repeats a request a million times therefore produces two lines.
//! If a principal causes lines faster than they are written, its denials and reads are dropped and counted, and its
//! changes are refused. The nodes and super users are never refused, so that an unwritable file stops neither the
//! cluster nor its repair. Only their changes, and those that services report, can be dropped.
//! On the file system of a log directory, the file counts as unwritable once the disk reserve is almost used up.
//! The file is reopened for each write, so you can rotate it by renaming it.

mod buffer;

use crate::request::caller::Caller;
use crate::request::identity::PrincipalAndHost;
use authorizer::{Operation, Resource};
use buffer::{AuditBuffer, LineKind};
use config::{NodeConfig, keys};
use log_dirs::{DiskWriter, LogDirHandle};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::fmt;
use std::fs::OpenOptions;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use types::{ApiError, Clock, ConfigError, ErrorCode, Timestamp};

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

impl AuditLog {
    /// Creates the audit log from the node's config, without touching its file.
    ///
    /// # Errors
    /// Fails if no authorizer is configured.
    pub(crate) fn new(config: &NodeConfig, clock: &Arc<dyn Clock>) -> Result<Self, ConfigError> {
        let path = config.text(keys::THALWEG_AUDIT_LOG).unwrap_or_default();
        if path.is_empty() {
            return Ok(Self(None));
        }

        if !config.has_authorizer {
            return Err(
                "thalweg.audit.log records authorizer decisions; also set authorizer.class.name"
                    .into(),
            );
        }

        let allowed = config
            .text(keys::THALWEG_AUDIT_LOG_ALLOWED)
            .unwrap_or_default();
        let audit = EnabledAuditLog {
            path: PathBuf::from(path),
            logs_changes: allowed != "none",
            logs_reads: allowed == "all",
            hasher: RandomState::new(),
            clock: Arc::clone(clock),
            state: Mutex::default(),
        };

        Ok(Self(Some(audit)))
    }

    /// Creates the file if the log is enabled, so that an unwritable path fails at startup.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn create_file(&self) -> Result<(), ConfigError> {
        let Self(Some(audit)) = self else {
            return Ok(());
        };

        let path = audit.path.display();
        audit
            .write(&[])
            .map_err(|error| format!("failed to write the audit log {path}: {error}").into())
    }

    /// Records an authorization decision.
    ///
    /// # Errors
    /// Fails if the decision allows a change that the log has no room for. The change must then not be made.
    pub(crate) fn record(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
        is_allowed: bool,
        decision_reason: &dyn fmt::Display,
    ) -> Result<(), ApiError> {
        let Some(log) = &self.0 else {
            return Ok(());
        };

        let is_routine = is_routine(operation);
        if !log.should_log(is_routine, is_allowed) {
            return Ok(());
        }

        // An ordinary user's change is refused if the log has no room for it. Routine lines are dropped instead.
        let kind = if is_allowed && !is_routine {
            log.admit_change(caller)?
        } else {
            LineKind::Routine
        };

        let decision = AuditEvent {
            principal: caller.principal(),
            host: caller.address(),
            client_id: caller.client_id(),
            listener: caller.listener(),
            api: caller.api_key().name(),
            operation,
            resource,
            is_allowed,
            decision_reason,
        };
        log.record(&decision, caller.identity().impersonator.as_deref(), kind);
        Ok(())
    }

    /// Checks that the log has room to record a change by the caller.
    ///
    /// # Errors
    /// Returns REQUEST_TIMED_OUT, which clients retry, while too many of the caller's lines are unwritten.
    pub(crate) fn check_room_for_change(&self, caller: &Caller) -> Result<(), ApiError> {
        match &self.0 {
            Some(log) if !caller.is_node() => log.admit_change(caller).map(drop),
            _ => Ok(()),
        }
    }

    /// Records a change that the caller has made after [`Caller::check`] or [`AuditLog::check_room_for_change`]. Such
    /// lines are never merged.
    pub(crate) fn record_change(&self, caller: &Caller, change: &str) {
        let Some(log) = &self.0 else {
            return;
        };
        if !log.logs_changes || caller.is_node() {
            return;
        }

        let line = change_line(log.clock.wall_time(), caller, change);

        // If the caller would be refused now, the change was admitted earlier, so its line must be kept.
        let kind = log.admit_change(caller).unwrap_or(LineKind::Change);
        log.state.lock().buffer_line(&line, kind);
    }

    /// Records a change that an authorized caller requests with an API that applications also use routinely. Requests
    /// for the same `resource` are merged, and the line with their count describes the last one.
    ///
    /// # Errors
    /// Fails if the log has no room for the change, which must then not be made.
    pub(crate) fn record_requested_change(
        &self,
        caller: &Caller,
        resource: Resource<'_>,
        describe: impl FnOnce() -> String,
    ) -> Result<(), ApiError> {
        let Some(log) = &self.0 else {
            return Ok(());
        };
        if !log.logs_changes {
            return Ok(());
        }

        let kind = log.admit_change(caller)?;

        let principal = caller.principal();
        let key = log.hasher.hash_one((
            principal.principal_type,
            principal.name,
            caller.address(),
            caller.identity().impersonator.as_deref(),
            caller.api_key().name(),
            resource.name,
        ));

        let now = log.clock.wall_time();
        let mut line = change_line(now, caller, &describe());
        line["resource"] = resource.to_string().into();

        let mut state = log.state.lock();
        let is_merged = state.merge_change(key, &line);
        if !is_merged {
            state.buffer_first_line(key, now, line, kind);
        }

        Ok(())
    }

    /// Records a decision made outside of a Kafka request, such as by another service in this process.
    pub fn record_non_kafka_decision(&self, decision: &AuditEvent<'_>) {
        let Some(log) = &self.0 else {
            return;
        };

        let is_routine = decision.is_routine();
        if !log.should_log(is_routine, decision.is_allowed) {
            return;
        }

        let kind = if decision.is_allowed && !is_routine {
            LineKind::UnrefusableChange
        } else {
            LineKind::Routine
        };
        log.record(decision, None, kind);
    }

    /// Records that the service `api` rejected a login. It counts as a denial of the anonymous user, because a client
    /// could claim a new name, and so get a new budget, with each attempt.
    pub fn record_failed_login(&self, api: &str, host: IpAddr, claimed_user: &str) {
        const PRINCIPAL: &str = "User:ANONYMOUS";

        let Some(log) = &self.0 else {
            return;
        };

        let key = log.hasher.hash_one((api, host, claimed_user));
        let mut state = log.state.lock();
        let is_repeat = state.count_repeat(key);
        if is_repeat {
            return;
        }

        let written_at = log.clock.wall_time();
        let is_within_budget = state.admit_denial(written_at, PRINCIPAL);
        if !is_within_budget {
            return;
        }

        let line = json!({
            "timestamp": written_at.0,
            "principal": PRINCIPAL,
            "host": host.to_string(),
            "api": api,
            "operation": "LOGIN",
            "resource": format!("USER:{}", shorten(claimed_user)),
            "allowed": false,
            "reason": "authentication failed",
        });
        state.buffer_first_line(key, written_at, line, LineKind::Routine);
    }

    /// Writes the buffered audit lines, and the repeat count of each entry whose deduplication window has ended. If the
    /// node `is_stopping`, all repeat counts are written.
    pub fn flush(&self, is_stopping: bool, log_dirs: &[LogDirHandle]) {
        if let Some(log) = &self.0 {
            log.flush(is_stopping, log_dirs);
        }
    }
}

fn change_line(now: Timestamp, caller: &Caller, change: &str) -> Value {
    let mut line = json!({
        "timestamp": now.0,
        "principal": caller.principal().to_string(),
        "host": caller.address().to_string(),
        "client_id": shorten(caller.client_id()),
        "listener": caller.listener(),
        "api": caller.api_key().name(),
        "allowed": true,
        "change": change,
    });

    add_impersonator(&mut line, caller.identity().impersonator.as_deref());
    line
}

fn add_impersonator(line: &mut Value, impersonator: Option<&PrincipalAndHost>) {
    if let Some(PrincipalAndHost { principal, host }) = impersonator {
        line["impersonator"] = principal.to_string().into();
        line["impersonator_host"] = host.to_string().into();
    }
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

    /// Returns the log line for this decision.
    fn to_line(&self, written_at: Timestamp) -> Value {
        // Any client can choose the name of a resource that it is denied.
        let name = if self.is_allowed {
            self.resource.name.into()
        } else {
            shorten(self.resource.name)
        };
        let resource = Resource {
            name: &name,
            ..self.resource
        };

        json!({
            "timestamp": written_at.0,
            "principal": self.principal.to_string(),
            "host": self.host.to_string(),
            "client_id": shorten(self.client_id),
            "listener": self.listener,
            "api": self.api,
            "operation": self.operation.name(),
            "resource": resource.to_string(),
            "allowed": self.is_allowed,
            "reason": self.decision_reason.to_string(),
        })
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

    /// Returns the kind of line with which a change by the caller is recorded, or the error that refuses the change.
    fn admit_change(&self, caller: &Caller) -> Result<LineKind, ApiError> {
        let Err(refusal) = self.check_room_for_change(caller.principal()) else {
            return Ok(LineKind::Change);
        };

        if caller.is_authorized(Operation::ClusterAction, Resource::CLUSTER) {
            return Ok(LineKind::UnrefusableChange);
        }
        Err(refusal)
    }

    fn check_room_for_change(&self, principal: authorizer::Principal<'_>) -> Result<(), ApiError> {
        let principal = principal.to_string();
        if self.state.lock().has_room(&principal, LineKind::Change) {
            return Ok(());
        }

        let reason = "nothing was changed, because the audit log has not yet written this user's earlier changes; \
                      retry, and check that the node can write thalweg.audit.log";
        Err(ApiError::new(ErrorCode::RequestTimedOut, reason))
    }

    /// Buffers a line for a decision, unless it repeats a recent one or is a denial beyond its principal's budget.
    fn record(
        &self,
        decision: &AuditEvent<'_>,
        impersonator: Option<&PrincipalAndHost>,
        kind: LineKind,
    ) {
        let key = self.hasher.hash_one((
            decision.principal.principal_type,
            decision.principal.name,
            decision.host,
            impersonator,
            decision.api,
            decision.operation,
            decision.resource.resource_type,
            decision.resource.name,
            decision.is_allowed,
        ));

        let mut state = self.state.lock();
        let is_repeat = state.count_repeat(key);
        if is_repeat {
            return;
        }

        let written_at = self.clock.wall_time();
        if !decision.is_allowed {
            let is_within_budget = state.admit_denial(written_at, &decision.principal.to_string());
            if !is_within_budget {
                return;
            }
        }

        let mut line = decision.to_line(written_at);
        add_impersonator(&mut line, impersonator);
        state.buffer_first_line(key, written_at, line, kind);
    }

    /// Writes the buffered lines to the file. If that fails, they stay buffered for the next flush.
    fn flush(&self, is_stopping: bool, log_dirs: &[LogDirHandle]) {
        let batch = self
            .state
            .lock()
            .start_write(self.clock.wall_time(), is_stopping);
        if batch.lines.is_empty() {
            return;
        }

        let written = self
            .claim_space(log_dirs, batch.lines.len())
            .and_then(|()| self.write(&batch.lines));

        match written {
            Ok(()) => self.state.lock().complete_write(&batch),
            Err(error) => {
                tracing::error!(%error, path = %self.path.display(), "failed to write the audit log; buffering its entries");
                self.state.lock().abort_write(batch);
            }
        }
    }

    /// Claims space from the log directory that shares the file's disk, if there is one.
    fn claim_space(&self, log_dirs: &[LogDirHandle], bytes: usize) -> std::io::Result<()> {
        let shared_dir = log_dirs.iter().find(|handle| {
            !handle.is_offline()
                && partition_log::is_same_file_system(handle.dir.path(), &self.path)
        });
        let Some(handle) = shared_dir else {
            return Ok(());
        };

        let is_claimed = handle
            .space_budget
            .try_claim(DiskWriter::AuditLog, bytes as u64);
        if !is_claimed {
            return Err(std::io::ErrorKind::StorageFull.into());
        }

        Ok(())
    }

    fn write(&self, lines: &[u8]) -> std::io::Result<()> {
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.path)?;
        let metadata = file.metadata()?;

        let written = file.write_all(lines);

        // All lines are written again later, so a part of them must not stay in the file.
        if written.is_err()
            && metadata.is_file()
            && let Err(error) = file.set_len(metadata.len())
        {
            tracing::warn!(%error, "failed to remove a partial write from the audit log");
        }
        written
    }
}

#[cfg(test)]
mod tests;
