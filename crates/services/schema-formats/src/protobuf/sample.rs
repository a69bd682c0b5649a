//! Generates a sample message for a Protobuf schema, in the JSON mapping.

use super::Schema;
use crate::sample_budget::SampleBudget;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value as Json, json};

pub(crate) fn sample(
    schema: &Schema,
    indexes: &[usize],
    budget: &mut SampleBudget,
) -> Option<Json> {
    sample_message(&schema.find_message(indexes)?, budget)
}

fn sample_message(message: &MessageDescriptor, budget: &mut SampleBudget) -> Option<Json> {
    if message.package_name() == "google.protobuf" {
        // Well-known types have their own JSON forms. Some, such as `Any`, have no default value and are omitted.
        return serde_json::to_value(DynamicMessage::new(message.clone())).ok();
    }

    budget.generate(message.full_name().to_owned(), |budget| {
        let mut object = Map::new();
        for field in message.fields().filter(is_first_choice) {
            if let Some(value) = sample_field(&field, budget) {
                object.insert(field.name().to_owned(), value);
            }
        }
        Some(Json::Object(object))
    })
}

/// Returns whether a field is the first of its oneof, or is in no oneof.
fn is_first_choice(field: &FieldDescriptor) -> bool {
    field
        .containing_oneof()
        .is_none_or(|oneof| oneof.fields().next().as_ref() == Some(field))
}

fn sample_field(field: &FieldDescriptor, budget: &mut SampleBudget) -> Option<Json> {
    let value = match field.kind() {
        Kind::Message(_) if field.is_map() => json!({}),
        Kind::Message(message) => sample_message(&message, budget)?,
        Kind::Enum(values) => json!(values.default_value().name()),
        Kind::String | Kind::Bytes => json!(""),
        Kind::Bool => json!(false),
        _ => json!(0),
    };

    budget.generate(field.full_name().to_owned(), |_| {
        Some(if field.is_list() {
            json!([value])
        } else {
            value
        })
    })
}
