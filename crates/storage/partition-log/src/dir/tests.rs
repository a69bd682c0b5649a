use super::{
    CleanShutdownMarker, LogDir, MetaProperties, PartitionDir, is_empty_dir, parse_partition_dir,
};
use crate::{Disk, FaultyMemDisk, OpenMode, STALE_WAL_FILE, WRITE_AHEAD_FILE};
use std::path::Path;
use std::sync::Arc;
use types::{TopicPartition, Uuid};

fn formatted_disk() -> (Arc<dyn Disk>, MetaProperties) {
    let disk: Arc<dyn Disk> = Arc::new(FaultyMemDisk::new(1));
    disk.create_dir(Path::new("/d")).unwrap();
    let meta = MetaProperties {
        cluster_id: "c".into(),
        node_id: 1,
        directory_id: Some(Uuid(1 << 90)),
    };
    meta.store(disk.as_ref(), Path::new("/d")).unwrap();
    (disk, meta)
}

#[test]
fn meta_properties_round_trip() {
    let (disk, meta) = formatted_disk();
    assert_eq!(
        MetaProperties::load(disk.as_ref(), Path::new("/d")).unwrap(),
        Some(meta)
    );
    assert_eq!(
        MetaProperties::load(disk.as_ref(), Path::new("/other")).unwrap(),
        None
    );
    assert!(MetaProperties::parse("version=0\nbroker.id=1\n").is_err());
    assert!(MetaProperties::parse("version=1\ncluster.id=x\n").is_err());
}

#[test]
fn names_that_differ_in_case_conflict_only_if_the_file_system_ignores_case() {
    let (disk, _) = formatted_disk();
    let (dir, _) = LogDir::open(Arc::clone(&disk), Path::new("/d")).unwrap();
    disk.create_dir(Path::new("/d/orders-0")).unwrap();
    let check = |topic: &str| dir.check_case_conflict(&TopicPartition::new(topic, 0));
    check("Orders").unwrap();

    // A file system that ignores case finds `meta.properties` under this name too.
    disk.open(Path::new("/d/META.PROPERTIES"), OpenMode::Write)
        .unwrap();

    check("orders").unwrap();
    let error = check("Orders").unwrap_err();
    assert!(error.to_string().contains("orders-0 exists"), "{error}");
    assert!(
        error.into_dir_failure().is_err(),
        "the log directory should stay online"
    );
}

#[test]
fn write_ahead_file_is_kept_if_another_program_has_shut_down_cleanly() {
    let (disk, _) = formatted_disk();
    let root = Path::new("/d");
    let (dir, _) = LogDir::open(Arc::clone(&disk), root).unwrap();
    dir.mark_clean_shutdown(CleanShutdownMarker { broker_epoch: 42 })
        .unwrap();
    drop(dir);

    let (dir, state) = LogDir::open(Arc::clone(&disk), root).unwrap();
    assert!(dir.recover_wal(&state).unwrap().skipped_segments.is_empty());

    disk.replace_atomically(&root.join(WRITE_AHEAD_FILE), b"records")
        .unwrap();
    assert_eq!(dir.recover_wal(&state).unwrap().skipped_segments.len(), 1);

    let kept = disk.read(&root.join(STALE_WAL_FILE)).unwrap();
    assert_eq!(kept.as_deref(), Some(&b"records"[..]));
    assert_eq!(disk.read(&root.join(WRITE_AHEAD_FILE)).unwrap(), None);

    disk.replace_atomically(&root.join(WRITE_AHEAD_FILE), b"later records")
        .unwrap();
    let second_file = dir.recover_wal(&state).unwrap().stale_file.unwrap();

    assert_eq!(second_file, root.join("thalweg.wal.stale.1"));
    assert_eq!(disk.read(&second_file).unwrap().unwrap(), b"later records");
    assert_eq!(disk.read(&root.join(STALE_WAL_FILE)).unwrap(), kept);
}

#[test]
fn clean_shutdown_marker_persists_until_log_dir_is_marked_in_use() {
    let (disk, _) = formatted_disk();
    let (dir, state) = LogDir::open(Arc::clone(&disk), Path::new("/d")).unwrap();
    assert_eq!(state.clean_shutdown, None);
    assert!(
        LogDir::open(Arc::clone(&disk), Path::new("/d")).is_err(),
        "the directory should be locked"
    );
    dir.mark_clean_shutdown(CleanShutdownMarker { broker_epoch: 42 })
        .unwrap();
    drop(dir);
    let (dir, state) = LogDir::open(Arc::clone(&disk), Path::new("/d")).unwrap();
    assert_eq!(
        state.clean_shutdown,
        Some(CleanShutdownMarker { broker_epoch: 42 })
    );
    dir.mark_in_use().unwrap();
    drop(dir);
    assert_eq!(
        LogDir::open(Arc::clone(&disk), Path::new("/d"))
            .unwrap()
            .1
            .clean_shutdown,
        None
    );
    let (opened, _) = LogDir::open(Arc::clone(&disk), Path::new("/d")).unwrap();
    opened.release_lock();
    assert!(
        LogDir::open(disk, Path::new("/d")).is_ok(),
        "the lock should have been released"
    );
}

