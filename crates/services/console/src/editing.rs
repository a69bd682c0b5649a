//! Keys and values that name a schema, as JSON that people edit and that becomes such bytes again.

use schema_formats::avro::Form;
use schema_formats::data::Reader;
use schema_formats::{Invalid, Schema, wire};
use serde_json::Value;

/// JSON for an editor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Editable {
    pub(crate) text: String,
    /// Whether it says all that the bytes do. Protobuf's JSON leaves out fields that the schema does not know.
    pub(crate) is_whole: bool,
}

/// A part of a record as JSON for an editor; `None` for one that names no schema. `header` is the record's header with
/// the part's schema, if it has one.
pub(crate) fn editable(reader: &mut Reader, bytes: &[u8], header: Option<&[u8]>) -> Option<Editable> {
    let (schema, data) = reader.split(bytes, header).ok()??;
    if let Schema::Json(_) = &*schema {
        return Some(Editable { text: String::from_utf8(data).ok()?, is_whole: true });
    }
    let exact = schema.decode(&data, Form::Exact).ok()?;
    let becomes_the_same =
        |json: &Value| encode(&schema, &data, json).is_ok_and(|again| is_same(&schema, &data, &again));
    // Unions are easier to read without the names of their types, where each value fits one of them only.
    let plain = schema.decode(&data, Form::People).ok().filter(becomes_the_same);
    let is_whole = plain.is_some() || becomes_the_same(&exact);
    Some(Editable { text: plain.unwrap_or(exact).to_string(), is_whole })
}

/// The bytes for an edited text, in the schema that the original `like` names.
///
/// # Errors
/// Why the text does not fit the schema.
pub(crate) fn rewrite(reader: &mut Reader, text: &str, like: &[u8], header: Option<&[u8]>) -> Result<Vec<u8>, String> {
    let named = reader.split(like, header).map_err(|Invalid(why)| why)?;
    let (schema, data) = named.ok_or("the original record names no schema that is registered")?;
    let json: Value = serde_json::from_str(text).map_err(|error| format!("it is no JSON: {error}"))?;
    let encoded = match &*schema {
        // The text itself is the data: its numbers keep every digit.
        Schema::Json(schema) => schema.validate(&json).map(|()| text.as_bytes().to_vec()),
        _ => encode(&schema, &data, &json),
    };
    let encoded = encoded.map_err(|Invalid(why)| why)?;
    match (header, wire::unframe(like)) {
        (None, Some((id, _))) => Ok(wire::frame(id, &encoded)),
        // The header names the message, too.
        _ => Ok(match (&*schema, wire::take_indexes(&encoded)) {
            (Schema::Protobuf(_), Some((_, message))) => message.to_vec(),
            _ => encoded,
        }),
    }
}

/// Data of the same schema, and in Protobuf of the same message, as `like`.
fn encode(schema: &Schema, like: &[u8], json: &Value) -> Result<Vec<u8>, Invalid> {
    match schema {
        Schema::Protobuf(schema) => {
            let (place, _) =
                wire::take_indexes(like).ok_or_else(|| Invalid("it has no Protobuf message index".to_owned()))?;
            Ok([wire::indexes(&place), schema.encode(&place, json)?].concat())
        }
        Schema::Avro(_) | Schema::Json(_) => schema.encode(json, Form::People),
    }
}

/// Whether both say the same. The order of a map's entries says nothing.
fn is_same(schema: &Schema, one: &[u8], other: &[u8]) -> bool {
    let exact = |data| schema.decode(data, Form::Avro);
    // Fields that the schema does not know are in no JSON, but they take room.
    let has_unknown = matches!(schema, Schema::Protobuf(_)) && one.len() != other.len();
    one == other || (!has_unknown && exact(one).is_ok_and(|one| exact(other) == Ok(one)))
}

#[cfg(test)]
mod tests {
    use super::{editable, encode, is_same, rewrite};
    use schema_formats::avro::Form;
    use schema_formats::data::Reader;
    use schema_formats::registry::State;
    use schema_formats::{Schema, SchemaType, wire};
    use serde_json::json;

