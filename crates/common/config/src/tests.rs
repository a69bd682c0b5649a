use crate::{
    ConfigOverrides, ConfigSource, ConfigType, NodeConfig, Properties, TopicConfig, describe_group,
    describe_topic, node_row, node_rows, topic_rows, validate_topic,
};
use std::collections::BTreeMap;

/// `config/server.properties` from Kafka 4.4 without its comments, plus the one extra line that Thalweg needs.
const KAFKA_SERVER_PROPERTIES: &str = "process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs=/tmp/kraft-combined-logs
num.partitions=1
num.recovery.threads.per.data.dir=1
offsets.topic.replication.factor=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
thalweg.insecure.listeners=true
";

fn parse_config_with(extra: &str) -> Result<NodeConfig, Vec<String>> {
    NodeConfig::from_properties(&Properties::parse(&format!(
        "{KAFKA_SERVER_PROPERTIES}{extra}"
    )))
    .map(|startup| startup.config)
}

#[test]
fn parses_kafka_default_server_properties() {
    let config = parse_config_with("").unwrap();
    assert_eq!(
        (
            config.node_id,
            config.listeners.len(),
            config.is_fsync_enabled
        ),
        (1, 2, true)
    );
    assert!(config.listener("CONTROLLER").unwrap().is_controller);
    assert_eq!(
        config
            .listener("PLAINTEXT")
            .unwrap()
            .advertised_endpoint
            .host,
        "localhost"
    );
    assert_eq!(config.value("log.retention.hours"), Some("168"));
}

#[test]
fn unsupported_config_prevents_startup_only_if_it_affects_security() {
    for unsafe_line in [
        "authorizer.class.name=com.example.OwnAuthorizer",
        "principal.builder.class=x.Y",
        "listener.name.plaintext.connections.max.idle.ms=5",
        "listener.name.nope.ssl.keystore.location=/x",
        "listener.name.plaintext.ssl.client.auth=always",
        "create.topic.policy.class.name=x.Y",
        "thalweg.topic.policy.name.pattern=(",
        "remote.log.metadata.manager.class.name=x.Y",
        "sasl.oauthbearer.jwt.retriever.class=x.Y",
        "sasl.oauthbearer.assertion.private.key.file=/key.pem",
    ] {
        assert!(parse_config_with(unsafe_line).is_err(), "{unsafe_line}");
    }
    let startup = NodeConfig::from_properties(&Properties::parse(&format!(
        "{KAFKA_SERVER_PROPERTIES}no.such.key=1\nsasl.kerberos.kinit.cmd=/bin/kinit\n"
    )))
    .unwrap();
    let warnings: Vec<_> = startup
        .warnings
        .iter()
        .map(|warning| warning.0.as_str())
        .collect();
    assert!(
        warnings
            .iter()
            .any(|warning| warning.starts_with("no.such.key")),
        "{warnings:?}"
    );
    assert!(
        warnings
            .iter()
            .any(|warning| warning.starts_with("sasl.kerberos.kinit.cmd")),
        "{warnings:?}"
    );
}

#[test]
fn listener_prefixed_configs_take_precedence() {
    let config = parse_config_with(
        "ssl.keystore.location=/all\nlistener.name.PlainText.ssl.keystore.location=/own\n\
         listener.name.plaintext.scram-sha-256.sasl.jaas.config=scram\nlistener.name.plaintext.sasl.jaas.config=any",
    )
    .unwrap();
    let location = |listener| config.listener_value(listener, "ssl.keystore.location");
    assert_eq!(
        (location("PLAINTEXT"), location("CONTROLLER")),
        (Some("/own"), Some("/all"))
    );
    let jaas = |mechanism| config.mechanism_value("PLAINTEXT", mechanism, "sasl.jaas.config");
    assert_eq!(
        (jaas("SCRAM-SHA-256"), jaas("PLAIN")),
        (Some("scram"), Some("any"))
    );
    assert_eq!(
        config.security_protocol_for("CONTROLLER"),
        crate::SecurityProtocol::Plaintext
    );
}

