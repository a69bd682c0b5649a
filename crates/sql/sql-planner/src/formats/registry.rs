//! Resolves the schemas used to read and write records.
//!
//! A record is read with the schema whose ID or GUID it carries. It is written with the first of these that exists:
//! 1. The schema given by `KEY_SCHEMA_ID` or `VALUE_SCHEMA_ID`.
//! 2. The schema derived from the columns, if it is registered under the topic's subject.
//! 3. The subject's latest schema, which another writer registered.

use super::codec::SchemaCodec;
use super::framing::SchemaReference;
use super::schema::SchemaToRegister;
use crate::error::FormatError;
use crate::types::Type;
use schema_formats::registry::Guid;
use schema_formats::{Schema, SchemaType, wire_format};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

/// Capacity of the codec cache. The cache is cleared when full.
const CODECS_MAX: usize = 1000;

/// Schema registry client. Methods fail if the registry cannot be queried.
#[expect(
    clippy::missing_errors_doc,
    reason = "the errors are the same for all methods"
)]
pub trait SchemaLookup: Send + Sync {
    /// Returns the schema with this ID. Called for every record, so implementations must cache known schemas.
    fn schema_by_id(&self, id: i32) -> Result<Option<Arc<Schema>>, FormatError>;

    /// Returns the schema with this GUID. Called for every record that has one, so implementations must cache it.
    fn schema_by_guid(&self, guid: Guid) -> Result<Option<Arc<Schema>>, FormatError>;

    /// Returns the schema ID of the subject's latest version.
    fn latest_id(&self, subject: &str) -> Result<Option<i32>, FormatError>;

    /// Returns the ID of `schema` if it is registered under its subject.
    fn lookup_id(&self, schema: &SchemaToRegister) -> Result<Option<i32>, FormatError>;
}

/// A schema and, for Protobuf, the index path of a message in that schema.
type CodecKey = (SchemaReference, Vec<usize>);

/// A schema registry client with a codec cache.
#[derive(Clone)]
pub(crate) struct Registry {
    schemas: Arc<dyn SchemaLookup>,
    codecs: Arc<Mutex<BTreeMap<CodecKey, Arc<SchemaCodec>>>>,
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Registry")
    }
}

impl Registry {
    pub(crate) fn new(schemas: Arc<dyn SchemaLookup>) -> Registry {
        Registry {
            schemas,
            codecs: Arc::default(),
        }
    }

    /// Fetches the schema that a framed key or value refers to, so that the schema is cached. Fails if the registry
    /// cannot be queried.
    pub(crate) fn fetch_schema_for(&self, bytes: &[u8]) -> Result<(), FormatError> {
        if let Some((reference, _)) = SchemaReference::split(bytes) {
            self.schema(reference)?;
        }
        Ok(())
    }

    fn schema(&self, reference: SchemaReference) -> Result<Option<Arc<Schema>>, FormatError> {
        match reference {
            SchemaReference::Id(id) => self.schemas.schema_by_id(id),
            SchemaReference::Guid(guid) => self.schemas.schema_by_guid(guid),
        }
    }

    /// Decodes a key or value and returns its codec and JSON text. Returns `None` if the bytes are not valid data for a
    /// known schema. `target` is the SQL type that the JSON will be read as, if it is known.
    pub(crate) fn decode_to_json(
        &self,
        bytes: &[u8],
        target: Option<&Type>,
    ) -> Option<(Arc<SchemaCodec>, String)> {
        let (reference, data) = SchemaReference::split(bytes)?;
        let schema = self.schema(reference).ok()??;

        let is_protobuf = schema.kind() == SchemaType::Protobuf;
        let (message, data) = if is_protobuf {
            wire_format::read_message_indexes(data)?
        } else {
            (Vec::new(), data)
        };

        let codec = self
            .get_or_create_codec((reference, message), schema)
            .ok()?;
        let json = codec.decode_to_json(data, target)?;
        Some((codec, json))
    }

    /// Returns the codec for the schema ID in `options`. If `options` has no ID, returns the codec for the subject's
    /// latest schema, or `None` if the subject has no schema.
    pub(crate) fn declared_codec(
        &self,
        subject: &str,
        options: &SchemaOptions,
    ) -> Result<Option<Arc<SchemaCodec>>, FormatError> {
        let id = match options.id {
            Some(id) => Some(id),
            None => self.schemas.latest_id(subject)?,
        };
        id.map(|id| self.codec_for_id(id, options)).transpose()
    }

    /// Returns the codec for schema `id`. For Protobuf, `options` can select a message; the default is the first.
    fn codec_for_id(
        &self,
        id: i32,
        options: &SchemaOptions,
    ) -> Result<Arc<SchemaCodec>, FormatError> {
        let Some(schema) = self.schemas.schema_by_id(id)? else {
            let fix = "run `thalweg schema list` to see the IDs";
            return Err(format!("schema ID {id} is not in the registry; {fix}").into());
        };

        let message = match (&*schema, &options.full_name) {
            (Schema::Protobuf(schema), Some(name)) => {
                let unknown = || {
                    format!("schema {id} has no message {name}; specify a message that it defines")
                };
                schema.message_indexes(name).ok_or_else(unknown)?
            }
            (Schema::Protobuf(_), None) => vec![0],
            (Schema::Avro(_) | Schema::Json(_), _) => Vec::new(),
        };

        self.get_or_create_codec((SchemaReference::Id(id), message), schema)
    }

