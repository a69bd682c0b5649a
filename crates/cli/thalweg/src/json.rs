//! JSON output of typed results.

use cli_common::output::{self, Failure};
use serde::Serialize;
use serde_json::Value;

/// Prints `result` as one line of JSON, with its fields in the order of their declaration.
pub(crate) fn print_json(result: &impl Serialize) -> Result<(), Failure> {
    output::print_json_line(&to_json(result))
}

pub(crate) fn to_json(result: &impl Serialize) -> Value {
    serde_json::to_value(result).expect("the keys of a result's maps should be strings")
}
