//! Formats a response in the notation of the `.tsv` files that hold Kafka's recorded responses. Only errors, names and
//! authorized operations are kept. For a resource named `own`:
//!
//! - `own=X` is error X on the resource.
//! - `own[X]` is error X on its partitions.
//! - `#own` means that the response identifies it by ID.
//! - `own#` means that the response identifies it by both name and ID.

use super::requests::TestResources;
use crate::canonicalize::DebugValue;
use authorizer::Operation;
use std::collections::{BTreeMap, BTreeSet};
use types::ErrorCode;

/// The fields that can supply the name of a structure in a formatted response. The first non-empty one is used.
const IDENTIFYING_FIELDS: [&str; 10] = [
    "group_id",
    "transactional_id",
    "topic_name",
    "topic",
    "name",
    "resource_name",
    "user",
    "key",
    "feature",
    "principal_name",
];
const PARTITION_INDEX_FIELDS: [&str; 4] = ["partition_index", "index", "partition", "partition_id"];
/// Names of list fields whose contents are not compared. The comparison only checks whether each list is empty.
const EMPTINESS_ONLY_FIELDS: [&str; 6] = [
    "configs",
    "supported_features",
    "finalized_features",
    "api_keys",
    "members",
    "entity",
];
/// Groups and topics that exist only as a side effect of other requests. They are removed from responses before
/// comparison.
const TRANSIENT_RESOURCES: [&str; 7] = [
    "own.share2",
    "own.share3",
    "own.share",
    "own.streams2",
    "own.streams3",
    "own.streams",
    "__share_group_state#",
];
const SKIPPED_FIELDS: [&str; 13] = [
    "acquired_records",
    "state_batches",
    "active_tasks",
    "standby_tasks",
    "warmup_tasks",
    "partitions_by_user_endpoint",
    "node_endpoints",
    "brokers",
    "nodes",
    "aborted_transactions",
    "active_producers",
    "mechanisms",
    "unknown_tags",
];

/// Formats a response from its parsed `Debug` output.
pub(super) fn format_response(response: &DebugValue, world: &TestResources) -> String {
    format_struct(response, true, world)
        .trim()
        .replace("{-}", "")
}

