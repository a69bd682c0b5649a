//! Masks record fields for all users, regardless of their ACLs.
//!
//! This module does no I/O. Records are masked before any other processing, including searches, so that a user cannot
//! discover masked values by searching for guesses. If a rule names a field but the key or value is not JSON, the whole
//! key or value is masked.

use record_filter::filter::Headers;
use record_filter::json::{self, PathStep};
use std::borrow::Cow;
use types::ConfigError;

/// The placeholder for masked data, which is also valid JSON.
const MASK_PLACEHOLDER: &[u8] = b"\"(hidden)\"";

/// The characters with which people write quotations, array indexes and wildcards. A rule has no such syntax, so
/// it would look for a field with these characters in its name, and hide nothing.
const UNSUPPORTED_SYNTAX: [char; 6] = ['"', '\'', '`', '[', ']', '*'];

/// The part of a record that a rule masks.
#[derive(Clone, Debug, PartialEq, Eq)]
enum MaskedRecordPart {
    Key(Vec<PathStep>),
    Value(Vec<PathStep>),
    Header(String),
}

/// All masking rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MaskingRules(Vec<(String, MaskedRecordPart)>);

/// The masking rules for one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicMasks {
    key: Vec<Vec<PathStep>>,
    value: Vec<Vec<PathStep>>,
    headers: Vec<String>,
}

impl MaskingRules {
    /// Adds a rule, such as `customers:value.email`, `orders-*:key` or `orders:header.user`.
    ///
    /// # Errors
    /// Returns an error with the expected syntax if the rule is malformed, or could never match.
    pub fn add(&mut self, rule: &str) -> Result<(), ConfigError> {
        let invalid = || {
            format!(
                "invalid rule `{rule}`: expected TOPIC:value.FIELD, TOPIC:key or TOPIC:header.NAME; TOPIC may end in *"
            )
        };

        let (topic, target) = rule.split_once(':').ok_or_else(invalid)?;
        let has_empty_step = target.split('.').any(str::is_empty);
        if topic.is_empty() || has_empty_step {
            return Err(invalid().into());
        }

        if let Some(reason) = reason_to_never_match(topic, target) {
            return Err(format!("invalid rule `{rule}`: {reason}").into());
        }

        let (part, path) = target.split_once('.').unwrap_or((target, ""));
        let part = match part {
            "key" => MaskedRecordPart::Key(parse_path(path)),
            "value" => MaskedRecordPart::Value(parse_path(path)),
            "header" if !path.is_empty() => MaskedRecordPart::Header(path.to_owned()),
            _ => return Err(invalid().into()),
        };

        self.0.push((topic.to_owned(), part));
        Ok(())
    }

    /// Returns whether there are no rules.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether any rule applies to the topic.
    #[must_use]
    pub fn applies_to(&self, topic: &str) -> bool {
        !self.for_topic(topic).is_empty()
    }

    pub(crate) fn for_topic(&self, topic: &str) -> TopicMasks {
        let mut topic_masks = TopicMasks::default();

        // The dead-letter topic of a SQL query can hold complete records of any topic.
        let is_sql_dead_letters =
            !self.is_empty() && has_sql_application_id(topic) && topic.ends_with("-dead");
        if is_sql_dead_letters {
            // An empty path masks the whole key or value.
            topic_masks.key.push(Vec::new());
            topic_masks.value.push(Vec::new());
        }

        for (pattern, part) in &self.0 {
            let applies = is_sql_dead_letters || matches_topic(pattern, topic);
            if !applies {
                continue;
            }

            match part {
                MaskedRecordPart::Key(path) => topic_masks.key.push(path.clone()),
                MaskedRecordPart::Value(path) => topic_masks.value.push(path.clone()),
                MaskedRecordPart::Header(name) => topic_masks.headers.push(name.clone()),
            }
        }

        topic_masks
    }
}

/// Returns why a rule with this topic pattern and target would hide nothing, and how to correct it.
fn reason_to_never_match(topic: &str, target: &str) -> Option<String> {
    let is_topic_character = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let prefix = topic.strip_suffix('*').unwrap_or(topic);
    if let Some(character) = prefix.chars().find(|c| !is_topic_character(*c)) {
        return Some(format!(
            "a topic name cannot contain {character:?}; write one name or PREFIX* without quotes"
        ));
    }

    // A field's name can contain a colon or a space, but not the start of another rule or a comment.
    let has_more = [":key", ":value", ":header", " #"]
        .iter()
        .any(|start| target.contains(start));
    if has_more || target.contains(';') {
        return Some("separate rules with commas, and put nothing else on their line".to_owned());
    }
    if target.split('.').any(|name| name.trim() != name) {
        return Some("remove the spaces around the field names".to_owned());
    }

    let character = target.chars().find(|c| UNSUPPORTED_SYNTAX.contains(c))?;
    Some(format!(
        "{character:?} has no meaning here; write plain names, such as value.items.card, which covers every element \
         of an array"
    ))
}

