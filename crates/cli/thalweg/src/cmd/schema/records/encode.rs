//! Encodes keys and values for `produce`.
//!
//! If the topic has a registered schema, input is encoded with it or rejected, because the topic's consumers could not
//! read plain text. Only `--raw` and explicit bytes in JSON input bypass the schema.

use super::source::{RegistryArgs, SchemaSource};
use super::{Field, SchemaId, decode_to_json, encode_json};
use crate::cmd::schema::files;
use clap::Args;
use cli_common::options::ConnectionArgs;
use cli_common::output::Failure;
use client::Client;
use record_filter::json;
use schema_formats::registry::VersionSelector;
use schema_formats::{Schema, SchemaType, wire_format};
use serde_json::Value;
use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;
use types::ErrorCode;

/// Options for encoding keys and values with a schema.
#[derive(Args, Clone, Default)]
pub(crate) struct EncodeArgs {
    /// Encode JSON values with this schema: SUBJECT[:VERSION], or a file to register for the topic [default: the latest
    /// schema of the subject TOPIC-value, if it exists]
    #[arg(long, value_name = "SUBJECT|FILE")]
    value_schema: Option<String>,
    /// Like --value-schema, for keys
    #[arg(long, value_name = "SUBJECT|FILE")]
    key_schema: Option<String>,
    /// Send keys and values unchanged, even if the topic has a schema
    #[arg(long, conflicts_with_all = ["value_schema", "key_schema"])]
    raw: bool,
    #[command(flatten)]
    registry: RegistryArgs,
}

/// A key or value in a line of JSON input.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum FieldInput<'a> {
    #[default]
    Null,
    /// Bytes that are sent unchanged.
    Bytes(Vec<u8>),
    /// The text of a JSON value. A string stands for its contents, and any other value for its text.
    Json(&'a [u8]),
    /// JSON that `consume` decoded with the schema `id`, or joined into one line. `stored` holds the original bytes if
    /// the JSON does not determine them.
    Decoded {
        json: &'a [u8],
        id: Option<SchemaId>,
        stored: Option<Vec<u8>>,
    },
}

/// Encodes JSON in the schema registry wire format.
#[derive(Default)]
pub(crate) struct RecordEncoder {
    /// The registry, unless `--raw` is given.
    source: Option<SchemaSource>,
    /// The schemas for the topic's keys and values, indexed by [`Field`].
    schemas: [Option<TopicSchema>; 2],
}

struct TopicSchema {
    subject: String,
    id: i32,
    schema: Arc<Schema>,
    /// Whether an option selected the schema. It then takes precedence over the schema IDs in JSON input.
    is_requested: bool,
}

impl EncodeArgs {
    /// Finds the schemas that the options name, or else those that are registered for `topic`.
    pub(crate) async fn build_encoder(
        &self,
        connection: &ConnectionArgs,
        client: &Client,
        topic: &str,
    ) -> Result<RecordEncoder, Failure> {
        let mut encoder = RecordEncoder::default();
        if self.raw {
            return Ok(encoder);
        }
        let failed = |reason: String| {
            // A user who may not describe the topic cannot write to it with --raw either.
            let is_denied = reason.contains("is not authorized to DESCRIBE TOPIC");
            let fix = if is_denied {
                "Grant access with `thalweg acl allow`"
            } else {
                "Pass --raw to send without a schema"
            };
            Failure::msg(format!(
                "cannot look up the schemas of {topic}: {reason}. {fix}"
            ))
        };
        let mut source = SchemaSource::new(&self.registry, connection, client)?;
        let timed_out = |_| failed("timed out reading the _schemas topic".to_owned());
        let is_requested = self.key_schema.is_some() || self.value_schema.is_some();
        match tokio::time::timeout(connection.timeout(), source.refresh())
            .await
            .map_err(timed_out)?
        {
            // Brokers return this error whether or not the topic exists, so it must not stop users of clusters that
            // have ACLs and no registry. A warning would appear on each of their commands, with nothing to fix.
            Err(error)
                if error.code() == Some(ErrorCode::TopicAuthorizationFailed) && !is_requested => {}
            refreshed => refreshed.map_err(|error| failed(error.to_string()))?,
        }
        for (field, requested) in [
            (Field::Key, &self.key_schema),
            (Field::Value, &self.value_schema),
        ] {
            let subject = source.subject_for_topic(topic, field.name());
            let (subject, id) = match requested {
                Some(requested) => find_or_register(&mut source, requested, subject).await?,
                None => match source
                    .version_id(&subject, VersionSelector::Latest)
                    .await
                    .map_err(failed)?
                {
                    Some(id) => (subject, id),
                    None => continue,
                },
            };
            let schema = find_schema(&mut source, SchemaId::Prefix(id))
                .await
                .map_err(failed)?;
            encoder.schemas[field as usize] = Some(TopicSchema {
                subject,
                id,
                schema,
                is_requested: requested.is_some(),
            });
        }
        Ok(RecordEncoder {
            source: Some(source),
            ..encoder
        })
    }
}

