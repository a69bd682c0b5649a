use super::*;
use config::{NodeConfig, Properties};
use std::os::unix::fs::PermissionsExt;
use test_util::TempDir;

fn init_args(dir: &Path, hosts: &[&str]) -> InitArgs {
    let host = hosts.iter().map(|host| (*host).to_owned()).collect();
    InitArgs { host, admin: "admin".to_owned(), dir: dir.to_path_buf() }
}

fn error_message(result: Result<(), Failure>) -> String {
    match result {
        Err(Failure::Message(sentence)) => sentence,
        other => format!("{other:?}"),
    }
}

#[test]
fn every_node_gets_a_valid_config() {
    for hosts in [&["localhost"][..], &["one.example", "10.0.0.2", "::1"]] {
        let scratch = TempDir::new(&format!("security-{}", hosts.len()));
        run_init(&init_args(&scratch, hosts)).expect("init should succeed in an empty directory");
        for id in 1..=hosts.len() {
            let text = std::fs::read_to_string(scratch.join(format!("node-{id}.properties")))
                .expect("the config file should exist");
            let startup =
                NodeConfig::from_properties(&Properties::parse(&text)).expect("the configuration should be valid");
            assert_eq!((startup.config.node_id, startup.warnings), (id as i32, Vec::new()));
        }
    }
}

/// Private keys are readable only by their owner.
/// Covers attack S45 of `docs/internals/attacks.md`.
#[test]
fn private_keys_are_readable_only_by_their_owner() {
    let scratch = TempDir::new("security-modes");
    run_init(&init_args(&scratch, &["localhost"])).expect("init should succeed in an empty directory");
    run(&SecurityCommand::User { name: "alice".to_owned(), dir: scratch.to_path_buf() })
        .expect("the user should be created");
    for (file, expected) in
        [("ca-key.pem", 0o600), ("node-1.pem", 0o600), ("admin.pem", 0o600), ("alice.pem", 0o600), ("ca.pem", 0o644)]
    {
        let mode = std::fs::metadata(scratch.join(file)).expect("the config file should exist").permissions().mode();
        assert_eq!(mode & 0o777, expected & mode, "{file} is {mode:o}");
    }
    let properties = std::fs::read_to_string(scratch.join("alice.properties")).expect("the config file should exist");
    assert!(properties.starts_with("bootstrap.servers=localhost:9092\n"), "{properties}");
}

#[test]
fn existing_files_are_not_overwritten() {
    let scratch = TempDir::new("security-twice");
    run_init(&init_args(&scratch, &["localhost"])).expect("init should succeed in an empty directory");
    assert!(
        error_message(run_init(&init_args(&scratch, &["localhost"])))
            .contains("already contains a certificate authority")
    );
    let again = SecurityCommand::User { name: "admin".to_owned(), dir: scratch.to_path_buf() };
    assert!(error_message(run(&again)).contains("cannot write"));
}

#[test]
fn reserved_and_invalid_user_names_are_rejected() {
    for name in ["alice", "app-1", "a@b.c", "cat"] {
        assert_eq!(user_name(name), Ok(name.to_owned()));
    }
    for name in ["", "ca", "ca-key", "node-1", "ANONYMOUS", "a,b", "../a", "a b", "-a"] {
        assert!(user_name(name).is_err(), "{name}");
    }
}
