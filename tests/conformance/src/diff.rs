//! `--diff PAGE`: sends the same raw requests and client operations to Thalweg and Apache Kafka 4.4.0, and writes a
//! page that lists the differences.

use crate::scenarios::{differential, table};
use crate::table::{Row, TargetNodes};
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::node::Kind;
use conformance::rig::{Rig, ScenarioContext, workspace};
use conformance::table_peer::{FAMILIES, FURTHER};
use std::collections::BTreeMap;
use std::path::Path;
use table::{Outcome, Outcomes};

const HEADER: &str = "# Thalweg and Apache Kafka 4.4.0, side by side\n\n\
    Written by `cargo xtask diff`, which starts both, asks both the same, and compares what they answer after ids, times and places are taken\n\
    out. It fails when something differs that is not explained.\n\n";

/// The sections of the page, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Clients,
    Requests,
}

impl Part {
    /// Returns the section that `--only` names, or both by default.
    pub(crate) fn chosen(words: &[String]) -> Result<Vec<Part>, Fault> {
        match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] => Ok(vec![Part::Clients, Part::Requests]),
            ["--only", "clients"] => Ok(vec![Part::Clients]),
            ["--only", "requests"] => Ok(vec![Part::Requests]),
            _ => fail("the differences are written with `--only clients`, `--only requests`, or neither"),
        }
    }
}

/// Runs the comparison and rewrites the given sections of the page. Returns whether all differences are explained.
pub(crate) fn run(page: &Path, parts: &[Part]) -> Result<bool, Fault> {
    let written = std::fs::read_to_string(page).during(page.display())?;
    let (mut clients, mut requests) = split(&written)?;
    let rig = Rig::new()?;
    let scene = rig.scene("diff")?;
    let mut explained = true;
    for part in parts {
        let is_explained;
        match part {
            Part::Clients => (clients, is_explained) = both_by_clients(&scene)?,
            Part::Requests => (requests, is_explained) = by_requests(&scene)?,
        }
        explained &= is_explained;
    }
    std::fs::write(page, format!("{HEADER}{clients}\n{requests}")).during(page.display())?;
    println!("{} is written", page.display());
    drop(std::fs::remove_dir_all(&scene.folder));
    drop(scene);
    rig.close();
    Ok(explained)
}

/// Splits the page into its two sections.
fn split(page: &str) -> Result<(String, String), Fault> {
    let parts = page.split_once("\n## Clients\n").and_then(|(_, parts)| parts.split_once("\n\n## "));
    let (clients, requests) = parts.ok_or_else(|| Fault::Failed("the page has not both of its parts".to_owned()))?;
    Ok((format!("## Clients\n{clients}\n"), format!("## {requests}")))
}

fn by_requests(scene: &ScenarioContext<'_>) -> Result<(String, bool), Fault> {
    let (requests, explained) = differential::both(scene)?;
    if let Err(Fault::Failed(why) | Fault::Skipped(why)) = &explained {
        println!("differences that are not explained: {why}");
    }
    Ok((requests, explained.is_ok()))
}

fn both_by_clients(scene: &ScenarioContext<'_>) -> Result<(String, bool), Fault> {
    let (kafka, ours) = (by_clients(scene, Kind::Kafka)?, by_clients(scene, Kind::Thalweg)?);
    for (row, family, why) in different(&kafka).chain(different(&ours)) {
        println!("{row} by {family}: {why}");
    }
    Ok(clients(&table::rows()?, &kafka, &ours))
}

/// The checked-in page.
const PAGE: &str = "docs/book/differences.md";

/// Fails if the checked-in page does not match the client results just observed. The rows' expectations are Kafka's
/// responses, so this only misses a row that no longer holds for Kafka, which `cargo xtask diff` detects.
pub(crate) fn check_page(rows: &[Row], ours: &Outcomes) -> Result<(), Fault> {
    let page = std::fs::read_to_string(workspace().join(PAGE)).during(PAGE)?;
    let fresh = is_fresh(&page, rows, ours);
    ensure(fresh, || format!("{PAGE} does not say what the clients do: write it again with `cargo xtask diff`"))
}

fn is_fresh(page: &str, rows: &[Row], ours: &Outcomes) -> bool {
    let as_recorded = |(row, family, outcome): &(String, &'static str, Outcome)| {
        let outcome = match (outcome, rows.iter().find(|of| of.name == *row).and_then(|row| row.limit(family))) {
            (Outcome::Limited(why), _) => Outcome::Limited(why.clone()),
            (_, Some(why)) => Outcome::Limited(why.to_owned()),
            _ => Outcome::Same,
        };
        (row.clone(), *family, outcome)
    };
    let kafka: Outcomes = ours.iter().map(as_recorded).collect();
    page.contains(&(clients(rows, &kafka, ours).0 + "\n## "))
}

fn by_clients(scene: &ScenarioContext<'_>, kind: Kind) -> Result<Outcomes, Fault> {
    let plan = table::plan(scene.plan_of(kind)?);
    let node = plan.start(scene)?;
    let outcomes = table::outcomes(scene, kind, &node.address, &TargetNodes::alone(&plan.data))?;
    node.stop()?;
    Ok(outcomes)
}