/// Parses field names that are separated by dots. An empty path selects the whole key or value.
fn parse_path(path: &str) -> Vec<PathStep> {
    path.split('.')
        .filter(|name| !name.is_empty())
        .map(|name| PathStep::Field(name.to_owned()))
        .collect()
}

fn matches_topic(pattern: &str, topic: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => topic.starts_with(prefix),
        None => topic == pattern,
    }
}

/// Returns whether a topic's name starts with the application ID of a SQL query: `sql-QUERY`, or `RESULT-sql-NUMBER` in
/// a cluster with ACLs.
pub(crate) fn has_sql_application_id(topic: &str) -> bool {
    // The second hyphen is matched separately, because it can also be the first one of the next marker.
    let after_markers = topic.split("-sql").skip(1);
    let mut after_hyphens = after_markers.filter_map(|rest| rest.strip_prefix('-'));
    let is_numbered =
        after_hyphens.any(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));

    topic.starts_with("sql-") || is_numbered
}

impl TopicMasks {
    pub(crate) fn is_empty(&self) -> bool {
        *self == TopicMasks::default()
    }

    /// Returns whether these rules hide everything that `source` hides in a record with these `headers`.
    pub(crate) fn covers(&self, source: &TopicMasks, headers: &Headers) -> bool {
        let exposes_header = headers
            .iter()
            .any(|(name, _)| source.headers.contains(name) && !self.headers.contains(name));

        covers_paths(&self.key, &source.key)
            && covers_paths(&self.value, &source.value)
            && !exposes_header
    }

    pub(crate) fn masks_key(&self) -> bool {
        !self.key.is_empty()
    }

    pub(crate) fn masks_value(&self) -> bool {
        !self.value.is_empty()
    }

    pub(crate) fn mask_key<'a>(&self, bytes: Cow<'a, [u8]>) -> Cow<'a, [u8]> {
        mask_paths(&self.key, bytes)
    }

    pub(crate) fn mask_value<'a>(&self, bytes: Cow<'a, [u8]>) -> Cow<'a, [u8]> {
        mask_paths(&self.value, bytes)
    }

    pub(crate) fn mask_header<'a>(&self, name: &str, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let is_hidden = self.headers.iter().any(|hidden| hidden == name);
        Cow::Borrowed(if is_hidden { MASK_PLACEHOLDER } else { bytes })
    }
}

/// Returns whether each of `paths` is one of `masked`, or lies inside one.
fn covers_paths(masked: &[Vec<PathStep>], paths: &[Vec<PathStep>]) -> bool {
    paths
        .iter()
        .all(|path| masked.iter().any(|outer| path.starts_with(outer)))
}

/// Replaces the JSON fields at `paths` with the placeholder. Replaces everything if a path is empty or `bytes` is not
/// JSON.
fn mask_paths<'a>(paths: &[Vec<PathStep>], bytes: Cow<'a, [u8]>) -> Cow<'a, [u8]> {
    if paths.is_empty() {
        return bytes;
    }

    let masks_all = paths.iter().any(Vec::is_empty);
    if masks_all || serde_json::from_slice::<serde_json::Value>(&bytes).is_err() {
        return Cow::Borrowed(MASK_PLACEHOLDER);
    }

    let ranges = field_ranges(paths, &bytes);
    if ranges.is_empty() {
        return bytes;
    }

    let mut masked = Vec::with_capacity(bytes.len());
    let mut position = 0;
    for (start, end) in ranges {
        // Skip a field that lies inside the previously masked field, because masking the outer field has already hidden
        // it.
        if start >= position {
            masked.extend_from_slice(&bytes[position..start]);
            masked.extend_from_slice(MASK_PLACEHOLDER);
            position = end;
        }
    }
    masked.extend_from_slice(&bytes[position..]);

    Cow::Owned(masked)
}

/// Returns the start and end in `json` of each field at `paths`, sorted by start.
fn field_ranges(paths: &[Vec<PathStep>], json: &[u8]) -> Vec<(usize, usize)> {
    // Filters, columns and previews leave out Kafka Connect's envelope, so a rule may leave it out too.
    let roots = [Some(json), json::connect_payload(json)];

    let mut ranges = Vec::new();
    for root in roots.into_iter().flatten() {
        for path in paths {
            json::visit_at_path(root, path, &mut |field| {
                // `field` is a slice of `json`, so the difference of the addresses is its position.
                let start = field.as_ptr() as usize - json.as_ptr() as usize;
                ranges.push((start, start + field.len()));
            });
        }
    }

    ranges.sort_unstable();
    ranges
}

#[cfg(test)]
mod tests {
    use super::MaskingRules;
    use std::borrow::Cow;

    fn masks(rules: &[&str]) -> MaskingRules {
        let mut masks = MaskingRules::default();
        rules.iter().for_each(|rule| masks.add(rule).expect(rule));
        masks
    }

    #[test]
    fn sql_dead_letters_are_masked_if_there_is_any_rule() {
        assert!(
            masks(&["customers:key"])
                .for_topic("sql-CSAS_A_1-dead")
                .masks_value()
        );
        assert!(!masks(&[]).applies_to("sql-CSAS_A_1-dead"));
    }

