//! Converts a Protobuf message type to a `SchemaShape`, which describes its structure in SQL types. Decimals, dates and
//! times use the same message types as Kafka Connect.

use crate::formats::shape::traversal::SchemaTraversal;
use crate::formats::shape::tree::{Field, SchemaShape, decimal_shape};
use crate::types::Type;
use prost_reflect::{FieldDescriptor, Kind, MapKey, MessageDescriptor};

/// The SQL scale for a Protobuf decimal field that does not declare one. Each encoded value carries its own scale and
/// is rounded to this scale when read.
const DEFAULT_SCALE: u32 = 9;

pub(super) fn message_shape(
    message: &MessageDescriptor,
    walk: &mut SchemaTraversal,
) -> SchemaShape {
    walk.enter(Some(message.full_name()), |walk| {
        let field = |field: FieldDescriptor| Field {
            name: field.name().to_owned(),
            shape: field_shape(&field, walk),
            is_nullable: false,
            has_default: true,
        };
        SchemaShape::Record(message.fields().map(field).collect())
    })
}

fn field_shape(field: &FieldDescriptor, walk: &mut SchemaTraversal) -> SchemaShape {
    walk.node_count += 1;

    match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let key = scalar_type(&entry.map_entry_key_field().kind())
                .expect("Protobuf map keys should be scalars");
            let value = single_value_shape(&entry.map_entry_value_field().kind(), field, walk);
            SchemaShape::Map(key, Box::new(value))
        }
        kind if field.is_list() => {
            SchemaShape::Array(Box::new(single_value_shape(&kind, field, walk)))
        }
        kind => single_value_shape(&kind, field, walk),
    }
}

/// Returns the `SchemaShape` of one value of a Protobuf field. For a repeated field, this describes one element.
fn single_value_shape(
    kind: &Kind,
    field: &FieldDescriptor,
    walk: &mut SchemaTraversal,
) -> SchemaShape {
    let Kind::Message(message) = kind else {
        return scalar_type(kind).map_or(SchemaShape::Json, SchemaShape::Scalar);
    };

    match message.full_name() {
        "confluent.type.Decimal" => decimal_shape(
            field_meta_param(field, "precision"),
            field_meta_param(field, "scale").unwrap_or(DEFAULT_SCALE),
        ),
        "google.protobuf.Timestamp" => SchemaShape::Scalar(Type::Timestamp),
        "google.type.Date" => SchemaShape::Scalar(Type::Date),
        "google.type.TimeOfDay" => SchemaShape::Scalar(Type::Time),
        _ if message.parent_file().name() == "google/protobuf/wrappers.proto" => {
            let wrapped = message
                .get_field(1)
                .and_then(|value| scalar_type(&value.kind()));
            wrapped.map_or(SchemaShape::Json, SchemaShape::Scalar)
        }
        // `Duration`, `Struct`, `Any` and the other well-known types have their own JSON representations.
        _ if message.package_name() == "google.protobuf" => SchemaShape::Json,
        _ => message_shape(message, walk),
    }
}

fn scalar_type(kind: &Kind) -> Option<Type> {
    Some(match kind {
        Kind::Bool => Type::Boolean,
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Type::Int,
        Kind::Uint32 | Kind::Fixed32 => Type::BigInt,
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint64 | Kind::Fixed64 => Type::BigInt,
        Kind::Float | Kind::Double => Type::Double,
        Kind::String | Kind::Enum(_) => Type::String,
        Kind::Bytes => Type::Bytes,
        Kind::Message(_) => return None,
    })
}

/// Reads a number from the `params` of the `confluent.field_meta` option.
fn field_meta_param(field: &FieldDescriptor, name: &str) -> Option<u32> {
    let options = field.options();
    let (_, meta) = options
        .extensions()
        .find(|(extension, _)| extension.full_name() == "confluent.field_meta")?;
    let parameters = meta.as_message()?.get_field_by_name("params")?;

    let parameter = parameters.as_map()?.get(&MapKey::String(name.to_owned()))?;
    parameter.as_str()?.parse().ok()
}
