mod s3;
mod stalls;

use super::{RemoteSegmentStore, RemoteStorageError, UploadSource, UploadThrottle};
use crate::{
    EncryptionSettings, FaultyMemStore, KeyFiles, RemoteSegmentReader, RemoteSegmentRef,
    StoreSettings,
};
use futures_util::FutureExt;
use record::{BatchBuilder, BatchOptions, NewRecord};
use remote_log::layout::Indexes;
use remote_log::{RemoteSegment, RemoteTopicPartition, SegmentState};
use std::io;
use std::sync::Arc;
use test_util::TempDir;
use types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid};

/// A segment file in memory.
struct MemSegmentFile(Vec<u8>);

impl UploadSource for MemSegmentFile {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = &self.0[position as usize..];
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn verified_crc(&self) -> u32 {
        record::crc32c(&self.0)
    }
}

/// Returns a segment of two-record batches whose timestamps are ten times their offsets, with an index entry for every
/// third batch.
fn build_segment(
    first: i64,
    batches: i64,
    value: &[u8],
) -> (RemoteSegmentRef, MemSegmentFile, Indexes) {
    let (mut file, mut offsets, mut timestamp_index) = (Vec::new(), Vec::new(), Vec::new());
    for at in 0..batches {
        let base = first + 2 * at;
        let options = BatchOptions {
            base_offset: Offset(base),
            leader_epoch: LeaderEpoch(3),
            ..BatchOptions::default()
        };
        let mut batch = BatchBuilder::new(options);
        for offset in [base, base + 1] {
            batch.append(&NewRecord {
                timestamp: Timestamp(10 * offset),
                value: Some(value),
                ..NewRecord::default()
            });
        }
        let relative = (base + 1 - first) as i32;
        if at % 3 == 2 {
            offsets.extend([relative.to_be_bytes(), (file.len() as i32).to_be_bytes()].concat());
            timestamp_index.extend(
                [
                    &(10 * (base + 1)).to_be_bytes()[..],
                    &relative.to_be_bytes(),
                ]
                .concat(),
            );
        }
        file.extend(batch.build());
    }
    let last_offset = Offset(first + 2 * batches - 1);
    let segment = RemoteSegment {
        id: Uuid(77 + first as u128),
        first_offset: Offset(first),
        last_offset,
        broker: NodeId(1),
        max_timestamp: Timestamp(10 * last_offset.0),
        updated_at: Timestamp(0),
        epochs: vec![(LeaderEpoch(3), Offset(first))],
        bytes: file.len() as u32,
        custom_metadata: None,
        state: SegmentState::CopyFinished,
        has_aborted: false,
    };
    let tp = RemoteTopicPartition {
        topic: "rides".to_owned(),
        topic_id: Uuid(5),
        partition: 0,
    };
    let indexes = Indexes {
        offsets,
        timestamp_index,
        producers: vec![1],
        epochs: vec![2],
        aborted: None,
    };
    (
        RemoteSegmentRef {
            topic_partition: Arc::new(tp),
            segment: Arc::new(segment),
        },
        MemSegmentFile(file),
        indexes,
    )
}

fn open_store_and_reader(
    settings: StoreSettings,
) -> (Arc<RemoteSegmentStore>, Arc<RemoteSegmentReader>) {
    let store = Arc::new(RemoteSegmentStore::open(settings).unwrap());
    (Arc::clone(&store), RemoteSegmentReader::new(store))
}

async fn upload(
    store: &RemoteSegmentStore,
    copied: &RemoteSegmentRef,
    file: &dyn UploadSource,
    indexes: &Indexes,
) -> Result<(), RemoteStorageError> {
    let data_key = store.generate_data_key()?;
    store
        .upload_segment(
            (&copied.topic_partition, &copied.segment),
            file,
            indexes,
            &data_key,
            u64::MAX,
        )
        .await
}

fn block_on(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(test);
}

