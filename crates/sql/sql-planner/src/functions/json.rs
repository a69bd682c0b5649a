//! Functions on JSON strings.

use crate::functions::arguments::{str_arg, total_len};
use crate::functions::definition::Function;
use crate::json::{Reader, TimeFormat, strip_whitespace, write_string, write_value};
use crate::types::Type;
use crate::value::Value;

pub(super) const JSON_FUNCTIONS: &[Function] = &[
    Function::new(
        "EXTRACTJSONFIELD",
        "STRING, STRING -> STRING",
        "the value at a JSON path such as $.items[0].name",
        |a, _| raw_json_to_text(extract_path(str_arg(a, 0), str_arg(a, 1))?),
    ),
    Function::new(
        "IS_JSON_STRING",
        "STRING -> BOOLEAN",
        "whether a string is valid JSON",
        |a, _| {
            let mut reader = Reader::new(str_arg(a, 0));
            Some((reader.skip().is_ok() && reader.is_at_end()).into())
        },
    ),
    Function::new(
        "JSON_ARRAY_CONTAINS",
        "STRING, T -> BOOLEAN",
        "whether a JSON array contains a value",
        |a, _| {
            let of = match &a[1] {
                Value::Text(_) => Type::String,
                Value::Boolean(_) => Type::Boolean,
                Value::Int(_) => Type::Int,
                Value::BigInt(_) => Type::BigInt,
                _ => Type::Double,
            };
            let mut wanted = String::new();
            write_value(&a[1], &of, TimeFormat::Numeric, &mut wanted);
            Some(
                parse_array_items(str_arg(a, 0))?
                    .iter()
                    .any(|item| strip_whitespace(item) == wanted)
                    .into(),
            )
        },
    )
    .accepting_null(),
    Function::new(
        "JSON_ARRAY_LENGTH",
        "STRING -> INT",
        "the length of a JSON array",
        |a, _| Some(Value::Int(parse_array_items(str_arg(a, 0))?.len() as i32)),
    ),
    Function::new(
        "JSON_ITEMS",
        "STRING -> ARRAY<STRING>",
        "the items of an array, each as JSON",
        |a, _| {
            Some(
                parse_array_items(str_arg(a, 0))?
                    .into_iter()
                    .map(|item| Value::from(strip_whitespace(item)))
                    .collect::<Vec<_>>()
                    .into(),
            )
        },
    ),
    Function::new(
        "JSON_KEYS",
        "STRING -> ARRAY<STRING>",
        "the keys of a JSON object",
        |a, _| {
            Some(
                parse_object_fields(str_arg(a, 0))?
                    .into_iter()
                    .map(|(name, _)| Value::from(name))
                    .collect::<Vec<_>>()
                    .into(),
            )
        },
    ),
    Function::new(
        "JSON_RECORDS",
        "STRING -> MAP<STRING, STRING>",
        "the keys and values of a JSON object, as a map",
        |a, _| {
            let pair = |(name, raw): (String, &str)| Some((name.into(), raw_json_to_text(raw)?));
            Some(Value::map(
                parse_object_fields(str_arg(a, 0))?
                    .into_iter()
                    .filter_map(pair),
            ))
        },
    ),
    Function::new(
        "JSON_CONCAT",
        "STRING, STRING.. -> STRING",
        "concatenates JSON arrays or objects",
        |a, _| concat(a),
    )
    .with_size_estimator(total_len),
];

/// Converts a raw JSON value to text. Strings are unquoted, and `null` yields `None`.
fn raw_json_to_text(raw: &str) -> Option<Value> {
    match raw.as_bytes().first()? {
        b'"' => Some(Value::from(&*Reader::new(raw).read_string().ok()?)),
        b'n' => None,
        _ => Some(strip_whitespace(raw).into()),
    }
}

fn parse_array_items(text: &str) -> Option<Vec<&str>> {
    let mut items = Vec::new();
    let read = Reader::new(text).for_each_element(|reader| {
        items.push(reader.skip()?);
        Ok(())
    });
    read.ok().map(|()| items)
}

fn parse_object_fields(text: &str) -> Option<Vec<(String, &str)>> {
    let mut fields = Vec::new();
    let read = Reader::new(text).for_each_field(|name, reader| {
        fields.push((name.to_owned(), reader.skip()?));
        Ok(())
    });
    read.ok().map(|()| fields)
}

/// Returns the raw JSON at a path such as `$.name[0]`.
fn extract_path<'a>(text: &'a str, path: &str) -> Option<&'a str> {
    let mut selected = Reader::new(text).skip().ok()?;
    let mut rest = path.strip_prefix('$')?;

    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix('[') {
            let (subscript, after) = after.split_once(']')?;
            selected = find_subscript(selected, subscript)?;
            rest = after;
        } else {
            let after = rest.strip_prefix('.')?;
            let end = after.find(['.', '[']).unwrap_or(after.len());
            selected = find_field(selected, &after[..end])?;
            rest = &after[end..];
        }
    }

    Some(selected)
}

/// Returns the field that a quoted subscript names, or the array item at an unquoted index.
fn find_subscript<'a>(text: &'a str, subscript: &str) -> Option<&'a str> {
    let unquoted = subscript.trim_matches(['\'', '"']);
    if unquoted.len() < subscript.len() {
        return find_field(text, unquoted);
    }

    let index: usize = subscript.parse().ok()?;
    parse_array_items(text)?.get(index).copied()
}

fn find_field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    parse_object_fields(text)?
        .into_iter()
        .find(|(known, _)| known == name)
        .map(|(_, raw)| raw)
}

/// Concatenates JSON arrays, or merges JSON objects. Returns `None` unless the arguments are all of one of these kinds.
fn concat(arguments: &[Value]) -> Option<Value> {
    let texts: Vec<&str> = arguments.iter().filter_map(Value::as_str).collect();

    let arrays: Option<Vec<Vec<&str>>> = texts.iter().map(|text| parse_array_items(text)).collect();
    match arrays {
        Some(arrays) => Some(format!("[{}]", arrays.concat().join(",")).into()),
        None => merge_objects(&texts),
    }
}

/// Merges JSON objects. A later field replaces an earlier one with the same name, and goes to the end.
fn merge_objects(texts: &[&str]) -> Option<Value> {
    let objects: Option<Vec<_>> = texts.iter().map(|text| parse_object_fields(text)).collect();

    let mut merged: Vec<(String, &str)> = Vec::new();
    for (name, raw) in objects?.into_iter().flatten() {
        merged.retain(|(earlier, _)| *earlier != name);
        merged.push((name, raw));
    }

    let mut text = String::from("{");
    for (index, (name, raw)) in merged.iter().enumerate() {
        if index > 0 {
            text.push(',');
        }
        write_string(name, &mut text);
        text.push(':');
        text.push_str(raw);
    }
    text.push('}');

    Some(text.into())
}
