//! Searches the audit log of the console's own node, newest lines first. Other nodes' audit logs are not available.

mod entry;

use crate::UserContext;
use crate::caller::Caller;
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use authorizer::Operation;
use entry::{EntryFilter, EntryKind};
use serde::Serialize;
use serde_json::Value;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

/// The number of bytes that are read at once. A line that is longer than this is skipped.
const CHUNK_BYTES: u64 = 4 << 20;
/// The number of chunks that one request searches. The response says where the next request can continue.
const MAX_CHUNKS: usize = 8;
const MAX_LINES: usize = 500;
/// The log must stay readable while there is no active controller.
const CONTROLLER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Serialize)]
struct AuditLogView {
    limit: usize,
    #[serde(flatten)]
    found: Found,
    /// The node whose log this is.
    node: Option<i32>,
    /// The node that now records the changes of metadata, if it is known.
    active_controller: Option<ControllerView>,
}

#[derive(Serialize)]
struct ControllerView {
    id: i32,
    host: Option<String>,
}

#[derive(Debug, Serialize)]
struct Found {
    lines: Vec<Value>,
    /// The value of `before` with which to search the older lines, or `None` if there are none.
    next_before: Option<u64>,
}

/// The limits and the filter of one request.
struct Search {
    filter: EntryFilter,
    limit: usize,
    /// The position in the file before which the search starts.
    before: Option<u64>,
    chunk_bytes: u64,
}

/// Responds with the newest lines of the audit log that match the query's `text` and `kind`.
pub(crate) async fn get_audit_log(
    Caller { service, ctx, .. }: Caller,
    query: Query,
) -> HandlerResult {
    let Some(path) = service.settings.audit_log_path.clone() else {
        let advice = "set `thalweg.audit.log` on a node and open that node's console";
        let message = format!("no audit log is configured: {advice}");
        return Err(HttpError::new(404, message));
    };
    authorize(&ctx).await?;

    let text = query.get("text").unwrap_or_default();
    let limit = query.get_parsed::<usize>("limit")?.unwrap_or(MAX_LINES);
    let limit = limit.min(MAX_LINES);
    let search = Search {
        filter: EntryFilter::new(parse_kind(query.get("kind"))?, text),
        limit,
        before: query.get_parsed("before")?,
        chunk_bytes: CHUNK_BYTES,
    };

    let searching = fair_share::run(ctx.user.account(), async move {
        search.run(&path).map_err(|error| {
            let message = format!("failed to read the audit log {}: {error}", path.display());
            HttpError::new(503, message)
        })
    });
    let (found, active_controller) = tokio::join!(searching, active_controller(&ctx));

    Ok(ok_json_response(&AuditLogView {
        limit,
        found: found?,
        node: service.settings.node_id,
        active_controller,
    }))
}

async fn authorize(ctx: &UserContext) -> Result<(), HttpError> {
    // The audit log reveals ACLs, which require DESCRIBE, and configs and quotas, which require DESCRIBE_CONFIGS.
    let permissions = ctx.admin.cluster_authorized_operations().await?;
    if permissions.allow(Operation::Describe) && permissions.allow(Operation::DescribeConfigs) {
        return Ok(());
    }

    let user = &ctx.user;
    let needed = "that requires DESCRIBE and DESCRIBE_CONFIGS on the cluster";
    let message = format!("{user} is not authorized to view the audit log: {needed}");
    Err(HttpError::new(403, message))
}

fn parse_kind(kind: Option<&str>) -> Result<EntryKind, HttpError> {
    match kind {
        None => Ok(EntryKind::Any),
        Some("changes") => Ok(EntryKind::Change),
        Some("denied") => Ok(EntryKind::Denial),
        Some(kind) => {
            let message = format!("invalid kind `{kind}`: expected changes or denied");
            Err(HttpError::bad_request(message))
        }
    }
}

async fn active_controller(ctx: &UserContext) -> Option<ControllerView> {
    let lookup = tokio::time::timeout(CONTROLLER_LOOKUP_TIMEOUT, ctx.admin.describe_quorum());
    let quorum = lookup.await.ok()?.ok()?;

    let endpoints = quorum.controllers.get(&quorum.leader_id);
    let endpoint = endpoints.and_then(|endpoints| endpoints.first());
    Some(ControllerView {
        id: quorum.leader_id,
        host: endpoint.map(|endpoint| endpoint.host.clone()),
    })
}

impl Search {
    /// Reads the file backward, until it has found `limit` lines or has searched [`MAX_CHUNKS`] chunks.
    fn run(&self, path: &Path) -> io::Result<Found> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();

        // Everything from this position on has been searched.
        let mut position = self.before.unwrap_or(length).min(length);
        let mut lines = Vec::new();

        for _ in 0..MAX_CHUNKS {
            if position == 0 || lines.len() == self.limit {
                break;
            }

            let chunk = read_lines_before(&mut file, position, self.chunk_bytes)?;
            for line in chunk.split_inclusive(|byte| *byte == b'\n').rev() {
                if lines.len() == self.limit {
                    break;
                }

                position -= line.len() as u64;
                lines.extend(self.filter.select(line));
            }
        }

        Ok(Found {
            lines,
            next_before: (position > 0).then_some(position),
        })
    }
}

/// Returns at most `bytes_max` bytes that end at `end`. They start at a line boundary, unless the line is longer.
fn read_lines_before(file: &mut File, end: u64, bytes_max: u64) -> io::Result<Vec<u8>> {
    let start = end.saturating_sub(bytes_max);
    let mut bytes = vec![0; (end - start) as usize];
    file.seek(SeekFrom::Start(start))?;
    file.read_exact(&mut bytes)?;

    let first_line_end = bytes.iter().position(|byte| *byte == b'\n');
    if start > 0
        && let Some(first_line_end) = first_line_end
        && first_line_end + 1 < bytes.len()
    {
        bytes.drain(..=first_line_end);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::{EntryFilter, EntryKind, Search};

    #[test]
    fn continued_searches_return_each_complete_line_once_newest_first() {
        let dir = test_util::TempDir::new("audit-log");
        let path = dir.join("audit.log");

        let mut text = String::new();
        for number in 0..40 {
            text += &format!("{{\"change\":\"{number}\"}}\n");
            text += &"{\"allowed\":false}\n".repeat(number % 7 * 9);
        }
        text += "{\"change\":\"partial";
        std::fs::write(&path, text).expect("the file should be written");
        let expected: Vec<String> = (0..40).rev().map(|number| number.to_string()).collect();

        for (chunk_bytes, limit) in [(18, 500), (19, 1), (35, 3), (1 << 20, 7), (1 << 20, 500)] {
            let mut search = Search {
                filter: EntryFilter::new(EntryKind::Change, ""),
                limit,
                before: None,
                chunk_bytes,
            };

            let mut changes = Vec::new();
            loop {
                let found = search.run(&path).expect("the file should be readable");
                assert!(found.lines.len() <= limit, "{found:?}");
                changes.extend(found.lines.iter().map(|line| line["change"].clone()));

                search.before = found.next_before;
                if search.before.is_none() {
                    break;
                }
            }
            assert_eq!(changes, expected, "{chunk_bytes} bytes, {limit} lines");
        }
    }
}
