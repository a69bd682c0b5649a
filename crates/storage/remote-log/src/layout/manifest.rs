//! The segment manifest: a JSON object that describes how a segment was encoded and where its indexes are.

use super::chunks::{ChunkIndex, StoredChunkSizes, last_chunk_size};
use super::indexes::IndexRanges;
use super::{IndexKind, ObjectDecodeError};
use crate::{RemoteSegment, SegmentState, TopicIdPartition};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::ops::Range;
use types::{LeaderEpoch, NodeId, Offset, Timestamp};

/// Maximum decompressed size of a manifest's chunk size list. Allows for a 2 GiB segment in 1 KiB chunks.
const MAX_SIZE_LIST_BYTES: usize = 16 << 20;

/// The manifest of a segment.
#[derive(Clone, Debug, PartialEq)]
pub struct Manifest {
    /// The chunk index of the segment file.
    pub chunks: ChunkIndex,
    /// The byte ranges of the indexes.
    pub indexes: IndexRanges,
    /// Whether the chunks are compressed.
    pub is_compressed: bool,
    /// The encryption parameters, if the objects are encrypted.
    pub encryption: Option<Encryption>,
    /// A copy of the segment's remote log metadata. Only a cluster restore reads it.
    pub metadata: Value,
}

/// Encryption parameters of a segment's objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Encryption {
    /// The key pair ID, a colon, and the data key encrypted with that key pair.
    pub data_key: String,
    /// The additional authenticated data of each chunk, in base64.
    pub aad: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ManifestJson {
    version: String,
    chunk_index: JsonChunkIndex,
    segment_indexes: JsonIndexes,
    compression: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    encryption: Option<Encryption>,
    #[serde(default)]
    remote_log_segment_metadata: Value,
}

#[derive(Serialize, Deserialize)]
#[serde(
    tag = "type",
    rename_all = "lowercase",
    rename_all_fields = "camelCase"
)]
enum JsonChunkIndex {
    Fixed {
        original_chunk_size: u64,
        original_file_size: u64,
        transformed_chunk_size: u64,
        final_transformed_chunk_size: u64,
    },
    Variable {
        original_chunk_size: u64,
        original_file_size: u64,
        transformed_chunks: String,
    },
}

/// The index byte ranges as they appear in the manifest JSON. Aiven's tiered storage plugin requires every field to be
/// present, even if its value is `null`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonIndexes {
    offset: JsonRange,
    timestamp: JsonRange,
    producer_snapshot: JsonRange,
    leader_epoch: JsonRange,
    transaction: Option<JsonRange>,
}

#[derive(Serialize, Deserialize)]
struct JsonRange {
    position: u64,
    size: u64,
}

impl From<Range<u64>> for JsonRange {
    fn from(range: Range<u64>) -> Self {
        Self {
            position: range.start,
            size: range.end - range.start,
        }
    }
}

impl From<JsonRange> for Range<u64> {
    fn from(range: JsonRange) -> Self {
        range.position..range.position.saturating_add(range.size)
    }
}

impl Manifest {
    /// Creates the manifest for a segment whose chunks and indexes are uploaded.
    #[must_use]
    pub fn new(
        tp: &TopicIdPartition,
        segment: &RemoteSegment,
        chunks: ChunkIndex,
        indexes: IndexRanges,
    ) -> Manifest {
        let is_compressed = matches!(chunks.stored, StoredChunkSizes::Variable(_));
        Manifest {
            chunks,
            indexes,
            is_compressed,
            encryption: None,
            metadata: segment_metadata_json(tp, segment),
        }
    }

    /// Returns the byte range of an index in its object, or `None` if the segment has no such index.
    #[must_use]
    pub fn index_range(&self, kind: IndexKind) -> Option<Range<u64>> {
        self.indexes.range_of(kind)
    }

    /// Returns the uploaded segment that this manifest describes, without custom metadata. Returns `None` if the
    /// manifest has no valid copy of the segment's metadata.
    #[must_use]
    pub fn segment(&self) -> Option<RemoteSegment> {
        let number = |name: &str| self.metadata[name].as_i64();
        let epochs = self.metadata["segmentLeaderEpochs"].as_object()?.iter();
        let epochs = epochs.map(|(epoch, start)| {
            Some((LeaderEpoch(epoch.parse().ok()?), Offset(start.as_i64()?)))
        });
        let mut epochs = epochs.collect::<Option<Vec<_>>>()?;
        epochs.sort_unstable();
        Some(RemoteSegment {
            id: self.metadata["remoteLogSegmentId"]["id"]
                .as_str()?
                .parse()
                .ok()?,
            first_offset: Offset(number("startOffset")?),
            last_offset: Offset(number("endOffset").filter(|last| *last < i64::MAX)?),
            broker: NodeId(number("brokerId")?.try_into().ok()?),
            max_timestamp: Timestamp(number("maxTimestampMs")?),
            updated_at: Timestamp(number("eventTimestampMs")?),
            epochs,
            bytes: self.chunks.file_bytes.try_into().ok()?,
            custom_metadata: None,
            state: SegmentState::CopyFinished,
            has_aborted: self.indexes.aborted.is_some(),
        })
    }

