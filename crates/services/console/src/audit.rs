//! Reads the audit log of the console's own node, newest lines first. Other nodes' audit logs are not available.

use crate::UserContext;
use crate::caller::Caller;
use crate::query::Query;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use authorizer::Operation;
use serde::Serialize;
use serde_json::Value;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

/// Maximum number of bytes to read from the end of the file.
const BYTES_MAX: u64 = 4 << 20;
const MAX_LINES: usize = 500;

#[derive(Serialize)]
struct AuditLogView {
    limit: usize,
    lines: Vec<Value>,
}

/// Responds with the newest lines of the audit log that match the query's `text` and `kind`.
pub(crate) async fn get_audit_log(
    Caller { service, ctx, .. }: Caller,
    query: Query,
) -> HandlerResult {
    let Some(path) = service.settings.audit_log_path.as_deref() else {
        let advice = "set `thalweg.audit.log` on a node and open that node's console";
        let message = format!("no audit log is configured: {advice}");
        return Err(HttpError::new(404, message));
    };
    authorize(&ctx).await?;

    let text = query.get("text").unwrap_or_default().to_lowercase();
    let is_selected = kind_filter(query.get("kind"))?;
    let limit = query
        .get_parsed::<usize>("limit")?
        .unwrap_or(MAX_LINES)
        .min(MAX_LINES);

    let end = read_end(path, BYTES_MAX).map_err(|error| {
        HttpError::new(
            503,
            format!("failed to read the audit log {}: {error}", path.display()),
        )
    })?;
    let lines: Vec<Value> = newest_matching_lines(&end, &text)
        .filter(is_selected)
        .take(limit)
        .collect();

    Ok(ok_json_response(&AuditLogView { limit, lines }))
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

/// Returns the predicate that selects the lines of one kind, or all lines if `kind` is `None`.
fn kind_filter(kind: Option<&str>) -> Result<fn(&Value) -> bool, HttpError> {
    match kind {
        None => Ok(|_| true),
        Some("changes") => Ok(|line| line["change"].is_string()),
        Some("denied") => {
            Ok(|line| line["allowed"] == false || line["omitted_denials"].is_number())
        }
        Some(kind) => {
            let message = format!("invalid kind `{kind}`: expected changes or denied");
            Err(HttpError::bad_request(message))
        }
    }
}

/// Reads the tail of a file, starting at a line boundary.
fn read_end(path: &Path, bytes_max: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    let from = file.metadata()?.len().saturating_sub(bytes_max);

    // Include the preceding byte, so that a line starting exactly at `from` is kept.
    file.seek(SeekFrom::Start(from.saturating_sub(1)))?;
    let mut bytes = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut bytes)?;

    let start = match bytes.iter().position(|byte| *byte == b'\n') {
        _ if from == 0 => 0,
        Some(first_line_end) => first_line_end + 1,
        None => bytes.len(),
    };
    Ok(String::from_utf8_lossy(&bytes[start..]).into_owned())
}

/// Returns the lines that contain `text`, ignoring case, newest first. `text` must be lowercase. A partially written
/// line is skipped.
fn newest_matching_lines(lines: &str, text: &str) -> impl Iterator<Item = Value> {
    let matching = lines
        .lines()
        .rev()
        .filter(move |line| text.is_empty() || line.to_lowercase().contains(text));
    matching.filter_map(|line| serde_json::from_str(line).ok())
}

#[cfg(test)]
mod tests {
    use super::{newest_matching_lines, read_end};
    use serde_json::json;

    #[test]
    fn audit_log_reader_returns_only_complete_lines_newest_first() {
        let dir = test_util::TempDir::new("audit-log");
        let path = dir.join("audit.log");
        std::fs::write(&path, "{\"n\":1}\n{\"n\":2}\n{\"n\":3}\n{\"n\"")
            .expect("the file should be written");
        let read = |bytes_max| {
            newest_matching_lines(
                &read_end(&path, bytes_max).expect("the file should be readable"),
                "",
            )
            .collect::<Vec<_>>()
        };
        assert_eq!(
            read(1_000),
            [json!({"n": 3}), json!({"n": 2}), json!({"n": 1})]
        );
        // The last 12 bytes of the file hold exactly one complete 8-byte line and a partially written 4-byte line.
        // Check that limit, and also one byte fewer and one byte more.
        assert_eq!(
            [11, 12, 13].map(|bytes_max| read(bytes_max).len()),
            [0, 1, 1]
        );
        assert_eq!(
            newest_matching_lines("{\"user\":\"Alice\"}\n{\"user\":\"Bo\"}\n", "alice")
                .collect::<Vec<_>>(),
            [json!({"user": "Alice"})]
        );
    }
}
