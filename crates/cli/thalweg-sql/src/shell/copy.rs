//! `COPY (query) TO 'file'`: the statement runs as `COPY .. TO STDOUT`, and the shell writes the file.

use cli_common::output::{self, Failure};
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// A `COPY` statement whose target is a file on the shell's machine.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CopyToFile {
    pub(super) path: PathBuf,
    /// The equivalent `COPY .. TO STDOUT`.
    pub(super) statement: String,
}

impl CopyToFile {
    /// Returns `None` for any other statement. Without a `FORMAT` option, the file's extension selects the format.
    pub(super) fn parse(statement: &str) -> Result<Option<CopyToFile>, Failure> {
        let is_word = |token: &Range<usize>, word: &str| statement[token.clone()].eq_ignore_ascii_case(word);
        let mut tokens = tokens(statement);
        if !tokens.next().is_some_and(|first| is_word(&first, "COPY")) {
            return Ok(None);
        }
        let mut depth = 0;
        let to = tokens.find(|token| {
            depth += i32::from(is_word(token, "(")) - i32::from(is_word(token, ")"));
            depth == 0 && is_word(token, "TO")
        });
        let Some(target) = to.and_then(|_| tokens.next()) else { return Ok(None) };
        let Some(name) = statement[target.clone()].strip_prefix('\'').and_then(|name| name.strip_suffix('\'')) else {
            return Ok(None);
        };
        if name.contains("${") {
            return Err(Failure::msg("variables are not substituted in the file name of a COPY statement"));
        }
        let path = PathBuf::from(name.replace("''", "'"));
        let options: Vec<Range<usize>> = tokens.collect();
        let mut rewritten = statement.to_owned();
        if !options.iter().any(|token| is_word(token, "FORMAT")) {
            let format = format_of(&path)?;
            match options.iter().find(|token| is_word(token, "(")) {
                Some(open) => rewritten.insert_str(open.end, &format!("FORMAT {format}, ")),
                None => rewritten.insert_str(target.end, &format!(" (FORMAT {format})")),
            }
        }
        rewritten.replace_range(target, " STDOUT ");
        Ok(Some(CopyToFile { path, statement: rewritten }))
    }
}

fn format_of(path: &Path) -> Result<&'static str, Failure> {
    match path.extension().and_then(|extension| extension.to_str()).map(str::to_ascii_lowercase).as_deref() {
        Some("parquet") => Ok("parquet"),
        Some("csv") => Ok("csv"),
        Some("json" | "jsonl" | "ndjson") => Ok("json"),
        _ => Err(Failure::msg(format!(
            "cannot choose a format for {}: add (FORMAT parquet), (FORMAT csv) or (FORMAT json)",
            path.display()
        ))),
    }
}

/// Returns the positions of the words, quoted texts and other characters of a statement, without its comments.
fn tokens(text: &str) -> impl Iterator<Item = Range<usize>> {
    let is_word_char = |c: char| c.is_alphanumeric() || c == '_';
    let end_after =
        move |from: usize, end: &str| text[from..].find(end).map_or(text.len(), |length| from + length + end.len());
    let mut at = 0;
    std::iter::from_fn(move || {
        loop {
            let (start, rest) = (at, &text[at..]);
            let first = rest.chars().next()?;
            at += first.len_utf8();
            if rest.starts_with("--") {
                at = end_after(start, "\n");
            } else if rest.starts_with("/*") {
                at = end_after(start + 2, "*/");
            } else if matches!(first, '\'' | '"' | '`') {
                at = end_after(at, &rest[..1]);
                // A doubled quote continues the text.
                while text[at..].starts_with(first) {
                    at = end_after(at + 1, &rest[..1]);
                }
                return Some(start..at);
            } else if is_word_char(first) {
                at = start + rest.find(|c| !is_word_char(c)).unwrap_or(rest.len());
                return Some(start..at);
            } else if !first.is_whitespace() {
                return Some(start..at);
            }
        }
    })
}

/// The destination of a `COPY`: standard output, or a file that appears only when it is complete.
pub(super) struct CopyOutput(Option<PartialFile>);

/// A temporary file next to `target`, which is removed unless it has been renamed.
struct PartialFile {
    file: File,
    path: PathBuf,
    target: PathBuf,
}

