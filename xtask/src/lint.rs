//! `cargo xtask lint`: runs the linters and type checkers of Python, JavaScript, Go and shell.
//!
//! Only files that were added after [`BASE_COMMIT`] are checked, and tests are not type-checked. A tool is installed
//! when the first file needs it.

use crate::steps::StepRunner;
use crate::{process, working_tree};
use conformance::external_tools;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The last commit without these checks.
const BASE_COMMIT: &str = "79b04e963e5a62b92ed2018c5f4b4d0846376f14";
/// Bundles of third-party code.
const VENDOR_DIR: &str = "crates/services/console/assets/vendor/";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Language {
    Python,
    JavaScript,
    Go,
    Shell,
}

pub(crate) fn run(steps: &StepRunner<'_>) -> Result<(), String> {
    let added = added_files(steps.root)?;

    let mut by_language: BTreeMap<Language, Vec<&str>> = BTreeMap::new();
    for path in &added {
        let contents = std::fs::read(steps.root.join(path))
            .map_err(|error| format!("failed to read {path}: {error}"))?;
        if let Some(language) = language_of(path, &contents) {
            by_language.entry(language).or_default().push(path);
        }
    }

    for (language, files) in by_language {
        match language {
            Language::Python => check_python(steps, &files)?,
            Language::JavaScript => check_javascript(steps, &files)?,
            Language::Go => check_go(steps, &files)?,
            Language::Shell => check_shell(steps, &files)?,
        }
    }
    Ok(())
}

/// Returns the files of the working tree that [`BASE_COMMIT`] has neither under that name nor under another.
fn added_files(root: &Path) -> Result<Vec<String>, String> {
    let list = ["git", "ls-tree", "-r", "-z", "--name-only", BASE_COMMIT];
    let older = process::run_for_stdout(root, &list)
        .map_err(|error| format!("{error}. In a shallow clone, run: git fetch --unshallow"))?;

    let renames = [
        "git",
        "diff",
        "-z",
        "--name-only",
        "--find-renames",
        "--diff-filter=R",
        BASE_COMMIT,
    ];
    let renamed = process::run_for_stdout(root, &renames)?;

    let exempt: BTreeSet<&str> = older.split('\0').chain(renamed.split('\0')).collect();
    let mut files = working_tree::list_files(root)?;
    files.retain(|path| !exempt.contains(path.as_str()) && !path.starts_with(VENDOR_DIR));
    Ok(files)
}

/// Recognizes a file by its extension, or else by the interpreter in its first line.
fn language_of(path: &str, contents: &[u8]) -> Option<Language> {
    match Path::new(path)
        .extension()
        .and_then(|extension| extension.to_str())
    {
        Some("py") => return Some(Language::Python),
        Some("js" | "mjs" | "cjs") => return Some(Language::JavaScript),
        Some("go") => return Some(Language::Go),
        Some("sh" | "bash") => return Some(Language::Shell),
        _ => {}
    }

    let first_line = str::from_utf8(contents.strip_prefix(b"#!")?)
        .ok()?
        .lines()
        .next()?;
    first_line.split([' ', '/']).find_map(|word| match word {
        "python3" => Some(Language::Python),
        "node" => Some(Language::JavaScript),
        "sh" | "bash" => Some(Language::Shell),
        _ => None,
    })
}

fn is_test(path: &str) -> bool {
    path.split('/')
        .any(|part| part == "tests" || part == "testdata")
}

fn without_tests<'a>(files: &[&'a str]) -> Vec<&'a str> {
    files
        .iter()
        .copied()
        .filter(|path| !is_test(path))
        .collect()
}

fn check_python(steps: &StepRunner<'_>, files: &[&str]) -> Result<(), String> {
    let ruff = external_tools::python_linter("ruff")?.display().to_string();
    let lint = [&ruff, "check", "--no-cache", "--target-version=py314", "--"];
    steps.run("ruff", &[&lint[..], files].concat())?;

    // One file at a time, because scripts in different directories can have the same module name. The modules that a
    // file imports may be older or third-party, and have no annotations.
    let mypy = external_tools::python_linter("mypy")?.display().to_string();
    for file in without_tests(files) {
        let imports = [
            "--follow-imports=silent",
            "--ignore-missing-imports",
            "--allow-untyped-calls",
        ];
        let check = [&mypy, "--strict", "--cache-dir=target/mypy"];
        steps.run("mypy", &[&check[..], &imports, &["--", file]].concat())?;
    }
    Ok(())
}

