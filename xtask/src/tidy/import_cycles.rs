//! Checks that the top-level modules of a crate do not import each other in a cycle.
//!
//! An import is any path that starts at the crate root, either with `crate::` or with enough `super::` segments. A name
//! that the root re-exports counts as an import of the module that defines it. The items that `lib.rs` or `main.rs`
//! defines form a module of their own. Test code is ignored.

use super::{Finding, SourceFile, rust_scanner};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The name of the module that consists of the crate root's own items.
const ROOT: &str = "the crate root";

/// The crates whose root defines a type that holds the state of modules which also implement its methods. Only cycles
/// that do not pass through the root are reported for them. Do not add to this list.
const CRATES_WITH_ROOT_CYCLES: &[&str] = &[
    "crates/broker/coordinator-runtime",
    "crates/broker/partition",
];

/// The keywords that precede the name of an item.
const ITEM_KEYWORDS: [&str; 7] = ["const", "enum", "fn", "static", "struct", "trait", "type"];

/// The modules that each module imports.
type ImportGraph<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// A source file without its tests, comments and literals.
struct ModuleFile<'a> {
    /// The path below `src`, without the extension.
    path: &'a str,
    code: String,
}

impl<'a> ModuleFile<'a> {
    fn top_level_module(&self) -> &'a str {
        if matches!(self.path, "lib" | "main") {
            return ROOT;
        }
        self.path.split('/').next().unwrap_or(self.path)
    }
}

/// Checks every crate under `crates/`.
pub(super) fn check(files: &[SourceFile]) -> Vec<Finding> {
    let mut findings = Vec::new();

    for (name, sources) in group_by_crate(files) {
        let mut graph = build_import_graph(&sources);
        let mut messages = Vec::new();

        if CRATES_WITH_ROOT_CYCLES.contains(&name) {
            if shortest_cycle_from(&graph, ROOT).is_none() {
                messages.push("remove this crate from CRATES_WITH_ROOT_CYCLES".to_owned());
            }
            graph.remove(ROOT);
        }
        messages.extend(describe_cycles(&graph));

        for message in messages {
            findings.push(Finding::new(format!("{name}/src"), message));
        }
    }

    findings
}

fn group_by_crate(files: &[SourceFile]) -> BTreeMap<&str, Vec<ModuleFile<'_>>> {
    let mut crates: BTreeMap<&str, Vec<ModuleFile<'_>>> = BTreeMap::new();

    for file in files {
        let Some((name, inner_path)) = file.path.split_once("/src/") else {
            continue;
        };
        let Some(path) = inner_path.strip_suffix(".rs") else {
            continue;
        };

        // Tests and their fixtures are in files such as `tests.rs`, `tests/x.rs` or `testing.rs`.
        let is_test_support = path.split('/').any(|part| part.starts_with("test"));
        if name.starts_with("crates/") && !is_test_support {
            let code = without_tests(&file.text);
            crates
                .entry(name)
                .or_default()
                .push(ModuleFile { path, code });
        }
    }

    crates
}

fn without_tests(text: &str) -> String {
    let code = rust_scanner::mask_comments_and_literals(text);
    let tests = rust_scanner::test_regions(&code);

    let mut product_code = String::new();
    for (number, line) in (1..).zip(code.lines()) {
        let is_test = tests
            .iter()
            .any(|(first, last)| (*first..=*last).contains(&number));
        if !is_test {
            product_code.push_str(line);
            product_code.push('\n');
        }
    }
    product_code
}