/// In Kafka 4.4.0, `connections.max.reauth.ms` takes effect with a listener prefix, but the other configs in this test
/// are silently ignored when prefixed. Thalweg rejects those prefixed configs, both at startup and in a request to
/// alter configs.
#[test]
fn rejects_listener_prefix_on_configs_that_do_not_support_it() {
    let config =
        parse_config_with("listener.name.plaintext.connections.max.reauth.ms=5000").unwrap();
    assert_eq!(
        config.listener_value("PLAINTEXT", "connections.max.reauth.ms"),
        Some("5000")
    );
    for name in [
        "connections.max.idle.ms",
        "max.connections.per.ip",
        "socket.request.max.bytes",
    ] {
        let key = format!("listener.name.plaintext.{name}");
        let errors = parse_config_with(&format!("{key}=5000")).unwrap_err();
        assert!(
            errors
                .iter()
                .any(|error| error.contains(&format!("{key} has no effect"))),
            "{errors:?}"
        );
        let altered = crate::check_listener_config(&key, "5000", &["PLAINTEXT".to_owned()]);
        assert!(
            altered.is_err_and(|error| error.contains("has no effect")),
            "{key}"
        );
    }
}

#[test]
fn zookeeper_authorizer_names_enable_authorization() {
    for class in [
        "kafka.security.authorizer.AclAuthorizer",
        "kafka.security.auth.SimpleAclAuthorizer",
    ] {
        let config = parse_config_with(&format!("authorizer.class.name={class}")).unwrap();
        assert!(config.has_authorizer, "{class}");
    }
}

#[test]
fn errors_name_the_invalid_config() {
    for (line, word) in [
        ("num.partitions=0", "num.partitions"),
        ("process.roles=controller", "only a controller"),
        ("process.roles=broker,zookeeper", "process.roles"),
        ("process.roles=broker", "controller.listener.names"),
        ("listeners=nonsense", "nonsense"),
        ("socket.request.max.bytes=x", "socket.request.max.bytes"),
        ("queued.max.request.bytes=1000", "queued.max.request.bytes"),
        (
            "controller.quorum.voters=1@host",
            "controller.quorum.voters",
        ),
        (
            "controller.quorum.voters=-1@host:1",
            "`-1@host:1` in controller.quorum.voters",
        ),
        (
            "controller.quorum.voters=2@host:1,3@host:2",
            "controller.quorum.voters has no voter 1",
        ),
        (
            "process.roles=broker\ncontroller.quorum.voters=1@host:1",
            "node.id 1 is a voter in",
        ),
        ("log.durability=never", "log.durability"),
    ] {
        let errors = parse_config_with(line).unwrap_err();
        assert!(
            errors.iter().any(|error| error.contains(word)),
            "{line}: {errors:?}"
        );
    }
}

/// Each case sets a listener or node ID config that contradicts another config, so the node must refuse to start. Kafka
/// also refuses to start in each case.
#[test]
fn conflicting_listeners_and_ids_prevent_startup() {
    let map = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,B:PLAINTEXT,CONTROLLER:PLAINTEXT";
    for (lines, word) in [
        (
            "listeners=PLAINTEXT://0.0.0.0:9092,CONTROLLER://:9093\nadvertised.listeners=",
            "0.0.0.0",
        ),
        ("advertised.listeners=PLAINTEXT://0.0.0.0:9092", "0.0.0.0"),
        (
            "inter.broker.listener.name=\nadvertised.listeners=CONTROLLER://localhost:9093",
            "advertised.listeners contains no client listener",
        ),
        (
            &*format!(
                "{map}\nlisteners=PLAINTEXT://127.0.0.1:9092,B://127.0.0.1:9092,CONTROLLER://:9093\nadvertised.listeners="
            ),
            "port 9092",
        ),
        (
            "inter.broker.listener.name=NOPE",
            "inter.broker.listener.name",
        ),
        (
            "inter.broker.listener.name=CONTROLLER",
            "inter.broker.listener.name",
        ),
        (
            "security.inter.broker.protocol=SASL_SSL",
            "security.inter.broker.protocol",
        ),
        (
            "inter.broker.listener.name=\nsecurity.inter.broker.protocol=SASL_SSL",
            "security.inter.broker.protocol",
        ),
        (
            "early.start.listeners=PLAINTEXT,NOPE",
            "early.start.listeners contains NOPE",
        ),
        ("controller.listener.names=CTL", "controller.listener.names"),
        ("broker.id=7", "broker.id"),
        ("broker.id=-1", "broker.id"),
        ("log.dirs=/a,,/b", "log.dirs"),
    ] {
        let errors = parse_config_with(lines).unwrap_err();
        assert_eq!(errors.len(), 1, "{lines}: {errors:?}");
        assert!(errors[0].contains(word), "{lines}: {errors:?}");
    }
    for fits in [
        "broker.id=1",
        "controller.quorum.voters=1@localhost:9093",
        "inter.broker.listener.name=plaintext",
        "inter.broker.listener.name=\nsecurity.inter.broker.protocol=PLAINTEXT",
        "listeners=PLAINTEXT://:0,CONTROLLER://:0",
        &*format!(
            "{map}\nlisteners=PLAINTEXT://127.0.0.1:9092,B://[::1]:9092,CONTROLLER://:9093\nadvertised.listeners="
        ),
    ] {
        assert!(
            parse_config_with(fits).is_ok(),
            "{fits}: {:?}",
            parse_config_with(fits)
        );
    }
}

