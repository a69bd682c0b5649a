//! Schema-based decoding for `consume` and encoding for `produce`.

use super::{files, to_failure, write_registry_change};
use clap::Args;
use cli_common::output::Failure;
use client::Client;
use record::RecordView;
use schema_formats::avro::JsonForm;
use schema_formats::data::SchemaRecordDecoder;
use schema_formats::registry::{RegistryChange, RegistryState, VersionSelector};
use schema_formats::{Schema, wire_format};
use serde_json::Value;
use std::cell::RefCell;
use std::path::Path;
use std::sync::Arc;

/// Options for decoding keys and values to JSON.
#[derive(Args, Clone, Default)]
pub(crate) struct DecodeArgs {
    /// Decode keys and values that have a schema ID to JSON, using the cluster's schemas
    #[arg(long, short = 'd')]
    decode: bool,
    /// Use this schema file (.avsc or .proto) to decode values that have no schema ID
    #[arg(long, value_name = "FILE")]
    value_schema: Option<std::path::PathBuf>,
    /// Like --value-schema, for keys
    #[arg(long, value_name = "FILE")]
    key_schema: Option<std::path::PathBuf>,
}

/// Decodes keys and values to JSON.
pub(crate) struct RecordDecoder {
    registry_reader: Option<RefCell<SchemaRecordDecoder>>,
    key: Option<Schema>,
    value: Option<Schema>,
}

impl DecodeArgs {
    /// Creates the decoder, or returns `None` if no decoding was requested.
    pub(crate) async fn build_decoder(&self, client: &Client) -> Result<Option<RecordDecoder>, Failure> {
        let read = |file: &Option<std::path::PathBuf>| file.as_deref().map(read_local_schema).transpose();
        let (key, value) = (read(&self.key_schema)?, read(&self.value_schema)?);
        if !self.decode && key.is_none() && value.is_none() {
            return Ok(None);
        }
        let registry_reader = match self.decode {
            true => Some(RefCell::new(SchemaRecordDecoder::new(schema_registry::load_schemas(client).await?))),
            false => None,
        };
        Ok(Some(RecordDecoder { registry_reader, key, value }))
    }
}

impl RecordDecoder {
    /// Decodes the record's key and value to JSON if they have a schema, and calls `print` with the result. Bytes that
    /// cannot be decoded are passed through with a warning.
    pub(crate) fn with_decoded(&self, tp: (&str, i32), record: &RecordView<'_>, print: impl FnOnce(&RecordView<'_>)) {
        let header = |name: &str| record.headers().find(|(key, _)| key == name).and_then(|(_, value)| value);
        let json = |label: &str, bytes: Option<&[u8]>, local_schema: &Option<Schema>, name: &str| {
            let read = self.decode_to_json(bytes?, local_schema.as_ref(), header(name));
            read.unwrap_or_else(|reason| {
                eprintln!(
                    "thalweg: failed to decode the {label} at offset {} of {}-{}; printing it unchanged: {reason}",
                    record.offset, tp.0, tp.1
                );
                None
            })
        };
        let key = json("key", record.key, &self.key, wire_format::KEY_HEADER);
        let value = json("value", record.value, &self.value, wire_format::VALUE_HEADER);
        let mut decoded = *record;
        decoded.key = key.as_deref().map(str::as_bytes).or(record.key);
        decoded.value = value.as_deref().map(str::as_bytes).or(record.value);
        print(&decoded);
    }

    fn decode_to_json(
        &self,
        bytes: &[u8],
        local_schema: Option<&Schema>,
        header: Option<&[u8]>,
    ) -> Result<Option<String>, String> {
        let text = |read: Result<Value, schema_formats::ValidationError>| {
            read.map(|json| json.to_string()).map_err(|reason| reason.0)
        };
        if let Some(schema) = local_schema {
            return match schema {
                // The schema registry wire format says which Protobuf message type the data has. Data without a schema
                // ID lacks that information too, so decode it as the first message type in the schema.
                Schema::Protobuf(schema) => text(schema.decode(&[0], bytes)).map(Some),
                schema => text(schema.decode(bytes, JsonForm::HumanReadable)).map(Some),
            };
        }
        let Some(reader) = &self.registry_reader else { return Ok(None) };
        let found = reader.borrow_mut().split_schema_and_payload(bytes, header).map_err(|reason| reason.0)?;
        found.map(|(schema, data)| text(schema.decode(&data, JsonForm::HumanReadable))).transpose()
    }
}

