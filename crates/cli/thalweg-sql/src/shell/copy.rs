//! `COPY (query) TO 'file'`: the statement runs as `COPY .. TO STDOUT`, and the shell writes the file.

use super::rows::write_stdout;
use cli_common::output::{self, Failure};
use sql_planner::{ScriptToken, ScriptTokenKind, scan_tokens};
use std::fs::File;
use std::io::{self, Write};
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
        let mut tokens = scan_tokens(statement);
        let Some(target) = find_target_file(&mut tokens) else {
            return Ok(None);
        };
        let target_end = target.pos + target.text.len();

        let name = target.unquoted();
        if name.contains("${") {
            return Err(Failure::msg(
                "variables are not substituted in the file name of a COPY statement",
            ));
        }
        let path = PathBuf::from(name);

        let options: Vec<ScriptToken<'_>> = tokens.collect();
        // Insert the format first, because it comes after the target and so does not shift the target's position.
        let mut rewritten = statement.to_owned();
        if !options.iter().any(|token| token.is("FORMAT")) {
            let format = format_of(&path)?;
            match options.iter().find(|token| token.is("(")) {
                Some(open) => rewritten.insert_str(open.pos + 1, &format!("FORMAT {format}, ")),
                None => rewritten.insert_str(target_end, &format!(" (FORMAT {format})")),
            }
        }
        rewritten.replace_range(target.pos..target_end, " STDOUT ");

        Ok(Some(CopyToFile {
            path,
            statement: rewritten,
        }))
    }
}

/// Consumes the tokens of `COPY .. TO 'file'`, and returns that of the file name. Returns `None` for other statements.
fn find_target_file<'a>(
    tokens: &mut impl Iterator<Item = ScriptToken<'a>>,
) -> Option<ScriptToken<'a>> {
    if !tokens.next()?.is("COPY") {
        return None;
    }

    let mut depth = 0;
    loop {
        let token = tokens.next()?;
        if token.is("(") {
            depth += 1;
        } else if token.is(")") {
            depth -= 1;
        } else if depth == 0 && token.is("TO") {
            break;
        }
    }

    tokens
        .next()
        .filter(|target| target.kind == ScriptTokenKind::Text)
}

fn format_of(path: &Path) -> Result<&'static str, Failure> {
    let extension = path.extension().and_then(|extension| extension.to_str());

    match extension.map(str::to_ascii_lowercase).as_deref() {
        Some("parquet") => Ok("parquet"),
        Some("csv") => Ok("csv"),
        Some("json" | "jsonl" | "ndjson") => Ok("json"),
        _ => Err(Failure::msg(format!(
            "cannot choose a format for {}: add (FORMAT parquet), (FORMAT csv) or (FORMAT json)",
            path.display()
        ))),
    }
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
        let create = |target: &Path| {
            PartialFile::create(target).map_err(|error| write_failure(target, &error))
        };
        Ok(CopyOutput(target.map(create).transpose()?))
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        match &mut self.0 {
            Some(partial) => partial
                .file
                .write_all(bytes)
                .map_err(|error| write_failure(&partial.target, &error)),
            None => Ok(write_stdout(bytes)?),
        }
    }

    /// Completes the output, replacing an existing file. Returns a message for the user, which may be empty.
    pub(super) fn finish(self, row_count: u64) -> Result<String, Failure> {
        let Some(partial) = self.0 else {
            io::stdout().flush()?;
            return Ok(String::new());
        };

        let renamed = partial
            .file
            .sync_all()
            .and_then(|()| std::fs::rename(&partial.path, &partial.target));
        renamed.map_err(|error| write_failure(&partial.target, &error))?;

        Ok(format!(
            "wrote {} to {}",
            output::format_count(row_count, "row"),
            partial.target.display()
        ))
    }
}

impl PartialFile {
    fn create(target: &Path) -> io::Result<PartialFile> {
        let existing = std::fs::metadata(target).ok();
        if let Some(existing) = &existing
            && !existing.is_file()
        {
            return Err(io::Error::other(
                "it is not a regular file; use COPY .. TO STDOUT",
            ));
        }

        // The final rename would replace the link itself, so resolve it first.
        let target = if target.is_symlink() {
            target.canonicalize()?
        } else {
            target.to_owned()
        };
        // A rename works only within one file system, so write next to the target.
        let path = target.with_file_name(format!(".thalweg-copy-{}", network::random_hex()));
        let partial = PartialFile {
            file: File::create_new(&path)?,
            path,
            target,
        };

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
            (
                "copy t to 'a.CSV';",
                "a.CSV",
                "copy t to  STDOUT  (FORMAT csv);",
            ),
            (
                "COPY t TO 'it''s' (FORMAT json)",
                "it's",
                "COPY t TO  STDOUT  (FORMAT json)",
            ),
            (
                "COPY t TO 'a.csv' WITH (HEADER)",
                "a.csv",
                "COPY t TO  STDOUT  WITH (FORMAT csv, HEADER)",
            ),
            (
                "/* TO 'b' */ COPY (SELECT ')' SIMILAR TO 'c') TO 'a.parquet'",
                "a.parquet",
                "/* TO 'b' */ COPY (SELECT ')' SIMILAR TO 'c') TO  STDOUT  (FORMAT parquet)",
            ),
        ] {
            let expected = CopyToFile {
                path: path.into(),
                statement: rewritten.to_owned(),
            };
            assert_eq!(CopyToFile::parse(statement).unwrap(), Some(expected));
        }
        for other in [
            "COPY t TO STDOUT",
            "COPY t TO STORE 'a.csv'",
            "SELECT a SIMILAR TO 'b.csv'",
            "COPY t TO '",
        ] {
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
        assert_eq!(
            std::fs::read_dir(path.with_file_name("")).unwrap().count(),
            1
        );
        start().finish(1).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new");
    }
}
