//! Uploads a segment's log file as an object of chunks, each of which may be compressed and encrypted.
//!
//! The object is created only if the bytes that were read for it are those that were verified. The two are separate
//! reads of the disk, and the object soon becomes the only copy.

use super::{
    RemoteSegmentStore, RemoteStorageError, UploadSource, abort_upload, parse_object_path,
    read_exact_at,
};
use crate::cipher::{Cipher, ENCRYPTION_OVERHEAD_BYTES};
use object_store::{MultipartUpload, ObjectStoreExt, PutPayload};
use record::{BatchHeader, RunningCrc32c};
use remote_log::layout::{self, ChunkIndex};
use std::sync::Arc;

/// The bits of a batch's attributes that name its compression codec.
const COMPRESSION_CODEC_MASK: i16 = 0b111;

/// How the chunks of one segment are stored.
struct ChunkFormat {
    /// The object key.
    key: String,
    compresses: bool,
    cipher: Option<Arc<Cipher>>,
}

/// A chunk in its stored form.
struct StoredChunk {
    bytes: Vec<u8>,
    /// The checksum of the file up to the end of this chunk.
    file_crc: RunningCrc32c,
}

impl ChunkFormat {
    /// Reads a chunk of the local segment. `file_crc` is the checksum of the file before `position`.
    fn read_chunk(
        &self,
        file: &dyn UploadSource,
        position: u64,
        len: usize,
        mut file_crc: RunningCrc32c,
    ) -> Result<StoredChunk, RemoteStorageError> {
        let mut bytes = read_exact_at(file, position, len)?;
        file_crc.update(&bytes);

        if self.compresses {
            bytes =
                layout::compress_chunk(&bytes).map_err(|source| RemoteStorageError::Corrupt {
                    key: self.key.clone(),
                    source,
                })?;
        }

        if let Some(cipher) = &self.cipher {
            bytes = cipher.encrypt(&bytes)?;
        }

        Ok(StoredChunk { bytes, file_crc })
    }
}

impl RemoteSegmentStore {
    /// Uploads the first `len` bytes of the segment file. A large file uses a multipart upload, so that at most one
    /// part is in memory.
    pub(super) async fn put_file(
        &self,
        key: &str,
        len: u64,
        file: &dyn UploadSource,
        cipher: Option<&Arc<Cipher>>,
        bytes_per_second: u64,
    ) -> Result<ChunkIndex, RemoteStorageError> {
        let mut compresses = self.settings.compression_enabled;
        if compresses && self.settings.skip_if_compressed {
            compresses = !is_compressed(file)?;
        }
        let format = Arc::new(ChunkFormat {
            key: key.to_owned(),
            compresses,
            cipher: cipher.cloned(),
        });

        let mut multipart = None;
        let sent = self
            .send_chunks(&format, len, file, &mut multipart, bytes_per_second)
            .await;

        let chunk_sizes = match sent {
            Ok(chunk_sizes) => chunk_sizes,
            Err(error) => {
                if let Some(mut upload) = multipart {
                    abort_upload(upload.as_mut()).await;
                }
                return Err(error);
            }
        };

        let chunk_bytes = self.settings.chunk_bytes;
        if compresses {
            return Ok(ChunkIndex::variable_size(chunk_bytes, len, &chunk_sizes));
        }

        let overhead = if cipher.is_some() {
            ENCRYPTION_OVERHEAD_BYTES
        } else {
            0
        };
        Ok(ChunkIndex::fixed_size(chunk_bytes, len, overhead))
    }

    /// Writes the object, and returns the stored size of each chunk. If that takes a multipart upload, leaves it in
    /// `multipart`, for the caller to abort on failure.
    async fn send_chunks(
        &self,
        format: &Arc<ChunkFormat>,
        len: u64,
        file: &dyn UploadSource,
        multipart: &mut Option<Box<dyn MultipartUpload>>,
        bytes_per_second: u64,
    ) -> Result<Vec<u32>, RemoteStorageError> {
        let path = parse_object_path(&format.key)?;
        let mut part = Vec::new();
        let mut chunk_sizes = Vec::new();
        let mut file_crc = RunningCrc32c::default();
        let mut position = 0;

        while position < len {
            let read_len = self.settings.chunk_bytes.min(len - position);
            let chunk = self
                .load_chunk(format, file, position, read_len, file_crc)
                .await?;

            position += read_len;
            file_crc = chunk.file_crc;
            chunk_sizes.push(u32::try_from(chunk.bytes.len()).unwrap_or(u32::MAX));
            part.extend(chunk.bytes);

            let part_bytes = part.len() as u64;
            // Hold the last part back until the checksum of the whole file has been compared.
            if part_bytes >= self.settings.upload_part_bytes && position < len {
                let upload = match multipart {
                    Some(upload) => upload,
                    None => multipart.insert(self.backend.objects.put_multipart(&path).await?),
                };
                upload
                    .put_part(PutPayload::from(std::mem::take(&mut part)))
                    .await?;
                self.throttle(part_bytes, bytes_per_second).await;
            }
        }

        // This precedes the request that creates the object, because that request could be delayed until after a retry.
        if file_crc.value() != file.verified_crc() {
            let reason = "its bytes have changed since they were verified";
            return Err(RemoteStorageError::Disk(reason.to_owned()));
        }

        self.send_last_part(&format.key, part, multipart, bytes_per_second)
            .await?;
        Ok(chunk_sizes)
    }

    /// Creates the object, by completing the `multipart` upload with `part`, or else from `part` alone.
    async fn send_last_part(
        &self,
        key: &str,
        part: Vec<u8>,
        multipart: &mut Option<Box<dyn MultipartUpload>>,
        bytes_per_second: u64,
    ) -> Result<(), RemoteStorageError> {
        let part_bytes = part.len() as u64;
        match multipart {
            None => self.put_object(key, part.into()).await?,
            Some(upload) => {
                upload.put_part(PutPayload::from(part)).await?;
                upload.complete().await?;
            }
        }

        self.throttle(part_bytes, bytes_per_second).await;
        Ok(())
    }

    /// Runs [`ChunkFormat::read_chunk`], on another thread if the file allows that.
    async fn load_chunk(
        &self,
        format: &Arc<ChunkFormat>,
        file: &dyn UploadSource,
        position: u64,
        len: u64,
        file_crc: RunningCrc32c,
    ) -> Result<StoredChunk, RemoteStorageError> {
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        let Some(shared) = file.share() else {
            return format.read_chunk(file, position, len, file_crc);
        };

        let format = Arc::clone(format);
        self.compute(move || format.read_chunk(&*shared, position, len, file_crc))
            .await?
    }
}

/// Returns whether the segment's first batch is compressed. Like Aiven's tiered storage plugin, the caller assumes
/// that the result applies to the whole segment.
fn is_compressed(file: &dyn UploadSource) -> Result<bool, RemoteStorageError> {
    let head = read_exact_at(file, 0, record::BATCH_OVERHEAD)?;
    let header =
        BatchHeader::parse(&head).map_err(|error| RemoteStorageError::Disk(error.to_string()))?;
    Ok(header.attributes & COMPRESSION_CODEC_MASK != 0)
}
