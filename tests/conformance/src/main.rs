//! The conformance test harness: black-box tests of a real node with real processes and clients.
//!
//! `cargo run -p conformance -- [--list] [--share FOLDER] [--skip NAME] [NAME..]` runs the scenarios whose names
//! contain one of the given names, or all by default. They run sequentially, each with its own node and data directory,
//! and results are printed in the format of cargo's test runner. Processes that are given the same `--share` directory
//! divide the scenarios among themselves. `--object-stores [NAME..]` runs the scenarios of `cargo xtask object-stores`
//! instead. `--certificates`, `--engines`, `--measurements`, `--mirroring` and `--rust-client` do the same for the
//! tasks with those names.
//!
//! The harness shares no code with the node, except for the list of service ports.
//! `--diff PAGE [--only clients|requests]` compares Thalweg with Apache Kafka and writes the differences to `PAGE`
//! (`cargo xtask diff`). For environment variables, see `tests/conformance/README.md`.

mod clients;
mod diff;
mod members;
mod sample_text;
mod scenarios;
mod table;

use conformance::error::{TestError, ensure};
use conformance::runner::{self, ScenarioClaimDir};
use std::process::ExitCode;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if words.iter().any(|word| word == "--list") {
        let filters: Vec<String> = words
            .iter()
            .filter(|word| *word != "--list")
            .cloned()
            .collect();
        runner::select_scenarios(scenarios::ALL_SCENARIOS, &filters)
            .iter()
            .for_each(|(name, _)| println!("{name}"));
        return ExitCode::SUCCESS;
    }
    let done = match &words[..] {
        [flag, page, only @ ..] if flag == "--diff" => diff::ReportSection::selected_sections(only)
            .and_then(|parts| diff::compare_and_update_report(std::path::Path::new(page), &parts)),
        [flag, words @ ..] if flag == "--object-stores" => {
            run(scenarios::OBJECT_STORE_SCENARIOS, words, None)
        }
        [flag, words @ ..] if flag == "--measurements" => {
            run(scenarios::MEASUREMENT_SCENARIOS, words, None)
        }
        [flag, words @ ..] if flag == "--certificates" => {
            run(scenarios::CERTIFICATE_SCENARIOS, words, None)
        }
        [flag, words @ ..] if flag == "--engines" => run(scenarios::ENGINE_SCENARIOS, words, None),
        [flag, words @ ..] if flag == "--mirroring" => {
            run(scenarios::MIRRORING_SCENARIOS, words, None)
        }
        [flag, words @ ..] if flag == "--rust-client" => {
            run(scenarios::RUST_CLIENT_SCENARIOS, words, None)
        }
        [flag, dir, words @ ..] if flag == "--share" => run(
            scenarios::ALL_SCENARIOS,
            words,
            Some(&ScenarioClaimDir::from_dir(dir)),
        ),
        words => run(scenarios::ALL_SCENARIOS, words, None),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(TestError::Failed(reason) | TestError::Skipped(reason)) => {
            eprintln!("conformance: {reason}");
            ExitCode::FAILURE
        }
    }
}

fn run(
    all: &[(&'static str, scenarios::Scenario)],
    words: &[String],
    share: Option<&ScenarioClaimDir>,
) -> Result<bool, TestError> {
    let selected = runner::select_scenarios(all, words);
    ensure(!selected.is_empty(), || {
        format!("no scenario matches {words:?}")
    })?;

    runner::run(
        &selected,
        share,
        runner::SCENARIO_DEADLINE,
        |scenario, context| scenario(context),
    )
}