#[test]
fn remote_segments_are_read_by_offset_and_timestamp() {
    block_on(async {
        for (chunk_bytes, compression_enabled) in [(100, false), (100, true), (1 << 20, false)] {
            let scratch = TempDir::new("stores");
            let settings = StoreSettings {
                chunk_bytes,
                compression_enabled,
                upload_part_bytes: 250,
                ..StoreSettings::for_dir(&*scratch)
            };
            let (store, reader) = open_store_and_reader(settings);
            let (copied, file, indexes) = build_segment(100, 20, b"some value");
            upload(&store, &copied, &file, &indexes).await.unwrap();
            let batch = file.0.len() / 20;
            for offset in [100, 101, 104, 121, 139] {
                let records = reader
                    .read(&copied, Offset(offset), 3 * batch, true)
                    .await
                    .unwrap();
                let from = (offset as usize - 100) / 2 * batch;
                let mut read = vec![0; records.len()];
                assert_eq!(records.read_at(0, &mut read), read.len());
                assert_eq!(
                    read,
                    file.0[from..file.0.len().min(from + 3 * batch)],
                    "{offset}"
                );
            }

            // Each batch has two records, and the read ends within the fourth batch.
            for (end, kept_bytes) in [
                (100, 0),
                (103, batch),
                (104, 2 * batch),
                (140, 4 * batch - 1),
            ] {
                let read = reader.read(&copied, Offset(100), 4 * batch - 1, true).await;
                let mut records = read.unwrap();
                records.truncate_to_offset(Offset(end));
                assert_eq!(records.len(), kept_bytes, "{end}");
            }

            // KIP-74: if the first batch exceeds the size limit, it is returned only when `at_least_one` is true, and
            // then without any other batch.
            assert_eq!(
                reader
                    .read(&copied, Offset(104), 1, true)
                    .await
                    .unwrap()
                    .len(),
                batch
            );
            assert!(
                reader
                    .read(&copied, Offset(104), 1, false)
                    .await
                    .unwrap()
                    .is_empty()
            );
            for (time, from, found) in [
                (0, 100, Some(100)),
                (1051, 100, Some(106)),
                (1051, 110, Some(110)),
                (1391, 100, None),
            ] {
                let at = reader
                    .find_time(&copied, Timestamp(time), Offset(from), 1 << 20)
                    .await
                    .unwrap();
                assert_eq!(at.map(|at| at.offset.0), found, "{time}");
            }
        }
    });
}

#[test]
fn segment_without_manifest_is_not_found() {
    block_on(async {
        let scratch = TempDir::new("stores");
        let (store, reader) = open_store_and_reader(StoreSettings::for_dir(&*scratch));
        let (copied, file, indexes) = build_segment(0, 3, b"v");
        let segment_ref = (&*copied.topic_partition, &*copied.segment);
        upload(&store, &copied, &file, &indexes).await.unwrap();
        let names: Vec<String> = store
            .list_objects()
            .await
            .unwrap()
            .into_iter()
            .map(|(name, _)| name)
            .collect();
        assert_eq!(names.len(), 3, "{names:?}");
        let manifest = names
            .iter()
            .find(|name| name.ends_with("rsm-manifest"))
            .unwrap();
        std::fs::remove_file(scratch.join(manifest)).unwrap();
        // Simulate the temporary file that a node leaves if it is killed during an upload.
        std::fs::write(scratch.join(format!("{manifest}#1")), b"{").unwrap();
        let read = reader.read(&copied, Offset(0), 1000, true).await;
        assert!(
            matches!(read, Err(RemoteStorageError::NotFound(_))),
            "{read:?}"
        );
        store
            .delete_segment(segment_ref.0, segment_ref.1)
            .await
            .unwrap();
        store
            .delete_segment(segment_ref.0, segment_ref.1)
            .await
            .unwrap();
        assert!(store.list_objects().await.unwrap().is_empty());
        assert!(!scratch.join(format!("{manifest}#1")).exists());
    });
}

/// Regression test, found by the simulator: a read failed entirely if any of its chunks failed, so consumers stalled on
/// a store with occasional errors.
#[test]
fn read_returns_batches_before_failed_chunk() {
    block_on(async {
        let scratch = TempDir::new("stores");
        let (store, reader) = open_store_and_reader(StoreSettings {
            chunk_bytes: 100,
            ..StoreSettings::for_dir(&*scratch)
        });
        let (copied, file, indexes) = build_segment(0, 20, b"some value");
        upload(&store, &copied, &file, &indexes).await.unwrap();
        let object = remote_log::layout::object_key(
            "",
            &copied.topic_partition,
            &copied.segment,
            remote_log::layout::LOG_SUFFIX,
        );
        std::fs::write(scratch.join(object), &file.0[..1_000]).unwrap();
        assert_eq!(
            reader
                .read(&copied, Offset(0), 1 << 20, true)
                .await
                .unwrap()
                .len(),
            1_000
        );
        let split_batch = 1_000 / (file.0.len() / 20);
        let next = reader
            .read(&copied, Offset(2 * split_batch as i64), 1 << 20, true)
            .await;
        assert!(
            next.is_err(),
            "a read that makes no progress should return the error: {next:?}"
        );
    });
}

