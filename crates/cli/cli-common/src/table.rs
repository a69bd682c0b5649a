//! Lays out tables. No text is ever cut off, because a shortened name could be mistaken for another one.
//!
//! If a table is wider than the terminal, its widest columns are narrowed. A cell that no longer fits is wrapped at
//! spaces. A word that is wider than its column stays intact, and the row continues on the next line, as in `df`.
//!
//! `comfy-table` is not used because it splits a word that is wider than its column, which would break names.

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
    let layout = Layout::new(headings, rows, width, has_color);

    let heading_cells = headings
        .iter()
        .map(|heading| (*heading, Some(Style::Heading)));
    let mut lines = layout.row(heading_cells);

    for row in rows {
        let cells = headings.iter().zip(row).map(|(heading, cell)| {
            let style = cell_style(heading, cell, headings, row);
            (cell.as_str(), style)
        });
        lines.extend(layout.row(cells));
    }
    lines
}

/// Returns the width of each column's widest cell or heading.
fn natural_widths(headings: &[&str], rows: &[Vec<String>]) -> Vec<usize> {
    let mut widths: Vec<usize> = headings.iter().map(|heading| heading.width()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.width().max(*width);
        }
    }
    widths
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
    /// Fits the columns into `terminal_width`. If that is unknown or too small, keeps their natural widths.
    fn new(
        headings: &[&str],
        rows: &[Vec<String>],
        terminal_width: Option<usize>,
        has_color: bool,
    ) -> Layout {
        let natural = natural_widths(headings, rows);

        if let Some(line_width) = terminal_width
            && let Some(widths) = narrow(headings, &natural, line_width)
        {
            return Layout {
                widths,
                line_width,
                has_color,
            };
        }

        Layout {
            widths: natural,
            line_width: usize::MAX,
            has_color,
        }
    }

    /// Returns the lines of one row. A cell never starts on an earlier line than the cell to its left.
    fn row<'c>(&self, cells: impl Iterator<Item = (&'c str, Option<Style>)>) -> Vec<String> {
        let mut lines = vec![Line::default()];
        let mut column_start = 0;
        let mut first_line = 0;

        for (column, ((cell, style), width)) in cells.zip(&self.widths).enumerate() {
            // The first column identifies the row, so it is not wrapped even if it contains spaces.
            let mut pieces = if column == 0 {
                vec![cell]
            } else {
                wrap(cell, *width)
            };
            pieces.retain(|piece| !piece.is_empty());

            first_line = self.place_cell(&mut lines, first_line, column_start, &pieces, style);
            column_start += width + GAP;
        }

        lines.into_iter().map(|line| line.text).collect()
    }

    /// Writes the `pieces` of one cell to `lines`, from the line at `first_line` downward. Returns the line of the
    /// first piece, or `first_line` if there is none.
    fn place_cell(
        &self,
        lines: &mut Vec<Line>,
        first_line: usize,
        column_start: usize,
        pieces: &[&str],
        style: Option<Style>,
    ) -> usize {
        let mut line_of_first_piece = None;
        let mut line_index = first_line;

        for piece in pieces {
            // A piece that would run past the end of the line starts to the left of its column.
            let last_start_that_fits = self.line_width.saturating_sub(piece.width());
            let start = column_start.min(last_start_that_fits);

            line_index = find_or_add_line(lines, line_index, start);
            lines[line_index].append(start, piece, style, self.has_color);
            line_of_first_piece.get_or_insert(line_index);
        }

        line_of_first_piece.unwrap_or(first_line)
    }
}

/// One line of a row.
#[derive(Default)]
struct Line {
    text: String,
    /// The width of `text` without its escape sequences.
    visible_width: usize,
}

impl Line {
    fn has_room_at(&self, start: usize) -> bool {
        self.visible_width == 0 || self.visible_width + GAP <= start
    }

    /// Pads the line to the position `start`, and appends `piece`.
    fn append(&mut self, start: usize, piece: &str, style: Option<Style>, has_color: bool) {
        self.text.push_str(&" ".repeat(start - self.visible_width));
        match style {
            Some(style) => self.text.push_str(&style.paint(piece, has_color)),
            None => self.text.push_str(piece),
        }
        self.visible_width = start + piece.width();
    }
}

/// Returns the index of the first line, from `first` on, that has room at the position `start`. Adds one if none has.
fn find_or_add_line(lines: &mut Vec<Line>, first: usize, start: usize) -> usize {
    if let Some(skipped) = lines[first..]
        .iter()
        .position(|line| line.has_room_at(start))
    {
        return first + skipped;
    }

    lines.push(Line::default());
    lines.len() - 1
}

/// Splits `text` at spaces into pieces of at most `width` columns. A longer word becomes a piece of its own.
fn wrap(text: &str, width: usize) -> Vec<&str> {
    let mut pieces = Vec::new();
    let mut rest = text;

    while rest.width() > width {
        let spaces = rest.match_indices(' ').map(|(index, _)| index);
        let last_fitting_space = spaces
            .take_while(|index| rest[..*index].width() <= width)
            .last();
        let Some(space) = last_fitting_space.or_else(|| rest.find(' ')) else {
            break;
        };

        pieces.push(&rest[..space]);
        rest = &rest[space + 1..];
    }

    pieces.push(rest);
    pieces
}

/// Chooses a cell's color from its column and value, so that a state has the same color in every command.
fn cell_style(heading: &str, cell: &str, headings: &[&str], row: &[String]) -> Option<Style> {
    if cell == "-" {
        return Some(Style::Dim);
    }

    match heading {
        "STATE" | "STATUS" => state_style(cell),
        "LAG" if cell.contains(|c: char| ('1'..='9').contains(&c)) => Some(Style::Warning),
        "LEADER" if cell == "none" => Some(Style::Bad),
        "OFFLINE" => Some(Style::Bad),
        "ISR" if is_under_replicated(cell, headings, row) => Some(Style::Warning),
        "PERMISSION" if cell.to_ascii_lowercase().contains("deny") => Some(Style::Bad),
        _ => None,
    }
}

/// Returns the color for a state, going by the words in it. The most alarming word decides.
fn state_style(state: &str) -> Option<Style> {
    let state = state.to_ascii_lowercase();
    let has_any = |words: &[&str]| words.iter().any(|word| state.contains(word));

    if has_any(&["offline", "fenced", "dead", "error"]) {
        Some(Style::Bad)
    } else if has_any(&[
        "under-",
        "rebalance",
        "assigning",
        "reconciling",
        "notready",
    ]) {
        Some(Style::Warning)
    } else if has_any(&["online", "stable", "healthy"]) {
        Some(Style::Good)
    } else {
        None
    }
}

/// Returns whether the row's `REPLICAS` cell lists more brokers than `isr`.
fn is_under_replicated(isr: &str, headings: &[&str], row: &[String]) -> bool {
    let mut cells = headings.iter().zip(row);
    match cells.find(|(heading, _)| **heading == "REPLICAS") {
        Some((_, replicas)) => replicas.split(',').count() > isr.split(',').count(),
        None => false,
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