/// Regression test: a standalone node without a controller listener used to open a port that the user had not
/// configured.
#[test]
fn standalone_node_needs_no_controller_listener() {
    let standalone = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://localhost:9092\nlog.dirs=/d\n";
    let read = |more: &str| {
        NodeConfig::from_properties(&Properties::parse(&format!("{standalone}{more}")))
    };
    let config = read("").expect("the config should be valid").config;
    assert!(
        config
            .listeners
            .iter()
            .all(|listener| !listener.is_controller)
    );
    for (half, word) in [
        (
            "controller.listener.names=CONTROLLER",
            "controller.listener.names contains CONTROLLER",
        ),
        (
            "controller.quorum.bootstrap.servers=localhost:9093",
            "controller.listener.names is missing",
        ),
        (
            "controller.quorum.voters=1@localhost:9093",
            "controller.listener.names is missing",
        ),
    ] {
        let errors = read(half).expect_err("an incomplete quorum config should be rejected");
        assert!(
            errors.iter().any(|error| error.contains(word)),
            "{half}: {errors:?}"
        );
    }
}

#[test]
fn conflicting_group_configs_prevent_startup() {
    for (lines, word) in [
        (
            "group.consumer.session.timeout.ms=44999",
            "group.consumer.min.session.timeout.ms is 45000",
        ),
        (
            "group.consumer.session.timeout.ms=60001",
            "group.consumer.max.session.timeout.ms, which is 60000",
        ),
        (
            "group.consumer.max.heartbeat.interval.ms=4000",
            "group.consumer.heartbeat.interval.ms is 5000",
        ),
        (
            "group.consumer.min.assignment.interval.ms=15001",
            "group.consumer.min.assignment.interval.ms is 15001",
        ),
        (
            "group.consumer.max.heartbeat.interval.ms=90000\ngroup.consumer.heartbeat.interval.ms=45000",
            "must be less than group.consumer.session.timeout.ms",
        ),
        (
            "group.share.delivery.count.limit=2\ngroup.share.min.delivery.count.limit=3",
            "group.share.min.delivery",
        ),
        (
            "group.streams.num.standby.replicas=3",
            "group.streams.max.standby.replicas, which is 2",
        ),
    ] {
        let errors = parse_config_with(lines).unwrap_err();
        assert!(
            errors.iter().any(|error| error.contains(word)),
            "{lines}: {errors:?}"
        );
    }
    let fits = "group.consumer.min.session.timeout.ms=6000\ngroup.consumer.session.timeout.ms=6000";
    assert!(parse_config_with(fits).is_ok());
    let errors = parse_config_with("group.consumer.session.timeout.ms=x").unwrap_err();
    assert_eq!(
        errors.len(),
        1,
        "a non-numeric value should not also fail the bounds check: {errors:?}"
    );
}

