//! Colors for terminal output.
//!
//! A stream is colored only if it is a terminal. `NO_COLOR` and `TERM=dumb` disable color, and `CLICOLOR_FORCE` enables
//! it for any stream. clap applies the same rules to help and usage errors.

use anstream::{AutoStream, ColorChoice};
use clap::builder::styling::{self, AnsiColor, Styles};
use std::fmt::Display;
use std::io;

/// The colors of help and usage errors.
pub const HELP_STYLES: Styles = Styles::styled()
    .header(AnsiColor::Green.on_default().bold())
    .usage(AnsiColor::Green.on_default().bold())
    .literal(AnsiColor::Cyan.on_default().bold())
    .placeholder(AnsiColor::Cyan.on_default());

/// The meaning of a piece of text, which determines its color.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// A table heading or title.
    Heading,
    /// A healthy state.
    Good,
    /// A state that needs attention.
    Warning,
    /// A failure.
    Bad,
    /// Text of little importance.
    Dim,
}

impl Style {
    /// Formats `text` for standard error.
    pub(crate) fn stderr(self, text: impl Display) -> String {
        self.paint(
            text,
            AutoStream::choice(&io::stderr()) != ColorChoice::Never,
        )
    }

    pub(crate) fn paint(self, text: impl Display, has_color: bool) -> String {
        let style = match self {
            Style::Heading => styling::Style::new().bold(),
            Style::Good => AnsiColor::Green.on_default(),
            Style::Warning => AnsiColor::Yellow.on_default(),
            Style::Bad => AnsiColor::Red.on_default().bold(),
            Style::Dim => styling::Style::new().dimmed(),
        };
        if has_color {
            format!("{style}{text}{style:#}")
        } else {
            text.to_string()
        }
    }
}

pub(crate) fn stdout_has_color() -> bool {
    AutoStream::choice(&io::stdout()) != ColorChoice::Never
}
