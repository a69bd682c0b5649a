//! Checks for the programs that the tests need and cannot install themselves, before anything slow starts.

use crate::process;
use std::path::Path;

struct Prerequisite {
    name: &'static str,
    /// Commands that all succeed if the program is installed and recent enough.
    probes: &'static [&'static [&'static str]],
}

const NODE_PROBE: &str = "process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)";
const PYTHON_PROBE: &str = "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 14))";

/// The runtimes of the third-party clients.
const CLIENT_RUNTIMES: [Prerequisite; 4] = [
    Prerequisite {
        name: "JDK 25, with Maven",
        probes: &[&["javac", "--release=25", "-version"], &["mvn", "-version"]],
    },
    Prerequisite {
        name: "Go 1.27",
        // An older Go downloads the version in `go.mod`.
        probes: &[&["go", "version"]],
    },
    Prerequisite {
        name: "Node.js 26, with npm",
        probes: &[&["node", "--eval", NODE_PROBE], &["npm", "--version"]],
    },
    Prerequisite {
        name: "Python 3.14, with venv and pip",
        probes: &[&["python3", "-c", PYTHON_PROBE]],
    },
];

/// Reports what is missing or too old.
///
/// Without a client's runtime, the tests of that client are skipped. That is an error only in CI.
pub(crate) fn check(root: &Path) -> Result<(), String> {
    if !process::succeeds(root, &["clippy-driver", "--version"]) {
        return Err(
            "the test build needs Clippy. Install it with: rustup component add clippy".to_owned(),
        );
    }

    let Some(report) = describe_missing(&|probe| process::succeeds(root, probe)) else {
        return Ok(());
    };
    if process::is_ci() {
        return Err(report);
    }

    println!("warning: {report}\nThe tests that need them will be skipped or may fail.\n");
    Ok(())
}

fn describe_missing(succeeds: &dyn Fn(&[&str]) -> bool) -> Option<String> {
    let is_missing = |runtime: &&Prerequisite| !runtime.probes.iter().all(|probe| succeeds(probe));
    let missing: Vec<&Prerequisite> = CLIENT_RUNTIMES.iter().filter(is_missing).collect();
    if missing.is_empty() {
        return None;
    }

    let names: Vec<&str> = missing.iter().map(|runtime| runtime.name).collect();
    Some(format!(
        "these programs are missing or too old: {}. Install them, and put them on the PATH.",
        names.join("; ")
    ))
}

#[cfg(test)]
mod tests {
    use super::describe_missing;

    #[test]
    fn missing_runtimes_are_reported_together() {
        assert_eq!(describe_missing(&|_| true), None);

        let report = describe_missing(&|probe| !["mvn", "go"].contains(&probe[0])).unwrap();
        assert!(
            report.contains(": JDK 25, with Maven; Go 1.27. "),
            "{report}"
        );
    }
}
