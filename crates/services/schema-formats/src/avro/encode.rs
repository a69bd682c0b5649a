//! Encodes JSON in Avro's binary encoding. A union value may use Avro's tagged form, `{"string": "x"}`, or be bare, in
//! which case the first matching branch is used.

use super::logical_type::LogicalType;
use super::schema::{Field, MAX_DEPTH, Name, NamedTypeBody, Schema, TypeKind, TypeNode};
use super::value::JsonForm;
use crate::parsing::ValidationError;
use serde_json::{Map, Value as Json};

/// Maximum number of values that the encoder tries to encode for one input. Without a limit, recursive defaults or
/// unions of similar types could make encoding run indefinitely.
const VALUES_MAX: usize = 10_000_000;
/// The item count that ends an array or map.
const END_OF_BLOCKS: i64 = 0;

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
    /// Writes `json` as a value of the type `node`, which is nested `depth` levels deep.
    fn write_value(
        &mut self,
        node: &TypeNode,
        json: &Json,
        depth: usize,
    ) -> Result<(), ValidationError> {
        self.charge_value(depth)?;

        let converted = if self.form.is_human_readable() {
            LogicalType::from_node(self.schema, node).parse_human_readable(json)?
        } else {
            None
        };
        let json = converted.as_ref().unwrap_or(json);

        match (&node.kind, json) {
            (TypeKind::Array(item_type), Json::Array(items)) => {
                self.start_block(items.len());
                for item in items {
                    self.write_value(item_type, item, depth + 1)?;
                }
                self.write_long(END_OF_BLOCKS);
            }
            (TypeKind::Map(value_type), Json::Object(entries)) => {
                self.start_block(entries.len());
                for (key, value) in entries {
                    self.write_bytes(key.as_bytes());
                    self.write_value(value_type, value, depth + 1)?;
                }
                self.write_long(END_OF_BLOCKS);
            }
            (TypeKind::Union(branches), _) => self.write_union(branches, json, depth)?,
            (TypeKind::Named(index), _) => self.write_named(node, *index, json, depth)?,
            _ => self.write_primitive(node, json)?,
        }

        Ok(())
    }

    /// Counts one more value against the limits on depth and value count.
    fn charge_value(&mut self, depth: usize) -> Result<(), ValidationError> {
        if depth > MAX_DEPTH {
            return Err(ValidationError(format!(
                "values are nested more than {MAX_DEPTH} levels deep"
            )));
        }
        if self.remaining_value_budget == 0 {
            return Err(ValidationError(format!(
                "the data has more than {VALUES_MAX} values"
            )));
        }

        self.remaining_value_budget -= 1;
        Ok(())
    }

    /// Writes a value of a primitive type. Any other type is a mismatch.
    fn write_primitive(&mut self, node: &TypeNode, json: &Json) -> Result<(), ValidationError> {
        let mismatch = || type_mismatch(self.schema, node, json);

        match (&node.kind, json) {
            (TypeKind::Null, Json::Null) => {}
            (TypeKind::Boolean, Json::Bool(value)) => self.out.push(u8::from(*value)),
            (TypeKind::Int, _) => {
                let value = json_to_integer(json).ok_or_else(mismatch)?;
                let value = i32::try_from(value).map_err(|_| mismatch())?;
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
            _ => return Err(mismatch()),
        }

        Ok(())
    }

    /// Writes a record, enum or fixed value. `node` is the reference to the named type at `name_index`.
    fn write_named(
        &mut self,
        node: &TypeNode,
        name_index: usize,
        json: &Json,
        depth: usize,
    ) -> Result<(), ValidationError> {
        let named = &self.schema.names[name_index];

        match (&named.body, json) {
            (NamedTypeBody::Record { fields, .. }, Json::Object(object)) => {
                check_no_unknown_fields(&named.name, fields, object)?;
                for field in fields {
                    self.write_field(field, object.get(&field.name), depth)?;
                }
            }
            (NamedTypeBody::Enum { symbols, .. }, Json::String(symbol)) => {
                let Some(index) = symbols.iter().position(|candidate| candidate == symbol) else {
                    return Err(ValidationError(format!(
                        "{json} is not one of {}",
                        symbols.join(", ")
                    )));
                };
                self.write_long(index as i64);
            }
            (NamedTypeBody::Fixed { size }, Json::String(text)) => {
                match bytes_from_json_string(text) {
                    Some(bytes) if bytes.len() == *size => self.out.extend(bytes),
                    _ => return Err(type_mismatch(self.schema, node, json)),
                }
            }
            _ => return Err(type_mismatch(self.schema, node, json)),
        }

        Ok(())
    }

    /// Writes the `given` value of a record's field, or the field's default if the value is missing.
    fn write_field(
        &mut self,
        field: &Field,
        given: Option<&Json>,
        depth: usize,
    ) -> Result<(), ValidationError> {
        let (value, form) = match (given, &field.default) {
            (Some(value), _) => (value, self.form),
            // Defaults are written in the schema, so they always use Avro's JSON encoding, whatever form the input
            // uses.
            (None, Some(default)) => (default, JsonForm::Avro),
            (None, None) => {
                return Err(ValidationError(format!(
                    "field \"{}\" is missing",
                    field.name
                )));
            }
        };

        let input_form = std::mem::replace(&mut self.form, form);
        let written = self.write_value(&field.node, value, depth + 1);
        self.form = input_form;

        written.map_err(|ValidationError(reason)| {
            ValidationError(format!("field \"{}\": {reason}", field.name))
        })
    }

    /// Writes a union value. Tries the tagged form first, and then each branch in order.
    fn write_union(
        &mut self,
        branches: &[TypeNode],
        json: &Json,
        depth: usize,
    ) -> Result<(), ValidationError> {
        let start = self.out.len();

        if let Some((index, inner)) = self.tagged_branch(branches, json) {
            self.write_long(index as i64);
            let written = self.write_value(&branches[index], inner, depth + 1);
            if written.is_ok() {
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

        Err(union_mismatch(json, &reasons))
    }

    /// Returns the branch index and the value of an object whose only key is the name of a branch.
    fn tagged_branch<'j>(
        &self,
        branches: &[TypeNode],
        json: &'j Json,
    ) -> Option<(usize, &'j Json)> {
        let object = json.as_object()?;
        if object.len() != 1 {
            return None;
        }

        let (tag, inner) = object.iter().next()?;
        let index = branches
            .iter()
            .position(|branch| branch.name(self.schema) == *tag)?;
        Some((index, inner))
    }

    /// Starts the only block of an array or map. An empty array or map has no block.
    fn start_block(&mut self, count: usize) {
        if count > 0 {
            self.write_long(count as i64);
        }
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

fn check_no_unknown_fields(
    record: &Name,
    fields: &[Field],
    object: &Map<String, Json>,
) -> Result<(), ValidationError> {
    for key in object.keys() {
        if !fields.iter().any(|field| field.name == *key) {
            let name = record.full_name();
            return Err(ValidationError(format!(
                "record {name} has no field \"{key}\""
            )));
        }
    }

    Ok(())
}

fn type_mismatch(schema: &Schema, node: &TypeNode, json: &Json) -> ValidationError {
    ValidationError(format!(
        "expected {}, found {}",
        node.name(schema),
        truncated_json_text(json)
    ))
}

/// Returns the error for a value that every branch of a union rejected. `reasons` has one entry per branch.
fn union_mismatch(json: &Json, reasons: &[String]) -> ValidationError {
    ValidationError(match reasons.len() {
        1..=3 => reasons.join("; "),
        count => format!(
            "{} matches none of the union's {count} types",
            truncated_json_text(json)
        ),
    })
}

/// Converts a JSON number to an integer. Accepts `5.0`, but never truncates a fraction.
fn json_to_integer(json: &Json) -> Option<i64> {
    /// 2^53, below which an `f64` represents every integer exactly.
    const EXACT_INTEGER_END: f64 = 9_007_199_254_740_992.0;

    if let Some(integer) = json.as_i64() {
        return Some(integer);
    }

    let float = json.as_f64()?;
    let is_exact = float.fract() == 0.0 && float.abs() < EXACT_INTEGER_END;
    is_exact.then_some(float as i64)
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
