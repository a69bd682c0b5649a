//! Generates any amount of realistic text by repeating the text of this repository's own files. Each repetition gets a
//! different heading.
//! Empty lines are omitted, because kcat sends each line as a record but skips empty lines.

use conformance::error::{ErrorContext, TestError, ensure};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

/// The directories and files to take text from, in order.
const SOURCE_PATHS: &[&str] = &[
    "LICENSE",
    "ARCHITECTURE.md",
    "docs",
    "wire-protocol",
    "crates",
    "xtask/src",
    "tests/conformance/src",
];
/// The maximum size of the repeated text, in bytes.
const MAX_CORPUS_BYTES: usize = 16 << 20;

/// Returns the non-empty lines of the repository text that is repeated to build the sample, without line breaks.
pub(crate) fn corpus_lines() -> Result<Vec<String>, TestError> {
    let mut lines = Vec::new();
    let mut bytes = 0;
    for source in SOURCE_PATHS {
        collect_lines(
            &conformance::harness::workspace_root().join(source),
            &mut lines,
            &mut bytes,
        )?;
    }
    ensure(lines.len() > 1_000, || {
        format!("only {} lines of text found", lines.len())
    })?;
    Ok(lines)
}

fn collect_lines(path: &Path, lines: &mut Vec<String>, bytes: &mut usize) -> Result<(), TestError> {
    if path.is_dir() {
        let mut inside: Vec<_> = std::fs::read_dir(path)
            .context(path.display())?
            .flatten()
            .map(|entry| entry.path())
            .collect();
        inside.sort();
        return inside
            .iter()
            .try_for_each(|path| collect_lines(path, lines, bytes));
    }
    let name = path.to_string_lossy();
    let is_text = ["rs", "md", "txt", "toml"]
        .iter()
        .any(|end| name.ends_with(&format!(".{end}")))
        || name.ends_with("LICENSE");
    if !is_text || *bytes > MAX_CORPUS_BYTES {
        return Ok(());
    }
    // Another process may be writing to the tree, so skip files that are gone or are not valid UTF-8.
    let Ok(text) = std::fs::read_to_string(path) else {
        return Ok(());
    };
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        *bytes += line.len() + 1;
        lines.push(line.to_owned());
    }
    Ok(())
}

/// Writes at least `bytes` bytes of whole lines to `path`. Returns the number of lines.
pub(crate) fn write_sample_file(path: &Path, bytes: u64) -> Result<u64, TestError> {
    let lines = corpus_lines()?;
    let mut file = BufWriter::with_capacity(1 << 20, File::create(path).context(path.display())?);
    let (mut written, mut count, mut round) = (0, 0, 0_u32);
    while written < bytes {
        let heading = format!("round {round}");
        for line in std::iter::once(&heading).chain(&lines) {
            writeln!(file, "{line}").context(path.display())?;
            written += line.len() as u64 + 1;
            count += 1;
            if written >= bytes {
                break;
            }
        }
        round += 1;
    }
    file.flush().context(path.display())?;
    Ok(count)
}
