//! Opening topics that Kafka's cleaner compacted before their policy changed to `delete`.

use super::*;

const CLEANER_CHECKPOINT_PATH: &str = "/d1/cleaner-offset-checkpoint";

/// Returns a cleanly shut down log directory with a topic that has offsets 0 and 2. The middle segment, at offset 1, is
/// empty.
fn disk_with_empty_segment() -> FaultyMemDisk {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &["/d1"]);
    fixture.create_topic("t", 1);
    assert_eq!(fixture.produce("t", 1, -1), [0]);
    stop_cleanly(fixture);
    let file = |base: i64, suffix: &str| PathBuf::from(format!("/d1/t-0/{base:020}.{suffix}"));
    let write = |path: &Path, bytes: &[u8]| {
        disk.replace_atomically(path, bytes)
            .expect("the write should succeed")
    };
    let mut batch = disk
        .read(&file(0, "log"))
        .expect("the read should succeed")
        .expect("the segment should exist");
    batch[..8].copy_from_slice(&2_i64.to_be_bytes());
    for (base, log) in [(1, &[][..]), (2, &batch)] {
        write(&file(base, "log"), log);
        ["index", "timeindex"]
            .iter()
            .for_each(|suffix| write(&file(base, suffix), &[]));
    }
    write(
        Path::new("/d1/recovery-point-offset-checkpoint"),
        b"0\n1\nt 0 3\n",
    );
    disk
}

fn stop_cleanly(fixture: SteppedNodeFixture) {
    let SteppedNodeFixture {
        node, connection, ..
    } = fixture;
    drop(connection);
    node.stop().expect("the node should stop cleanly");
}

#[tokio::test]
async fn empty_segment_is_accepted_only_in_the_compacted_part_of_the_log() {
    for (compacted_to, outcome) in [
        (None, STORAGE_ERROR),
        (Some(1), STORAGE_ERROR),
        (Some(2), 0),
    ] {
        let disk = disk_with_empty_segment();
        if let Some(offset) = compacted_to {
            let checkpoint = format!("0\n1\nt 0 {offset}\n");
            disk.replace_atomically(Path::new(CLEANER_CHECKPOINT_PATH), checkpoint.as_bytes())
                .expect("the write should succeed");
        }
        let mut fixture = SteppedNodeFixture::start(Arc::new(disk), &["/d1"]);
        assert_eq!(
            fixture.produce("t", 1, -1),
            [outcome],
            "compacted to {compacted_to:?}"
        );
        if outcome == 0 {
            assert_eq!(fixture.offset_ranges("t"), [(0, 4)]);
        }
    }
}

/// A gap in a log's offsets is valid only if that topic was compacted. A recreated topic must therefore not inherit the
/// cleaner checkpoint of the deleted topic with the same name, or corruption in the new topic would look like
/// compaction.
#[tokio::test]
async fn recreated_topic_does_not_inherit_cleaner_checkpoint() {
    let disk = disk_with_empty_segment();
    disk.replace_atomically(
        Path::new(CLEANER_CHECKPOINT_PATH),
        b"0\n2\nt 0 2\nother 0 7\n",
    )
    .expect("the write should succeed");
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &["/d1"]);
    fixture.delete_topic("t");
    fixture.create_topic("t", 1);
    let checkpoint = disk
        .read(Path::new(CLEANER_CHECKPOINT_PATH))
        .expect("the read should succeed")
        .expect("the checkpoint should exist");
    assert_eq!(
        String::from_utf8_lossy(&checkpoint),
        "0\n0\n",
        "entries of both deleted topics should be dropped"
    );
    assert_eq!(fixture.produce("t", 1, -1), [0]);
    assert_eq!(fixture.offset_ranges("t"), [(0, 1)]);
}