fn check_javascript(steps: &StepRunner<'_>, files: &[&str]) -> Result<(), String> {
    let dir = external_tools::javascript_linters_dir()?
        .display()
        .to_string();

    let eslint = format!("{dir}/node_modules/.bin/eslint");
    let config = format!("--config={dir}/eslint.config.mjs");
    let lint = [&eslint, &config, "--max-warnings=0", "--"];
    steps.run("eslint", &[&lint[..], files].concat())?;

    let sources = without_tests(files);
    if sources.is_empty() {
        return Ok(());
    }

    // JavaScript has no annotations, so only the inferred types are checked.
    let tsc = format!("{dir}/node_modules/.bin/tsc");
    let type_roots = format!("{dir}/node_modules/@types");
    let check = [
        &tsc,
        "--noEmit",
        "--checkJs",
        "--noImplicitAny",
        "false",
        "--pretty",
        "false",
    ];
    let modules = [
        "--target",
        "esnext",
        "--module",
        "preserve",
        "--types",
        "node",
        "--typeRoots",
        &type_roots,
    ];
    run_on_imports(
        steps,
        "tsc",
        &[&check[..], &modules, &sources].concat(),
        &sources,
    )
}

/// `go vet` also checks the types.
fn check_go(steps: &StepRunner<'_>, files: &[&str]) -> Result<(), String> {
    let mut packages: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for path in files {
        let (dir, name) = path.rsplit_once('/').unwrap_or((".", path));
        packages.entry(dir).or_default().push(name);
    }

    for (dir, names) in packages {
        run_on_imports(steps, "go vet", &["go", "-C", dir, "vet", "."], &names)?;
    }
    Ok(())
}

fn check_shell(steps: &StepRunner<'_>, files: &[&str]) -> Result<(), String> {
    let shellcheck = external_tools::python_linter("shellcheck")?
        .display()
        .to_string();
    steps.run(
        "shellcheck",
        &[&[&shellcheck, "--external-sources", "--"], files].concat(),
    )
}

/// Runs a tool that also reports on the older files that `files` use. It may fail only for those.
fn run_on_imports(
    steps: &StepRunner<'_>,
    name: &str,
    command: &[&str],
    files: &[&str],
) -> Result<(), String> {
    let mut blames_new_file = false;
    let mut blames_older_file = false;

    let outcome = steps.run_filtered(name, command, &mut |line| {
        match blamed_file(line) {
            Some(file) if files.contains(&file) => blames_new_file = true,
            Some(_) => {
                blames_older_file = true;
                return None;
            }
            None => {}
        }
        Some(line.to_owned())
    });

    if blames_older_file && !blames_new_file {
        return Ok(());
    }
    outcome
}

/// Returns the file of a diagnostic such as `a.js(1,2): ...` or `vet: ./a.go:1:2: ...`.
fn blamed_file(line: &str) -> Option<&str> {
    let line = line.trim_start_matches("vet: ").trim_start_matches("./");
    let (file, position) = line.split_once(['(', ':'])?;

    let is_diagnostic =
        !file.contains(' ') && position.starts_with(|first: char| first.is_ascii_digit());
    is_diagnostic.then_some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_without_an_extension_are_recognized() {
        for (contents, language) in [
            ("#!/bin/sh\n", Some(Language::Shell)),
            ("#!/usr/bin/env bash\necho python3\n", Some(Language::Shell)),
            ("#!/usr/bin/env python3\n", Some(Language::Python)),
            ("#![no_main]\n", None),
            ("sh\n", None),
        ] {
            assert_eq!(
                language_of("tests/run", contents.as_bytes()),
                language,
                "{contents}"
            );
        }
    }

    #[test]
    fn diagnostics_are_told_from_failures_of_the_tool() {
        assert_eq!(
            blamed_file("lib/a.js(1,2): error TS2322: ..."),
            Some("lib/a.js")
        );
        assert_eq!(blamed_file("vet: ./a.go:1:2: undefined: b"), Some("a.go"));
        assert_eq!(blamed_file("error TS5023: Unknown compiler option"), None);
        assert_eq!(blamed_file("go: cannot find main module"), None);
    }
}