/// If reading the local segment fails, the upload must not leave objects that look like a complete remote segment.
#[test]
fn unreadable_segment_is_not_uploaded() {
    struct UnreadableSource;
    impl UploadSource for UnreadableSource {
        fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::other("the disk is gone"))
        }

        fn verified_crc(&self) -> u32 {
            0
        }
    }
    block_on(async {
        let scratch = TempDir::new("stores");
        let (store, _) = open_store_and_reader(StoreSettings::for_dir(&*scratch));
        let (copied, _, indexes) = build_segment(0, 3, b"v");
        let put = upload(&store, &copied, &UnreadableSource, &indexes).await;
        assert!(put.unwrap_err().to_string().contains("the disk is gone"));
        assert!(store.list_objects().await.unwrap().is_empty());
    });
}

/// Regression test, found by the simulator: the corrupt upload became the only copy.
#[test]
fn segment_that_changes_after_its_verification_is_not_uploaded() {
    struct ChangedFile {
        file: MemSegmentFile,
        verified_crc: u32,
    }

    impl UploadSource for ChangedFile {
        fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
            self.file.read_at(position, buffer)
        }

        fn verified_crc(&self) -> u32 {
            self.verified_crc
        }
    }

    let (copied, mut file, indexes) = build_segment(0, 10, b"v");
    let verified_crc = file.verified_crc();
    let middle = file.0.len() / 2;
    file.0[middle] ^= 1;
    let changed = ChangedFile { file, verified_crc };

    block_on(async {
        // One request, and a multipart upload.
        for upload_part_bytes in [1 << 20, 250] {
            let scratch = TempDir::new("stores");
            let (store, _) = open_store_and_reader(StoreSettings {
                chunk_bytes: 100,
                upload_part_bytes,
                ..StoreSettings::for_dir(&*scratch)
            });

            let put = upload(&store, &copied, &changed, &indexes).await;

            let error = put.unwrap_err().to_string();
            assert!(error.contains("changed since"), "{error}");
            assert!(store.list_objects().await.unwrap().is_empty());
        }
    });
}

#[test]
fn concurrent_uploads_share_the_rate_limit() {
    let (mut throttle, now) = (UploadThrottle::default(), tokio::time::Instant::now());
    assert_eq!(
        [0; 3].map(|_| throttle.record(now, 1_000, 500).as_secs()),
        [2, 4, 6]
    );
    assert_eq!(
        throttle.record(now, 1_000, 1_000).as_secs(),
        1,
        "a new limit should apply immediately"
    );
    let later = now + std::time::Duration::from_secs(60);
    assert_eq!(
        throttle.record(later, 1_000, 1_000).as_secs(),
        1,
        "idle time should not permit a burst"
    );
}

#[test]
fn only_uncached_chunks_wait_for_a_download_slot() {
    block_on(async {
        let (scratch, objects) = (TempDir::new("stores"), Arc::new(FaultyMemStore::new(1)));
        let store = Arc::new(
            RemoteSegmentStore::with_object_store(objects, StoreSettings::for_dir(&*scratch))
                .unwrap(),
        );
        let reader = RemoteSegmentReader::new(Arc::clone(&store));
        let (copied, file, indexes) = build_segment(0, 3, b"v");
        upload(&store, &copied, &file, &indexes).await.unwrap();
        reader.set_max_downloads(1);
        let _other_download = reader.download_slots.acquire().await.unwrap();
        // The in-memory store responds immediately.
        let completes = || {
            reader
                .read(&copied, Offset(0), 100, true)
                .now_or_never()
                .map(|read| read.is_ok())
        };
        assert_eq!(completes(), None);
        reader.set_max_downloads(2);
        assert_eq!(completes(), Some(true));
        reader.set_max_downloads(1);
        assert_eq!(completes(), Some(true));
    });
}

#[test]
fn cache_stays_bounded_during_large_read() {
    block_on(async {
        let scratch = TempDir::new("stores");
        let settings = StoreSettings {
            chunk_bytes: 1000,
            cache_bytes: 5000,
            read_ahead_bytes: 2000,
            ..StoreSettings::for_dir(&*scratch)
        };
        let (store, reader) = open_store_and_reader(settings);
        let (copied, file, indexes) = build_segment(0, 200, &[7; 100]);
        upload(&store, &copied, &file, &indexes).await.unwrap();
        let mut read = 0;
        for offset in (0..400).step_by(4) {
            read += reader
                .read(&copied, Offset(offset), file.0.len() / 100, true)
                .await
                .unwrap()
                .len();
            assert!(reader.cached_bytes() <= 5000);
        }
        assert_eq!(read, file.0.len());
    });
}

