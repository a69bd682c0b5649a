//! Encodes keys and values for `produce`.
//!
//! If the topic has a registered schema, input is encoded with it or rejected, because the topic's consumers could not
//! read plain text. Only `--raw` and explicit bytes in JSON input bypass the schema.
//!
//! A schema ID in the input may come from another registry, where it stands for another schema. A topic that has a
//! subject therefore accepts only the IDs of that subject.

use super::source::{LookupError, RegistryArgs, SchemaSource};
use super::{FIRST_MESSAGE, Field, SchemaId, decode_to_json, encode_json};
use crate::cmd::schema::files;
use clap::Args;
use cli_common::options::ConnectionArgs;
use cli_common::output::Failure;
use client::Client;
use record_filter::json;
use schema_formats::registry::VersionSelector;
use schema_formats::{Schema, SchemaType, ValidationError, WriteRule, wire_format};
use serde_json::Value;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use types::ErrorCode;

const OTHER_REGISTRY_HINT: &str =
    "to copy records from another registry, first register their schema for the topic";
const MISMATCH_HINT: &str = ". Send JSON that matches it, or pass --raw to bypass the schema";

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

/// The reason why a key or value cannot be encoded. Each `field` is `key` or `value`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EncodeError {
    #[error(
        "the {field} does not match the {kind} schema {id} of subject {subject}: {reason}{hint}"
    )]
    Mismatch {
        field: &'static str,
        kind: &'static str,
        id: i32,
        subject: String,
        reason: ValidationError,
        hint: &'static str,
    },
    #[error(
        "the {field} has the schema ID {id}, which is not a version of subject {subject}, so consumers would misread \
         it. Export the records without --raw, or pass --raw to send the bytes anyway"
    )]
    ForeignSchemaId {
        field: &'static str,
        id: i32,
        subject: String,
    },
    #[error("cannot encode the {field}: {rule}")]
    WriteRule {
        field: &'static str,
        rule: WriteRule,
    },
    #[error(transparent)]
    Edited(EditedField),
    #[error("cannot encode the {field}: {reason}")]
    Restore {
        field: &'static str,
        reason: RestoreError,
    },
}

/// The reason why JSON that `consume` has decoded cannot be turned back into bytes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error(
        "it was decoded, and --raw is given; omit --raw here, or pass it to `thalweg consume` too"
    )]
    NoRegistry,
    #[error("{0}; {OTHER_REGISTRY_HINT}")]
    Lookup(Box<LookupError>),
    #[error("schema {id}: {reason}; {OTHER_REGISTRY_HINT}")]
    Mismatch {
        id: SchemaId,
        reason: ValidationError,
    },
    #[error(transparent)]
    Edited(EditedField),
}

impl From<LookupError> for RestoreError {
    fn from(error: LookupError) -> RestoreError {
        RestoreError::Lookup(Box::new(error))
    }
}

/// The name of a field whose JSON no longer matches its stored bytes.
#[derive(Debug, thiserror::Error)]
#[error("`{0}` differs from the bytes in `{0}_hex`; if you edited it, remove `{0}_hex`")]
pub(crate) struct EditedField(&'static str);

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
    /// Whether each schema ID that the input has had so far is a version of the subject.
    checked_ids: BTreeMap<i32, bool>,
}

impl EncodeArgs {
    /// Finds the schemas that the options name, or else those that are registered for `topic`.
    pub(crate) async fn build_encoder(
        &self,
        connection: &ConnectionArgs,
        client: &Client,
        topic: &str,
    ) -> Result<RecordEncoder, Failure> {
        if self.raw {
            return Ok(RecordEncoder::default());
        }

        let mut source = SchemaSource::new(&self.registry, connection, client)?;
        self.refresh(&mut source, connection.timeout())
            .await
            .map_err(|error| lookup_failure(topic, &error))?;

        let key_schema =
            select_schema(&mut source, topic, Field::Key, self.key_schema.as_deref()).await?;
        let value_schema = select_schema(
            &mut source,
            topic,
            Field::Value,
            self.value_schema.as_deref(),
        )
        .await?;
        Ok(RecordEncoder {
            source: Some(source),
            schemas: [key_schema, value_schema],
        })
    }

