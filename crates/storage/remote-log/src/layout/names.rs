//! Object keys of a remote segment.
//!
//! A segment's custom metadata can override its object keys, using the fields that Aiven's tiered storage plugin
//! defines for that purpose. This lets a topic that was restored after deletion keep using the deleted topic's objects.

use crate::{RemoteSegment, RemoteTopicPartition};
use protocol::wire::{DecodeError, Reader, Sink, UnknownTags, Writer};
use serde::{Deserialize, Serialize};

/// Tag of the custom metadata field that holds the object key prefix. Tag 0 is taken, because Aiven's tiered storage
/// plugin uses it for the segment's stored size.
const PREFIX_FIELD_TAG: u32 = 1;
const KEY_FIELD_TAG: u32 = 2;
/// Tag of Thalweg's own field, an empty string that marks the objects as another cluster's.
const READ_ONLY_FIELD_TAG: u32 = 100;

/// A directory that holds remote segments of one partition. A restored partition has several.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SegmentDirectory {
    /// The key prefix, or `None` for the cluster's configured prefix.
    pub prefix: Option<String>,
    /// The path after the prefix, including the final `/`.
    pub path: String,
    /// Whether the objects belong to another cluster, and must never be deleted.
    pub is_read_only: bool,
}

impl SegmentDirectory {
    /// Returns the directory to which a partition uploads its segments.
    #[must_use]
    pub fn for_uploads(
        RemoteTopicPartition {
            topic,
            topic_id,
            partition,
        }: &RemoteTopicPartition,
    ) -> SegmentDirectory {
        SegmentDirectory {
            prefix: None,
            path: format!("{topic}-{topic_id}/{partition}/"),
            is_read_only: false,
        }
    }

    /// Returns the directory of a segment.
    #[must_use]
    pub fn of_segment(tp: &RemoteTopicPartition, segment: &RemoteSegment) -> SegmentDirectory {
        let ObjectKeyFields {
            prefix,
            key,
            is_read_only,
        } = ObjectKeyFields::from_segment(segment);

        let mut path = key.unwrap_or_else(|| key_stem(tp, segment));
        let directory_len = path.rfind('/').map_or(0, |slash| slash + 1);
        path.truncate(directory_len);

        SegmentDirectory {
            prefix,
            path,
            is_read_only,
        }
    }

    /// Returns the custom metadata that locates `segment` in this directory.
    #[must_use]
    pub fn custom_metadata(&self, segment: &RemoteSegment) -> Box<[u8]> {
        let fields = ObjectKeyFields {
            prefix: self.prefix.clone(),
            key: Some(self.key_stem(segment)),
            is_read_only: self.is_read_only,
        };
        fields.encode()
    }

    fn key_stem(&self, segment: &RemoteSegment) -> String {
        format!("{}{:020}-{}", self.path, segment.first_offset.0, segment.id)
    }
}

/// Returns whether a segment's objects belong to another cluster, and must never be deleted.
#[must_use]
pub fn is_read_only(segment: &RemoteSegment) -> bool {
    ObjectKeyFields::from_segment(segment).is_read_only
}

/// Returns the custom metadata with which a topic removes a segment that another topic has adopted. It marks the
/// segment as read-only, so the removal does not count as a deletion even if the record of the adoption is lost.
#[must_use]
pub fn custom_metadata_of_transfer() -> Box<[u8]> {
    let fields = ObjectKeyFields {
        is_read_only: true,
        ..ObjectKeyFields::default()
    };
    fields.encode()
}

/// The custom metadata fields that determine a segment's object keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ObjectKeyFields {
    /// Key prefix that overrides the store's configured prefix.
    prefix: Option<String>,
    /// The object key without its suffix.
    key: Option<String>,
    is_read_only: bool,
}

impl ObjectKeyFields {
    /// Parses the segment's custom metadata. If it is missing or was written by a plugin other than Aiven's, no
    /// overrides are returned, and the object keys are derived from the segment metadata.
    fn from_segment(segment: &RemoteSegment) -> ObjectKeyFields {
        segment
            .custom_metadata
            .as_deref()
            .and_then(|bytes| ObjectKeyFields::decode(bytes).ok())
            .unwrap_or_default()
    }

