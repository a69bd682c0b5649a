//! The settings that `security add-node` gives a new node.

use super::*;

fn edit(file: &Path, change: impl FnOnce(String) -> String) {
    std::fs::write(file, change(std::fs::read_to_string(file).unwrap())).unwrap();
}

fn config_of(dir: &Path, id: usize) -> Properties {
    let properties = load_properties(&dir.join(format!("node-{id}/server.properties"))).unwrap();
    assert_eq!(properties.duplicate_keys, [""; 0]);

    properties
}

#[test]
fn added_node_gets_the_operators_settings() {
    let dir = TempDir::new("security-settings");
    security(&dir, "init --services all --host a.example").unwrap();
    edit(&dir.join("node-1/server.properties"), |text| {
        text.replace("super.users=User:admin", "super.users=User:ops")
            .replace("thalweg.rest.proxy.listen", "#thalweg.rest.proxy.listen")
            .replace("log.dirs=${config.dir}/data", "log.dirs=/disk/one")
            .replace("CLIENT://a.example:9092", "CLIENT://a.example:443")
            + "log.retention.ms=-1\n"
    });

    security(&dir, "add-node a.example").unwrap();
    security(&dir, "add-node a.example --controller").unwrap();

    let broker = config_of(&dir, 2);
    assert_eq!(broker.get("log.retention.ms"), Some("-1"));
    assert_eq!(broker.get("super.users"), Some("User:ops;User:node"));
    assert_eq!(broker.get("thalweg.rest.proxy.listen"), None);
    assert_eq!(
        broker.get("log.dirs").map(PathBuf::from),
        Some(dir.join("node-2/data"))
    );
    assert_eq!(
        broker.get("advertised.listeners"),
        Some("CLIENT://a.example:543,INTERNAL://a.example:9194")
    );
    assert_eq!(
        config_of(&dir, 3).get("advertised.listeners"),
        Some("CLIENT://a.example:643,INTERNAL://a.example:9294,CONTROLLER://a.example:9293")
    );
}

#[test]
fn settings_that_cannot_be_derived_are_asked_for_before_anything_is_written() {
    let dir = TempDir::new("security-ambiguous");
    security(&dir, "init --services none --host localhost,localhost").unwrap();
    let refusal = |words: &str| {
        let error = security(&dir, words).unwrap_err();
        assert!(!dir.join("node-3").exists() && !dir.join("node-3.pem").exists());
        error
    };

    edit(&dir.join("node-2/server.properties"), |text| {
        text + "num.partitions=6\n"
    });
    assert!(refusal("add-node localhost").contains("differ in num.partitions"));

    for name in ["node-1", "node-2"] {
        std::fs::rename(dir.join(name), dir.join(format!("moved-{name}"))).unwrap();
    }
    assert!(refusal("add-node localhost").contains("--from"));

    let file = dir.join("moved-node-2/server.properties");
    edit(&file, |text| text + "broker.rack=a\n");
    let command = format!("add-node localhost --from {}", file.display());
    assert!(refusal(&command).contains("--set broker.rack="));

    let command = format!("{command} --set broker.rack=b");
    assert!(refusal(&format!("{command} --set node.id=9")).contains("cannot set node.id"));
    assert!(refusal(&format!("{command} --set num.partitions=x")).contains("num.partitions"));

    security(&dir, &command).unwrap();
    let config = config_of(&dir, 3);
    assert_eq!(
        (config.get("broker.rack"), config.get("num.partitions")),
        (Some("b"), Some("6"))
    );
}