#[test]
fn assignors_are_accepted_by_name_or_kafka_class() {
    let class = |name: &str| format!("org.apache.kafka.coordinator.group.assignor.{name}Assignor");
    let read = |value: &str| {
        let config = parse_config_with(&format!("group.consumer.assignors={value}"))
            .map_err(|errors| errors.join(" "))?;
        let value = config.value("group.consumer.assignors").unwrap_or_default();
        Ok::<Vec<_>, String>(crate::consumer_assignor_names(value).collect())
    };
    assert_eq!(read("range"), Ok(vec!["range"]));
    assert_eq!(read("range, uniform"), Ok(vec!["range", "uniform"]));
    assert_eq!(read(&class("Range")), Ok(vec!["range"]));
    assert_eq!(
        read(&format!("{},range", class("Uniform"))),
        Ok(vec!["uniform", "range"])
    );
    for invalid in [
        "",
        "nosuch",
        "range,nosuch",
        "range,range",
        &format!("range,{}", class("Range")),
        "range,",
        &class("Sticky"),
    ] {
        let reason = read(invalid).unwrap_err();
        assert!(
            reason.contains("group.consumer.assignors"),
            "{invalid}: {reason}"
        );
    }
    assert!(
        read("com.example.Mine")
            .unwrap_err()
            .contains("specify uniform, range or both")
    );
}

#[test]
fn request_memory_is_limited_by_default() {
    let bytes = |lines: &str| parse_config_with(lines).unwrap().request_memory_bytes;
    assert_eq!(bytes(""), 200 << 20);
    assert_eq!(
        bytes("queued.max.request.bytes=-1\nsocket.request.max.bytes=1000\n"),
        2000
    );
    assert_eq!(bytes("queued.max.request.bytes=104857600"), 100 << 20);
}

#[test]
fn all_defaults_pass_validation() {
    for row in node_rows().iter().chain(topic_rows()) {
        if let Some(default) = row.default {
            row.validate_value(default)
                .unwrap_or_else(|reason| panic!("{reason}"));
        }
    }
}

#[test]
fn config_values_outside_range_or_allowed_list_are_rejected() {
    let check = |name: &str, value: &str| node_row(name).unwrap().validate_value(value).is_ok();
    assert!(check("compression.gzip.level", "-1") && check("compression.gzip.level", "9"));
    assert!(!check("compression.gzip.level", "0") && !check("compression.gzip.level", "10"));
    assert!(
        check("log.cleanup.policy", "compact, delete")
            && !check("log.cleanup.policy", "compact,never")
    );
    assert!(
        !check("auto.create.topics.enable", "yes") && check("auto.create.topics.enable", "TRUE")
    );
    assert!(!check("log.segment.bytes", "99999999999"));
}

#[test]
fn topic_config_falls_back_to_node_synonyms() {
    let node = |name: &str| (name == "log.retention.hours").then(|| "2".to_owned());
    let resolve = |overrides: &[(&str, &str)]| {
        let overrides = overrides
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect();
        TopicConfig::resolve(&node, &overrides).unwrap()
    };
    assert_eq!(resolve(&[]).retention_ms, 7_200_000);
    assert_eq!(resolve(&[("retention.ms", "5")]).retention_ms, 5);
    assert_eq!(resolve(&[]).segment_bytes, 1 << 30);
    let compacted = resolve(&[("cleanup.policy", "compact")]);
    assert!(compacted.is_compacted && !compacted.delete);
}

#[test]
fn invalid_unknown_or_conflicting_topic_overrides_are_rejected() {
    let check = |pairs: &[(&str, &str)]| {
        validate_topic(
            &pairs
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                .collect(),
        )
    };
    assert!(check(&[("retention.ms", "-1"), ("cleanup.policy", "")]).is_ok());
    assert!(check(&[("retention.ms", "-2")]).is_err());
    assert!(
        check(&[("no.such", "1")])
            .unwrap_err()
            .contains("Unknown topic config name")
    );
    assert!(
        check(&[
            ("min.compaction.lag.ms", "5"),
            ("max.compaction.lag.ms", "4")
        ])
        .is_err()
    );
}

