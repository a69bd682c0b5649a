//! Skips the comments at the start of SQL text.

/// Replaces the comments before a statement's first word with spaces, so that the SQL engine sees the same first word
/// as [`super::is_read_only`], however it reads comments.
pub(super) fn blank_leading_comments(statement: &str) -> String {
    let rest = skip_comments(statement);
    let skipped = &statement[..statement.len() - rest.len()];
    skipped
        .chars()
        .map(|c| if c == '\n' { c } else { ' ' })
        .chain(rest.chars())
        .collect()
}

/// Returns `text` without its leading whitespace and comments.
pub(super) fn skip_comments(text: &str) -> &str {
    let mut rest = text.trim_start();
    loop {
        let comment = match rest.get(..2) {
            Some("--") => rest[2..].split_once('\n'),
            Some("/*") => rest[2..].split_once("*/"),
            _ => None,
        };
        let Some((_, after)) = comment else {
            return rest;
        };
        rest = after.trim_start();
    }
}
