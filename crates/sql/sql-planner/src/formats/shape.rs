//! Describes a schema's structure in SQL types, uniformly for Avro, JSON Schema and Protobuf.
//!
//! Names keep their spelling from the schema. Anything without a SQL equivalent, such as a union of several types or a
//! recursive record, becomes [`SchemaShape::Json`].

mod avro;
mod json;
mod protobuf;
mod traversal;
mod tree;

use crate::error::FormatError;
use schema_formats::Schema;
use traversal::{MAX_NODES, SchemaTraversal};
pub(crate) use tree::{Field, NameCase, SchemaShape};

impl SchemaShape {
    /// Describes the structure of `schema` in SQL types. `message` is the index path of a Protobuf message type, and is
    /// ignored for other formats.
    pub(super) fn from_schema(
        schema: &Schema,
        message: &[usize],
    ) -> Result<SchemaShape, FormatError> {
        let parsed = |text: String| serde_json::from_str(&text).map_err(|error| error.to_string());
        let mut walk = SchemaTraversal::default();

        let shape = match schema {
            Schema::Avro(schema) => avro::from_avro(&parsed(schema.to_resolved_text())?, &mut walk),
            Schema::Json(schema) => json::from_json_schema(schema, &mut walk),
            Schema::Protobuf(schema) => {
                let descriptor = schema
                    .find_message(message)
                    .ok_or("the schema does not define the requested message")?;
                protobuf::message_shape(&descriptor, &mut walk)
            }
        };

        if walk.node_count > MAX_NODES {
            Err(format!("the schema expands to more than {MAX_NODES} nodes").into())
        } else {
            Ok(shape)
        }
    }
}
