//! Checks Cargo manifests. Every dependency needs a comment that explains why it is needed. Dependency versions may
//! only be declared in the workspace root, and must have default features disabled.
//!
//! The check reads lines instead of parsing TOML. It expects each dependency on one line, with its comment at the end
//! of that line or directly above it.

use super::{Finding, SourceFile, rust_scanner};

/// Checks one file. Anything other than a workspace `Cargo.toml` always passes.
pub(super) fn check(file: &SourceFile) -> Vec<Finding> {
    if file.path == "Cargo.toml" {
        return check_root_manifest(file);
    }
    let is_separate_workspace = [
        "bench/client/",
        "fuzz/fuzz_targets/",
        "tests/conformance/peers/",
    ]
    .iter()
    .any(|dir| file.path.starts_with(dir));
    // This crate names indirect dependencies, all for the same reason.
    let is_feature_list = file.path == "crates/common/dependency-features/Cargo.toml";
    let ours = file.path.ends_with("/Cargo.toml") && !is_separate_workspace && !is_feature_list;
    if ours {
        check_member_manifest(file)
    } else {
        Vec::new()
    }
}

/// Finds unit tests in a crate whose library sets `test = false`. They would never run.
pub(super) fn find_unreachable_tests(files: &[SourceFile]) -> Vec<Finding> {
    let disables_tests = |file: &&SourceFile| {
        let lib = table_entries(&file.text, |table| table == "lib");
        file.path.ends_with("Cargo.toml")
            && lib
                .iter()
                .any(|(_, line, _)| line.starts_with("test = false"))
    };
    let sources: Vec<String> = files
        .iter()
        .filter(disables_tests)
        .map(|file| file.path.replace("Cargo.toml", "src/"))
        .collect();
    let never_runs = |file: &&SourceFile| {
        sources.iter().any(|source| file.path.starts_with(source))
            && rust_scanner::mask_comments_and_literals(&file.text).contains("#[test]")
    };
    let message = "this file's tests never run because its crate sets `test = false`: move them to the crate's `tests` directory";
    files
        .iter()
        .filter(never_runs)
        .map(|file| Finding::new(&file.path, message))
        .collect()
}

/// Returns the entries of the tables whose name satisfies `is_section`, as (line number, line, previous line).
fn table_entries(text: &str, is_section: impl Fn(&str) -> bool) -> Vec<(usize, &str, &str)> {
    let (mut inside, mut above, mut found) = (false, "", Vec::new());
    for (index, line) in text.lines().enumerate() {
        if line.starts_with('[') {
            inside = is_section(line.trim_matches(['[', ']']));
        } else if inside && line.contains('=') && !line.trim_start().starts_with('#') {
            found.push((index + 1, line, above));
        }
        above = line;
    }
    found
}

fn check_member_manifest(file: &SourceFile) -> Vec<Finding> {
    let is_dependencies = |table: &str| table.ends_with("dependencies");
    let mut findings = Vec::new();
    for (number, line, above) in table_entries(&file.text, is_dependencies) {
        let at = format!("{}:{number}", file.path);
        let name = line.split(['=', '.']).next().unwrap_or_default().trim();
        if !line.contains('#') && !above.trim_start().starts_with('#') {
            findings.push(Finding::new(
                &at,
                format!("`{name}` has no comment that says why it is needed"),
            ));
        }
        if line.contains("version =")
            || line
                .split_once('=')
                .is_some_and(|(_, value)| value.trim_start().starts_with('"'))
        {
            findings.push(Finding::new(
                &at,
                format!("`{name}` has a version: declare versions in the root's [workspace.dependencies]"),
            ));
        }
    }
    findings
}

fn check_root_manifest(file: &SourceFile) -> Vec<Finding> {
    let dependencies = table_entries(&file.text, |table| table == "workspace.dependencies");
    let with_defaults = dependencies.into_iter().filter(|(_, line, _)| {
        !line.contains("path =") && !line.contains("default-features = false")
    });
    let finding = |(number, line, _): (usize, &str, &str)| {
        let name = line.split('=').next().unwrap_or_default().trim();
        Finding::new(
            format!("{}:{number}", file.path),
            format!("`{name}` needs `default-features = false`"),
        )
    };
    with_defaults.map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::{SourceFile, check, find_unreachable_tests};

    fn count_findings(path: &str, text: &str) -> usize {
        check(&SourceFile {
            path: path.to_owned(),
            text: text.to_owned(),
        })
        .len()
    }

    #[test]
    fn unit_test_in_crate_with_lib_tests_disabled_is_reported() {
        let file = |path: &str, text: &str| SourceFile {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        let files = |lib: &str| {
            let manifest = file(
                "crates/a/Cargo.toml",
                &format!("[lib]\n{lib}\n[dependencies]\n"),
            );
            [
                manifest,
                file("crates/a/src/b.rs", "#[test]\nfn c() {}\n"),
                file("crates/a/tests/d.rs", "#[test]\n"),
            ]
        };
        assert_eq!(
            find_unreachable_tests(&files("test = false # elsewhere")).len(),
            1
        );
        assert_eq!(find_unreachable_tests(&files("doctest = false")).len(), 0);
    }

    #[test]
    fn dependency_comment_may_be_on_same_or_previous_line() {
        let text = "[dependencies]\nbase.workspace = true # ids\n# frames\nlz4_flex.workspace = true\n[lints]\nworkspace = true\n";
        assert_eq!(count_findings("crates/a/Cargo.toml", text), 0);
    }

    #[test]
    fn dependency_without_explanatory_comment_is_reported() {
        assert_eq!(
            count_findings(
                "crates/a/Cargo.toml",
                "[dependencies]\nbase.workspace = true\n"
            ),
            1
        );
        assert_eq!(
            count_findings(
                "crates/a/Cargo.toml",
                "[dev-dependencies]\n\nproptest = { workspace = true }\n"
            ),
            1
        );
        assert_eq!(
            count_findings(
                "crates/a/Cargo.toml",
                "[target.'cfg(unix)'.dependencies]\nlibc.workspace = true\n"
            ),
            1
        );
    }

    #[test]
    fn dependency_version_outside_workspace_root_is_reported() {
        assert_eq!(
            count_findings(
                "crates/a/Cargo.toml",
                "[dependencies]\nsnap = \"1.1\" # snappy\n"
            ),
            1
        );
        assert_eq!(
            count_findings(
                "crates/a/Cargo.toml",
                "[dependencies]\nsnap = { version = \"1.1\" } # snappy\n"
            ),
            1
        );
    }

    #[test]
    fn root_dependencies_must_disable_default_features() {
        let good = "[workspace.dependencies]\nbase = { path = \"crates/common/types\" }\nsnap = { version = \"1\", default-features = false }\n";
        assert_eq!(count_findings("Cargo.toml", good), 0);
        assert_eq!(
            count_findings("Cargo.toml", "[workspace.dependencies]\nsnap = \"1\"\n"),
            1
        );
    }
}
