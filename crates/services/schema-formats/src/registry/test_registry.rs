//! A registry for tests, with a `_schemas` topic in memory.

use super::{Record, RegistryState};
use crate::rest::{Request, RouteOutcome, route_request};
use record::{BatchBuilder, BatchOptions, BatchView, CompressionScratch, NewRecord, RecordView};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use types::Timestamp;

#[derive(Default)]
pub(super) struct TestRegistry {
    pub(super) state: RegistryState,
    topic: Vec<Record>,
}

impl TestRegistry {
    /// Sends a request such as `GET /subjects?deleted=true`, and returns the body of the response.
    pub(super) fn send(&mut self, request_line: &str, body: &Json) -> Json {
        let (method, target) = request_line.split_once(' ').expect("a method and a path");
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let body = body.to_string();
        let request = Request {
            method,
            path,
            query,
            body: body.as_bytes(),
            ..Request::default()
        };

        let response = match route_request(&self.state, "cluster", &request) {
            RouteOutcome::Respond(response) => response,
            RouteOutcome::Change(change, pending) => {
                let plan = self.state.plan_change(&change);
                pending.finish(plan.map(|plan| {
                    self.append(plan.records);
                    plan.response
                }))
            }
        };
        serde_json::from_str(&response.body).expect("the response should be JSON")
    }

    pub(super) fn call(&mut self, request_line: &str) -> Json {
        self.send(request_line, &json!({}))
    }

    pub(super) fn register(&mut self, subject: &str, body: &Json) -> Json {
        self.send(&format!("POST /subjects/{subject}/versions"), body)
    }

    /// Appends records to the topic, and reads it again from its start.
    pub(super) fn append(&mut self, records: Vec<Record>) {
        self.topic.extend(records);
        self.state = RegistryState::default();
        if self.topic.is_empty() {
            return;
        }

        let mut builder = BatchBuilder::new(BatchOptions::default());
        for record in &self.topic {
            builder.append(&NewRecord {
                timestamp: Timestamp(1),
                key: Some(record.key.as_bytes()),
                value: record.value.as_deref().map(str::as_bytes),
                headers: &[],
            });
        }
        let bytes = builder.build();

        let (batch, _) = BatchView::parse(&bytes).expect("the batch should parse");
        let replay = |record: &RecordView<'_>| {
            self.state.replay(record);
            ControlFlow::Continue(())
        };
        batch
            .for_each_record(&mut CompressionScratch::default(), 1 << 20, replay)
            .expect("the records should parse");
    }

    /// Keeps only the last record of each key, unless it is a tombstone, and reads the topic again.
    pub(super) fn compact_and_restart(&mut self) {
        let records = std::mem::take(&mut self.topic);
        let last_index: BTreeMap<String, usize> = records
            .iter()
            .map(|record| record.key.clone())
            .zip(0..)
            .collect();

        let mut kept = Vec::new();
        for (index, record) in records.into_iter().enumerate() {
            if record.value.is_some() && last_index[&record.key] == index {
                kept.push(record);
            }
        }
        self.append(kept);
    }
}

/// Returns the text of an Avro record with these optional fields.
pub(super) fn avro_record(names: &[&str]) -> String {
    let field = |name| json!({"name": name, "type": "string", "default": ""});
    let fields: Vec<Json> = names.iter().map(field).collect();

    json!({"type": "record", "name": "R", "fields": fields}).to_string()
}