fn different(outcomes: &Outcomes) -> impl Iterator<Item = (&str, &str, &str)> {
    outcomes.iter().filter_map(|(row, family, outcome)| match outcome {
        Outcome::Different(why) => Some((row.as_str(), *family, why.as_str())),
        _ => None,
    })
}

/// Renders the clients section, with one column per client family. Also returns whether it shows no differences.
fn clients(rows: &[Row], kafka: &Outcomes, ours: &Outcomes) -> (String, bool) {
    let of = |outcomes: &'_ Outcomes| -> BTreeMap<(String, &'static str), &'static str> {
        let sign = |outcome: &Outcome| match outcome {
            Outcome::Same => "=",
            Outcome::Limited(_) => "client",
            Outcome::NotServed => "-",
            Outcome::Different(_) => "≠",
        };
        outcomes.iter().map(|(row, family, outcome)| ((row.clone(), *family), sign(outcome))).collect()
    };
    let (kafka, ours) = (of(kafka), of(ours));
    let mut alike = true;
    let mut out = "## Clients\n\n\
        Rows of the table in `tests/conformance/table` by real clients. `=` both brokers answered as recorded, `≠` one of them did not, `-` Thalweg does not serve\n\
        the API that the row is about, `client` the client cannot do it, empty: it was not asked.\n\n| row |"
        .to_owned();
    let families = || FAMILIES.iter().chain(FURTHER);
    out.extend(families().map(|family| format!(" {family} |")));
    out.push_str("\n|---|");
    out.extend(families().map(|_| "---|"));
    out.push('\n');
    for row in rows {
        out.push_str(&format!("| {} |", row.name.replace('_', " ")));
        for family in families() {
            if !row.is_for(family) {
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
            alike &= cell != "≠";
            out.push_str(&format!(" {cell} |"));
        }
        out.push('\n');
    }
    let shared = |outcomes: &BTreeMap<(String, &str), &str>, sign: &str| {
        outcomes.iter().filter(|((row, _), of)| row.contains(" written by ") && **of == sign).count()
    };
    alike &= shared(&kafka, "≠") + shared(&ours, "≠") == 0;
    out.push_str(&format!(
        "\nWhat each client wrote with each codec was read by every other one: {} pairs alike with Kafka, {} with Thalweg, {} beyond a client.\n",
        shared(&kafka, "="),
        shared(&ours, "="),
        shared(&ours, "client")
    ));
    (out, alike)
}

#[cfg(test)]
mod tests {
    use super::{HEADER, Part, clients, is_fresh, split};
    use crate::scenarios::table::Outcome;
    use crate::table::parse;

    #[test]
    fn difference_on_either_broker_is_reported() {
        let rows = parse("## one\n> x\nx\n\n## two\n> x\nx\n").expect("a table");
        let outcomes =
            |second: Outcome| vec![("one".to_owned(), "java", Outcome::Same), ("two".to_owned(), "java", second)];
        let (page, alike) = clients(&rows, &outcomes(Outcome::Same), &outcomes(Outcome::NotServed));
        assert!(alike && page.contains("| one | = | not run |") && page.contains("| two | - |"), "{page}");
        let (page, alike) = clients(&rows, &outcomes(Outcome::Different("x".into())), &outcomes(Outcome::Same));
        assert!(!alike && page.contains("| two | ≠ |"), "{page}");
    }

    #[test]
    fn section_that_is_not_regenerated_is_preserved() {
        let page = std::fs::read_to_string(super::workspace().join(super::PAGE)).expect("the page is there");
        let (clients, requests) = split(&page).expect("both parts");
        assert!(page == format!("{HEADER}{clients}\n{requests}"));
        let chosen = |words: &[&str]| Part::chosen(&words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>());
        assert_eq!(chosen(&["--only", "clients"]).expect("a part"), [Part::Clients]);
        assert_eq!(chosen(&[]).expect("all").len(), 2);
        assert!(chosen(&["--only", "files"]).is_err());
    }

    #[test]
    fn a_stale_page_is_noticed() {
        let rows = parse("## one\n> x\nx\n\n## two\n- java: it cannot\n> x\nx\n").expect("a table");
        let one = |outcome| ("one".to_owned(), "java", outcome);
        let two = || ("two".to_owned(), "java", Outcome::Limited("it cannot".to_owned()));
        let ours = vec![one(Outcome::Same), two()];
        let page = clients(&rows, &ours, &ours).0 + "\n## Requests\n";
        assert!(is_fresh(&page, &rows, &ours));
        assert!(!is_fresh(&page, &rows, &vec![one(Outcome::NotServed), two()]), "an API that is served no more");
        let more = parse("## one\n> x\nx\n\n## two\n> x\nx\n\n## three\n> x\nx\n").expect("a table");
        assert!(!is_fresh(&page, &more, &ours), "a new row");
        assert!(!is_fresh(&page.replace("client", "="), &rows, &ours), "a limit");
    }
}
