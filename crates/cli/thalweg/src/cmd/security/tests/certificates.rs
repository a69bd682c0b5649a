//! Name constraints, and the commands that change a cluster after `security init`.

use super::*;
use network::{TlsClient, TlsServer, TlsSettings};
use std::process::Command;
use std::sync::Arc;

fn read(dir: &Path, file: &str) -> String {
    std::fs::read_to_string(dir.join(file)).unwrap()
}

fn settings(config: &Path) -> TlsSettings {
    let properties = load_properties(config).unwrap();

    TlsSettings::from_configs(&|name| match name {
        "ssl.client.auth" => Some("required".to_owned()),
        name => properties.get(name).map(str::to_owned),
    })
    .unwrap()
}

/// Loads node 1's files as its inter-broker listener does.
fn load_node(dir: &Path) -> Arc<TlsServer> {
    TlsServer::new(settings(&dir.join("node-1/server.properties")).for_peers()).unwrap()
}

/// Returns whether the client with this config accepts the certificate of `server` for `host`.
fn accepts(client_config: &Path, server: &TlsServer, host: &str) -> bool {
    let client = TlsClient::new(settings(client_config)).unwrap();

    let outcome = cli_common::runtime::block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let outgoing = tokio::net::TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (incoming, _) = listener.accept().await.unwrap();

        let (connected, _) = tokio::join!(client.connect(host, outgoing), server.accept(incoming));
        connected.map_err(Failure::msg)
    });

    outcome.is_ok()
}

#[test]
fn added_node_must_be_within_the_name_constraints() {
    for (options, allowed, refused) in [
        ("a.k.example,b.k.example", "c.k.example", "ck.example"),
        ("a.k.example,b.k.example", "k.example", "10.0.0.1"),
        ("a.example,b.example", "a.example", "c.example"),
        ("a.k.example", "x.a.k.example", "b.k.example"),
        ("10.0.0.1", "10.0.0.200", "10.0.1.1"),
        ("192.0.2.1", "192.0.2.1", "192.0.2.2"),
        ("a --ip-range fd00::/64", "fd00::5", "fd00:0:0:1::5"),
        ("10.0.0.1 --domain K.example", "a.k.example", "a.example"),
    ] {
        let dir = TempDir::new("security-constraints");
        security(&dir, &format!("init --services none --host {options}")).unwrap();
        let state = read(&dir, "cluster.json");

        let error = security(&dir, &format!("add-node {refused}")).unwrap_err();
        assert!(
            error.contains("the CA cannot sign for"),
            "{options}: {error}"
        );
        assert_eq!(read(&dir, "cluster.json"), state);

        security(&dir, &format!("add-node {allowed}")).unwrap();
    }
}

#[test]
fn client_rejects_a_certificate_outside_the_name_constraints() {
    for (own_host, other_hosts) in [
        ("a.example", ["b.example", "10.0.0.1"]),
        ("10.0.0.1", ["a.example", "fd00::1"]),
    ] {
        let dir = TempDir::new("security-forged");
        security(&dir, &format!("init --services none --host {own_host}")).unwrap();
        let client = dir.join("clients/admin/client.properties");
        assert!(accepts(&client, &load_node(&dir), own_host));

        // Someone who has the CA's key can ignore the limits in `cluster.json`.
        let mut state: serde_json::Value =
            serde_json::from_str(&read(&dir, "cluster.json")).unwrap();
        state["ca"]["constraints"] = json!({
            "domains": ["example"],
            "ip_ranges": [{"network": "0.0.0.0", "prefix_bits": 0}, {"network": "::", "prefix_bits": 0}],
        });

        for host in other_hosts {
            state["nodes"][0]["host"] = json!(host);
            std::fs::write(dir.join("cluster.json"), state.to_string()).unwrap();
            security(&dir, "renew").unwrap();

            assert!(!accepts(&client, &load_node(&dir), host), "{host}");
        }
    }
}

#[test]
fn added_nodes_belong_to_the_cluster_and_change_no_other_node() {
    let dir = TempDir::new("security-add-node");
    security(&dir, "init --services none").unwrap();
    let first_config = read(&dir, "node-1/server.properties");

    security(&dir, "add-node localhost").unwrap();
    security(&dir, "add-node localhost --controller").unwrap();
    assert_eq!(read(&dir, "node-1/server.properties"), first_config);

    let mut cluster_ids = BTreeSet::new();
    for (id, is_controller) in [(1, true), (2, false), (3, true)] {
        let properties =
            load_properties(&dir.join(format!("node-{id}/server.properties"))).unwrap();
        let config = check_config(&properties, "test", |warning| panic!("{warning}")).unwrap();
        assert_eq!(config.roles.controller, is_controller);

        let rules = auth::MappingRules::parse(config.value("ssl.principal.mapping.rules").unwrap())
            .unwrap();
        assert_eq!(rules.apply("CN=node-12").as_deref(), Some("node"));
        assert_eq!(rules.apply("CN=nodes-1").as_deref(), Some("nodes-1"));

        let meta = MetaProperties::load(&RealDisk::new(), &config.metadata_log_dir).unwrap();
        cluster_ids.insert(meta.unwrap().cluster_id);
    }
    assert_eq!(cluster_ids.len(), 1);
}