impl CopyOutput {
    /// Starts writing the file `target`, or standard output if there is none.
    pub(super) fn create(target: Option<&Path>) -> Result<CopyOutput, Failure> {
        let create = |target: &Path| PartialFile::create(target).map_err(|error| write_failure(target, &error));
        Ok(CopyOutput(target.map(create).transpose()?))
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        match &mut self.0 {
            Some(partial) => partial.file.write_all(bytes).map_err(|error| write_failure(&partial.target, &error)),
            None => Ok(io::stdout().write_all(bytes)?),
        }
    }

    /// Completes the output, replacing an existing file. Returns a message for the user, which may be empty.
    pub(super) fn finish(self, row_count: u64) -> Result<String, Failure> {
        let Some(partial) = self.0 else {
            io::stdout().flush()?;
            return Ok(String::new());
        };
        let renamed = partial.file.sync_all().and_then(|()| std::fs::rename(&partial.path, &partial.target));
        renamed.map_err(|error| write_failure(&partial.target, &error))?;
        Ok(format!("wrote {} to {}", output::format_count(row_count, "row"), partial.target.display()))
    }
}

impl PartialFile {
    fn create(target: &Path) -> io::Result<PartialFile> {
        let existing = std::fs::metadata(target).ok();
        if existing.as_ref().is_some_and(|existing| !existing.is_file()) {
            return Err(io::Error::other("it is not a regular file; use COPY .. TO STDOUT"));
        }
        let target = if target.is_symlink() { target.canonicalize()? } else { target.to_owned() };
        let path = target.with_file_name(format!(".thalweg-copy-{}", network::random_hex()));
        let partial = PartialFile { file: File::create_new(&path)?, path, target };
        if let Some(existing) = existing {
            partial.file.set_permissions(existing.permissions())?;
        }
        Ok(partial)
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            eprintln!("thalweg: cannot remove {}: {error}", self.path.display());
        }
    }
}

fn write_failure(target: &Path, error: &io::Error) -> Failure {
    Failure::msg(format!("cannot write {}: {error}", target.display()))
}

#[cfg(test)]
mod tests {
    use super::{CopyOutput, CopyToFile};

    #[test]
    fn only_the_target_of_a_copy_statement_is_rewritten() {
        for (statement, path, rewritten) in [
            ("copy t to 'a.CSV';", "a.CSV", "copy t to  STDOUT  (FORMAT csv);"),
            ("COPY t TO 'it''s' (FORMAT json)", "it's", "COPY t TO  STDOUT  (FORMAT json)"),
            ("COPY t TO 'a.csv' WITH (HEADER)", "a.csv", "COPY t TO  STDOUT  WITH (FORMAT csv, HEADER)"),
            (
                "/* TO 'b' */ COPY (SELECT ')' SIMILAR TO 'c') TO 'a.parquet'",
                "a.parquet",
                "/* TO 'b' */ COPY (SELECT ')' SIMILAR TO 'c') TO  STDOUT  (FORMAT parquet)",
            ),
        ] {
            let expected = CopyToFile { path: path.into(), statement: rewritten.to_owned() };
            assert_eq!(CopyToFile::parse(statement).unwrap(), Some(expected));
        }
        for other in ["COPY t TO STDOUT", "COPY t TO STORE 'a.csv'", "SELECT a SIMILAR TO 'b.csv'", "COPY t TO '"] {
            assert_eq!(CopyToFile::parse(other).unwrap(), None, "{other}");
        }
        assert!(CopyToFile::parse("COPY t TO 'a.xlsx'").is_err());
    }

    #[test]
    fn unfinished_copy_leaves_the_existing_file_unchanged() {
        let dir = test_util::TempDir::new("copy");
        let path = dir.join("rows.csv");
        std::fs::write(&path, "old").unwrap();
        let start = || {
            let mut output = CopyOutput::create(Some(path.as_path())).unwrap();
            output.write(b"new").unwrap();
            output
        };
        drop(start());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "old");
        assert_eq!(std::fs::read_dir(path.with_file_name("")).unwrap().count(), 1);
        start().finish(1).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new");
    }
}
