//! Runs Cargo as a step, and collects what it reports in its JSON messages.

use crate::steps::StepRunner;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The length of the hexadecimal hash with which Cargo tells the builds of one crate apart.
const UNIT_HASH_LENGTH: usize = 16;

/// What a Cargo command has built, or has found to be up to date.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct BuildReport {
    /// The path of each executable, by the name of its target. Unit tests and examples are left out.
    pub(crate) executables: BTreeMap<String, PathBuf>,
    /// The hashes of the third-party libraries, build scripts and build script results.
    pub(crate) third_party_units: BTreeSet<String>,
    /// The text of each distinct warning. Cargo repeats the warnings of crates that are up to date.
    pub(crate) warnings: BTreeSet<String>,
}

impl BuildReport {
    /// Runs `command`, a Cargo command that compiles, as the step `name`. Adds its results to this report.
    pub(crate) fn run_cargo(
        &mut self,
        steps: &StepRunner<'_>,
        name: &str,
        command: &[&str],
    ) -> Result<(), String> {
        let command = [command, &["--message-format=json"]].concat();
        steps.run_filtered(name, &command, &mut |line| self.read_line(line))
    }

    /// Reads one line of Cargo's output, and returns the text to show for it.
    fn read_line(&mut self, line: &str) -> Option<String> {
        let Ok(message @ Value::Object(_)) = serde_json::from_str(line) else {
            return Some(line.to_owned());
        };
        if message["reason"] == "compiler-message" {
            return self.read_diagnostic(&message["message"]);
        }

        let package_id = message["package_id"].as_str().unwrap_or_default();
        if package_id.starts_with("registry+") {
            let files = message["filenames"].as_array().into_iter().flatten();
            let paths = files.chain([&message["out_dir"]]).filter_map(Value::as_str);
            self.third_party_units
                .extend(paths.filter_map(unit_hash_of_path));
        }

        let kind = &message["target"]["kind"][0];
        let is_program = kind == "bin" && message["profile"]["test"] == false;
        if (is_program || kind == "test")
            && let Some(path) = message["executable"].as_str()
            && let Some(name) = message["target"]["name"].as_str()
        {
            self.executables
                .insert(name.to_owned(), PathBuf::from(path));
        }

        None
    }

    fn read_diagnostic(&mut self, diagnostic: &Value) -> Option<String> {
        let text = diagnostic["rendered"].as_str()?.to_owned();

        // A crate and its unit tests often report the same warning.
        let is_repeated = diagnostic["level"] == "warning" && !self.warnings.insert(text.clone());
        (!is_repeated).then_some(text)
    }
}

/// Returns the hash in a path such as `build/bytes/HASH/out/libbytes-HASH.rlib` or `build/ring/HASH/out`.
fn unit_hash_of_path(path: &str) -> Option<String> {
    let is_hash = |name: &&str| {
        name.len() == UNIT_HASH_LENGTH && name.bytes().all(|byte| byte.is_ascii_hexdigit())
    };

    path.rsplit('/').find(is_hash).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::BuildReport;
    use serde_json::json;

    #[test]
    fn only_third_party_units_are_collected() {
        let messages = [
            json!({"package_id": "registry+r#bytes@1", "filenames": ["/t/build/bytes/000000000000000a/out/lib.rlib"]}),
            json!({"package_id": "registry+r#ring@1", "out_dir": "/t/build/ring/000000000000000b/out"}),
            json!({"package_id": "path+file:///r#ours@1", "filenames": ["/t/build/ours/000000000000000c/out/a.rlib"]}),
        ];

        let mut report = BuildReport::default();
        for message in messages {
            assert_eq!(report.read_line(&message.to_string()), None);
        }

        assert_eq!(
            Vec::from_iter(report.third_party_units),
            ["000000000000000a", "000000000000000b"]
        );
    }

    #[test]
    fn unit_tests_do_not_replace_the_executable_of_the_same_name() {
        let mut report = BuildReport::default();
        for (path, is_test) in [("/t/node", false), ("/t/build/node/1/out/node-1", true)] {
            let target = json!({"name": "node", "kind": ["bin"]});
            let message =
                json!({"target": target, "profile": {"test": is_test}, "executable": path});
            report.read_line(&message.to_string());
        }

        assert_eq!(report.executables["node"].to_str(), Some("/t/node"));
    }

    #[test]
    fn warning_is_collected_and_shown_once() {
        let warning = json!({"reason": "compiler-message", "message": {"level": "warning", "rendered": "unused"}});
        let mut report = BuildReport::default();

        assert_eq!(
            report.read_line(&warning.to_string()).as_deref(),
            Some("unused")
        );
        assert_eq!(report.read_line(&warning.to_string()), None);
        assert_eq!(report.warnings.len(), 1);
    }
}