/// Returns the subject and schema ID that `requested` names. If `requested` is a file, its schema is first registered
/// under `subject`. Otherwise `requested` is looked up as `SUBJECT[:VERSION]`.
async fn find_or_register(
    source: &mut SchemaSource,
    requested: &str,
    subject: String,
) -> Result<(String, i32), Failure> {
    if Path::new(requested).is_file() {
        let schema = files::read_schema(Path::new(requested), None, Vec::new())?;
        let kind = schema.kind.as_deref().and_then(SchemaType::from_name);
        let id = source
            .register(
                &subject,
                kind.expect("the file name should give the schema type"),
                schema,
            )
            .await?;
        return Ok((subject, id));
    }
    let (name, version) = match requested
        .rsplit_once(':')
        .map(|(name, version)| (name, version.parse()))
    {
        Some((name, Ok(version))) => (name, VersionSelector::Number(version)),
        _ => (requested, VersionSelector::Latest),
    };
    let id = source
        .version_id(name, version)
        .await
        .map_err(Failure::msg)?;
    let missing = || {
        Failure::msg(format!(
            "schema {requested} not found: it is neither a file nor a registered subject"
        ))
    };
    Ok((name.to_owned(), id.ok_or_else(missing)?))
}

async fn find_schema(source: &mut SchemaSource, id: SchemaId) -> Result<Arc<Schema>, String> {
    source.trim_cache();
    if let Some(schema) = source.find(id).await? {
        return Ok(schema);
    }
    source.refresh().await.map_err(|error| error.to_string())?;
    source
        .find(id)
        .await?
        .ok_or_else(|| format!("schema {id} is not registered"))
}

