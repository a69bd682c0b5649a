//! Checks that `docs/book/differences.md` is up to date by regenerating its Requests section from Kafka's transcript
//! and Thalweg's responses.
//!
//! The list of APIs that Kafka supports requires a live Kafka (`cargo xtask diff`), so it is parsed from the page
//! itself.

use crate::report::{self, AdvertisedApis, ResponseLines};
use crate::{BrokerResponses, response_details};
use protocol::ApiKey;
use std::path::PathBuf;

/// The heading of the generated section, which runs to the end of the page.
const SECTION_HEADING: &str = "## Requests\n";
/// Instructions for regenerating the page.
const REGENERATE_INSTRUCTIONS: &str = "regenerate it with `cargo xtask diff`, or if Kafka is not available, with \
    `THALWEG_DIFFERENTIAL_UPDATE=1 cargo test -p thalweg-server --test differential`, then review the changes";

fn differences_page_path() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../docs/book/differences.md")
}

/// Checks that `docs/book/differences.md` is up to date, or rewrites it if `THALWEG_DIFFERENTIAL_UPDATE` is set.
pub(crate) fn check_or_update_page(
    kafka: &BrokerResponses,
    ours: &BrokerResponses,
    we_serve: &AdvertisedApis,
) {
    let current = std::fs::read_to_string(differences_page_path()).expect("the page should exist");
    let expected = regenerate(&current, &kafka.lines, &ours.lines, we_serve)
        .expect("the page should have a Requests section");
    let expected =
        expected + &response_details::render_detail_sections(&kafka.details, &ours.details);
    if std::env::var_os("THALWEG_DIFFERENTIAL_UPDATE").is_some() {
        std::fs::write(differences_page_path(), expected).expect("the page should be writable");
        return;
    }
    if let Some(stale) = first_difference(&current, &expected) {
        panic!("docs/book/differences.md is stale: {REGENERATE_INSTRUCTIONS}\n{stale}");
    }
}

/// Returns the page with its Requests section regenerated.
fn regenerate(
    page: &str,
    kafka: &ResponseLines,
    ours: &ResponseLines,
    we_serve: &AdvertisedApis,
) -> Option<String> {
    let at = page.find(SECTION_HEADING)?;
    Some(
        page[..at].to_owned()
            + &report::render_requests_section(
                kafka,
                ours,
                &parse_kafka_apis(&page[at..]),
                we_serve,
            ),
    )
}

/// Parses the APIs and versions that Kafka supports from the table in `docs/book/differences.md`. A non-empty cell
/// means that Kafka supports that version.
fn parse_kafka_apis(part: &str) -> AdvertisedApis {
    let mut served = AdvertisedApis::new();
    for line in part.lines().filter_map(|line| line.strip_prefix("| ")) {
        let mut cells = line.split('|').map(str::trim);
        let name = cells.next().unwrap_or_default();
        let Some(key) = (0..=i16::from(u8::MAX))
            .filter_map(ApiKey::from_code)
            .find(|key| key.name() == name)
        else {
            continue;
        };
        for (version, _) in (0_i16..).zip(cells).filter(|(_, cell)| !cell.is_empty()) {
            let range = served.entry(key.code()).or_insert((version, version));
            range.1 = version;
        }
    }
    served
}

fn first_difference(current: &str, expected: &str) -> Option<String> {
    let (mut old, mut new) = (current.lines(), expected.lines());
    for number in 1.. {
        match (old.next(), new.next()) {
            (None, None) => break,
            (old, new) if old == new => {}
            (old, new) => {
                let line = |line: Option<&str>| line.unwrap_or("nothing").to_owned();
                return Some(format!(
                    "line {number}\n  actual   {}\n  expected {}",
                    line(old),
                    line(new)
                ));
            }
        }
    }
    None
}

/// Verifies that the check for an outdated `docs/book/differences.md` detects every kind of change to that page.
#[test]
fn stale_differences_page_is_detected() {
    let lines = |lines: &[(&str, i16, &str)]| -> ResponseLines {
        lines
            .iter()
            .map(|(label, version, line)| (((*label).to_owned(), *version), (*line).to_owned()))
            .collect()
    };
    let kafka = lines(&[
        ("Produce.null", 9, "a"),
        ("Fetch.plain", 4, "c"),
        ("Fetch.plain", 5, "c"),
    ]);
    let ours = lines(&[
        ("Produce.null", 9, "x"),
        ("Fetch.plain", 4, "c"),
        ("Fetch.plain", 5, "c"),
    ]);
    let (kafka_serves, we_serve) = (
        AdvertisedApis::from([(0, (9, 9)), (1, (4, 5)), (24, (0, 1))]),
        AdvertisedApis::from([(0, (9, 9)), (1, (4, 5))]),
    );
    let page = "# Title\n\n## Clients\n\n".to_owned()
        + &report::render_requests_section(&kafka, &ours, &kafka_serves, &we_serve);
    let stale =
        |page: &str, kafka: &ResponseLines, ours: &ResponseLines, we_serve: &AdvertisedApis| {
            first_difference(
                page,
                &regenerate(page, kafka, ours, we_serve)
                    .expect("the page should have a Requests section"),
            )
            .is_some()
        };
    assert!(
        !stale(&page, &kafka, &ours, &we_serve),
        "an up-to-date page should not be reported as stale"
    );
    let fixed = lines(&[
        ("Produce.null", 9, "a"),
        ("Fetch.plain", 4, "c"),
        ("Fetch.plain", 5, "c"),
    ]);
    let broken = lines(&[
        ("Produce.null", 9, "x"),
        ("Fetch.plain", 4, "c"),
        ("Fetch.plain", 5, "d"),
    ]);
    assert!(stale(&page, &kafka, &fixed, &we_serve) && stale(&page, &kafka, &broken, &we_serve));
    let mut more = we_serve.clone();
    more.insert(24, (0, 1));
    assert!(
        stale(&page, &kafka, &ours, &more),
        "a newly supported API should make the page stale"
    );
    assert!(
        stale(
            &page.replace("Kafka fails with an uncaught exception", "Kafka trips"),
            &kafka,
            &ours,
            &we_serve
        ),
        "a changed reason should make the page stale"
    );
    assert!(stale(&page.replace("≠1", "="), &kafka, &ours, &we_serve));
}
