//! The segment manifest: a JSON object that describes how a segment was encoded and where its indexes are.

use super::chunks::{ChunkIndex, StoredChunkSizes, last_chunk_size};
use super::indexes::IndexRanges;
use super::{IndexKind, ObjectDecodeError};
use crate::{RemoteSegment, RemoteTopicPartition, SegmentState};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::ops::Range;
use types::{LeaderEpoch, NodeId, Offset, Timestamp};

/// Maximum decompressed size of a manifest's chunk size list. Allows for a 2 GiB segment in 1 KiB chunks.
const MAX_SIZE_LIST_BYTES: usize = 16 << 20;
/// The only version of the manifest format.
const MANIFEST_VERSION: &str = "1";
/// The largest size of a segment or a chunk. Kafka segments are smaller than 2 GiB.
const MAX_SEGMENT_BYTES: u64 = i32::MAX as u64;
/// The most bytes by which a stored chunk of fixed size may exceed its original size.
const MAX_CHUNK_OVERHEAD_BYTES: u64 = 1024;
/// The width of the integers in a chunk size list, other than the deltas.
const INT_BYTES: usize = 4;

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

impl From<IndexRanges> for JsonIndexes {
    fn from(ranges: IndexRanges) -> Self {
        Self {
            offset: ranges.offsets.into(),
            timestamp: ranges.timestamp_index.into(),
            producer_snapshot: ranges.producers.into(),
            leader_epoch: ranges.epochs.into(),
            transaction: ranges.aborted.map(Into::into),
        }
    }
}

impl From<JsonIndexes> for IndexRanges {
    fn from(json: JsonIndexes) -> Self {
        Self {
            offsets: json.offset.into(),
            timestamp_index: json.timestamp.into(),
            producers: json.producer_snapshot.into(),
            epochs: json.leader_epoch.into(),
            aborted: json.transaction.map(Into::into),
        }
    }
}

impl From<&ChunkIndex> for JsonChunkIndex {
    fn from(index: &ChunkIndex) -> Self {
        match &index.stored {
            StoredChunkSizes::Fixed {
                chunk_bytes,
                last_chunk_bytes,
            } => JsonChunkIndex::Fixed {
                original_chunk_size: index.chunk_bytes,
                original_file_size: index.file_bytes,
                transformed_chunk_size: *chunk_bytes,
                final_transformed_chunk_size: *last_chunk_bytes,
            },
            StoredChunkSizes::Variable(ends) => JsonChunkIndex::Variable {
                original_chunk_size: index.chunk_bytes,
                original_file_size: index.file_bytes,
                transformed_chunks: encode_chunk_sizes(ends),
            },
        }
    }
}

/// The reason why a manifest is malformed.
#[derive(Debug, thiserror::Error)]
enum ManifestError {
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    #[error("unsupported version {0}; expected {MANIFEST_VERSION}")]
    UnsupportedVersion(String),
    #[error("invalid sizes: segment of {file_bytes} bytes, chunks of {chunk_bytes} bytes")]
    InvalidSizes { file_bytes: u64, chunk_bytes: u64 },
    #[error("found {found} chunk sizes, but a segment of this size has {expected} chunks")]
    WrongChunkCount { found: u64, expected: u64 },
    #[error("stored chunks are smaller than the segment data they contain")]
    ChunksTooSmall,
    #[error("stored chunks exceed the maximum size")]
    ChunksTooLarge,
    #[error("failed to decode the chunk sizes: {0}")]
    SizeListEncoding(base64::DecodeError),
    #[error("failed to decompress the chunk sizes: {0}")]
    SizeListCompression(std::io::Error),
    #[error("the list of chunk sizes is truncated")]
    SizeListTruncated,
}