#[test]
fn renewal_replaces_the_named_certificates_and_keeps_the_previous_ones() {
    let dir = TempDir::new("security-renew");
    security(&dir, "init --services none").unwrap();
    security(&dir, "user alice").unwrap();
    let running = load_node(&dir);
    let node_key = read(&dir, "node-1/node.pem");
    let alice_key = read(&dir, "alice.pem");

    security(&dir, "renew --dry-run").unwrap();
    assert!(
        security(&dir, "renew bob")
            .unwrap_err()
            .contains("expected one of node-1, alice")
    );
    assert!(!dir.join("backup").exists());

    security(&dir, "renew alice").unwrap();
    assert_ne!(read(&dir, "alice.pem"), alice_key);
    assert_eq!(read(&dir, "backup/1/alice.pem"), alice_key);
    assert_eq!(read(&dir, "node-1/node.pem"), node_key);

    security(&dir, "renew").unwrap();
    assert_ne!(read(&dir, "node-1/node.pem"), node_key);
    assert_eq!(read(&dir, "node-1/node.pem"), read(&dir, "node-1.pem"));
    assert_eq!(read(&dir, "backup/2/node-1/node.pem"), node_key);
    running.check_renewal(&load_node(&dir)).unwrap();

    for file in ["alice.pem", "backup", "backup/1/alice.pem"] {
        let mode = std::fs::metadata(dir.join(file))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o077, 0, "{file} is {mode:o}");
    }
}

#[test]
fn ca_is_rotated_in_order_and_each_step_is_a_valid_renewal() {
    let dir = TempDir::new("security-rotate");
    security(
        &dir,
        "init --services none --host localhost:2001,localhost:2101",
    )
    .unwrap();
    security(&dir, "user alice").unwrap();
    std::fs::remove_dir_all(dir.join("node-2")).unwrap();

    let old_key = read(&dir, "ca-key.pem");
    let first_server = load_node(&dir);
    let mut running = load_node(&dir);
    let clients =
        ["clients/admin/client.properties", "alice.properties"].map(|file| dir.join(file));

    let steps = ["start", "reissue --skip-node 1,2", "finish --skip-node 1,2"];
    for step in steps {
        let name = step.split(' ').next().unwrap();
        for other in steps.into_iter().filter(|other| *other != step) {
            let error = security(&dir, &format!("rotate-ca {other}")).unwrap_err();
            assert!(error.ends_with(&format!("rotate-ca {name}`")), "{error}");
        }

        if name != "start" {
            let error = security(&dir, &format!("rotate-ca {name} --timeout 1ms")).unwrap_err();
            assert!(error.contains("cannot confirm that node 1"), "{error}");
        }

        security(&dir, &format!("rotate-ca {step} --dry-run")).unwrap();
        security(&dir, &format!("rotate-ca {step}")).unwrap();

        // A node may load its files after the clients have loaded theirs.
        let next = load_node(&dir);
        running.check_renewal(&next).unwrap();
        for client in &clients {
            assert!(accepts(client, &running, "localhost"), "{step}");
            assert!(accepts(client, &next, "localhost"), "{step}");
        }
        running = next;
    }

    for client in &clients {
        assert!(!accepts(client, &first_server, "localhost"));
    }
    assert_eq!(read(&dir, "backup/3/ca-key.pem"), old_key);
    assert!(!dir.join("next-ca-key.pem").exists());

    security(&dir, "renew").unwrap();
    std::fs::write(dir.join("ca-key.pem"), old_key).unwrap();
    assert!(
        security(&dir, "renew")
            .unwrap_err()
            .contains("is not the key of this cluster's CA")
    );
}

/// The unit has `ProtectSystem=full` and `ProtectHome=yes`, and systemd creates its two writable directories.
#[test]
fn debian_script_puts_written_files_where_the_unit_allows_it() {
    let unit = include_str!("../../../../../../../packaging/debian/thalweg.service");
    assert!(
        unit.contains("\nStateDirectory=thalweg\n") && unit.contains("\nLogsDirectory=thalweg\n")
    );

    let dir = TempDir::new("security-debian");
    security(&dir, "init --services none").unwrap();
    std::fs::create_dir_all(dir.join("etc/thalweg")).unwrap();
    std::fs::create_dir_all(dir.join("var/lib/thalweg")).unwrap();
    std::fs::write(dir.join("etc/thalweg/server.properties"), "packaged").unwrap();

    // This machine may have no user `thalweg`, so the functions leave out the owners.
    let install = || {
        let script = r#"getent() { :; }; chown() { :; }; install() { command install "$1" "$2" "$3" "$6" "$7"; }; . "$0""#;
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .arg(dir.join("node-1/install-debian.sh"));

        command.env("DESTDIR", &*dir).output().unwrap()
    };
    assert!(install().status.success());
    assert!(!install().status.success());

    let properties = load_properties(&dir.join("etc/thalweg/server.properties")).unwrap();
    assert_eq!(properties.get("log.dirs"), Some("/var/lib/thalweg/node-1"));
    assert_eq!(
        properties.get("thalweg.audit.log"),
        Some("/var/log/thalweg/audit.jsonl")
    );
    TlsServer::new(settings(&dir.join("etc/thalweg/server.properties"))).unwrap();

    assert!(dir.join("var/lib/thalweg/node-1/meta.properties").exists());
    assert_eq!(read(&dir, "etc/thalweg/server.properties.~1~"), "packaged");
}
