//! Schemas of Kafka's messages, parsed from `wire-protocol/rpc.txt`. The file's notation is described in
//! `wire-protocol/README.md`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

type Versions = RangeInclusive<i16>;

/// A field of a message or structure.
#[derive(Clone, Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    /// The type, or the type of the elements.
    pub(super) type_name: &'static str,
    pub(super) is_array: bool,
    pub(super) versions: Versions,
    pub(super) nullable_versions: Versions,
    /// The tag, and the versions in which the field is tagged.
    pub(super) tag: Option<(u32, Versions)>,
    pub(super) is_never_compact: bool,
    pub(super) default: Option<&'static str>,
    /// The kind of entity that the field's value identifies, such as `topicName` or `brokerId`.
    pub(super) entity: &'static str,
    /// The fields of a structure.
    pub(super) fields: Vec<Field>,
}

impl Field {
    pub(super) fn tag_for_version(&self, version: i16) -> Option<u32> {
        self.tag
            .as_ref()
            .filter(|(_, versions)| versions.contains(&version))
            .map(|(tag, _)| *tag)
    }
}

/// A request or a response.
pub(super) struct Message {
    pub(super) flexible: Versions,
    pub(super) fields: Vec<Field>,
}

/// All messages, by name.
pub(super) static MESSAGES: LazyLock<BTreeMap<&str, Message>> = LazyLock::new(|| {
    let lines = concat!(
        include_str!("../../../wire-protocol/rpc.txt"),
        include_str!("../../../wire-protocol/thalweg.txt")
    )
    .lines()
    .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (mut lines, mut messages) = (lines.peekable(), BTreeMap::new());
    while let Some(head) = lines.next() {
        let words: Vec<&str> = head.split(' ').collect();
        let flexible = words
            .iter()
            .find_map(|word| word.strip_prefix("fx"))
            .map_or(NO_VERSIONS, parse_version_range);
        let mut fields = parse_fields(&mut lines, 2);
        let shared: Vec<Field> = fields
            .extract_if(.., |field| field.name == "struct")
            .collect();
        resolve_shared_structs(&mut fields, &shared);
        messages.insert(words[1], Message { flexible, fields });
    }
    messages
});

#[expect(
    clippy::reversed_empty_ranges,
    reason = "the empty range stands for no versions"
)]
const NO_VERSIONS: Versions = 1..=0;

fn parse_version_range(text: &str) -> Versions {
    let (low, high) = text
        .strip_suffix('+')
        .map(|low| (low, "32767"))
        .or(text.split_once('-'))
        .unwrap_or((text, text));
    low.parse()
        .and_then(|low| Ok(low..=high.parse()?))
        .unwrap_or(NO_VERSIONS)
}

fn parse_fields(
    lines: &mut std::iter::Peekable<impl Iterator<Item = &'static str>>,
    indent: usize,
) -> Vec<Field> {
    let mut fields = Vec::new();
    while let Some(line) = lines.next_if(|line| line.len() - line.trim_start().len() == indent) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let flag = |prefix: &str| words[3..].iter().find_map(|word| word.strip_prefix(prefix));
        let tag = flag("#").and_then(|tag| tag.split_once('@'));
        fields.push(Field {
            name: words[0],
            type_name: words[1].trim_start_matches("[]"),
            is_array: words[1].starts_with("[]"),
            versions: parse_version_range(words[2]),
            nullable_versions: flag("?").map_or(NO_VERSIONS, parse_version_range),
            tag: tag.map(|(tag, tagged)| {
                (
                    tag.parse().expect("the tag should be a number"),
                    parse_version_range(tagged),
                )
            }),
            is_never_compact: flag("fxnone").is_some(),
            default: flag("="),
            entity: flag(":").unwrap_or_default(),
            fields: parse_fields(lines, indent + 2),
        });
    }
    fields
}

/// Resolves references to `shared` structures by copying in their fields.
fn resolve_shared_structs(fields: &mut [Field], shared: &[Field]) {
    for field in fields {
        if let Some(structure) = shared
            .iter()
            .find(|structure| structure.type_name == field.type_name)
        {
            field.fields.clone_from(&structure.fields);
        }
        resolve_shared_structs(&mut field.fields, shared);
    }
}
