//! Infers the columns of an undeclared topic from sample records.
//!
//! The format is the one that at least half of the non-empty values have. The other samples contribute nothing, and
//! queries skip such records as unreadable.

use crate::ast::DeclaredColumnRole;
use crate::error::FormatError;
use crate::formats::{
    Format, KeyOrValue, NameCase, Registry, SchemaOptions, SchemaReference, SerdeLayout, frame,
    last_header,
};
use crate::json::{InvalidJson, Reader};
use crate::source::{DeclaredColumn, PSEUDO_COLUMNS, Source};
use crate::types::Type;
use std::borrow::Cow;
use streams_dsl::Headers;

/// A record from which columns are inferred.
#[derive(Clone, Debug, Default)]
pub struct SampleRecord {
    /// The key, or `None` if it is null.
    pub key: Option<Vec<u8>>,
    /// The value, or `None` if it is null.
    pub value: Option<Vec<u8>>,
    /// The headers, which can name the schemas.
    pub headers: Headers,
}

impl SampleRecord {
    /// Creates a sample without headers.
    #[must_use]
    pub fn new(key: Option<&[u8]>, value: Option<&[u8]>) -> SampleRecord {
        SampleRecord {
            key: key.map(<[u8]>::to_vec),
            value: value.map(<[u8]>::to_vec),
            headers: Headers::default(),
        }
    }

    /// Returns the key or the value, preceded by the header that names its schema if there is one.
    fn framed(&self, side: KeyOrValue) -> Option<Cow<'_, [u8]>> {
        let data = match side {
            KeyOrValue::Key => self.key.as_deref()?,
            KeyOrValue::Value => self.value.as_deref()?,
        };

        Some(frame(
            data,
            last_header(&self.headers, side.schema_header()),
        ))
    }
}

/// How the values of a topic are encoded.
#[derive(Clone, Copy)]
enum ValueEncoding<'a> {
    /// With schemas from this registry.
    Registered(&'a Registry),
    JsonObjects,
    Unstructured,
}

impl ValueEncoding<'_> {
    /// Returns whether a query could read the value of `sample`. A tombstone is readable in every encoding.
    fn can_read(self, sample: &SampleRecord) -> bool {
        match self {
            ValueEncoding::Registered(registry) => sample
                .framed(KeyOrValue::Value)
                .is_none_or(|value| registry.decode_to_json(&value, None).is_some()),
            ValueEncoding::JsonObjects => sample
                .value
                .as_deref()
                .is_none_or(|value| infer_object(value).is_some()),
            ValueEncoding::Unstructured => true,
        }
    }
}

/// Infers a stream definition from a topic's sample records. The columns are the fields of the records' schemas or JSON
/// objects. If there are no such fields, the whole value becomes one text column. Fails if the values refer to schemas
/// and the registry cannot be queried.
pub(crate) fn infer_source(
    name: &str,
    topic: &str,
    samples: &[SampleRecord],
    registry: Option<&Registry>,
) -> Result<Source, FormatError> {
    let encoding = choose_encoding(samples, registry)?;
    let (key, value) = infer_layouts(samples, encoding);

    let mut columns = declare_columns(&key, &DeclaredColumnRole::Key);
    columns.extend(declare_columns(&value, &DeclaredColumnRole::Value));

    let with_schemas = |layout: SerdeLayout, side: KeyOrValue| {
        layout.with_schemas(registry, side.subject(topic), SchemaOptions::default())
    };
    Ok(Source {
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
    })
}

/// Returns the encoding that at least half of the non-empty values have.
fn choose_encoding<'a>(
    samples: &[SampleRecord],
    registry: Option<&'a Registry>,
) -> Result<ValueEncoding<'a>, FormatError> {
    let mut values = Vec::new();
    let mut json_count = 0;
    for sample in samples {
        if let Some(value) = sample.framed(KeyOrValue::Value)
            && !value.is_empty()
        {
            values.push(value);
            json_count += usize::from(ValueEncoding::JsonObjects.can_read(sample));
        }
    }
    let required = values.len().div_ceil(2).max(1);

    // JSON objects can be read without the schema that a header names.
    if let Some(registry) = registry
        && json_count < values.len()
        && has_registered_values(registry, &values, required)?
    {
        return Ok(ValueEncoding::Registered(registry));
    }

    Ok(if json_count >= required {
        ValueEncoding::JsonObjects
    } else {
        ValueEncoding::Unstructured
    })
}

