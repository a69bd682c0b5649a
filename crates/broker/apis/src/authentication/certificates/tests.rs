use crate::authentication::Authentication;
use config::{NodeConfig, Properties};
use metadata::{MetadataChanges, MetadataImage};
use node_context::BROKER_CONFIGS;
use protocol::messages::config_record::ConfigRecord;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use test_util::TempDir;

const KEYSTORE_CONFIG: &str = "listener.name.ssl.ssl.keystore.location";
const PROTOCOLS_CONFIG: &str = "listener.name.ssl.ssl.enabled.protocols";

/// Writes a keystore for `host`, and returns its path.
fn write_keystore(dir: &Path, file: &str, host: &str) -> String {
    let generated = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let path = dir.join(file);
    std::fs::write(
        &path,
        generated.signing_key.serialize_pem() + &generated.cert.pem(),
    )
    .unwrap();

    path.display().to_string()
}

fn start_node(keystore: &str, image: &MetadataImage) -> Arc<Authentication> {
    let properties = Properties::parse(&format!(
        "process.roles=broker,controller\nnode.id=1\nlog.dirs=/d\nlisteners=SSL://localhost:9092\n\
         inter.broker.listener.name=SSL\nssl.keystore.type=PEM\nssl.keystore.location={keystore}\n\
         ssl.truststore.type=PEM\nssl.truststore.location={keystore}"
    ));
    let config = Arc::new(NodeConfig::from_properties(&properties).unwrap().config);

    let authentication = Authentication::new(&config).unwrap();
    authentication.on_metadata_update(image);
    authentication
}

fn image_with(name: &str, value: &str) -> MetadataImage {
    let record = ConfigRecord {
        resource_type: BROKER_CONFIGS,
        resource_name: "1".into(),
        name: name.into(),
        value: Some(value.into()),
        ..ConfigRecord::default()
    };

    let mut image = MetadataImage::default();
    image.apply(&record.into(), &mut MetadataChanges::default());
    image
}

/// A change that is sent to a controller reaches the node without `validate_config_changes`.
#[test]
fn certificate_from_the_metadata_log_is_checked_except_at_startup() {
    let dir = TempDir::new("dynamic-certificate");
    let keystore = write_keystore(&dir, "node.pem", "localhost");
    let changed = image_with(
        KEYSTORE_CONFIG,
        &write_keystore(&dir, "other.pem", "other.example"),
    );

    let node = start_node(&keystore, &MetadataImage::default());
    let files = node.current_tls_files();
    node.on_metadata_update(&changed);
    node.reload_changed_credentials();

    assert_eq!(node.current_tls_files(), files);
    assert!(node.refusal().unwrap().contains("ssl.allow.san.changes"));
    assert!(node.applied_dynamic_configs().is_empty());
    assert_eq!(node.rejection_reason("SSL"), None);

    let restarted = start_node(&keystore, &changed);
    assert_ne!(restarted.current_tls_files(), files);
    assert_eq!(restarted.refusal(), None);
}

#[test]
fn other_dynamic_change_neither_fails_on_a_refused_file_nor_installs_it() {
    let dir = TempDir::new("refused-certificate");
    let keystore = write_keystore(&dir, "node.pem", "localhost");
    let node = start_node(&keystore, &MetadataImage::default());
    let files = node.current_tls_files();

    write_keystore(&dir, "node.pem", "a-much-longer-name.example");
    assert_eq!(node.current_tls_files(), files);

    let change = BTreeMap::from([(PROTOCOLS_CONFIG.to_owned(), "TLSv1.3".to_owned())]);
    node.validate_config_changes(&change).unwrap();
    node.on_metadata_update(&image_with(PROTOCOLS_CONFIG, "TLSv1.3"));

    assert_eq!(node.applied_dynamic_configs(), change);
    assert_eq!(node.current_tls_files(), files);
    assert!(node.refusal().unwrap().contains("ssl.allow.san.changes"));

    // Repeating the current configs asks for a reload.
    assert!(node.validate_config_changes(&change).is_err());

    write_keystore(&dir, "node.pem", "localhost");
    assert_ne!(node.current_tls_files(), files);
    assert_eq!(node.refusal(), None);
}
