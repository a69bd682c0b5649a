//! `cargo xtask kafka-release`: compares our message definitions and config defaults with those in Apache Kafka's jars.

use crate::process;
use conformance::external_tools;
use std::path::Path;

const SCHEMAS_SCRIPT: &str = "tests/kafka-release/compare_schemas.py";
const DEFAULTS_SCRIPT: &str = "tests/kafka-release/compare_defaults.py";

pub(crate) fn run(root: &Path) -> Result<(), String> {
    let jars = external_tools::kafka_jars()?.display().to_string();

    // Both comparisons run even if the first fails, because a new release usually changes both.
    let schemas = process::run(root, &["python3", "-B", SCHEMAS_SCRIPT, &jars]);
    let defaults = process::run(root, &["python3", "-B", DEFAULTS_SCRIPT, &jars]);
    schemas.and(defaults)
}