    fn decode(bytes: &[u8]) -> Result<ObjectKeyFields, DecodeError> {
        let mut fields = ObjectKeyFields::default();
        let mut reader = Reader::new(bytes);

        // The closure returns whether it has read the field's value.
        reader.tagged(&mut UnknownTags::default(), |reader, tag| {
            match tag {
                PREFIX_FIELD_TAG => fields.prefix = Some(reader.string(true)?.into_owned()),
                KEY_FIELD_TAG => fields.key = Some(reader.string(true)?.into_owned()),
                READ_ONLY_FIELD_TAG => {
                    fields.is_read_only = true;
                    return Ok(false);
                }
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(fields)
    }

    fn encode(&self) -> Box<[u8]> {
        let mut fields: Vec<(u32, &str)> = Vec::new();
        if let Some(prefix) = &self.prefix {
            fields.push((PREFIX_FIELD_TAG, prefix));
        }
        if let Some(key) = &self.key {
            fields.push((KEY_FIELD_TAG, key));
        }
        if self.is_read_only {
            fields.push((READ_ONLY_FIELD_TAG, ""));
        }

        let mut writer = Writer::default();
        writer.uvarint(fields.len() as u32);
        for (tag, text) in fields {
            let mut value = Writer::default();
            value
                .string(true, Some(text))
                .expect("an object key should be shorter than 32 KiB");

            writer
                .tag(tag, value.buf.len())
                .expect("a tagged field should be shorter than 32 KiB");
            writer.put(&value.buf);
        }
        writer.buf.into()
    }
}

/// Returns the key of one of a segment's objects. `prefix` is prepended verbatim.
#[must_use]
pub fn object_key(
    prefix: &str,
    tp: &RemoteTopicPartition,
    segment: &RemoteSegment,
    suffix: &str,
) -> String {
    let overrides = ObjectKeyFields::from_segment(segment);
    let prefix = overrides.prefix.as_deref().unwrap_or(prefix);
    let stem = overrides.key.unwrap_or_else(|| key_stem(tp, segment));
    format!("{prefix}{stem}.{suffix}")
}

/// Returns custom metadata that contains the object key of `segment`. A segment of another topic that is given this
/// metadata shares the objects of `segment`.
#[must_use]
pub fn custom_metadata_referencing(
    tp: &RemoteTopicPartition,
    segment: &RemoteSegment,
) -> Box<[u8]> {
    let mut fields = ObjectKeyFields::from_segment(segment);
    fields.key.get_or_insert_with(|| key_stem(tp, segment));
    fields.encode()
}

fn key_stem(tp: &RemoteTopicPartition, segment: &RemoteSegment) -> String {
    SegmentDirectory::for_uploads(tp).key_stem(segment)
}

#[cfg(test)]
mod tests {
    use super::{ObjectKeyFields, custom_metadata_referencing, object_key};
    use crate::RemoteTopicPartition;
    use crate::remote_log::tests::segment;
    use types::Uuid;

    /// Uses a test vector from `SegmentCustomMetadataSerdeTest` in Aiven's tiered storage plugin. Its eleven bytes
    /// encode a size of 100 and the key `foo`.
    #[test]
    fn custom_metadata_written_by_aiven_plugin_is_parsed() {
        let bytes = [2, 0, 2, 200, 1, 2, 4, 4, b'f', b'o', b'o'];
        assert_eq!(
            ObjectKeyFields::decode(&bytes),
            Ok(ObjectKeyFields {
                prefix: None,
                key: Some("foo".to_owned()),
                is_read_only: false
            })
        );
    }

    #[test]
    fn segment_can_reference_objects_of_another_topic() {
        let tp_for = |topic_id| RemoteTopicPartition {
            topic: "rides".to_owned(),
            topic_id: Uuid(topic_id),
            partition: 3,
        };
        let mut copy = segment(7, (5, 9), &[(0, 5)]);
        let first = object_key("tiers/", &tp_for(1), &copy, "log");
        assert!(
            first.starts_with("tiers/rides-") && first.ends_with(".log"),
            "{first}"
        );
        assert_ne!(object_key("tiers/", &tp_for(2), &copy, "log"), first);
        copy.custom_metadata = Some(custom_metadata_referencing(&tp_for(1), &copy));
        assert_eq!(object_key("tiers/", &tp_for(2), &copy, "log"), first);
        // Restore the topic a second time. The segment must still refer to the original objects.
        copy.custom_metadata = Some(custom_metadata_referencing(&tp_for(2), &copy));
        assert_eq!(object_key("tiers/", &tp_for(3), &copy, "log"), first);
        copy.custom_metadata = Some([9, 9, 9].into());
        assert_eq!(
            object_key("tiers/", &tp_for(1), &copy, "log"),
            first,
            "another plugin's custom metadata should be ignored"
        );
    }
}