impl Manifest {
    /// Creates the manifest for a segment whose chunks and indexes are uploaded.
    #[must_use]
    pub fn new(
        tp: &RemoteTopicPartition,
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
        let metadata = &self.metadata;

        let mut epochs = Vec::new();
        for (epoch, start) in metadata["segmentLeaderEpochs"].as_object()? {
            epochs.push((LeaderEpoch(epoch.parse().ok()?), Offset(start.as_i64()?)));
        }
        epochs.sort_unstable();

        // The offset after the segment must be representable.
        let last_offset = metadata["endOffset"].as_i64()?;
        if last_offset == i64::MAX {
            return None;
        }

        let id = metadata["remoteLogSegmentId"]["id"].as_str()?;
        let broker_id = metadata["brokerId"].as_i64()?;
        Some(RemoteSegment {
            id: id.parse().ok()?,
            first_offset: Offset(metadata["startOffset"].as_i64()?),
            last_offset: Offset(last_offset),
            broker: NodeId(broker_id.try_into().ok()?),
            max_timestamp: Timestamp(metadata["maxTimestampMs"].as_i64()?),
            updated_at: Timestamp(metadata["eventTimestampMs"].as_i64()?),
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
        let json = ManifestJson {
            version: MANIFEST_VERSION.to_owned(),
            chunk_index: JsonChunkIndex::from(&self.chunks),
            segment_indexes: self.indexes.clone().into(),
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
        parse_manifest(text).map_err(|error| ObjectDecodeError::Manifest(error.to_string()))
    }
}

fn parse_manifest(text: &[u8]) -> Result<Manifest, ManifestError> {
    let json: ManifestJson = serde_json::from_slice(text)?;
    if json.version != MANIFEST_VERSION {
        return Err(ManifestError::UnsupportedVersion(json.version));
    }

    let chunks = parse_chunk_index(json.chunk_index)?;
    validate_chunk_index(&chunks)?;

    Ok(Manifest {
        chunks,
        indexes: json.segment_indexes.into(),
        is_compressed: json.compression,
        encryption: json.encryption,
        metadata: json.remote_log_segment_metadata,
    })
}

/// Converts a chunk index from its JSON form, without validating its sizes.
fn parse_chunk_index(json: JsonChunkIndex) -> Result<ChunkIndex, ManifestError> {
    match json {
        JsonChunkIndex::Fixed {
            original_chunk_size,
            original_file_size,
            transformed_chunk_size,
            final_transformed_chunk_size,
        } => Ok(ChunkIndex {
            chunk_bytes: original_chunk_size,
            file_bytes: original_file_size,
            stored: StoredChunkSizes::Fixed {
                chunk_bytes: transformed_chunk_size,
                last_chunk_bytes: final_transformed_chunk_size,
            },
        }),
        JsonChunkIndex::Variable {
            original_chunk_size,
            original_file_size,
            transformed_chunks,
        } => Ok(ChunkIndex {
            chunk_bytes: original_chunk_size,
            file_bytes: original_file_size,
            stored: StoredChunkSizes::Variable(decode_chunk_sizes(&transformed_chunks)?),
        }),
    }
}

/// Checks that the stored sizes of the chunks are consistent with the size of the segment.
fn validate_chunk_index(index: &ChunkIndex) -> Result<(), ManifestError> {
    let ChunkIndex {
        chunk_bytes,
        file_bytes,
        ..
    } = *index;

    // This check bounds every value that is computed from the sizes.
    let valid_sizes = 1..=MAX_SEGMENT_BYTES;
    if !valid_sizes.contains(&chunk_bytes) || !valid_sizes.contains(&file_bytes) {
        return Err(ManifestError::InvalidSizes {
            file_bytes,
            chunk_bytes,
        });
    }

    match &index.stored {
        StoredChunkSizes::Variable(ends) => {
            let found = ends.len() as u64;
            let expected = index.chunk_count();
            if found != expected {
                return Err(ManifestError::WrongChunkCount { found, expected });
            }
        }
        StoredChunkSizes::Fixed {
            chunk_bytes: stored_bytes,
            last_chunk_bytes: last_stored_bytes,
        } => {
            let last_chunk_bytes = last_chunk_size(chunk_bytes, file_bytes);
            if *stored_bytes < chunk_bytes || *last_stored_bytes < last_chunk_bytes {
                return Err(ManifestError::ChunksTooSmall);
            }

            let max_stored_bytes = chunk_bytes + MAX_CHUNK_OVERHEAD_BYTES;
            if *stored_bytes > max_stored_bytes || *last_stored_bytes > max_stored_bytes {
                return Err(ManifestError::ChunksTooLarge);
            }
        }
    }
    Ok(())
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
    let mut sizes = Vec::with_capacity(ends.len());
    let mut start = 0;
    for &end in ends {
        sizes.push((end - start) as u32);
        start = end;
    }

    let mut bytes = (sizes.len() as u32).to_be_bytes().to_vec();
    if let Some((last_size, other_sizes)) = sizes.split_last() {
        write_size_deltas(other_sizes, &mut bytes);
        bytes.extend_from_slice(&last_size.to_be_bytes());
    }

    let compressed = zstd::bulk::compress(&bytes, zstd::DEFAULT_COMPRESSION_LEVEL)
        .expect("compressing a small in-memory buffer should succeed");
    STANDARD.encode(compressed)
}

/// Appends the minimum of `sizes`, the width of a delta, and each size as a delta. Appends nothing if `sizes` is empty.
fn write_size_deltas(sizes: &[u32], out: &mut Vec<u8>) {
    let (Some(min_size), Some(max_size)) = (sizes.iter().min(), sizes.iter().max()) else {
        return;
    };

    let leading_zero_bytes = (max_size - min_size).leading_zeros() as usize / 8;
    let width = (INT_BYTES - leading_zero_bytes).max(1);
    out.extend_from_slice(&min_size.to_be_bytes());
    out.push(width as u8);

    for size in sizes {
        let delta = (size - min_size).to_be_bytes();
        out.extend_from_slice(&delta[INT_BYTES - width..]);
    }
}

/// Decodes the chunk sizes and returns each chunk's end position.
fn decode_chunk_sizes(text: &str) -> Result<Vec<u64>, ManifestError> {
    let compressed = STANDARD
        .decode(text)
        .map_err(ManifestError::SizeListEncoding)?;
    let bytes = zstd::bulk::decompress(&compressed, MAX_SIZE_LIST_BYTES)
        .map_err(ManifestError::SizeListCompression)?;
    let sizes = parse_size_list(&bytes).ok_or(ManifestError::SizeListTruncated)?;

    let mut ends = Vec::with_capacity(sizes.len());
    let mut end = 0;
    for size in sizes {
        end += size;
        ends.push(end);
    }
    Ok(ends)
}

/// Parses the fields that [`encode_chunk_sizes`] lists, and returns the size of each chunk.
fn parse_size_list(bytes: &[u8]) -> Option<Vec<u64>> {
    let (count, rest) = bytes.split_first_chunk::<INT_BYTES>()?;
    let (deltas, last_size) = rest.split_last_chunk::<INT_BYTES>()?;
    let count = usize::try_from(read_big_endian(count)).ok()?;

    let mut sizes = match count {
        1 if deltas.is_empty() => Vec::new(),
        0 | 1 => return None,
        _ => parse_size_deltas(deltas, count - 1)?,
    };
    sizes.push(read_big_endian(last_size));
    Some(sizes)
}

/// Parses the output of [`write_size_deltas`], which must have exactly `count` sizes.
fn parse_size_deltas(bytes: &[u8], count: usize) -> Option<Vec<u64>> {
    let (min_size, rest) = bytes.split_first_chunk::<INT_BYTES>()?;
    let (width, deltas) = rest.split_first()?;
    let min_size = read_big_endian(min_size);
    let width = usize::from(*width);

    if !(1..=INT_BYTES).contains(&width) || deltas.len() != count.checked_mul(width)? {
        return None;
    }

    let sizes = deltas
        .chunks_exact(width)
        .map(|delta| min_size + read_big_endian(delta));
    Some(sizes.collect())
}

fn read_big_endian(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

fn segment_metadata_json(tp: &RemoteTopicPartition, segment: &RemoteSegment) -> Value {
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
