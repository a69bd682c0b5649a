//! Parses the options that say what happens to a value that does not fit the type of its column.

use crate::error::{Result, error_at};
use crate::formats::Format;
use crate::source::with_clause::WithClauseOptions;

impl WithClauseOptions {
    /// Parses the `TRUNCATE_FRACTIONS` option, if it is given.
    pub(super) fn truncates_fractions(&self, format: Format) -> Result<Option<bool>> {
        let Some((at, value)) = self.entries.get("TRUNCATE_FRACTIONS") else {
            return Ok(None);
        };
        if matches!(format, Format::Kafka | Format::None) {
            return error_at(
                *at,
                format!(
                    "TRUNCATE_FRACTIONS does not apply to format {}; remove it",
                    format.name()
                ),
            );
        }
        value
            .to_lowercase()
            .parse()
            .map(Some)
            .or_else(|_| error_at(*at, "TRUNCATE_FRACTIONS must be true or false"))
    }

    /// Parses the `ON_TYPE_MISMATCH` option, which is `SKIP` by default.
    pub(super) fn fails_on_type_mismatch(&self) -> Result<bool> {
        let Some((at, value)) = self.entries.get("ON_TYPE_MISMATCH") else {
            return Ok(false);
        };

        match value.to_uppercase().as_str() {
            "FAIL" => Ok(true),
            "SKIP" => Ok(false),
            _ => error_at(*at, "ON_TYPE_MISMATCH must be 'SKIP' or 'FAIL'"),
        }
    }
}
