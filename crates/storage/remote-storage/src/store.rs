//! Uploads, reads and deletes the objects of remote segments in one object store.

use crate::buffers::Buffers;
use crate::cipher::{ADDED_BYTES, Cipher, Keys};
use crate::settings::{Backend, StoreSettings};
use crate::{backends, folder};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{GetOptions, GetResult, GetResultPayload, ObjectStore, ObjectStoreExt, PutPayload};
use record::BatchHeader;
use remote_log::layout::{self, ChunkIndex, Indexes, Manifest, ObjectDecodeError, object_key};
use remote_log::{Place, RemoteSegment};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use types::ConfigError;

/// Timeout for one read request, including retries. A client is waiting for it.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// An error from a remote storage operation.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Fault {
    /// The object does not exist.
    #[error("{0} is not in the store")]
    Gone(String),
    /// The object store is unreachable or rejected the request.
    #[error("remote storage request failed: {0}")]
    Unavailable(String),
    /// The object is corrupt or cannot be decoded.
    #[error("{key}: {source}")]
    Damaged {
        /// The object key.
        key: String,
        /// The cause.
        source: ObjectDecodeError,
    },
    /// The local segment cannot be read.
    #[error("the segment cannot be read: {0}")]
    Disk(String),
}

impl From<object_store::Error> for Fault {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::NotFound { path, .. } => Fault::Gone(path),
            other => Fault::Unavailable(other.to_string()),
        }
    }
}

/// The local segment file to upload.
pub trait Source: Send + Sync {
    /// Reads at `position`. Returns fewer bytes than requested only at the end of the file.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error or if the file was removed.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize>;
}

/// An object store that holds remote segments.
#[derive(Debug)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    keys: Option<Keys>,
    buffers: Arc<Buffers>,
    settings: StoreSettings,
}

impl Store {
    /// Opens an object store without sending any request.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created, the settings are inconsistent, or a key cannot be read.
    pub fn open(settings: StoreSettings) -> Result<Store, ConfigError> {
        let objects = backends::open(&settings.backend, READ_TIMEOUT)?;
        Store::over(objects, settings)
    }

    /// Wraps an existing object store instead of opening the backend in `settings`.
    ///
    /// # Errors
    ///
    /// Fails if a key cannot be read.
    pub fn over(objects: Arc<dyn ObjectStore>, settings: StoreSettings) -> Result<Store, ConfigError> {
        let keys = settings.encryption.as_ref().map(Keys::load).transpose()?;
        Ok(Store { objects, keys, buffers: Arc::default(), settings })
    }

    /// Returns the store's settings.
    #[must_use]
    pub fn settings(&self) -> &StoreSettings {
        &self.settings
    }

    /// Uploads a segment, throttled to `bytes_per_second`. On success the whole segment is stored; on failure some of
    /// its objects may be.
    ///
    /// # Errors
    ///
    /// Fails on an object store error or if the segment file cannot be read.
    pub async fn put(
        &self,
        (place, segment): (&Place, &RemoteSegment),
        file: &dyn Source,
        indexes: &Indexes,
        bytes_per_second: u64,
    ) -> Result<(), Fault> {
        let key = |suffix| object_key(&self.settings.prefix, place, segment, suffix);
        let begun = self.keys.as_ref().map_or(Ok(None), Keys::begin).map_err(Fault::Disk)?;
        let (encryption, cipher) = begun.unzip();
        let log = (key(layout::LOG), u64::from(segment.bytes));
        let chunks = self.put_file(&log.0, log.1, file, cipher.as_ref(), bytes_per_second).await?;
        let (object, ranges) = match &cipher {
            None => indexes.join(),
            Some(cipher) => indexes.map(|file| cipher.seal(file)).map_err(Fault::Disk)?.join(),
        };
        self.put_object(&key(layout::INDEXES), object.into()).await?;
        let manifest = Manifest { encryption, ..Manifest::new(place, segment, chunks, ranges) };
        self.put_object(&key(layout::MANIFEST), manifest.to_json().into()).await
    }

    async fn put_object(&self, key: &str, object: Bytes) -> Result<(), Fault> {
        self.objects.put(&path(key)?, PutPayload::from(object)).await?;
        Ok(())
    }