    /// Serializes the manifest.
    ///
    /// # Panics
    ///
    /// Never panics: every field can be represented in JSON.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        let ChunkIndex {
            chunk_bytes,
            file_bytes,
            stored,
        } = &self.chunks;
        let (original_chunk_size, original_file_size) = (*chunk_bytes, *file_bytes);
        let chunk_index = match stored {
            StoredChunkSizes::Fixed {
                chunk_bytes: full,
                last_chunk_bytes,
            } => JsonChunkIndex::Fixed {
                original_chunk_size,
                original_file_size,
                transformed_chunk_size: *full,
                final_transformed_chunk_size: *last_chunk_bytes,
            },
            StoredChunkSizes::Variable(ends) => JsonChunkIndex::Variable {
                original_chunk_size,
                original_file_size,
                transformed_chunks: encode_chunk_sizes(ends),
            },
        };
        let IndexRanges {
            offsets,
            timestamp_index,
            producers,
            epochs,
            aborted,
        } = self.indexes.clone();
        let json = ManifestJson {
            version: "1".to_owned(),
            chunk_index,
            segment_indexes: JsonIndexes {
                offset: offsets.into(),
                timestamp: timestamp_index.into(),
                producer_snapshot: producers.into(),
                leader_epoch: epochs.into(),
                transaction: aborted.map(Into::into),
            },
            compression: self.is_compressed,
            encryption: self.encryption.clone(),
            remote_log_segment_metadata: self.metadata.clone(),
        };
        serde_json::to_vec(&json).expect("a manifest should serialize to JSON")
    }

    /// Parses a manifest.
    ///
    /// # Errors
    ///
    /// Fails if the text is not a version 1 manifest or its sizes are inconsistent.
    pub fn from_json(text: &[u8]) -> Result<Manifest, ObjectDecodeError> {
        let invalid = |reason: String| ObjectDecodeError::Manifest(reason);
        let json: ManifestJson =
            serde_json::from_slice(text).map_err(|error| invalid(error.to_string()))?;
        if json.version != "1" {
            return Err(invalid(format!(
                "unsupported version {}; expected 1",
                json.version
            )));
        }
        let chunks = parse_chunk_index(json.chunk_index).map_err(invalid)?;
        let JsonIndexes {
            offset,
            timestamp,
            producer_snapshot,
            leader_epoch,
            transaction,
        } = json.segment_indexes;
        let indexes = IndexRanges {
            offsets: offset.into(),
            timestamp_index: timestamp.into(),
            producers: producer_snapshot.into(),
            epochs: leader_epoch.into(),
            aborted: transaction.map(Into::into),
        };
        let ManifestJson {
            compression: is_compressed,
            encryption,
            remote_log_segment_metadata: metadata,
            ..
        } = json;
        Ok(Manifest {
            chunks,
            indexes,
            is_compressed,
            encryption,
            metadata,
        })
    }
}

fn parse_chunk_index(json: JsonChunkIndex) -> Result<ChunkIndex, String> {
    let (chunk_bytes, file_bytes, stored) = match json {
        JsonChunkIndex::Fixed {
            original_chunk_size,
            original_file_size,
            transformed_chunk_size,
            final_transformed_chunk_size,
        } => {
            let stored = StoredChunkSizes::Fixed {
                chunk_bytes: transformed_chunk_size,
                last_chunk_bytes: final_transformed_chunk_size,
            };
            (original_chunk_size, original_file_size, stored)
        }
        JsonChunkIndex::Variable {
            original_chunk_size,
            original_file_size,
            transformed_chunks,
        } => (
            original_chunk_size,
            original_file_size,
            StoredChunkSizes::Variable(decode_chunk_sizes(&transformed_chunks)?),
        ),
    };
    // Reject sizes of zero or of 2 GiB and above. Kafka segments are smaller than 2 GiB, and this check bounds every
    // value that is computed from the sizes.
    if chunk_bytes == 0
        || file_bytes == 0
        || file_bytes > i32::MAX as u64
        || chunk_bytes > i32::MAX as u64
    {
        return Err(format!(
            "invalid sizes: segment of {file_bytes} bytes, chunks of {chunk_bytes} bytes"
        ));
    }
    let chunks = ChunkIndex {
        chunk_bytes,
        file_bytes,
        stored,
    };
    match &chunks.stored {
        StoredChunkSizes::Variable(ends) if ends.len() as u64 != chunks.chunk_count() => {
            Err(format!(
                "found {} chunk sizes, but a segment of this size has {} chunks",
                ends.len(),
                chunks.chunk_count()
            ))
        }
        StoredChunkSizes::Fixed {
            chunk_bytes: full,
            last_chunk_bytes,
        } if *full < chunk_bytes
            || *last_chunk_bytes < last_chunk_size(chunk_bytes, file_bytes) =>
        {
            Err("stored chunks are smaller than the segment data they contain".to_owned())
        }
        StoredChunkSizes::Fixed {
            chunk_bytes: full, ..
        } if *full > chunk_bytes + 1024 => Err("stored chunks exceed the maximum size".to_owned()),
        _ => Ok(chunks),
    }
}

