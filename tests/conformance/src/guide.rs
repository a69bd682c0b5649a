//! Extracts the guide's fenced code blocks, so that tests run exactly what a reader would copy.

use crate::fault::{ErrorContext, Fault};
use crate::rig::workspace;

/// A fenced block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The page name, such as `start.md`, and the number of the line after the fence.
    pub place: String,
    /// The info string: a language and, for `sh`, the environment in which the commands run.
    pub kind: String,
    /// The block's content.
    pub text: String,
}

/// Returns the blocks of a page in `docs/book`, in order.
pub fn blocks(page: &str) -> Result<Vec<Block>, Fault> {
    let path = workspace().join("docs/book").join(page);
    Ok(parse(page, &std::fs::read_to_string(&path).during(path.display())?))
}

fn parse(page: &str, text: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut open: Option<Block> = None;
    for (number, line) in (1..).zip(text.lines()) {
        match (line.strip_prefix("```"), &mut open) {
            (Some(_), Some(_)) => blocks.extend(open.take()),
            (Some(kind), None) => {
                let (place, kind) = (format!("{page}:{}", number + 1), kind.trim().to_owned());
                open = Some(Block { place, kind, text: String::new() });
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
        let seen: Vec<_> = blocks.iter().map(|block| (&*block.place, &*block.kind, &*block.text)).collect();
        assert_eq!(seen, [("a.md:3", "sh debian", "one\ntwo\n"), ("a.md:8", "", "plain\n")]);
    }
}
