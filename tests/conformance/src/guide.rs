//! Extracts the guide's fenced code blocks, so that tests run exactly what a reader would copy.

use crate::error::{ErrorContext, TestError};
use crate::harness::workspace_root;

/// A fenced block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The page name, such as `start.md`, and the number of the line after the fence.
    pub location: String,
    /// The info string: a language and, for `sh`, the environment in which the commands run.
    pub info_string: String,
    /// The block's content.
    pub text: String,
}

/// Returns the blocks of a page in `docs/book`, in order.
pub fn code_blocks(page: &str) -> Result<Vec<Block>, TestError> {
    let path = workspace_root().join("docs/book").join(page);
    Ok(parse(page, &std::fs::read_to_string(&path).context(path.display())?))
}

fn parse(page: &str, text: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut open: Option<Block> = None;
    for (number, line) in (1..).zip(text.lines()) {
        match (line.strip_prefix("```"), &mut open) {
            (Some(_), Some(_)) => blocks.extend(open.take()),
            (Some(info_string), None) => {
                let (location, info_string) = (format!("{page}:{}", number + 1), info_string.trim().to_owned());
                open = Some(Block { location, info_string, text: String::new() });
            }
            (None, Some(block)) => block.text += &format!("{line}\n"),
            (None, None) => {}
        }
    }
    blocks
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn blocks_are_parsed_with_kind_and_location() {
        let blocks = parse("a.md", "x\n```sh debian\none\ntwo\n```\ny\n```\nplain\n```\n");
        let seen: Vec<_> = blocks.iter().map(|block| (&*block.location, &*block.info_string, &*block.text)).collect();
        assert_eq!(seen, [("a.md:3", "sh debian", "one\ntwo\n"), ("a.md:8", "", "plain\n")]);
    }
}
