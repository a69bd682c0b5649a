//! Repository checks that the compiler does not perform: crate layering, import cycles, file and function lengths, test
//! conventions, Linux-only calls, and paths in the docs.
//!
//! Each rule is a pure function from text to [`Finding`]s, with tests for what it must catch and what it must allow.
//! The checks use git to list files and Cargo to list dependencies, and never change any file.

mod conventions;
mod crate_layers;
mod dependency_features;
mod docs;
mod import_cycles;
mod length_limits;
mod linux_calls;
mod manifests;
mod rust_scanner;

pub(crate) use docs::resolve_relative;
use std::path::Path;
use std::process::Command;

/// A rule violation: its location and how to fix it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// `path` or `path:line`, relative to the repository root.
    pub(crate) location: String,
    /// The problem and its fix.
    pub(crate) message: String,
}

impl Finding {
    fn new(at: impl Into<String>, message: impl Into<String>) -> Finding {
        Finding {
            location: at.into(),
            message: message.into(),
        }
    }
}

/// A text file of the repository.
pub(crate) struct SourceFile {
    /// The path relative to the repository root, with `/` as separator.
    pub(crate) path: String,
    /// The file's content. Binary files are not passed to the rules.
    pub(crate) text: String,
}

/// Runs every rule, and returns an error if one is broken.
pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    if !args.is_empty() {
        return Err("usage: cargo xtask tidy".to_owned());
    }
    let files = repository_files(root)?;
    let mut findings = crate_layers::check(&cargo_metadata(root)?)?;
    for file in &files {
        findings.extend(length_limits::check(file));
        findings.extend(conventions::check(file));
        findings.extend(linux_calls::check(file));
        findings.extend(manifests::check(file));
    }
    findings.extend(dependency_features::check(root)?);
    findings.extend(import_cycles::check(&files));
    findings.extend(manifests::find_unreachable_tests(&files));
    findings.extend(docs::check(&files, &|path| root.join(path).exists()));
    if let Err(stale) = crate::codegen::run(root, true) {
        findings.push(Finding::new(
            "crates/common/protocol/src/messages",
            format!("{stale}; run `cargo xtask codegen`"),
        ));
    }
    report_findings(&findings, files.len())
}

fn report_findings(findings: &[Finding], files: usize) -> Result<(), String> {
    for finding in findings {
        println!("{}: {}", finding.location, finding.message);
    }
    println!("tidy: {files} files, {} violations", findings.len());

    if findings.is_empty() {
        Ok(())
    } else {
        Err(format!("{} rule violations (listed above)", findings.len()))
    }
}

/// Returns tracked files and new files that are not ignored, so that violations show up before a commit.
fn repository_files(root: &Path) -> Result<Vec<SourceFile>, String> {
    let mut files = Vec::new();

    for path in crate::working_tree::list_files(root)? {
        let bytes = std::fs::read(root.join(&path))
            .map_err(|error| format!("failed to read {path}: {error}"))?;

        if let Ok(text) = String::from_utf8(bytes) {
            files.push(SourceFile { path, text });
        }
    }

    Ok(files)
}

fn cargo_metadata(root: &Path) -> Result<serde_json::Value, String> {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let text = command_stdout(
        root,
        &cargo,
        &[
            "metadata",
            "--format-version",
            "1",
            "--no-deps",
            "--offline",
        ],
    )?;
    serde_json::from_str(&text).map_err(|error| format!("cargo metadata: {error}"))
}

fn command_stdout(root: &Path, program: &str, args: &[&str]) -> Result<String, String> {
    let command_line = format!("{program} {}", args.join(" "));
    let out = Command::new(program)
        .args(args)
        .current_dir(root)
        .output()
        .map_err(|error| format!("{command_line}: {error}"))?;
    if !out.status.success() {
        return Err(format!(
            "{command_line}: {}: {}",
            out.status,
            String::from_utf8_lossy(&out.stderr).trim()
        ));
    }
    String::from_utf8(out.stdout).map_err(|error| format!("{command_line}: {error}"))
}
