//! A schema registry for tests. It handles requests as the real one does, but has no socket and no topic.

use hyper::StatusCode;
use parking_lot::Mutex;
use schema_formats::registry::{RegistryChange, RegistryError, RegistryState};
use schema_formats::rest::{self, RouteOutcome};
use serde_json::Value;
use types::Timestamp;

#[derive(Default)]
pub(crate) struct InMemoryRegistry {
    state: Mutex<RegistryState>,
}

impl InMemoryRegistry {
    /// Returns the status and body of the response. `target` is a path with an optional query.
    pub(crate) fn respond(
        &self,
        method: &str,
        target: &str,
        body: Option<&Value>,
    ) -> (StatusCode, Vec<u8>) {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = rest::Request {
            method,
            path,
            query,
            content_type: Some(rest::CONTENT_TYPE),
            accept: None,
            body: body.as_bytes(),
        };

        let mut state = self.state.lock();
        let response = match rest::route_request(&state, "in-memory", &request) {
            RouteOutcome::Respond(response) => response,
            RouteOutcome::Change(change, pending) => pending.finish(apply(&mut state, &change)),
        };

        let status =
            StatusCode::from_u16(response.status).expect("the registry uses valid status codes");
        (status, response.body.into_bytes())
    }
}

fn apply(state: &mut RegistryState, change: &RegistryChange) -> Result<Value, RegistryError> {
    let plan = state.plan_change(change)?;

    for record in plan.records {
        let value = record.value.as_deref().map(str::as_bytes);
        state.apply(record.key.as_bytes(), value, Timestamp(0));
    }

    Ok(plan.response)
}
