//! Compares the `WITH` clause of `ASSERT STREAM` and `ASSERT TABLE` with a source's definition.

use super::Source;
use crate::error::{Result, error_at};
use crate::source::with_clause::WithClauseOptions;

impl Source {
    /// Checks that this source has every option in `expected`. Options that `expected` leaves out are not compared.
    pub(crate) fn check_has_options(&self, expected: &WithClauseOptions) -> Result<()> {
        for (name, (at, value)) in &expected.entries {
            if !self.has_option(expected, name, value)? {
                let definition = self.to_create_statement();
                let message = format!(
                    "{} does not have {name} = '{value}'; its definition is {definition}",
                    self.name
                );
                return error_at(*at, message);
            }
        }
        Ok(())
    }

    /// Returns whether this source agrees with the option `name = value` of the clause `expected`.
    fn has_option(&self, expected: &WithClauseOptions, name: &str, value: &str) -> Result<bool> {
        let (key_format, value_format) = self.format_names();
        let matches = |actual: &str| actual.eq_ignore_ascii_case(value);

        let has_option = match name {
            "FORMAT" => matches(key_format) && matches(value_format),
            "KEY_FORMAT" => matches(key_format),
            "VALUE_FORMAT" => matches(value_format),
            "KEY_DELIMITER" => expected.apply_delimiter(self.key.format, name)? == self.key.format,
            "VALUE_DELIMITER" => {
                expected.apply_delimiter(self.value.format, name)? == self.value.format
            }
            "WRAP_SINGLE_VALUE" => {
                let wraps = expected
                    .parse_wrap_single_value(self.value.format, self.value.columns.len())?;
                wraps == Some(self.value.wraps_single_value)
            }
            "TRUNCATE_FRACTIONS" => {
                expected.truncates_fractions(self.value.format)?
                    == Some(!self.value.rejects_fractions())
            }
            "ON_TYPE_MISMATCH" => {
                expected.fails_on_type_mismatch()? == self.value.fails_on_type_mismatch
            }
            "WINDOW_TYPE" | "WINDOW_SIZE" => expected.parse_windowing()? == self.window,
            "TIMESTAMP" => match &self.time {
                Some(time) => time.name.eq_ignore_ascii_case(value.trim_matches('`')),
                None => false,
            },
            _ => self
                .options()
                .any(|(option, actual)| option == name && actual == value),
        };

        Ok(has_option)
    }
}
