//! Schema ID validation: checks that a record references a schema registered under its topic's subject. Only the ID
//! prefix or the GUID header is checked, not the data.

use crate::registry::{Guid, RegistryState, context_of};
use crate::wire_format;
use record::RecordView;

/// A function that returns the reason for rejecting a record, or `None` if the record references a schema registered
/// for its topic.
pub type SchemaIdValidator = Box<dyn FnMut(&RecordView<'_>) -> Option<String>>;

/// Creates a validator for a topic whose keys, values or both must reference a schema.
pub fn schema_id_validator(
    state: RegistryState,
    topic: &str,
    (keys, values): (bool, bool),
) -> SchemaIdValidator {
    let mut key_validator =
        keys.then(|| SubjectValidator::new(&state, topic, "key", wire_format::KEY_HEADER));
    let mut value_validator =
        values.then(|| SubjectValidator::new(&state, topic, "value", wire_format::VALUE_HEADER));

    Box::new(move |record| {
        if let Some(validator) = &mut key_validator
            && let Some(key) = record.key
            && let Some(reason) = validator.rejection_reason(&state, key, record)
        {
            return Some(reason);
        }

        let validator = value_validator.as_mut()?;
        validator.rejection_reason(&state, record.value?, record)
    })
}

/// The state for validating the schema IDs of either the keys or the values of one topic.
struct SubjectValidator {
    key_or_value: &'static str,
    header: &'static str,
    subject: String,
    /// The most recent schema ID that passed validation. It is cached because the records in a batch usually have the
    /// same ID.
    last_valid_id: Option<i32>,
}

impl SubjectValidator {
    fn new(
        state: &RegistryState,
        topic: &str,
        key_or_value: &'static str,
        header: &'static str,
    ) -> SubjectValidator {
        SubjectValidator {
            key_or_value,
            header,
            subject: state.subject_for_topic(topic, key_or_value),
            last_valid_id: None,
        }
    }

    /// Returns why `data`, the key or value of `record`, is rejected, or `None` if it references one of the subject's
    /// schemas. A GUID in the record's header takes precedence over an ID prefix.
    fn rejection_reason(
        &mut self,
        state: &RegistryState,
        data: &[u8],
        record: &RecordView<'_>,
    ) -> Option<String> {
        let key_or_value = self.key_or_value;
        let subject = &self.subject;

        if let Some(guid) = self.header_guid(record) {
            if subject_has_guid(state, subject, guid) {
                return None;
            }
            return Some(format!(
                "the {key_or_value} uses schema {guid}, which is not registered under subject {subject}"
            ));
        }

        let Some((id, _)) = wire_format::split_schema_id(data) else {
            return Some(format!(
                "the {key_or_value} has no schema ID, but must use a schema from subject {subject}"
            ));
        };

        let is_valid = self.last_valid_id == Some(id) || state.subject_has_id(subject, id);
        if !is_valid {
            return Some(format!(
                "the {key_or_value} uses schema ID {id}, which is not registered under subject {subject}"
            ));
        }

        self.last_valid_id = Some(id);
        None
    }

    /// Returns the schema GUID in the record's header, if there is one.
    fn header_guid(&self, record: &RecordView<'_>) -> Option<Guid> {
        let (_, value) = record.headers().find(|(name, _)| name == self.header)?;
        let (guid, _) = wire_format::split_header_guid(value?)?;
        Some(guid)
    }
}

/// Returns whether a subject has a non-deleted version with this GUID.
fn subject_has_guid(state: &RegistryState, subject: &str, guid: Guid) -> bool {
    let Ok((_, ids)) = state.schema_by_guid(&guid.to_string()) else {
        return false;
    };

    ids.iter()
        .any(|(context, id)| context_of(subject) == context && state.subject_has_id(subject, *id))
}

#[cfg(test)]
mod tests {
    use super::schema_id_validator;
    use crate::registry::{NewSchema, RegistryChange, RegistryState};
    use crate::wire_format;
    use record::{BatchBuilder, BatchOptions, BatchView, CompressionScratch, Header, NewRecord};
    use std::ops::ControlFlow;
    use types::Timestamp;

    fn state_with_schemas() -> RegistryState {
        let mut state = RegistryState::default();
        for (subject, text) in [
            ("rides-value", "int"),
            ("other-value", "string"),
            ("rides-key", "string"),
        ] {
            let schema = NewSchema {
                text: format!("\"{text}\""),
                ..NewSchema::default()
            };
            let change = RegistryChange::Register {
                subject: subject.to_owned(),
                schema,
                normalize: false,
            };
            for record in state
                .plan_change(&change)
                .expect("the schema should register")
                .records
            {
                state.apply(
                    record.key.as_bytes(),
                    record.value.as_deref().map(str::as_bytes),
                    Timestamp(1),
                );
            }
        }
        state
    }

    /// Key, value and headers of a record.
    type RecordParts<'a> = (Option<&'a [u8]>, Option<&'a [u8]>, &'a [Header<'a>]);

    /// Returns the validator's message for each record; empty if the record is accepted.
    fn validation_messages(parts: (bool, bool), records: &[RecordParts<'_>]) -> Vec<String> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for (key, value, headers) in records {
            builder.append(&NewRecord {
                timestamp: Timestamp(1),
                key: *key,
                value: *value,
                headers,
            });
        }
        let bytes = builder.build();
        let (batch, _) = BatchView::parse(&bytes).expect("the batch should parse");
        let (mut validator, mut messages) = (
            schema_id_validator(state_with_schemas(), "rides", parts),
            Vec::new(),
        );
        let visit = |record: &record::RecordView<'_>| {
            messages.push(validator(record).unwrap_or_default());
            ControlFlow::Continue(())
        };
        batch
            .for_each_record(&mut CompressionScratch::default(), 1 << 20, visit)
            .expect("records");
        messages
    }

    #[test]
    fn record_must_reference_a_schema_of_its_subject() {
        let (valid, other) = (
            wire_format::prefix_with_schema_id(1, b"x"),
            wire_format::prefix_with_schema_id(2, b"x"),
        );
        let guid = state_with_schemas()
            .schema_by_id(1, None)
            .expect("registered")
            .guid
            .0
            .to_be_bytes();
        let in_header = [&[1], &guid[..]].concat();
        let unknown = [&[1], &[7; 16][..]].concat();
        let header = |value| {
            [Header {
                key: wire_format::VALUE_HEADER,
                value: Some(value),
            }]
        };
        let found = validation_messages(
            (false, true),
            &[
                (Some(b"any"), Some(&valid), &[]),
                (None, Some(&other), &[]),
                (None, Some(&valid), &[]),
                (None, Some(b"{}"), &[]),
                (None, None, &[]),
                (None, Some(b"plain"), &header(&in_header)),
                (None, Some(b"plain"), &header(&unknown)),
                (None, Some(&valid), &header(&unknown)),
            ],
        );
        let is_rejected: Vec<bool> = found.iter().map(|reason| !reason.is_empty()).collect();
        assert_eq!(
            is_rejected,
            [false, true, false, true, false, false, true, true],
            "{found:#?}"
        );
        assert_eq!(
            found[1],
            "the value uses schema ID 2, which is not registered under subject rides-value"
        );
    }

    #[test]
    fn keys_are_validated_against_their_own_subject() {
        let (key, value) = (
            wire_format::prefix_with_schema_id(2, b"x"),
            wire_format::prefix_with_schema_id(1, b"x"),
        );
        let records: [RecordParts<'_>; 3] = [
            (Some(&key), Some(b"any"), &[]),
            (Some(&value), Some(&value), &[]),
            (None, Some(&value), &[]),
        ];
        assert_eq!(
            validation_messages((true, false), &records)
                .iter()
                .filter(|reason| reason.is_empty())
                .count(),
            2
        );
        assert_eq!(validation_messages((false, false), &records), ["", "", ""]);
    }
}
