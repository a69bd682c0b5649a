//! Masks record fields for all users, regardless of their ACLs.
//!
//! This module does no I/O. Masking happens before any other processing, including searches, so that a search cannot
//! guess masked values. If a field must be masked but the data is not JSON, all of it is masked.

use crate::json::{self, Step};
use std::borrow::Cow;
use types::ConfigError;

/// The placeholder for masked data, which is also valid JSON.
const HIDDEN: &[u8] = b"\"(hidden)\"";

/// The part of a record that a rule masks.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Key(Vec<Step>),
    Value(Vec<Step>),
    Header(String),
}

/// All masking rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Masks(Vec<(String, Part)>);

/// The masking rules for one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicMasks {
    key: Vec<Vec<Step>>,
    value: Vec<Vec<Step>>,
    headers: Vec<String>,
}

impl Masks {
    /// Adds a rule, such as `customers:value.email`, `orders-*:key` or `orders:header.user`.
    ///
    /// # Errors
    /// Returns an error with the expected syntax if the rule is malformed.
    pub fn add(&mut self, rule: &str) -> Result<(), ConfigError> {
        let wrong = || {
            format!(
                "invalid rule `{rule}`: expected TOPIC:value.FIELD, TOPIC:key or TOPIC:header.NAME; TOPIC may end in *"
            )
        };
        let (topic, place) = rule.rsplit_once(':').filter(|(topic, _)| !topic.is_empty()).ok_or_else(wrong)?;
        let (part, path) = place.split_once('.').unwrap_or((place, ""));
        let has_gap = place.split('.').any(str::is_empty);
        let steps = || path.split('.').filter(|name| !name.is_empty()).map(|name| Step::Field(name.to_owned()));
        let part = match part {
            _ if has_gap => return Err(wrong().into()),
            "key" => Part::Key(steps().collect()),
            "value" => Part::Value(steps().collect()),
            "header" if !path.is_empty() => Part::Header(path.to_owned()),
            _ => return Err(wrong().into()),
        };
        self.0.push((topic.to_owned(), part));
        Ok(())
    }

    /// Returns whether any rule applies to the topic.
    #[must_use]
    pub fn hide_some_of(&self, topic: &str) -> bool {
        !self.of(topic).is_empty()
    }

    pub(crate) fn of(&self, topic: &str) -> TopicMasks {
        let mut of = TopicMasks::default();
        let is_meant = |pattern: &str| match pattern.strip_suffix('*') {
            Some(prefix) => topic.starts_with(prefix),
            None => topic == pattern,
        };
        for (_, part) in self.0.iter().filter(|(pattern, _)| is_meant(pattern)) {
            match part {
                Part::Key(path) => of.key.push(path.clone()),
                Part::Value(path) => of.value.push(path.clone()),
                Part::Header(name) => of.headers.push(name.clone()),
            }
        }
        of
    }
}

impl TopicMasks {
    pub(crate) fn is_empty(&self) -> bool {
        *self == TopicMasks::default()
    }

    pub(crate) fn hides_key(&self) -> bool {
        !self.key.is_empty()
    }

    pub(crate) fn hides_value(&self) -> bool {
        !self.value.is_empty()
    }

    pub(crate) fn key<'a>(&self, bytes: Cow<'a, [u8]>) -> Cow<'a, [u8]> {
        hide(&self.key, bytes)
    }

    pub(crate) fn value<'a>(&self, bytes: Cow<'a, [u8]>) -> Cow<'a, [u8]> {
        hide(&self.value, bytes)
    }

    pub(crate) fn header<'a>(&self, name: &str, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let is_hidden = self.headers.iter().any(|hidden| hidden == name);
        Cow::Borrowed(if is_hidden { HIDDEN } else { bytes })
    }
}

fn hide<'a>(paths: &[Vec<Step>], bytes: Cow<'a, [u8]>) -> Cow<'a, [u8]> {
    if paths.is_empty() {
        return bytes;
    }
    let is_whole = paths.iter().any(Vec::is_empty);
    if is_whole || serde_json::from_slice::<serde_json::Value>(&bytes).is_err() {
        return Cow::Borrowed(HIDDEN);
    }
    let mut places = Vec::new();
    for path in paths {
        json::select(&bytes, path, &mut |found| {
            let begin = found.as_ptr() as usize - bytes.as_ptr() as usize;
            places.push((begin, begin + found.len()));
        });
    }
    if places.is_empty() {
        return bytes;
    }
    places.sort_unstable();
    let (mut shown, mut at) = (Vec::with_capacity(bytes.len()), 0);
    for (begin, end) in places {
        // A field nested in a masked field is already masked.
        if begin >= at {
            shown.extend_from_slice(&bytes[at..begin]);
            shown.extend_from_slice(HIDDEN);
            at = end;
        }
    }
    shown.extend_from_slice(&bytes[at..]);
    Cow::Owned(shown)
}

#[cfg(test)]
mod tests {
    use super::Masks;
    use std::borrow::Cow;

    fn masks(rules: &[&str]) -> Masks {
        let mut masks = Masks::default();
        rules.iter().for_each(|rule| masks.add(rule).expect(rule));
        masks
    }

    #[test]
    fn fields_are_masked_in_every_position() {
        let of = masks(&["customers:value.card", "cust*:value.who.email", "customers:header.user"]).of("customers");
        let hidden = |json: &str| {
            let shown = of.value(Cow::Owned(json.as_bytes().to_vec()));
            String::from_utf8(shown.into_owned()).expect("text")
        };
        assert_eq!(hidden(r#"{"a":1.10,"card":4242}"#), r#"{"a":1.10,"card":"(hidden)"}"#);
        assert_eq!(hidden(r#"{"card":1,"c\u0061rd":2}"#), r#"{"card":"(hidden)","c\u0061rd":"(hidden)"}"#);
        assert_eq!(
            hidden(r#"[{"card":1},{"who":{"email":"x"}}]"#),
            r#"[{"card":"(hidden)"},{"who":{"email":"(hidden)"}}]"#
        );
        assert_eq!(hidden(r#"{"card":1} {"card":2}"#), r#""(hidden)""#, "it is no JSON");
        assert_eq!(hidden("card=4242"), r#""(hidden)""#);
        assert_eq!(&*of.header("user", b"me"), br#""(hidden)""#);
        assert_eq!((&*of.header("trace", b"1"), &*of.key(Cow::Borrowed(b"k"))), (&b"1"[..], &b"k"[..]));
        assert!(masks(&["customers:value.card"]).of("other").is_empty());
    }

    #[test]
    fn masking_a_value_also_masks_its_fields() {
        let of = masks(&["t:value", "t:value.a", "t:key.a.b", "t:key.a"]).of("t");
        assert_eq!(&*of.value(Cow::Borrowed(br#"{"a":1}"#)), br#""(hidden)""#);
        assert_eq!(&*of.key(Cow::Borrowed(br#"{"a":{"b":1}}"#)), br#"{"a":"(hidden)"}"#);
    }

    #[test]
    fn malformed_rule_is_rejected() {
        for rule in ["", "value.a", ":value", "t:", "t:values.a", "t:header", "t:value.", "t:value..a"] {
            assert!(Masks::default().add(rule).is_err(), "{rule}");
        }
    }
}
