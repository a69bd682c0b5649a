//! The audit log of the node that the console belongs to, the newest lines first. No other node's is known here.

use crate::query::Query;
use crate::reply::{Failure, Replied, ok};
use crate::{Desk, Service};
use authorizer::Operation;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

/// The end of the file is looked at, and no more.
const BYTES_MAX: u64 = 4 << 20;
const LINES: usize = 500;

pub(crate) async fn show(service: &Service, desk: &Desk, query: &Query) -> Replied {
    let path = service.settings.audit.as_deref().ok_or_else(|| {
        Failure::new(404, "there is no audit log here: set `thalweg.audit.log` on a node and open that node's console")
    })?;
    // It tells as much of others as ACLs do.
    if !desk.admin.rights_on_cluster().await?.allow(Operation::Describe) {
        return Err(Failure::new(403, format!("{} is not authorized to DESCRIBE the cluster", desk.user)));
    }
    let text = query.get("text").unwrap_or_default().to_lowercase();
    let limit = query.read::<usize>("limit")?.unwrap_or(LINES).min(LINES);
    let end = read_end(path, BYTES_MAX)
        .map_err(|error| Failure::new(503, format!("the audit log {} cannot be read: {error}", path.display())))?;
    Ok(ok(&json!({"lines": newest(&end, &text, limit)})))
}

/// The last bytes of a file, from the beginning of a line on.
fn read_end(path: &Path, bytes_max: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    let from = file.metadata()?.len().saturating_sub(bytes_max);
    // With the byte before, a line that begins right there is whole.
    file.seek(SeekFrom::Start(from.saturating_sub(1)))?;
    let mut bytes = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut bytes)?;
    let begin =
        if from == 0 { 0 } else { bytes.iter().position(|byte| *byte == b'\n').map_or(bytes.len(), |at| at + 1) };
    Ok(String::from_utf8_lossy(&bytes[begin..]).into_owned())
}

/// The lines that have a text, given in small letters. One that is being written is left out.
fn newest(lines: &str, text: &str, limit: usize) -> Vec<Value> {
    let found = lines.lines().rev().filter(|line| text.is_empty() || line.to_lowercase().contains(text));
    found.filter_map(|line| serde_json::from_str(line).ok()).take(limit).collect()
}

#[cfg(test)]
mod tests {
    use super::{newest, read_end};
    use serde_json::json;

    #[test]
    fn the_newest_lines_come_first_and_all_of_them_are_whole() {
        let folder = test_util::Scratch::new("audit-log");
        let path = folder.join("audit.log");
        std::fs::write(&path, "{\"n\":1}\n{\"n\":2}\n{\"n\":3}\n{\"n\"").expect("a file");
        let read = |bytes_max| newest(&read_end(&path, bytes_max).expect("it is there"), "", 10);
        assert_eq!(read(1_000), [json!({"n": 3}), json!({"n": 2}), json!({"n": 1})]);
        // The last 4 bytes, a line of 8, and one byte more or less.
        assert_eq!([11, 12, 13].map(|bytes_max| read(bytes_max).len()), [0, 1, 1]);
        assert_eq!(newest("{\"user\":\"Alice\"}\n{\"user\":\"Bo\"}\n", "alice", 10), [json!({"user": "Alice"})]);
    }
}
