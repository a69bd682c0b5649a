//! Lays out tables. No text is ever cut off, because a shortened name could be mistaken for another one.
//!
//! If a table is wider than the terminal, its widest columns are narrowed. A cell that no longer fits is wrapped at
//! spaces. A word that is wider than its column stays intact, and the row continues on the next line, as in `df`.

use crate::style::Style;
use unicode_width::UnicodeWidthStr;

/// The number of spaces between columns.
const GAP: usize = 2;
/// Columns are not narrowed below this width, so that a value such as `1023.9 MiB` stays on one line.
const MIN_COLUMN_WIDTH: usize = 12;

/// Returns the lines of a table. `width` is the terminal's width in columns, or `None` for one line per row.
pub(crate) fn render(
    headings: &[&str],
    rows: &[Vec<String>],
    width: Option<usize>,
    has_color: bool,
) -> Vec<String> {
    let natural = |(column, heading): (usize, &&str)| {
        rows.iter()
            .filter_map(|row| row.get(column))
            .map(|cell| cell.width())
            .fold(heading.width(), usize::max)
    };
    let natural: Vec<usize> = headings.iter().enumerate().map(natural).collect();
    let layout = width.and_then(|width| Some((narrow(headings, &natural, width)?, width)));
    let (widths, line_width) = layout.unwrap_or((natural, usize::MAX));
    let layout = Layout {
        widths,
        line_width,
        has_color,
    };
    let mut lines = layout.row(
        headings
            .iter()
            .map(|heading| (*heading, Some(Style::Heading))),
    );
    for row in rows {
        let cells = headings.iter().zip(row);
        lines.extend(layout.row(
            cells.map(|(heading, cell)| (cell.as_str(), cell_style(heading, cell, headings, row))),
        ));
    }
    lines
}

/// Returns column widths that fit in `width`, or `None` if there are too many columns for that.
fn narrow(headings: &[&str], natural: &[usize], width: usize) -> Option<Vec<usize>> {
    let mut widths: Vec<usize> = natural.iter().map(|natural| width.min(*natural)).collect();
    let needed = widths.iter().sum::<usize>() + GAP * widths.len().saturating_sub(1);
    for _ in width..needed {
        let can_shrink =
            |column: &usize| widths[*column] > headings[*column].width().max(MIN_COLUMN_WIDTH);
        let widest = (0..widths.len())
            .filter(can_shrink)
            .max_by_key(|column| widths[*column])?;
        widths[widest] -= 1;
    }
    Some(widths)
}

struct Layout {
    widths: Vec<usize>,
    line_width: usize,
    has_color: bool,
}

impl Layout {
    fn row<'c>(&self, cells: impl Iterator<Item = (&'c str, Option<Style>)>) -> Vec<String> {
        // Each line is stored with its visible width, which excludes escape sequences.
        let mut lines: Vec<(String, usize)> = vec![(String::new(), 0)];
        let (mut column_start, mut first_line) = (0, 0);
        for (column, ((cell, style), width)) in cells.zip(&self.widths).enumerate() {
            // The first column identifies the row, so it is not wrapped even if it contains spaces.
            let pieces = if column == 0 {
                vec![cell]
            } else {
                wrap(cell, *width)
            };
            let mut at = first_line;
            for (number, piece) in pieces
                .into_iter()
                .filter(|piece| !piece.is_empty())
                .enumerate()
            {
                let start = self
                    .line_width
                    .saturating_sub(piece.width())
                    .min(column_start);
                while lines
                    .get(at)
                    .is_some_and(|(_, used)| *used > 0 && used + GAP > start)
                {
                    at += 1;
                }
                lines.resize(lines.len().max(at + 1), (String::new(), 0));
                let (text, used) = &mut lines[at];
                text.push_str(&" ".repeat(start - *used));
                text.push_str(&style.map_or_else(
                    || piece.to_owned(),
                    |style| style.paint(piece, self.has_color),
                ));
                *used = start + piece.width();
                if number == 0 {
                    first_line = at;
                }
            }
            column_start += width + GAP;
        }
        lines.into_iter().map(|(text, _)| text).collect()
    }
}