#[test]
fn sequential_read_leaves_most_of_the_cache_free() {
    block_on(async {
        let scratch = TempDir::new("stores");
        let (chunk_bytes, cache_bytes, read_ahead_bytes) = (4_000, 72_000, 8_000);
        let (store, reader) = open_store_and_reader(StoreSettings {
            chunk_bytes,
            cache_bytes,
            read_ahead_bytes,
            ..StoreSettings::for_dir(&*scratch)
        });
        for (first, batches_a_fetch) in (0..1_000).step_by(40).zip([1, 5].into_iter().cycle()) {
            let (copied, file, indexes) = build_segment(first, 20, &[7; 500]);
            upload(&store, &copied, &file, &indexes).await.unwrap();
            for offset in (first..first + 40).step_by(2 * batches_a_fetch) {
                reader
                    .read(
                        &copied,
                        Offset(offset),
                        file.0.len() / 20 * batches_a_fetch,
                        true,
                    )
                    .await
                    .unwrap();
                assert!(
                    reader.cached_bytes() <= cache_bytes / 3 + 4_000,
                    "{} at {offset}",
                    reader.cached_bytes()
                );
            }
        }
    });
}

/// The test vectors were written by Aiven's plugin for Apache Kafka.
#[test]
fn segments_written_by_aiven_plugin_are_readable() {
    let vectors = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../remote-log/testdata");
    let source = std::fs::read(vectors.join("source/segment.log")).unwrap();
    let (mut copied, ..) = build_segment(0, 50, b"");
    copied.topic_partition = Arc::new(RemoteTopicPartition {
        topic: "ledger".to_owned(),
        topic_id: Uuid(9),
        partition: 0,
    });
    block_on(async {
        for variant in ["plain", "one-chunk", "zstd", "aes", "zstd-aes"] {
            let scratch = TempDir::new("stores");
            let encryption = Some(encryption_settings("key-1", None));
            let (_, reader) = open_store_and_reader(StoreSettings {
                encryption,
                ..StoreSettings::for_dir(&*scratch)
            });
            for suffix in remote_log::layout::SUFFIXES {
                let to = scratch.join(remote_log::layout::object_key(
                    "",
                    &copied.topic_partition,
                    &copied.segment,
                    suffix,
                ));
                std::fs::create_dir_all(to.parent().unwrap()).unwrap();
                std::fs::copy(vectors.join(variant).join(format!("segment.{suffix}")), to).unwrap();
            }
            let records = reader
                .read(&copied, Offset(0), source.len(), true)
                .await
                .unwrap();
            let mut read = vec![0; records.len()];
            assert_eq!(records.read_at(0, &mut read), source.len());
            assert_eq!(read, source, "{variant}");
        }
    });
}

/// Returns encryption settings that contain the key pair of the test data written by Aiven's tiered storage plugin. The
/// key pair is given the ID `id`.
fn encryption_settings(id: &str, active: Option<&str>) -> EncryptionSettings {
    let vectors = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../remote-log/testdata");
    let [public_key_path, private_key_path] =
        ["public", "private"].map(|which| vectors.join(format!("test-only-{which}.pem")));
    let key_pairs = vec![KeyFiles {
        id: id.to_owned(),
        public_key_path,
        private_key_path,
    }];
    EncryptionSettings {
        active: active.map(str::to_owned),
        key_pairs,
    }
}

#[test]
fn document_is_encrypted_and_never_read_with_other_contents() {
    block_on(async {
        let scratch = TempDir::new("stores");
        let with = |encryption| {
            open_store_and_reader(StoreSettings {
                encryption,
                ..StoreSettings::for_dir(&*scratch)
            })
        };
        let (plain, encrypting) = (
            with(None).0,
            with(Some(encryption_settings("new", Some("new")))).0,
        );
        let write = async |store: &RemoteSegmentStore| {
            store
                .put_document("doc", b"a secret", &store.generate_data_key().unwrap())
                .await
                .unwrap();
            assert_eq!(
                store.get_document("doc").await.unwrap().contents,
                b"a secret"
            );
            std::fs::read(scratch.join("doc")).unwrap()
        };
        assert!(!String::from_utf8_lossy(&write(&encrypting).await).contains("secret"));
        assert!(
            plain
                .get_document("doc")
                .await
                .map(drop)
                .unwrap_err()
                .to_string()
                .contains("encrypted with key new")
        );
        let stored = write(&plain).await;
        assert!(String::from_utf8_lossy(&stored).contains("secret"));
        for at in 0..stored.len() {
            let mut flipped = stored.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &stored[..at]] {
                std::fs::write(scratch.join("doc"), damaged).unwrap();
                assert!(
                    matches!(
                        plain.get_document("doc").await,
                        Err(RemoteStorageError::Corrupt { .. })
                    ),
                    "{at}"
                );
            }
        }
    });
}