/// Removes successful results and empty lists from a formatted response, so that versions can be compared. Some
/// versions lack an error field or a list field, and their `Debug` output shows the missing field as a success or an
/// empty list.
pub(super) fn strip_successes_and_empties(text: &str) -> String {
    let mut without = text
        .replace("top=ok", "")
        .replace("=ok", "")
        .replace("{}", "");
    for name in TRANSIENT_RESOURCES {
        without = without.replace(&format!(",{name}"), "");
    }
    // Ignore streams heartbeat status code 5. A new streams group reports that code only briefly, while it waits for
    // more members.
    without = without.replace("status:5", "");
    without.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn as_i64(value: &DebugValue) -> Option<i64> {
    match value {
        DebugValue::Atom(atom) => atom.parse().ok(),
        _ => None,
    }
}

fn as_str(value: &DebugValue) -> Option<&str> {
    match value {
        DebugValue::Text(text) => Some(text)
            .filter(|text| !text.is_empty())
            .map(String::as_str),
        DebugValue::Tuple(name, inner) if name == "Some" => as_str(inner.first()?),
        _ => None,
    }
}

fn struct_label(fields: &BTreeMap<&str, &DebugValue>, world: &TestResources) -> String {
    let mut label = IDENTIFYING_FIELDS
        .iter()
        .find_map(|name| as_str(fields.get(name)?))
        .unwrap_or_default()
        .to_owned();
    let kind = fields
        .get("resource_type")
        .and_then(|kind| as_i64(kind))
        .filter(|_| !label.is_empty());
    label = match kind {
        Some(4) => format!("broker {label}"),
        Some(8) => format!("loggers {label}"),
        Some(16) => format!("metrics {label}"),
        _ => label,
    };
    if let Some(DebugValue::Tuple(name, id)) = fields.get("topic_id")
        && name == "Uuid"
        && let [DebugValue::Atom(id)] = &id[..]
        && let Some(known) = world.topic_name(id)
    {
        label = if label.is_empty() {
            format!("#{known}")
        } else {
            format!("{label}#")
        };
    }
    if label.is_empty() {
        "-".to_owned()
    } else {
        label
    }
}

fn format_error_code(code: i64) -> String {
    let code = i16::try_from(code).ok().and_then(ErrorCode::from_code);
    match code.expect("the error code should be known") {
        ErrorCode::None => "ok".to_owned(),
        code => code.name().to_owned(),
    }
}

fn format_operations(bits: i64) -> String {
    let names: Vec<_> = Operation::ALL
        .iter()
        .filter(|one| bits >> one.code() & 1 == 1)
        .map(|one| one.name())
        .collect();
    if names.is_empty() {
        "nothing".to_owned()
    } else {
        names.join("|")
    }
}

fn format_struct(value: &DebugValue, is_top: bool, world: &TestResources) -> String {
    let DebugValue::Struct(all) = value else {
        return String::new();
    };
    let fields: BTreeMap<&str, &DebugValue> = all
        .iter()
        .map(|(name, value)| (name.as_str(), value))
        .collect();
    let mut out = if is_top {
        String::new()
    } else {
        struct_label(&fields, world)
    };
    for name in ["error_code", "partition_error_code"] {
        if let Some(code) = fields.get(name).and_then(|code| as_i64(code)) {
            out += &format!(
                "{}={}",
                if is_top { "top" } else { "" },
                format_error_code(code)
            );
        }
    }
    for (name, value) in all {
        let number = as_i64(value);
        match (name.as_str(), number) {
            (name, Some(bits))
                if name.ends_with("authorized_operations") && bits != i64::from(i32::MIN) =>
            {
                out += &format!(" may:{}", format_operations(bits));
            }
            ("topic_config_error_code", Some(code)) if code != 0 => {
                out += &format!(" configs:{}", format_error_code(code))
            }
            ("committed_offset" | "start_offset", Some(offset)) => {
                out += &format!(" offset:{offset}")
            }
            _ => out += &format_list(name, value, is_top, world),
        }
    }
    out
}

/// Formats a status from a streams group heartbeat.
fn format_streams_status(status: &DebugValue) -> String {
    let DebugValue::Struct(fields) = status else {
        return String::new();
    };
    let field = |field_name: &str| {
        fields
            .iter()
            .find(|(name, _)| name == field_name)
            .map(|(_, value)| value)
    };
    let code = field("status_code")
        .and_then(as_i64)
        .expect("a status should have a code");
    let is_unauthorized = field("status_detail")
        .and_then(as_str)
        .is_some_and(|text| text.contains("Unauthorized"));
    format!(
        " status:{code}{}",
        if is_unauthorized { ",unauthorized" } else { "" }
    )
}

fn format_list(name: &str, value: &DebugValue, is_top: bool, world: &TestResources) -> String {
    let elements = match value {
        DebugValue::List(elements) => elements,
        DebugValue::Tuple(some, inner) if some == "Some" => match &inner[..] {
            [DebugValue::List(elements)] => elements,
            _ => return String::new(),
        },
        _ => return String::new(),
    };
    let Some(DebugValue::Struct(first)) = elements.first() else {
        return String::new();
    };
    if SKIPPED_FIELDS.contains(&name) {
        return String::new();
    }
    if EMPTINESS_ONLY_FIELDS.contains(&name) {
        return format!(" {name}+");
    }
    if name == "status" {
        return elements.iter().map(format_streams_status).collect();
    }
    let mut same: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for element in elements {
        let formatted = format_struct(element, false, world);
        let named = ["broker ", "loggers ", "metrics "]
            .iter()
            .find(|kind| formatted.starts_with(**kind));
        let from = named.map_or(0, |kind| kind.len());
        let end = formatted[from..]
            .find(['=', '[', '{', ' '])
            .map_or(formatted.len(), |end| from + end);
        same.entry(formatted[end..].to_owned())
            .or_default()
            .insert(formatted[..end].to_owned());
    }
    let mut parts: Vec<(BTreeSet<String>, String)> = same
        .into_iter()
        .map(|(formatted, subjects)| (subjects, formatted))
        .collect();
    parts.sort();
    let format_entry = |(subjects, formatted): &(BTreeSet<String>, String)| {
        subjects
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(",")
            + formatted
    };
    let inner = parts.iter().map(format_entry).collect::<Vec<_>>().join(" ");
    if first
        .iter()
        .any(|(name, _)| PARTITION_INDEX_FIELDS.contains(&name.as_str()))
    {
        let inner = inner
            .strip_prefix('-')
            .map_or(inner.as_str(), |inner| inner.trim_start_matches('='));
        return if inner.is_empty() {
            String::new()
        } else {
            format!("[{inner}]")
        };
    }
    if is_top {
        format!(" {inner}")
    } else {
        format!("{{{inner}}}")
    }
}
