//! Checks that the top-level modules of a crate do not import each other in a cycle.
//! An import is any path that starts at the crate root, either with `crate::` or with enough `super::` segments. A name
//! that the root re-exports counts as an import of the module that defines it. Items defined in the root itself are
//! ignored, and so is test code.

use super::{Finding, SourceFile, rust_scanner};
use std::collections::{BTreeMap, BTreeSet};

/// The modules that each module imports.
type ImportGraph<'a> = BTreeMap<&'a str, BTreeSet<String>>;

/// Checks every crate under `crates/`.
pub(super) fn check(files: &[SourceFile]) -> Vec<Finding> {
    let mut crates: BTreeMap<&str, Vec<(&str, String)>> = BTreeMap::new();
    for file in files
        .iter()
        .filter(|file| file.path.starts_with("crates/") && !is_test_support(&file.path))
    {
        if let Some((name, path)) = file
            .path
            .strip_suffix(".rs")
            .and_then(|path| path.split_once("/src/"))
        {
            crates
                .entry(name)
                .or_default()
                .push((path, without_tests(&file.text)));
        }
    }
    let mut findings = Vec::new();
    for (name, sources) in &crates {
        let graph = build_import_graph(sources);
        let mut reported = BTreeSet::new();
        for module in graph.keys() {
            if let Some(cycle) =
                shortest_cycle_from(&graph, module).filter(|_| !reported.contains(module))
            {
                reported.extend(cycle.iter().copied());
                let message = format!(
                    "import cycle {module} -> {}: move what they share down",
                    cycle.join(" -> ")
                );
                findings.push(Finding::new(format!("{name}/src"), message));
            }
        }
    }
    findings
}

/// Returns whether a file holds tests or their fixtures, such as `tests.rs`, `tests/x.rs` or `testing.rs`.
fn is_test_support(path: &str) -> bool {
    path.split_once("/src/")
        .is_some_and(|(_, inner)| inner.split('/').any(|part| part.starts_with("test")))
}

fn without_tests(text: &str) -> String {
    let code = rust_scanner::mask_comments_and_literals(text);
    let tests = rust_scanner::test_regions(&code);
    let is_test = |number: usize| {
        tests
            .iter()
            .any(|(first, last)| (*first..=*last).contains(&number))
    };
    (1..)
        .zip(code.lines())
        .filter(|(number, _)| !is_test(*number))
        .flat_map(|(_, line)| [line, "\n"])
        .collect()
}

fn build_import_graph<'a>(sources: &[(&'a str, String)]) -> ImportGraph<'a> {
    let is_root = |path: &str| matches!(path, "lib" | "main");
    let top = |path: &'a str| path.split('/').next().unwrap_or(path);
    let modules: BTreeSet<&str> = sources
        .iter()
        .map(|(path, _)| top(path))
        .filter(|name| !is_root(name))
        .collect();
    let mut origins: BTreeMap<&str, &str> =
        modules.iter().map(|module| (*module, *module)).collect();
    for (_, root) in sources.iter().filter(|(path, _)| is_root(path)) {
        for import in root
            .split("use ")
            .skip(1)
            .filter_map(|rest| rest.split(';').next())
        {
            let mut names =
                identifiers(import).filter(|name| !matches!(*name, "crate" | "self" | "as"));
            if let Some(module) = names.next().filter(|name| modules.contains(name)) {
                names.for_each(|name| _ = origins.entry(name).or_insert(module));
            }
        }
    }
    let mut graph = ImportGraph::new();
    for (path, code) in sources.iter().filter(|(path, _)| !is_root(path)) {
        let to_root = "super::".repeat(path.trim_end_matches("/mod").split('/').count());
        let paths = code
            .split("crate::")
            .skip(1)
            .chain(code.split(&to_root).skip(1));
        let imported = paths
            .flat_map(first_path_segments)
            .filter_map(|name| origins.get(name));
        graph.entry(top(path)).or_default().extend(
            imported
                .filter(|to| **to != top(path))
                .map(|to| (*to).to_owned()),
        );
    }
    graph
}

fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|name| !name.is_empty())
}

/// Returns the first segment of the path that `text` starts with, or of each path in a `{..}` group.
fn first_path_segments(text: &str) -> Vec<&str> {
    let Some(group) = text.strip_prefix('{') else {
        return identifiers(text).take(1).collect();
    };
    let (mut names, mut depth): (Vec<&str>, _) = (identifiers(group).take(1).collect(), 0);
    for (at, character) in group.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 && !group[at + 1..].trim_start().starts_with('}') => {
                names.extend(identifiers(&group[at..]).take(1));
            }
            _ => {}
        }
    }
    names
}

/// Returns the shortest import cycle that leads from the module `start` back to `start`. The returned list omits the
/// initial `start`.
fn shortest_cycle_from<'a>(graph: &'a ImportGraph<'_>, start: &'a str) -> Option<Vec<&'a str>> {
    let (mut paths, mut seen) = (
        std::collections::VecDeque::from([Vec::new()]),
        BTreeSet::new(),
    );
    while let Some(path) = paths.pop_front() {
        for next in graph
            .get(path.last().unwrap_or(&start))
            .into_iter()
            .flatten()
        {
            let longer = [&path[..], &[next.as_str()]].concat();
            if next == start {
                return Some(longer);
            }
            if seen.insert(next) {
                paths.push_back(longer);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::{SourceFile, check};

    fn find_cycles(files: &[(&str, &str)]) -> Vec<String> {
        let file = |(path, text): &(&str, &str)| SourceFile {
            path: format!("crates/g/c/src/{path}"),
            text: (*text).into(),
        };
        check(&files.iter().map(file).collect::<Vec<_>>())
            .into_iter()
            .map(|finding| finding.message)
            .collect()
    }

    #[test]
    fn import_cycle_is_detected_for_every_import_path_style() {
        let found = find_cycles(&[
            ("lib.rs", "pub use c::{Other, Thing};"),
            ("a/x.rs", "use crate::{z::{a, c}, b::B};"),
            ("b.rs", "fn f() { super::Thing::new(); }"),
            ("c/y.rs", "use super::super::a;"),
        ]);
        assert_eq!(
            found,
            ["import cycle a -> b -> c -> a: move what they share down"]
        );
    }

    #[test]
    fn cycle_check_only_considers_production_imports_between_top_level_modules() {
        let b = "// crate::a\nuse crate::Root;\n#[cfg(test)]\nmod tests {\n    use crate::a;\n}\n";
        let files = [
            ("lib.rs", "struct Root(a::A);"),
            ("a.rs", "use crate::b;"),
            ("b.rs", b),
            ("b/c.rs", "use super::a;"),
        ];
        assert_eq!(find_cycles(&files), [""; 0]);
    }
}
