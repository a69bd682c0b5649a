//! Replays two sessions recorded against Confluent Schema Registry 8.5, and compares each response and the resulting
//! records.

use super::{Request, Response, RouteOutcome, route_request};
use crate::registry::{Record, RegistryState};
use serde_json::{Value as Json, json};
use types::Timestamp;

/// An in-memory registry that collects records instead of writing them to a topic.
#[derive(Default)]
struct Registry {
    state: RegistryState,
    written_records: Vec<Record>,
}

impl Registry {
    fn send(&mut self, request: &Request<'_>) -> Response {
        match route_request(&self.state, "cluster", request) {
            RouteOutcome::Respond(response) => response,
            RouteOutcome::Change(change, pending) => {
                pending.finish(self.state.plan_change(&change).map(|decision| {
                    for record in decision.records {
                        self.state.apply(
                            record.key.as_bytes(),
                            record.value.as_deref().map(str::as_bytes),
                            Timestamp(7),
                        );
                        self.written_records.push(record);
                    }
                    decision.response
                }))
            }
        }
    }
}

/// Removes nondeterministic fields and error messages from a response.
fn normalize_response(json: &Json) -> Json {
    match json {
        Json::Object(object) => {
            let is_error = object.contains_key("error_code");
            let is_association = object.contains_key("resourceName");
            let value = |name: &str, value: &Json| match name {
                "ts" | "createTs" | "updateTs" => json!("TIME"),
                "guid" if is_association => json!("GUID"),
                _ => normalize_response(value),
            };
            let retained = object
                .iter()
                .filter(|(name, _)| !(is_error && *name == "message"));
            Json::Object(
                retained
                    .map(|(name, inner)| (name.clone(), value(name, inner)))
                    .collect(),
            )
        }
        Json::Array(items) => items.iter().map(normalize_response).collect(),
        other => other.clone(),
    }
}

fn replay_session(story: &'static str, topic: &'static str) {
    let mut registry = Registry::default();
    let mut mismatches = Vec::new();
    for line in story.lines() {
        let mut call: Json = serde_json::from_str(line).expect("each line should be JSON");
        // The recorded edition of the registry drops rules, so it responded as if the request had none.
        if let Some(body) = call["body"].as_object_mut() {
            body.shift_remove("ruleSet");
        }
        let body = match &call["body"] {
            Json::Null => String::new(),
            Json::String(text) => text.clone(),
            json => json.to_string(),
        };
        let address = call["path"].as_str().expect("`path` should be a string");
        let (path, query) = address.split_once('?').unwrap_or((address, ""));
        let header = |name: &str| call["headers"][name].as_str();
        let content_type = header("Content_Type").or(Some(super::CONTENT_TYPE));
        let method = call["method"]
            .as_str()
            .expect("`method` should be a string");
        let request = Request {
            method,
            path,
            query,
            content_type,
            accept: header("Accept"),
            body: body.as_bytes(),
        };
        let response = registry.send(&request);
        let actual = serde_json::from_str(&response.body).unwrap_or(Json::from(response.body));
        let got = json!([
            response.status,
            response.content_type,
            normalize_response(&actual)
        ]);
        let expected = json!([
            call["status"],
            call["type"],
            normalize_response(&call["answer"])
        ]);
        if got != expected {
            mismatches.push(format!(
                "{} ({method} {address})\n  expected {expected}\n  got      {got}",
                call["name"]
            ));
        }
    }
    assert!(
        mismatches.is_empty(),
        "{} responses differ from the recording:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
    let is_compared =
        |record: &(String, Option<String>)| !record.0.contains("ASSOC") || record.1.is_none();
    let written: Vec<_> = registry
        .written_records
        .into_iter()
        // Only this registry remembers the IDs of permanently deleted schemas.
        .filter(|record| !record.key.contains("__thalweg_highest_ids"))
        .map(|record| (record.key, record.value))
        .filter(is_compared)
        .collect();
    let line = |line: &str| -> (String, Option<String>) {
        let json: Json = serde_json::from_str(line).expect("each line should be JSON");
        (
            json["key"]
                .as_str()
                .expect("`key` should be a string")
                .to_owned(),
            json["value"].as_str().map(str::to_owned),
        )
    };
    let expected: Vec<_> = topic.lines().map(line).filter(is_compared).collect();
    for (written, expected) in written.iter().zip(&expected) {
        assert_eq!(written, expected);
    }
    assert_eq!(written.len(), expected.len());
}

#[test]
fn responses_and_records_match_confluent_registry() {
    replay_session(
        include_str!("../../testdata/story.jsonl"),
        include_str!("../../testdata/topic.jsonl"),
    );
}

#[test]
fn metadata_contexts_and_associations_match_confluent_registry() {
    replay_session(
        include_str!("../../testdata/story-2.jsonl"),
        include_str!("../../testdata/topic-2.jsonl"),
    );
}

/// Checks that every endpoint in the OpenAPI document is routed to a handler instead of getting the response for an
/// unknown path.
#[test]
fn every_documented_endpoint_is_served() {
    for (method, path) in super::api::ENDPOINTS
        .iter()
        .map(crate::openapi::Endpoint::method_and_path)
    {
        let path = path
            .replace("{id}", "1")
            .replace("{version}", "1")
            .replace(['{', '}'], "");
        let request = Request {
            method,
            path: &path,
            body: b"{}",
            ..Request::default()
        };
        let is_unknown = match route_request(&RegistryState::default(), "cluster", &request) {
            RouteOutcome::Respond(response) => response.content_type.is_none(),
            RouteOutcome::Change(..) => false,
        };
        assert!(!is_unknown, "{method} {path}");
    }
}
