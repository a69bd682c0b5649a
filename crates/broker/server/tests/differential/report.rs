//! Renders the section of `docs/book/differences.md` that `cargo xtask diff` generates from two live brokers: an
//! API-by-version table, and the differences with their reasons.

use crate::connection::{ReconnectingConnection, RequestOutcome, decode_response_body};
use crate::{compare_responses, differences};
use protocol::ApiKey;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use std::collections::{BTreeMap, BTreeSet};

/// Formatted responses, keyed by the test request's label and API version.
pub(crate) type ResponseLines = BTreeMap<(String, i16), String>;

/// The APIs that a broker advertises, with their version ranges.
pub(crate) type AdvertisedApis = BTreeMap<i16, (i16, i16)>;

/// Queries a broker's supported APIs.
pub(crate) fn query_advertised_apis(address: &str) -> AdvertisedApis {
    let software = ApiVersionsRequest {
        client_software_name: "rig".into(),
        client_software_version: "1".into(),
        ..ApiVersionsRequest::default()
    };
    let RequestOutcome::Frame(frame) =
        ReconnectingConnection::new(address).send_and_receive(4, &software)
    else {
        panic!("ApiVersions got no response")
    };
    let response = decode_response_body::<ApiVersionsRequest<'_>>(4, &frame);
    response
        .api_keys
        .iter()
        .map(|row| (row.api_key, (row.min_version, row.max_version)))
        .collect()
}

/// Renders the Requests section of `docs/book/differences.md`.
pub(crate) fn render_requests_section(
    kafka: &ResponseLines,
    ours: &ResponseLines,
    kafka_serves: &AdvertisedApis,
    we_serve: &AdvertisedApis,
) -> String {
    let differing: BTreeMap<&(String, i16), &str> = kafka
        .keys()
        .chain(ours.keys())
        .filter(|key| !responses_match(kafka, ours, key))
        .map(|key| {
            (
                key,
                differences::find_expected_difference(&key.0)
                    .map_or("not explained", |(_, reason)| reason),
            )
        })
        .collect();
    let steps: BTreeSet<&(String, i16)> = kafka.keys().chain(ours.keys()).collect();
    let mut out = format!(
        "## Requests\n\n{} requests in {} steps were sent to both brokers. {} responses differ, for the reasons listed below.\n\n",
        steps.len(),
        steps
            .iter()
            .map(|(label, _)| label)
            .collect::<BTreeSet<_>>()
            .len(),
        differing.len()
    );
    out.push_str(&render_version_table(
        &steps,
        &differing,
        kafka_serves,
        we_serve,
    ));
    out.push_str(&render_differences(kafka, ours, &differing));
    out
}

/// Renders the table with one row per request whose responses differ. Rows are grouped by their reason.
fn render_differences(
    kafka: &ResponseLines,
    ours: &ResponseLines,
    differing: &BTreeMap<&(String, i16), &str>,
) -> String {
    let mut versions_by_request: BTreeMap<(&str, &str), Vec<i16>> = BTreeMap::new();
    for ((label, version), reason) in differing {
        let versions = versions_by_request.entry((*reason, label.as_str()));
        versions.or_default().push(*version);
    }

    let mut out = "\n### Response differences\n\n\
        Requests are grouped by reason. Each row shows the part of the response that differs, for the highest \
        version listed.\n\n| reason | request | versions | Kafka | Thalweg |\n|---|---|---|---|---|\n"
        .to_owned();
    let mut previous_reason = "";
    for ((reason, label), versions) in versions_by_request {
        let highest_version = versions.last().copied().unwrap_or_default();
        let key = (label.to_owned(), highest_version);
        let [theirs, our_line] =
            [kafka, ours].map(|lines| lines.get(&key).map_or("nothing", String::as_str));
        let (theirs, our_part) = differing_parts(theirs, our_line);

        let new_reason = if reason == previous_reason {
            ""
        } else {
            reason
        };
        previous_reason = reason;
        out.push_str(&format!(
            "| {new_reason} | `{label}` | {} | `{theirs}` | `{our_part}` |\n",
            format_ranges(&versions)
        ));
    }
    out
}

/// Returns whether both responses are equal, apart from extra error messages in ours.
fn responses_match(kafka: &ResponseLines, ours: &ResponseLines, key: &(String, i16)) -> bool {
    let one = |lines: &ResponseLines| {
        lines
            .get(key)
            .map(|line| (key.clone(), line.clone()))
            .into_iter()
            .collect::<ResponseLines>()
    };
    let compared = compare_responses(&one(kafka), &one(ours));
    compared.unexpected.is_empty() && compared.expected.is_empty()
}

