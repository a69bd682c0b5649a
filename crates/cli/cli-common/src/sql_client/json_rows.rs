//! The JSON form of a result row, which `thalweg sql -o json` prints and the console downloads.
//!
//! Values stay JSON text from the SQL engine to the output, because parsing them would round numbers.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Encodes the rows of one result as JSON objects.
#[derive(Debug)]
pub struct JsonRowEncoder {
    /// The key of each column, as a JSON string. No two are equal.
    keys: Vec<String>,
}

impl JsonRowEncoder {
    /// Creates an encoder for these columns. A repeated name gets a number, as in `SUM` and `SUM_2`, because a parser
    /// keeps only one of two equal keys.
    #[must_use]
    pub fn new(names: &[String]) -> JsonRowEncoder {
        let all_names: BTreeSet<&String> = names.iter().collect();
        let mut last_numbers: BTreeMap<&String, usize> = BTreeMap::new();

        let mut keys = Vec::new();
        for name in names {
            let number = last_numbers.entry(name).or_default();
            *number += 1;

            let mut key = name.clone();
            if *number > 1 {
                while all_names.contains(&format!("{name}_{number}")) {
                    *number += 1;
                }
                key = format!("{name}_{number}");
            }
            keys.push(Value::from(key).to_string());
        }

        JsonRowEncoder { keys }
    }

    /// Returns the object for a row. Each cell is the text of a JSON value.
    #[must_use]
    pub fn encode(&self, cells: &[impl AsRef<str>]) -> String {
        let members: Vec<String> = self
            .keys
            .iter()
            .zip(cells)
            .map(|(key, cell)| format!("{key}:{}", cell.as_ref()))
            .collect();

        format!("{{{}}}", members.join(","))
    }
}

/// Splits a JSON array into the texts of its elements, which keeps every digit of a number.
#[must_use]
pub fn json_cells(row: &str) -> Vec<&str> {
    let mut cells = Vec::new();
    let mut cell_start = "[".len();
    let mut depth = 0;

    for (index, byte) in bytes_outside_strings(row) {
        match byte {
            // At depth 1, these end an element of the row itself.
            b',' | b']' if depth == 1 => {
                cells.push(&row[cell_start..index]);
                cell_start = index + 1;
            }
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
    }

    cells
}

/// Returns the bytes of JSON text that are not part of a string or its quotes, with their indexes.
fn bytes_outside_strings(json: &str) -> Vec<(usize, u8)> {
    let mut outside = Vec::new();
    let mut is_in_string = false;

    let mut bytes = json.bytes().enumerate();
    while let Some((index, byte)) = bytes.next() {
        match byte {
            // Skip the escaped byte, which may be a quote.
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            _ => outside.push((index, byte)),
        }
    }
    outside
}

#[cfg(test)]
mod tests {
    use super::{JsonRowEncoder, json_cells};

    #[test]
    fn json_row_is_split_without_changing_its_values() {
        let cells = ["1.50", r#""a,\"]\\""#, r#"[1,{"b":[2,3]}]"#, "null"];
        assert_eq!(json_cells(&format!("[{}]", cells.join(","))), cells);
    }

    #[test]
    fn repeated_names_get_numbers_that_no_column_has() {
        let names = ["SUM", "SUM", "SUM_2", "SUM", "SUM_2", "a\"b"].map(str::to_owned);

        assert_eq!(
            JsonRowEncoder::new(&names).encode(&["1", "2", "3", "4", "5.0", "[true]"]),
            r#"{"SUM":1,"SUM_3":2,"SUM_2":3,"SUM_4":4,"SUM_2_2":5.0,"a\"b":[true]}"#
        );
    }
}
