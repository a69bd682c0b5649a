//! Names, permissions and escaping of the files that `thalweg security` writes. These functions never overwrite a file,
//! because a lost key or password cannot be recreated. `replacement` replaces files, and keeps the previous ones.

use cli_common::output::Failure;
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use types::ConfigError;

pub(super) const DEFAULT_OUTPUT_DIR: &str = "security";
/// The file with the addresses of the listeners that accept client certificates, for `thalweg security user`.
pub(super) const BOOTSTRAP_FILE: &str = "bootstrap";
/// The directory with a subdirectory of client files for each user.
pub(super) const CLIENTS_DIR: &str = "clients";
/// The names of a node's configuration and of its key and certificate, in the node's directory.
pub(super) const CONFIG_FILE: &str = "server.properties";
pub(super) const NODE_KEY_FILE: &str = "node.pem";

/// Validates that a name can be used unescaped in a certificate, a file name and an ACL.
pub(super) fn user_name(text: &str) -> Result<String, ConfigError> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | '@');
    let is_well_formed =
        text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.chars().all(fits);
    let is_reserved = text.starts_with("node-")
        || matches!(text, "node" | "ca" | "ca-key" | "next-ca-key" | "ANONYMOUS");
    if is_well_formed && !is_reserved {
        return Ok(text.to_owned());
    }

    Err("a user name may contain letters, digits, `.`, `-`, `_` and `@`, and cannot be ca, node or a node name".into())
}

/// Returns the absolute form of `path`. Clients resolve a relative path against their working directory instead of the
/// config file's directory.
pub(super) fn absolute_path(path: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(path)
        .map_err(|error| Failure::msg(format!("cannot resolve {}: {error}", path.display())))
}

/// Escapes a value for a Java properties file, which Java reads as ISO 8859-1.
pub(super) fn escape_property(value: &str) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(b'\\') => "\\\\".to_owned(),
        Ok(byte @ b' '..=b'~') => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    value.encode_utf16().map(escape).collect()
}

pub(super) fn read(path: &Path) -> Result<String, Failure> {
    std::fs::File::open(path)
        .and_then(text_file::read_to_string)
        .map_err(|error| Failure::msg(format!("cannot read {}: {error}", path.display())))
}

/// Returns the names in a directory in alphabetical order, or none if it does not exist.
pub(super) fn list(dir: &Path) -> Result<Vec<String>, Failure> {
    if !dir.exists() {
        return Ok(Vec::new());
    }

    let failure = |error| Failure::msg(format!("cannot list {}: {error}", dir.display()));
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(failure)? {
        let name = entry.map_err(failure)?.file_name();
        names.push(name.to_string_lossy().into_owned());
    }

    names.sort();
    Ok(names)
}

/// Creates a directory and its missing parents, so that only their owner may enter them.
pub(super) fn create_private_dir(path: &Path) -> Result<(), Failure> {
    let created = std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path);
    created.map_err(|error| Failure::msg(format!("cannot create {}: {error}", path.display())))
}

pub(super) fn write_world_readable(path: &Path, text: &str) -> Result<(), Failure> {
    write_with_mode(path, text, 0o644)
}

/// Writes a file that only its owner may read.
pub(super) fn write_secret(path: &Path, text: &str) -> Result<(), Failure> {
    write_with_mode(path, text, 0o600)
}

fn write_with_mode(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let file = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| Failure::msg(format!("cannot write {}: {error}", path.display())))
}
