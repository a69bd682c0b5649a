//! Tests of what a restore takes from the bucket, and of the configs and ACLs that it gives a topic.

use super::{copied, partition, segments, topic};
use crate::{
    AclBackup, Backup, Configs, Coverage, Expiry, RecoveredLog, SelectedTopic, SelectionError,
    StoredTopic, TopicBackup, acl_changes, stored_topics,
};
use config::TopicConfig;
use remote_log::layout::SegmentDirectory;
use types::{Timestamp, Uuid};

fn configs(entries: &[(&str, &str)]) -> Configs {
    let entries = entries.iter();
    entries
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

fn tiered(id: u128, overrides: &[(&str, &str)]) -> TopicBackup {
    TopicBackup {
        coverage: Coverage::Tiered,
        configs: configs(&[&[("remote.storage.enable", "true")], overrides].concat()),
        ..topic(id, partition(0..10, &[(0, 0)]))
    }
}

fn backup_of(topic: TopicBackup) -> Backup {
    Backup {
        topics: vec![topic],
        ..Backup::default()
    }
}

fn stored(name: &str, id: u128, partition_count: usize) -> StoredTopic {
    StoredTopic {
        name: name.to_owned(),
        id: Uuid(id),
        partition_count,
        segment_count: 1,
        bytes: 7,
    }
}

#[test]
fn only_topics_with_a_complete_segment_under_the_prefix_are_stored() {
    let id = Uuid(u128::MAX - 1);
    let keys = [
        format!("a-b-{id}/2/0-x.log"),
        format!("a-b-{id}/2/0-x.rsm-manifest"),
        format!("unfinished-{id}/0/0-x.log"),
        format!("huge-{id}/2000000000/0-x.rsm-manifest"),
        format!("other/t-{id}/0/0-x.rsm-manifest"),
        "thalweg-backups/clusters/x/heartbeat".to_owned(),
        "ééééééééééé-/0/0-x.rsm-manifest".to_owned(),
    ];

    let topics = stored_topics(keys.iter().map(|key| (&**key, 7)));
    assert_eq!(topics, [stored("a-b", id.0, 3)]);
}

#[test]
fn topic_is_unknown_unless_the_backup_uses_its_segments() {
    let mut restored_before = tiered(1, &[]);
    restored_before.partitions[0]
        .directories
        .push(SegmentDirectory {
            prefix: None,
            path: format!("t-{}/0/", Uuid(2)),
            is_read_only: false,
        });

    let all = [1, 2, 3].map(|id| stored("t", id, 1));
    assert_eq!(
        backup_of(restored_before).unknown_topics(&all),
        [stored("t", 3, 1)]
    );
}

#[test]
fn later_partitions_and_uploads_extend_a_topic() {
    let extend = |coverage, overrides| {
        let mut backup = backup_of(TopicBackup {
            coverage,
            configs: configs(overrides),
            ..tiered(1, &[])
        });
        assert!(!backup.extend_to_stored(&[stored("t", 1, 3)]).is_empty());
        (backup.topics[0].coverage, backup.topics[0].partitions.len())
    };

    assert_eq!(extend(Coverage::Tiered, &[]), (Coverage::Tiered, 3));
    assert_eq!(extend(Coverage::NotTiered, &[]), (Coverage::Tiered, 3));
    assert_eq!(extend(Coverage::Copied, &[]), (Coverage::Copied, 1));

    let deleting = &[("remote.log.delete.on.disable", "true")];
    assert_eq!(
        extend(Coverage::NotTiered, deleting),
        (Coverage::NotTiered, 1)
    );
}

#[test]
fn renamed_topic_finds_the_segments_of_partitions_that_were_added_after_the_backup() {
    let mut backup = backup_of(tiered(1, &[]));
    backup.select(&["t".to_owned()], Some("copy"), &[]).unwrap();

    assert_eq!(backup.extend_to_stored(&[stored("t", 1, 3)]).len(), 1);

    let partitions = backup.topics[0].partitions.iter();
    let directories = partitions.flat_map(|partition| &partition.directories);
    let paths: Vec<_> = directories.map(|one| one.path.clone()).collect();
    let expected = [0, 1, 2].map(|index| format!("t-{}/{index}/", Uuid(1)));
    assert_eq!(paths, expected);
}

#[test]
fn incomplete_copy_of_a_tiered_topic_needs_its_segments() {
    let partition = copied(0..20, &[(0, 0)], &[(10, 1), (20, 1)]);
    let needs_segments = |topic: TopicBackup, chunks| {
        topic.needs_segments(&partition, &partition.recover_chunks(chunks))
    };

    assert!(needs_segments(tiered(1, &[]), 0));
    assert!(needs_segments(tiered(1, &[]), 1));
    assert!(!needs_segments(tiered(1, &[]), 2));
    assert!(!needs_segments(topic(1, partition.clone()), 0));
}

#[test]
fn selection_prefers_the_backup_and_rejects_ambiguous_names() {
    let unknown = [stored("t", 2, 1), stored("u", 3, 1), stored("u", 4, 1)];
    let select = |names: &[&str]| {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let selected = backup_of(tiered(1, &[])).select(&names, None, &unknown)?;
        Ok((selected[0].id.0, selected[0].is_backed_up))
    };
    let newer = Uuid(2).to_string();

    assert_eq!(select(&["t"]), Ok((1, true)));
    assert_eq!(select(&[&newer]), Ok((2, false)));
    assert_eq!(
        select(&["t", &newer]),
        Err(SelectionError::SameName("t".to_owned()))
    );
    assert_eq!(select(&["v"]), Err(SelectionError::Unknown("v".to_owned())));
    assert!(matches!(
        select(&["u"]),
        Err(SelectionError::Ambiguous { .. })
    ));
}

#[test]
fn restored_acls_grant_nothing_on_other_resources() {
    const LITERAL: [i8; 4] = [2, 3, 3, 3];
    const PREFIXED: [i8; 4] = [2, 4, 3, 3];
    const DENIED: [i8; 4] = [2, 3, 3, 2];
    const GROUP: [i8; 4] = [3, 3, 3, 3];
    let acl = |codes, resource: &str, principal: &str| AclBackup {
        codes,
        resource: resource.to_owned(),
        principal: principal.to_owned(),
        host: "*".to_owned(),
    };

    let topic = SelectedTopic {
        old_name: "shop.orders".to_owned(),
        name: "copy".to_owned(),
        id: Uuid(1),
        is_backed_up: true,
    };
    let old = [
        acl(PREFIXED, "shop.", "ann"),
        acl(DENIED, "*", "bo"),
        acl(LITERAL, "shop.orders", "cy"),
        acl(LITERAL, "shop.other", "di"),
        acl(GROUP, "shop.orders", "ed"),
    ];
    let existing = [acl(PREFIXED, "co", "cy"), acl(LITERAL, "*", "fay")];

    let changes = acl_changes(&topic, &old, &existing);
    assert_eq!(
        changes.missing,
        [acl(DENIED, "copy", "bo"), acl(LITERAL, "copy", "ann")]
    );
    assert_eq!(Vec::from_iter(changes.newly_allowed), ["fay"]);
}

#[test]
fn only_the_exceeded_limit_is_lifted_and_local_limits_stay() {
    let mut log = RecoveredLog {
        start: 5,
        end: 30,
        segments: segments(&[(0..10, &[]), (10..20, &[]), (20..30, &[])]),
        ..RecoveredLog::default()
    };
    log.segments[2].max_timestamp = Timestamp(1_000);

    let suspend = |overrides| {
        let mut topic = tiered(1, overrides);
        let config = TopicConfig::resolve(&|_| None, &topic.configs).unwrap();
        let expiry = Expiry::of([&log], &config, 1_000)?;
        topic.suspend_retention(expiry, &|_| None).unwrap();
        topic.configs.remove("remote.storage.enable");
        Some((expiry.offsets, topic.configs))
    };

    assert_eq!(
        suspend(&[("retention.ms", "1000"), ("retention.bytes", "3")]),
        None
    );
    assert_eq!(
        suspend(&[("retention.ms", "1"), ("cleanup.policy", "")]),
        None
    );

    let by_time = configs(&[("retention.ms", "-1"), ("local.retention.ms", "999")]);
    assert_eq!(suspend(&[("retention.ms", "999")]), Some((15, by_time)));

    let by_size = configs(&[("retention.bytes", "-1"), ("local.retention.bytes", "1")]);
    let limits = [("retention.bytes", "2"), ("local.retention.bytes", "1")];
    assert_eq!(suspend(&limits), Some((5, by_size)));
}

#[test]
fn copied_records_expire_only_with_their_whole_segment() {
    let mut log = copied(0..20, &[(0, 0)], &[(10, 1), (20, 1)]).recover_chunks(2);
    log.chunks[1].last_timestamp_ms = 1_000;

    let expired = |segment_ms| {
        let overrides = configs(&[("retention.ms", "500"), ("segment.ms", segment_ms)]);
        let config = TopicConfig::resolve(&|_| None, &overrides).unwrap();
        Expiry::of([&log], &config, 1_000).map(|expiry| expiry.offsets)
    };

    assert_eq!(expired("1000"), None);
    assert_eq!(expired("999"), Some(10));
}

#[test]
fn defaults_that_exceed_the_retention_of_a_topic_are_overridden() {
    let defaults = configs(&[
        ("remote.log.storage.system.enable", "true"),
        ("log.local.retention.ms", "500"),
    ]);
    let overridden = |retention_ms| {
        let mut topic = tiered(1, &[("retention.ms", retention_ms)]);
        topic.override_conflicting_defaults(&|name| defaults.get(name).cloned())
    };

    assert_eq!(overridden("500"), Configs::new());
    assert_eq!(overridden("499"), configs(&[("local.retention.ms", "-2")]));
}
