//! Encodes JSON in Avro's binary encoding. A union value may use Avro's tagged form, `{"string": "x"}`, or be bare, in
//! which case the first matching branch is used.

use super::logical_type::LogicalType;
use super::{JsonForm, MAX_DEPTH, NamedTypeBody, Schema, TypeKind, TypeNode};
use crate::parsing::ValidationError;
use serde_json::Value as Json;

/// Maximum number of values that the encoder tries to encode for one input. Without a limit, recursive defaults or
/// unions of similar types could make encoding run indefinitely.
const VALUES_MAX: usize = 10_000_000;

pub(super) fn encode(
    schema: &Schema,
    json: &Json,
    form: JsonForm,
) -> Result<Vec<u8>, ValidationError> {
    let mut encoder = Encoder {
        schema,
        form,
        remaining_value_budget: VALUES_MAX,
        out: Vec::new(),
    };
    encoder.write_value(&schema.root, json, 0)?;
    Ok(encoder.out)
}

/// Encodes a field's default, which the schema gives as JSON.
pub(super) fn encode_default(
    schema: &Schema,
    node: &TypeNode,
    json: &Json,
) -> Result<Vec<u8>, ValidationError> {
    let mut encoder = Encoder {
        schema,
        form: JsonForm::Avro,
        remaining_value_budget: VALUES_MAX,
        out: Vec::new(),
    };
    encoder.write_value(node, json, 0)?;
    Ok(encoder.out)
}