fn read_local_schema(file: &Path) -> Result<Schema, Failure> {
    let new = files::read_schema(file, None, Vec::new())?;
    let kind = new
        .kind
        .as_deref()
        .and_then(schema_formats::SchemaType::from_name)
        .expect("the schema type was derived from the file name");
    Schema::parse(kind, &new.text, &[]).map_err(|reason| Failure::msg(format!("{}: {reason}", file.display())))
}

/// Options for encoding keys and values with a schema.
#[derive(Args, Clone, Default)]
pub(crate) struct EncodeArgs {
    /// Encode JSON values with this schema: SUBJECT[:VERSION], or a file to register for the topic
    #[arg(long, value_name = "SUBJECT|FILE")]
    value_schema: Option<String>,
    /// Like --value-schema, for keys
    #[arg(long, value_name = "SUBJECT|FILE")]
    key_schema: Option<String>,
}

/// Encodes JSON in the schema registry wire format.
#[derive(Default)]
pub(crate) struct RecordEncoder {
    key: Option<(i32, Arc<Schema>)>,
    value: Option<(i32, Arc<Schema>)>,
}

impl EncodeArgs {
    pub(crate) async fn build_encoder(&self, client: &Client, topic: &str) -> Result<RecordEncoder, Failure> {
        let mut encoder = RecordEncoder::default();
        for (requested, suffix) in [(&self.key_schema, "key"), (&self.value_schema, "value")] {
            let Some(requested) = requested else { continue };
            let found = find_or_register_schema(client, requested, &format!("{topic}-{suffix}")).await?;
            *(if suffix == "key" { &mut encoder.key } else { &mut encoder.value }) = Some(found);
        }
        Ok(encoder)
    }
}

/// Returns the ID and schema that `requested` names. If `requested` is a file, its schema is first registered under
/// `subject`. Otherwise `requested` is looked up as `SUBJECT[:VERSION]`.
async fn find_or_register_schema(
    client: &Client,
    requested: &str,
    subject: &str,
) -> Result<(i32, Arc<Schema>), Failure> {
    let (name, version) = match Path::new(requested).is_file() {
        true => {
            let schema = files::read_schema(Path::new(requested), None, Vec::new())?;
            let reply = write_registry_change(
                client,
                RegistryChange::Register { subject: subject.to_owned(), schema, normalize: false },
            )
            .await?;
            let version = reply["version"].as_i64().and_then(|version| i32::try_from(version).ok());
            (subject, version.map_or(VersionSelector::Latest, VersionSelector::Number))
        }
        false => match requested.rsplit_once(':').map(|(name, version)| (name, version.parse())) {
            Some((name, Ok(version))) => (name, VersionSelector::Number(version)),
            _ => (requested, VersionSelector::Latest),
        },
    };
    let state: RegistryState = schema_registry::load_schemas(client).await?;
    let version = state.find_version(name, version, false).map_err(to_failure)?;
    Ok((version.id, Arc::new(state.parse_version_schema(version).map_err(to_failure)?)))
}

impl RecordEncoder {
    pub(crate) fn encode_key(&self, key: Option<&[u8]>) -> Result<Option<Vec<u8>>, Failure> {
        encode(self.key.as_ref(), key)
            .map_err(|reason| Failure::msg(format!("failed to encode a record key: {reason}")))
    }

    pub(crate) fn encode_value(&self, value: Option<&[u8]>) -> Result<Option<Vec<u8>>, Failure> {
        encode(self.value.as_ref(), value)
            .map_err(|reason| Failure::msg(format!("failed to encode a record value: {reason}")))
    }
}

/// Encodes `text`, or returns `None` if there is no schema or no data.
fn encode(schema: Option<&(i32, Arc<Schema>)>, text: Option<&[u8]>) -> Result<Option<Vec<u8>>, String> {
    let (Some((id, schema)), Some(text)) = (schema, text) else { return Ok(None) };
    // Treat non-JSON text as a string, so that users can omit the quotes.
    let json = serde_json::from_slice(text).or_else(|_| std::str::from_utf8(text).map(Value::from));
    let json = json.map_err(|_| "the input is neither JSON nor UTF-8 text".to_owned())?;
    schema
        .encode(&json, JsonForm::HumanReadable)
        .map(|data| Some(wire_format::prefix_with_schema_id(*id, &data)))
        .map_err(|reason| format!("{reason}: {json}"))
}
