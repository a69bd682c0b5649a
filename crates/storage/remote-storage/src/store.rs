//! Uploads, reads and deletes the objects of remote segments in one object store.

mod check;
mod documents;
mod log_object;
mod read_back;

pub use check::{CHECK_DIR_PREFIX, CheckStep, STORE_STATUS_CONFIG, StoreCheckError};
pub use documents::{Document, MAX_DOCUMENT_BYTES};

use crate::backends::{self, BackendClient};
use crate::buffers::BufferPool;
use crate::cipher::{Cipher, KeyRing};
use crate::direct_io;
use crate::settings::{Backend, StoreSettings};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{
    GetOptions, GetResult, GetResultPayload, ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload,
};
use parking_lot::Mutex;
use remote_log::layout::{self, Encryption, Indexes, Manifest, ObjectDecodeError, object_key};
use remote_log::{RemoteSegment, TopicIdPartition};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::ConfigError;

/// Timeout for one read request, including retries. A client is waiting for it.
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

/// Returns an error on one line, and reduces an XML error response to its code and message. The rest of the response
/// can repeat the request's headers, including a session token.
fn summarize_error(text: &str) -> String {
    const MAX_ERROR_CHARS: usize = 1_000;
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let summary = match (text.split_once('<'), element("Code")) {
        (Some((request, _)), Some(code)) => format!(
            "{request} {code}: {}",
            element("Message").unwrap_or_default()
        ),
        _ => text.to_owned(),
    };
    summary
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .chars()
        .take(MAX_ERROR_CHARS)
        .collect()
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
    /// Whether chunks are read, compressed and encrypted on the runtime's blocking threads.
    uses_threads: bool,
}

impl RemoteSegmentStore {
    /// Opens an object store without sending any request.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created, the settings are inconsistent, or a key cannot be read.
    pub fn open(settings: StoreSettings) -> Result<RemoteSegmentStore, ConfigError> {
        RemoteSegmentStore::with_backend(backends::open(&settings, READ_TIMEOUT)?, settings, true)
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
        RemoteSegmentStore::with_backend(
            BackendClient {
                objects,
                prefix_lister: None,
            },
            settings,
            false,
        )
    }

