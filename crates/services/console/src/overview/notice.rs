//! The notices that the overview shows.

use serde::Serialize;

/// A problem that needs attention.
#[derive(Serialize)]
pub(super) struct Notice {
    pub(super) severity: Severity,
    pub(super) subject: String,
    pub(super) text: String,
    /// The suggested action.
    pub(super) next: String,
    /// The path of the page that has the details.
    pub(super) page: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    Error,
    Warning,
}

/// Formats a number with thousands separators, as in `1,234,567`.
pub(super) fn format_thousands(number: u64) -> String {
    let digits = number.to_string();

    let mut formatted = String::new();
    for (index, digit) in digits.char_indices() {
        let remaining_digits = digits.len() - index;
        if index > 0 && remaining_digits.is_multiple_of(3) {
            formatted.push(',');
        }
        formatted.push(digit);
    }
    formatted
}

#[cfg(test)]
mod tests {
    use super::format_thousands;

    #[test]
    fn numbers_have_thousands_separators() {
        assert_eq!(
            [7, 123, 1_234, 123_456, 1_234_567].map(format_thousands),
            ["7", "123", "1,234", "123,456", "1,234,567"]
        );
    }
}