    const AVRO: &str = r#"{"type":"record","name":"R","fields":[{"name":"id","type":"long"},
        {"name":"note","type":["null","string","bytes"]},{"name":"tags","type":{"type":"map","values":"int"}}]}"#;

    /// A reader that knows a schema by the id 7.
    fn reader(kind: SchemaType, text: &str) -> Reader {
        let mut state = State::default();
        let key = json!({"keytype": "SCHEMA", "subject": "s", "version": 1, "magic": 1});
        let value =
            json!({"subject": "s", "version": 1, "id": 7, "schemaType": kind.name(), "schema": text, "deleted": false});
        state.apply(key.to_string().as_bytes(), Some(value.to_string().as_bytes()), types::Timestamp(0));
        Reader::new(state)
    }

    #[test]
    fn only_what_is_edited_changes() {
        let mut reader = reader(SchemaType::Avro, AVRO);
        let schema = Schema::parse(SchemaType::Avro, AVRO, &[]).expect("a schema");
        let record = json!({"id": 9_007_199_254_740_993_i64, "note": "a", "tags": {"x": 1, "y": 2}});
        let bytes = wire::frame(7, &schema.encode(&record, Form::People).expect("it fits"));
        let shown = editable(&mut reader, &bytes, None).expect("it names a schema");
        assert!(shown.is_whole && shown.text.contains("9007199254740993") && shown.text.contains(r#""note":"a""#));
        assert_eq!(rewrite(&mut reader, &shown.text, &bytes, None), Ok(bytes.clone()));
        let edited = rewrite(&mut reader, &shown.text.replace("993", "995"), &bytes, None).expect("it fits");
        let again = schema.decode(&edited[5..], Form::People).expect("Avro");
        assert_eq!((again["id"].as_i64(), again["note"].as_str()), (Some(9_007_199_254_740_995), Some("a")));
        assert!(rewrite(&mut reader, r#"{"id":"x"}"#, &bytes, None).is_err());
        assert!(rewrite(&mut reader, "{}", b"no schema", None).is_err());
    }

    #[test]
    fn a_union_names_its_type_where_the_value_would_become_another() {
        let mut reader = reader(SchemaType::Avro, AVRO);
        let schema = Schema::parse(SchemaType::Avro, AVRO, &[]).expect("a schema");
        let record = json!({"id": 1, "note": {"bytes": "a"}, "tags": {}});
        let bytes = wire::frame(7, &schema.encode(&record, Form::People).expect("it fits"));
        let shown = editable(&mut reader, &bytes, None).expect("it names a schema");
        assert!(shown.is_whole && shown.text.contains(r#"{"bytes":"a"}"#), "{}", shown.text);
        assert_eq!(rewrite(&mut reader, &shown.text, &bytes, None), Ok(bytes));
    }

    #[test]
    fn fields_that_a_protobuf_schema_does_not_know_are_told_of() {
        let text = "syntax = \"proto3\"; message A { string a = 1; } message B { int64 b = 2; }";
        let mut reader = reader(SchemaType::Protobuf, text);
        // The second message with b = 5, and the same with a field 9.
        let known = wire::frame(7, &[wire::indexes(&[1]), vec![0x10, 5]].concat());
        let unknown = [known.clone(), vec![0x48, 1]].concat();
        assert!(editable(&mut reader, &known, None).expect("a message").is_whole);
        assert!(!editable(&mut reader, &unknown, None).expect("a message").is_whole);
        let edited = rewrite(&mut reader, r#"{"b":"6"}"#, &known, None);
        assert_eq!(edited, Ok([&known[..known.len() - 1], &[6]].concat()));
    }

    #[test]
    fn what_is_not_the_same_is_seen() {
        let schema = Schema::parse(SchemaType::Avro, AVRO, &[]).expect("a schema");
        let data = |id: i64| encode(&schema, &[], &json!({"id": id, "note": null, "tags": {}})).expect("it fits");
        assert!(is_same(&schema, &data(1), &data(1)) && !is_same(&schema, &data(1), &data(2)));
    }
}
