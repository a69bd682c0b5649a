//! Generates SVG plots without a plotting library. Each plot has grouped horizontal bars, with one color per broker.

use super::Report;
use super::text::format_number;
use crate::context::{KAFKA, REFERENCE_BROKER, THALWEG, THALWEG_PAGECACHE};
use crate::metrics::{
    BYTE_RATE, BenchMetric, CPU_BYTES, CPU_REQUEST, LATENCY_P50, REQUEST_RATE, TIME_TO_FIRST_RESPONSE,
};
use std::fmt::Write;

/// A plot file that accompanies the page.
pub struct Plot {
    /// The file name.
    pub file: String,
    /// A one-line description of the plot.
    pub title: String,
    /// The SVG content.
    pub svg: String,
}

/// One plot before it is drawn.
struct BarChart {
    file: &'static str,
    title: &'static str,
    unit: &'static str,
    /// Whether to use a logarithmic scale. Costs and times span orders of magnitude.
    logarithmic: bool,
    groups: Vec<(String, Vec<(String, f64)>)>,
}

const COLORS: [(&str, &str); 4] =
    [(REFERENCE_BROKER, "#9a9a9a"), (THALWEG, "#1768ac"), (THALWEG_PAGECACHE, "#76b5e8"), (KAFKA, "#e07a1f")];
const LABEL_WIDTH: f64 = 210.0;
const MAX_BAR_LENGTH: f64 = 520.0;
const VALUE_LABEL_WIDTH: f64 = 110.0;
const BAR_HEIGHT: f64 = 13.0;
const HEADER_HEIGHT: f64 = 56.0;

const THROUGHPUT_CASES: [&str; 9] = [
    "ingest-64k",
    "ingest-1k",
    "many-producers",
    "tail-fetch-64k-1",
    "tail-fetch-64k-2",
    "tail-fetch-64k-10",
    "tail-fetch-1m-1",
    "tail-fetch-1m-2",
    "tail-fetch-1m-10",
];
const SMALL_REQUEST_CASES: [&str; 4] = ["rpc-1", "rpc-100", "rpc-1000", "rpc-5000"];
const PARTITION_CASES: [&str; 5] =
    ["partitions-1", "partitions-100", "partitions-1000", "partitions-5000", "partitions-10000"];
const LATENCY_CASES: [&str; 9] = [
    "durable-depth-1",
    "durable-100-partitions",
    "durable-1000-partitions",
    "end-to-end-busy-pagecache",
    "end-to-end-1-per-ms-pagecache",
    "end-to-end-busy-fsync",
    "end-to-end-1-per-ms-fsync",
    "cold-beside-hot",
    "rpc-100",
];
const STARTUP_CASES: [&str; 3] = ["start-empty", "start-10000", "start-kill-9"];
const FSYNC_CASES: [&str; 3] = ["durable-depth-1", "durable-depth-64", "durable-16-connections"];

/// Returns every plot for which the run has data.
pub fn render_all(run: &Report) -> Vec<Plot> {
    let requests = [&PARTITION_CASES[..], &SMALL_REQUEST_CASES[..]].concat();
    let plots = [
        BarChart::from_report(run, "rate.svg", "Throughput, best round", false, &THROUGHPUT_CASES, BYTE_RATE),
        BarChart::from_report(run, "cpu-per-gb.svg", "CPU time per GB, best round", true, &THROUGHPUT_CASES, CPU_BYTES),
        BarChart::from_report(
            run,
            "cpu-per-request.svg",
            "CPU time per small batch or request, best round",
            true,
            &requests,
            CPU_REQUEST,
        ),
        BarChart::from_report(
            run,
            "durable.svg",
            "1 KiB batches synced to disk before the response, best round",
            true,
            &FSYNC_CASES,
            REQUEST_RATE,
        ),
        BarChart::from_report(
            run,
            "latency.svg",
            "Median latency to the response or the consumer, best round",
            true,
            &LATENCY_CASES,
            LATENCY_P50,
        ),
        BarChart::from_report(
            run,
            "start.svg",
            "Time from startup to the first response, best round",
            true,
            &STARTUP_CASES,
            TIME_TO_FIRST_RESPONSE,
        ),
    ];
    plots.into_iter().filter(|bars| !bars.groups.is_empty()).map(BarChart::draw).collect()
}

