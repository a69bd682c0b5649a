//! Decodes keys and values for `consume`.
//!
//! The registry is contacted only when a record appears to reference a schema. Bytes that cannot be decoded, for
//! whatever reason, are passed on unchanged with a warning.

use super::source::{LookupError, RegistryArgs, SchemaSource};
use super::{Field, SchemaId, decode_to_json, encode_json, payload_to_json};
use crate::cmd::schema::files;
use clap::Args;
use cli_common::options::ConnectionArgs;
use cli_common::output::{Failure, print_notice};
use client::Client;
use record::RecordView;
use schema_formats::{Schema, SchemaType, ValidationError};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::time::{Duration, Instant, timeout_at};

/// Maximum time for the lookups of one fetch. A group member sends no heartbeats meanwhile.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a registry that was unavailable is not contacted again.
const UNAVAILABLE_BACKOFF: Duration = Duration::from_secs(60);
/// How long an ID that was not found is not looked up again.
const MISSING_ID_TTL: Duration = Duration::from_secs(5);
/// Maximum number of IDs that are looked up for one fetch, and of IDs that are remembered as missing.
const MAX_PENDING_IDS: usize = 1000;
/// Maximum number of unsuccessful HTTP requests for one fetch. Binary data can resemble a different ID in each record.
const MAX_HTTP_MISSES: usize = 16;

/// Options for decoding keys and values to JSON.
#[derive(Args, Clone, Default)]
pub(crate) struct DecodeArgs {
    /// Print keys and values as they are stored [default: decode Avro, Protobuf and JSON Schema records to JSON]
    #[arg(long, conflicts_with_all = ["value_schema", "key_schema"])]
    pub(crate) raw: bool,
    #[command(flatten)]
    registry: RegistryArgs,
    /// Use this schema file (.avsc or .proto) to decode values that have no schema ID
    #[arg(long, value_name = "FILE")]
    value_schema: Option<PathBuf>,
    /// Like --value-schema, for keys
    #[arg(long, value_name = "FILE")]
    key_schema: Option<PathBuf>,
}

/// Decodes keys and values to JSON.
pub(crate) struct RecordDecoder {
    source: SchemaSource,
    /// The schemas from `--key-schema` and `--value-schema`, indexed by [`Field`].
    local_schemas: [Option<Schema>; 2],
    lookup_timeout: Duration,
    /// The IDs that the next call of `load_schemas` looks up.
    pending: BTreeSet<SchemaId>,
    /// The IDs that were not found since `missing_since`.
    missing: BTreeSet<SchemaId>,
    missing_since: Instant,
    /// When the registry may be contacted again, if it was unavailable.
    retry_at: Option<Instant>,
    warned: BTreeSet<Warning>,
}

/// A warning that is printed only once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Warning {
    RegistryFailed,
    UnknownSchema(Field),
    Undecodable(Field),
}

/// A key or value.
pub(crate) struct DecodedField<'r> {
    pub(crate) stored: Option<&'r [u8]>,
    /// One line of JSON, if the field was decoded with a schema.
    pub(crate) json: Option<Vec<u8>>,
    registered: Option<UsedSchema<'r>>,
}

/// The registered schema that decoded a field, and the record's schema header.
struct UsedSchema<'r> {
    id: SchemaId,
    schema: Arc<Schema>,
    header: Option<&'r [u8]>,
}

