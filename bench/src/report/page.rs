//! The results page: conditions, a summary of all cases, the targets, plots, and every case with its median, best and
//! range.

use super::plot::Plot;
use super::targets::{self, Bound, Target};
use super::text::{format_number, format_series, metric_names_and_units};
use super::{RESULTS, Report};
use super::{build_comparison, summary};
use crate::context::{CEILING, KAFKA};
use crate::metrics::Row;
use std::fmt::Write;

/// Renders the whole page as Markdown.
pub fn render(run: &Report, plots: &[Plot]) -> String {
    let mut out =
        String::from("# Benchmarks\n\nWritten by `cargo xtask bench`; how it measures is told in `bench/README.md`.\n");
    let _ = writeln!(out, "Every round of every figure is in [{RESULTS}]({RESULTS}).\n");
    write_environment(run, &mut out);
    for (case, reason) in &run.failures {
        let _ = writeln!(out, "**`{case}` failed**: {}\n", reason.lines().next().unwrap_or_default());
    }
    summary::write_section(run, &mut out);
    build_comparison::write_section(run, &mut out);
    write_targets(run, &mut out);
    if !plots.is_empty() {
        out += "## Plots\n\n";
        for plot in plots {
            let _ = writeln!(out, "![{}]({})\n", plot.title, plot.file);
        }
    }
    out += "## Cases\n\nEach cell: the median of the rounds (the best, the lowest and the highest). Ratios are of the best rounds.\n\n";
    run.rows.iter().for_each(|row| write_case(run, row, &mut out));
    out.truncate(out.trim_end().len());
    out + "\n"
}

fn write_environment(run: &Report, out: &mut String) {
    let at = &run.conditions;
    out.push_str("## Conditions\n\n| | |\n|---|---|\n");
    let rounds =
        format!("{} beside a warm-up, {} s each; the whole run took {} s", at.rounds, at.seconds, at.took_seconds);
    let load = format!("{} (0 is a quiet machine)", at.load_before);
    let rows = [
        ("date (UTC)", &at.date),
        ("command", &format!("`{}`", at.command)),
        ("rounds", &rounds),
        ("machine", &at.machine),
        ("kernel", &at.kernel),
        ("file system", &at.file_system),
        ("load average before", &load),
        ("Thalweg", &at.thalweg),
        ("Apache Kafka", &at.kafka),
    ];
    for (name, value) in rows {
        let _ = writeln!(out, "| {name} | {value} |");
    }
    out.push('\n');
}

fn write_targets(run: &Report, out: &mut String) {
    out.push_str("## What we hold ourselves to\n\n| | wanted | found | |\n|---|---|---|---|\n");
    for target in targets::all().filter(|target| run.row(target.case).is_some()) {
        let (bound, found, verdict) = evaluate_target(run, target);
        let _ = writeln!(out, "| {} | {bound} | {found} | {verdict} |", target.description);
    }
    out.push('\n');
}

/// Returns the bound, the measured value and the verdict.
fn evaluate_target(run: &Report, target: &Target) -> (String, String, &'static str) {
    let required = match target.bound {
        Bound::AtLeast(bound) => format!("at least {bound}"),
        Bound::AtMost(bound) => format!("at most {bound}"),
    };
    match (target.value)(run).filter(|value| value.is_finite()) {
        Some(value) => (required, format_number(value), if target.is_met(value) { "met" } else { "**missed**" }),
        None => (required, "-".to_owned(), "not measured"),
    }
}

fn write_case(run: &Report, row: &Row, out: &mut String) {
    let _ = writeln!(out, "### {}\n\n{}. {}.\n", row.case, row.load, row.promise);
    let mut head = "| |".to_owned();
    for results in &row.contests {
        let _ = write!(head, " {} |", results.contestant);
    }
    let ours: Vec<&str> = row.contests.iter().map(|results| results.contestant.as_str()).collect();
    let ours: Vec<&str> = ours.into_iter().filter(|name| *name != CEILING && *name != KAFKA).collect();
    let mut ratios = Vec::new();
    for name in &ours {
        for other in [CEILING, KAFKA] {
            if row.results_for(other).is_some() {
                let _ = write!(head, " {name} : {other} |");
                ratios.push((*name, other));
            }
        }
    }
    let columns = row.contests.len() + ratios.len() + 1;
    let _ = writeln!(out, "{head}\n|{}", "---|".repeat(columns));
    for (metric, unit) in metric_names_and_units(row) {
        let _ = write!(out, "| {metric}, {unit} |");
        for results in &row.contests {
            let cell = results.metric(&metric).map_or_else(|| "-".to_owned(), format_series);
            let _ = write!(out, " {cell} |");
        }
        for (name, other) in &ratios {
            let ratio = row.best(name, &metric).zip(row.best(other, &metric)).map(|(this, that)| this / that);
            let cell = ratio.filter(|ratio| ratio.is_finite()).map_or_else(|| "-".to_owned(), format_number);
            let _ = write!(out, " {cell} |");
        }
        out.push('\n');
    }
    out.push('\n');
    for target in targets::all().filter(|target| target.case == row.case) {
        // The load is already described above.
        let (_, description) = target.description.split_once(": ").unwrap_or(("", target.description));
        let (bound, found, verdict) = evaluate_target(run, target);
        let _ = writeln!(out, "- {description}: {bound} wanted, {found} found, {verdict}");
    }
    if targets::all().any(|target| target.case == row.case) {
        out.push('\n');
    }
}
