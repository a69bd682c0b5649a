//! The fuzz target for the objects that cluster backups and restores read from the object store.

use crate::heap::with_heap_limit;
use backup::{Backup, BackupName, Ownership};
use remote_log::layout::Manifest;
use remote_log::{LeaderEpochHistory, RemoteSegment};
use types::LeaderEpoch;

/// Fuzzes the parsers, and the decisions that use their results. The input has these parts, separated by `|`: an object
/// key, an ownership object, a backup, a leader epoch checkpoint, and segment manifests.
pub fn fuzz_backup(data: &[u8]) {
    // The allowance covers the JSON tree of a manifest, and its decompressed list of chunk sizes.
    with_heap_limit(data.len(), (64 << 20) + 256 * data.len(), || {
        let mut parts = data.split(|byte| *byte == b'|');
        let [key, ownership, backup, epochs] =
            std::array::from_fn(|_| parts.next().unwrap_or_default());
        if let Some(name) = BackupName::parse(&String::from_utf8_lossy(key)) {
            assert_eq!(BackupName::parse(&name.key()), Some(name));
        }
        if let Ok(ownership) = serde_json::from_slice::<Ownership>(ownership) {
            assert!(
                ownership
                    .former
                    .values()
                    .flatten()
                    .all(|heartbeat| heartbeat.observation_ms(1) <= 60_000)
            );
        }
        let segments: Vec<_> = parts
            .filter_map(|json| Manifest::from_json(json).ok()?.segment())
            .collect();
        let history = LeaderEpochHistory::from_checkpoint(epochs).unwrap_or_default();
        if let Ok(backup) = serde_json::from_slice(backup) {
            use_backup(backup, &segments, &history);
        }
    });
}

fn use_backup(mut backup: Backup, segments: &[RemoteSegment], history: &LeaderEpochHistory) {
    let stored_chunks = backup.chunks().map(|chunk| chunk.key.clone()).collect();
    backup.inherit(Some(backup.clone()), &stored_chunks, backup.time_ms);
    for topic in &mut backup.topics {
        topic.allow_for_epoch(
            history
                .entries()
                .last()
                .map_or(LeaderEpoch(0), |(epoch, _)| *epoch),
        );
        assert!(topic.restored_epoch() >= topic.abort_marker_epoch());
        for partition in &topic.partitions {
            let resumed = partition.copy_resume_offset(backup.time_ms, topic.delete_retention_ms);
            assert!(resumed.is_none_or(|offset| offset <= partition.high_watermark));
            let tiered = partition.recover_segments(
                &partition.candidate_segments(segments.to_vec()),
                segments,
                history,
            );
            assert!(
                tiered
                    .segments
                    .is_sorted_by(|a, b| b.first_offset <= a.end_offset()),
                "the log has a gap"
            );
            for log in [tiered, partition.recover_chunks(usize::MAX)] {
                assert!(
                    log.start <= log.end && partition.missing_offsets(&log) >= 0,
                    "{log:?}"
                );
            }
        }
    }
}
