//! The audit log: who did what, from where, and whether that was allowed, as lines of JSON.
//!
//! Denials are always told, and of what is allowed as much as `thalweg.audit.log.allowed` says. The first of equal
//! lines is written at once; the others of its minute are one line more, with their number. So a client that asks a
//! million times writes two lines, and nothing is missing. Lines that cannot be written for long are counted, and the
//! count is told with the next that can.
//!
//! The file is opened anew for each write: to rotate it, one only has to rename it.

use crate::request::caller::Caller;
use authorizer::{Operation, Resource, Verdict};
use config::NodeConfig;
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

/// Equal lines within this time are one, ms.
const REPEATS_MS: i64 = 60_000;
/// Kinds of lines that are remembered for that. Further ones are written each time.
const REMEMBERED_MAX: usize = 20_000;
/// Bytes of lines that wait to be written.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// The audit log of a node.
#[derive(Default)]
pub struct Audit(Option<On>);

struct On {
    path: PathBuf,
    with_changes: bool,
    with_reads: bool,
    hashes: RandomState,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waiting: Vec<u8>,
    lost: u64,
    remembered: HashMap<u64, Remembered>,
}

/// A line that was written, and how often it would have been since.
struct Remembered {
    at: Timestamp,
    line: Value,
    repeats: u64,
}

impl Audit {
    /// # Errors
    /// The log cannot be written, or there is no authorizer whose decisions it could tell.
    pub(crate) fn new(config: &NodeConfig, clock: &Arc<dyn Clock>) -> Result<Self, ConfigError> {
        let Some(path) = config.value("thalweg.audit.log").filter(|path| !path.is_empty()) else {
            return Ok(Self(None));
        };
        if !config.has_authorizer {
            return Err("thalweg.audit.log records authorizer decisions; also set authorizer.class.name".into());
        }
        let allowed = config.value("thalweg.audit.log.allowed").unwrap_or_default();
        let audit = On {
            path: PathBuf::from(path),
            with_changes: allowed != "none",
            with_reads: allowed == "all",
            hashes: RandomState::new(),
            clock: Arc::clone(clock),
            state: Mutex::default(),
        };
        audit.write(&[]).map_err(|error| format!("the audit log {path} cannot be written: {error}"))?;
        Ok(Self(Some(audit)))
    }

    /// Tells of a decision.
    pub(crate) fn tell(&self, caller: &Caller, operation: Operation, resource: Resource<'_>, verdict: &Verdict<'_>) {
        let Some(on) = self.0.as_ref().filter(|on| on.wants(operation, verdict.is_allowed)) else { return };
        on.tell(&Decision {
            principal: caller.principal(),
            host: caller.address(),
            client_id: caller.client_id(),
            listener: caller.listener(),
            api: caller.key().name(),
            operation,
            resource,
            is_allowed: verdict.is_allowed,
            because: &verdict.because,
        });
    }

    /// Tells of what another service of this process has decided.
    pub fn tell_of(&self, decision: &Decision<'_>) {
        if let Some(on) = self.0.as_ref().filter(|on| on.wants(decision.operation, decision.is_allowed)) {
            on.tell(decision);
        }
    }

    /// Writes what is waiting, and the repeats of a minute that is over; of every minute when the node `stops`.
    pub fn flush(&self, stops: bool) {
        if let Some(on) = &self.0 {
            on.flush(stops);
        }
    }
}

/// A decision on somebody's rights, as the log tells it.
pub struct Decision<'a> {
    /// The user.
    pub principal: authorizer::Principal<'a>,
    /// Where he is.
    pub host: IpAddr,
    /// His program's name for itself.
    pub client_id: &'a str,
    /// Where he came in.
    pub listener: &'a str,
    /// The API that he called.
    pub api: &'a str,
    /// The operation that he wanted.
    pub operation: Operation,
    /// To what.
    pub resource: Resource<'a>,
    /// Whether he might.
    pub is_allowed: bool,
    /// Why.
    pub because: &'a dyn fmt::Display,
}

impl On {
    fn wants(&self, operation: Operation, is_allowed: bool) -> bool {
        match operation {
            _ if !is_allowed => true,
            Operation::Read | Operation::Write | Operation::Describe | Operation::DescribeConfigs => self.with_reads,
            // Heartbeats of brokers are no news.
            Operation::ClusterAction => self.with_reads,
            _ => self.with_changes,
        }
    }

    fn tell(&self, decision: &Decision<'_>) {
        let Decision { principal, host, client_id, listener, api, operation, resource, is_allowed, because } = decision;
        let kind = (principal.kind, principal.name, host, api, operation, resource.kind, resource.name);
        let kind = self.hashes.hash_one((kind, is_allowed));
        let mut state = self.state.lock();
        if let Some(known) = state.remembered.get_mut(&kind) {
            known.repeats += 1;
            return;
        }
        let at = self.clock.wall();
        let line = json!({
            "timestamp": at.0,
            "principal": principal.to_string(),
            "host": host.to_string(),
            "client_id": client_id,
            "listener": listener,
            "api": api,
            "operation": operation.name(),
            "resource": resource.to_string(),
            "allowed": is_allowed,
            "because": because.to_string(),
        });
        state.add(&line);
        if state.remembered.len() < REMEMBERED_MAX {
            state.remembered.insert(kind, Remembered { at, line, repeats: 0 });
        }
    }

    fn flush(&self, stops: bool) {
        let now = self.clock.wall();
        let waiting = {
            let mut state = self.state.lock();
            let is_over = |known: &Remembered| stops || now.millis_since(known.at) >= REPEATS_MS;
            let over: Vec<_> = state.remembered.extract_if(|_, known| is_over(known)).collect();
            for (_, mut known) in over {
                if known.repeats > 0 {
                    known.line["timestamp"] = now.0.into();
                    known.line["repeats"] = known.repeats.into();
                    state.add(&known.line);
                }
            }
            if state.lost > 0 && state.waiting.is_empty() {
                let lost = std::mem::take(&mut state.lost);
                state.add(&json!({ "timestamp": now.0, "lost_lines": lost }));
            }
            std::mem::take(&mut state.waiting)
        };
        if waiting.is_empty() {
            return;
        }
        if let Err(error) = self.write(&waiting) {
            tracing::error!(%error, path = %self.path.display(), "the audit log cannot be written; buffering its entries");
            let mut state = self.state.lock();
            let since = std::mem::replace(&mut state.waiting, waiting);
            state.waiting.extend(since);
        }
    }

    fn write(&self, lines: &[u8]) -> std::io::Result<()> {
        OpenOptions::new().create(true).append(true).open(&self.path)?.write_all(lines)
    }
}

impl State {
    fn add(&mut self, line: &Value) {
        let line = line.to_string();
        if self.waiting.len() + line.len() >= WAITING_BYTES_MAX {
            self.lost += 1;
            return;
        }
        self.waiting.extend_from_slice(line.as_bytes());
        self.waiting.push(b'\n');
    }
}
