//! The audit lines that are not written yet, and the recent ones with which repeats are merged.
//!
//! Each kind of line has its own memory limit. A principal has room while its unwritten lines are smaller than what is
//! still free. One principal can therefore fill half of the limit, a second a quarter, and so on: a flood always leaves
//! room for the others.

use serde_json::{Value, json};
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use types::Timestamp;

/// The window within which identical entries are merged, in ms.
const DEDUP_WINDOW_MS: i64 = 60_000;
/// The maximum number of distinct audit entries that are tracked for deduplication. Entries beyond this limit are
/// written on every occurrence.
const MAX_DEDUP_ENTRIES: usize = 20_000;
/// The total size of those entries as JSON.
const MAX_DEDUP_BYTES: usize = 8 << 20;
/// The number of different denials that are logged for one principal within [`DEDUP_WINDOW_MS`].
pub(super) const MAX_DENIALS_PER_WINDOW: u64 = 1_000;

/// Decides what happens to a line when its principal has no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineKind {
    /// A change in a Kafka request. It is always buffered, because the request is refused beforehand instead.
    Change,
    /// A change that a service reports, or that a node or super user makes without room for a [`LineKind::Change`].
    /// It is dropped, which in practice happens only if the file cannot be written.
    UnrefusableChange,
    /// A denial, an allowed read or write, or a count of missing lines. It is dropped.
    Routine,
}

impl LineKind {
    fn max_unwritten_bytes(self) -> usize {
        match self {
            LineKind::Change => 32 << 20,
            LineKind::UnrefusableChange => 16 << 20,
            LineKind::Routine => 4 << 20,
        }
    }

    /// Returns how much of a limit of the deduplication table the lines of this kind may use.
    fn dedup_share(self, limit: usize) -> usize {
        match self {
            LineKind::Change | LineKind::UnrefusableChange => limit,
            LineKind::Routine => limit / 2,
        }
    }
}

#[derive(Default)]
pub(super) struct AuditBuffer {
    lines: Vec<u8>,
    /// Indexed by [`LineKind`]. Includes the lines that are being written.
    unwritten: [UnwrittenBytes; 3],
    dropped_lines: u64,
    recent_lines: HashMap<u64, RecentAuditLine>,
    /// The sum of the sizes in `recent_lines`.
    recent_bytes: usize,
    /// The denials of each principal in its current window. Has at most [`MAX_DEDUP_ENTRIES`] entries.
    denials: BTreeMap<String, DenialCount>,
}

/// The size of the unwritten lines of one kind.
#[derive(Clone, Default)]
struct UnwrittenBytes {
    total: usize,
    by_principal: BTreeMap<String, usize>,
}

/// Lines that are being written. Only one batch exists at a time.
pub(super) struct WriteBatch {
    pub(super) lines: Vec<u8>,
    sizes: [UnwrittenBytes; 3],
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
    kind: LineKind,
    repeat_count: u64,
}

impl AuditBuffer {
    /// Returns whether `principal` may add a line of this kind.
    pub(super) fn has_room(&self, principal: &str, kind: LineKind) -> bool {
        let unwritten = &self.unwritten[kind as usize];
        let own_bytes = unwritten.by_principal.get(principal).copied().unwrap_or(0);
        let free_bytes = kind.max_unwritten_bytes().saturating_sub(unwritten.total);

        own_bytes < free_bytes
    }

    /// Counts a repeat of the recent line with the hash `key`. Returns `false` if there is none.
    pub(super) fn count_repeat(&mut self, key: u64) -> bool {
        let Some(recent) = self.recent_lines.get_mut(&key) else {
            return false;
        };

        recent.repeat_count += 1;
        true
    }

