//! Checks that every repository path that a documentation page mentions exists.
//! The check covers links, and code spans that start with a top-level directory or file. It ignores:
//! - Fenced code blocks, which show commands and layouts on a user's machine.
//! - Paths with placeholders (`<name>`, `*`, `{a,b}`, `$X`).
//! - Anything under `target/`.

use super::{Finding, SourceFile};
use std::collections::BTreeSet;

/// Checks every page. `exists` tests a path relative to the repository root.
pub(super) fn check(files: &[SourceFile], exists: &dyn Fn(&str) -> bool) -> Vec<Finding> {
    let tops: BTreeSet<&str> = files
        .iter()
        .filter_map(|file| file.path.split('/').next())
        .collect();
    let mut findings = Vec::new();
    for page in files.iter().filter(|file| file.path.ends_with(".md")) {
        for (number, named) in referenced_paths(&page.text, &tops) {
            let path = match &named {
                PathReference::FromRoot(path) => path.clone(),
                PathReference::Link(target) => resolve_relative(&page.path, target),
            };
            if !exists(&path) {
                let at = format!("{}:{number}", page.path);
                findings.push(Finding::new(
                    at,
                    format!("refers to `{path}`, which does not exist"),
                ));
            }
        }
    }
    findings
}

enum PathReference {
    FromRoot(String),
    Link(String),
}

fn referenced_paths(text: &str, tops: &BTreeSet<&str>) -> Vec<(usize, PathReference)> {
    let mut named = Vec::new();
    let mut fenced = false;
    for (index, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
            continue;
        }
        if fenced {
            continue;
        }
        let code = line
            .split('`')
            .skip(1)
            .step_by(2)
            .filter_map(|word| repository_path(word, tops));
        named.extend(code.map(|path| (index + 1, PathReference::FromRoot(path))));
        named.extend(link_targets(line).map(|target| (index + 1, PathReference::Link(target))));
    }
    named
}

/// Returns the repository path that the Markdown code span `word` refers to, without any `:line` suffix. Returns `None`
/// unless `word` is clearly a path in this repository.
fn repository_path(word: &str, tops: &BTreeSet<&str>) -> Option<String> {
    let path = word.trim_end_matches('/');
    let path = path.split("::").next().unwrap_or(path);
    let path = match path.rsplit_once(':') {
        Some((before, line)) if line.bytes().all(|byte| byte.is_ascii_digit()) => before,
        _ => path,
    };
    let plain = path
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte));
    let top = path.split('/').next().unwrap_or_default();
    // Treat a word without a slash as a path only if it has a file extension. For example, `xtask` could mean the
    // command and not the directory.
    let is_path = path.contains('/') || (path.contains('.') && !path.starts_with('.'));
    (plain && is_path && tops.contains(top)).then(|| path.to_owned())
}

/// Returns the relative targets of `[text](target)` links, without their `#anchor`.
fn link_targets(line: &str) -> impl Iterator<Item = String> + '_ {
    line.split("](").skip(1).filter_map(|rest| {
        let target = rest.split(')').next()?.split('#').next()?;
        (!target.is_empty() && !target.contains("://") && !target.starts_with("mailto:"))
            .then(|| target.to_owned())
    })
}

/// Resolves `target` relative to the directory of `page`.
pub(crate) fn resolve_relative(page: &str, target: &str) -> String {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "." | "" => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::{SourceFile, check};

    fn finding_messages(path: &str, text: &str) -> Vec<String> {
        let file = |path: &str, text: &str| SourceFile {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        let files = [
            file(path, text),
            file("crates/common/types/src/lib.rs", ""),
            file("STYLE.md", ""),
            file("docs/a.md", ""),
        ];
        let existing = [
            "crates/common/types",
            "crates/common/types/src/lib.rs",
            "STYLE.md",
            "docs/a.md",
        ];
        check(&files, &|path| existing.contains(&path))
            .into_iter()
            .map(|found| found.message)
            .collect()
    }

    #[test]
    fn existing_paths_in_docs_are_accepted() {
        let text = "`crates/common/types`, `crates/common/types/`, `crates/common/types/src/lib.rs:12`, `STYLE.md` and [a](docs/a.md#part)";
        assert_eq!(finding_messages("README.md", text), Vec::<String>::new());
        assert_eq!(
            finding_messages(
                "docs/b.md",
                "[style](../STYLE.md), [a](a.md), [web](https://example.org/x)"
            ),
            Vec::<String>::new()
        );
    }

    #[test]
    fn missing_paths_in_docs_are_reported() {
        assert_eq!(finding_messages("README.md", "`crates/gone`").len(), 1);
        assert_eq!(finding_messages("README.md", "[x](docs/gone.md)").len(), 1);
        assert_eq!(
            finding_messages("docs/b.md", "[style](STYLE.md)").len(),
            1,
            "a link is relative to its page"
        );
    }

    #[test]
    fn non_repository_paths_are_ignored() {
        let text = "`crates/<name>` `crates/*` `a/b` `x.y` `cargo xtask tidy` `crates/{a,b}`\n```\n`crates/gone`\n```\n";
        assert_eq!(finding_messages("README.md", text), Vec::<String>::new());
    }
}
