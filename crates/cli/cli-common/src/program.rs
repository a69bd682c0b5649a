//! Helpers for printing commands that a user can copy into a shell.

use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Returns how to invoke this executable from the user's shell: by name if it is on the `PATH`, and otherwise by path.
pub fn this() -> String {
    let name = "thalweg";
    let Ok(path) = std::env::current_exe() else { return name.to_owned() };
    let is_it = |found: PathBuf| found.canonicalize().is_ok_and(|found| found == path);
    if on_path(name).is_some_and(is_it) { name.to_owned() } else { quoted(&path.display().to_string()) }
}

/// Returns the executable that a shell would run for `name`.
pub fn on_path(name: &str) -> Option<PathBuf> {
    found_in(&std::env::var_os("PATH")?, name)
}

fn found_in(folders: &OsStr, name: &str) -> Option<PathBuf> {
    std::env::split_paths(folders).map(|folder| folder.join(name)).find(|path| is_program(path))
}

fn is_program(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

/// Quotes a word for the shell, if necessary.
pub fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,@%+=".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::{found_in, quoted, this};
    use std::process::Command;

    #[test]
    fn quoted_word_round_trips_through_the_shell() {
        for word in ["", "plain-1.0/x", "two words", "it's", "$HOME `x` \\ \" * ~", "\u{e9}"] {
            let said =
                Command::new("sh").arg("-c").arg(format!("printf %s {}", quoted(word))).output().expect("a shell");
            assert_eq!(String::from_utf8(said.stdout).expect("text"), word);
        }
    }

    #[test]
    fn executable_is_found_on_the_path() {
        let own = std::env::current_exe().expect("a path");
        let (folder, name) = (own.parent().expect("a folder"), own.file_name().expect("a name"));
        let folders = std::env::join_paths(["/no/such/folder".as_ref(), folder]).expect("a path");
        assert_eq!(found_in(&folders, &name.to_string_lossy()), Some(own.clone()));
        assert_eq!(found_in(&folders, "no such program"), None);
        assert!(this().ends_with(&*quoted(&name.to_string_lossy())), "{}", this());
    }
}