    /// Uploads the segment file. A large file uses a multipart upload, so that at most one part is in memory.
    async fn put_file(
        &self,
        key: &str,
        len: u64,
        file: &dyn Source,
        cipher: Option<&Cipher>,
        pace: u64,
    ) -> Result<ChunkIndex, Fault> {
        let chunk_bytes = self.settings.chunk_bytes;
        let compresses = self.settings.compresses && !(self.settings.only_plain && is_compressed(file)?);
        let (path, mut upload) = (path(key)?, None);
        let (mut part, mut sizes): (Vec<u8>, Vec<u32>) = (Vec::new(), Vec::new());
        let mut position = 0;
        while position < len {
            let wanted = usize::try_from(chunk_bytes.min(len - position)).unwrap_or(usize::MAX);
            let mut chunk = read_exactly(file, position, wanted)?;
            position += wanted as u64;
            if compresses {
                chunk = layout::seal_chunk(&chunk).map_err(|source| Fault::Damaged { key: key.to_owned(), source })?;
            }
            if let Some(cipher) = cipher {
                chunk = cipher.seal(&chunk).map_err(Fault::Disk)?;
            }
            sizes.push(u32::try_from(chunk.len()).unwrap_or(u32::MAX));
            part.extend(chunk);
            if part.len() as u64 >= self.settings.part_bytes && position < len {
                if upload.is_none() {
                    upload = Some(self.objects.put_multipart(&path).await?);
                }
                let full = std::mem::take(&mut part);
                let sent = full.len() as u64;
                if let Some(upload) = &mut upload
                    && let Err(error) = upload.put_part(PutPayload::from(Bytes::from(full))).await
                {
                    return Err(self.give_up(upload.abort().await, error.into()));
                }
                rest(sent, pace).await;
            }
        }
        let sent = part.len() as u64;
        match upload {
            None => self.put_object(key, part.into()).await?,
            Some(mut upload) => {
                let mut done = upload.put_part(PutPayload::from(Bytes::from(part))).await;
                if done.is_ok() {
                    done = upload.complete().await.map(drop);
                }
                if let Err(error) = done {
                    return Err(self.give_up(upload.abort().await, error.into()));
                }
            }
        }
        rest(sent, pace).await;
        Ok(match compresses {
            true => ChunkIndex::packed(chunk_bytes, len, &sizes),
            false => ChunkIndex::even(chunk_bytes, len, if cipher.is_some() { ADDED_BYTES } else { 0 }),
        })
    }

    /// Returns `fault`, with a warning if the multipart upload could not be aborted, because its parts are billed until
    /// they are removed.
    fn give_up(&self, aborted: object_store::Result<()>, fault: Fault) -> Fault {
        if let Err(error) = aborted {
            tracing::warn!(%error, "failed to abort an upload; its parts remain in the store (a bucket lifecycle rule can remove them)");
        }
        fault
    }

    /// Fetches the manifest of a remote segment.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Gone`] if the segment is not fully uploaded or was deleted.
    pub async fn manifest(&self, place: &Place, segment: &RemoteSegment) -> Result<Manifest, Fault> {
        let key = object_key(&self.settings.prefix, place, segment, layout::MANIFEST);
        let read = async { self.objects.get(&path(&key)?).await?.bytes().await.map_err(Fault::from) };
        let manifest = Manifest::from_json(&in_time(read).await?);
        manifest.map_err(|source| Fault::Damaged { key, source })
    }

    /// Fetches and decrypts a chunk or an index, given as a `range` in one of the segment's objects.
    ///
    /// # Errors
    ///
    /// Fails on an object store error, if the data is missing or corrupt, or if this node lacks the key pair.
    pub async fn part(
        &self,
        of: (&Place, &RemoteSegment),
        manifest: &Manifest,
        suffix: &str,
        range: Range<u64>,
    ) -> Result<Bytes, Fault> {
        let stored = self.range(of, suffix, range).await?;
        let Some(encryption) = &manifest.encryption else { return Ok(stored) };
        let plain = match &self.keys {
            Some(keys) => keys.open(encryption).await.and_then(|cipher| cipher.open(&stored)),
            None => {
                Err(ObjectDecodeError::Encrypted(encryption.data_key.split(':').next().unwrap_or_default().to_owned()))
            }
        };
        let key = || object_key(&self.settings.prefix, of.0, of.1, suffix);
        plain.map(Bytes::from).map_err(|source| Fault::Damaged { key: key(), source })
    }

