//! Helpers for printing commands that a user can copy into a shell.

use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
pub use telemetry::shell_quote;

/// Returns how to invoke this executable from the user's shell: by name if it is on the `PATH`, and otherwise by path.
pub fn current_exe_command() -> String {
    let name = "thalweg";
    let Ok(path) = std::env::current_exe() else {
        return name.to_owned();
    };
    let is_current_exe = |found: PathBuf| found.canonicalize().is_ok_and(|found| found == path);
    if find_on_path(name).is_some_and(is_current_exe) {
        name.to_owned()
    } else {
        shell_quote(&path.display().to_string())
    }
}

/// Returns the executable that a shell would run for `name`.
pub fn find_on_path(name: &str) -> Option<PathBuf> {
    find_in_dirs(&std::env::var_os("PATH")?, name)
}

fn find_in_dirs(dirs: &OsStr, name: &str) -> Option<PathBuf> {
    std::env::split_paths(dirs)
        .map(|dir| dir.join(name))
        .find(|path| is_executable(path))
}

fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::{current_exe_command, find_in_dirs, shell_quote};
    use std::process::Command;

    #[test]
    fn quoted_word_round_trips_through_the_shell() {
        for word in [
            "",
            "plain-1.0/x",
            "two words",
            "it's",
            "$HOME `x` \\ \" * ~",
            "\u{e9}",
        ] {
            let output = Command::new("sh")
                .arg("-c")
                .arg(format!("printf %s {}", shell_quote(word)))
                .output()
                .expect("the shell should run");
            assert_eq!(String::from_utf8(output.stdout).expect("text"), word);
        }
    }

    #[test]
    fn executable_is_found_on_the_path() {
        let current_exe = std::env::current_exe().expect("the executable's path should be known");
        let (dir, name) = (
            current_exe
                .parent()
                .expect("the path should have a parent directory"),
            current_exe
                .file_name()
                .expect("the path should have a file name"),
        );
        let dirs = std::env::join_paths(["/no/such/folder".as_ref(), dir])
            .expect("the executable's path should be known");
        assert_eq!(
            find_in_dirs(&dirs, &name.to_string_lossy()),
            Some(current_exe.clone())
        );
        assert_eq!(find_in_dirs(&dirs, "no such program"), None);
        assert!(
            current_exe_command().ends_with(&*shell_quote(&name.to_string_lossy())),
            "{}",
            current_exe_command()
        );
    }
}