/// Regression test: misspelled `ssl.*` and `sasl.*` configs, and unimplemented configs with a listener prefix, were
/// ignored without a warning.
#[test]
fn every_config_without_effect_causes_a_warning() {
    let warnings = |line: &str| {
        let parsed = NodeConfig::from_properties(&Properties::parse(&format!(
            "{KAFKA_SERVER_PROPERTIES}{line}"
        )));
        parsed
            .unwrap()
            .warnings
            .into_iter()
            .map(|warning| warning.0)
            .collect::<Vec<_>>()
            .join("\n")
    };
    for (key, expected) in [
        ("ssl.client.auht", "is not a known"),
        ("confluent.balancer.enable", "is not a known"),
        (
            "add.partitions.to.txn.retry.backoff.ms",
            "is not implemented yet",
        ),
        (
            "listener.name.plaintext.sasl.login.retry.backoff.ms",
            "is not implemented yet",
        ),
        (
            "background.threads",
            "is not applicable and has no effect: there is no such thread pool",
        ),
    ] {
        let warnings = warnings(&format!("{key}=7"));
        assert!(
            warnings.contains(&format!("{key} {expected}")),
            "{key}: {warnings}"
        );
    }
    assert!(
        !warnings("background.threads=10").contains("background.threads"),
        "a default should cause no warning"
    );
}

/// Regression test: `auto.leader.rebalance.enable=True` was valid, but disabled the feature.
#[test]
fn boolean_values_are_case_insensitive() {
    let config = parse_config_with("auto.leader.rebalance.enable=True").unwrap();
    assert_eq!(config.value("auto.leader.rebalance.enable"), Some("true"));
}

#[test]
fn flushing_every_record_selects_fsync_durability() {
    let resolve = |name: &str, value: &str| {
        let overrides =
            [("durability", "pagecache"), (name, value)].map(|(k, v)| (k.to_owned(), v.to_owned()));
        let config = TopicConfig::resolve(&|_| None, &overrides.into()).unwrap();
        (config.durability, config.flush.map(|flush| flush.messages))
    };
    assert_eq!(
        resolve("flush.messages", "1"),
        (crate::Durability::Fsync, None)
    );
    assert_eq!(resolve("flush.ms", "0"), (crate::Durability::Fsync, None));
    assert_eq!(
        resolve("flush.messages", "2"),
        (crate::Durability::PageCache, Some(2))
    );
    assert_eq!(
        resolve("retention.ms", "2"),
        (crate::Durability::PageCache, None)
    );
}

#[test]
fn client_metrics_config_is_its_own_synonym() {
    let entries =
        crate::describe_client_metrics(&BTreeMap::from([("metrics".to_owned(), "org".to_owned())]));
    let synonyms: Vec<_> = entries
        .iter()
        .flat_map(|entry| &entry.synonyms)
        .map(|one| (&*one.name, one.source))
        .collect();
    assert_eq!(synonyms, [("metrics", ConfigSource::ClientMetrics)]);
}

#[test]
fn described_topic_configs_include_source_and_synonyms() {
    let none = BTreeMap::new();
    let file = BTreeMap::from([("log.retention.hours".to_owned(), "3".to_owned())]);
    let overrides = BTreeMap::from([("segment.bytes".to_owned(), "2097152".to_owned())]);
    let node = ConfigOverrides {
        broker: &none,
        default_broker: &none,
        file: &file,
    };
    let entries = describe_topic(&overrides, node);
    let entry = |name: &str| entries.iter().find(|entry| entry.name == name).unwrap();
    assert_eq!(
        (
            entry("segment.bytes").value.as_deref(),
            entry("segment.bytes").source
        ),
        (Some("2097152"), ConfigSource::Topic)
    );
    assert_eq!(entry("retention.ms").value.as_deref(), Some("10800000"));
    assert_eq!(entry("retention.ms").source, ConfigSource::StaticBroker);
    assert_eq!(entry("max.message.bytes").source, ConfigSource::Default);
    assert_eq!(
        entry("max.message.bytes").synonyms[0].name,
        "message.max.bytes"
    );
}

#[test]
fn topic_durability_overrides_node_default() {
    let resolve = |node: &'static str, overrides: &[(&str, &str)]| {
        let overrides = overrides
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        TopicConfig::resolve(
            &|name| (name == "log.durability" && !node.is_empty()).then(|| node.to_owned()),
            &overrides,
        )
        .unwrap()
        .durability
    };
    assert_eq!(resolve("", &[]), crate::Durability::Fsync);
    assert_eq!(resolve("pagecache", &[]), crate::Durability::PageCache);
    assert_eq!(
        resolve("pagecache", &[("durability", "fsync")]),
        crate::Durability::Fsync
    );
    let rejected =
        crate::validate_topic(&[("durability".to_owned(), "never".to_owned())].into()).unwrap_err();
    assert!(rejected.contains("fsync, pagecache"), "{rejected}");
}

