//! The output of a benchmark run: `results.json`, which holds the results of every round, and a results page with
//! plots. The page is generated only from that file.

mod build_comparison;
pub mod environment;
mod page;
mod plot;
mod summary;
mod targets;
pub mod text;

use crate::metrics::CaseResults;
use conformance::error::{ErrorContext, TestError};
use environment::RunEnvironment;
use serde::{Deserialize, Serialize};
use std::path::Path;

const RESULTS_FILE_NAME: &str = "results.json";

/// The results of a run.
#[derive(Serialize, Deserialize)]
pub struct Report {
    /// The machine, versions and options of the run.
    pub conditions: RunEnvironment,
    /// The cases that were measured.
    pub rows: Vec<CaseResults>,
    /// Cases that could not be measured, and why.
    #[serde(default)]
    pub failures: Vec<(String, String)>,
}

impl Report {
    /// Creates a report from `rows` for tests, with placeholders for the machine, versions and options.
    #[cfg(test)]
    fn from_rows(rows: Vec<CaseResults>) -> Report {
        Report { conditions: RunEnvironment::unknown(), rows, failures: Vec::new() }
    }

    /// Reads the results in a directory.
    pub fn read(dir: &Path) -> Result<Report, TestError> {
        let path = dir.join(RESULTS_FILE_NAME);
        let text = std::fs::read_to_string(&path).context(path.display())?;
        serde_json::from_str(&text).map_err(|error| TestError::Failed(format!("{}: {error}", path.display())))
    }

    /// Writes results, page and plots.
    pub fn write(&self, dir: &Path) -> Result<(), TestError> {
        std::fs::create_dir_all(dir).context(dir.display())?;
        let text = serde_json::to_string_pretty(self).map_err(|error| TestError::Failed(error.to_string()))?;
        let path = dir.join(RESULTS_FILE_NAME);
        std::fs::write(&path, text + "\n").context(path.display())?;
        self.write_page(dir)
    }

    /// Writes only the page and its plots.
    pub fn write_page(&self, dir: &Path) -> Result<(), TestError> {
        self.render_page_files().into_iter().try_for_each(|(name, text)| {
            let path = dir.join(name);
            std::fs::write(&path, text).context(path.display())
        })
    }

    /// Renders the page and its plots, keyed by file name.
    fn render_page_files(&self) -> Vec<(String, String)> {
        let plots = plot::render_all(self);
        let mut files = vec![("README.md".to_owned(), page::render(self, &plots))];
        files.extend(plots.into_iter().map(|plot| (plot.file, plot.svg)));
        files
    }

    /// Returns the case with this name.
    pub fn case_results(&self, case: &str) -> Option<&CaseResults> {
        self.rows.iter().find(|row| row.case == case)
    }

    /// Returns the named broker's best value for a metric in one case.
    pub fn best_value(&self, case: &str, contestant: &str, metric: &str) -> Option<f64> {
        self.case_results(case)?.best_value(contestant, metric)
    }
}

#[cfg(test)]
mod tests {
    use super::Report;
    use conformance::harness::workspace_root;

    /// If this test fails because the page generator changed or the page was edited by hand, regenerate the page with
    /// `cargo xtask bench --page docs/bench`.
    #[test]
    fn checked_in_page_matches_checked_in_results() {
        let dir = workspace_root().join("docs/bench");
        for (name, text) in Report::read(&dir).expect("the checked-in results should be readable").render_page_files() {
            let checked_in = std::fs::read_to_string(dir.join(&name)).unwrap_or_default();
            assert!(checked_in == text, "docs/bench/{name} does not match docs/bench/results.json");
        }
    }
}
