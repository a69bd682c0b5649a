//! Derives Avro, JSON Schema and Protobuf schemas from the columns that a query writes.

use super::{SchemaOptions, SerdeLayout};
use crate::types::Type;
use schema_formats::SchemaType;
use std::collections::BTreeSet;

/// A schema that must be registered before records are written to a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaToRegister {
    /// The subject in the registry.
    pub subject: String,
    /// The schema type.
    pub kind: SchemaType,
    /// The schema definition.
    pub text: String,
}

/// The default Avro record name and Protobuf message name match those of ksqlDB.
const DEFAULT_AVRO_RECORD_NAME: &str = "io.confluent.ksql.avro_schemas.KsqlDataSourceSchema";
const DEFAULT_PROTOBUF_MESSAGE_NAME: &str = "ConnectDefault1";

/// Derives a schema from a layout's columns. Returns `None` if the format cannot represent one of them.
pub(super) fn derive_from_layout(
    format: &str,
    layout: &SerdeLayout,
    subject: &str,
    options: &SchemaOptions,
) -> Option<SchemaToRegister> {
    let ty = match &layout.columns[..] {
        [] => return None,
        [(_, ty)] if !layout.wraps_single_value => ty.clone(),
        columns => Type::Struct(columns.into()),
    };

    let full_name = options.full_name.as_deref();
    let (kind, text) = match format {
        "JSON_SR" => (SchemaType::Json, derive_json_schema(&ty)?),
        // Unlike JSON Schema, Avro and Protobuf restrict the characters of field names.
        _ if !has_valid_names(&ty) => return None,
        "AVRO" => (SchemaType::Avro, avro_root_schema(&ty, full_name)?),
        _ => {
            let full_name = full_name.unwrap_or(DEFAULT_PROTOBUF_MESSAGE_NAME);
            let text =
                derive_protobuf_schema(full_name, &layout.columns, options.uses_wrapper_types)?;
            (SchemaType::Protobuf, text)
        }
    };

    Some(SchemaToRegister {
        subject: subject.to_owned(),
        kind,
        text,
    })
}

/// Splits a fully qualified name into its namespace or package and its simple name.
fn split_full_name(full_name: &str) -> (Option<&str>, &str) {
    match full_name.rsplit_once('.') {
        Some((namespace, name)) => (Some(namespace), name),
        None => (None, full_name),
    }
}

