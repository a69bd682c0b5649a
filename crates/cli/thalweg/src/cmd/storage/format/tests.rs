use super::*;
use protocol::metadata_record::MetadataRecord;
use raft::SnapshotReader;
use test_util::TempDir;

/// Writes a node configuration with the log directories `a` and `b` into `dir`.
fn write_node_config(dir: &Path, extra: &str) -> PathBuf {
    let path = dir.join("server.properties");
    let dirs = format!("{0}/a,{0}/b", dir.display());
    let text = format!(
        "process.roles=broker,controller\nnode.id=7\nlisteners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093\n\
         controller.listener.names=CONTROLLER\nlog.dirs={dirs}\n{extra}\n"
    );
    std::fs::write(&path, text).expect("writes");
    path
}

const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers=127.0.0.1:9093";
const CLUSTER_ID: &str = "Mhj_yJaBSUiAD0QCaAw6Gg";

fn storage_format_args(config: PathBuf) -> FormatArgs {
    FormatArgs {
        cluster_id: CLUSTER_ID.to_owned(),
        config,
        set: Vec::new(),
        ignore_formatted: false,
        release_version: None,
        feature: Vec::new(),
        standalone: true,
        initial_controllers: None,
        no_initial_controllers: false,
        add_scram: Vec::new(),
        output: OutputFormat::Json,
    }
}

fn error_message(result: Result<(), Failure>) -> String {
    match result {
        Err(Failure::Message(sentence)) => sentence,
        other => format!("{other:?}"),
    }
}

#[test]
fn standalone_format_writes_kafka_compatible_files() {
    let scratch = TempDir::new("format-standalone");
    run(&storage_format_args(write_node_config(
        &scratch,
        BOOTSTRAP_SERVERS,
    )))
    .expect("formats");
    let meta = |dir: &str| {
        MetaProperties::load(&RealDisk::new(), &scratch.join(dir))
            .expect("reads")
            .expect("the directory should be formatted")
    };
    let (a, b) = (meta("a"), meta("b"));
    assert_eq!((a.cluster_id.as_str(), a.node_id), (CLUSTER_ID, 7));
    assert_ne!(a.directory_id, b.directory_id);
    let path = scratch.join("a/__cluster_metadata-0/00000000000000000000-0000000000.checkpoint");
    let snapshot = SnapshotReader::read(&std::fs::read(path).expect("reads"))
        .expect("the snapshot should decode");
    assert_eq!(snapshot.kraft_version, 1);
    let voters = snapshot
        .voters
        .expect("a dynamic quorum should have voters")
        .voters;
    assert_eq!(
        (voters.len(), voters[0].node.0, Some(voters[0].directory_id)),
        (1, 7, a.directory_id)
    );
    let (record, _) =
        MetadataRecord::decode_frame(&snapshot.frames[0]).expect("the record should decode");
    assert!(
        format!("{record:?}").contains("\"metadata.version\", feature_level: 33"),
        "{record:?}"
    );
    assert!(!scratch.join("b/__cluster_metadata-0").exists());
}

/// `--set` lets nodes share one config file, as Kubernetes pods do, and override only the values that differ per node.
#[test]
fn set_option_overrides_a_value_from_the_config_file() {
    let scratch = TempDir::new("format-set");
    let set = vec![("node.id".to_owned(), "9".to_owned())];
    run(&FormatArgs {
        set,
        ..storage_format_args(write_node_config(&scratch, BOOTSTRAP_SERVERS))
    })
    .expect("formats");
    let meta = MetaProperties::load(&RealDisk::new(), &scratch.join("a"))
        .expect("reads")
        .expect("the directory should be formatted");
    assert_eq!(meta.node_id, 9);
}

#[test]
fn formatting_again_fails_unless_ignore_formatted_is_given() {
    let scratch = TempDir::new("format-twice");
    let config = write_node_config(&scratch, BOOTSTRAP_SERVERS);
    run(&storage_format_args(config.clone())).expect("formats");
    assert!(
        error_message(run(&storage_format_args(config.clone()))).contains("is already formatted")
    );
    run(&FormatArgs {
        ignore_formatted: true,
        ..storage_format_args(config.clone())
    })
    .expect("formatted directories should be skipped");
    let other = "AAAAAAAAQACAAAAAAAAAAQ".to_owned();
    let result = run(&FormatArgs {
        ignore_formatted: true,
        cluster_id: other,
        ..storage_format_args(config)
    });
    assert!(error_message(result).contains("belongs to cluster"));
}

