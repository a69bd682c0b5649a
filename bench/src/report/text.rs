//! Formats a benchmark case for the terminal: each broker's median, best value and range, and the ratios between the
//! brokers' best rounds.

use crate::context::{KAFKA, REFERENCE_BROKER};
use crate::metrics::{CaseResults, MetricSeries};

/// Prints one case.
pub fn print_case_results(row: &CaseResults) {
    println!("  {} [{}]", row.load, row.promise);
    for (name, unit) in metric_names_and_units(row) {
        for results in &row.contests {
            if let Some(series) = results.metric(&name) {
                let ratios = format_ratios(row, &results.contestant, &name);
                println!("    {:<24} {:<18} {} {unit}{ratios}", name, results.contestant, format_series(series));
            }
        }
    }
}

/// Returns the names and units of all metrics of a case, in order of appearance.
pub fn metric_names_and_units(row: &CaseResults) -> Vec<(String, String)> {
    let mut found: Vec<(String, String)> = Vec::new();
    for series in row.contests.iter().flat_map(|series_results| &series_results.figures) {
        if !found.iter().any(|(name, _)| *name == series.name) {
            found.push((series.name.clone(), series.unit.clone()));
        }
    }
    found
}

/// Formats a series as `median (best X, LOW-HIGH)`.
pub fn format_series(series: &MetricSeries) -> String {
    let (low, high) = series.range();
    format!(
        "{} (best {}, {}-{})",
        format_number(series.median()),
        format_number(series.best()),
        format_number(low),
        format_number(high)
    )
}

fn format_ratios(row: &CaseResults, contestant: &str, metric: &str) -> String {
    let mut text = String::new();
    for other in
        [REFERENCE_BROKER, KAFKA].into_iter().filter(|other| *other != contestant && contestant != REFERENCE_BROKER)
    {
        if let (Some(this), Some(that)) = (row.best_value(contestant, metric), row.best_value(other, metric))
            && that > 0.0
        {
            text += &format!("  {} x {other}", format_number(this / that));
        }
    }
    text
}

/// Formats a value with about three significant digits and thousands separators.
pub fn format_number(value: f64) -> String {
    let digits = match value.abs() {
        magnitude if magnitude >= 100.0 || magnitude == 0.0 => 0,
        magnitude if magnitude >= 10.0 => 1,
        magnitude if magnitude >= 0.995 => 2,
        _ => 3,
    };
    let text = format!("{value:.digits$}");
    let (integer_part, rest) =
        text.split_once('.').map_or((text.as_str(), ""), |(integer_part, rest)| (integer_part, rest));
    let mut grouped = String::new();
    for (at, digit) in integer_part.chars().enumerate() {
        let behind = integer_part.len() - at;
        if at > 0 && behind % 3 == 0 && !grouped.ends_with('-') {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    if rest.is_empty() { grouped } else { format!("{grouped}.{rest}") }
}

#[cfg(test)]
mod tests {
    use super::format_number;

    #[test]
    fn numbers_have_three_digits_and_thousands_separators() {
        let formatted = [0.0, 0.01234, 1.0, 12.345, 123.45, 1234.5, 1_234_567.0, -1234.0].map(format_number);
        assert_eq!(formatted, ["0", "0.012", "1.00", "12.3", "123", "1,234", "1,234,567", "-1,234"]);
    }
}