    fn with_backend(
        backend: BackendClient,
        settings: StoreSettings,
        uses_threads: bool,
    ) -> Result<RemoteSegmentStore, ConfigError> {
        let keys = settings
            .encryption
            .as_ref()
            .map(KeyRing::load)
            .transpose()?;
        Ok(RemoteSegmentStore {
            backend,
            keys,
            buffers: Arc::default(),
            settings,
            upload_throttle: Mutex::default(),
            uses_threads,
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
        if !self.uses_threads {
            return Ok(work());
        }
        let done = tokio::task::spawn_blocking(work).await;
        done.map_err(|error| {
            RemoteStorageError::Unavailable(format!("failed to process a chunk: {error}"))
        })
    }

    /// Sleeps until `bytes`, and what other uploads sent before them, fit within `bytes_per_second`.
    pub async fn throttle(&self, bytes: u64, bytes_per_second: u64) {
        let time = self
            .upload_throttle
            .lock()
            .record(Instant::now(), bytes, bytes_per_second);
        if time > Duration::from_millis(1) {
            tokio::time::sleep(time).await;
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
        let key = self
            .keys
            .as_ref()
            .map_or(Ok(None), KeyRing::generate_data_key)
            .map_err(RemoteStorageError::Disk)?;
        Ok(DataKey(key.map(|(encryption, cipher)| {
            (encryption, Arc::new(cipher))
        })))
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
        (tp, segment): (&TopicIdPartition, &RemoteSegment),
        file: &dyn UploadSource,
        indexes: &Indexes,
        data_key: &DataKey,
        bytes_per_second: u64,
    ) -> Result<(), RemoteStorageError> {
        let key = |suffix| object_key(&self.settings.prefix, tp, segment, suffix);
        let (encryption, cipher) = data_key
            .0
            .as_ref()
            .map(|(encryption, cipher)| (encryption.clone(), cipher))
            .unzip();
        let log = (key(layout::LOG_SUFFIX), u64::from(segment.bytes));
        let chunk_index = self
            .put_file(&log.0, log.1, file, cipher, bytes_per_second)
            .await?;
        let (object, ranges) = match cipher {
            None => indexes.concatenate(),
            Some(cipher) => indexes
                .map(|file| cipher.encrypt(file))
                .map_err(RemoteStorageError::Disk)?
                .concatenate(),
        };
        let object = Bytes::from(object);
        self.put_object(&key(layout::INDEXES_SUFFIX), object.clone())
            .await?;
        let manifest = Manifest {
            encryption,
            ..Manifest::new(tp, segment, chunk_index, ranges)
        };
        self.put_object(&key(layout::MANIFEST_SUFFIX), manifest.to_json().into())
            .await?;
        let read_back = self
            .read_back_segment((tp, segment), file, &object, &manifest)
            .await;
        read_back.map_err(|cause| RemoteStorageError::ReadBack(Box::new(cause)))
    }

    async fn put_object(&self, key: &str, object: Bytes) -> Result<(), RemoteStorageError> {
        self.backend
            .objects
            .put(&parse_object_path(key)?, PutPayload::from(object))
            .await?;
        Ok(())
    }

    /// Logs a warning if a multipart upload could not be aborted, and returns `err` unchanged. The operator needs to
    /// know, because the storage provider bills for the uploaded parts until they are removed.
    fn warn_if_abort_failed(
        &self,
        aborted: object_store::Result<()>,
        err: RemoteStorageError,
    ) -> RemoteStorageError {
        if let Err(error) = aborted {
            tracing::warn!(%error, "failed to abort an upload; its parts remain in the store (a bucket lifecycle rule can remove them)");
        }
        err
    }

    /// Fetches the manifest of a remote segment.
    ///
    /// # Errors
    ///
    /// Returns [`RemoteStorageError::NotFound`] if the segment is not fully uploaded or was deleted.
    pub async fn fetch_manifest(
        &self,
        tp: &TopicIdPartition,
        segment: &RemoteSegment,
    ) -> Result<Manifest, RemoteStorageError> {
        self.fetch_manifest_by_key(object_key(
            &self.settings.prefix,
            tp,
            segment,
            layout::MANIFEST_SUFFIX,
        ))
        .await
    }

    /// Fetches and decrypts a chunk or an index, given as a `range` in one of the segment's objects.
    ///
    /// # Errors
    ///
    /// Fails on an object store error, if the data is missing or corrupt, or if this node lacks the key pair.
    pub async fn fetch_part(
        &self,
        segment_ref: (&TopicIdPartition, &RemoteSegment),
        manifest: &Manifest,
        suffix: &str,
        range: Range<u64>,
    ) -> Result<Bytes, RemoteStorageError> {
        let key = object_key(&self.settings.prefix, segment_ref.0, segment_ref.1, suffix);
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

    async fn cipher(&self, encryption: &Encryption) -> Result<Arc<Cipher>, ObjectDecodeError> {
        let key_pair = || {
            encryption
                .data_key
                .split(':')
                .next()
                .unwrap_or_default()
                .to_owned()
        };
        self.keys
            .as_ref()
            .ok_or_else(|| ObjectDecodeError::Encrypted(key_pair()))?
            .cipher_for_segment(encryption)
            .await
    }

    async fn fetch_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, RemoteStorageError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let read = async {
            let options = GetOptions {
                range: Some(range.clone().into()),
                ..GetOptions::default()
            };
            let found = self
                .backend
                .objects
                .get_opts(&parse_object_path(key)?, options)
                .await?;
            // Check that the store returned the requested range before allocating a buffer, because a corrupt manifest
            // can specify an arbitrarily large length.
            if found.range != range {
                let source = ObjectDecodeError::Chunk(format!(
                    "received byte range {:?}, requested {range:?}",
                    found.range
                ));
                return Err(RemoteStorageError::Corrupt {
                    key: key.to_owned(),
                    source,
                });
            }
            read_body(Arc::clone(&self.buffers), found).await
        };
        with_timeout(read).await
    }

    /// Deletes a remote segment. Missing objects are ignored, because an earlier attempt may have deleted them.
    /// Does nothing if the segment is read-only, because its objects belong to another cluster.
    ///
    /// # Errors
    ///
    /// Fails if any object may still exist.
    pub async fn delete_segment(
        &self,
        tp: &TopicIdPartition,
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
        let mut deleted = self
            .backend
            .objects
            .delete_stream(stream::iter(paths.into_iter().map(Ok)).boxed());
        while let Some(one) = deleted.next().await {
            match one.map_err(RemoteStorageError::from) {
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
        tp: &TopicIdPartition,
        segment: &RemoteSegment,
    ) -> Result<(), RemoteStorageError> {
        let Backend::FileSystem(root) = &self.settings.backend else {
            return Ok(());
        };
        let stem = root.join(object_key(&self.settings.prefix, tp, segment, ""));
        let (Some(dir), Some(name)) = (stem.parent(), stem.file_name()) else {
            return Ok(());
        };
        // A missing directory is not an error, because it is removed when its last object is deleted.
        let Ok(entries) = std::fs::read_dir(dir) else {
            return Ok(());
        };
        let is_staged = |found: &std::ffi::OsStr| {
            found
                .as_encoded_bytes()
                .starts_with(name.as_encoded_bytes())
                && found.as_encoded_bytes().contains(&b'#')
        };
        for entry in entries
            .flatten()
            .filter(|entry| is_staged(&entry.file_name()))
        {
            match std::fs::remove_file(entry.path()) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(RemoteStorageError::Unavailable(format!(
                        "failed to remove {}: {error}",
                        entry.path().display()
                    )));
                }
                _ => {}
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
        let key_and_size = |object: ObjectMeta| (object.location.to_string(), object.size);
        let mut listed: Vec<(String, u64)> = Vec::new();
        if let Some(lister) = &self.backend.prefix_lister {
            let mut page_token = None;
            loop {
                let options = PaginatedListOptions {
                    page_token,
                    ..PaginatedListOptions::default()
                };
                let page = lister
                    .list_paginated(Some(prefix).filter(|prefix| !prefix.is_empty()), options)
                    .await?;
                listed.extend(page.result.objects.into_iter().map(key_and_size));
                page_token = page.page_token.filter(|token| !token.is_empty());
                if page_token.is_none() {
                    break;
                }
            }
        } else {
            let dir = prefix
                .rsplit_once('/')
                .map(|(dir, _)| parse_object_path(dir))
                .transpose()?;
            listed = self
                .backend
                .objects
                .list(dir.as_ref())
                .map_ok(key_and_size)
                .try_collect()
                .await?;
        }
        listed.retain(|(key, _)| key.starts_with(prefix));
        Ok(listed)
    }
}

/// Reads the body of a response into a pooled buffer.
#[expect(
    clippy::disallowed_methods,
    reason = "the directory backend is read on the same blocking threads that object_store uses for it"
)]
async fn read_body(
    buffers: Arc<BufferPool>,
    found: GetResult,
) -> Result<Bytes, RemoteStorageError> {
    let len = usize::try_from(found.range.end - found.range.start).unwrap_or(usize::MAX);
    let failed = |reason: &dyn std::fmt::Display| {
        RemoteStorageError::Unavailable(format!("{}: {reason}", found.meta.location))
    };
    match found.payload {
        GetResultPayload::File(file, _) => {
            let start = found.range.start;
            let read =
                tokio::task::spawn_blocking(move || direct_io::read(&file, start, len, &buffers));
            read.await
                .map_err(|error| failed(&error))?
                .map_err(|error| failed(&error))
        }
        GetResultPayload::Stream(mut stream) => {
            let (mut buffer, mut filled) = (buffers.take(len), 0);
            while let Some(chunk) = stream.try_next().await? {
                let dest = buffer.get_mut(filled..filled + chunk.len());
                dest.ok_or_else(|| failed(&"received more bytes than requested"))?
                    .copy_from_slice(&chunk);
                filled += chunk.len();
            }
            if filled < buffer.len() {
                return Err(failed(&format!(
                    "received only {filled} of {} bytes",
                    buffer.len()
                )));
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
        let start = self
            .0
            .filter(|(limit, _)| *limit == bytes_per_second)
            .map_or(now, |(_, until)| until.max(now));
        let until = start + Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);
        self.0 = Some((bytes_per_second, until));
        until - now
    }
}

async fn with_timeout<T>(
    read: impl Future<Output = Result<T, RemoteStorageError>>,
) -> Result<T, RemoteStorageError> {
    let late = |_| {
        RemoteStorageError::Unavailable(format!("timed out after {} s", READ_TIMEOUT.as_secs()))
    };
    tokio::time::timeout(READ_TIMEOUT, read)
        .await
        .map_err(late)?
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
