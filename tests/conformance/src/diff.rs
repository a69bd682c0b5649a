//! `--diff PAGE`: sends the same raw requests and client operations to Thalweg and Apache Kafka 4.4.0, and writes a
//! page that lists the differences.

use crate::scenarios::{differential, table};
use crate::table::{Row, TargetNodes};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::{Harness, ScenarioContext, workspace_root};
use conformance::node::BrokerKind;
use conformance::table_peer::{CLIENT_FAMILIES, EXTRA_FAMILIES};
use std::collections::BTreeMap;
use std::path::Path;
use table::{Outcomes, RowOutcome};

const HEADER: &str = "# Thalweg and Apache Kafka 4.4.0, side by side\n\n\
    Written by `cargo xtask diff`, which starts both, asks both the same, and compares what they answer after ids, times and places are taken\n\
    out. It fails when something differs that is not explained.\n\n";

/// The sections of the page, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Clients,
    Requests,
}

impl Section {
    /// Returns the section that `--only` names, or both by default.
    pub(crate) fn selected_sections(words: &[String]) -> Result<Vec<Section>, TestError> {
        match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] => Ok(vec![Section::Clients, Section::Requests]),
            ["--only", "clients"] => Ok(vec![Section::Clients]),
            ["--only", "requests"] => Ok(vec![Section::Requests]),
            _ => fail("the differences are written with `--only clients`, `--only requests`, or neither"),
        }
    }
}

/// Runs the comparison and rewrites the given sections of the page. Returns whether all differences are explained.
pub(crate) fn run(page: &Path, parts: &[Section]) -> Result<bool, TestError> {
    let written = std::fs::read_to_string(page).context(page.display())?;
    let (mut clients, mut requests) = split_sections(&written)?;
    let rig = Harness::new()?;
    let context = rig.scenario_context("diff")?;
    let mut explained = true;
    for part in parts {
        let is_explained;
        match part {
            Section::Clients => (clients, is_explained) = compare_clients(&context)?,
            Section::Requests => (requests, is_explained) = compare_requests(&context)?,
        }
        explained &= is_explained;
    }
    std::fs::write(page, format!("{HEADER}{clients}\n{requests}")).context(page.display())?;
    println!("{} is written", page.display());
    drop(std::fs::remove_dir_all(&context.dir));
    drop(context);
    rig.close();
    Ok(explained)
}

/// Splits the page into its two sections.
fn split_sections(page: &str) -> Result<(String, String), TestError> {
    let parts = page.split_once("\n## Clients\n").and_then(|(_, parts)| parts.split_once("\n\n## "));
    let (clients, requests) =
        parts.ok_or_else(|| TestError::Failed("the page has not both of its parts".to_owned()))?;
    Ok((format!("## Clients\n{clients}\n"), format!("## {requests}")))
}

fn compare_requests(context: &ScenarioContext<'_>) -> Result<(String, bool), TestError> {
    let (requests, explained) = differential::compare_brokers(context)?;
    if let Err(TestError::Failed(reason) | TestError::Skipped(reason)) = &explained {
        println!("differences that are not explained: {reason}");
    }
    Ok((requests, explained.is_ok()))
}

fn compare_clients(context: &ScenarioContext<'_>) -> Result<(String, bool), TestError> {
    let (kafka, ours) =
        (run_client_matrix(context, BrokerKind::Kafka)?, run_client_matrix(context, BrokerKind::Thalweg)?);
    for (row, family, reason) in differences(&kafka).chain(differences(&ours)) {
        println!("{row} by {family}: {reason}");
    }
    Ok(clients(&table::rows()?, &kafka, &ours))
}

/// The checked-in page.
const PAGE: &str = "docs/book/differences.md";

/// Fails if the checked-in page does not match the client results just observed. The rows' expectations are Kafka's
/// responses, so this only misses a row that no longer holds for Kafka, which `cargo xtask diff` detects.
pub(crate) fn check_page(rows: &[Row], ours: &Outcomes) -> Result<(), TestError> {
    let page = std::fs::read_to_string(workspace_root().join(PAGE)).context(PAGE)?;
    let fresh = is_up_to_date(&page, rows, ours);
    ensure(fresh, || format!("{PAGE} does not say what the clients do: write it again with `cargo xtask diff`"))
}

fn is_up_to_date(page: &str, rows: &[Row], ours: &Outcomes) -> bool {
    let as_recorded = |(row, family, outcome): &(String, &'static str, RowOutcome)| {
        let outcome = match (outcome, rows.iter().find(|entry| entry.name == *row).and_then(|row| row.limit(family))) {
            (RowOutcome::UnsupportedByClient(reason), _) => RowOutcome::UnsupportedByClient(reason.clone()),
            (_, Some(reason)) => RowOutcome::UnsupportedByClient(reason.to_owned()),
            _ => RowOutcome::Matched,
        };
        (row.clone(), *family, outcome)
    };
    let kafka: Outcomes = ours.iter().map(as_recorded).collect();
    page.contains(&(clients(rows, &kafka, ours).0 + "\n## "))
}

fn run_client_matrix(context: &ScenarioContext<'_>, kind: BrokerKind) -> Result<Outcomes, TestError> {
    let plan = table::plan(context.plan_for(kind)?);
    let node = plan.start(context)?;
    let outcomes = table::collect_outcomes(context, kind, &node.address, &TargetNodes::single_node(&plan.data))?;
    node.stop()?;
    Ok(outcomes)
}