/// Splits `text` at spaces into pieces of at most `width` columns. A longer word becomes a piece of its own.
fn wrap(text: &str, width: usize) -> Vec<&str> {
    let (mut pieces, mut rest) = (Vec::new(), text);
    while rest.width() > width {
        let spaces = rest.match_indices(' ').map(|(at, _)| at);
        let fitting = spaces.take_while(|at| rest[..*at].width() <= width).last();
        let Some(at) = fitting.or_else(|| rest.find(' ')) else {
            break;
        };
        pieces.push(&rest[..at]);
        rest = &rest[at + 1..];
    }
    pieces.push(rest);
    pieces
}

/// Chooses a cell's color from its column and value, so that a state has the same color in every command.
fn cell_style(heading: &str, cell: &str, headings: &[&str], row: &[String]) -> Option<Style> {
    let has_any = |words: &[&str]| {
        words
            .iter()
            .any(|word| cell.to_ascii_lowercase().contains(word))
    };
    let replicas = || {
        headings
            .iter()
            .zip(row)
            .find(|(heading, _)| **heading == "REPLICAS")
            .map(|(_, cell)| cell)
    };
    match heading {
        _ if cell == "-" => Some(Style::Dim),
        "STATE" | "STATUS" if has_any(&["offline", "fenced", "dead", "error"]) => Some(Style::Bad),
        "STATE" | "STATUS"
            if has_any(&[
                "under-",
                "rebalance",
                "assigning",
                "reconciling",
                "notready",
            ]) =>
        {
            Some(Style::Warning)
        }
        "STATE" | "STATUS" if has_any(&["online", "stable", "healthy"]) => Some(Style::Good),
        "LAG" if cell.contains(|c: char| ('1'..='9').contains(&c)) => Some(Style::Warning),
        "LEADER" if cell == "none" => Some(Style::Bad),
        "OFFLINE" => Some(Style::Bad),
        "ISR" if replicas().is_some_and(|all| all.split(',').count() > cell.split(',').count()) => {
            Some(Style::Warning)
        }
        "PERMISSION" if has_any(&["deny"]) => Some(Style::Bad),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADINGS: [&str; 3] = ["NAME", "LAG", "REASON"];

    fn rows() -> Vec<Vec<String>> {
        let rows = [
            ["a-very-long-name-of-a-topic", "5", "short"],
            ["日本", "0", "several words that need wrapping"],
        ];
        rows.iter()
            .map(|row| row.map(str::to_owned).into())
            .collect()
    }

    #[test]
    fn piped_table_has_one_plain_line_per_row() {
        let expected = [
            "NAME                         LAG  REASON",
            "a-very-long-name-of-a-topic  5    short",
            "日本                         0    several words that need wrapping",
        ];
        assert_eq!(render(&HEADINGS, &rows(), None, false), expected);
    }

    #[test]
    fn narrow_table_wraps_text_and_keeps_names_intact() {
        let expected = [
            "NAME               LAG  REASON",
            "a-very-long-name-of-a-topic",
            "                   5    short",
            "日本               0    several words",
            "                        that need",
            "                        wrapping",
        ];
        assert_eq!(render(&HEADINGS, &rows(), Some(40), false), expected);
    }

    #[test]
    fn no_word_is_lost_at_any_width() {
        for width in 0..80 {
            let text = render(&HEADINGS, &rows(), Some(width), false).join("\n");
            let words: Vec<&str> = text.split_whitespace().collect();
            assert_eq!(words.len(), 13, "{text}");
            assert!(words.contains(&"a-very-long-name-of-a-topic"), "{text}");
            assert!(
                width < 31 || text.lines().all(|line| line.width() <= width),
                "{text}"
            );
        }
    }

    #[test]
    fn only_nonzero_lag_is_colored() {
        let lines = render(&HEADINGS, &rows(), None, true);
        assert!(
            lines[1].contains("\x1b[33m5\x1b[0m") && !lines[2].contains('\x1b'),
            "{lines:?}"
        );
    }
}