    /// Counts a denial that has not been merged, and returns whether it is within its principal's budget.
    pub(super) fn admit_denial(&mut self, now: Timestamp, principal: &str) -> bool {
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

    /// Counts `line` as a repeat of the recent line with the hash `key`, which it replaces. Returns `false` if there
    /// is none, or no room for the replacement.
    pub(super) fn merge_change(&mut self, key: u64, line: &Value) -> bool {
        let Some(recent) = self.recent_lines.get_mut(&key) else {
            return false;
        };

        let bytes = line.to_string().len();
        let recent_bytes = self.recent_bytes - recent.bytes + bytes;
        if recent_bytes > MAX_DEDUP_BYTES {
            return false;
        }

        recent.line = line.clone();
        recent.bytes = bytes;
        recent.repeat_count += 1;
        self.recent_bytes = recent_bytes;
        true
    }

    /// Buffers a line, and remembers it so that later lines with the hash `key` are merged.
    pub(super) fn buffer_first_line(
        &mut self,
        key: u64,
        written_at: Timestamp,
        line: Value,
        kind: LineKind,
    ) {
        let bytes = self.buffer_line(&line, kind);

        let has_room = self.recent_lines.len() < kind.dedup_share(MAX_DEDUP_ENTRIES)
            && self.recent_bytes + bytes <= kind.dedup_share(MAX_DEDUP_BYTES);
        if has_room && let Entry::Vacant(entry) = self.recent_lines.entry(key) {
            entry.insert(RecentAuditLine {
                written_at,
                line,
                bytes,
                kind,
                repeat_count: 0,
            });
            self.recent_bytes += bytes;
        }
    }

    /// Buffers a line, or counts it as dropped. Returns its size in bytes.
    pub(super) fn buffer_line(&mut self, line: &Value, kind: LineKind) -> usize {
        let principal = line["principal"].as_str().unwrap_or_default();
        let text = line.to_string();

        if kind != LineKind::Change && !self.has_room(principal, kind) {
            self.dropped_lines += 1;
            return text.len();
        }

        self.lines.extend_from_slice(text.as_bytes());
        self.lines.push(b'\n');

        let unwritten = &mut self.unwritten[kind as usize];
        unwritten.total += text.len();
        *unwritten
            .by_principal
            .entry(principal.to_owned())
            .or_default() += text.len();
        text.len()
    }

    /// Takes the lines to write, with the counts of the windows that have ended, or of all windows if the node
    /// `is_stopping`. Pass the batch to [`AuditBuffer::complete_write`] or [`AuditBuffer::abort_write`] unless it is
    /// empty.
    pub(super) fn start_write(&mut self, now: Timestamp, is_stopping: bool) -> WriteBatch {
        let has_ended =
            |since: Timestamp| is_stopping || now.millis_since(since) >= DEDUP_WINDOW_MS;

        self.end_dedup_windows(now, has_ended);
        assert!(
            !is_stopping || self.recent_bytes == 0,
            "{} bytes of recent lines are unaccounted",
            self.recent_bytes
        );
        self.end_denial_windows(now, has_ended);

        if self.dropped_lines > 0 && self.has_room("", LineKind::Routine) {
            let lost = std::mem::take(&mut self.dropped_lines);
            self.buffer_line(
                &json!({"timestamp": now.0, "lost_lines": lost}),
                LineKind::Routine,
            );
        }

        WriteBatch {
            lines: std::mem::take(&mut self.lines),
            sizes: self.unwritten.clone(),
        }
    }

    /// Gives the room of the written lines back to their principals.
    pub(super) fn complete_write(&mut self, batch: &WriteBatch) {
        for (unwritten, written) in self.unwritten.iter_mut().zip(&batch.sizes) {
            assert!(
                written.total <= unwritten.total,
                "two writes of the audit log overlapped"
            );
            unwritten.total -= written.total;

            unwritten.by_principal.retain(|principal, bytes| {
                *bytes -= written.by_principal.get(principal).copied().unwrap_or(0);
                *bytes > 0
            });
        }
    }

    /// Puts lines that could not be written back in front of the newer ones.
    pub(super) fn abort_write(&mut self, batch: WriteBatch) {
        let newer = std::mem::replace(&mut self.lines, batch.lines);
        self.lines.extend(newer);
    }

    /// Forgets the recent lines whose window has ended, and buffers the count of each one that was repeated.
    fn end_dedup_windows(&mut self, now: Timestamp, has_ended: impl Fn(Timestamp) -> bool) {
        let ended: Vec<_> = self
            .recent_lines
            .extract_if(|_, recent| has_ended(recent.written_at))
            .collect();

        for (_, mut recent) in ended {
            self.recent_bytes -= recent.bytes;

            if recent.repeat_count > 0 {
                recent.line["timestamp"] = now.0.into();
                recent.line["repeats"] = recent.repeat_count.into();
                self.buffer_line(&recent.line, recent.kind);
            }
        }
    }

    /// Resets the budgets whose window has ended, and buffers the number of denials that exceeded each one.
    fn end_denial_windows(&mut self, now: Timestamp, has_ended: impl Fn(Timestamp) -> bool) {
        let ended: Vec<_> = self
            .denials
            .extract_if(.., |_, denials| has_ended(denials.since))
            .collect();

        for (principal, denials) in ended {
            let omitted = denials.count.saturating_sub(MAX_DENIALS_PER_WINDOW);

            if omitted > 0 {
                let line =
                    json!({"timestamp": now.0, "principal": principal, "omitted_denials": omitted});
                self.buffer_line(&line, LineKind::Routine);
            }
        }
    }
}
