//! Decodes Avro's binary encoding using the writer schema.
//!
//! The input is untrusted: lengths are checked against the remaining bytes, and nesting depth, value count and
//! memory are bounded.

use super::schema::{MAX_DEPTH, NamedTypeBody, Schema, TypeKind, TypeNode};
use super::value::Value;
use crate::memory_budget::{MemoryBudget, VALUE_BYTES};
use crate::parsing::ValidationError;

/// A decoder may read this many values that take zero bytes, such as nulls, plus one for each other value that it has
/// read. Without a limit, a tiny input could declare any number of them.
///
/// The limit counts values instead of bytes, because an array has many encodings of different lengths.
const EMPTY_VALUES_MAX: usize = 64 * 1024;

pub(super) fn decode(schema: &Schema, bytes: &[u8]) -> Result<Value, ValidationError> {
    decode_node(schema, &schema.root, bytes)
}

/// Decodes a value of a type within the schema.
pub(super) fn decode_node(
    schema: &Schema,
    node: &TypeNode,
    bytes: &[u8],
) -> Result<Value, ValidationError> {
    let mut memory = MemoryBudget::default();
    memory.reserve(bytes.len())?;

    let mut decoder = Decoder {
        schema,
        remaining: bytes,
        empty_values_left: EMPTY_VALUES_MAX,
        memory,
    };
    let value = decoder.read_value(node, 0)?;

    match decoder.remaining.len() {
        0 => Ok(value),
        left => Err(ValidationError(format!(
            "{left} bytes remain after the value: it was written with a different schema"
        ))),
    }
}

struct Decoder<'a> {
    schema: &'a Schema,
    remaining: &'a [u8],
    empty_values_left: usize,
    memory: MemoryBudget,
}

impl<'a> Decoder<'a> {
    /// Reads one value of the type `node`, which is nested `depth` levels deep.
    fn read_value(&mut self, node: &TypeNode, depth: usize) -> Result<Value, ValidationError> {
        if depth > MAX_DEPTH {
            return Err(ValidationError(format!(
                "values are nested more than {MAX_DEPTH} levels deep"
            )));
        }
        self.memory.reserve(VALUE_BYTES)?;

        let bytes_before = self.remaining.len();
        let value = self.read_contents(node, depth)?;

        let is_empty = self.remaining.len() == bytes_before;
        if !is_empty {
            self.empty_values_left += 1;
        } else if self.empty_values_left > 0 {
            self.empty_values_left -= 1;
        } else {
            return Err(ValidationError(
                "the data has too many values that take zero bytes, such as nulls".to_owned(),
            ));
        }

        Ok(value)
    }

    /// Reads a value for [`Self::read_value`], which counts it against the limits.
    fn read_contents(&mut self, node: &TypeNode, depth: usize) -> Result<Value, ValidationError> {
        Ok(match &node.kind {
            TypeKind::Null => Value::Null,
            TypeKind::Boolean => Value::Boolean(self.read_boolean()?),
            TypeKind::Int => Value::Int(self.read_int()?),
            TypeKind::Long => Value::Long(self.read_long()?),
            TypeKind::Float => Value::Float(f32::from_le_bytes(self.read_byte_array()?)),
            TypeKind::Double => Value::Double(f64::from_le_bytes(self.read_byte_array()?)),
            TypeKind::Bytes => Value::Bytes(self.read_bytes()?.to_vec()),
            TypeKind::String => Value::String(self.read_string()?),
            TypeKind::Array(items) => {
                let mut values = Vec::new();
                self.read_blocks(|decoder| {
                    values.push(decoder.read_value(items, depth + 1)?);
                    Ok(())
                })?;
                Value::Array(values)
            }
            TypeKind::Map(values) => {
                let mut entries = Vec::new();
                self.read_blocks(|decoder| {
                    let key = decoder.read_string()?;
                    entries.push((key, decoder.read_value(values, depth + 1)?));
                    Ok(())
                })?;
                Value::Map(entries)
            }
            TypeKind::Union(branches) => {
                let index = self.read_index("branch", branches.len())?;
                let value = self.read_value(&branches[index], depth + 1)?;
                Value::Union(index, Box::new(value))
            }
            TypeKind::Named(name_index) => self.read_named(*name_index, depth)?,
        })
    }

