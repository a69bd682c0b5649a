//! Converts a response's `Debug` output to one canonical line. Struct names are dropped, error codes are shown by name,
//! and values that vary between runs (IDs, times, ports) are masked.
//!
//! Working on the `Debug` text covers every message and ensures that no field is missed.

use types::ErrorCode;

/// A value parsed from `Debug` output.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DebugValue {
    Struct(Vec<(String, DebugValue)>),
    Tuple(String, Vec<DebugValue>),
    List(Vec<DebugValue>),
    Text(String),
    Atom(String),
}

/// Parses `Debug` output into a value.
pub(crate) fn parse_debug(debug: &str) -> DebugValue {
    let mut parser = Parser { rest: debug };
    let value = parser.parse_value();
    assert!(
        parser.rest.trim().is_empty(),
        "unparsed input: {}",
        parser.rest
    );
    value
}

/// Converts `Debug` output to its canonical line.
pub(crate) fn canonical_line(debug: &str, version: i16) -> String {
    let mut value = parse_debug(debug);
    if let Some((_, lists)) = UNORDERED_LISTS
        .iter()
        .find(|(api, _)| debug.starts_with(&format!("{api}Response ")))
    {
        sort_unordered("", &mut value, lists);
    }
    let mut out = String::new();
    render(&value, &mut out);
    mask_version_suffix(
        &OMITTED_DEFAULTS
            .iter()
            .fold(out, |out, field| out.replace(field, "")),
        version,
    )
}

/// Fields that are omitted when they have these default values.
const OMITTED_DEFAULTS: &[&str] = &[
    "throttle_time_ms=0 ",
    " throttle_time_ms=0",
    " diverging_epoch={epoch=-1 end_offset=-1}",
    " current_leader={leader_id=-1 leader_epoch=-1}",
    " snapshot_id={end_offset=-1 epoch=-1}",
    " node_endpoints=[]",
    " preferred_read_replica=-1",
];

/// Replaces the version suffix in names such as `topic-v3` with `-vN`, so that responses can be compared across
/// versions.
pub(crate) fn mask_version_suffix(text: &str, version: i16) -> String {
    let tag = format!("-v{version}");
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(&tag) {
        let after = &rest[at + tag.len()..];
        out.push_str(&rest[..at]);
        out.push_str(if after.starts_with(|c: char| c.is_ascii_digit()) {
            &tag
        } else {
            "-vN"
        });
        rest = after;
    }
    out + rest
}

struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    fn eat(&mut self, token: char) -> bool {
        self.rest = self.rest.trim_start();
        let eaten = self.rest.strip_prefix(token);
        self.rest = eaten.unwrap_or(self.rest);
        eaten.is_some()
    }

    fn parse_word(&mut self) -> String {
        self.rest = self.rest.trim_start();
        let end = self
            .rest
            .find(|c: char| "{}[]():,\" ".contains(c))
            .unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        word.to_owned()
    }

    fn parse_value(&mut self) -> DebugValue {
        if self.eat('[') {
            return DebugValue::List(self.parse_values_until(']'));
        }
        if self.eat('"') {
            return DebugValue::Text(self.parse_string());
        }
        let name = self.parse_word();
        if self.eat('(') {
            return DebugValue::Tuple(name, self.parse_values_until(')'));
        }
        if !self.eat('{') {
            return DebugValue::Atom(name);
        }
        let mut fields = Vec::new();
        while !self.eat('}') {
            let field = self.parse_word();
            assert!(
                self.eat(':'),
                "expected ':' after field {field}: {}",
                self.rest
            );
            fields.push((field, self.parse_value()));
            self.eat(',');
        }
        DebugValue::Struct(fields)
    }

    fn parse_values_until(&mut self, end: char) -> Vec<DebugValue> {
        let mut values = Vec::new();
        while !self.eat(end) {
            values.push(self.parse_value());
            self.eat(',');
        }
        values
    }

    fn parse_string(&mut self) -> String {
        let mut escaped = false;
        for (at, c) in self.rest.char_indices() {
            match c {
                _ if escaped => escaped = false,
                '\\' => escaped = true,
                '"' => {
                    let text = self.rest[..at].to_owned();
                    self.rest = &self.rest[at + 1..];
                    return text;
                }
                _ => {}
            }
        }
        panic!("unterminated string")
    }
}

