//! Infers the columns of an undeclared topic from sample records.

use crate::ast::DeclaredColumnRole;
use crate::formats::{Format, KeyOrValue, NameCase, Registry, SchemaOptions, SerdeLayout};
use crate::json::{InvalidJson, Reader};
use crate::source::{DeclaredColumn, PSEUDO_COLUMNS, Source};
use crate::types::Type;

/// The key and value of a sample record.
pub type SampleRecord<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

/// Infers a stream definition from a topic's sample records. The columns are the fields of the records' schemas or JSON
/// objects. If there are no such fields, the whole value becomes one text column.
pub(crate) fn infer_source(
    name: &str,
    topic: &str,
    samples: &[SampleRecord<'_>],
    registry: Option<&Registry>,
) -> Source {
    let (key, value) = infer_layouts(samples, registry);

    let mut columns = declare_columns(&key, &DeclaredColumnRole::Key);
    columns.extend(declare_columns(&value, &DeclaredColumnRole::Value));

    let with_schemas = |layout: SerdeLayout, side: KeyOrValue| {
        layout.with_schemas(registry, side.subject(topic), SchemaOptions::default())
    };
    Source {
        name: name.to_owned(),
        is_table: false,
        topic: topic.to_owned(),
        topic_settings: crate::TopicSettings::default(),
        is_read_only: false,
        is_view: false,
        view_columns: None,
        owns_topic: false,
        columns,
        key: with_schemas(key, KeyOrValue::Key),
        value: with_schemas(value, KeyOrValue::Value),
        window: None,
        time: None,
    }
}

/// Infers the layouts of the keys and of the values. No value column has the name of a key column or a pseudocolumn.
fn infer_layouts(
    samples: &[SampleRecord<'_>],
    registry: Option<&Registry>,
) -> (SerdeLayout, SerdeLayout) {
    let values: Vec<&[u8]> = samples.iter().filter_map(|(_, value)| *value).collect();
    let keys: Vec<&[u8]> = samples.iter().filter_map(|(key, _)| *key).collect();

    let registered = registry.and_then(|registry| infer_from_schemas(registry, &values));
    // Look up key schemas only if the values have registered schemas. A plain numeric key often starts with a zero byte
    // and could be mistaken for a schema ID prefix.
    let registered_key = match registry {
        Some(registry) if registered.is_some() => infer_from_schemas(registry, &keys),
        _ => None,
    };

    let mut value = infer_value_layout(registered, &values);
    value
        .columns
        .retain(|(name, _)| !PSEUDO_COLUMNS.contains(&name.as_str()));
    // Records outside the sample may have a fraction in a column that is inferred as an integer.
    value.rejects_fractions = value.format != Format::Kafka;
    // The types are only a guess, so a record that has others is not at fault.
    value.fails_on_type_mismatch = true;

    let key = infer_key_layout(registered_key, &keys, &value);
    value.columns.retain(|(name, _)| !has_column(&key, name));
    (key, value)
}

fn has_column(layout: &SerdeLayout, name: &str) -> bool {
    layout.columns.iter().any(|(column, _)| column == name)
}

fn declare_columns(layout: &SerdeLayout, role: &DeclaredColumnRole) -> Vec<DeclaredColumn> {
    layout
        .columns
        .iter()
        .map(|(name, ty)| DeclaredColumn {
            name: name.clone(),
            data_type: ty.clone(),
            role: role.clone(),
        })
        .collect()
}

/// Infers the format and columns of a topic's keys. A Protobuf key gets one column per field, as it would in
/// `CREATE STREAM`. Any other key becomes a single column.
fn infer_key_layout(
    registered: Option<(Format, Type)>,
    keys: &[&[u8]],
    value: &SerdeLayout,
) -> SerdeLayout {
    let (format, ty) = registered.unwrap_or_else(|| (Format::Kafka, key_type(keys)));
    let name = if has_column(value, "KEY") {
        "ROWKEY"
    } else {
        "KEY"
    };

    let columns = match ty {
        _ if keys.is_empty() => Vec::new(),
        Type::Struct(fields) if format.always_wraps_single_value() => fields.to_vec(),
        ty => vec![(name.to_owned(), ty)],
    };
    SerdeLayout::for_keys(format, columns)
}

fn infer_value_layout(registered: Option<(Format, Type)>, values: &[&[u8]]) -> SerdeLayout {
    let single = |ty: Type| vec![("VALUE".to_owned(), ty)];

    match registered {
        Some((format, Type::Struct(fields))) => SerdeLayout::new(format, fields.to_vec(), true),
        Some((format, ty)) => SerdeLayout::new(format, single(ty), false),
        None => match infer_fields(values) {
            Some(fields) => SerdeLayout::new(Format::Json, fields, true),
            None => SerdeLayout::new(Format::Kafka, single(infer_string_or_bytes(values)), true),
        },
    }
}

/// Infers the format and SQL type of sample keys or values from their registered schemas. Returns `None` if any sample
/// does not refer to a registered schema.
fn infer_from_schemas(registry: &Registry, samples: &[&[u8]]) -> Option<(Format, Type)> {
    let mut format = None;
    let mut merged_type = None;
    let mut texts = Vec::new();
    for sample in samples {
        let (codec, text) = registry.decode_to_json(sample, None)?;
        format.get_or_insert(codec.format_name());
        texts.push(text);

        let sample_type = codec.shape.to_type(NameCase::Upper);
        merged_type = match merged_type {
            Some(earlier) => Some(merge_types(&sample_type, &earlier)),
            None => Some(sample_type),
        };
    }
    let format = format?;
    let mut ty = merged_type?;

    // A JSON Schema does not have to list an object's properties. If it lists none, infer the fields from the sample
    // data.
    if format == "JSON_SR" && !matches!(ty, Type::Struct(_)) {
        let documents: Vec<&[u8]> = texts.iter().map(String::as_bytes).collect();
        if let Some(fields) = infer_fields(&documents) {
            ty = Type::Struct(fields.into());
        }
    }

    Some((Format::SchemaBased(format), ty))
}

fn infer_string_or_bytes(samples: &[&[u8]]) -> Type {
    if samples
        .iter()
        .all(|sample| std::str::from_utf8(sample).is_ok())
    {
        Type::String
    } else {
        Type::Bytes
    }
}

/// Infers the key type from sample keys. The type is a string if the keys are printable, a number if they look like the
/// output of Kafka's numeric serializers, and bytes otherwise.
fn key_type(keys: &[&[u8]]) -> Type {
    if keys.iter().all(|key| is_printable(key)) {
        Type::String
    } else if keys.iter().all(|key| key.len() == size_of::<i32>()) {
        Type::Int
    } else if keys.iter().all(|key| key.len() == size_of::<i64>()) {
        Type::BigInt
    } else {
        Type::Bytes
    }
}

fn is_printable(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control))
}

