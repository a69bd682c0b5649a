//! Progress bars for long work. They are drawn on standard error, and only if it is a terminal.

use indicatif::{ProgressBar, ProgressStyle};
use std::borrow::Cow;
use std::time::Duration;

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// A progress bar or spinner. Dropping it removes it from the terminal.
pub struct Progress(ProgressBar);

impl Progress {
    /// Shows a bar for `total` items.
    #[must_use]
    pub fn bar(label: impl Into<Cow<'static, str>>, total: usize) -> Progress {
        Progress::start(
            label.into(),
            total as u64,
            "{msg} [{wide_bar:.cyan}] {human_pos}/{human_len} {elapsed}",
        )
    }

    /// Shows a bar for `total` bytes.
    #[must_use]
    pub fn bytes(label: impl Into<Cow<'static, str>>, total: u64) -> Progress {
        Progress::start(
            label.into(),
            total,
            "{msg} [{wide_bar:.cyan}] {bytes}/{total_bytes} {elapsed}",
        )
    }

    /// Shows a spinner for work of unknown length.
    #[must_use]
    pub fn spinner(label: impl Into<Cow<'static, str>>) -> Progress {
        Progress::start(label.into(), 0, "{spinner:.cyan} {msg} {elapsed}")
    }

    fn start(label: Cow<'static, str>, total: u64, template: &str) -> Progress {
        let bar = ProgressBar::new(total)
            .with_style(bar_style(template))
            .with_message(label);
        if !bar.is_hidden() {
            bar.enable_steady_tick(REDRAW_INTERVAL);
        }
        Progress(bar)
    }

    /// Sets the amount of completed work.
    pub fn set(&self, completed: u64) {
        self.0.set_position(completed);
    }

    /// Adds to the amount of completed work.
    pub fn add(&self, completed: u64) {
        self.0.inc(completed);
    }

    /// Hides the bar while `print` writes to the terminal.
    pub fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.0.suspend(print)
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

pub(crate) fn bar_style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template)
        .expect("the templates are constants")
        .progress_chars("=> ")
}
