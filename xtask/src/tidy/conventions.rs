//! Per-file conventions: no placeholders, no sleeping or ignored tests, and a module header in each file.

use super::length_limits::{is_generated, is_test};
use super::{Finding, SourceFile, rust_scanner};

/// Placeholders that are forbidden in any Rust file.
const FORBIDDEN_PLACEHOLDERS: &[&str] = &[
    "todo!(",
    "unimplemented!(",
    "#[ignore]",
    "#[ignore =",
    "dbg!(",
];

/// Calls that are forbidden in test code. A test must wait for a condition with a deadline, or advance the clock
/// itself.
const SLEEP_CALLS: &[&str] = &["thread::sleep(", "time::sleep(", " sleep(", "sleep_ms("];

/// Checks one file. Non-Rust files always pass.
pub(super) fn check(file: &SourceFile) -> Vec<Finding> {
    if !file.path.ends_with(".rs") {
        return Vec::new();
    }

    let blanked = rust_scanner::mask_comments_and_literals(&file.text);
    let regions = rust_scanner::test_regions(&blanked);
    let all_test = is_test(&file.path);
    let mut findings = Vec::new();
    for (index, line) in blanked.lines().enumerate() {
        let number = index + 1;
        let at = || format!("{}:{number}", file.path);
        for placeholder in FORBIDDEN_PLACEHOLDERS
            .iter()
            .filter(|placeholder| line.contains(**placeholder))
        {
            findings.push(Finding::new(
                at(),
                format!("`{placeholder}` is a placeholder: implement it or remove it"),
            ));
        }
        let in_test = all_test
            || regions
                .iter()
                .any(|&(from, to)| (from..=to).contains(&number));
        if in_test && SLEEP_CALLS.iter().any(|sleep| line.contains(sleep)) {
            findings.push(Finding::new(
                at(),
                "tests must not sleep: wait for the condition with a deadline",
            ));
        }
    }
    if !all_test && !is_generated(file) && !file.text.trim_start().starts_with("//!") {
        findings.push(Finding::new(
            &file.path,
            "missing `//!` header: describe the module's purpose, its invariants and what is out of its scope",
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{SourceFile, check};

    fn count_findings(path: &str, text: &str) -> usize {
        check(&SourceFile {
            path: path.to_owned(),
            text: text.to_owned(),
        })
        .len()
    }

    #[test]
    fn todo_and_ignore_are_reported_in_code_but_not_in_comments_or_strings() {
        assert_eq!(
            count_findings("crates/a/src/b.rs", "//! B.\nfn f() { todo!() }\n"),
            1
        );
        assert_eq!(
            count_findings("crates/a/src/b.rs", "//! B.\n#[ignore]\nfn f() {}\n"),
            1
        );
        assert_eq!(
            count_findings(
                "crates/a/src/b.rs",
                "//! B.\n// no todo!() here\nconst A: &str = \"todo!()\";\n"
            ),
            0
        );
    }

    #[test]
    fn sleep_call_is_reported_only_in_test_code() {
        let sleep = "//! B.\nfn f() { std::thread::sleep(d) }\n";
        assert_eq!(count_findings("crates/a/src/b.rs", sleep), 0);
        assert_eq!(count_findings("crates/a/src/b/tests.rs", sleep), 1);
        assert_eq!(
            count_findings(
                "crates/a/src/b.rs",
                "//! B.\n#[cfg(test)]\nmod tests {\n fn f() { tokio::time::sleep(d) }\n}\n"
            ),
            1
        );
    }

    #[test]
    fn non_test_file_without_module_doc_comment_is_reported() {
        assert_eq!(count_findings("crates/a/src/b.rs", "fn f() {}\n"), 1);
        assert_eq!(count_findings("crates/a/src/b/tests.rs", "fn f() {}\n"), 0);
    }
}
