//! Documents: objects that are written and read whole, such as cluster backups.
//!
//! A document is one line of JSON with its size, checksum and encrypted data key, followed by its contents, which are
//! compressed with zstd and then encrypted. A fourth value in that line is the format version, which is 1 without it.

use super::{DataKey, RemoteSegmentStore, RemoteStorageError, parse_object_path, with_timeout};
use crate::settings::Backend;
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::{GetResultPayload, ObjectStoreExt};
use remote_log::layout::{self, Encryption, Manifest, ObjectDecodeError};

/// The maximum size of a document, both stored and decoded.
pub const MAX_DOCUMENT_BYTES: usize = 256 << 20;

/// The highest format version that this release reads.
const FORMAT_VERSION: u64 = 1;
/// The index of the format version in a document's first line.
const VERSION_INDEX: usize = 3;

/// The JSON array in a document's first line: the decoded size, the CRC-32C of the stored body, and the data key.
type DocumentHeader = (usize, u32, Option<Encryption>);

/// The decoded contents of a document. It does not implement `Debug`, because a backup contains credentials.
pub struct Document {
    /// The bytes that were written.
    pub contents: Vec<u8>,
    /// Whether the object was encrypted. Anyone who can write to the store can create one that is not.
    pub is_encrypted: bool,
}

impl DataKey {
    /// The key for a document that every cluster must be able to read, whatever its key pairs.
    pub const UNENCRYPTED: DataKey = DataKey(None);
}

impl RemoteSegmentStore {
    /// Returns the bucket, container or directory, without credentials or the key prefix.
    #[must_use]
    pub fn location(&self) -> String {
        match &self.settings.backend {
            Backend::FileSystem(root) => root.display().to_string(),
            Backend::S3 { bucket, .. } => format!("s3://{bucket}"),
            Backend::Azure { container, .. } => format!("azure://{container}"),
            Backend::Gcs { bucket, .. } => format!("gs://{bucket}"),
        }
    }

    /// Writes a document, and returns its stored size in bytes. `key` includes the key prefix.
    ///
    /// # Errors
    ///
    /// Fails on an object store error, or if `contents` exceeds 256 MiB.
    pub async fn put_document(
        &self,
        key: &str,
        contents: &[u8],
        data_key: &DataKey,
    ) -> Result<u64, RemoteStorageError> {
        let failed = |reason: String| {
            RemoteStorageError::Unavailable(format!("cannot write {key}: {reason}"))
        };

        if contents.len() > MAX_DOCUMENT_BYTES {
            return Err(failed(format!(
                "it has {} bytes, and the limit is {MAX_DOCUMENT_BYTES}",
                contents.len()
            )));
        }

        let mut body =
            layout::compress_chunk(contents).map_err(|error| failed(error.to_string()))?;
        let mut encryption = None;
        if let Some((key_encryption, cipher)) = &data_key.0 {
            body = cipher
                .encrypt(&body)
                .map_err(|error| failed(error.to_string()))?;
            encryption = Some(key_encryption);
        }

        let header = serde_json::json!([contents.len(), record::crc32c(&body), encryption]);
        let object = [format!("{header}\n").into_bytes(), body].concat();
        let stored_bytes = object.len() as u64;

        self.put_object(key, object.into()).await?;
        Ok(stored_bytes)
    }

    /// Reads a document. `key` includes the key prefix.
    ///
    /// # Errors
    ///
    /// Fails on an object store error, if the document is missing, corrupt or too new, or if this node lacks its key
    /// pair.
    pub async fn get_document(&self, key: &str) -> Result<Document, RemoteStorageError> {
        let object = self.get_object(key).await?;
        let decoded = self.decode_document(&object).await;
        decoded.map_err(|source| RemoteStorageError::Corrupt {
            key: key.to_owned(),
            source,
        })
    }

    /// Fetches the segment manifest with this key, which includes the key prefix.
    ///
    /// # Errors
    ///
    /// Fails on an object store error, or if the manifest is missing or corrupt.
    pub async fn fetch_manifest_by_key(&self, key: String) -> Result<Manifest, RemoteStorageError> {
        let manifest = Manifest::from_json(&self.get_object(&key).await?);
        manifest.map_err(|source| RemoteStorageError::Corrupt { key, source })
    }

    pub(super) async fn get_object(&self, key: &str) -> Result<Bytes, RemoteStorageError> {
        let path = parse_object_path(key)?;
        let response = with_timeout(self.backend.objects.get(&path)).await?;
        if response.meta.size > MAX_DOCUMENT_BYTES as u64 {
            let source = ObjectDecodeError::Document("it is too large");
            return Err(RemoteStorageError::Corrupt {
                key: key.to_owned(),
                source,
            });
        }

        let mut stream = match response.payload {
            GetResultPayload::File(..) => return with_timeout(response.bytes()).await,
            GetResultPayload::Stream(stream) => stream,
        };
        let mut object = Vec::new();
        while let Some(chunk) = with_timeout(stream.try_next()).await? {
            object.extend_from_slice(&chunk);
        }
        Ok(object.into())
    }

    /// Decodes a line with a JSON header, followed by the compressed and possibly encrypted contents.
    async fn decode_document(&self, object: &[u8]) -> Result<Document, ObjectDecodeError> {
        let mut parts = object.splitn(2, |byte| *byte == b'\n');

        let header = parts.next().unwrap_or_default();
        check_format_version(header)?;

        let parsed = serde_json::from_slice::<DocumentHeader>(header);
        let Ok((len @ 0..=MAX_DOCUMENT_BYTES, checksum, encryption)) = parsed else {
            return Err(ObjectDecodeError::Document("its header is invalid"));
        };

        let body = match parts.next() {
            Some(body) if record::crc32c(body) == checksum => body,
            _ => return Err(ObjectDecodeError::Document("its checksum does not match")),
        };

        let contents = match &encryption {
            Some(encryption) => {
                let cipher = self.cipher(encryption).await?;
                layout::open_chunk(&cipher.decrypt(body)?, len)?
            }
            None => layout::open_chunk(body, len)?,
        };
        Ok(Document {
            contents,
            is_encrypted: encryption.is_some(),
        })
    }
}

/// Fails if a document's first line states a newer format. Such a document must not count as damaged, because the
/// objects that a damaged backup refers to are deleted.
fn check_format_version(header: &[u8]) -> Result<(), ObjectDecodeError> {
    let values: serde_json::Value = serde_json::from_slice(header).unwrap_or_default();

    match values[VERSION_INDEX].as_u64() {
        Some(version) if version > FORMAT_VERSION => Err(ObjectDecodeError::NewerFormat(version)),
        Some(_) | None => Ok(()),
    }
}