impl<'r> DecodedField<'r> {
    pub(crate) fn unchanged(stored: Option<&'r [u8]>) -> DecodedField<'r> {
        DecodedField {
            stored,
            json: None,
            registered: None,
        }
    }

    /// Returns the JSON if the field was decoded, and the stored bytes otherwise.
    pub(crate) fn bytes(&self) -> Option<&[u8]> {
        self.json.as_deref().or(self.stored)
    }

    pub(crate) fn schema_id(&self) -> Option<SchemaId> {
        self.registered.as_ref().map(|used| used.id)
    }

    /// Returns whether encoding the JSON with the registered schema would give other bytes than the stored ones, as for
    /// a Protobuf message with unknown fields.
    pub(crate) fn is_lossy(&self) -> bool {
        let (Some(used), Some(json)) = (&self.registered, &self.json) else {
            return false;
        };

        let encoded = encode_json(&used.schema, used.id, json, used.header);
        encoded.ok().as_deref() != self.stored
    }
}

impl DecodeArgs {
    /// Creates the decoder, or returns `None` with `--raw`.
    pub(crate) fn build_decoder(
        &self,
        connection: &ConnectionArgs,
        client: &Client,
    ) -> Result<Option<RecordDecoder>, Failure> {
        if self.raw {
            return Ok(None);
        }

        let read = |file: &Option<PathBuf>| file.as_deref().map(read_local_schema).transpose();
        Ok(Some(RecordDecoder {
            source: SchemaSource::new(&self.registry, connection, client)?,
            local_schemas: [read(&self.key_schema)?, read(&self.value_schema)?],
            lookup_timeout: connection.timeout().min(LOOKUP_TIMEOUT),
            pending: BTreeSet::new(),
            missing: BTreeSet::new(),
            missing_since: Instant::now(),
            retry_at: None,
            warned: BTreeSet::new(),
        }))
    }
}

impl RecordDecoder {
    /// Expires cached lookups. Call this before the records of each fetch.
    pub(crate) fn expire_lookups(&mut self) {
        self.source.trim_cache();
        self.retry_at = self.retry_at.filter(|at| Instant::now() < *at);

        if self.missing_since.elapsed() >= MISSING_ID_TTL || self.missing.len() >= MAX_PENDING_IDS {
            self.missing.clear();
            self.missing_since = Instant::now();
        }
    }

    /// Queues the schemas that the record needs for [`RecordDecoder::load_schemas`]. Returns whether any is queued.
    pub(crate) fn request_schemas(&mut self, record: &RecordView<'_>) -> bool {
        for field in Field::BOTH {
            let (bytes, header) = field.of(record);
            if let Some(id) = bytes.and_then(|bytes| SchemaId::detect(bytes, header))
                && self.local_schemas[field as usize].is_none()
                && self.retry_at.is_none()
                && self.source.cached(id).is_none()
                && !self.missing.contains(&id)
            {
                self.pending.insert(id);
            }

            // Keep the lowest IDs, since registries count up from 1 and other binary data mostly resembles high IDs.
            if self.pending.len() > MAX_PENDING_IDS {
                self.pending.pop_last();
            }
        }
        !self.pending.is_empty()
    }

    /// Looks up the queued schemas.
    ///
    /// # Errors
    ///
    /// Returns the reason if a lookup failed. The decoder remains usable, and passes the affected fields on unchanged.
    pub(crate) async fn load_schemas(&mut self) -> Result<(), LookupError> {
        if self.pending.is_empty() {
            return Ok(());
        }

        let deadline = Instant::now() + self.lookup_timeout;
        let seconds = self.lookup_timeout.as_secs_f32();
        let pending = std::mem::take(&mut self.pending);

        let unavailable = match timeout_at(deadline, self.source.refresh()).await {
            Ok(Ok(())) => match timeout_at(deadline, self.find_all(pending)).await {
                Ok(result) => return result,
                Err(_) => LookupError::RegistryTimedOut { seconds },
            },
            Ok(Err(error)) => LookupError::TopicUnreadable(error),
            Err(_) => LookupError::TopicTimedOut { seconds },
        };

        // Back off only if the registry as a whole is unavailable, and not after an error that `find_all` has returned.
        self.retry_at = Some(Instant::now() + UNAVAILABLE_BACKOFF);
        Err(unavailable)
    }

