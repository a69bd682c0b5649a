//! Checks for the programs that the tests need and cannot install themselves, before anything slow starts.

use crate::process;
use std::path::Path;

struct Prerequisite {
    name: &'static str,
    /// Commands that all succeed if the program is installed.
    probes: &'static [&'static [&'static str]],
    /// The packages that provide the program on Debian and Ubuntu.
    packages: &'static str,
}

/// The runtimes of the third-party clients.
const CLIENT_RUNTIMES: [Prerequisite; 4] = [
    Prerequisite {
        name: "Java (a JDK, 17 or newer, and Maven)",
        probes: &[&["javac", "-version"], &["mvn", "-version"]],
        packages: "default-jdk-headless maven",
    },
    Prerequisite {
        name: "Go (1.21 or newer)",
        probes: &[&["go", "version"]],
        packages: "golang-go",
    },
    Prerequisite {
        name: "Node.js (with npm)",
        probes: &[&["node", "--version"], &["npm", "--version"]],
        packages: "nodejs npm",
    },
    Prerequisite {
        name: "Python (with venv and pip)",
        probes: &[&["python3", "-c", "import ensurepip, venv"]],
        packages: "python3-pip python3-venv",
    },
];

/// Reports what is missing, with the command that installs it.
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

    println!("warning: {report}\nThe tests that need them will be skipped.\n");
    Ok(())
}

fn describe_missing(succeeds: &dyn Fn(&[&str]) -> bool) -> Option<String> {
    let is_missing = |runtime: &&Prerequisite| !runtime.probes.iter().all(|probe| succeeds(probe));
    let missing: Vec<&Prerequisite> = CLIENT_RUNTIMES.iter().filter(is_missing).collect();
    if missing.is_empty() {
        return None;
    }

    let names: Vec<&str> = missing.iter().map(|runtime| runtime.name).collect();
    let packages: Vec<&str> = missing.iter().map(|runtime| runtime.packages).collect();
    Some(format!(
        "these programs are not installed: {}. On Debian or Ubuntu, run:\n\n    sudo apt-get install {}\n",
        names.join("; "),
        packages.join(" ")
    ))
}

#[cfg(test)]
mod tests {
    use super::describe_missing;

    #[test]
    fn missing_runtimes_are_reported_with_one_install_command() {
        assert_eq!(describe_missing(&|_| true), None);

        let report = describe_missing(&|probe| !["mvn", "go"].contains(&probe[0])).unwrap();
        assert!(
            report.contains("apt-get install default-jdk-headless maven golang-go\n"),
            "{report}"
        );
    }
}
