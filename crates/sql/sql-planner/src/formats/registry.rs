//! Finds the schemas that records are read and written with.
//!
//! A record is read with the schema whose id it carries. It is written with the schema that `KEY_SCHEMA_ID` or
//! `VALUE_SCHEMA_ID` names. Without such an option that is the schema made from the columns, if the topic's subject has
//! it. Otherwise it is the subject's latest schema, which another writer has registered.

use super::codec::Codec;
use super::schema::WrittenSchema;
use crate::error::FormatError;
use schema_formats::{Schema, SchemaType, wire};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

/// The cache of codecs is emptied when it has this many.
const CODECS_MAX: usize = 1000;

/// A schema registry. Each error says why the registry cannot be asked.
#[expect(clippy::missing_errors_doc, reason = "the errors are the same for all methods")]
pub trait Schemas: Send + Sync {
    /// The schema with this id. It is called for each record, so known schemas have to come from a cache.
    fn by_id(&self, id: i32) -> Result<Option<Arc<Schema>>, FormatError>;

    /// The id of the latest version of a subject.
    fn latest_id(&self, subject: &str) -> Result<Option<i32>, FormatError>;

    /// The id of a schema, if it is registered under its subject.
    fn id_of(&self, schema: &WrittenSchema) -> Result<Option<i32>, FormatError>;
}

/// A schema's id, and the place of a Protobuf message in it.
type CodecKey = (i32, Vec<usize>);

/// A registry with a cache of codecs.
#[derive(Clone)]
pub(crate) struct Registry {
    schemas: Arc<dyn Schemas>,
    codecs: Arc<Mutex<BTreeMap<CodecKey, Arc<Codec>>>>,
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Registry")
    }
}

impl Registry {
    pub(crate) fn new(schemas: Arc<dyn Schemas>) -> Registry {
        Registry { schemas, codecs: Arc::default() }
    }

    /// Fails if the registry cannot say whether it has the schema that a key or value names.
    pub(crate) fn fetch(&self, bytes: &[u8]) -> Result<(), FormatError> {
        wire::unframe(bytes).map_or(Ok(()), |(id, _)| self.schemas.by_id(id).map(drop))
    }

    /// A key or value as JSON, with the codec of its schema. `None` for bytes that are not the data of a known schema.
    pub(crate) fn read(&self, bytes: &[u8]) -> Option<(Arc<Codec>, String)> {
        let (id, data) = wire::unframe(bytes)?;
        let schema = self.schemas.by_id(id).ok()??;
        let is_protobuf = schema.kind() == SchemaType::Protobuf;
        let (message, data) = if is_protobuf { wire::take_indexes(data)? } else { (Vec::new(), data) };
        let codec = self.codec((id, message), schema).ok()?;
        let json = codec.read(data)?;
        Some((codec, json))
    }

    /// The schema that the options name, or else the latest one of a subject; `None` if the subject has none.
    pub(crate) fn declared(&self, subject: &str, options: &SchemaOptions) -> Result<Option<Arc<Codec>>, FormatError> {
        let id = options.id.map_or_else(|| self.schemas.latest_id(subject), |id| Ok(Some(id)))?;
        id.map(|id| self.named(id, options)).transpose()
    }

    /// In Protobuf the options may name a message; the first one is the default.
    fn named(&self, id: i32, options: &SchemaOptions) -> Result<Arc<Codec>, FormatError> {
        let unknown = || format!("the registry has no schema with the id {id}; `thalweg schema list` shows the ids");
        let schema = self.schemas.by_id(id)?.ok_or_else(unknown)?;
        let message = match (&*schema, &options.full_name) {
            (Schema::Protobuf(schema), Some(name)) => {
                let unknown = || format!("schema {id} has no message {name}; specify a message that it defines");
                schema.indexes(name).ok_or_else(unknown)?
            }
            (Schema::Protobuf(_), None) => vec![0],
            (Schema::Avro(_) | Schema::Json(_), _) => Vec::new(),
        };
        self.codec((id, message), schema)
    }

    fn codec(&self, key: CodecKey, schema: Arc<Schema>) -> Result<Arc<Codec>, FormatError> {
        let mut codecs = self.codecs.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = codecs.get(&key) {
            return Ok(Arc::clone(known));
        }
        if codecs.len() == CODECS_MAX {
            codecs.clear();
        }
        let codec = Arc::new(Codec::new(schema, key.1.clone())?);
        codecs.insert(key, Arc::clone(&codec));
        Ok(codec)
    }
}

/// The options of `WITH (..)` about the schema of keys, or of values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SchemaOptions {
    /// `.._SCHEMA_ID`.
    pub(crate) id: Option<i32>,
    /// `.._SCHEMA_FULL_NAME`: the name of the Avro record or Protobuf message.
    pub(crate) full_name: Option<String>,
    /// `.._PROTOBUF_NULLABLE_REPRESENTATION = 'WRAPPER'`: scalars are Google's wrapper messages, and not `optional`.
    pub(crate) has_wrappers: bool,
}

/// A codec with the bytes that come before its data in each record.
pub(super) struct Target {
    pub(super) codec: Arc<Codec>,
    pub(super) prefix: Vec<u8>,
}

/// The schemas of a topic's keys, or of its values.
pub(crate) struct TopicSchemas {
    /// `None` for `PROTOBUF_NOSR`, whose records carry no id and are always those of `own`.
    pub(super) registry: Option<Registry>,
    pub(super) subject: String,
    pub(crate) options: SchemaOptions,
    /// The schema made from the columns; `None` if the format cannot express them.
    pub(super) own: Option<WrittenSchema>,
    /// It is looked up for the first record, since a query is planned before its schema is registered.
    pub(super) target: Mutex<Option<Arc<Target>>>,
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
    /// A key or value as JSON; `None` for bytes that are something else.
    pub(super) fn read(&self, bytes: &[u8]) -> Option<String> {
        match &self.registry {
            Some(registry) => registry.read(bytes).map(|(_, json)| json),
            None => self.target().ok()?.codec.read(bytes),
        }
    }

    /// The schema to write with.
    pub(super) fn target(&self) -> Result<Arc<Target>, FormatError> {
        let mut target = self.target.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = &*target {
            return Ok(Arc::clone(known));
        }
        Ok(Arc::clone(target.insert(Arc::new(self.find_target()?))))
    }

    fn find_target(&self) -> Result<Target, FormatError> {
        let Some(registry) = &self.registry else {
            let own = self.own.as_ref().ok_or("Protobuf cannot express these columns")?;
            let schema = Schema::parse(own.kind, &own.text, &[]).map_err(|invalid| invalid.to_string())?;
            return Ok(Target { codec: Arc::new(Codec::new(Arc::new(schema), vec![0])?), prefix: Vec::new() });
        };
        let mut id = self.options.id;
        if let (None, Some(own)) = (id, &self.own) {
            id = registry.schemas.id_of(own)?;
        }
        if id.is_none() {
            id = registry.schemas.latest_id(&self.subject)?;
        }
        let fix = "register one, or declare the topic with PARTITIONS to generate it from the columns";
        let id = id.ok_or_else(|| format!("the subject has no schema; {fix}"))?;
        let codec = registry.named(id, &self.options)?;
        Ok(Target { prefix: codec.prefix(id), codec })
    }
}