impl RecordEncoder {
    /// Encodes a key or value of text input. Text that is not JSON is treated as a string.
    pub(crate) fn encode_text<'t>(
        &self,
        field: Field,
        text: &'t [u8],
    ) -> Result<Cow<'t, [u8]>, String> {
        let Some(schema) = &self.schemas[field as usize] else {
            return Ok(Cow::Borrowed(text));
        };
        let encoded = match std::str::from_utf8(text) {
            Ok(text) if !text.starts_with('\0') => schema.encode_text(text),
            _ => Err("the input is binary data, not JSON".to_owned()),
        };
        encoded
            .map(Cow::Owned)
            .map_err(|reason| schema.mismatch_error(field, &reason))
    }

    /// Encodes a key or value of JSON input. `header` is the record's schema header for the field. It is set to `None`
    /// if the result has a schema ID prefix instead.
    pub(crate) async fn encode_input(
        &mut self,
        field: Field,
        input: FieldInput<'_>,
        header: &mut Option<&[u8]>,
    ) -> Result<Option<Vec<u8>>, String> {
        let topic_schema = self.schemas[field as usize].as_ref();
        let is_requested = topic_schema.is_some_and(|schema| schema.is_requested);
        let name = field.name();
        let (text, stored) = match input {
            FieldInput::Null => return Ok(None),
            FieldInput::Bytes(bytes) => return Ok(Some(bytes)),
            FieldInput::Decoded {
                json,
                id: Some(id),
                stored,
            } if !is_requested => {
                let encoded = self.restore(field, (json, id, stored), *header).await;
                *header = header.filter(|_| matches!(id, SchemaId::Header(_)));
                return encoded
                    .map(Some)
                    .map_err(|reason| format!("cannot encode the {name}: {reason}"));
            }
            FieldInput::Decoded {
                json,
                id: None,
                stored: Some(stored),
            } if !is_same_json(json, &stored) => {
                return Err(edited_error(field));
            }
            FieldInput::Decoded { json, id, stored } => (json, stored.filter(|_| id.is_none())),
            FieldInput::Json(json) => (json, None),
        };
        // A record with a schema header is encoded already.
        let Some(schema) = topic_schema.filter(|_| is_requested || header.is_none()) else {
            return Ok(Some(
                stored.unwrap_or_else(|| json::unquote(text).into_owned().into_bytes()),
            ));
        };
        *header = None;
        schema
            .encode_json(text)
            .map(Some)
            .map_err(|reason| schema.mismatch_error(field, &reason))
    }

    /// Returns the bytes from which `consume` decoded `json`, or encodes `json` with the same schema.
    async fn restore(
        &mut self,
        field: Field,
        (json, id, stored): (&[u8], SchemaId, Option<Vec<u8>>),
        header: Option<&[u8]>,
    ) -> Result<Vec<u8>, String> {
        let hint =
            "to copy records without their schemas, use `thalweg consume --raw --output json`";
        let source = self
            .source
            .as_mut()
            .ok_or_else(|| format!("it was decoded, and --raw is given; {hint}"))?;
        let schema = find_schema(source, id)
            .await
            .map_err(|reason| format!("{reason}; {hint}"))?;
        match stored {
            None => encode_json(&schema, id, json, header)
                .map_err(|reason| format!("schema {id}: {reason}")),
            Some(stored) => match decode_to_json(&schema, &stored, header) {
                Ok(decoded) if is_same_json(&decoded, json) => Ok(stored),
                _ => Err(edited_error(field)),
            },
        }
    }
}

impl TopicSchema {
    /// Encodes text as JSON if it is JSON, and otherwise as a string, so that users can omit the quotes.
    fn encode_text(&self, text: &str) -> Result<Vec<u8>, String> {
        let payload = self
            .schema
            .encode_user_text(text, &[0])
            .map_err(|reason| reason.0)?;
        Ok(wire_format::prefix_with_schema_id(self.id, &payload))
    }

    /// Encodes a JSON value. A string may also contain JSON, as in the output of `consume --raw`.
    fn encode_json(&self, json: &[u8]) -> Result<Vec<u8>, String> {
        let as_written = || encode_json(&self.schema, SchemaId::Prefix(self.id), json, None);
        match json::unquote(json) {
            _ if !json.starts_with(b"\"") => as_written(),
            text if is_object_or_array(&text) => self.encode_text(&text),
            text => as_written().or_else(|reason| self.encode_text(&text).map_err(|_| reason)),
        }
    }

    fn mismatch_error(&self, field: Field, reason: &str) -> String {
        let (name, subject, kind) = (field.name(), &self.subject, self.schema.kind().name());
        let fix = if self.is_requested {
            ""
        } else {
            ". Send JSON that matches it, or pass --raw to bypass the schema"
        };
        format!(
            "the {name} does not match the {kind} schema {} of subject {subject}: {reason}{fix}",
            self.id
        )
    }
}

fn is_object_or_array(text: &str) -> bool {
    text.trim_start().starts_with(['{', '['])
}

/// Returns whether two JSON texts have the same value, whatever their layout.
fn is_same_json(one: &[u8], other: &[u8]) -> bool {
    let parse = |text| serde_json::from_slice::<Value>(text).ok();
    json::to_single_line(one) == json::to_single_line(other)
        || parse(one).is_some_and(|one| Some(one) == parse(other))
}

fn edited_error(field: Field) -> String {
    format!(
        "`{0}` differs from the bytes in `{0}_hex`; if you edited it, remove `{0}_hex`",
        field.name()
    )
}
