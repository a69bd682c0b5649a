//! Seeds for schemas, data and registry requests, taken from recorded Confluent Schema Registry traffic.

use super::{Seeds, read_repo_file};
use serde_json::Value;

pub(super) fn add_schema_seeds(seeds: &mut Seeds) {
    let rows = |file: &str| -> Vec<Value> {
        let text = read_repo_file(&format!(
            "crates/services/schema-formats/testdata/{file}.jsonl"
        ));
        text.lines()
            .map(|line| serde_json::from_str(line).expect("each line should be JSON"))
            .collect()
    };
    let text = |json: &Value| {
        json.as_str()
            .map_or_else(|| json.to_string(), str::to_owned)
    };
    let kinds = ["AVRO", "JSON", "PROTOBUF"];
    let mut texts = Vec::new();
    for row in rows("matrix") {
        let kind = kinds
            .iter()
            .position(|kind| row["type"] == *kind)
            .expect("the schema format should be known") as u8;
        let versions = row["versions"].as_array().expect("versions");
        texts.extend(
            versions
                .iter()
                .map(|version| [&[kind], text(version).as_bytes()].concat()),
        );
    }
    // Keep only every seventh schema, because the schemas in the recorded compatibility matrix are very similar.
    seeds
        .entry("schema")
        .or_default()
        .extend(texts.into_iter().step_by(7));
    let data: [&[u8]; 6] = [
        &[0, 2, 14, 4, 0, 2, 4, 0, 0, 2, 1, 2, 3, 4, 1, 2],
        &[0, 4, 0, 0, 2, 1, 2, 3, 0],
        &[1, 4, 0],
        b"\x02{\"a\":[1,2.5,null,\"x\"]}",
        &[3, 0, 10, 2, 16, 5, 16, 7, 34, 1, b'x'],
        &[3, 2, 2, 9, 0, 0, 0, 0, 0, 0, 240, 63, 16, 1],
    ];
    seeds
        .entry("schema_data")
        .or_default()
        .extend(data.map(<[u8]>::to_vec));
    let sized = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let records: Vec<Vec<u8>> = rows("topic")
        .iter()
        .filter(|record| {
            record["value"]
                .as_str()
                .is_none_or(|value| value.len() < 400)
        })
        .map(|record| {
            [
                sized(text(&record["key"]).as_bytes()),
                sized(record["value"].as_str().unwrap_or_default().as_bytes()),
            ]
            .concat()
        })
        .collect();
    let methods = ["GET", "POST", "PUT", "DELETE"];
    for (at, call) in rows("story").iter().enumerate().step_by(3) {
        let method = methods
            .iter()
            .position(|method| call["method"] == *method)
            .expect("the HTTP method should be known") as u8;
        let body = if call["body"].is_null() {
            String::new()
        } else {
            text(&call["body"])
        };
        let known = &records[at % records.len()..(at % records.len() + 3).min(records.len())];
        let mut input = vec![known.len() as u8];
        input.extend(known.concat());
        input.push(method);
        input.extend(sized(text(&call["path"]).as_bytes()));
        input.extend(body.as_bytes());
        seeds.entry("registry").or_default().push(input);
    }
}
