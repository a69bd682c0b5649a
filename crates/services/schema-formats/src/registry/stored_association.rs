//! An association between a subject and a topic, as the registry stores it.

use serde_json::{Map, Value as Json, json};
use types::Timestamp;

/// An association's value as stored in the `_schemas` topic.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Association {
    pub(super) value: Map<String, Json>,
    pub(super) created_at: Timestamp,
    pub(super) updated_at: Timestamp,
}

impl Association {
    pub(super) fn string_field(&self, name: &str) -> &str {
        self.value
            .get(name)
            .and_then(Json::as_str)
            .unwrap_or_default()
    }

    pub(super) fn subject(&self) -> &str {
        self.string_field("subject")
    }

    pub(super) fn to_response_json(&self) -> Json {
        let names = [
            "subject",
            "guid",
            "resourceName",
            "resourceNamespace",
            "resourceId",
            "resourceType",
            "associationType",
            "lifecycle",
        ];
        let mut view: Map<String, Json> = names
            .iter()
            .map(|name| ((*name).to_owned(), json!(self.string_field(name))))
            .collect();

        if self.value.get("frozen") == Some(&Json::Bool(true)) {
            view.insert("frozen".to_owned(), Json::Bool(true));
        }
        view.insert("createTs".to_owned(), json!(self.created_at.0));
        view.insert("updateTs".to_owned(), json!(self.updated_at.0));

        Json::Object(view)
    }
}