/// Encodes chunk sizes in the format of Aiven's tiered storage plugin, then compresses and base64-encodes the result.
/// The fields are:
///
/// 1. The number of chunks.
/// 2. The minimum size of all chunks except the last.
/// 3. The width in bytes of each delta.
/// 4. For each chunk except the last, its size as a delta from the minimum.
/// 5. The size of the last chunk.
fn encode_chunk_sizes(ends: &[u64]) -> String {
    let sizes: Vec<u32> = ends
        .iter()
        .scan(0, |start, end| {
            Some((end - std::mem::replace(start, *end)) as u32)
        })
        .collect();
    let mut bytes = (sizes.len() as u32).to_be_bytes().to_vec();
    if let Some((last, others)) = sizes.split_last() {
        if let Some((least, most)) = others.iter().min().zip(others.iter().max()) {
            let width = (4 - (most - least).leading_zeros() as usize / 8).max(1);
            bytes.extend_from_slice(&least.to_be_bytes());
            bytes.push(width as u8);
            others.iter().for_each(|size| {
                bytes.extend_from_slice(&(size - least).to_be_bytes()[4 - width..])
            });
        }
        bytes.extend_from_slice(&last.to_be_bytes());
    }
    let packed = zstd::bulk::compress(&bytes, zstd::DEFAULT_COMPRESSION_LEVEL);
    STANDARD.encode(packed.expect("compressing a small in-memory buffer should succeed"))
}

/// Decodes the chunk sizes and returns each chunk's end position.
fn decode_chunk_sizes(text: &str) -> Result<Vec<u64>, String> {
    let packed = STANDARD
        .decode(text)
        .map_err(|error| format!("failed to decode the chunk sizes: {error}"))?;
    let bytes = zstd::bulk::decompress(&packed, MAX_SIZE_LIST_BYTES);
    let bytes = bytes.map_err(|error| format!("failed to decompress the chunk sizes: {error}"))?;
    parse_size_list(&bytes).ok_or_else(|| "the list of chunk sizes is truncated".to_owned())
}

fn parse_size_list(bytes: &[u8]) -> Option<Vec<u64>> {
    let int = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(0_u64, |number, byte| (number << 8) | u64::from(*byte))
    };
    let (head, rest) = bytes.split_at_checked(4)?;
    let count = usize::try_from(int(head)).ok()?;
    let (others, last) = rest.split_at_checked(rest.len().checked_sub(4)?)?;
    let mut sizes = Vec::new();
    if count > 1 {
        let (least, others) = others.split_at_checked(4)?;
        let (width, others) = others.split_first()?;
        let width = usize::from(*width);
        if !(1..=4).contains(&width) || others.len() != (count - 1).checked_mul(width)? {
            return None;
        }
        sizes.extend(
            others
                .chunks_exact(width)
                .map(|beyond| int(least) + int(beyond)),
        );
    } else if count == 0 || !others.is_empty() {
        return None;
    }
    sizes.push(int(last));
    let ends = sizes.iter().scan(0, |end, size| {
        *end += size;
        Some(*end)
    });
    Some(ends.collect())
}

fn segment_metadata_json(tp: &TopicIdPartition, segment: &RemoteSegment) -> Value {
    let epochs: serde_json::Map<String, Value> = segment
        .epochs
        .iter()
        .map(|(epoch, offset)| (epoch.0.to_string(), json!(offset.0)))
        .collect();
    json!({
        "remoteLogSegmentId": {
            "topicIdPartition": {
                "topicId": tp.topic_id.to_string(),
                "topicPartition": { "topic": tp.topic, "partition": tp.partition },
            },
            "id": segment.id.to_string(),
        },
        "startOffset": segment.first_offset.0,
        "endOffset": segment.last_offset.0,
        "maxTimestampMs": segment.max_timestamp.0,
        "brokerId": segment.broker.0,
        "eventTimestampMs": segment.updated_at.0,
        "segmentLeaderEpochs": epochs,
        "txnIdxEmpty": !segment.has_aborted,
    })
}
