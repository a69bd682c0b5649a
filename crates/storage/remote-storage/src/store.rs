//! Uploads, reads and deletes the objects of remote segments in one object store.

mod check;
mod documents;
mod log_object;
mod read_back;

pub use check::{CHECK_DIR_PREFIX, CheckStep, STORE_STATUS_CONFIG, StoreCheckError};
pub use documents::{Document, MAX_DOCUMENT_BYTES};

use crate::backends::{self, BackendClient};
use crate::buffers::BufferPool;
use crate::cipher::{Cipher, EncryptError, KeyRing};
use crate::direct_io;
use crate::settings::{Backend, StoreSettings};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{
    GetOptions, GetResult, GetResultPayload, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutPayload,
};
use parking_lot::Mutex;
use remote_log::layout::{self, Encryption, Indexes, Manifest, ObjectDecodeError, object_key};
use remote_log::{RemoteSegment, RemoteTopicPartition};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::ConfigError;

/// How long a read waits for the response, including retries, and then for each further part of it. A client is waiting.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// An error from a remote storage operation.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RemoteStorageError {
    /// The object does not exist.
    #[error("object {0} was not found in remote storage")]
    NotFound(String),
    /// The object store is unreachable or rejected the request.
    #[error("remote storage request failed: {0}")]
    Unavailable(String),
    /// The object is corrupt or cannot be decoded.
    #[error("{key}: {source}")]
    Corrupt {
        /// The object key.
        key: String,
        /// The cause.
        source: ObjectDecodeError,
    },
    /// The store accepted an upload, but did not return the same data.
    #[error("failed to read back the uploaded segment, so its local copy is kept: {0}")]
    ReadBack(Box<RemoteStorageError>),
    /// The local segment cannot be read.
    #[error("failed to read the local segment: {0}")]
    Disk(String),
}

impl From<object_store::Error> for RemoteStorageError {
    fn from(error: object_store::Error) -> Self {
        let text = error.to_string();
        // A missing bucket has the same HTTP status as a missing object, but must not count as a successful deletion.
        let lacks_bucket = text.contains("NoSuchBucket") || text.contains("ContainerNotFound");
        match error {
            object_store::Error::NotFound { path, .. } if !lacks_bucket => {
                RemoteStorageError::NotFound(path)
            }
            _ => RemoteStorageError::Unavailable(summarize_error(&text)),
        }
    }
}

impl From<EncryptError> for RemoteStorageError {
    fn from(error: EncryptError) -> Self {
        RemoteStorageError::Disk(error.to_string())
    }
}

/// Returns an error on one line, and reduces an XML error response to its code and message. The rest of the response
/// can repeat the request's headers, including a session token.
fn summarize_error(text: &str) -> String {
    const MAX_ERROR_CHARS: usize = 1_000;

    let summary = match (text.split_once('<'), xml_element(text, "Code")) {
        (Some((request, _)), Some(code)) => {
            let message = xml_element(text, "Message").unwrap_or_default();
            format!("{request} {code}: {message}")
        }
        _ => text.to_owned(),
    };

    let words: Vec<&str> = summary.split_whitespace().collect();
    words.join(" ").chars().take(MAX_ERROR_CHARS).collect()
}

/// Returns the text of the first element `name` in `xml`.
fn xml_element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, after_start_tag) = xml.split_once(&format!("<{name}>"))?;
    let (text, _) = after_start_tag.split_once('<')?;
    Some(text)
}

/// The key that encrypts one remote segment, if encryption is enabled.
#[derive(Debug)]
pub struct DataKey(Option<(Encryption, Arc<Cipher>)>);

/// The local segment file to upload.
pub trait UploadSource: Send + Sync {
    /// Reads at `position`. Returns fewer bytes than requested only at the end of the file.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error or if the file was removed.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Returns the CRC-32C that the file had when its batches were verified. An upload of other bytes fails.
    fn verified_crc(&self) -> u32;

    /// Returns a handle with which other threads can read the file. With `None`, the uploading task reads it.
    fn share(&self) -> Option<Arc<dyn UploadSource>> {
        None
    }
}

/// An object store that holds remote segments.
#[derive(Debug)]
pub struct RemoteSegmentStore {
    backend: BackendClient,
    keys: Option<KeyRing>,
    buffers: Arc<BufferPool>,
    settings: StoreSettings,
    upload_throttle: Mutex<UploadThrottle>,
    chunk_threads: ChunkThreads,
}