    /// Looks up schemas. Continues after an error, because a registry may deny access to only some of them.
    async fn find_all(&mut self, ids: BTreeSet<SchemaId>) -> Result<(), LookupError> {
        let mut misses = 0;
        let mut result = Ok(());

        for id in ids {
            let found = self.source.find(id).await;
            if !matches!(found, Ok(Some(_))) {
                self.missing.insert(id);
                misses += 1;
            }
            result = result.and(found.map(drop));

            if self.source.is_http() && misses == MAX_HTTP_MISSES {
                break;
            }
        }

        result
    }

    /// Prints a warning about the first error of [`RecordDecoder::load_schemas`].
    pub(crate) fn warn_about_registry(&mut self, reason: &LookupError) {
        let is_first = self.warned.insert(Warning::RegistryFailed);
        if is_first {
            print_notice(format_args!(
                "failed to look up schemas, so some records are printed as stored: {reason}"
            ));
        }
    }

    /// Decodes a key or value with its schema from a file, or else with the loaded schema that it references. Returns
    /// it unchanged if it has no schema, and also, with a warning, if its schema is unknown or does not fit.
    pub(crate) fn decode<'r>(
        &mut self,
        tp: (&str, i32),
        record: &RecordView<'r>,
        field: Field,
    ) -> DecodedField<'r> {
        let (stored, header) = field.of(record);
        let Some(bytes) = stored else {
            return DecodedField::unchanged(None);
        };

        let mut registered = None;
        let decoded = match &self.local_schemas[field as usize] {
            Some(schema) => unframed_to_json(schema, bytes),
            None => {
                let Some(id) = SchemaId::detect(bytes, header) else {
                    return DecodedField::unchanged(stored);
                };
                let Some(schema) = self.source.cached(id) else {
                    self.warn_about_unknown_schema(id, tp, record, field);
                    return DecodedField::unchanged(stored);
                };

                registered = Some(UsedSchema {
                    id,
                    schema: Arc::clone(schema),
                    header,
                });
                decode_to_json(schema, bytes, header)
            }
        };

        match decoded {
            Ok(json) => DecodedField {
                stored,
                json: Some(json),
                registered,
            },
            Err(ValidationError(reason)) => {
                self.warn_once(Warning::Undecodable(field), tp, record, field, reason);
                DecodedField::unchanged(stored)
            }
        }
    }

    /// Warns that a schema is not registered, unless a failed lookup may be the reason why it is missing.
    fn warn_about_unknown_schema(
        &mut self,
        id: SchemaId,
        tp: (&str, i32),
        record: &RecordView<'_>,
        field: Field,
    ) {
        if self.warned.contains(&Warning::RegistryFailed) {
            return;
        }

        let reason = format_args!("schema {id} is not registered; check --schema-registry");
        self.warn_once(Warning::UnknownSchema(field), tp, record, field, reason);
    }

    fn warn_once(
        &mut self,
        warning: Warning,
        (topic, partition): (&str, i32),
        record: &RecordView<'_>,
        field: Field,
        reason: impl std::fmt::Display,
    ) {
        let is_first = self.warned.insert(warning);
        if is_first {
            let name = field.name();
            let offset = record.offset;
            print_notice(format_args!(
                "failed to decode the {name} at offset {offset} of {topic}-{partition}: {reason}. Such {name}s \
                 are printed as stored; pass --raw if they have no schema"
            ));
        }
    }
}

fn read_local_schema(file: &Path) -> Result<Schema, Failure> {
    let new = files::read_schema(file, None, Vec::new())?;
    let kind = new
        .kind
        .as_deref()
        .and_then(SchemaType::from_name)
        .expect("the file name should give the schema type");
    Schema::parse(kind, &new.text, &[])
        .map_err(|reason| Failure::msg(format!("{}: {reason}", file.display())))
}

/// Decodes data that has no schema ID.
fn unframed_to_json(schema: &Schema, bytes: &[u8]) -> Result<Vec<u8>, ValidationError> {
    match schema {
        // Such data has no message indexes either. A 0 in their place selects the first message type.
        Schema::Protobuf(_) => payload_to_json(schema, &[&[0], bytes].concat()),
        _ => payload_to_json(schema, bytes),
    }
}
