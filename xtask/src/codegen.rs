//! Generates `crates/common/protocol/src/messages` from `wire-protocol/`: one readable file per message, the module
//! list and the API table. Also generates the table of all messages in `crates/testing/codec-table`.
//!
//! With `--check`, nothing is written and any difference is an error, so generated code cannot become stale or be
//! edited by hand.

mod emit;
mod error_response;
mod errors;
mod model;
mod names;
mod parse;
mod tables;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory of the generated protocol files, relative to the workspace root.
const PROTOCOL_SRC_DIR: &str = "crates/common/protocol/src";
const CODEC_TABLE_PATH: &str = "crates/testing/codec-table/src/table.rs";
/// The directory where generated code is formatted before comparison, relative to the workspace root.
const SCRATCH_DIR: &str = "target/codegen";
/// Generated code keeps one row of a table on one line. Its modules are marked `#[rustfmt::skip]`.
const RUSTFMT_CONFIG: &str = "max_width=120,use_small_heuristics=Max";

/// Generates all files under `root`, or with `check` verifies that they are up to date.
pub(crate) fn run(root: &Path, check: bool) -> Result<(), String> {
    let mut messages = Vec::new();
    for file in ["rpc.txt", "thalweg.txt", "metadata.txt", "log.txt"] {
        let path = root.join("wire-protocol").join(file);
        let text = std::fs::read_to_string(&path)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        messages.extend(
            parse::parse(&text).map_err(|reason| format!("wire-protocol/{file}: {reason}"))?,
        );
    }
    let protocol = Path::new(PROTOCOL_SRC_DIR);
    let mut files: BTreeMap<PathBuf, String> = BTreeMap::new();
    for message in &messages {
        let name = format!("messages/{}.rs", names::to_snake_case(&message.name));
        files.insert(protocol.join(name), emit::emit_message(message, &messages));
    }
    files.insert(
        protocol.join("messages.rs"),
        tables::emit_module_list(&messages),
    );
    files.insert(protocol.join("api_key.rs"), tables::api_keys(&messages));
    files.insert(
        protocol.join("metadata_record.rs"),
        tables::metadata_records(&messages),
    );
    files.insert(CODEC_TABLE_PATH.into(), tables::emit_codec_table(&messages));
    let mut stale = Vec::new();
    for (name, formatted) in rustfmt(root, &files)? {
        let path = root.join(&name);
        if std::fs::read_to_string(&path).is_ok_and(|old| old == formatted) {
            continue;
        }
        if check {
            stale.push(name.display().to_string());
        } else {
            write(&path, &formatted)?;
        }
    }
    stale.extend(remove_stale_files(
        root,
        &protocol.join("messages"),
        &files,
        check,
    )?);
    if stale.is_empty() {
        return Ok(());
    }
    Err(format!(
        "generated files are stale, run `cargo xtask codegen`: {}",
        stale.join(", ")
    ))
}

/// Removes files in the generated directory that no schema produces. If `check` is set, returns their paths instead of
/// removing them.
fn remove_stale_files(
    root: &Path,
    dir: &Path,
    files: &BTreeMap<PathBuf, String>,
    check: bool,
) -> Result<Vec<String>, String> {
    let mut found = Vec::new();
    for entry in
        std::fs::read_dir(root.join(dir)).map_err(|error| format!("{}: {error}", dir.display()))?
    {
        let name = dir.join(entry.map_err(|error| error.to_string())?.file_name());
        if files.contains_key(&name) {
            continue;
        }
        if check {
            found.push(name.display().to_string());
        } else {
            std::fs::remove_file(root.join(&name)).map_err(|error| error.to_string())?;
        }
    }
    Ok(found)
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    let dir = path
        .parent()
        .ok_or("a generated file has no parent directory")?;
    std::fs::create_dir_all(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    std::fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))
}

/// Formats the files with a single rustfmt process in a scratch directory.
fn rustfmt(
    root: &Path,
    files: &BTreeMap<PathBuf, String>,
) -> Result<BTreeMap<PathBuf, String>, String> {
    let scratch = root.join(SCRATCH_DIR).join(std::process::id().to_string());
    for (name, text) in files {
        write(&scratch.join(name), text)?;
    }
    let mut command = Command::new("rustfmt");
    command.args(["--edition", "2024", "--config", RUSTFMT_CONFIG]);
    command.args(files.keys().map(|name| scratch.join(name)));
    let output = command
        .output()
        .map_err(|error| format!("rustfmt: {error}"))?;
    if !output.status.success() {
        return Err(format!(
            "rustfmt rejected the generated code:\n{}",
            String::from_utf8_lossy(&output.stderr)
        ));
    }
    let read = |name: &PathBuf| Ok((name.clone(), std::fs::read_to_string(scratch.join(name))?));
    let formatted: std::io::Result<_> = files.keys().map(read).collect();
    std::fs::remove_dir_all(&scratch).map_err(|error| format!("{}: {error}", scratch.display()))?;
    formatted.map_err(|error| format!("{}: {error}", scratch.display()))
}
