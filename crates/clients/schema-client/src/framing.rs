//! The part of a serde that does not depend on its format: the schema reference of a record, and its subject.

use crate::registry::{Registration, SchemaRef, SchemaRegistry};
use schema_formats::wire_format::{self, KEY_HEADER, VALUE_HEADER};
use schema_formats::{Schema, SchemaType, ValidationError};
use std::borrow::Cow;
use std::sync::Arc;
use streams_dsl::{RecordPart, SerdeContext, SerdeError};
use types::ConfigError;

/// A serde's own schema, and the registry that it uses.
#[derive(Clone)]
pub(crate) struct Framing {
    registry: SchemaRegistry,
    pub(crate) schema: Arc<Schema>,
    text: Arc<str>,
    /// The subject for all topics, or `None` for `<topic>-key` and `<topic>-value`.
    pub(crate) subject: Option<String>,
}

impl Framing {
    pub(crate) fn new(
        registry: &SchemaRegistry,
        kind: SchemaType,
        text: &str,
    ) -> Result<Framing, ConfigError> {
        let schema = Schema::parse(kind, text, &[]);
        let schema = schema.map_err(|error| {
            ConfigError::from(format!("invalid {} schema: {error}", kind.name()))
        })?;

        Ok(Framing {
            registry: registry.clone(),
            text: schema.text().into(),
            schema: Arc::new(schema),
            subject: None,
        })
    }

    /// Prefixes data that has this serde's schema with the ID of that schema.
    pub(crate) fn frame(
        &self,
        mut context: SerdeContext<'_>,
        data: &[u8],
    ) -> Result<Vec<u8>, SerdeError> {
        // Readers prefer a header to the prefix, and the record may have inherited one from its source.
        take_schema_header(&mut context);

        let subject = match &self.subject {
            Some(subject) => subject.clone(),
            None => format!("{}-{}", context.topic, context.part),
        };
        let id = self.registry.schema_id(Registration {
            subject,
            kind: self.schema.kind(),
            text: Arc::clone(&self.text),
        })?;

        Ok(wire_format::prefix_with_schema_id(id, data))
    }

    /// Returns the writer's schema and the data. Protobuf data starts with its message indexes.
    pub(crate) fn unframe<'b>(
        &self,
        mut context: SerdeContext<'_>,
        bytes: &'b [u8],
    ) -> Result<(Arc<Schema>, Cow<'b, [u8]>), SerdeError> {
        let header = take_schema_header(&mut context);

        let (reference, data) = match header.as_deref().and_then(wire_format::split_header_guid) {
            Some((guid, indexes)) => (SchemaRef::Guid(guid), Cow::Owned([indexes, bytes].concat())),
            None => match wire_format::split_schema_id(bytes) {
                Some((id, data)) if id >= 0 => (SchemaRef::Id(id), Cow::Borrowed(data)),
                _ => {
                    let reason = format!("the {} does not start with a schema ID", context.part);
                    return Err(SerdeError::InvalidData(reason));
                }
            },
        };

        Ok((self.registry.writer_schema(reference)?, data))
    }

    /// Returns the error for a record whose schema has another format than this serde's.
    pub(crate) fn wrong_format(&self, writer: &Schema) -> SerdeError {
        let found = writer.kind().name();
        let expected = self.schema.kind().name();

        SerdeError::InvalidData(format!(
            "the record's schema has type {found}, not {expected}"
        ))
    }
}

/// Removes the headers with the schema's GUID, which must not pass on to records with other schemas. Returns the last.
fn take_schema_header(context: &mut SerdeContext<'_>) -> Option<Vec<u8>> {
    let schema_header = match context.part {
        RecordPart::Key => KEY_HEADER,
        RecordPart::Value => VALUE_HEADER,
    };

    let removed = context
        .headers
        .0
        .extract_if(.., |(name, _)| name == schema_header);
    removed.last().and_then(|(_, value)| value)
}

pub(crate) fn schema_mismatch(error: ValidationError) -> SerdeError {
    SerdeError::InvalidData(format!("the data does not match the schema: {error}"))
}

pub(crate) fn type_mismatch(error: impl std::error::Error) -> SerdeError {
    SerdeError::InvalidData(format!("the data does not match the Rust type: {error}"))
}
