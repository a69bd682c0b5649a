//! The archive of a debug bundle: a `.tar.gz` file of bounded size, whose `manifest.json` lists every file and problem.

use crate::redaction::redact_text;
use cli_common::output::Failure;
use cli_common::time::now_ms;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The directory that the archive unpacks into.
const ROOT: &str = "thalweg-debug";
const FILE_MODE: u32 = 0o600;

/// The lines of one file, and what went wrong while they were collected.
pub(super) struct Collected {
    pub(super) content: Vec<u8>,
    pub(super) error: Option<String>,
    pub(super) is_truncated: bool,
}

impl Collected {
    pub(super) fn complete(content: Vec<u8>) -> Collected {
        Collected {
            content,
            error: None,
            is_truncated: false,
        }
    }

    pub(super) fn failed(reason: String) -> Collected {
        Collected {
            content: Vec::new(),
            error: Some(reason),
            is_truncated: false,
        }
    }

    /// Keeps the whole lines that fit in `limit` bytes, so that JSON lines stay valid.
    pub(super) fn truncate(&mut self, limit: usize) {
        if self.content.len() <= limit {
            return;
        }

        let last_newline = self.content[..limit]
            .iter()
            .rposition(|byte| *byte == b'\n');
        let end = last_newline.map_or(0, |newline| newline + 1);
        self.content.truncate(end);
        self.is_truncated = true;
    }
}

pub(super) struct Archive<'a> {
    path: &'a Path,
    tar: tar::Builder<GzEncoder<File>>,
    remaining_bytes: usize,
    /// The values to remove from error messages.
    secrets: &'a [String],
    manifest: Vec<Value>,
    /// The names of the files that were truncated or had an error.
    problems: Vec<String>,
}

impl<'a> Archive<'a> {
    /// Creates a file that only its owner can read. `max_bytes` limits the content, not counting the manifest.
    pub(super) fn create(
        path: &'a Path,
        max_bytes: usize,
        secrets: &'a [String],
    ) -> Result<Archive<'a>, Failure> {
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(FILE_MODE)
            .open(path)
            .map_err(write_error(path))?;
        let tar = tar::Builder::new(GzEncoder::new(file, Compression::default()));

        Ok(Archive {
            path,
            tar,
            remaining_bytes: max_bytes,
            secrets,
            manifest: Vec::new(),
            problems: Vec::new(),
        })
    }

    pub(super) fn remaining_bytes(&self) -> usize {
        self.remaining_bytes
    }

    pub(super) fn add(&mut self, name: &str, mut collected: Collected) -> Result<(), Failure> {
        collected.truncate(self.remaining_bytes);
        let Collected {
            content,
            error,
            is_truncated,
        } = collected;
        self.remaining_bytes -= content.len();

        if is_truncated || error.is_some() {
            self.problems.push(name.to_owned());
        }
        let error = error.map(|error| {
            String::from_utf8_lossy(&redact_text(error.as_bytes(), self.secrets)).into_owned()
        });
        self.manifest.push(json!({"file": name, "bytes": content.len(), "truncated": is_truncated, "error": error}));

        self.append(name, &content)
    }

    /// Writes the manifest. Returns the size of the archive in bytes, and the names of the files with problems.
    pub(super) fn finish(mut self, created: &str) -> Result<(u64, Vec<String>), Failure> {
        let manifest = json!({"created": created, "files": self.manifest});
        self.append("manifest.json", format!("{manifest:#}\n").as_bytes())?;

        let encoder = self.tar.into_inner().map_err(write_error(self.path))?;
        let file = encoder.finish().map_err(write_error(self.path))?;
        let metadata = file.metadata().map_err(write_error(self.path))?;
        Ok((metadata.len(), self.problems))
    }

    fn append(&mut self, name: &str, content: &[u8]) -> Result<(), Failure> {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(FILE_MODE);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(now_ms().unsigned_abs() / 1_000);
        self.tar
            .append_data(&mut header, format!("{ROOT}/{name}"), content)
            .map_err(write_error(self.path))
    }
}

fn write_error(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::msg(format!("cannot write {}: {error}", path.display()))
}