    #[test]
    fn masking_rule_hides_every_occurrence_of_a_field() {
        let topic_masks = masks(&[
            "customers:value.card",
            "cust*:value.who.email",
            "customers:header.user",
        ])
        .for_topic("customers");
        let hidden = |json: &str| {
            let masked = topic_masks.mask_value(Cow::Owned(json.as_bytes().to_vec()));
            String::from_utf8(masked.into_owned()).expect("text")
        };
        assert_eq!(
            hidden(r#"{"a":1.10,"card":4242}"#),
            r#"{"a":1.10,"card":"(hidden)"}"#
        );
        assert_eq!(
            hidden(r#"{"card":1,"c\u0061rd":2}"#),
            r#"{"card":"(hidden)","c\u0061rd":"(hidden)"}"#
        );
        assert_eq!(
            hidden(r#"[{"card":1},{"who":{"email":"x"}}]"#),
            r#"[{"card":"(hidden)"},{"who":{"email":"(hidden)"}}]"#
        );
        assert_eq!(
            hidden(r#"{"card":1} {"card":2}"#),
            r#""(hidden)""#,
            "the value is not valid JSON"
        );
        assert_eq!(hidden("card=4242"), r#""(hidden)""#);
        assert_eq!(&*topic_masks.mask_header("user", b"me"), br#""(hidden)""#);
        assert_eq!(
            (
                &*topic_masks.mask_header("trace", b"1"),
                &*topic_masks.mask_key(Cow::Borrowed(b"k"))
            ),
            (&b"1"[..], &b"k"[..])
        );
        assert!(
            masks(&["customers:value.card"])
                .for_topic("other")
                .is_empty()
        );
    }

    /// Regression test: the column `value.card` showed the field that the rule `value.card` names.
    #[test]
    fn rule_may_leave_out_the_payload_of_a_connect_envelope() {
        let envelope: &[u8] = br#"{"schema":{},"payload":{"id":1,"card":4242}}"#;

        for rules in [
            ["t:value.card", "t:value.absent"],
            ["t:value.payload.card", "t:value.absent"],
            ["t:value.card", "t:value.payload.card"],
        ] {
            let topic_masks = masks(&rules).for_topic("t");
            assert_eq!(
                &*topic_masks.mask_value(Cow::Borrowed(envelope)),
                br#"{"schema":{},"payload":{"id":1,"card":"(hidden)"}}"#,
                "{rules:?}"
            );
        }
    }

    #[test]
    fn masking_a_value_also_masks_its_fields() {
        let topic_masks = masks(&["t:value", "t:value.a", "t:key.a.b", "t:key.a"]).for_topic("t");
        assert_eq!(
            &*topic_masks.mask_value(Cow::Borrowed(br#"{"a":1}"#)),
            br#""(hidden)""#
        );
        assert_eq!(
            &*topic_masks.mask_key(Cow::Borrowed(br#"{"a":{"b":1}}"#)),
            br#"{"a":"(hidden)"}"#
        );
    }

    /// Regression test: a record could be redriven to any topic that had a rule, even one for another field.
    #[test]
    fn destination_must_hide_everything_that_the_source_hides() {
        let headers = vec![("user".to_owned(), None)];
        for (rules, expected) in [
            (["from:value.card", "to:value.email"], false),
            (["from:value.card", "to:key.card"], false),
            (["from:key", "to:value"], false),
            (["from:value.card", "to:value.card.number"], false),
            (["from:header.user", "to:value"], false),
            (["from:value.card", "to:value.card"], true),
            (["from:value.card.number", "to:value"], true),
            (["from:header.user", "to:header.user"], true),
            (["from:header.absent", "to:value"], true),
        ] {
            let masks = masks(&rules);
            assert_eq!(
                masks
                    .for_topic("to")
                    .covers(&masks.for_topic("from"), &headers),
                expected,
                "{rules:?}"
            );
        }
    }

    #[test]
    fn malformed_rule_is_rejected() {
        for rule in [
            "",
            "value.a",
            ":value",
            "t:",
            "t:values.a",
            "t:header",
            "t:value.",
            "t:value..a",
        ] {
            assert!(MaskingRules::default().add(rule).is_err(), "{rule}");
        }
    }

    #[test]
    fn rule_that_would_hide_nothing_is_rejected() {
        for rule in [
            "a:value.x;b:value.y",
            "a:value.x;value.y",
            "a:value.x b:value.y",
            "a:value.x # personal",
            "\"a:value.x\"",
            "'a':value.x",
            "a:value.\"x\"",
            "a:value.items[0].card",
            "a:value.items.*.card",
            "a:value. x",
            "*-eu:value.x",
            "a :value.x",
        ] {
            assert!(MaskingRules::default().add(rule).is_err(), "{rule}");
        }

        assert!(
            masks(&["*:value.first name", "t:header.trace:id", "t:value.größe"]).applies_to("t")
        );
    }
}
