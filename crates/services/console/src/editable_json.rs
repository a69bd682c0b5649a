//! Converts schema-encoded keys and values to editable JSON and back.

use schema_formats::avro::JsonForm;
use schema_formats::data::SchemaRecordDecoder;
use schema_formats::{Schema, ValidationError, wire_format};
use serde::Serialize;
use serde_json::Value;

/// A record's key or value, converted to JSON so that a user can edit it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct EditableJson {
    pub(crate) text: String,
    /// Whether the JSON represents all of the original data. For Protobuf, fields that are not in the schema are
    /// missing from the JSON.
    pub(crate) is_lossless: bool,
}

/// The reason that edited JSON cannot be encoded.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum EditError {
    #[error("the original record does not reference a registered schema")]
    NoSchema,
    #[error(transparent)]
    SchemaUnavailable(ValidationError),
    #[error(transparent)]
    Mismatch(ValidationError),
}

/// Converts a key or value to editable JSON. Returns `None` if it references no schema. `header` is the record header
/// that identifies the schema, if there is one.
pub(crate) fn to_editable_json(
    reader: &mut SchemaRecordDecoder,
    bytes: &[u8],
    header: Option<&[u8]>,
) -> Option<EditableJson> {
    let (schema, data) = reader.split_schema_and_payload(bytes, header).ok()??;
    if let Schema::Json(_) = &*schema {
        return Some(EditableJson {
            text: String::from_utf8(data).ok()?,
            is_lossless: true,
        });
    }

    let exact = schema.decode(&data, JsonForm::HumanReadableTagged).ok()?;
    let becomes_the_same = |json: &Value| {
        encode_with_schema(&schema, &data, json)
            .is_ok_and(|again| is_same_data(&schema, &data, &again))
    };

    // Prefer the more readable JSON form that omits the type names of union values, but only if it encodes back to the
    // same data.
    let plain = schema
        .decode(&data, JsonForm::HumanReadable)
        .ok()
        .filter(becomes_the_same);
    let is_lossless = plain.is_some() || becomes_the_same(&exact);

    let text = plain.unwrap_or(exact).to_string();
    Some(EditableJson { text, is_lossless })
}

/// Encodes edited JSON text as a record key or value. `like` holds the original key or value, whose schema is reused.
///
/// # Errors
/// Returns the reason that the text does not match the schema.
pub(crate) fn encode_edited_json(
    reader: &mut SchemaRecordDecoder,
    text: &str,
    like: &[u8],
    header: Option<&[u8]>,
) -> Result<Vec<u8>, EditError> {
    let (schema, data) = reader
        .split_schema_and_payload(like, header)
        .map_err(EditError::SchemaUnavailable)?
        .ok_or(EditError::NoSchema)?;

    // Only Protobuf data starts with message indexes, which select the message type to encode.
    let message = wire_format::read_message_indexes(&data)
        .map(|(indexes, _)| indexes)
        .unwrap_or_default();
    let encoded = schema
        .encode_json_text(text.as_bytes(), &message)
        .map_err(EditError::Mismatch)?;

    if header.is_none()
        && let Some((id, _)) = wire_format::split_schema_id(like)
    {
        return Ok(wire_format::prefix_with_schema_id(id, &encoded));
    }

    // The original record identifies its schema and Protobuf message type in a header, so do not prefix the data
    // with a schema ID or message indexes.
    if let Schema::Protobuf(_) = &*schema
        && let Some((_, payload)) = wire_format::read_message_indexes(&encoded)
    {
        return Ok(payload.to_vec());
    }
    Ok(encoded)
}

/// Encodes `json` with `schema`. For Protobuf, uses the same message type as `like`, the original encoded data.
fn encode_with_schema(
    schema: &Schema,
    like: &[u8],
    json: &Value,
) -> Result<Vec<u8>, ValidationError> {
    match schema {
        Schema::Protobuf(schema) => {
            let (indexes, _) = wire_format::read_message_indexes(like).ok_or_else(|| {
                ValidationError("the original record has no Protobuf message index".to_owned())
            })?;
            Ok([
                wire_format::encode_message_indexes(&indexes),
                schema.encode(&indexes, json)?,
            ]
            .concat())
        }
        Schema::Avro(_) | Schema::Json(_) => schema.encode(json, JsonForm::HumanReadable),
    }
}

/// Returns whether two encodings hold the same data, ignoring the order of map entries.
fn is_same_data(schema: &Schema, left: &[u8], right: &[u8]) -> bool {
    if left == right {
        return true;
    }

    // Protobuf fields that are not in the schema do not appear in the JSON form, so detect them by comparing the
    // encoded lengths.
    if matches!(schema, Schema::Protobuf(_)) && left.len() != right.len() {
        return false;
    }

    let Ok(left_json) = schema.decode(left, JsonForm::Avro) else {
        return false;
    };
    schema.decode(right, JsonForm::Avro) == Ok(left_json)
}

#[cfg(test)]
mod tests {
    use super::{encode_edited_json, encode_with_schema, is_same_data, to_editable_json};
    use schema_formats::avro::JsonForm;
    use schema_formats::data::SchemaRecordDecoder;
    use schema_formats::registry::RegistryState;
    use schema_formats::{Schema, SchemaType, wire_format};
    use serde_json::json;