/// The threads on which chunks are read, compressed and encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkThreads {
    /// The runtime's blocking threads.
    Blocking,
    /// The calling thread.
    Caller,
}

impl RemoteSegmentStore {
    /// Opens an object store without sending any request.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created, the settings are inconsistent, or a key cannot be read.
    pub fn open(settings: StoreSettings) -> Result<RemoteSegmentStore, ConfigError> {
        let backend = backends::open(&settings, READ_TIMEOUT)?;
        RemoteSegmentStore::with_backend(backend, settings, ChunkThreads::Blocking)
    }

    /// Wraps an existing object store instead of opening the backend in `settings`. All work then runs on the calling
    /// thread, which keeps a simulation deterministic.
    ///
    /// # Errors
    ///
    /// Fails if a key cannot be read.
    pub fn with_object_store(
        objects: Arc<dyn ObjectStore>,
        settings: StoreSettings,
    ) -> Result<RemoteSegmentStore, ConfigError> {
        let backend = BackendClient {
            objects,
            prefix_lister: None,
        };
        RemoteSegmentStore::with_backend(backend, settings, ChunkThreads::Caller)
    }

    fn with_backend(
        backend: BackendClient,
        settings: StoreSettings,
        chunk_threads: ChunkThreads,
    ) -> Result<RemoteSegmentStore, ConfigError> {
        let keys = match &settings.encryption {
            Some(encryption) => Some(KeyRing::load(encryption)?),
            None => None,
        };

        Ok(RemoteSegmentStore {
            backend,
            keys,
            buffers: Arc::default(),
            settings,
            upload_throttle: Mutex::default(),
            chunk_threads,
        })
    }