    fn get_or_create_codec(
        &self,
        key: CodecKey,
        schema: Arc<Schema>,
    ) -> Result<Arc<SchemaCodec>, FormatError> {
        let mut codecs = self.codecs.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = codecs.get(&key) {
            return Ok(Arc::clone(known));
        }

        if codecs.len() == CODECS_MAX {
            codecs.clear();
        }
        let (_, message) = &key;
        let codec = Arc::new(SchemaCodec::new(schema, message.clone())?);
        codecs.insert(key, Arc::clone(&codec));
        Ok(codec)
    }
}

/// The `WITH (..)` options that configure the key schema or the value schema.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SchemaOptions {
    /// The schema ID given by `KEY_SCHEMA_ID` or `VALUE_SCHEMA_ID`.
    pub(crate) id: Option<i32>,
    /// The name of the Avro record or Protobuf message, given by `KEY_SCHEMA_FULL_NAME` or `VALUE_SCHEMA_FULL_NAME`.
    pub(crate) full_name: Option<String>,
    /// Whether `KEY_PROTOBUF_NULLABLE_REPRESENTATION` or `VALUE_PROTOBUF_NULLABLE_REPRESENTATION` is `'WRAPPER'`. If
    /// so, scalar fields use Google's wrapper messages instead of `optional`.
    pub(crate) uses_wrapper_types: bool,
}

/// The codec used for writing, and the wire format prefix that precedes the data in each record.
pub(super) struct WriteCodec {
    pub(super) codec: Arc<SchemaCodec>,
    pub(super) prefix: Vec<u8>,
}

/// The key schemas or value schemas of a topic.
pub(crate) struct TopicSchemas {
    /// The schema registry. `None` for `PROTOBUF_NOSR`, whose records carry no schema ID and always use
    /// `derived_schema`.
    pub(super) registry: Option<Registry>,
    pub(super) subject: String,
    /// The type of a whole key or value: a struct of the columns, or the type of a single unwrapped column.
    pub(super) sql_type: Type,
    pub(crate) options: SchemaOptions,
    /// The schema derived from the columns. `None` if the format cannot represent them.
    pub(super) derived_schema: Option<SchemaToRegister>,
    /// The schema used for writing. It is resolved when the first record is written, because a query is planned before
    /// its schema is registered.
    pub(super) target: Mutex<Option<Arc<WriteCodec>>>,
}

impl PartialEq for TopicSchemas {
    fn eq(&self, other: &TopicSchemas) -> bool {
        self.options == other.options
    }
}

impl fmt::Debug for TopicSchemas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.options.fmt(f)
    }
}

impl TopicSchemas {
    /// Decodes a key or value to JSON. Returns `None` if the bytes are invalid.
    pub(super) fn decode_to_json(&self, bytes: &[u8]) -> Option<String> {
        match &self.registry {
            Some(registry) => registry
                .decode_to_json(bytes, Some(&self.sql_type))
                .map(|(_, json)| json),
            None => self
                .resolve_write_codec()
                .ok()?
                .codec
                .decode_to_json(bytes, None),
        }
    }

    /// Returns the writer schema, resolving it on first use.
    pub(super) fn resolve_write_codec(&self) -> Result<Arc<WriteCodec>, FormatError> {
        let mut target = self.target.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(codec) = &*target {
            return Ok(Arc::clone(codec));
        }

        let codec = Arc::new(self.find_target()?);
        *target = Some(Arc::clone(&codec));
        Ok(codec)
    }

    fn find_target(&self) -> Result<WriteCodec, FormatError> {
        let Some(registry) = &self.registry else {
            return self.codec_without_registry();
        };

        let Some(id) = self.find_writer_schema_id(registry)? else {
            let fix = "register a schema, or set PARTITIONS in the WITH clause so that a schema is generated from \
                the columns";
            return Err(format!("the subject has no schema; {fix}").into());
        };

        let codec = registry.codec_for_id(id, &self.options)?;
        Ok(WriteCodec {
            prefix: codec.wire_format_prefix(id),
            codec,
        })
    }

    /// Returns the codec for `PROTOBUF_NOSR`: the first message of the derived schema, without a prefix.
    fn codec_without_registry(&self) -> Result<WriteCodec, FormatError> {
        let derived = self
            .derived_schema
            .as_ref()
            .ok_or("Protobuf cannot represent these columns")?;
        let schema = Schema::parse(derived.kind, &derived.text, &[])
            .map_err(|invalid| invalid.to_string())?;

        Ok(WriteCodec {
            codec: Arc::new(SchemaCodec::new(Arc::new(schema), vec![0])?),
            prefix: Vec::new(),
        })
    }

    /// Returns the ID that the statement specifies, or else that of the derived schema, or else the subject's latest.
    fn find_writer_schema_id(&self, registry: &Registry) -> Result<Option<i32>, FormatError> {
        if let Some(id) = self.options.id {
            return Ok(Some(id));
        }

        if let Some(derived) = &self.derived_schema
            && let Some(id) = registry.schemas.lookup_id(derived)?
        {
            return Ok(Some(id));
        }

        registry.schemas.latest_id(&self.subject)
    }
}