fn build_import_graph<'a>(sources: &'a [ModuleFile<'a>]) -> ImportGraph<'a> {
    let origins = origins_of_root_names(sources);
    let mut graph = ImportGraph::new();

    for file in sources {
        let module = file.top_level_module();
        let names = if module == ROOT {
            names_used_by_root(&file.code)
        } else {
            names_imported_from_root(file)
        };

        let imported = names
            .into_iter()
            .filter_map(|name| origins.get(name).copied());
        graph
            .entry(module)
            .or_default()
            .extend(imported.filter(|origin| *origin != module));
    }

    graph
}

/// Returns the module that defines each name of the crate root: a module's own name, an import, or an item.
fn origins_of_root_names<'a>(sources: &'a [ModuleFile<'a>]) -> BTreeMap<&'a str, &'a str> {
    let modules: BTreeSet<&str> = sources.iter().map(ModuleFile::top_level_module).collect();
    let mut origins: BTreeMap<&str, &str> =
        modules.iter().map(|module| (*module, *module)).collect();

    for root in sources
        .iter()
        .filter(|file| file.top_level_module() == ROOT)
    {
        for after_use in root.code.split("use ").skip(1) {
            let import = after_use.split(';').next().unwrap_or_default();
            let mut names =
                identifiers(import).filter(|name| !matches!(*name, "crate" | "self" | "as"));

            if let Some(module) = names.next()
                && modules.contains(module)
            {
                for name in names {
                    origins.entry(name).or_insert(module);
                }
            }
        }

        for name in root.code.lines().filter_map(defined_item) {
            origins.insert(name, ROOT);
        }
    }

    origins
}

/// Returns the name of the top-level item that starts on `line`.
fn defined_item(line: &str) -> Option<&str> {
    if line.starts_with(' ') || line.starts_with("impl") {
        return None;
    }

    let is_keyword = |word: &&str| ITEM_KEYWORDS.contains(word);
    identifiers(line)
        .skip_while(|word| !is_keyword(word))
        .find(|word| !is_keyword(word))
}

/// Returns the names that the root's items refer to: types, constants, and the first segments of paths. Declaring a
/// module or re-exporting a name does not count.
fn names_used_by_root(code: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut is_in_import = false;

    for line in code.lines() {
        if line.starts_with("use ") || (line.starts_with("pub") && line.contains(" use ")) {
            is_in_import = true;
        }
        if is_in_import {
            is_in_import = !line.contains(';');
            continue;
        }

        // A field or variable may have the name of a module, so a lowercase name counts only in a path.
        names.extend(identifiers(line).filter(|name| {
            name.starts_with(char::is_uppercase) || line.contains(&format!("{name}::"))
        }));
    }

    names
}

/// Returns the first segment of each path in `file` that starts at the crate root.
fn names_imported_from_root<'a>(file: &'a ModuleFile<'_>) -> Vec<&'a str> {
    let depth = file.path.trim_end_matches("/mod").split('/').count();
    let mut names = Vec::new();

    for root_prefix in ["crate::".to_owned(), "super::".repeat(depth)] {
        for path in file.code.split(&root_prefix).skip(1) {
            names.extend(first_path_segments(path));
        }
    }
    names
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

    let mut names: Vec<&str> = identifiers(group).take(1).collect();
    let mut depth = 0;

    for (position, character) in group.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                let rest = &group[position + 1..];
                let is_trailing_comma = rest.trim_start().starts_with('}');
                if !is_trailing_comma {
                    names.extend(identifiers(rest).take(1));
                }
            }
            _ => {}
        }
    }

    names
}

/// Describes a cycle for each module that is in one, unless an earlier description includes that module.
fn describe_cycles(graph: &ImportGraph<'_>) -> Vec<String> {
    let mut messages = Vec::new();
    let mut reported = BTreeSet::new();

    for module in graph.keys() {
        if reported.contains(module) {
            continue;
        }

        if let Some(cycle) = shortest_cycle_from(graph, module) {
            let path = cycle.join(" -> ");
            messages.push(format!(
                "import cycle {module} -> {path}: move what they share down"
            ));
            reported.extend(cycle);
        }
    }

    messages
}

/// Returns the shortest import cycle that leads from the module `start` back to `start`. The returned list omits the
/// initial `start`.
fn shortest_cycle_from<'a>(graph: &ImportGraph<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let mut paths = VecDeque::from([Vec::new()]);
    let mut visited = BTreeSet::new();

    while let Some(path) = paths.pop_front() {
        let last = path.last().unwrap_or(&start);

        for &next in graph.get(last).into_iter().flatten() {
            let longer = [&path[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }

            let is_new = visited.insert(next);
            if is_new {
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
            ("lib.rs", "pub use a::A;\nstruct Root;"),
            ("a.rs", "use crate::b;"),
            ("b.rs", b),
            ("b/c.rs", "use super::a;"),
        ];
        assert_eq!(find_cycles(&files), [""; 0]);
    }

    #[test]
    fn cycle_through_an_item_of_the_crate_root_is_detected() {
        let found = find_cycles(&[
            ("lib.rs", "use a::{\n    A,\n};\npub struct Root(A);"),
            ("a.rs", "use crate::Root;"),
        ]);
        assert_eq!(
            found,
            ["import cycle a -> the crate root -> a: move what they share down"]
        );
    }
}