/// Returns whether `name` is a valid identifier in Avro and Protobuf.
pub(crate) fn is_name(name: &str) -> bool {
    !name.starts_with(|c: char| c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

fn has_valid_names(ty: &Type) -> bool {
    match ty {
        Type::Array(ty) | Type::Map(_, ty) => has_valid_names(ty),
        Type::Struct(fields) => fields
            .iter()
            .all(|(name, ty)| is_name(name) && has_valid_names(ty)),
        _ => true,
    }
}

fn quote_json(text: &str) -> String {
    let mut quoted = String::new();
    crate::json::write_string(text, &mut quoted);
    quoted
}

/// Returns the Avro schema of a whole key or value. `full_name` applies only if that is a record.
fn avro_root_schema(ty: &Type, full_name: Option<&str>) -> Option<String> {
    if let Type::Struct(fields) = ty {
        return avro_record(full_name.unwrap_or(DEFAULT_AVRO_RECORD_NAME), fields);
    }

    let (_, default_name) = split_full_name(DEFAULT_AVRO_RECORD_NAME);
    derive_avro_schema(ty, default_name)
}

fn avro_record(full_name: &str, fields: &[(String, Type)]) -> Option<String> {
    let (namespace, name) = split_full_name(full_name);

    let mut definitions = Vec::new();
    for (field, ty) in fields {
        let ty = derive_avro_schema(ty, &format!("{name}_{field}"))?;
        definitions.push(format!(
            "{{\"name\":\"{field}\",\"type\":[\"null\",{ty}],\"default\":null}}"
        ));
    }
    let fields = definitions.join(",");

    let namespace = match namespace {
        Some(namespace) => format!("\"namespace\":\"{namespace}\","),
        None => String::new(),
    };
    Some(format!(
        "{{\"type\":\"record\",\"name\":\"{name}\",{namespace}\"fields\":[{fields}]}}"
    ))
}

/// Returns the Avro schema for a SQL type. If the type is or contains a struct, `name` is used to name the Avro record.
fn derive_avro_schema(ty: &Type, name: &str) -> Option<String> {
    let logical =
        |ty: &str, logical: &str| format!("{{\"type\":\"{ty}\",\"logicalType\":\"{logical}\"}}");

    Some(match ty {
        Type::Boolean => "\"boolean\"".to_owned(),
        Type::Int => "\"int\"".to_owned(),
        Type::BigInt => "\"long\"".to_owned(),
        Type::Double => "\"double\"".to_owned(),
        Type::String => "\"string\"".to_owned(),
        Type::Bytes => "\"bytes\"".to_owned(),
        Type::Decimal(precision, scale) => {
            format!(
                "{{\"type\":\"bytes\",\"logicalType\":\"decimal\",\"precision\":{precision},\"scale\":{scale}}}"
            )
        }
        Type::Date => logical("int", "date"),
        Type::Time => logical("int", "time-millis"),
        Type::Timestamp => logical("long", "timestamp-millis"),
        Type::Array(ty) => format!(
            "{{\"type\":\"array\",\"items\":[\"null\",{}]}}",
            derive_avro_schema(ty, name)?
        ),
        Type::Map(key, ty) if **key == Type::String => {
            format!(
                "{{\"type\":\"map\",\"values\":[\"null\",{}]}}",
                derive_avro_schema(ty, name)?
            )
        }
        Type::Struct(fields) => avro_record(name, fields)?,
        _ => return None,
    })
}

fn derive_protobuf_schema(
    full_name: &str,
    fields: &[(String, Type)],
    uses_wrapper_types: bool,
) -> Option<String> {
    let (package, name) = split_full_name(full_name);
    let mut file = ProtoFile {
        imports: BTreeSet::new(),
        uses_wrapper_types,
    };
    let message = file.message_definition(name, fields)?;

    let mut text = String::from("syntax = \"proto3\";\n");
    if let Some(package) = package {
        text.push_str(&format!("package {package};\n"));
    }
    for path in &file.imports {
        text.push_str(&format!("import \"{path}.proto\";\n"));
    }
    text.push('\n');
    text.push_str(&message);

    Some(text)
}

/// Builder for a `.proto` file.
struct ProtoFile {
    imports: BTreeSet<&'static str>,
    uses_wrapper_types: bool,
}

impl ProtoFile {
    /// Returns a message definition. Scalars are `optional` or wrapped, so that readers can distinguish `NULL` from
    /// zero.
    fn message_definition(&mut self, name: &str, fields: &[(String, Type)]) -> Option<String> {
        let mut body = String::new();
        for (number, (field, ty)) in (1..).zip(fields) {
            let item = match ty {
                Type::Array(item) | Type::Map(_, item) => item.as_ref(),
                ty => ty,
            };
            let item_name = self.type_name(item, field)?;
            if let Type::Struct(fields) = item {
                body.push_str(&self.message_definition(&item_name, fields)?);
            }

            let declared_type = self.declared_type(ty, &item_name)?;
            let options = self.field_options(item);
            body.push_str(&format!("{declared_type} {field} = {number}{options};\n"));
        }

        Some(format!("message {name} {{\n{body}}}\n"))
    }

    /// Returns what precedes a field's name. `item_name` is the type of the field, or of its elements or map values.
    fn declared_type(&mut self, ty: &Type, item_name: &str) -> Option<String> {
        match ty {
            Type::Array(_) => Some(format!("repeated {item_name}")),
            Type::Map(key, _) if matches!(**key, Type::Double | Type::Bytes) => None,
            Type::Map(key, _) => {
                let (key_name, _) = scalar_type_names(key)?;
                Some(format!("map<{key_name}, {item_name}>"))
            }
            _ => match scalar_type_names(ty) {
                Some((_, wrapper)) if self.uses_wrapper_types => {
                    let name = format!("google.protobuf.{wrapper}");
                    Some(self.import_type("google/protobuf/wrappers", &name))
                }
                _ => Some(format!("optional {item_name}")),
            },
        }
    }

    /// Returns the Protobuf type name for a SQL type. Returns `None` for arrays and maps, because Protobuf does not
    /// allow them as the elements of another array or map.
    fn type_name(&mut self, ty: &Type, field: &str) -> Option<String> {
        Some(match ty {
            Type::Decimal(..) => {
                self.import_type("confluent/type/decimal", "confluent.type.Decimal")
            }
            Type::Date => self.import_type("google/type/date", "google.type.Date"),
            Type::Time => self.import_type("google/type/timeofday", "google.type.TimeOfDay"),
            Type::Timestamp => {
                self.import_type("google/protobuf/timestamp", "google.protobuf.Timestamp")
            }
            Type::Struct(_) => format!("ConnectDefault_{field}"),
            ty => {
                let (name, _) = scalar_type_names(ty)?;
                name.to_owned()
            }
        })
    }

    fn import_type(&mut self, path: &'static str, name: &str) -> String {
        self.imports.insert(path);
        name.to_owned()
    }

    /// Returns the field options from which Kafka Connect reads a decimal's precision and scale.
    fn field_options(&mut self, ty: &Type) -> String {
        let Type::Decimal(precision, scale) = ty else {
            return String::new();
        };
        self.imports.insert("confluent/meta");

        let precision = format!("{{ key: \"precision\", value: \"{precision}\" }}");
        let scale = format!("{{ key: \"scale\", value: \"{scale}\" }}");
        format!(" [(confluent.field_meta) = {{ params: [{precision}, {scale}] }}]")
    }
}

/// Returns the names of the Protobuf scalar type and of its wrapper message.
fn scalar_type_names(ty: &Type) -> Option<(&'static str, &'static str)> {
    Some(match ty {
        Type::Boolean => ("bool", "BoolValue"),
        Type::Int => ("int32", "Int32Value"),
        Type::BigInt => ("int64", "Int64Value"),
        Type::Double => ("double", "DoubleValue"),
        Type::String => ("string", "StringValue"),
        Type::Bytes => ("bytes", "BytesValue"),
        _ => return None,
    })
}

fn json_object(fields: &[(String, Type)]) -> Option<String> {
    let mut properties = Vec::new();
    for (index, (name, ty)) in fields.iter().enumerate() {
        let name = quote_json(name);
        let ty = nullable_json_schema(ty)?;
        properties.push(format!("{name}:{{\"connect.index\":{index},{ty}}}"));
    }

    let fields = properties.join(",");
    Some(format!(
        "{{\"type\":\"object\",\"properties\":{{{fields}}}}}"
    ))
}

/// Returns the `oneOf` keyword that allows null or a value of type `ty`.
fn nullable_json_schema(ty: &Type) -> Option<String> {
    let schema = derive_json_schema(ty)?;
    Some(format!("\"oneOf\":[{{\"type\":\"null\"}},{schema}]"))
}

/// Returns the JSON Schema for a SQL type, with Kafka Connect's type hints, or `None` if there is none.
fn derive_json_schema(ty: &Type) -> Option<String> {
    let plain =
        |ty: &str, connect: &str| format!("{{\"type\":\"{ty}\",\"connect.type\":\"{connect}\"}}");
    let logical = |ty: &str, connect: &str, title: &str| {
        let title = format!("\"title\":\"org.apache.kafka.connect.data.{title}\"");
        format!(
            "{{\"type\":\"{ty}\",{title},\"connect.version\":1,\"connect.type\":\"{connect}\"}}"
        )
    };

    Some(match ty {
        Type::Boolean => "{\"type\":\"boolean\"}".to_owned(),
        Type::Int => plain("integer", "int32"),
        Type::BigInt => plain("integer", "int64"),
        Type::Double => plain("number", "float64"),
        Type::String => "{\"type\":\"string\"}".to_owned(),
        Type::Bytes => plain("string", "bytes"),
        Type::Decimal(precision, scale) => format!(
            "{{\"type\":\"number\",\"title\":\"org.apache.kafka.connect.data.Decimal\",\"connect.version\":1,\
             \"connect.type\":\"bytes\",\"connect.parameters\":{{\"scale\":\"{scale}\",\
             \"connect.decimal.precision\":\"{precision}\"}}}}"
        ),
        Type::Date => logical("integer", "int32", "Date"),
        Type::Time => logical("integer", "int32", "Time"),
        Type::Timestamp => logical("integer", "int64", "Timestamp"),
        Type::Array(ty) => {
            let items = nullable_json_schema(ty)?;
            format!("{{\"type\":\"array\",\"items\":{{{items}}}}}")
        }
        Type::Map(key, ty) if **key == Type::String => {
            let values = nullable_json_schema(ty)?;
            format!(
                "{{\"type\":\"object\",\"connect.type\":\"map\",\"additionalProperties\":{{{values}}}}}"
            )
        }
        Type::Struct(fields) => json_object(fields)?,
        _ => return None,
    })
}