/// Returns whether at least `required` of the framed `values` were written with registered schemas.
fn has_registered_values(
    registry: &Registry,
    values: &[Cow<'_, [u8]>],
    required: usize,
) -> Result<bool, FormatError> {
    // A stray record that only looks as if it had a schema must not make a topic depend on the registry.
    let candidates: Vec<&[u8]> = values
        .iter()
        .map(|value| &**value)
        .filter(|value| SchemaReference::split(value).is_some())
        .collect();

    let mut possible = candidates.len();
    for value in candidates {
        if possible < required {
            break;
        }

        registry.fetch_schema_for(value)?;
        if registry.decode_to_json(value, None).is_none() {
            possible -= 1;
        }
    }
    Ok(possible >= required)
}

/// Infers the layouts of the keys and of the values. No value column has the name of a key column or a pseudocolumn.
fn infer_layouts(
    samples: &[SampleRecord],
    encoding: ValueEncoding<'_>,
) -> (SerdeLayout, SerdeLayout) {
    let samples: Vec<&SampleRecord> = samples
        .iter()
        .filter(|sample| encoding.can_read(sample))
        .collect();
    let values: Vec<&[u8]> = samples
        .iter()
        .filter_map(|sample| sample.value.as_deref())
        .collect();
    let keys: Vec<&[u8]> = samples
        .iter()
        .filter_map(|sample| sample.key.as_deref())
        .collect();

    // Look up key schemas only if the values have registered schemas. A plain numeric key often starts with a zero byte
    // and could be mistaken for a schema ID prefix.
    let registered = |side: KeyOrValue| match encoding {
        ValueEncoding::Registered(registry) => infer_from_schemas(registry, &samples, side),
        ValueEncoding::JsonObjects | ValueEncoding::Unstructured => None,
    };

    let mut value = infer_value_layout(registered(KeyOrValue::Value), &values);
    value
        .columns
        .retain(|(name, _)| !PSEUDO_COLUMNS.contains(&name.as_str()));
    // This is the default, but Thalweg 0.1.0 would truncate if it read the stored declaration without the option.
    value.truncates_fractions = (value.format != Format::Kafka).then_some(false);
    // The types are only a guess, so a record that has others is not at fault.
    value.fails_on_type_mismatch = true;

    let key = infer_key_layout(registered(KeyOrValue::Key), &keys, &value);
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
fn infer_from_schemas(
    registry: &Registry,
    samples: &[&SampleRecord],
    side: KeyOrValue,
) -> Option<(Format, Type)> {
    let mut format = None;
    let mut merged_type = None;
    let mut texts = Vec::new();
    for framed in samples.iter().filter_map(|sample| sample.framed(side)) {
        let (codec, text) = registry.decode_to_json(&framed, None)?;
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
        ty = merge_types(&ty, &infer_object(sample)?);
    }

    match null_to_string(&ty) {
        Type::Struct(fields) if !fields.is_empty() => Some(fields.to_vec()),
        _ => None,
    }
}

/// Returns the type of a JSON object, or `None` for any other bytes.
fn infer_object(bytes: &[u8]) -> Option<Type> {
    let mut reader = Reader::new(std::str::from_utf8(bytes).ok()?);
    if reader.peek() != b'{' {
        return None;
    }

    infer_type(&mut reader, 0)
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
    use super::{SampleRecord, Source, infer_source};

    type KeyAndValue<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

    fn infer(samples: &[KeyAndValue<'_>]) -> Source {
        let samples: Vec<SampleRecord> = samples
            .iter()
            .map(|(key, value)| SampleRecord::new(*key, *value))
            .collect();
        infer_source("S", "s", &samples, None).expect("no registry is asked")
    }

    #[test]
    fn stray_records_among_the_samples_do_not_remove_the_columns() {
        let object: KeyAndValue<'_> = (Some(b"k"), Some(br#"{"n": 1}"#));
        let empty: KeyAndValue<'_> = (None, Some(b""));

        for stray in [&b""[..], b"garbage", br#"{"n": "#, b"[1]", b"\xff\x00"] {
            let samples = [(Some(&b"\xff"[..]), Some(stray)), empty, empty, object];
            assert_eq!(
                infer(&samples).format_columns(),
                "`KEY` STRING KEY, `N` BIGINT"
            );
        }

        let line: KeyAndValue<'_> = (Some(b"k"), Some(b"a line"));
        assert_eq!(
            infer(&[line, object, line]).format_columns(),
            "`KEY` STRING KEY, `VALUE` STRING"
        );
    }

    /// Regression test: a sample was ignored entirely if one of its fields was null or had a different type.
    #[test]
    fn fraction_is_seen_in_sample_with_conflicting_field() {
        let first: &[u8] = br#"{"price": 1, "n": 1, "id": 1}"#;
        let second: &[u8] = br#"{"price": 1.5, "n": null, "id": "a"}"#;
        let found = infer(&[(None, Some(first)), (None, Some(second))]);
        assert_eq!(
            found.format_columns(),
            "`PRICE` DOUBLE, `N` BIGINT, `ID` STRING"
        );
    }

    #[test]
    fn later_fraction_is_not_truncated_in_inferred_column() {
        let inferred = infer(&[(None, Some(br#"{"n": 1}"#))]);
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
        let found = infer(&[
            (Some(b"k1"), Some(value)),
            (Some(b"k2"), Some(br#"{"n": 1}"#)),
        ]);
        let expected = "`KEY` STRING KEY, `CITY` STRING, `N` BIGINT, `AT` STRUCT<`X` DOUBLE>, `TAGS` ARRAY<STRING>, `NONE` STRING";
        let mut columns: Vec<&str> = expected.split(", ").collect();
        columns.sort_unstable();
        let schema = found.format_columns();
        let mut guessed: Vec<&str> = schema.split(", ").collect();
        guessed.sort_unstable();
        assert_eq!(guessed, columns);
        assert_eq!(
            infer(&[(None, Some(b"a line"))]).format_columns(),
            "`VALUE` STRING"
        );
        assert_eq!(
            infer(&[(Some(&[0, 0, 0, 1]), Some(b"[1]"))]).format_columns(),
            "`KEY` INTEGER KEY, `VALUE` STRING"
        );
    }
}