fn render(value: &DebugValue, out: &mut String) {
    match value {
        DebugValue::Struct(fields) => {
            out.push('{');
            let mut first = true;
            for (name, value) in fields.iter().filter(|field| !is_empty_unknown_tags(field)) {
                out.push_str(if first { "" } else { " " });
                first = false;
                out.push_str(
                    &render_special_field(name, value).unwrap_or_else(|| render_field(name, value)),
                );
            }
            out.push('}');
        }
        DebugValue::List(values) => render_list(values, out),
        DebugValue::Tuple(name, values) if name == "Some" && values.len() == 1 => {
            render(&values[0], out)
        }
        DebugValue::Tuple(name, values) if name == "Uuid" => {
            let zero = values == &[DebugValue::Atom("AAAAAAAAAAAAAAAAAAAAAA".into())];
            out.push_str(if zero { "0" } else { "<id>" });
        }
        DebugValue::Tuple(name, values) => {
            out.push_str(name);
            render_list(values, out);
        }
        DebugValue::Text(text) => {
            out.push('"');
            out.push_str(text);
            out.push('"');
        }
        DebugValue::Atom(atom) => out.push_str(if atom == "None" { "null" } else { atom }),
    }
}

/// Returns whether this is an empty `unknown_tags` field.
fn is_empty_unknown_tags((name, value): &(String, DebugValue)) -> bool {
    name == "unknown_tags"
        && matches!(value, DebugValue::Tuple(_, tags) if tags == &[DebugValue::Atom("None".into())])
}

fn render_field(name: &str, value: &DebugValue) -> String {
    let mut out = format!("{name}=");
    match value {
        DebugValue::List(values) => render_list(values, &mut out),
        value => render(value, &mut out),
    }
    out
}

/// For each API, the response lists whose order is ignored, because Kafka shuffles them or returns them in hash map
/// order. All other lists must match Kafka's order.
const UNORDERED_LISTS: &[(&str, &[&str])] = &[
    ("AddPartitionsToTxn", &["results_by_partition"]),
    ("AlterUserScramCredentials", &["results"]),
    ("ApiVersions", &["supported_features", "finalized_features"]),
    ("CreateTopics", &["topics"]),
    ("DeleteTopics", &["responses"]),
    ("DescribeConfigs", &["configs"]),
    ("DescribeLogDirs", &["topics", "partitions"]),
    ("DescribeUserScramCredentials", &["results"]),
    ("Fetch", &["responses"]),
    ("ListConfigResources", &["config_resources"]),
    ("ListGroups", &["groups"]),
    ("Metadata", &["topics"]),
    ("OffsetDelete", &["partitions"]),
    ("Produce", &["responses", "partition_responses"]),
    ("WriteTxnMarkers", &["partitions"]),
];

/// Sorts the fields named in `lists`. `name` is the name of the field that holds `value`.
fn sort_unordered(name: &str, value: &mut DebugValue, lists: &[&str]) {
    match value {
        DebugValue::Struct(fields) => fields
            .iter_mut()
            .for_each(|(name, value)| sort_unordered(name, value, lists)),
        DebugValue::Tuple(_, values) => values
            .iter_mut()
            .for_each(|value| sort_unordered("", value, lists)),
        DebugValue::List(values) => {
            values
                .iter_mut()
                .for_each(|value| sort_unordered("", value, lists));
            if lists.contains(&name) {
                values.sort_by_cached_key(render_to_string);
            }
        }
        DebugValue::Text(_) | DebugValue::Atom(_) => {}
    }
}

fn render_to_string(value: &DebugValue) -> String {
    let mut out = String::new();
    render(value, &mut out);
    out
}