/// Infers columns by merging the fields of all sample JSON objects. Returns `None` if the samples are not JSON objects
/// or have no fields.
fn infer_fields(samples: &[&[u8]]) -> Option<Vec<(String, Type)>> {
    let mut ty = Type::Null;
    for sample in samples {
        let mut reader = Reader::new(std::str::from_utf8(sample).ok()?);
        if reader.peek() != b'{' {
            return None;
        }
        ty = merge_types(&ty, &infer_type(&mut reader, 0)?);
    }

    match null_to_string(&ty) {
        Type::Struct(fields) if !fields.is_empty() => Some(fields.to_vec()),
        _ => None,
    }
}

/// Returns a type that can hold the values of both types. Only the fields or elements whose types conflict become
/// strings. The fields of `b` come first.
fn merge_types(a: &Type, b: &Type) -> Type {
    match (a, b) {
        (Type::Array(a), Type::Array(b)) => Type::array(merge_types(a, b)),
        (Type::Struct(a), Type::Struct(b)) => {
            let mut fields = b.to_vec();
            for (name, ty) in a.iter() {
                match fields.iter_mut().find(|(known, _)| known == name) {
                    Some((_, known)) => *known = merge_types(ty, known),
                    None => fields.push((name.clone(), ty.clone())),
                }
            }
            Type::Struct(fields.into())
        }
        _ => a.common_supertype(b).unwrap_or(Type::String),
    }
}

/// Replaces the unknown type of values that were null in every sample with `STRING`.
fn null_to_string(ty: &Type) -> Type {
    match ty {
        Type::Null => Type::String,
        Type::Array(item) => Type::array(null_to_string(item)),
        Type::Struct(fields) => {
            let fields: Vec<(String, Type)> = fields
                .iter()
                .map(|(name, ty)| (name.clone(), null_to_string(ty)))
                .collect();
            Type::Struct(fields.into())
        }
        other => other.clone(),
    }
}

/// Maximum nesting depth. Deeper values are inferred as strings.
const MAX_DEPTH: u32 = 8;

