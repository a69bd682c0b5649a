use super::*;

const TOPIC: Uuid = Uuid(7);

fn tp() -> TopicPartition {
    TopicPartition::new("t", 0)
}

fn found(recovery_point: i64) -> FoundPartitionDir {
    FoundPartitionDir {
        dir: 0,
        recovery_point: Offset(recovery_point),
        synced_offset: Offset::ZERO,
        high_watermark: Offset::ZERO,
        log_start: Offset::ZERO,
        cleaner_offset: Offset::ZERO,
        is_clean_shutdown: false,
    }
}

fn open_failed(recovery_point: i64) -> ReplicaEvent {
    ReplicaEvent::OpenFailed(Box::new(UnopenableLog {
        topic_id: TOPIC,
        found: found(recovery_point),
        error: LogError::malformed("/d/t-0", "damaged"),
        known_end: KnownEnd::Checkpointed,
        rebuild: None,
    }))
}

fn set_aside(from: i64) -> ReplicaEvent {
    let quarantine = Quarantine {
        dir: 0,
        path: PathBuf::new(),
        from: Offset(from),
        known_end: None,
    };
    ReplicaEvent::SetAside {
        quarantine: Some(quarantine),
        kept: Some(found(from)),
        space: PromisedSpace { dir: 0, bytes: 100 },
    }
}

/// Returns a replica that was found at startup and has had `events`, none of which may release anything.
fn replica_after(events: impl IntoIterator<Item = ReplicaEvent>) -> ReplicaLifecycle {
    let mut lifecycle = ReplicaLifecycle::new(BTreeMap::from([(tp(), found(90))]), BTreeMap::new());
    for event in events {
        assert!(matches!(lifecycle.apply(&tp(), event), Released::Nothing));
    }
    lifecycle
}

fn checkpointed_recovery_point(lifecycle: &ReplicaLifecycle) -> Option<Offset> {
    let log = lifecycle.state(&tp()).unopened_log();
    log.map(|found| found.recovery_point)
}

#[test]
fn log_that_is_not_open_keeps_its_checkpoints() {
    let at_startup = replica_after([]);
    assert_eq!(checkpointed_recovery_point(&at_startup), Some(Offset(90)));

    let damaged = replica_after([open_failed(90)]);
    assert_eq!(checkpointed_recovery_point(&damaged), Some(Offset(90)));
    assert!(damaged.state(&tp()).log_to_open().is_none());

    let shortened = replica_after([open_failed(90), set_aside(40)]);
    assert_eq!(checkpointed_recovery_point(&shortened), Some(Offset(40)));
}

#[test]
fn every_end_of_a_rebuild_releases_all_its_quarantines() {
    let opened = || ReplicaEvent::Opened { loss: None };
    let log_dir_lost = ReplicaEvent::LogDirLost {
        topic_id: TOPIC,
        assigned: Uuid::LOST_DIR,
    };
    let endings = [
        (Some(opened()), ReplicaEvent::InSync),
        (Some(opened()), ReplicaEvent::Removed),
        (Some(open_failed(20)), ReplicaEvent::Removed),
        (None, log_dir_lost),
    ];

    for (before, ending) in endings {
        let damaged_twice = [
            open_failed(90),
            set_aside(40),
            opened(),
            open_failed(60),
            set_aside(20),
        ];
        let mut lifecycle = replica_after(damaged_twice.into_iter().chain(before));

        let Released::Quarantines(all) = lifecycle.apply(&tp(), ending) else {
            panic!("the quarantines should be released");
        };
        let starts: Vec<Offset> = all.iter().map(|quarantine| quarantine.from).collect();
        assert_eq!(starts, [Offset(40), Offset(20)]);
    }
}

#[test]
fn healthy_replica_needs_no_entry() {
    let lifecycle = replica_after([ReplicaEvent::Opened { loss: None }]);
    assert_eq!(lifecycle.unsettled().count(), 0);
}

#[test]
#[should_panic(expected = "cannot have the event Opened")]
fn damaged_log_cannot_be_replaced_before_it_is_set_aside() {
    replica_after([open_failed(90), ReplicaEvent::Opened { loss: None }]);
}

/// Regression test: concurrent rebuilds counted on the same free space, filled the disk, and never ended.
#[test]
fn disk_space_is_promised_to_a_rebuild_until_it_ends() {
    let mut lifecycle = replica_after([
        open_failed(90),
        set_aside(50),
        ReplicaEvent::Opened { loss: None },
    ]);
    assert_eq!(lifecycle.promised_bytes(0, None), 100);
    assert_eq!(lifecycle.promised_bytes(0, Some(&tp())), 0);
    assert_eq!(lifecycle.promised_bytes(1, None), 0);

    let _quarantines = lifecycle.apply(&tp(), ReplicaEvent::InSync);
    assert_eq!(lifecycle.promised_bytes(0, None), 0);
}