    /// Reads the `_schemas` topic. Being denied access to it is an error only if an option names a schema.
    async fn refresh(
        &self,
        source: &mut SchemaSource,
        timeout: Duration,
    ) -> Result<(), LookupError> {
        let Ok(refreshed) = tokio::time::timeout(timeout, source.refresh()).await else {
            return Err(LookupError::RefreshTimedOut);
        };

        let is_requested = self.key_schema.is_some() || self.value_schema.is_some();
        match refreshed {
            // Brokers return this error whether or not the topic exists, so it must not stop users of clusters that
            // have ACLs and no registry. A warning would appear on each of their commands, with nothing to fix.
            Err(error)
                if error.code() == Some(ErrorCode::TopicAuthorizationFailed) && !is_requested =>
            {
                Ok(())
            }
            refreshed => refreshed.map_err(LookupError::RefreshFailed),
        }
    }
}

/// Returns the `requested` schema, or else the latest one for a topic's keys or values, if there is one.
async fn select_schema(
    source: &mut SchemaSource,
    topic: &str,
    field: Field,
    requested: Option<&str>,
) -> Result<Option<TopicSchema>, Failure> {
    let failed = |error| lookup_failure(topic, &error);

    let subject = source.subject_for_topic(topic, field.name());
    let (subject, id) = match requested {
        Some(requested) => find_or_register(source, requested, subject).await?,
        None => {
            let latest = source.version_id(&subject, VersionSelector::Latest).await;
            let Some(id) = latest.map_err(failed)? else {
                return Ok(None);
            };
            (subject, id)
        }
    };

    let schema = find_schema(source, SchemaId::Prefix(id))
        .await
        .map_err(failed)?;
    Ok(Some(TopicSchema {
        subject,
        id,
        schema,
        is_requested: requested.is_some(),
        checked_ids: BTreeMap::from([(id, true)]),
    }))
}