struct Encoder<'a> {
    schema: &'a Schema,
    form: JsonForm,
    remaining_value_budget: usize,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn write_value(
        &mut self,
        node: &TypeNode,
        json: &Json,
        depth: usize,
    ) -> Result<(), ValidationError> {
        if depth > MAX_DEPTH {
            return Err(ValidationError(format!(
                "values are nested more than {MAX_DEPTH} levels deep"
            )));
        }
        self.remaining_value_budget =
            self.remaining_value_budget.checked_sub(1).ok_or_else(|| {
                ValidationError(format!("the data has more than {VALUES_MAX} values"))
            })?;
        let carried = match self.form.is_human_readable() {
            true => LogicalType::from_node(self.schema, node).parse_human_readable(json)?,
            false => None,
        };
        let json = carried.as_ref().unwrap_or(json);
        let mismatch = || {
            ValidationError(format!(
                "expected {}, found {}",
                node.name(self.schema),
                truncated_json_text(json)
            ))
        };
        match (&node.kind, json) {
            (TypeKind::Null, Json::Null) => {}
            (TypeKind::Boolean, Json::Bool(value)) => self.out.push(u8::from(*value)),
            (TypeKind::Int, _) => {
                let value = json_to_integer(json)
                    .and_then(|value| i32::try_from(value).ok())
                    .ok_or_else(mismatch)?;
                self.write_long(i64::from(value));
            }
            (TypeKind::Long, _) => {
                let value = json_to_integer(json).ok_or_else(mismatch)?;
                self.write_long(value);
            }
            (TypeKind::Float, _) => {
                let value = json_to_float(json).ok_or_else(mismatch)? as f32;
                self.out.extend(value.to_le_bytes());
            }
            (TypeKind::Double, _) => {
                let value = json_to_float(json).ok_or_else(mismatch)?;
                self.out.extend(value.to_le_bytes());
            }
            (TypeKind::String, Json::String(text)) => self.write_bytes(text.as_bytes()),
            (TypeKind::Bytes, Json::String(text)) => {
                let bytes = bytes_from_json_string(text).ok_or_else(mismatch)?;
                self.write_bytes(&bytes);
            }
            (TypeKind::Array(inner), Json::Array(items)) => {
                self.write_block(items.len(), |encoder| {
                    items
                        .iter()
                        .try_for_each(|item| encoder.write_value(inner, item, depth + 1))
                })?;
            }
            (TypeKind::Map(inner), Json::Object(entries)) => {
                self.write_block(entries.len(), |encoder| {
                    entries.iter().try_for_each(|(key, value)| {
                        encoder.write_bytes(key.as_bytes());
                        encoder.write_value(inner, value, depth + 1)
                    })
                })?;
            }
            (TypeKind::Union(branches), _) => self.write_union(branches, json, depth)?,
            (TypeKind::Named(index), _) => self.write_named(*index, json, depth, mismatch)?,
            _ => return Err(mismatch()),
        }
        Ok(())
    }

    fn write_named(
        &mut self,
        name_index: usize,
        json: &Json,
        depth: usize,
        mismatch: impl Fn() -> ValidationError,
    ) -> Result<(), ValidationError> {
        let schema = self.schema;
        match (&schema.names[name_index].body, json) {
            (NamedTypeBody::Record { fields, .. }, Json::Object(object)) => {
                if let Some(unknown) = object
                    .keys()
                    .find(|key| !fields.iter().any(|field| field.name == **key))
                {
                    let name = schema.names[name_index].name.full_name();
                    return Err(ValidationError(format!(
                        "record {name} has no field \"{unknown}\""
                    )));
                }
                for field in fields {
                    // If the field is missing, use its default. Defaults are written in the schema, so they always use
                    // Avro's JSON encoding, whatever form the input uses.
                    let default = || {
                        field
                            .default
                            .as_ref()
                            .map(|default| (default, JsonForm::Avro))
                    };
                    let value = object
                        .get(&field.name)
                        .map(|value| (value, self.form))
                        .or_else(default);
                    let (value, form) = value.ok_or_else(|| {
                        ValidationError(format!("field \"{}\" is missing", field.name))
                    })?;
                    let outer = std::mem::replace(&mut self.form, form);
                    let written = self.write_value(&field.node, value, depth + 1);
                    self.form = outer;
                    written.map_err(|ValidationError(reason)| {
                        ValidationError(format!("field \"{}\": {reason}", field.name))
                    })?;
                }
                Ok(())
            }
            (NamedTypeBody::Enum { symbols, .. }, Json::String(symbol)) => {
                let index = symbols.iter().position(|known| known == symbol);
                let index = index.ok_or_else(|| {
                    ValidationError(format!("{json} is not one of {}", symbols.join(", ")))
                })?;
                self.write_long(index as i64);
                Ok(())
            }
            (NamedTypeBody::Fixed { size }, Json::String(text)) => {
                let bytes = bytes_from_json_string(text)
                    .filter(|bytes| bytes.len() == *size)
                    .ok_or_else(mismatch)?;
                self.out.extend(bytes);
                Ok(())
            }
            _ => Err(mismatch()),
        }
    }

    fn write_union(
        &mut self,
        branches: &[TypeNode],
        json: &Json,
        depth: usize,
    ) -> Result<(), ValidationError> {
        let start = self.out.len();
        let tagged = json
            .as_object()
            .filter(|object| object.len() == 1)
            .and_then(|object| object.iter().next());
        if let Some((tag, inner)) = tagged
            && let Some(index) = branches
                .iter()
                .position(|branch| branch.name(self.schema) == *tag)
        {
            self.write_long(index as i64);
            if self.write_value(&branches[index], inner, depth + 1).is_ok() {
                return Ok(());
            }
            // The object is not a valid tagged union value, but it may be a map or record whose only key happens to
            // equal a branch name. Discard the partial output and try it as a bare value.
            self.out.truncate(start);
        }
        let mut reasons = Vec::new();
        for (index, branch) in branches.iter().enumerate() {
            self.write_long(index as i64);
            match self.write_value(branch, json, depth + 1) {
                Ok(()) => return Ok(()),
                Err(ValidationError(reason)) => reasons.push(reason),
            }
            self.out.truncate(start);
        }
        Err(ValidationError(match reasons.len() {
            1..=3 => reasons.join("; "),
            _ => format!(
                "{} matches none of the union's {} types",
                truncated_json_text(json),
                branches.len()
            ),
        }))
    }

    fn write_block(
        &mut self,
        count: usize,
        items: impl FnOnce(&mut Self) -> Result<(), ValidationError>,
    ) -> Result<(), ValidationError> {
        if count > 0 {
            self.write_long(count as i64);
            items(self)?;
        }
        self.write_long(0);
        Ok(())
    }

    fn write_bytes(&mut self, bytes: &[u8]) {
        self.write_long(bytes.len() as i64);
        self.out.extend(bytes);
    }

    fn write_long(&mut self, value: i64) {
        let mut rest = ((value << 1) ^ (value >> 63)) as u64;
        while rest > 0x7f {
            self.out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.out.push(rest as u8);
    }
}

/// Converts a JSON number to an integer. Accepts `5.0`, but never truncates a fraction.
fn json_to_integer(json: &Json) -> Option<i64> {
    let exact = |value: f64| {
        (value.fract() == 0.0 && value.abs() < 9_007_199_254_740_992.0).then_some(value as i64)
    };
    json.as_i64().or_else(|| json.as_f64().and_then(exact))
}

fn json_to_float(json: &Json) -> Option<f64> {
    match json {
        Json::String(text) => match text.as_str() {
            "NaN" => Some(f64::NAN),
            "Infinity" => Some(f64::INFINITY),
            "-Infinity" => Some(f64::NEG_INFINITY),
            _ => None,
        },
        _ => json.as_f64(),
    }
}

/// Decodes bytes from Avro's JSON encoding: one character per byte, from U+0000 to U+00FF.
fn bytes_from_json_string(text: &str) -> Option<Vec<u8>> {
    text.chars()
        .map(|c| u8::try_from(u32::from(c)).ok())
        .collect()
}

fn truncated_json_text(json: &Json) -> String {
    let text = json.to_string();
    match text.char_indices().nth(60) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}