    /// Runs the disk and CPU work for one chunk on another thread, so that concurrent transfers use several cores.
    ///
    /// # Errors
    ///
    /// Fails if `work` panics.
    #[expect(
        clippy::disallowed_methods,
        reason = "the store has its own runtimes, apart from the event loops"
    )]
    pub async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RemoteStorageError> {
        if self.chunk_threads == ChunkThreads::Caller {
            return Ok(work());
        }

        let done = tokio::task::spawn_blocking(work).await;
        done.map_err(|error| {
            RemoteStorageError::Unavailable(format!("failed to process a chunk: {error}"))
        })
    }

    /// Sleeps until `bytes`, and what other uploads sent before them, fit within `bytes_per_second`.
    pub async fn throttle(&self, bytes: u64, bytes_per_second: u64) {
        let pause = self
            .upload_throttle
            .lock()
            .record(Instant::now(), bytes, bytes_per_second);
        if pause > Duration::from_millis(1) {
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns the store's settings.
    #[must_use]
    pub fn settings(&self) -> &StoreSettings {
        &self.settings
    }

    /// Generates the data key for a new remote segment.
    ///
    /// # Errors
    ///
    /// Fails if the system's random number generator fails or the data key cannot be encrypted.
    pub fn generate_data_key(&self) -> Result<DataKey, RemoteStorageError> {
        let Some(keys) = &self.keys else {
            return Ok(DataKey::UNENCRYPTED);
        };

        match keys.generate_data_key()? {
            Some((encryption, cipher)) => Ok(DataKey(Some((encryption, Arc::new(cipher))))),
            None => Ok(DataKey::UNENCRYPTED),
        }
    }

    /// Uploads a segment, and then reads back its manifest, its indexes, and its first and last chunks. All concurrent
    /// uploads together are throttled to `bytes_per_second`. On failure, some objects may be left in the store.
    ///
    /// A failed upload can be repeated with the same arguments. Both attempts then write interchangeable objects, so a
    /// delayed request of the first attempt cannot damage the result of the second.
    ///
    /// # Errors
    ///
    /// Fails on an object store error, if the segment file cannot be read or has changed since it was verified, or if
    /// the store returns different data.
    pub async fn upload_segment(
        &self,
        (tp, segment): (&RemoteTopicPartition, &RemoteSegment),
        file: &dyn UploadSource,
        indexes: &Indexes,
        data_key: &DataKey,
        bytes_per_second: u64,
    ) -> Result<(), RemoteStorageError> {
        let key = |suffix| object_key(&self.settings.prefix, tp, segment, suffix);
        let (encryption, cipher) = match &data_key.0 {
            Some((encryption, cipher)) => (Some(encryption.clone()), Some(cipher)),
            None => (None, None),
        };

        let log_key = key(layout::LOG_SUFFIX);
        let log_bytes = u64::from(segment.bytes);
        let chunk_index = self
            .put_file(&log_key, log_bytes, file, cipher, bytes_per_second)
            .await?;

        let (indexes_object, index_ranges) = match cipher {
            None => indexes.concatenate(),
            Some(cipher) => indexes.map(|index| cipher.encrypt(index))?.concatenate(),
        };
        let indexes_object = Bytes::from(indexes_object);
        self.put_object(&key(layout::INDEXES_SUFFIX), indexes_object.clone())
            .await?;

        // The manifest comes last, because it marks the segment as complete.
        let manifest = Manifest {
            encryption,
            ..Manifest::new(tp, segment, chunk_index, index_ranges)
        };
        self.put_object(&key(layout::MANIFEST_SUFFIX), manifest.to_json().into())
            .await?;

        self.read_back_segment((tp, segment), file, &indexes_object, &manifest)
            .await
            .map_err(|cause| RemoteStorageError::ReadBack(Box::new(cause)))
    }

    async fn put_object(&self, key: &str, object: Bytes) -> Result<(), RemoteStorageError> {
        self.backend
            .objects
            .put(&parse_object_path(key)?, PutPayload::from(object))
            .await?;
        Ok(())
    }

    /// Fetches the manifest of a remote segment.
    ///
    /// # Errors
    ///
    /// Returns [`RemoteStorageError::NotFound`] if the segment is not fully uploaded or was deleted.
    pub async fn fetch_manifest(
        &self,
        tp: &RemoteTopicPartition,
        segment: &RemoteSegment,
    ) -> Result<Manifest, RemoteStorageError> {
        let key = object_key(&self.settings.prefix, tp, segment, layout::MANIFEST_SUFFIX);
        self.fetch_manifest_by_key(key).await
    }

    /// Fetches and decrypts a chunk or an index, given as a `range` in one of the segment's objects.
    ///
    /// # Errors
    ///
    /// Fails on an object store error, if the data is missing or corrupt, or if this node lacks the key pair.
    pub async fn fetch_part(
        &self,
        (tp, segment): (&RemoteTopicPartition, &RemoteSegment),
        manifest: &Manifest,
        suffix: &str,
        range: Range<u64>,
    ) -> Result<Bytes, RemoteStorageError> {
        let key = object_key(&self.settings.prefix, tp, segment, suffix);
        let stored = self.fetch_range(&key, range).await?;
        let Some(encryption) = &manifest.encryption else {
            return Ok(stored);
        };

        let plain = match self.cipher(encryption).await {
            Ok(cipher) => self.compute(move || cipher.decrypt(&stored)).await?,
            Err(error) => Err(error),
        };
        plain
            .map(Bytes::from)
            .map_err(|source| RemoteStorageError::Corrupt { key, source })
    }

    /// Returns the cipher for an object's data key. Fails if this node lacks the key pair.
    async fn cipher(&self, encryption: &Encryption) -> Result<Arc<Cipher>, ObjectDecodeError> {
        let Some(keys) = &self.keys else {
            let key_pair_id = encryption.data_key.split(':').next().unwrap_or_default();
            return Err(ObjectDecodeError::Encrypted(key_pair_id.to_owned()));
        };

        keys.cipher_for_segment(encryption).await
    }

    /// Fetches exactly the bytes in `range` of an object.
    async fn fetch_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, RemoteStorageError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }

        let path = parse_object_path(key)?;
        let options = GetOptions {
            range: Some(range.clone().into()),
            ..GetOptions::default()
        };
        let response = with_timeout(self.backend.objects.get_opts(&path, options)).await?;

        // Check that the store returned the requested range before allocating a buffer, because a corrupt manifest
        // can specify an arbitrarily large length.
        if response.range != range {
            let source = ObjectDecodeError::Chunk(format!(
                "received byte range {:?}, requested {range:?}",
                response.range
            ));
            return Err(RemoteStorageError::Corrupt {
                key: key.to_owned(),
                source,
            });
        }

        read_body(Arc::clone(&self.buffers), response).await
    }

    /// Deletes a remote segment. Missing objects are ignored, because an earlier attempt may have deleted them.
    /// Does nothing if the segment is read-only, because its objects belong to another cluster.
    ///
    /// # Errors
    ///
    /// Fails if any object may still exist.
    pub async fn delete_segment(
        &self,
        tp: &RemoteTopicPartition,
        segment: &RemoteSegment,
    ) -> Result<(), RemoteStorageError> {
        if layout::is_read_only(segment) {
            return Ok(());
        }

        // Delete the manifest first, so that the remaining objects are not mistaken for a complete segment.
        let keys = layout::SUFFIXES
            .iter()
            .rev()
            .map(|suffix| object_key(&self.settings.prefix, tp, segment, suffix));
        self.delete_objects(keys).await?;
        self.remove_staging_files(tp, segment)
    }

    /// Deletes objects by key, in the given order. Missing objects are ignored.
    ///
    /// # Errors
    ///
    /// Fails if any object may still exist.
    pub async fn delete_objects(
        &self,
        names: impl IntoIterator<Item = String>,
    ) -> Result<(), RemoteStorageError> {
        let paths: Vec<Path> = names
            .into_iter()
            .map(|key| parse_object_path(&key))
            .collect::<Result<_, _>>()?;
        let paths = stream::iter(paths.into_iter().map(Ok)).boxed();

        let mut deletions = self.backend.objects.delete_stream(paths);
        while let Some(result) = deletions.next().await {
            match result.map_err(RemoteStorageError::from) {
                Ok(_) | Err(RemoteStorageError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Removes the temporary upload files that a killed node left in a directory backend. `object_store` writes each
    /// object to such a file and renames it when it is complete. Unfinished files are not listed as objects, so they
    /// must be removed separately.
    fn remove_staging_files(
        &self,
        tp: &RemoteTopicPartition,
        segment: &RemoteSegment,
    ) -> Result<(), RemoteStorageError> {
        let Backend::FileSystem(root) = &self.settings.backend else {
            return Ok(());
        };

        let stem_path = root.join(object_key(&self.settings.prefix, tp, segment, ""));
        let (Some(dir), Some(stem)) = (stem_path.parent(), stem_path.file_name()) else {
            return Ok(());
        };

        // A missing directory is not an error, because it is removed when its last object is deleted.
        let Ok(entries) = std::fs::read_dir(dir) else {
            return Ok(());
        };

        for entry in entries.flatten() {
            let file_name = entry.file_name();
            let name = file_name.as_encoded_bytes();
            let is_staging_file = name.starts_with(stem.as_encoded_bytes()) && name.contains(&b'#');
            if is_staging_file {
                remove_file_if_present(&entry.path())?;
            }
        }
        Ok(())
    }

    /// Lists the keys and sizes of all objects under the configured prefix.
    ///
    /// # Errors
    ///
    /// Fails if a request to the object store fails.
    pub async fn list_objects(&self) -> Result<Vec<(String, u64)>, RemoteStorageError> {
        self.list_prefix(&self.settings.prefix).await
    }

    /// Lists the objects whose keys start with `prefix`. The store does the filtering, because the bucket may hold many
    /// other objects, and its policy may allow listing only this prefix.
    ///
    /// # Errors
    ///
    /// Fails if a request to the object store fails.
    pub async fn list_prefix(
        &self,
        prefix: &str,
    ) -> Result<Vec<(String, u64)>, RemoteStorageError> {
        let prefix = prefix.trim_start_matches('/');
        let mut objects = match &self.backend.prefix_lister {
            Some(lister) => list_all_pages(lister.as_ref(), prefix).await?,
            None => self.list_enclosing_directory(prefix).await?,
        };

        objects.retain(|(key, _)| key.starts_with(prefix));
        Ok(objects)
    }

    /// Lists the keys and sizes of all objects under the last directory that `prefix` names in full.
    async fn list_enclosing_directory(
        &self,
        prefix: &str,
    ) -> Result<Vec<(String, u64)>, RemoteStorageError> {
        let dir = match prefix.rsplit_once('/') {
            Some((dir, _)) => Some(parse_object_path(dir)?),
            None => None,
        };

        let listing = self.backend.objects.list(dir.as_ref());
        Ok(listing.map_ok(key_and_size).try_collect().await?)
    }
}

/// Lists the keys and sizes of the objects whose keys start with `prefix`, with one request per page.
async fn list_all_pages(
    lister: &dyn PaginatedListStore,
    prefix: &str,
) -> Result<Vec<(String, u64)>, RemoteStorageError> {
    let prefix = if prefix.is_empty() {
        None
    } else {
        Some(prefix)
    };
    let mut objects = Vec::new();
    let mut page_token = None;

    loop {
        let options = PaginatedListOptions {
            page_token,
            ..PaginatedListOptions::default()
        };
        let page = lister.list_paginated(prefix, options).await?;
        objects.extend(page.result.objects.into_iter().map(key_and_size));

        match page.page_token {
            Some(token) if !token.is_empty() => page_token = Some(token),
            Some(_) | None => return Ok(objects),
        }
    }
}

fn key_and_size(object: ObjectMeta) -> (String, u64) {
    (object.location.to_string(), object.size)
}

fn remove_file_if_present(path: &std::path::Path) -> Result<(), RemoteStorageError> {
    match std::fs::remove_file(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => {
            let reason = format!("failed to remove {}: {error}", path.display());
            Err(RemoteStorageError::Unavailable(reason))
        }
    }
}

/// Aborts a multipart upload, and logs a warning if that fails. The operator needs to know, because the storage
/// provider bills for the uploaded parts until they are removed.
async fn abort_upload(upload: &mut dyn MultipartUpload) {
    if let Err(error) = upload.abort().await {
        tracing::warn!(%error, "failed to abort an upload; its parts remain in the store (a bucket lifecycle rule can remove them)");
    }
}

/// Reads the body of a ranged response into a pooled buffer. Fails unless it has exactly the length of the range.
#[expect(
    clippy::disallowed_methods,
    reason = "the directory backend is read on the same blocking threads that object_store uses for it"
)]
async fn read_body(
    buffers: Arc<BufferPool>,
    response: GetResult,
) -> Result<Bytes, RemoteStorageError> {
    let start = response.range.start;
    let len = usize::try_from(response.range.end - start).unwrap_or(usize::MAX);
    let failed = |reason: &dyn std::fmt::Display| {
        RemoteStorageError::Unavailable(format!("{}: {reason}", response.meta.location))
    };

    match response.payload {
        GetResultPayload::File(file, _) => {
            let task =
                tokio::task::spawn_blocking(move || direct_io::read(&file, start, len, &buffers));
            let result = with_timeout(async { task.await.map_err(|error| failed(&error)) }).await?;
            result.map_err(|error| failed(&error))
        }
        GetResultPayload::Stream(mut stream) => {
            let mut buffer = buffers.take(len);
            let mut filled = 0;
            while let Some(chunk) = with_timeout(stream.try_next()).await? {
                let Some(destination) = buffer.get_mut(filled..filled + chunk.len()) else {
                    return Err(failed(&"received more bytes than requested"));
                };
                destination.copy_from_slice(&chunk);
                filled += chunk.len();
            }

            if filled < len {
                return Err(failed(&format!("received only {filled} of {len} bytes")));
            }
            Ok(buffers.to_pooled_bytes(buffer))
        }
    }
}

/// The rate limit that all uploads share. Holds the limit in bytes per second, and the time until which the bytes sent
/// so far have used it up.
#[derive(Debug, Default)]
struct UploadThrottle(Option<(u64, Instant)>);

impl UploadThrottle {
    /// Counts `bytes` as sent, and returns how long their upload must pause. A new limit applies only to later bytes.
    fn record(&mut self, now: Instant, bytes: u64, bytes_per_second: u64) -> Duration {
        let start = match self.0 {
            Some((limit, busy_until)) if limit == bytes_per_second => busy_until.max(now),
            Some(_) | None => now,
        };
        let transfer_time = Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);

        let until = start + transfer_time;
        self.0 = Some((bytes_per_second, until));
        until - now
    }
}

async fn with_timeout<T, E: Into<RemoteStorageError>>(
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, RemoteStorageError> {
    match tokio::time::timeout(READ_TIMEOUT, request).await {
        Ok(result) => result.map_err(Into::into),
        Err(_elapsed) => {
            let reason = format!("timed out after {} s", READ_TIMEOUT.as_secs());
            Err(RemoteStorageError::Unavailable(reason))
        }
    }
}

fn parse_object_path(key: &str) -> Result<Path, RemoteStorageError> {
    Path::parse(key).map_err(|error| {
        RemoteStorageError::Unavailable(format!("{key} is not a valid object key: {error}"))
    })
}

fn read_exact_at(
    file: &dyn UploadSource,
    position: u64,
    len: usize,
) -> Result<Vec<u8>, RemoteStorageError> {
    let mut bytes = vec![0; len];
    let read = file
        .read_at(position, &mut bytes)
        .map_err(|error| RemoteStorageError::Disk(error.to_string()))?;

    if read < len {
        return Err(RemoteStorageError::Disk(format!(
            "read {read} bytes at position {position}, expected {len}"
        )));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests;