#[test]
fn encrypted_segment_is_readable_only_with_its_key_pair() {
    block_on(async {
        for compression_enabled in [false, true] {
            let scratch = TempDir::new("stores");
            let with = |encryption| {
                let settings = StoreSettings {
                    chunk_bytes: 1000,
                    compression_enabled,
                    ..StoreSettings::for_dir(&*scratch)
                };
                open_store_and_reader(StoreSettings {
                    encryption,
                    ..settings
                })
            };
            let (store, reader) = with(Some(encryption_settings("new", Some("new"))));
            let (copied, file, indexes) = build_segment(0, 50, b"a secret of ours");
            upload(&store, &copied, &file, &indexes).await.unwrap();
            let records = reader
                .read(&copied, Offset(0), file.0.len(), true)
                .await
                .unwrap();
            let mut read = vec![0; records.len()];
            assert_eq!(records.read_at(0, &mut read), file.0.len());
            assert_eq!(read, file.0);
            for (name, _) in store.list_objects().await.unwrap() {
                let stored = std::fs::read(scratch.join(&name)).unwrap();
                assert!(
                    !stored.windows(8).any(|bytes| bytes == b"a secret"),
                    "{name} is not encrypted"
                );
            }
            for others in [None, Some(encryption_settings("old", None))] {
                let error = with(others)
                    .1
                    .read(&copied, Offset(0), 1000, true)
                    .await
                    .unwrap_err();
                assert!(
                    error.to_string().contains("encrypted with key new"),
                    "{error}"
                );
            }
            let log = store
                .list_objects()
                .await
                .unwrap()
                .into_iter()
                .find(|(name, _)| name.ends_with("log"))
                .unwrap()
                .0;
            let mut damaged = std::fs::read(scratch.join(&log)).unwrap();
            damaged[40] ^= 1;
            std::fs::write(scratch.join(&log), damaged).unwrap();
            let error = with(Some(encryption_settings("new", None)))
                .1
                .read(&copied, Offset(0), 1000, true)
                .await
                .unwrap_err();
            assert!(
                error
                    .to_string()
                    .contains("authentication failed during decryption"),
                "{error}"
            );
        }
    });
}

/// A request of a failed attempt may reach the store after the retry has finished.
#[test]
fn objects_of_two_attempts_with_the_same_data_key_are_interchangeable() {
    block_on(async {
        let scratch = TempDir::new("stores");
        let (store, reader) = open_store_and_reader(StoreSettings {
            chunk_bytes: 1000,
            compression_enabled: true,
            encryption: Some(encryption_settings("new", Some("new"))),
            ..StoreSettings::for_dir(&*scratch)
        });
        let (copied, file, indexes) = build_segment(0, 50, b"some value");
        let (segment_ref, data_key) = (
            (&*copied.topic_partition, &*copied.segment),
            store.generate_data_key().unwrap(),
        );
        let log = scratch.join(remote_log::layout::object_key(
            "",
            segment_ref.0,
            segment_ref.1,
            "log",
        ));
        store
            .upload_segment(segment_ref, &file, &indexes, &data_key, u64::MAX)
            .await
            .unwrap();
        let first_attempt = std::fs::read(&log).unwrap();
        store
            .upload_segment(segment_ref, &file, &indexes, &data_key, u64::MAX)
            .await
            .unwrap();
        std::fs::write(&log, first_attempt).unwrap();
        let mut read = vec![0; file.0.len()];
        let len = reader
            .read(&copied, Offset(0), read.len(), true)
            .await
            .unwrap()
            .read_at(0, &mut read);
        assert!(len == file.0.len() && read == file.0);
    });
}

#[test]
fn document_of_a_later_release_is_too_new_rather_than_damaged() {
    block_on(async {
        let scratch = TempDir::new("stores");
        let (store, _) = open_store_and_reader(StoreSettings::for_dir(&*scratch));
        std::fs::write(scratch.join("doc"), "[0,0,null,2,\"new\"]\nbody").unwrap();

        let error = store.get_document("doc").await.map(drop).unwrap_err();

        let RemoteStorageError::Corrupt { source, .. } = error else {
            panic!("{error}");
        };
        assert_eq!(
            source,
            remote_log::layout::ObjectDecodeError::NewerFormat(2)
        );
    });
}
