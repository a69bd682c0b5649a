//! Encodes requests and decodes responses, driven by the message schemas.

use super::schema::{Field, Message};
use super::values::{FieldValueGenerator, Value};
use crate::input::FuzzInput;

/// The format of one message.
#[derive(Clone, Copy)]
pub(super) struct MessageFormat {
    version: i16,
    is_flexible: bool,
}

fn fixed_width_bytes(kind: &str) -> Option<usize> {
    match kind {
        "bool" | "int8" => Some(1),
        "int16" | "uint16" => Some(2),
        "int32" | "uint32" => Some(4),
        "int64" | "float64" => Some(8),
        _ => None,
    }
}

fn write_varint(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn read_varint(take: &mut FuzzInput<'_>) -> usize {
    let byte = usize::from(take.read_u8());
    if byte < 0x80 {
        byte
    } else {
        (byte & 0x7f) | read_varint(take) << 7
    }
}

fn read_int(take: &mut FuzzInput<'_>, width: usize) -> i64 {
    let first = i64::from(take.read_u8() as i8);
    (1..width).fold(first, |number, _| number << 8 | i64::from(take.read_u8()))
}

impl MessageFormat {
    pub(super) fn new(message: &Message, version: i16) -> MessageFormat {
        MessageFormat {
            version,
            is_flexible: message.flexible.contains(&version),
        }
    }

    /// Appends a structure whose values come from `values`. `parent` is the name of the field that holds it.
    pub(super) fn write(
        self,
        out: &mut Vec<u8>,
        fields: &[Field],
        parent: &str,
        values: &mut FieldValueGenerator<'_>,
    ) {
        let mut tagged = Vec::new();
        for field in fields
            .iter()
            .filter(|field| field.versions.contains(&self.version))
        {
            match field.tag_for_version(self.version) {
                None => self.write_field(out, field, parent, values),
                Some(_) if values.one_in(2) => {}
                Some(tag) => {
                    let mut bytes = Vec::new();
                    self.write_field(&mut bytes, field, parent, values);
                    tagged.push((tag, bytes));
                }
            }
        }
        if self.is_flexible {
            tagged.extend(values.maybe_thalweg_tagged_field());
            tagged.sort();
            write_varint(out, tagged.len());
            for (tag, bytes) in tagged {
                write_varint(out, tag as usize);
                write_varint(out, bytes.len());
                out.extend(bytes);
            }
        }
    }

    fn write_field(
        self,
        out: &mut Vec<u8>,
        field: &Field,
        parent: &str,
        values: &mut FieldValueGenerator<'_>,
    ) {
        let is_nullable = field.nullable_versions.contains(&self.version);
        let is_null = is_nullable && values.is_null(field);
        if field.is_array {
            let count = (!is_null).then(|| values.choose_array_len(field));
            self.write_length(out, field, 4, count);
            (0..count.unwrap_or(0)).for_each(|_| self.write_value(out, field, parent, values));
        } else if is_nullable && !field.fields.is_empty() {
            out.push(if is_null { 0xff } else { 1 });
            if !is_null {
                self.write_value(out, field, parent, values);
            }
        } else if is_null {
            self.write_length(
                out,
                field,
                if field.type_name == "string" { 2 } else { 4 },
                None,
            );
        } else {
            self.write_value(out, field, parent, values);
        }
    }

    fn write_value(
        self,
        out: &mut Vec<u8>,
        field: &Field,
        parent: &str,
        values: &mut FieldValueGenerator<'_>,
    ) {
        if let Some(width) = fixed_width_bytes(field.type_name) {
            return out
                .extend(&values.generate_number(field, parent, width).to_be_bytes()[8 - width..]);
        }
        let (width, bytes) = match field.type_name {
            "uuid" => return out.extend(values.generate_uuid(field)),
            "string" => (2, values.generate_string(field, parent).into_bytes()),
            "bytes" => (4, values.generate_bytes(field)),
            "records" => (4, values.generate_records()),
            _ => return self.write(out, &field.fields, field.name, values),
        };
        self.write_length(out, field, width, Some(bytes.len()));
        out.extend(bytes);
    }

    fn write_length(self, out: &mut Vec<u8>, field: &Field, width: usize, length: Option<usize>) {
        if self.is_flexible && !field.is_never_compact {
            write_varint(out, length.map_or(0, |length| length + 1));
        } else {
            out.extend(&length.map_or(-1, |length| length as i64).to_be_bytes()[8 - width..]);
        }
    }

    /// Decodes a structure and appends its field values to `read`. Returns `false` if decoding had to stop at a field
    /// with record batches. The node sends batches directly from files, so they are not in the buffer being decoded.
    pub(super) fn read(
        self,
        take: &mut FuzzInput<'_>,
        fields: &[Field],
        read: &mut Vec<(&'static str, Value)>,
    ) -> bool {
        let present = |field: &&Field| {
            field.versions.contains(&self.version) && field.tag_for_version(self.version).is_none()
        };
        for field in fields.iter().filter(present) {
            let is_optional =
                field.nullable_versions.contains(&self.version) && !field.fields.is_empty();
            let count = match (field.is_array, is_optional) {
                (true, _) => self.read_length(take, 4),
                (false, true) => usize::from(take.read_u8() == 1),
                (false, false) => 1,
            };
            if !(0..count).all(|_| self.read_value(take, field, read)) {
                return false;
            }
        }
        for _ in 0..if self.is_flexible {
            read_varint(take)
        } else {
            0
        } {
            let (_tag, length) = (read_varint(take), read_varint(take));
            take.read_bytes(length);
        }
        true
    }

    fn read_value(
        self,
        take: &mut FuzzInput<'_>,
        field: &Field,
        read: &mut Vec<(&'static str, Value)>,
    ) -> bool {
        let value = match (fixed_width_bytes(field.type_name), field.type_name) {
            (Some(width), _) => Value::Number(read_int(take, width)),
            (_, "uuid") => Value::Bytes(take.read_bytes(16).to_vec()),
            (_, "string" | "bytes") => {
                let length =
                    self.read_length(take, if field.type_name == "string" { 2 } else { 4 });
                Value::Bytes(take.read_bytes(length).to_vec())
            }
            (_, "records") => {
                // Record batches are sent from files and are not in this buffer, so parsing can only continue if the
                // field is empty.
                return self.read_length(take, 4) == 0;
            }
            _ => return self.read(take, &field.fields, read),
        };
        read.push((field.name, value));
        true
    }

    /// Reads the length prefix of a string, byte array or array. Returns 0 if the value is null.
    fn read_length(self, take: &mut FuzzInput<'_>, width: usize) -> usize {
        match self.is_flexible {
            true => read_varint(take).saturating_sub(1),
            false => usize::try_from(read_int(take, width)).unwrap_or(0),
        }
    }
}