    async fn range(
        &self,
        (place, segment): (&Place, &RemoteSegment),
        suffix: &str,
        range: Range<u64>,
    ) -> Result<Bytes, Fault> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let key = object_key(&self.settings.prefix, place, segment, suffix);
        let read = async {
            let options = GetOptions { range: Some(range.clone().into()), ..GetOptions::default() };
            let found = self.objects.get_opts(&path(&key)?, options).await?;
            // Check before allocating a buffer, because a corrupt manifest can specify any length.
            if found.range != range {
                let source =
                    ObjectDecodeError::Chunk(format!("received byte range {:?}, requested {range:?}", found.range));
                return Err(Fault::Damaged { key: key.clone(), source });
            }
            fill(Arc::clone(&self.buffers), found).await
        };
        in_time(read).await
    }

    /// Deletes a remote segment. Missing objects are ignored, because an earlier attempt may have deleted them.
    ///
    /// # Errors
    ///
    /// Fails if any object may still exist.
    pub async fn delete(&self, place: &Place, segment: &RemoteSegment) -> Result<(), Fault> {
        // Delete the manifest first, so that the remaining objects are not mistaken for a complete segment.
        let keys =
            layout::SUFFIXES.iter().rev().map(|suffix| object_key(&self.settings.prefix, place, segment, suffix));
        self.remove(keys).await?;
        self.remove_staged(place, segment)
    }

    /// Deletes objects by key, in the given order. Missing objects are ignored.
    ///
    /// # Errors
    ///
    /// Fails if any object may still exist.
    pub async fn remove(&self, names: impl IntoIterator<Item = String>) -> Result<(), Fault> {
        let paths: Vec<Path> = names.into_iter().map(|key| path(&key)).collect::<Result<_, _>>()?;
        let mut deleted = self.objects.delete_stream(stream::iter(paths.into_iter().map(Ok)).boxed());
        while let Some(one) = deleted.next().await {
            match one {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Removes the staging files that a killed node left in a directory backend. `object_store` renames a file only
    /// when it is complete, and does not list it before then.
    fn remove_staged(&self, place: &Place, segment: &RemoteSegment) -> Result<(), Fault> {
        let Backend::Folder(root) = &self.settings.backend else { return Ok(()) };
        let stem = root.join(object_key(&self.settings.prefix, place, segment, ""));
        let (Some(folder), Some(name)) = (stem.parent(), stem.file_name()) else { return Ok(()) };
        // The directory is removed together with its last object.
        let Ok(entries) = std::fs::read_dir(folder) else { return Ok(()) };
        let is_staged = |found: &std::ffi::OsStr| {
            found.as_encoded_bytes().starts_with(name.as_encoded_bytes()) && found.as_encoded_bytes().contains(&b'#')
        };
        for entry in entries.flatten().filter(|entry| is_staged(&entry.file_name())) {
            match std::fs::remove_file(entry.path()) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(Fault::Unavailable(format!("failed to remove {}: {error}", entry.path().display())));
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
    pub async fn list(&self) -> Result<Vec<(String, u64)>, Fault> {
        let all: Vec<_> = self.objects.list(None).try_collect().await?;
        let named = all.into_iter().map(|object| (object.location.to_string(), object.size));
        Ok(named.filter(|(name, _)| name.starts_with(self.settings.prefix.trim_start_matches('/'))).collect())
    }
}

/// Reads the body of a response into a pooled buffer.
#[expect(clippy::disallowed_methods, reason = "a folder is read on the threads that object_store uses for it too")]
async fn fill(buffers: Arc<Buffers>, found: GetResult) -> Result<Bytes, Fault> {
    let len = usize::try_from(found.range.end - found.range.start).unwrap_or(usize::MAX);
    let failed = |why: &dyn std::fmt::Display| Fault::Unavailable(format!("{}: {why}", found.meta.location));
    match found.payload {
        GetResultPayload::File(file, _) => {
            let start = found.range.start;
            let read = tokio::task::spawn_blocking(move || folder::read(&file, start, len, &buffers));
            read.await.map_err(|error| failed(&error))?.map_err(|error| failed(&error))
        }
        GetResultPayload::Stream(mut pieces) => {
            let (mut buffer, mut filled) = (buffers.take(len), 0);
            while let Some(piece) = pieces.try_next().await? {
                let room = buffer.get_mut(filled..filled + piece.len());
                room.ok_or_else(|| failed(&"received more bytes than requested"))?.copy_from_slice(&piece);
                filled += piece.len();
            }
            if filled < buffer.len() {
                return Err(failed(&format!("received only {filled} of {} bytes", buffer.len())));
            }
            Ok(buffers.share(buffer))
        }
    }
}

/// Sleeps for the time that sending `bytes` takes at `bytes_per_second`.
async fn rest(bytes: u64, bytes_per_second: u64) {
    let time = Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);
    if time > Duration::from_millis(1) {
        tokio::time::sleep(time).await;
    }
}

async fn in_time<T>(read: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    let late = |_| Fault::Unavailable(format!("timed out after {} s", READ_TIMEOUT.as_secs()));
    tokio::time::timeout(READ_TIMEOUT, read).await.map_err(late)?
}

fn path(key: &str) -> Result<Path, Fault> {
    Path::parse(key).map_err(|error| Fault::Unavailable(format!("{key} is not a valid object key: {error}")))
}

fn read_exactly(file: &dyn Source, position: u64, len: usize) -> Result<Vec<u8>, Fault> {
    let mut bytes = vec![0; len];
    let read = file.read_at(position, &mut bytes).map_err(|error| Fault::Disk(error.to_string()))?;
    if read < len {
        return Err(Fault::Disk(format!("read {read} bytes at position {position}, expected {len}")));
    }
    Ok(bytes)
}

/// Returns whether the segment's first batch is compressed. The plugin assumes the same for the whole segment.
fn is_compressed(file: &dyn Source) -> Result<bool, Fault> {
    let head = read_exactly(file, 0, record::BATCH_OVERHEAD)?;
    let header = BatchHeader::parse(&head).map_err(|error| Fault::Disk(error.to_string()))?;
    Ok(header.attributes & 7 != 0)
}

#[cfg(test)]
mod tests;