/// Consumes a JSON value and returns its type, or `None` if it is invalid.
fn infer_type(reader: &mut Reader<'_>, depth: u32) -> Option<Type> {
    let first = reader.peek();
    if depth < MAX_DEPTH {
        match first {
            b'[' => return infer_array_type(reader, depth).ok(),
            b'{' => return infer_struct_type(reader, depth).ok(),
            _ => {}
        }
    }

    let raw = reader.skip().ok()?;
    Some(match first {
        b'n' => Type::Null,
        b't' | b'f' => Type::Boolean,
        b'-' | b'0'..=b'9' if raw.parse::<i64>().is_ok() => Type::BigInt,
        b'-' | b'0'..=b'9' => Type::Double,
        _ => Type::String,
    })
}

fn infer_array_type(reader: &mut Reader<'_>, depth: u32) -> Result<Type, InvalidJson> {
    let mut item_type = Type::Null;
    reader.for_each_element(|reader| {
        let element = infer_type(reader, depth + 1).ok_or(InvalidJson)?;
        item_type = merge_types(&item_type, &element);
        Ok(())
    })?;

    Ok(Type::array(item_type))
}

/// Infers a struct from an object. Of several fields whose names differ only in case, the first one counts.
fn infer_struct_type(reader: &mut Reader<'_>, depth: u32) -> Result<Type, InvalidJson> {
    let mut fields: Vec<(String, Type)> = Vec::new();
    reader.for_each_field(|name, reader| {
        let ty = infer_type(reader, depth + 1).ok_or(InvalidJson)?;
        let name = name.to_uppercase();
        if !fields.iter().any(|(known, _)| *known == name) {
            fields.push((name, ty));
        }
        Ok(())
    })?;

    Ok(Type::Struct(fields.into()))
}

#[cfg(test)]
mod tests {
    use super::infer_source;

    /// Regression test: a sample was ignored entirely if one of its fields was null or had a different type.
    #[test]
    fn fraction_is_seen_in_sample_with_conflicting_field() {
        let first: &[u8] = br#"{"price": 1, "n": 1, "id": 1}"#;
        let second: &[u8] = br#"{"price": 1.5, "n": null, "id": "a"}"#;
        let found = infer_source("S", "s", &[(None, Some(first)), (None, Some(second))], None);
        assert_eq!(
            found.format_columns(),
            "`PRICE` DOUBLE, `N` BIGINT, `ID` STRING"
        );
    }

    #[test]
    fn later_fraction_is_not_truncated_in_inferred_column() {
        let inferred = infer_source("S", "s", &[(None, Some(br#"{"n": 1}"#))], None);
        let mut catalog = crate::Catalog::new(|| 0);
        catalog
            .restore(&inferred.to_create_statement())
            .expect("the declaration should restore");
        for source in [&inferred, &**catalog.source("S").expect("restored")] {
            let is_readable = |text: &str| {
                source
                    .value
                    .decode(text.as_bytes(), |_| true, |_, _| ())
                    .is_some()
            };
            assert_eq!(
                [r#"{"n": 2.0}"#, r#"{"n": 2.5}"#].map(is_readable),
                [true, false]
            );
        }
    }

    #[test]
    fn columns_are_inferred_from_samples() {
        let value = br#"{"city": "Ulm", "n": 3, "at": {"x": 1.5}, "tags": ["a"], "none": null}"#;
        let found = infer_source(
            "RIDES",
            "rides",
            &[
                (Some(b"k1"), Some(value)),
                (Some(b"k2"), Some(br#"{"n": 1}"#)),
            ],
            None,
        );
        let expected = "`KEY` STRING KEY, `CITY` STRING, `N` BIGINT, `AT` STRUCT<`X` DOUBLE>, `TAGS` ARRAY<STRING>, `NONE` STRING";
        let mut columns: Vec<&str> = expected.split(", ").collect();
        columns.sort_unstable();
        let schema = found.format_columns();
        let mut guessed: Vec<&str> = schema.split(", ").collect();
        guessed.sort_unstable();
        assert_eq!(guessed, columns);
        assert_eq!(
            infer_source("L", "l", &[(None, Some(b"a line"))], None).format_columns(),
            "`VALUE` STRING"
        );
        assert_eq!(
            infer_source("L", "l", &[(Some(&[0, 0, 0, 1]), Some(b"[1]"))], None).format_columns(),
            "`KEY` INTEGER KEY, `VALUE` STRING"
        );
    }
}