    const AVRO_SCHEMA: &str = r#"{"type":"record","name":"R","fields":[{"name":"id","type":"long"},
        {"name":"note","type":["null","string","bytes"]},{"name":"tags","type":{"type":"map","values":"int"}}]}"#;

    /// Creates a reader with one schema, registered under ID 7.
    fn reader_with_schema(kind: SchemaType, text: &str) -> SchemaRecordDecoder {
        let mut state = RegistryState::default();
        let key = json!({"keytype": "SCHEMA", "subject": "s", "version": 1, "magic": 1});
        let value = json!({"subject": "s", "version": 1, "id": 7, "schemaType": kind.name(), "schema": text, "deleted": false});
        state.apply(
            key.to_string().as_bytes(),
            Some(value.to_string().as_bytes()),
            types::Timestamp(0),
        );
        SchemaRecordDecoder::new(state)
    }

    #[test]
    fn editing_changes_only_the_edited_field() {
        let mut reader = reader_with_schema(SchemaType::Avro, AVRO_SCHEMA);
        let schema =
            Schema::parse(SchemaType::Avro, AVRO_SCHEMA, &[]).expect("the schema should parse");
        let record =
            json!({"id": 9_007_199_254_740_993_i64, "note": "a", "tags": {"x": 1, "y": 2}});
        let bytes = wire_format::prefix_with_schema_id(
            7,
            &schema
                .encode(&record, JsonForm::HumanReadable)
                .expect("the record should match the schema"),
        );
        let json = to_editable_json(&mut reader, &bytes, None)
            .expect("the bytes should reference a schema");
        assert!(
            json.is_lossless
                && json.text.contains("9007199254740993")
                && json.text.contains(r#""note":"a""#)
        );
        assert_eq!(
            encode_edited_json(&mut reader, &json.text, &bytes, None),
            Ok(bytes.clone())
        );
        let edited =
            encode_edited_json(&mut reader, &json.text.replace("993", "995"), &bytes, None)
                .expect("the record should match the schema");
        let again = schema
            .decode(&edited[5..], JsonForm::HumanReadable)
            .expect("Avro");
        assert_eq!(
            (again["id"].as_i64(), again["note"].as_str()),
            (Some(9_007_199_254_740_995), Some("a"))
        );
        assert!(encode_edited_json(&mut reader, r#"{"id":"x"}"#, &bytes, None).is_err());
        assert!(encode_edited_json(&mut reader, "{}", b"no schema", None).is_err());
    }

    #[test]
    fn ambiguous_union_value_includes_its_type_name() {
        let mut reader = reader_with_schema(SchemaType::Avro, AVRO_SCHEMA);
        let schema =
            Schema::parse(SchemaType::Avro, AVRO_SCHEMA, &[]).expect("the schema should parse");
        let record = json!({"id": 1, "note": {"bytes": "a"}, "tags": {}});
        let bytes = wire_format::prefix_with_schema_id(
            7,
            &schema
                .encode(&record, JsonForm::HumanReadable)
                .expect("the record should match the schema"),
        );
        let json = to_editable_json(&mut reader, &bytes, None)
            .expect("the bytes should reference a schema");
        assert!(
            json.is_lossless && json.text.contains(r#"{"bytes":"a"}"#),
            "{}",
            json.text
        );
        assert_eq!(
            encode_edited_json(&mut reader, &json.text, &bytes, None),
            Ok(bytes)
        );
    }

    #[test]
    fn unknown_protobuf_fields_are_reported_as_lossy() {
        let text = "syntax = \"proto3\"; message A { string a = 1; } message B { int64 b = 2; }";
        let mut reader = reader_with_schema(SchemaType::Protobuf, text);
        // `known` is the schema's second message type, `B`, with b = 5. The test then appends field 9, which is not in
        // the schema.
        let known = wire_format::prefix_with_schema_id(
            7,
            &[wire_format::encode_message_indexes(&[1]), vec![0x10, 5]].concat(),
        );
        let unknown = [known.clone(), vec![0x48, 1]].concat();
        assert!(
            to_editable_json(&mut reader, &known, None)
                .expect("the message should decode")
                .is_lossless
        );
        assert!(
            !to_editable_json(&mut reader, &unknown, None)
                .expect("the message should decode")
                .is_lossless
        );
        let edited = encode_edited_json(&mut reader, r#"{"b":"6"}"#, &known, None);
        assert_eq!(edited, Ok([&known[..known.len() - 1], &[6]].concat()));
    }

    #[test]
    fn records_with_different_field_values_are_not_the_same_data() {
        let schema =
            Schema::parse(SchemaType::Avro, AVRO_SCHEMA, &[]).expect("the schema should parse");
        let data = |id: i64| {
            encode_with_schema(&schema, &[], &json!({"id": id, "note": null, "tags": {}}))
                .expect("the record should match the schema")
        };
        assert!(
            is_same_data(&schema, &data(1), &data(1)) && !is_same_data(&schema, &data(1), &data(2))
        );
    }
}