#[test]
fn group_config_synonyms_name_the_broker_config() {
    let (none, file) = (
        BTreeMap::new(),
        BTreeMap::from([("group.streams.assignors".into(), "other,sticky".into())]),
    );
    let entries = describe_group(
        &none,
        ConfigOverrides {
            broker: &none,
            default_broker: &none,
            file: &file,
        },
    );
    let synonym = |name: &str| {
        let entry = entries.iter().find(|entry| entry.name == name).unwrap();
        (&*entry.synonyms[0].name, entry.synonyms[0].value.as_deref())
    };
    let timeout = "consumer.session.timeout.ms";
    assert_eq!(
        synonym(timeout),
        ("group.consumer.session.timeout.ms", Some("45000"))
    );
    assert_eq!(
        synonym("streams.assignor.name"),
        ("group.streams.assignors", Some("other"))
    );
    assert_eq!(
        synonym("share.isolation.level").0,
        "share.isolation.level",
        "this group config should have no broker synonym"
    );
}

/// DescribeConfigs must never return a password, regardless of where it was set, and must treat unknown configs as
/// sensitive (S45 in docs/internals/attacks.md).
#[test]
fn describe_configs_hides_secrets() {
    let passwords: Vec<_> = crate::node_rows()
        .iter()
        .filter(|row| row.config_type == ConfigType::Password)
        .collect();
    assert!(passwords.len() > 5);
    let of_listener = "listener.name.clients.plain.sasl.jaas.config";
    let mut set: BTreeMap<String, String> = passwords
        .iter()
        .map(|row| (row.name.to_owned(), "s3cret".to_owned()))
        .collect();
    set.insert(of_listener.to_owned(), "s3cret".to_owned());
    let none = BTreeMap::new();
    for layers in [
        (&set, &none, &none),
        (&none, &set, &none),
        (&none, &none, &set),
    ] {
        let (broker, default_broker, file) = layers;
        let described = crate::describe_broker(ConfigOverrides {
            broker,
            default_broker,
            file,
        });
        assert!(!format!("{described:?}").contains("s3cret"));
        assert!(passwords.iter().all(|row| {
            described
                .iter()
                .any(|entry| entry.name == row.name && entry.is_sensitive)
        }));
    }
    assert!(
        ["ssl.key.password", of_listener, "no.such.config"]
            .into_iter()
            .all(crate::is_sensitive)
    );
    assert!(
        !crate::is_sensitive("log.retention.ms")
            && !crate::is_sensitive("listener.name.a.ssl.client.auth")
    );
}

/// Configs are looked up by binary search, so this test fails if the config definitions are not sorted by name.
#[test]
fn every_node_config_is_found_by_name() {
    assert!(
        crate::node_rows()
            .iter()
            .all(|row| crate::node_row(row.name).is_some_and(|found| found.name == row.name))
    );
}

/// The expected values are the responses that Apache Kafka 4.4.0 gives in its `DynamicGroupConfigIntegrationTest`.
#[test]
fn group_config_synonyms_include_every_broker_level() {
    use crate::ConfigSource::{Default, DynamicBroker, DynamicDefaultBroker, StaticBroker};
    let set = |value: &str| {
        BTreeMap::from([(
            "group.consumer.assignment.interval.ms".to_owned(),
            value.to_owned(),
        )])
    };
    let node = ConfigOverrides {
        broker: &set("1"),
        default_broker: &set("2"),
        file: &set("3"),
    };
    let entries = describe_group(&BTreeMap::new(), node);
    let entry = entries
        .iter()
        .find(|entry| entry.name == "consumer.assignment.interval.ms")
        .unwrap();
    assert_eq!(
        (entry.value.as_deref(), entry.source),
        (Some("1"), DynamicBroker)
    );
    let chain: Vec<_> = entry
        .synonyms
        .iter()
        .map(|one| (one.value.as_deref().unwrap(), one.source))
        .collect();
    assert_eq!(
        chain,
        [
            ("1", DynamicBroker),
            ("2", DynamicDefaultBroker),
            ("3", StaticBroker),
            ("1000", Default)
        ]
    );
}