fn lookup_failure(topic: &str, error: &LookupError) -> Failure {
    // A user who may not describe the topic cannot write to it with --raw either.
    let fix = if error.is_describe_denied() {
        "Grant access with `thalweg acl allow`"
    } else {
        "Pass --raw to send without a schema"
    };

    Failure::msg(format!(
        "cannot look up the schemas of {topic}: {error}. {fix}"
    ))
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
        let kind = kind.expect("the file name should give the schema type");
        let id = source.register(&subject, kind, schema).await?;
        return Ok((subject, id));
    }

    let (name, version) = if let Some((name, version)) = requested.rsplit_once(':')
        && let Ok(version) = version.parse()
    {
        (name, VersionSelector::Number(version))
    } else {
        (requested, VersionSelector::Latest)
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

async fn find_schema(source: &mut SchemaSource, id: SchemaId) -> Result<Arc<Schema>, LookupError> {
    source.trim_cache();
    if let Some(schema) = source.find(id).await? {
        return Ok(schema);
    }

    source.refresh().await.map_err(LookupError::RefreshFailed)?;
    source.find(id).await?.ok_or(LookupError::NotRegistered(id))
}

impl RecordEncoder {
    /// Encodes a key or value of text input. Text that is not JSON is treated as a string.
    pub(crate) fn encode_text<'t>(
        &self,
        field: Field,
        text: &'t [u8],
    ) -> Result<Cow<'t, [u8]>, EncodeError> {
        let Some(schema) = &self.schemas[field as usize] else {
            return Ok(Cow::Borrowed(text));
        };

        let encoded = match std::str::from_utf8(text) {
            Ok(text) if !text.starts_with('\0') => schema.encode_text(text),
            _ => Err(ValidationError(
                "the input is binary data, not JSON".to_owned(),
            )),
        };
        encoded
            .map(Cow::Owned)
            .map_err(|reason| schema.mismatch_error(field, reason))
    }

    /// Encodes a key or value of JSON input. `header` is the record's schema header for the field. It is set to `None`
    /// if the result has a schema ID prefix instead.
    pub(crate) async fn encode_input(
        &mut self,
        field: Field,
        input: FieldInput<'_>,
        header: &mut Option<&[u8]>,
    ) -> Result<Option<Vec<u8>>, EncodeError> {
        let topic_schema = self.schemas[field as usize].as_ref();
        let is_requested = topic_schema.is_some_and(|schema| schema.is_requested);

        let encoded = match input {
            FieldInput::Null => return Ok(None),
            FieldInput::Bytes(bytes) => {
                self.check_schema_id(field, &bytes, *header).await?;
                bytes
            }
            FieldInput::Json(json) => self.encode_for_topic(field, json, None, header)?,
            FieldInput::Decoded {
                json,
                id: None,
                stored,
            } => {
                if let Some(stored) = &stored
                    && !is_same_json(json, stored)
                {
                    return Err(EncodeError::Edited(EditedField(field.name())));
                }
                self.encode_for_topic(field, json, stored, header)?
            }
            // The requested schema replaces the record's own, so the stored bytes no longer apply.
            FieldInput::Decoded {
                json, id: Some(_), ..
            } if is_requested => self.encode_for_topic(field, json, None, header)?,
            FieldInput::Decoded {
                json,
                id: Some(id),
                stored,
            } => {
                let restored = self
                    .restore_for_topic(field, json, id, stored, header)
                    .await;
                restored.map_err(|reason| EncodeError::Restore {
                    field: field.name(),
                    reason,
                })?
            }
        };
        Ok(Some(encoded))
    }

    /// Encodes `json` with the topic's schema, and clears the schema `header`. If no schema applies, returns the
    /// `stored` bytes, or else the text that `json` stands for.
    fn encode_for_topic(
        &self,
        field: Field,
        json: &[u8],
        stored: Option<Vec<u8>>,
        header: &mut Option<&[u8]>,
    ) -> Result<Vec<u8>, EncodeError> {
        // A record with a schema header is encoded already, so only a requested schema applies to it.
        if let Some(schema) = &self.schemas[field as usize]
            && (schema.is_requested || header.is_none())
        {
            *header = None;
            return schema
                .encode_json(json)
                .map_err(|reason| schema.mismatch_error(field, reason));
        }

        Ok(stored.unwrap_or_else(|| json::unquote(json).into_owned().into_bytes()))
    }

    /// Rejects encoded `bytes` whose schema ID the topic does not accept.
    async fn check_schema_id(
        &mut self,
        field: Field,
        bytes: &[u8],
        header: Option<&[u8]>,
    ) -> Result<(), EncodeError> {
        let Some(SchemaId::Prefix(id)) = SchemaId::detect(bytes, header) else {
            return Ok(());
        };

        let is_accepted = self
            .accepts(field, id)
            .await
            .map_err(|reason| EncodeError::Restore {
                field: field.name(),
                reason,
            })?;
        match &self.schemas[field as usize] {
            Some(schema) if !is_accepted => Err(EncodeError::ForeignSchemaId {
                field: field.name(),
                id,
                subject: schema.subject.clone(),
            }),
            _ => Ok(()),
        }
    }

    /// Returns whether `id` is a version of the topic's subject, or the topic has no subject.
    async fn accepts(&mut self, field: Field, id: i32) -> Result<bool, RestoreError> {
        let (Some(source), Some(schema)) = (&mut self.source, &mut self.schemas[field as usize])
        else {
            return Ok(true);
        };
        if let Some(is_version) = schema.checked_ids.get(&id) {
            return Ok(*is_version);
        }

        let is_version = source.is_version_of(&schema.subject, id).await?;
        schema.checked_ids.insert(id, is_version);
        Ok(is_version)
    }

    /// Encodes JSON that `consume` decoded with the schema `id`. Uses that schema if the topic accepts it and the JSON
    /// fits it, and otherwise the topic's latest schema. Clears the schema `header` unless it still applies.
    async fn restore_for_topic(
        &mut self,
        field: Field,
        json: &[u8],
        id: SchemaId,
        stored: Option<Vec<u8>>,
        header: &mut Option<&[u8]>,
    ) -> Result<Vec<u8>, RestoreError> {
        // A GUID is derived from its schema, so it means the same in every registry.
        let SchemaId::Prefix(exported_id) = id else {
            return self.restore(field, json, id, stored, *header).await;
        };
        *header = None;

        let latest_id = self.schemas[field as usize]
            .as_ref()
            .map(|schema| schema.id);
        let Some(latest_id) = latest_id.filter(|latest_id| *latest_id != exported_id) else {
            return self.restore(field, json, id, stored, None).await;
        };

        if self.accepts(field, exported_id).await?
            && let Ok(restored) = self.restore(field, json, id, stored.clone(), None).await
        {
            return Ok(restored);
        }

        // The stored bytes may hold more than the JSON, such as unknown Protobuf fields, so only their ID is replaced.
        let stored = stored.map(|stored| match wire_format::split_schema_id(&stored) {
            Some((_, payload)) => wire_format::prefix_with_schema_id(latest_id, payload),
            None => stored,
        });
        self.restore(field, json, SchemaId::Prefix(latest_id), stored, None)
            .await
    }

    /// Returns the bytes from which `consume` decoded `json`, or encodes `json` with the same schema.
    async fn restore(
        &mut self,
        field: Field,
        json: &[u8],
        id: SchemaId,
        stored: Option<Vec<u8>>,
        header: Option<&[u8]>,
    ) -> Result<Vec<u8>, RestoreError> {
        let source = self.source.as_mut().ok_or(RestoreError::NoRegistry)?;
        let schema = find_schema(source, id).await?;

        let Some(stored) = stored else {
            return encode_json(&schema, id, json, header)
                .map_err(|reason| RestoreError::Mismatch { id, reason });
        };

        // Use the stored bytes only if they still match the JSON. Otherwise an edit would be silently lost.
        match decode_to_json(&schema, &stored, header) {
            Ok(decoded) if is_same_json(&decoded, json) => Ok(stored),
            _ => Err(RestoreError::Edited(EditedField(field.name()))),
        }
    }
}