#[test]
fn partition_directory_names_match_kafka() {
    let tp = TopicPartition::new("a-b.c", 12);
    assert_eq!(
        parse_partition_dir("a-b.c-12"),
        Some(PartitionDir::Live(tp.clone()))
    );
    let id = "0123456789abcdef0123456789abcdef";
    assert_eq!(
        parse_partition_dir(&format!("a-b.c-12.{id}-delete")),
        Some(PartitionDir::Deleted(tp.clone()))
    );
    assert_eq!(
        parse_partition_dir(&format!("a-b.c-12.{id}-future")),
        Some(PartitionDir::Future(tp))
    );
    for name in ["lost+found", "a", "-1", "a-", "a-x", "a--1"] {
        assert!(
            !matches!(parse_partition_dir(name), Some(PartitionDir::Live(tp)) if tp.topic.is_empty()),
            "{name}"
        );
    }
    assert_eq!(parse_partition_dir("lost+found"), None);
}

#[test]
fn directory_renamed_with_delete_suffix_is_parsed_as_deleted_partition() {
    let (disk, _) = formatted_disk();
    let (dir, _) = LogDir::open(Arc::clone(&disk), Path::new("/d")).unwrap();
    disk.create_dir(Path::new("/d/t-0")).unwrap();
    let renamed = dir
        .rename_with_suffix(&TopicPartition::new("t", 0), Uuid(7), "delete")
        .unwrap();
    let name = renamed.file_name().unwrap().to_str().unwrap();
    assert_eq!(
        parse_partition_dir(name),
        Some(PartitionDir::Deleted(TopicPartition::new("t", 0)))
    );
}

#[test]
fn unsynced_data_is_synced_on_open_after_unclean_shutdown() {
    for is_clean in [false, true] {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d/t-0")).unwrap();
        let meta = MetaProperties {
            cluster_id: "c".into(),
            node_id: 1,
            directory_id: Some(Uuid(1 << 90)),
        };
        meta.store(&disk, Path::new("/d")).unwrap();
        let (dir, _) = LogDir::open(Arc::new(disk.clone()), Path::new("/d")).unwrap();
        if is_clean {
            dir.mark_clean_shutdown(CleanShutdownMarker { broker_epoch: 1 })
                .unwrap();
        }
        drop(dir);
        let segment = Path::new("/d/t-0/00000000000000000000.log");
        disk.open(segment, OpenMode::Write)
            .unwrap()
            .write_all_at(&[b"seen"], 0)
            .unwrap();
        drop(LogDir::open(Arc::new(disk.clone()), Path::new("/d")).unwrap());
        let after = disk.crash().read(segment).unwrap();
        // Opening the directory syncs it only after an unclean shutdown, so the unsynced data survives the crash only
        // in that case.
        assert_eq!(after.as_deref(), (!is_clean).then_some(&b"seen"[..]));
    }
}

/// The root directory of a new ext4 volume contains `lost+found`.
#[test]
fn directory_with_only_lost_and_found_counts_as_empty() {
    let disk = FaultyMemDisk::new(1);
    let volume = Path::new("/volume");
    assert!(
        is_empty_dir(&disk, volume).unwrap(),
        "a missing directory should count as empty"
    );
    disk.create_dir(&volume.join("lost+found")).unwrap();
    assert!(is_empty_dir(&disk, volume).unwrap());
    let meta = MetaProperties {
        cluster_id: "c".into(),
        node_id: 1,
        directory_id: Some(Uuid(1 << 90)),
    };
    meta.store(&disk, volume).unwrap();
    assert!(!is_empty_dir(&disk, volume).unwrap());
    let (_, state) = LogDir::open(Arc::new(disk.clone()), volume).unwrap();
    assert_eq!(state.unknown, Vec::<String>::new());
    disk.create_dir(Path::new("/home/letters")).unwrap();
    assert!(!is_empty_dir(&disk, Path::new("/home")).unwrap());
}

#[test]
fn directory_of_a_later_release_prevents_startup() {
    let disk = FaultyMemDisk::new(1);
    let dir = Path::new("/d");
    disk.create_dir(dir).unwrap();

    let open_with_version = |version: u32| {
        let text =
            format!("version=1\ncluster.id=c\nnode.id=1\nthalweg.format.version={version}\n");
        disk.replace_atomically(&dir.join("meta.properties"), text.as_bytes())
            .unwrap();
        LogDir::open(Arc::new(disk.clone()), dir).map(drop)
    };

    let error = open_with_version(2).unwrap_err();
    assert!(matches!(
        error,
        crate::LogError::NewerFormat { version: 2, .. }
    ));
    assert!(error.into_dir_failure().is_err());
    assert_eq!(disk.list_names(dir).unwrap().len(), 1);

    open_with_version(1).unwrap();
}
