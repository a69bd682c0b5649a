//! A run's output: `results.json` with every round, and a page with plots generated from that file alone.

mod beside;
pub mod conditions;
mod glance;
mod page;
mod plot;
mod targets;
pub mod text;

use crate::figures::Row;
use conditions::Conditions;
use conformance::fault::{ErrorContext, Fault};
use serde::{Deserialize, Serialize};
use std::path::Path;

const RESULTS: &str = "results.json";

/// The results of a run.
#[derive(Serialize, Deserialize)]
pub struct Report {
    /// The machine, versions and options of the run.
    pub conditions: Conditions,
    /// The cases that were measured.
    pub rows: Vec<Row>,
    /// Cases that could not be measured, and why.
    #[serde(default)]
    pub failures: Vec<(String, String)>,
}

impl Report {
    /// Creates a report with unknown conditions.
    #[cfg(test)]
    fn of_rows(rows: Vec<Row>) -> Report {
        Report { conditions: Conditions::unknown(), rows, failures: Vec::new() }
    }

    /// Reads the results in a directory.
    pub fn read(folder: &Path) -> Result<Report, Fault> {
        let path = folder.join(RESULTS);
        let text = std::fs::read_to_string(&path).during(path.display())?;
        serde_json::from_str(&text).map_err(|error| Fault::Failed(format!("{}: {error}", path.display())))
    }

    /// Writes results, page and plots.
    pub fn write(&self, folder: &Path) -> Result<(), Fault> {
        std::fs::create_dir_all(folder).during(folder.display())?;
        let text = serde_json::to_string_pretty(self).map_err(|error| Fault::Failed(error.to_string()))?;
        let path = folder.join(RESULTS);
        std::fs::write(&path, text + "\n").during(path.display())?;
        self.write_page(folder)
    }

    /// Writes only the page and its plots.
    pub fn write_page(&self, folder: &Path) -> Result<(), Fault> {
        self.page().into_iter().try_for_each(|(name, text)| {
            let path = folder.join(name);
            std::fs::write(&path, text).during(path.display())
        })
    }

    /// Renders the page and its plots, keyed by file name.
    fn page(&self) -> Vec<(String, String)> {
        let plots = plot::all(self);
        let mut files = vec![("README.md".to_owned(), page::render(self, &plots))];
        files.extend(plots.into_iter().map(|plot| (plot.file, plot.svg)));
        files
    }

    /// Returns the case with this name.
    pub fn row(&self, case: &str) -> Option<&Row> {
        self.rows.iter().find(|row| row.case == case)
    }

    /// Returns a contestant's best value for a metric.
    pub fn best(&self, case: &str, contestant: &str, figure: &str) -> Option<f64> {
        self.row(case)?.best(contestant, figure)
    }
}

#[cfg(test)]
mod tests {
    use super::Report;
    use conformance::rig::workspace;

    /// After changing how the page is generated, or editing it by hand, regenerate it:
    /// `cargo xtask bench --page docs/bench`.
    #[test]
    fn checked_in_page_matches_checked_in_results() {
        let folder = workspace().join("docs/bench");
        for (name, text) in Report::read(&folder).expect("results that are checked in").page() {
            let there = std::fs::read_to_string(folder.join(&name)).unwrap_or_default();
            assert!(there == text, "docs/bench/{name} is not what docs/bench/results.json says");
        }
    }
}