impl TopicSchema {
    /// Encodes text as JSON if it is JSON, and otherwise as a string, so that users can omit the quotes.
    fn encode_text(&self, text: &str) -> Result<Vec<u8>, ValidationError> {
        let payload = self.schema.encode_user_text(text, FIRST_MESSAGE)?;
        Ok(wire_format::prefix_with_schema_id(self.id, &payload))
    }

    /// Encodes a JSON value. A string may also contain JSON, as in the output of `consume --raw`.
    fn encode_json(&self, json: &[u8]) -> Result<Vec<u8>, ValidationError> {
        let id = SchemaId::Prefix(self.id);
        let is_string = json.starts_with(b"\"");
        if !is_string {
            return encode_json(&self.schema, id, json, None);
        }

        let contents = json::unquote(json);
        if is_object_or_array(&contents) {
            return self.encode_text(&contents);
        }

        match encode_json(&self.schema, id, json, None) {
            Ok(encoded) => Ok(encoded),
            Err(error_as_string) => self.encode_text(&contents).map_err(|_| error_as_string),
        }
    }

    fn mismatch_error(&self, field: Field, reason: ValidationError) -> EncodeError {
        // The hint to bypass the schema would store an encrypted field in the clear.
        if let Err(rule) = self.schema.check_writable() {
            let field = field.name();
            return EncodeError::WriteRule { field, rule };
        }

        EncodeError::Mismatch {
            field: field.name(),
            kind: self.schema.kind().name(),
            id: self.id,
            subject: self.subject.clone(),
            reason,
            hint: if self.is_requested { "" } else { MISMATCH_HINT },
        }
    }
}

fn is_object_or_array(text: &str) -> bool {
    text.trim_start().starts_with(['{', '['])
}

/// Returns whether two JSON texts have the same value, whatever their layout.
fn is_same_json(left: &[u8], right: &[u8]) -> bool {
    if json::to_single_line(left) == json::to_single_line(right) {
        return true;
    }

    let parse = serde_json::from_slice::<Value>;
    matches!((parse(left), parse(right)), (Ok(left), Ok(right)) if left == right)
}