fn render_list(values: &[DebugValue], out: &mut String) {
    let mut rendered: Vec<String> = values.iter().map(render_to_string).collect();
    // Ignore the topic and group configs that only Thalweg has. Broker configs need no such filter, because the test
    // requests ask for them by name.
    let ours = [
        "durability",
        "confluent.key.schema.validation",
        "confluent.value.schema.validation",
        "share.key.order.enable",
        "thalweg.acl.derived.from",
        "thalweg.remote.log.restore.source",
    ];
    rendered.retain(|config| {
        !ours
            .iter()
            .any(|name| config.starts_with(&format!("{{name=\"{name}\" value=")))
    });
    out.push('[');
    out.push_str(&rendered.join(" "));
    out.push(']');
}

/// Formats fields that need special treatment. Returns `None` for all others.
fn render_special_field(name: &str, value: &DebugValue) -> Option<String> {
    let number = match value {
        DebugValue::Atom(atom) => atom.parse::<i64>().ok(),
        _ => None,
    };
    let hidden = |word: &str| Some(format!("{name}=<{word}>"));
    match (name, number) {
        ("error_code" | "topic_config_error_code", Some(code)) => {
            let code = ErrorCode::from_code(code as i16)
                .map_or(format!("{code}"), |code| format!("{code:?}"));
            Some(format!("{name}={code}"))
        }
        // Mask timestamps that were generated during this test run.
        (_, Some(ms))
            if (1_700_000_000_000..4_000_000_000_000).contains(&ms) && name != "timestamp" =>
        {
            hidden("time")
        }
        ("timestamp", Some(ms)) if ms > 1_780_000_000_000 => hidden("time"),
        ("port" | "producer_id" | "session_id", Some(n)) if n > 0 => hidden(name),
        ("producer_id", Some(0)) => hidden(name),
        // Mask the subscription ID, because Kafka derives it from the client's random ID.
        ("subscription_id", Some(_)) => hidden("id"),
        ("total_bytes" | "usable_bytes" | "finalized_features_epoch", Some(n)) if n > 0 => {
            hidden("number")
        }
        // Mask values that depend on the broker's address or file paths.
        ("value", _) if matches!(value, DebugValue::Tuple(_, inside) if matches!(&inside[..], [DebugValue::Text(text)] if text.contains("127.0.0.1:") || text.starts_with('/'))) => {
            hidden("place")
        }
        ("host" | "cluster_id" | "log_dir", _) if matches!(value, DebugValue::Text(text) if !text.is_empty()) => {
            hidden(name)
        }
        // Mask member IDs, because the broker generates them.
        ("member_id" | "leader", _) => match value {
            // Mask generated member IDs, which are either a Base64 UUID or the client ID followed by a hexadecimal
            // UUID.
            DebugValue::Text(text) if text.len() == 22 || text.len() > 36 => hidden("member"),
            _ => None,
        },
        // Message wording may differ from Kafka's; only its presence is compared.
        ("error_message" | "batch_index_error_message" | "documentation", _) => match value {
            DebugValue::Tuple(_, inside) if matches!(&inside[..], [DebugValue::Text(text)] if text.is_empty()) => {
                None
            }
            DebugValue::Tuple(..) => Some(format!("{name}=<text>")),
            _ => Some(format!("{name}=null")),
        },
        ("records", _) => match value {
            DebugValue::Tuple(..) => hidden("bytes"),
            _ => Some("records=null".to_owned()),
        },
        _ => None,
    }
}

/// Checks the comparison itself: if Kafka returns a list in a defined order, canonicalization must not hide a
/// difference in that order.
#[test]
fn list_order_is_compared_only_where_kafka_defines_it() {
    let is_same = |api: &str| {
        let line =
            |topics: &str| canonical_line(&format!("{api}Response {{ topics: [{topics}] }}"), 0);
        line("1, 2") == line("2, 1")
    };
    assert_eq!(["ListOffsets", "Metadata"].map(is_same), [false, true]);
}
