//! Compares this build with the build given by `--compare-with`, round by round.
//! The two builds run each round within a second of each other. A temporary slowdown of the host therefore affects both
//! builds and does not change the ratio of their results.

use super::Report;
use super::summary::headline_metrics;
use super::text::format_number;
use crate::context::{COMPARISON_BUILD, COMPARISON_BUILD_PAGECACHE, THALWEG, THALWEG_PAGECACHE};
use crate::metrics::{BenchMetric, BetterDirection, CaseResults, RESIDENT_MEMORY};
use std::fmt::Write;

/// The z-score for a two-sided 99% confidence interval.
const Z_SCORE_99: f64 = 2.58;

/// Writes the comparison section with its table. Writes nothing if no other build took part.
pub fn write_section(run: &Report, out: &mut String) {
    let mut lines = String::new();
    for row in &run.rows {
        let Some((first, second)) = headline_metrics(row) else { continue };
        for pair in [[THALWEG, COMPARISON_BUILD], [THALWEG_PAGECACHE, COMPARISON_BUILD_PAGECACHE]] {
            let Some(main) = format_comparison(row, pair, first) else { continue };
            let cost = format_comparison(row, pair, second).unwrap_or_else(|| "-".to_owned());
            let memory = pair
                .map(|name| row.best_value(name, RESIDENT_MEMORY.name).map_or_else(|| "-".to_owned(), format_number))
                .join(", ");
            let (case, ours) = (&row.case, pair[0]);
            let _ =
                writeln!(lines, "| {case} | {ours} | {} | {main} | {} | {cost} | {memory} |", first.name, second.name);
        }
    }
    if !lines.is_empty() {
        out.push_str(
            "## Comparison with the other build\n\nEach ratio is the median of this build's rounds divided by the \
             other build's. With 7 or more rounds, the 99% confidence interval of the median is in parentheses. A \
             result is marked better or worse if the interval excludes 1.\n\n| case | node | metric | ratio | second \
             metric | ratio | lowest MiB: this build, other build |\n|---|---|---|---|---|---|---|\n",
        );
        let _ = writeln!(out, "{lines}");
    }
}

/// Formats the ratio of a metric between two builds, with its confidence interval and whether the difference is an
/// improvement or a regression.
fn format_comparison(row: &CaseResults, pair: [&str; 2], metric: &BenchMetric) -> Option<String> {
    let [ours, other] = pair.map(|name| row.results_for(name).and_then(|results| results.metric(metric.name)));
    let ratios = ours?.rounds.iter().zip(&other?.rounds).map(|(ours, other)| ours / other);
    let mut ratios: Vec<f64> = ratios.filter(|ratio| ratio.is_finite()).collect();
    ratios.sort_by(f64::total_cmp);
    let median = ratios.get(ratios.len() / 2)?;
    let Some((low, high)) = median_confidence_interval(&ratios) else { return Some(format!("{median:.2}")) };
    let verdict = match metric.better_direction {
        _ if (low..=high).contains(&1.0) => "",
        better if (better == BetterDirection::Higher) == (low > 1.0) => " better",
        _ => " **worse**",
    };
    Some(format!("{median:.2} ({low:.2}-{high:.2}){verdict}"))
}

/// Returns a confidence interval for the median of `sorted`, or `None` if there are too few values.
/// Uses the sign test, which relies on the fact that the number of samples below the true median has a binomial
/// distribution.
fn median_confidence_interval(sorted: &[f64]) -> Option<(f64, f64)> {
    let count = sorted.len() as f64;
    let left_out = (count - Z_SCORE_99 * count.sqrt()) / 2.0;
    (left_out > 0.0).then(|| (sorted[left_out as usize], sorted[sorted.len() - 1 - left_out as usize]))
}

#[cfg(test)]
mod tests {
    use super::{COMPARISON_BUILD, CaseResults, Report, THALWEG, write_section};
    use crate::metrics::{BrokerResults, RoundMetrics, TIME_TO_FIRST_RESPONSE};

    /// Renders the comparison section for simulated startup times. In each round, this build takes `factor(round)`
    /// times as long as the other build. Both builds get slower every round, to simulate a host that slows down.
    fn render_simulated_comparison(rounds: u32, factor: impl Fn(u32) -> f64) -> String {
        let [mut ours, mut other] = [THALWEG, COMPARISON_BUILD].map(BrokerResults::new);
        for round in 1..=rounds {
            ours.add_round(RoundMetrics::default().with(TIME_TO_FIRST_RESPONSE, f64::from(round) * factor(round)));
            other.add_round(RoundMetrics::default().with(TIME_TO_FIRST_RESPONSE, f64::from(round)));
        }
        let row =
            CaseResults { contests: vec![ours, other], ..CaseResults::from_single_round("start", "start-empty", []) };
        let mut page = String::new();
        write_section(&Report::from_rows(vec![row]), &mut page);
        page
    }

    #[test]
    fn difference_between_builds_is_reported_only_when_statistically_significant() {
        assert!(render_simulated_comparison(9, |_| 1.1).contains("| 1.10 (1.10-1.10) **worse** |"));
        assert!(render_simulated_comparison(9, |_| 0.9).contains("| 0.90 (0.90-0.90) better |"));
        assert!(
            render_simulated_comparison(9, |round| if round == 4 { 0.9 } else { 1.1 }).contains("| 1.10 (0.90-1.10) |")
        );
        assert!(render_simulated_comparison(6, |_| 1.1).contains("| 1.10 |"));
        assert_eq!(render_simulated_comparison(0, |_| 1.1), "");
    }
}
