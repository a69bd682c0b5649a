//! Describes the lines of the audit log for people. The filter searches that description, which is what the page shows.

use crate::sql::audit as sql;
use serde::Deserialize;
use serde_json::Value;

#[derive(Clone, Copy)]
pub(super) enum EntryKind {
    Any,
    Change,
    Denial,
}

/// Selects the entries of one kind that contain all words of a text, ignoring case.
pub(super) struct EntryFilter {
    kind: EntryKind,
    lowercase_words: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Lost,
    Change,
    Denied,
    /// The console has passed a SQL statement on, which may then have failed.
    Submitted,
    Allowed,
}

/// The fields of a line. Each kind of line has only some of them.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    principal: String,
    impersonator: String,
    host: String,
    client_id: String,
    listener: String,
    api: String,
    operation: String,
    resource: String,
    reason: String,
    allowed: bool,
    change: Option<String>,
    lost_lines: Option<u64>,
    omitted_denials: Option<u64>,
}

impl EntryFilter {
    pub(super) fn new(kind: EntryKind, text: &str) -> EntryFilter {
        EntryFilter {
            kind,
            lowercase_words: text.split_whitespace().map(str::to_lowercase).collect(),
        }
    }

    /// Returns a line with the added fields `result` and `summary`, or `None` if it does not match or is incomplete.
    pub(super) fn select(&self, line: &[u8]) -> Option<Value> {
        let entry: Entry = serde_json::from_slice(line).ok()?;

        let is_of_kind = match self.kind {
            EntryKind::Any => true,
            EntryKind::Change => entry.is_change(),
            EntryKind::Denial => entry.outcome() == Outcome::Denied,
        };
        if !is_of_kind {
            return None;
        }

        let text = entry.searched_text();
        if !self.lowercase_words.iter().all(|word| text.contains(word)) {
            return None;
        }

        let mut fields: serde_json::Map<String, Value> = serde_json::from_slice(line).ok()?;
        fields.insert("result".to_owned(), entry.outcome().name().into());
        fields.insert("summary".to_owned(), entry.summary().into());
        Some(fields.into())
    }
}

impl Outcome {
    fn name(self) -> &'static str {
        match self {
            Outcome::Lost => "Lost",
            Outcome::Change => "Change",
            Outcome::Denied => "Denied",
            Outcome::Submitted => "Submitted",
            Outcome::Allowed => "Allowed",
        }
    }
}

impl Entry {
    fn outcome(&self) -> Outcome {
        if self.lost_lines.is_some() {
            Outcome::Lost
        } else if self.change.is_some() {
            Outcome::Change
        } else if !self.allowed {
            Outcome::Denied
        } else if self.api == sql::API {
            Outcome::Submitted
        } else {
            Outcome::Allowed
        }
    }

    fn is_change(&self) -> bool {
        match self.outcome() {
            Outcome::Change | Outcome::Submitted => true,
            Outcome::Lost | Outcome::Denied => false,
            // A service's decision is the only record of a change of schemas or connectors.
            Outcome::Allowed => self.listener == "HTTP" && self.authorizes_change(),
        }
    }

    fn authorizes_change(&self) -> bool {
        match self.operation.as_str() {
            "ALTER" | "ALTER_CONFIGS" | "CREATE" | "DELETE" => true,
            // The console authorizes WRITE only to register a schema. Producers do that routinely at the registry.
            "WRITE" => self.api == "Console",
            _ => false,
        }
    }

    fn summary(&self) -> String {
        if let Some(count) = self.lost_lines {
            return format!("Entries that could not be written: {count}");
        }
        if let Some(count) = self.omitted_denials {
            return format!("Further denials within one minute: {count}");
        }
        if let Some(change) = &self.change {
            return change.clone();
        }
        if self.api == sql::API {
            return sql::describe_resource(&self.resource).to_owned();
        }

        format!("{} {}", self.operation, self.resource)
    }

    fn searched_text(&self) -> String {
        let fields = [
            &self.principal,
            &self.impersonator,
            &self.host,
            &self.client_id,
            self.outcome().name(),
            &self.api,
            &self.summary(),
            &self.reason,
        ];
        fields.join(" ").to_lowercase()
    }
}

#[cfg(test)]
mod tests {
    use super::{EntryFilter, EntryKind};

    const LINES: &str = r#"
        {"principal":"User:alice","operation":"READ","resource":"TOPIC:hr-pay","allowed":false}
        {"principal":"User:bob","operation":"DELETE","resource":"TOPIC:t","allowed":true,"listener":"CLIENTS"}
        {"principal":"User:bob","change":"deleted topic t","allowed":true}
        {"api":"SubmitSqlStatement","operation":"DELETE","resource":"CLUSTER:sql/DROP VIEW v","allowed":true}
        {"api":"SubmitSqlStatement","operation":"ALTER","resource":"CLUSTER:sql/OTHER","allowed":false}
        {"api":"Console","operation":"WRITE","resource":"TOPIC:t","allowed":true,"listener":"HTTP"}
        {"api":"Console","operation":"READ","resource":"TOPIC:t","allowed":true,"listener":"HTTP"}
        {"principal":"User:eve","omitted_denials":7}
        {"lost_lines":2}"#;

    fn check(kind: EntryKind, text: &str, expected: &[&str]) {
        let filter = EntryFilter::new(kind, text);
        let selected: Vec<String> = LINES
            .lines()
            .filter_map(|line| filter.select(line.as_bytes()))
            .map(|line| format!("{} {}", line["result"], line["summary"]).replace('"', ""))
            .collect();

        assert_eq!(selected, expected, "{text}");
    }

    #[test]
    fn filter_matches_the_text_that_the_page_shows() {
        let denials = [
            "Denied READ TOPIC:hr-pay",
            "Denied Unrecognized statement",
            "Denied Further denials within one minute: 7",
        ];
        check(EntryKind::Denial, "", &denials);
        check(EntryKind::Any, "denied", &denials);
        check(EntryKind::Any, "READ TOPIC:hr-pay", &denials[..1]);
        check(EntryKind::Any, "Alice denied", &denials[..1]);
        check(EntryKind::Denial, "allowed", &[]);
        check(EntryKind::Any, "allowed drop", &[]);
    }

    #[test]
    fn changes_include_statements_and_the_changes_that_only_a_service_records() {
        let changes = [
            "Change deleted topic t",
            "Submitted DROP VIEW v",
            "Allowed WRITE TOPIC:t",
        ];
        check(EntryKind::Change, "", &changes);
    }
}