impl BarChart {
    fn from_report(
        run: &Report,
        file: &'static str,
        title: &'static str,
        logarithmic: bool,
        cases: &[&str],
        metric: BenchMetric,
    ) -> BarChart {
        let mut groups = Vec::new();
        for case in cases {
            let Some(row) = run.case_results(case) else { continue };
            let best = |name: &String| row.best_value(name, metric.name).filter(|best| *best > 0.0);
            let names = row.contests.iter().map(|results| results.contestant.clone());
            let bars: Vec<_> = names.filter_map(|name| best(&name).map(|best| (name, best))).collect();
            if !bars.is_empty() {
                groups.push(((*case).to_owned(), bars));
            }
        }
        BarChart { file, title, unit: metric.unit, logarithmic, groups }
    }

    fn draw(self) -> Plot {
        let bars: usize = self.groups.iter().map(|(_, bars)| bars.len()).sum();
        let height = HEADER_HEIGHT + bars as f64 * BAR_HEIGHT + self.groups.len() as f64 * BAR_HEIGHT * 0.8 + 12.0;
        let width = LABEL_WIDTH + MAX_BAR_LENGTH + VALUE_LABEL_WIDTH;
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height:.0}\" font-family=\"sans-serif\" \
             font-size=\"11\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
        );
        let scale = if self.logarithmic { ", logarithmic scale" } else { "" };
        write_text(&mut svg, 10.0, 20.0, 14, "start", &format!("{} ({}{scale})", self.title, self.unit));
        let mut x = 10.0;
        for (name, colour) in COLORS {
            let _ = writeln!(svg, "<rect x=\"{x:.0}\" y=\"30\" width=\"10\" height=\"10\" fill=\"{colour}\"/>");
            write_text(&mut svg, x + 14.0, 39.0, 11, "start", name);
            x += 40.0 + name.len() as f64 * 6.5;
        }
        let values = || self.groups.iter().flat_map(|(_, bars)| bars.iter().map(|(_, value)| *value));
        let (low, high) = (values().fold(f64::MAX, f64::min), values().fold(0.0, f64::max));
        let mut y = HEADER_HEIGHT;
        for (case, bars) in &self.groups {
            write_text(&mut svg, LABEL_WIDTH - 8.0, y + bars.len() as f64 * BAR_HEIGHT / 2.0 + 4.0, 11, "end", case);
            for (name, value) in bars {
                let colour = COLORS.iter().find(|(known, _)| known == name).map_or("#000", |(_, colour)| colour);
                let length = self.bar_length(*value, low, high);
                let _ = writeln!(
                    svg,
                    "<rect x=\"{LABEL_WIDTH:.0}\" y=\"{y:.1}\" width=\"{length:.1}\" height=\"{:.1}\" fill=\"{colour}\"/>",
                    BAR_HEIGHT - 2.0
                );
                write_text(
                    &mut svg,
                    LABEL_WIDTH + length + 5.0,
                    y + BAR_HEIGHT - 4.0,
                    10,
                    "start",
                    &format_number(*value),
                );
                y += BAR_HEIGHT;
            }
            y += BAR_HEIGHT * 0.8;
        }
        svg += "</svg>\n";
        Plot { file: self.file.to_owned(), title: self.title.to_owned(), svg }
    }

    /// Returns a bar's length. A logarithmic bar starts at the power of ten below the smallest value.
    fn bar_length(&self, value: f64, low: f64, high: f64) -> f64 {
        if !self.logarithmic {
            return value / high * MAX_BAR_LENGTH;
        }
        let floor = (low.log10() - 0.1).floor();
        (value.log10() - floor) / (high.log10() - floor) * MAX_BAR_LENGTH
    }
}

fn write_text(svg: &mut String, x: f64, y: f64, size: u32, anchor: &str, text: &str) {
    // Writing to a String cannot fail.
    let _ =
        writeln!(svg, "<text x=\"{x:.1}\" y=\"{y:.1}\" font-size=\"{size}\" text-anchor=\"{anchor}\">{text}</text>");
}

#[cfg(test)]
mod tests {
    use super::{BarChart, MAX_BAR_LENGTH};

    #[test]
    fn longest_bar_fills_chart_and_no_bar_has_negative_length() {
        let groups = vec![("a".to_owned(), vec![("ceiling".to_owned(), 0.5), ("kafka".to_owned(), 2_000.0)])];
        for logarithmic in [true, false] {
            let bars = BarChart { file: "x.svg", title: "X", unit: "us", logarithmic, groups: groups.clone() };
            assert!((bars.bar_length(2_000.0, 0.5, 2_000.0) - MAX_BAR_LENGTH).abs() < 1e-9);
            assert!(bars.bar_length(0.5, 0.5, 2_000.0) > 0.0);
            assert!(bars.draw().svg.ends_with("</svg>\n"));
        }
    }
}