    fn read_named(&mut self, name_index: usize, depth: usize) -> Result<Value, ValidationError> {
        let schema = self.schema;
        match &schema.names[name_index].body {
            NamedTypeBody::Record { fields, .. } => {
                self.memory
                    .reserve(fields.iter().map(|field| field.name.len()).sum())?;
                let fields = fields
                    .iter()
                    .map(|field| self.read_value(&field.node, depth + 1));
                Ok(Value::Record(fields.collect::<Result<_, _>>()?))
            }
            NamedTypeBody::Enum { symbols, .. } => {
                let index = self.read_index("symbol", symbols.len())?;
                self.memory.reserve(2 * symbols[index].len())?;
                Ok(Value::Enum(symbols[index].clone()))
            }
            NamedTypeBody::Fixed { size } => Ok(Value::Bytes(self.take(*size)?.to_vec())),
        }
    }

    /// Reads items in blocks, each prefixed with its count. A negative count is followed by the block's size in bytes.
    fn read_blocks(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<(), ValidationError>,
    ) -> Result<(), ValidationError> {
        loop {
            let count = self.read_long()?;
            if count == 0 {
                return Ok(());
            }
            if count < 0 {
                self.read_long()?;
            }
            for _ in 0..count.unsigned_abs() {
                item(self)?;
            }
        }
    }

    fn read_index(&mut self, label: &str, count: usize) -> Result<usize, ValidationError> {
        let index = self.read_long()?;

        match usize::try_from(index) {
            Ok(index) if index < count => Ok(index),
            _ => Err(ValidationError(format!(
                "{label} index {index} is out of range: there are only {count}"
            ))),
        }
    }

    fn read_bytes(&mut self) -> Result<&'a [u8], ValidationError> {
        let len = self.read_long()?;
        self.take(
            usize::try_from(len).map_err(|_| ValidationError(format!("invalid length {len}")))?,
        )
    }

    fn read_string(&mut self) -> Result<String, ValidationError> {
        let bytes = self.read_bytes()?;
        std::str::from_utf8(bytes)
            .map(str::to_owned)
            .map_err(|error| ValidationError(format!("a string is not valid UTF-8: {error}")))
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], ValidationError> {
        let (head, rest) = self.remaining.split_at_checked(len).ok_or_else(|| {
            ValidationError(format!(
                "unexpected end of data: needed {len} bytes, but {} remain",
                self.remaining.len()
            ))
        })?;
        self.remaining = rest;
        Ok(head)
    }

    fn read_byte_array<const N: usize>(&mut self) -> Result<[u8; N], ValidationError> {
        Ok(self
            .take(N)?
            .try_into()
            .expect("the slice should have the requested length"))
    }

    fn read_boolean(&mut self) -> Result<bool, ValidationError> {
        match self.take(1)?[0] {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(ValidationError(format!("{other} is not a valid boolean"))),
        }
    }

    fn read_int(&mut self) -> Result<i32, ValidationError> {
        let value = self.read_long()?;
        i32::try_from(value)
            .map_err(|_| ValidationError(format!("{value} is out of range for an int")))
    }

    /// Reads a zigzag-encoded variable-length integer.
    fn read_long(&mut self) -> Result<i64, ValidationError> {
        let mut value: u64 = 0;
        for shift in (0..70).step_by(7) {
            let byte = self.take(1)?[0];
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok((value >> 1) as i64 ^ -((value & 1) as i64));
            }
        }

        Err(ValidationError(
            "a variable-length integer is longer than 64 bits".to_owned(),
        ))
    }
}
