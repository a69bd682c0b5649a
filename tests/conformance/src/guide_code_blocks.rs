//! Extracts the fenced code blocks from the user guide, so that tests run exactly the commands that a reader would
//! copy. Also compares the output shown in the guide with the actual output.

use crate::error::{ErrorContext, TestError, ensure};
use crate::harness::workspace_root;

/// A fenced block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodeBlock {
    /// The block's location, as the page name and the line number of its first line of code, such as `start.md:3`.
    pub location: String,
    /// The text of the last second-level heading before the block. It is empty in the page's introduction.
    pub section: String,
    /// The text after the opening code fence. It names the language and, for `sh` blocks, the environment in which the
    /// commands run.
    pub info_string: String,
    /// The block's content.
    pub text: String,
}

/// Returns the blocks of a page in `docs/book`, in order.
pub fn code_blocks(page: &str) -> Result<Vec<CodeBlock>, TestError> {
    let path = workspace_root().join("docs/book").join(page);
    Ok(parse(
        page,
        &std::fs::read_to_string(&path).context(path.display())?,
    ))
}

fn parse(page: &str, text: &str) -> Vec<CodeBlock> {
    let mut blocks = Vec::new();
    let mut open: Option<CodeBlock> = None;
    let mut section = "";
    for (number, line) in (1..).zip(text.lines()) {
        match (line.strip_prefix("```"), &mut open) {
            (Some(_), Some(_)) => blocks.extend(open.take()),
            (Some(info_string), None) => {
                let (location, info_string) = (
                    format!("{page}:{}", number + 1),
                    info_string.trim().to_owned(),
                );
                open = Some(CodeBlock {
                    location,
                    section: section.to_owned(),
                    info_string,
                    text: String::new(),
                });
            }
            (None, Some(block)) => block.text += &format!("{line}\n"),
            (None, None) => section = line.strip_prefix("## ").unwrap_or(section),
        }
    }
    blocks
}

/// How [`check_output`] compares numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberMatching {
    /// Numbers must be equal.
    Exact,
    /// Any number matches any other, for times, sizes and ports.
    Any,
}

/// Checks that every line of `shown`, the output shown in the guide, occurs in the `actual` output in the same order.
/// The amount of whitespace does not matter, and `...` matches any text.
pub fn check_output(shown: &str, actual: &str, numbers: NumberMatching) -> Result<(), TestError> {
    let mut actual_lines = actual.lines().map(|line| normalize(line, numbers));
    for line in shown
        .lines()
        .filter(|line| !matches!(line.trim(), "" | "..."))
    {
        let pattern = normalize(line, numbers);
        let is_found = actual_lines.any(|actual| matches_pattern(&pattern, &actual));
        ensure(is_found, || {
            format!("the guide shows `{line}`, but the output is:\n{actual}")
        })?;
    }
    Ok(())
}

/// Collapses whitespace and, for [`NumberMatching::Any`], replaces each number, such as `1,024.5`, with `0`.
fn normalize(line: &str, numbers: NumberMatching) -> String {
    let mut out = String::new();
    for character in line
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .chars()
    {
        if numbers == NumberMatching::Exact || !character.is_ascii_digit() {
            out.push(character);
        } else if out.ends_with("0.") || out.ends_with("0,") {
            out.pop();
        } else if !out.ends_with('0') {
            out.push('0');
        }
    }
    out
}

fn matches_pattern(pattern: &str, line: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once("...") else {
        return pattern == line;
    };
    let Some(line) = line.strip_prefix(prefix) else {
        return false;
    };
    (0..=line.len())
        .filter_map(|start| line.get(start..))
        .any(|suffix| matches_pattern(rest, suffix))
}

#[cfg(test)]
mod tests {
    use super::{NumberMatching, check_output, parse};

    #[test]
    fn output_shown_in_guide_must_appear_in_actual_output_in_order() {
        let check = |shown, numbers| {
            check_output(shown, "id  Xq7\nskipped\ntook 1,204.5 ms\n", numbers).is_ok()
        };
        assert!(check("id ...\n...\ntook 1,204.5 ms", NumberMatching::Exact));
        assert!(check("took 3 ms", NumberMatching::Any));
        assert!(!check("took 3 ms", NumberMatching::Exact));
        assert!(!check("took 3 s", NumberMatching::Any));
        assert!(!check("took ...\nid ...", NumberMatching::Any));
        assert!(!check("id", NumberMatching::Any));
    }

    #[test]
    fn code_blocks_are_parsed_with_info_string_and_location() {
        let blocks = parse(
            "a.md",
            "x\n```sh debian\none\ntwo\n```\n## y\n```\nplain\n```\n",
        );
        assert_eq!(
            blocks
                .iter()
                .map(|block| &*block.section)
                .collect::<Vec<_>>(),
            ["", "y"]
        );
        let seen: Vec<_> = blocks
            .iter()
            .map(|block| (&*block.location, &*block.info_string, &*block.text))
            .collect();
        assert_eq!(
            seen,
            [
                ("a.md:3", "sh debian", "one\ntwo\n"),
                ("a.md:8", "", "plain\n")
            ]
        );
    }
}