/// Renders the table with one row per API and one column per version.
fn render_version_table(
    steps: &BTreeSet<&(String, i16)>,
    differing: &BTreeMap<&(String, i16), &str>,
    kafka_serves: &AdvertisedApis,
    we_serve: &AdvertisedApis,
) -> String {
    let last = kafka_serves
        .values()
        .map(|(_, last)| *last)
        .max()
        .unwrap_or(0);
    let mut out = "`=` all responses match; `≠N` N responses differ; `-` supported by Kafka but not by Thalweg; `+` supported but not compared, or always rejected; \
                   empty: the version does not exist.\n\n| API |"
        .to_owned();
    out.extend((0..=last).map(|version| format!(" {version} |")));
    out.push_str("\n|---|");
    out.extend((0..=last).map(|_| "---|"));
    out.push('\n');
    for (code, (first, end)) in kafka_serves {
        let name =
            ApiKey::from_code(*code).map_or_else(|| code.to_string(), |key| key.name().to_owned());
        let of_api = |label: &str| {
            let label = label.strip_prefix("Controller.").unwrap_or(label);
            label
                .strip_prefix(&name)
                .is_some_and(|rest| rest.starts_with('.'))
        };
        out.push_str(&format!("| {name} |"));
        for version in 0..=last {
            let total = steps
                .iter()
                .filter(|(label, step_version)| *step_version == version && of_api(label))
                .count();
            let differ = differing
                .keys()
                .filter(|(label, step_version)| *step_version == version && of_api(label))
                .count();
            let served = we_serve
                .get(code)
                .is_some_and(|(first, last)| (*first..=*last).contains(&version));
            let cell = match () {
                () if !(*first..=*end).contains(&version) => String::new(),
                () if !served => "-".to_owned(),
                () if total == 0 => "+".to_owned(),
                () if differ == 0 => "=".to_owned(),
                () => format!("≠{differ}"),
            };
            out.push_str(&format!(" {cell} |"));
        }
        out.push('\n');
    }
    out
}

/// Returns the words of two lines that remain after removing their common prefix and suffix.
fn differing_parts(theirs: &str, ours: &str) -> (String, String) {
    let (theirs, ours): (Vec<&str>, Vec<&str>) =
        (theirs.split(' ').collect(), ours.split(' ').collect());
    let shorter = theirs.len().min(ours.len());
    let before = theirs
        .iter()
        .zip(&ours)
        .take_while(|(one, other)| one == other)
        .count();
    let after = theirs
        .iter()
        .rev()
        .zip(ours.iter().rev())
        .take_while(|(one, other)| one == other)
        .count();
    let after = after.min(shorter - before);
    let words = |line: &[&str]| table_cell(&line[before..line.len() - after].join(" "));
    (words(&theirs), words(&ours))
}

/// Escapes and truncates text for a table cell.
fn table_cell(text: &str) -> String {
    const MAX_CELL_CHARS: usize = 160;
    let text = text.replace('|', "\\|");
    match text.char_indices().nth(MAX_CELL_CHARS) {
        Some((at, _)) => text[..at].to_owned() + "…",
        None => text,
    }
}

/// Formats versions as ranges: 1, 2, 3 and 5 become `1-3, 5`.
fn format_ranges(versions: &[i16]) -> String {
    let runs = versions.chunk_by(|one, next| one + 1 == *next);
    let formatted = runs.map(|run| match run {
        [one] => one.to_string(),
        run => format!("{}-{}", run[0], run[run.len() - 1]),
    });
    formatted.collect::<Vec<_>>().join(", ")
}

#[test]
fn differences_page_marks_each_version_as_equal_different_or_unsupported() {
    let lines = |lines: &[(&str, i16, &str)]| -> ResponseLines {
        lines
            .iter()
            .map(|(label, version, line)| (((*label).to_owned(), *version), (*line).to_owned()))
            .collect()
    };
    let kafka = lines(&[
        ("Produce.null", 9, "a"),
        ("Produce.plain", 9, "b"),
        ("Fetch.plain", 4, "c"),
        ("Fetch.plain", 5, "c"),
    ]);
    let ours = lines(&[
        ("Produce.null", 9, "x"),
        ("Produce.plain", 9, "b"),
        ("Fetch.plain", 4, "c"),
        ("Fetch.plain", 5, "d"),
    ]);
    let served = AdvertisedApis::from([(0, (9, 9)), (1, (4, 5)), (24, (0, 1))]);
    let page = render_requests_section(
        &kafka,
        &ours,
        &served,
        &AdvertisedApis::from([(0, (9, 9)), (1, (4, 5))]),
    );
    assert!(
        page.contains("| Produce |  |  |  |  |  |  |  |  |  | ≠1 |"),
        "{page}"
    );
    assert!(
        page.contains("| Fetch |  |  |  |  | = | ≠1 |  |  |  |  |"),
        "{page}"
    );
    assert!(page.contains("| AddPartitionsToTxn | - | - |"), "{page}");
    assert!(
        page.contains("a specific error | `Produce.null` | 9 | `a` | `x` |"),
        "{page}"
    );
    assert!(
        page.contains("| not explained | `Fetch.plain` | 5 | `c` | `d` |"),
        "{page}"
    );
    assert_eq!(format_ranges(&[0, 1, 2, 5]), "0-2, 5");
    assert_eq!(
        differing_parts("{a=1 b=2 c=3}", "{a=1 b=7 x c=3}"),
        ("b=2".into(), "b=7 x".into())
    );
    assert_eq!(differing_parts("a a", "a a a"), (String::new(), "a".into()));
}