#[test]
fn conflicting_quorum_and_feature_options_are_rejected() {
    let scratch = TempDir::new("format-options");
    let dynamic = write_node_config(&scratch, BOOTSTRAP_SERVERS);
    let none = FormatArgs {
        standalone: false,
        ..storage_format_args(dynamic.clone())
    };
    assert!(error_message(run(&none)).contains("specify --standalone"));
    let features = |feature: &str, level| FormatArgs {
        feature: vec![(feature.to_owned(), level)],
        ..storage_format_args(dynamic.clone())
    };
    assert!(error_message(run(&features("kraft.version", 0))).contains("needs level 1"));
    assert!(error_message(run(&features("nonsense", 3))).contains("not supported"));
    assert!(
        error_message(run(&features("group.verison", 0)))
            .contains("group.verison=0 is not supported")
    );
    let both = FormatArgs {
        release_version: Some("4.0".to_owned()),
        ..features("metadata.version", 33)
    };
    assert!(error_message(run(&both)).contains("either"));
    let fixed = write_node_config(&scratch, "controller.quorum.voters=7@127.0.0.1:9093");
    assert!(
        error_message(run(&storage_format_args(fixed.clone())))
            .contains("cannot be used with controller.quorum.voters")
    );
    run(&FormatArgs {
        standalone: false,
        release_version: Some("3.7".to_owned()),
        ..storage_format_args(fixed)
    })
    .expect("formats");
}

/// A directory that contains only `lost+found` counts as empty. Regression test: the root of a fresh ext4 volume was
/// rejected as neither empty nor formatted.
#[test]
fn server_auto_formats_only_empty_directories() {
    let scratch = TempDir::new("format-volume");
    let config = load_config(&write_node_config(&scratch, BOOTSTRAP_SERVERS), &[])
        .expect("the configuration should be valid");
    std::fs::create_dir_all(scratch.join("b/lost+found")).expect("lost+found should be created");
    std::fs::create_dir_all(scratch.join("a/letters")).expect("the directory should be created");
    let result = format_empty(&config).map(drop);
    assert!(error_message(result).contains("a is neither empty nor formatted"));
    std::fs::remove_dir(scratch.join("a/letters")).expect("the directory should be removed");
    assert!(format_empty(&config).is_ok_and(|formatted| formatted));
    assert!(scratch.join("b/lost+found").is_dir() && scratch.join("b/meta.properties").is_file());
}

#[test]
fn initial_controllers_option_determines_the_voters_and_the_directory_id() {
    let scratch = TempDir::new("format-initial");
    let named =
        "7@127.0.0.1:9093:AAAAAAAAQACAAAAAAAAABw,8@other.example:9193:AAAAAAAAQACAAAAAAAAACA";
    let config = write_node_config(&scratch, BOOTSTRAP_SERVERS);
    run(&FormatArgs {
        standalone: false,
        initial_controllers: Some(named.to_owned()),
        ..storage_format_args(config)
    })
    .expect("formats");
    let path = scratch.join("a/__cluster_metadata-0/00000000000000000000-0000000000.checkpoint");
    let snapshot = SnapshotReader::read(&std::fs::read(path).expect("reads"))
        .expect("the snapshot should decode");
    let voters = snapshot
        .voters
        .expect("a dynamic quorum should have voters")
        .voters;
    let formatted = voters.iter().map(|voter| {
        format!(
            "{}@{}:{}:{}",
            voter.node, voter.endpoints[0].host, voter.endpoints[0].port, voter.directory_id
        )
    });
    assert_eq!(formatted.collect::<Vec<_>>().join(","), named);
    let meta = MetaProperties::load(&RealDisk::new(), &scratch.join("a"))
        .expect("reads")
        .expect("the directory should be formatted");
    assert_eq!(meta.directory_id, Some(voters[0].directory_id));
}

#[test]
fn cluster_id_is_stored_as_written_and_need_not_be_a_uuid() {
    for (case, id) in [
        "MkU3OEVBNTcwNTJENDM2Qk",
        "kafka-cluster-1",
        "",
        "two\nlines",
    ]
    .into_iter()
    .enumerate()
    {
        let scratch = TempDir::new(&format!("format-cluster-id-{case}"));
        let defaults = storage_format_args(write_node_config(&scratch, BOOTSTRAP_SERVERS));
        let result = run(&FormatArgs {
            cluster_id: id.to_owned(),
            ..defaults
        });
        if case < 2 {
            result.expect("formats");
            assert_eq!(
                MetaProperties::load(&RealDisk::new(), &scratch.join("a"))
                    .unwrap()
                    .unwrap()
                    .cluster_id,
                id
            );
        } else {
            assert!(
                error_message(result).contains("not a valid cluster ID"),
                "{id}"
            );
        }
    }
}