fn differences(outcomes: &Outcomes) -> impl Iterator<Item = (&str, &str, &str)> {
    outcomes.iter().filter_map(|(row, family, outcome)| match outcome {
        RowOutcome::Mismatched(reason) => Some((row.as_str(), *family, reason.as_str())),
        _ => None,
    })
}

/// Renders the clients section, with one column per client family. Also returns whether it shows no differences.
fn clients(rows: &[Row], kafka: &Outcomes, ours: &Outcomes) -> (String, bool) {
    let entry = |outcomes: &'_ Outcomes| -> BTreeMap<(String, &'static str), &'static str> {
        let symbol = |outcome: &RowOutcome| match outcome {
            RowOutcome::Matched => "=",
            RowOutcome::UnsupportedByClient(_) => "client",
            RowOutcome::UnsupportedByBroker => "-",
            RowOutcome::Mismatched(_) => "≠",
        };
        outcomes.iter().map(|(row, family, outcome)| ((row.clone(), *family), symbol(outcome))).collect()
    };
    let (kafka, ours) = (entry(kafka), entry(ours));
    let mut is_same = true;
    let mut out = "## Clients\n\n\
        Rows of the table in `tests/conformance/table` by real clients. `=` both brokers answered as recorded, `≠` one of them did not, `-` Thalweg does not serve\n\
        the API that the row is about, `client` the client cannot do it, empty: it was not asked.\n\n| row |"
        .to_owned();
    let families = || CLIENT_FAMILIES.iter().chain(EXTRA_FAMILIES);
    out.extend(families().map(|family| format!(" {family} |")));
    out.push_str("\n|---|");
    out.extend(families().map(|_| "---|"));
    out.push('\n');
    for row in rows {
        out.push_str(&format!("| {} |", row.name.replace('_', " ")));
        for family in families() {
            if !row.applies_to(family) {
                out.push_str("  |");
                continue;
            }
            let key = (row.name.clone(), *family);
            let cell = match (kafka.get(&key), ours.get(&key)) {
                (Some(&"="), Some(&ours)) => ours,
                (Some(&"client"), Some(&"client" | &"-")) => "client",
                (None, None) => "not run",
                _ => "≠",
            };
            is_same &= cell != "≠";
            out.push_str(&format!(" {cell} |"));
        }
        out.push('\n');
    }
    let shared = |outcomes: &BTreeMap<(String, &str), &str>, symbol: &str| {
        outcomes.iter().filter(|((row, _), entry)| row.contains(" written by ") && **entry == symbol).count()
    };
    is_same &= shared(&kafka, "≠") + shared(&ours, "≠") == 0;
    out.push_str(&format!(
        "\nWhat each client wrote with each codec was read by every other one: {} pairs alike with Kafka, {} with Thalweg, {} beyond a client.\n",
        shared(&kafka, "="),
        shared(&ours, "="),
        shared(&ours, "client")
    ));
    (out, is_same)
}

#[cfg(test)]
mod tests {
    use super::{HEADER, Section, clients, is_up_to_date, split_sections};
    use crate::scenarios::table::RowOutcome;
    use crate::table::parse;

    #[test]
    fn difference_on_either_broker_is_reported() {
        let rows = parse("## one\n> x\nx\n\n## two\n> x\nx\n").expect("a table");
        let outcomes = |second: RowOutcome| {
            vec![("one".to_owned(), "java", RowOutcome::Matched), ("two".to_owned(), "java", second)]
        };
        let (page, is_same) =
            clients(&rows, &outcomes(RowOutcome::Matched), &outcomes(RowOutcome::UnsupportedByBroker));
        assert!(is_same && page.contains("| one | = | not run |") && page.contains("| two | - |"), "{page}");
        let (page, is_same) =
            clients(&rows, &outcomes(RowOutcome::Mismatched("x".into())), &outcomes(RowOutcome::Matched));
        assert!(!is_same && page.contains("| two | ≠ |"), "{page}");
    }

    #[test]
    fn section_that_is_not_regenerated_is_preserved() {
        let page = std::fs::read_to_string(super::workspace_root().join(super::PAGE)).expect("the page is there");
        let (clients, requests) = split_sections(&page).expect("both parts");
        assert!(page == format!("{HEADER}{clients}\n{requests}"));
        let chosen = |words: &[&str]| {
            Section::selected_sections(&words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>())
        };
        assert_eq!(chosen(&["--only", "clients"]).expect("a part"), [Section::Clients]);
        assert_eq!(chosen(&[]).expect("all").len(), 2);
        assert!(chosen(&["--only", "files"]).is_err());
    }

    #[test]
    fn a_stale_page_is_noticed() {
        let rows = parse("## one\n> x\nx\n\n## two\n- java: it cannot\n> x\nx\n").expect("a table");
        let one = |outcome| ("one".to_owned(), "java", outcome);
        let two = || ("two".to_owned(), "java", RowOutcome::UnsupportedByClient("it cannot".to_owned()));
        let ours = vec![one(RowOutcome::Matched), two()];
        let page = clients(&rows, &ours, &ours).0 + "\n## Requests\n";
        assert!(is_up_to_date(&page, &rows, &ours));
        assert!(
            !is_up_to_date(&page, &rows, &vec![one(RowOutcome::UnsupportedByBroker), two()]),
            "an API that is served no more"
        );
        let more = parse("## one\n> x\nx\n\n## two\n> x\nx\n\n## three\n> x\nx\n").expect("a table");
        assert!(!is_up_to_date(&page, &more, &ours), "a new row");
        assert!(!is_up_to_date(&page.replace("client", "="), &rows, &ours), "a limit");
    }
}
