use super::client_files::ClientSettings;
use super::nodes::{KAFKA_PORTS, Port, addresses, parse_nodes};
use super::*;
use crate::cmd::storage::check_config;
use auth::ScramHash;
use clap::Parser;
use cli_common::properties::load_properties;
use config::Properties;
use partition_log::{MetaProperties, RealDisk};
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use test_util::TempDir;

mod added_nodes;
mod certificates;

#[derive(Parser)]
struct CommandLine {
    #[command(subcommand)]
    command: SecurityCommand,
}

fn security(dir: &Path, words: &str) -> Result<(), String> {
    let dir = dir.to_string_lossy();
    let words = ["security"]
        .into_iter()
        .chain(words.split(' '))
        .chain(["--dir", &dir]);
    run(&CommandLine::parse_from(words).command).map_err(Failure::into_message)
}

#[test]
fn node_directories_are_valid_and_formatted_wherever_they_are_moved() {
    for hosts in ["localhost", "one.example,10.0.0.2:19092,fd00::1"] {
        let scratch = TempDir::new(&format!("security-{}", hosts.len()));
        security(&scratch, &format!("init --services all --host {hosts}")).unwrap();
        let mut cluster_ids = BTreeSet::new();
        for (id, _) in (1..).zip(hosts.split(',')) {
            let moved = scratch.join(format!("moved-{id}"));
            std::fs::rename(scratch.join(format!("node-{id}")), &moved).unwrap();
            let properties = load_properties(&moved.join("server.properties")).unwrap();
            let config = check_config(&properties, "test", |warning| panic!("{warning}")).unwrap();
            assert_eq!(
                config.value("ssl.keystore.location").map(PathBuf::from),
                Some(moved.join("node.pem"))
            );
            let meta = MetaProperties::load(&RealDisk::new(), &config.metadata_log_dir)
                .unwrap()
                .unwrap();
            assert_eq!((config.node_id, meta.node_id), (id, id));
            cluster_ids.insert(meta.cluster_id);
        }
        assert_eq!(cluster_ids.len(), 1);
    }
}

/// Covers attack S45 of `docs/internals/attacks.md`.
#[test]
fn private_keys_are_readable_only_by_their_owner() {
    let scratch = TempDir::new("security-modes");
    security(&scratch, "init --services all").unwrap();
    security(&scratch, "user alice").unwrap();
    let clients = [
        "client.properties",
        "librdkafka.conf",
        "kcat.conf",
        "pg_service.conf",
        "curlrc",
        "password",
    ];
    let others = [
        "ca-key.pem",
        "node-1",
        "node-1/node.pem",
        "node-1.pem",
        "alice.pem",
    ]
    .map(str::to_owned);
    for file in clients
        .map(|name| format!("clients/admin/{name}"))
        .into_iter()
        .chain(others)
    {
        let mode = std::fs::metadata(scratch.join(&file))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o077, 0, "{file} is {mode:o}");
    }
    let alice = load_properties(&scratch.join("alice.properties")).unwrap();
    assert_eq!(alice.get("bootstrap.servers"), Some("localhost:9094"));
}

#[test]
fn existing_files_are_not_overwritten() {
    let scratch = TempDir::new("security-twice");
    security(&scratch, "init").unwrap();
    std::fs::remove_file(scratch.join("ca.pem")).unwrap();
    assert!(
        security(&scratch, "init")
            .unwrap_err()
            .contains("ca-key.pem already exists")
    );
    assert!(!scratch.join("ca.pem").exists());
    let scratch = TempDir::new("security-user-twice");
    security(&scratch, "init").unwrap();
    security(&scratch, "user alice").unwrap();
    assert!(
        security(&scratch, "user alice")
            .unwrap_err()
            .contains("cannot write")
    );
}

#[test]
fn reserved_and_invalid_user_names_are_rejected() {
    for name in ["alice", "app-1", "a@b.c", "cat"] {
        assert_eq!(files::user_name(name), Ok(name.to_owned()));
    }
    for name in [
        "",
        "ca",
        "ca-key",
        "node",
        "node-1",
        "ANONYMOUS",
        "a,b",
        "../a",
        "a b",
        "-a",
    ] {
        assert!(files::user_name(name).is_err(), "{name}");
    }
}

#[test]
fn nodes_on_one_host_get_distinct_ports() {
    let parse = |hosts: &str| {
        parse_nodes(
            &hosts.split(',').map(str::to_owned).collect::<Vec<_>>(),
            &KAFKA_PORTS,
        )
    };
    let nodes = parse("a,A,b:19092,[fd00::1]:9000,fd00::1").unwrap();
    assert_eq!(
        addresses(&nodes, Port::Controller),
        "a:9093,a:9193,b:19093,[fd00::1]:9001,[fd00::1]:9101"
    );
    for (hosts, reason) in [
        ("localhost:9092,127.0.0.1:9093", "both use port 9093"),
        ("a:65535", "would need port 65536"),
        ("localhost,b", "loopback"),
        ("0.0.0.0", "is not the HOST"),
        ("a:b", "is not the HOST"),
        ("a,", "is not the HOST"),
    ] {
        assert!(parse(hosts).unwrap_err().contains(reason), "{hosts}");
    }
}

#[test]
fn client_files_preserve_special_characters_and_omit_private_keys() {
    let scratch = TempDir::new("security-client-files");
    let certificate = "-----BEGIN CERTIFICATE-----\nQUJD\n-----END CERTIFICATE-----";
    let mut admin = Properties::parse("security.protocol=SASL_SSL");
    let key = "-----BEGIN PRIVATE KEY-----\nS0VZ\n-----END PRIVATE KEY-----";
    admin.set(
        "ssl.truststore.certificates",
        format!("{key}\n{certificate}"),
    );
    let settings = ClientSettings::from_client_config(&admin, "a:1".to_owned()).unwrap();
    let password = "a \"b\" \\c; é😀";
    settings
        .write(&scratch, "alice", password, &[ScramHash::Sha256])
        .unwrap();
    let written = load_properties(&scratch.join("client.properties")).unwrap();
    let module = auth::parse_login_module(written.get("sasl.jaas.config").unwrap()).unwrap();
    assert_eq!(
        (module.option("password"), written.get("sasl.mechanism")),
        (Some(password), Some("SCRAM-SHA-256"))
    );
    assert_eq!(
        written.get("ssl.truststore.certificates"),
        Some(certificate)
    );
    assert!(
        settings
            .write(&scratch.join("other"), "alice", "two\nlines", &[])
            .is_err()
    );
}
