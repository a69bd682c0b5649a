//! DescribeConfigs, AlterConfigs, IncrementalAlterConfigs, ListConfigResources.

use crate::script::RequestScript;
use protocol::messages::alter_configs_request::{self, AlterConfigsRequest};
use protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use protocol::messages::incremental_alter_configs_request::{self, IncrementalAlterConfigsRequest};
use protocol::messages::list_config_resources_request::ListConfigResourcesRequest;

pub(crate) const TOPIC_RESOURCE: i8 = 2;
pub(crate) const BROKER_RESOURCE: i8 = 4;
const BROKER_LOGGER_RESOURCE: i8 = 8;
const CLIENT_METRICS: i8 = 16;
pub(crate) const GROUP_RESOURCE: i8 = 32;

pub(crate) fn describe_configs_request(
    kind: i8,
    name: &str,
    keys: Option<&[&str]>,
) -> DescribeConfigsRequest<'static> {
    let keys = keys.map(|keys| keys.iter().map(|key| (*key).to_owned().into()).collect());
    let resource = DescribeConfigsResource {
        resource_type: kind,
        resource_name: name.to_owned().into(),
        configuration_keys: keys,
        ..DescribeConfigsResource::default()
    };
    DescribeConfigsRequest {
        resources: vec![resource],
        ..DescribeConfigsRequest::default()
    }
}

pub(crate) fn describe_configs(script: &mut RequestScript) {
    script.create_topic(
        "described",
        1,
        &[("retention.ms", "1234"), ("compression.type", "lz4")],
    );
    let keys: &[&str] = &[
        "retention.ms",
        "compression.type",
        "segment.bytes",
        "no.such.config",
    ];
    script.step_all_versions("topic-keys", |_| {
        describe_configs_request(TOPIC_RESOURCE, "described", Some(keys))
    });
    script.step_all_versions("topic-keys-synonyms", |_| DescribeConfigsRequest {
        include_synonyms: true,
        ..describe_configs_request(TOPIC_RESOURCE, "described", Some(keys))
    });
    script.step_all_versions("topic-keys-documentation", |_| DescribeConfigsRequest {
        include_documentation: true,
        ..describe_configs_request(TOPIC_RESOURCE, "described", Some(keys))
    });
    script.step_all_versions("topic-no-keys", |_| {
        describe_configs_request(TOPIC_RESOURCE, "described", Some(&[]))
    });
    script.step_all_versions("topic-key-twice", |_| {
        describe_configs_request(
            TOPIC_RESOURCE,
            "described",
            Some(&["retention.ms", "retention.ms"]),
        )
    });
    script.step_all_versions("topic-empty-key", |_| {
        describe_configs_request(TOPIC_RESOURCE, "described", Some(&[""]))
    });
    script.step_all_versions("unknown-topic", |_| {
        describe_configs_request(TOPIC_RESOURCE, "absent", None)
    });
    script.step_all_versions("invalid-topic", |_| {
        describe_configs_request(TOPIC_RESOURCE, "a b", None)
    });
    script.step_all_versions("empty-topic", |_| {
        describe_configs_request(TOPIC_RESOURCE, "", None)
    });
    let keys: &[&str] = &[
        "node.id",
        "num.partitions",
        "log.retention.hours",
        "log.retention.ms",
        "log.cleaner.threads",
        "no.such.config",
    ];
    script.step_all_versions("broker-keys", |_| {
        describe_configs_request(BROKER_RESOURCE, "1", Some(keys))
    });
    script.step_all_versions("broker-keys-synonyms", |_| DescribeConfigsRequest {
        include_synonyms: true,
        ..describe_configs_request(BROKER_RESOURCE, "1", Some(keys))
    });
    script.step_all_versions("brokers-default", |_| {
        describe_configs_request(BROKER_RESOURCE, "", None)
    });
    script.step_all_versions("another-broker", |_| {
        describe_configs_request(BROKER_RESOURCE, "2", None)
    });
    script.step_all_versions("no-broker", |_| {
        describe_configs_request(BROKER_RESOURCE, "one", None)
    });
    script.step_all_versions("client-metrics", |_| {
        describe_configs_request(CLIENT_METRICS, "m", None)
    });
    script.step_all_versions("client-metrics-empty-name", |_| {
        describe_configs_request(CLIENT_METRICS, "", None)
    });
    script.step_all_versions("group", |_| {
        describe_configs_request(GROUP_RESOURCE, "g", None)
    });
    script.step_all_versions("group-empty-name", |_| {
        describe_configs_request(GROUP_RESOURCE, "", None)
    });
    script.step_all_versions("logger", |_| {
        describe_configs_request(BROKER_LOGGER_RESOURCE, "1", Some(&["root"]))
    });
    script.step_all_versions("logger-of-another-broker", |_| {
        describe_configs_request(BROKER_LOGGER_RESOURCE, "2", None)
    });
    script.step_all_versions("logger-of-no-broker", |_| {
        describe_configs_request(BROKER_LOGGER_RESOURCE, "", None)
    });
    for kind in [0, 1, 3, 64, -1] {
        script.step_all_versions(&format!("kind-{kind}"), |_| {
            describe_configs_request(kind, "x", None)
        });
    }
    script.step_all_versions("none", |_| DescribeConfigsRequest::default());
    script.step_all_versions("twice", |_| {
        let one = describe_configs_request(TOPIC_RESOURCE, "described", Some(&["retention.ms"]))
            .resources;
        DescribeConfigsRequest {
            resources: [one.clone(), one].concat(),
            ..DescribeConfigsRequest::default()
        }
    });
    record_all_configs(script, "topic-whole", TOPIC_RESOURCE, "described");
    record_all_configs(script, "broker-whole", BROKER_RESOURCE, "1");
}

/// Records every config of a resource, one line each.
fn record_all_configs(script: &mut RequestScript, label: &str, kind: i8, name: &str) {
    let request = DescribeConfigsRequest {
        include_synonyms: true,
        include_documentation: true,
        ..describe_configs_request(kind, name, None)
    };
    let configs = script.send_unrecorded(4, &request, |response| {
        let configs = response.results[0]
            .configs
            .iter()
            .map(|config| (config.name.to_string(), format!("{config:?}")));
        configs.collect::<Vec<_>>()
    });
    for (name, debug) in configs {
        let line = crate::canonicalize::canonical_line(&debug, 4);
        script.record_response_line::<DescribeConfigsRequest<'_>>(
            &format!("{label}.{name}"),
            4,
            line,
        );
    }
}

fn alter_configs_request(
    kind: i8,
    name: impl Into<String>,
    configs: &[(&str, Option<&str>)],
) -> AlterConfigsRequest<'static> {
    let configs = configs
        .iter()
        .map(|(name, value)| alter_configs_request::AlterableConfig {
            name: (*name).to_owned().into(),
            value: value.map(|value| value.to_owned().into()),
            ..Default::default()
        });
    let resource = alter_configs_request::AlterConfigsResource {
        resource_type: kind,
        resource_name: name.into().into(),
        configs: configs.collect(),
        ..Default::default()
    };
    AlterConfigsRequest {
        resources: vec![resource],
        ..AlterConfigsRequest::default()
    }
}

pub(crate) fn alter_configs(script: &mut RequestScript) {
    script.create_topic("altered", 1, &[("retention.ms", "1234")]);
    let describe_step = |script: &mut RequestScript, label: &str| {
        let keys: &[&str] = &["retention.ms", "cleanup.policy", "segment.bytes"];
        wait_for_config_changes(script, "altered");
        script.step_versions(&format!("after-{label}"), 4..=4, |_| {
            describe_configs_request(TOPIC_RESOURCE, "altered", Some(keys))
        });
    };
    script.step_all_versions("set", |_| {
        alter_configs_request(
            TOPIC_RESOURCE,
            "altered",
            &[("segment.bytes", Some("2000000"))],
        )
    });
    describe_step(script, "set");
    script.step_all_versions("validate-only", |_| AlterConfigsRequest {
        validate_only: true,
        ..alter_configs_request(TOPIC_RESOURCE, "altered", &[("retention.ms", Some("5"))])
    });
    describe_step(script, "validate-only");
    script.step_all_versions("empty", |_| {
        alter_configs_request(TOPIC_RESOURCE, "altered", &[])
    });
    describe_step(script, "empty");
    let cases: [(&str, &[(&str, Option<&str>)]); 6] = [
        ("null", &[("retention.ms", None)]),
        ("unknown-config", &[("no.such.config", Some("1"))]),
        ("bad-value", &[("retention.ms", Some("soon"))]),
        (
            "twice",
            &[("retention.ms", Some("1")), ("retention.ms", Some("2"))],
        ),
        ("empty-name", &[("", Some("1"))]),
        ("empty-value", &[("retention.ms", Some(""))]),
    ];
    for (label, configs) in cases {
        script.step_all_versions(label, |_| {
            alter_configs_request(TOPIC_RESOURCE, "altered", configs)
        });
    }
    config_resource_steps(script);
    let one: &[(&str, Option<&str>)] = &[("log.cleaner.backoff.ms", Some("15007"))];
    script.step_all_versions("broker-set", |_| {
        alter_configs_request(BROKER_RESOURCE, "1", one)
    });
    wait_for_config_changes(script, "altered");
    script.step_versions("broker-set-shown", 4..=4, |_| {
        describe_configs_request(BROKER_RESOURCE, "1", Some(&["log.cleaner.backoff.ms"]))
    });
    script.step_all_versions("broker-reset", |_| {
        alter_configs_request(BROKER_RESOURCE, "1", &[])
    });
    script.step_all_versions("brokers-set", |_| {
        alter_configs_request(BROKER_RESOURCE, "", one)
    });
    wait_for_config_changes(script, "altered");
    script.step_versions("brokers-set-shown", 4..=4, |_| {
        describe_configs_request(BROKER_RESOURCE, "", None)
    });
    script.step_all_versions("brokers-reset", |_| {
        alter_configs_request(BROKER_RESOURCE, "", &[])
    });
    script.step_all_versions("broker-read-only", |_| {
        alter_configs_request(BROKER_RESOURCE, "1", &[("log.dirs", Some("/x"))])
    });
    // Kafka 4.4.0 never responds to this request.
    script.step_versions("resource-twice", 2..=2, |_| {
        let one = alter_configs_request(TOPIC_RESOURCE, "altered", &[("retention.ms", Some("7"))])
            .resources;
        AlterConfigsRequest {
            resources: [one.clone(), one].concat(),
            ..AlterConfigsRequest::default()
        }
    });
    script.step_all_versions("none", |_| AlterConfigsRequest::default());
}

fn config_resource_steps(script: &mut RequestScript) {
    let one: &[(&str, Option<&str>)] = &[("retention.ms", Some("1"))];
    script.step_all_versions("unknown-topic", |_| {
        alter_configs_request(TOPIC_RESOURCE, "absent", one)
    });
    script.step_all_versions("invalid-topic", |_| {
        alter_configs_request(TOPIC_RESOURCE, "a b", one)
    });
    script.step_all_versions("empty-topic", |_| {
        alter_configs_request(TOPIC_RESOURCE, "", one)
    });
    for kind in [0, 1, 3, 64, -1] {
        script.step_all_versions(&format!("kind-{kind}"), |_| {
            alter_configs_request(kind, "x", one)
        });
    }
    for (label, name) in [
        ("another-broker", "2"),
        ("no-broker", "one"),
        ("negative-broker", "-1"),
    ] {
        script.step_all_versions(label, |_| AlterConfigsRequest {
            validate_only: true,
            ..alter_configs_request(
                BROKER_RESOURCE,
                name,
                &[("log.cleaner.backoff.ms", Some("15007"))],
            )
        });
    }
    script.step_all_versions("logger", |_| {
        alter_configs_request(
            BROKER_LOGGER_RESOURCE,
            "1",
            &[("kafka.server", Some("INFO"))],
        )
    });
    script.step_all_versions("client-metrics-bad", |_| {
        alter_configs_request(CLIENT_METRICS, "m", &[("no.such", Some("1"))])
    });
    script.step_all_versions("group-bad", |_| {
        alter_configs_request(GROUP_RESOURCE, "g", &[("no.such", Some("1"))])
    });
    script.step_all_versions("group-empty-name", |_| {
        alter_configs_request(
            GROUP_RESOURCE,
            "",
            &[("consumer.session.timeout.ms", Some("50000"))],
        )
    });
}

pub(crate) const OP_SET: i8 = 0;
pub(crate) const OP_DELETE: i8 = 1;
const OP_APPEND: i8 = 2;
const OP_SUBTRACT: i8 = 3;

type ConfigChange<'a> = (&'a str, i8, Option<&'a str>);

pub(crate) fn incremental_alter_request(
    kind: i8,
    name: &str,
    changes: &[ConfigChange<'_>],
) -> IncrementalAlterConfigsRequest<'static> {
    let configs = changes.iter().map(|(name, op, value)| {
        incremental_alter_configs_request::AlterableConfig {
            name: (*name).to_owned().into(),
            config_operation: *op,
            value: value.map(|value| value.to_owned().into()),
            ..Default::default()
        }
    });
    let resource = incremental_alter_configs_request::AlterConfigsResource {
        resource_type: kind,
        resource_name: name.to_owned().into(),
        configs: configs.collect(),
        ..Default::default()
    };
    IncrementalAlterConfigsRequest {
        resources: vec![resource],
        ..IncrementalAlterConfigsRequest::default()
    }
}

/// Waits until all earlier config changes are visible. A change may be acknowledged before the queried broker shows it,
/// but changes become visible in order.
pub(crate) fn wait_for_config_changes(script: &mut RequestScript, topic: &str) {
    const MARKER_CONFIG: &str = "file.delete.delay.ms";
    let mark = (60_001 + script.lines.len()).to_string();
    let error = script.send_unrecorded(
        1,
        &incremental_alter_request(
            TOPIC_RESOURCE,
            topic,
            &[(MARKER_CONFIG, OP_SET, Some(&mark))],
        ),
        |response| response.responses[0].error_code,
    );
    assert_eq!(error, 0, "failed to set the marker config on {topic}");
    for _ in 0..1_000_000 {
        let is_visible = script.send_unrecorded(
            4,
            &describe_configs_request(TOPIC_RESOURCE, topic, Some(&[MARKER_CONFIG])),
            |response| {
                response.results[0]
                    .configs
                    .iter()
                    .any(|config| config.value.as_deref() == Some(&*mark))
            },
        );
        if is_visible {
            return;
        }
    }
    panic!("the config change on {topic} never became visible");
}

fn alter_topic_config_step(script: &mut RequestScript, label: &str, changes: &[ConfigChange<'_>]) {
    script.step_all_versions(label, |_| {
        incremental_alter_request(TOPIC_RESOURCE, "stepped", changes)
    });
    wait_for_config_changes(script, "stepped");
    let request = describe_configs_request(
        TOPIC_RESOURCE,
        "stepped",
        Some(&["cleanup.policy", "retention.ms"]),
    );
    let values = script.send_unrecorded(4, &request, |response| {
        let configs = response.results[0].configs.iter();
        configs
            .map(|config| format!("{}={:?}", config.name, config.value))
            .collect::<Vec<_>>()
            .join(" ")
    });
    script.record_response_line::<IncrementalAlterConfigsRequest<'_>>(
        &format!("{label}-leaves"),
        1,
        values,
    );
}

pub(crate) fn incremental_alter_configs(script: &mut RequestScript) {
    script.create_topic("stepped", 1, &[]);
    alter_topic_config_step(script, "set", &[("retention.ms", OP_SET, Some("5000"))]);
    alter_topic_config_step(
        script,
        "set-same",
        &[("retention.ms", OP_SET, Some("5000"))],
    );
    alter_topic_config_step(script, "delete", &[("retention.ms", OP_DELETE, None)]);
    alter_topic_config_step(
        script,
        "delete-with-value",
        &[("retention.ms", OP_DELETE, Some("7"))],
    );
    alter_topic_config_step(
        script,
        "append",
        &[("cleanup.policy", OP_APPEND, Some("compact"))],
    );
    alter_topic_config_step(
        script,
        "append-again",
        &[("cleanup.policy", OP_APPEND, Some("compact"))],
    );
    alter_topic_config_step(
        script,
        "subtract",
        &[("cleanup.policy", OP_SUBTRACT, Some("compact"))],
    );
    alter_topic_config_step(
        script,
        "subtract-absent",
        &[("cleanup.policy", OP_SUBTRACT, Some("compact"))],
    );
    alter_topic_config_step(
        script,
        "subtract-all",
        &[("cleanup.policy", OP_SUBTRACT, Some("delete"))],
    );
    alter_topic_config_step(
        script,
        "append-two",
        &[("cleanup.policy", OP_APPEND, Some("compact,delete"))],
    );
    alter_topic_config_step(
        script,
        "append-bad",
        &[("cleanup.policy", OP_APPEND, Some("shred"))],
    );
    alter_topic_config_step(
        script,
        "append-to-number",
        &[("retention.ms", OP_APPEND, Some("1"))],
    );
    alter_topic_config_step(
        script,
        "subtract-from-number",
        &[("retention.ms", OP_SUBTRACT, Some("1"))],
    );
    alter_topic_config_step(script, "operation-9", &[("retention.ms", 9, Some("1"))]);
    alter_topic_config_step(
        script,
        "operation-negative",
        &[("retention.ms", -1, Some("1"))],
    );
    alter_topic_config_step(script, "set-null", &[("retention.ms", OP_SET, None)]);
    alter_topic_config_step(
        script,
        "append-null",
        &[("cleanup.policy", OP_APPEND, None)],
    );
    alter_topic_config_step(
        script,
        "key-twice",
        &[
            ("retention.ms", OP_SET, Some("1")),
            ("retention.ms", OP_SET, Some("2")),
        ],
    );
    alter_topic_config_step(
        script,
        "key-set-and-deleted",
        &[
            ("retention.ms", OP_SET, Some("1")),
            ("retention.ms", OP_DELETE, None),
        ],
    );
    alter_topic_config_step(
        script,
        "one-of-two-bad",
        &[
            ("retention.ms", OP_SET, Some("9")),
            ("segment.bytes", OP_SET, Some("-1")),
        ],
    );
    alter_topic_config_step(script, "unknown", &[("no.such.config", OP_SET, Some("1"))]);
    alter_topic_config_step(
        script,
        "unknown-deleted",
        &[("no.such.config", OP_DELETE, None)],
    );
    alter_topic_config_step(
        script,
        "unknown-appended",
        &[("no.such.config", OP_APPEND, Some("1"))],
    );
    alter_topic_config_step(script, "empty-name", &[("", OP_SET, Some("1"))]);
    alter_topic_config_step(script, "none", &[]);
    script.step_all_versions("validate-only", |_| IncrementalAlterConfigsRequest {
        validate_only: true,
        ..incremental_alter_request(
            TOPIC_RESOURCE,
            "stepped",
            &[("retention.ms", OP_SET, Some("6"))],
        )
    });
    incremental_resources(script);
    broker_configs(script);
}

fn incremental_resources(script: &mut RequestScript) {
    let one: &[ConfigChange<'_>] = &[("retention.ms", OP_SET, Some("1"))];
    script.step_all_versions("unknown-topic", |_| {
        incremental_alter_request(TOPIC_RESOURCE, "absent", one)
    });
    script.step_all_versions("invalid-topic", |_| {
        incremental_alter_request(TOPIC_RESOURCE, "a b", one)
    });
    script.step_all_versions("empty-topic", |_| {
        incremental_alter_request(TOPIC_RESOURCE, "", one)
    });
    for kind in [0, 1, 3, 64, -1] {
        script.step_all_versions(&format!("kind-{kind}"), |_| {
            incremental_alter_request(kind, "x", one)
        });
    }
    script.step_all_versions("resource-twice", |_| {
        let one = incremental_alter_request(
            TOPIC_RESOURCE,
            "stepped",
            &[("retention.ms", OP_SET, Some("7"))],
        )
        .resources;
        IncrementalAlterConfigsRequest {
            resources: [one.clone(), one].concat(),
            ..IncrementalAlterConfigsRequest::default()
        }
    });
    script.step_all_versions("two-resources", |_| {
        let all = [
            incremental_alter_request(
                TOPIC_RESOURCE,
                "stepped",
                &[("retention.ms", OP_SET, Some("8"))],
            )
            .resources,
            incremental_alter_request(
                TOPIC_RESOURCE,
                "absent",
                &[("retention.ms", OP_SET, Some("8"))],
            )
            .resources,
        ];
        IncrementalAlterConfigsRequest {
            resources: all.concat(),
            ..IncrementalAlterConfigsRequest::default()
        }
    });
    script.step_all_versions("no-resources", |_| {
        IncrementalAlterConfigsRequest::default()
    });
    script.step_all_versions("group", |_| {
        incremental_alter_request(
            GROUP_RESOURCE,
            "g",
            &[("consumer.session.timeout.ms", OP_SET, Some("50000"))],
        )
    });
    wait_for_config_changes(script, "stepped");
    script.step_versions("group-shown", 4..=4, |_| {
        describe_configs_request(GROUP_RESOURCE, "g", Some(&["consumer.session.timeout.ms"]))
    });
    script.step_all_versions("group-too-small", |_| {
        incremental_alter_request(
            GROUP_RESOURCE,
            "g",
            &[("consumer.session.timeout.ms", OP_SET, Some("1"))],
        )
    });
    script.step_all_versions("group-unknown", |_| {
        incremental_alter_request(GROUP_RESOURCE, "g", &[("no.such", OP_SET, Some("1"))])
    });
    script.step_all_versions("group-empty-name", |_| {
        incremental_alter_request(
            GROUP_RESOURCE,
            "",
            &[("consumer.session.timeout.ms", OP_SET, Some("50000"))],
        )
    });
    script.step_all_versions("group-reset", |_| {
        incremental_alter_request(
            GROUP_RESOURCE,
            "g",
            &[("consumer.session.timeout.ms", OP_DELETE, None)],
        )
    });
    logger_steps(script);
    script.step_all_versions("client-metrics", |_| {
        incremental_alter_request(
            CLIENT_METRICS,
            "m",
            &[("interval.ms", OP_SET, Some("1000"))],
        )
    });
    script.step_all_versions("client-metrics-too-small", |_| {
        incremental_alter_request(CLIENT_METRICS, "m", &[("interval.ms", OP_SET, Some("1"))])
    });
    script.step_all_versions("client-metrics-unknown", |_| {
        incremental_alter_request(CLIENT_METRICS, "m", &[("no.such", OP_SET, Some("1"))])
    });
    script.step_all_versions("client-metrics-empty-name", |_| {
        incremental_alter_request(CLIENT_METRICS, "", &[("interval.ms", OP_SET, Some("1000"))])
    });
    wait_for_config_changes(script, "stepped");
    script.step_versions("client-metrics-shown", 4..=4, |_| {
        describe_configs_request(CLIENT_METRICS, "m", None)
    });
    list_config_resources(script);
    script.step_all_versions("client-metrics-reset", |_| {
        incremental_alter_request(CLIENT_METRICS, "m", &[("interval.ms", OP_DELETE, None)])
    });
}

/// Tests logger levels (KIP-412). `root` is the only logger that both implementations have.
fn logger_steps(script: &mut RequestScript) {
    let cases: [(&str, &[ConfigChange<'_>]); 12] = [
        ("logger", &[("root", OP_SET, Some("INFO"))]),
        ("logger-lower-case", &[("root", OP_SET, Some("warn"))]),
        ("logger-fatal", &[("root", OP_SET, Some("FATAL"))]),
        ("logger-deleted-root", &[("root", OP_DELETE, None)]),
        ("logger-back", &[("root", OP_SET, Some("WARN"))]),
        ("logger-bad-level", &[("root", OP_SET, Some("LOUD"))]),
        ("logger-off", &[("root", OP_SET, Some("OFF"))]),
        ("logger-null-level", &[("root", OP_SET, None)]),
        ("logger-appended", &[("root", OP_APPEND, Some("INFO"))]),
        ("logger-subtracted", &[("root", OP_SUBTRACT, Some("INFO"))]),
        (
            "logger-unknown",
            &[("no.such.logger", OP_SET, Some("INFO"))],
        ),
        (
            "logger-unknown-deleted",
            &[("no.such.logger", OP_DELETE, None)],
        ),
    ];
    for (label, changes) in cases {
        script.step_all_versions(label, |_| {
            incremental_alter_request(BROKER_LOGGER_RESOURCE, "1", changes)
        });
        script.step_versions(&format!("{label}-shown"), 4..=4, |_| {
            describe_configs_request(BROKER_LOGGER_RESOURCE, "1", Some(&["root"]))
        });
    }
    script.step_all_versions("logger-validate-only", |_| IncrementalAlterConfigsRequest {
        validate_only: true,
        ..incremental_alter_request(
            BROKER_LOGGER_RESOURCE,
            "1",
            &[("root", OP_SET, Some("DEBUG"))],
        )
    });
    script.step_all_versions("logger-none", |_| {
        incremental_alter_request(BROKER_LOGGER_RESOURCE, "1", &[])
    });
    script.step_all_versions("logger-of-another-broker", |_| {
        incremental_alter_request(
            BROKER_LOGGER_RESOURCE,
            "2",
            &[("root", OP_SET, Some("INFO"))],
        )
    });
    script.step_all_versions("logger-of-no-broker", |_| {
        incremental_alter_request(
            BROKER_LOGGER_RESOURCE,
            "",
            &[("root", OP_SET, Some("INFO"))],
        )
    });
    script.step_versions("logger-after-all", 4..=4, |_| {
        describe_configs_request(BROKER_LOGGER_RESOURCE, "1", Some(&["root"]))
    });
}

fn list_config_resources(script: &mut RequestScript) {
    for (label, kinds) in [
        ("brokers", vec![BROKER_RESOURCE]),
        ("client-metrics", vec![CLIENT_METRICS]),
        ("groups", vec![GROUP_RESOURCE]),
        ("loggers", vec![BROKER_LOGGER_RESOURCE]),
        ("unknown", vec![3]),
        ("brokers-twice", vec![BROKER_RESOURCE, BROKER_RESOURCE]),
        ("brokers-and-unknown", vec![BROKER_RESOURCE, 99]),
    ] {
        script.step_all_versions(label, |_| ListConfigResourcesRequest {
            resource_types: kinds.clone(),
            ..ListConfigResourcesRequest::default()
        });
    }
    script.step_versions("default", 0..=0, |_| ListConfigResourcesRequest::default());
}

fn broker_configs(script: &mut RequestScript) {
    let cases: [(&str, &str, &[ConfigChange<'_>]); 17] = [
        (
            "broker-set",
            "1",
            &[("log.retention.ms", OP_SET, Some("7000"))],
        ),
        (
            "broker-delete",
            "1",
            &[("log.retention.ms", OP_DELETE, None)],
        ),
        (
            "brokers-set",
            "",
            &[("log.retention.ms", OP_SET, Some("8000"))],
        ),
        (
            "brokers-delete",
            "",
            &[("log.retention.ms", OP_DELETE, None)],
        ),
        ("broker-read-only", "1", &[("log.dirs", OP_SET, Some("/x"))]),
        (
            "broker-read-only-2",
            "1",
            &[("num.partitions", OP_SET, Some("4"))],
        ),
        ("brokers-read-only", "", &[("node.id", OP_SET, Some("4"))]),
        (
            "broker-unknown",
            "1",
            &[("no.such.config", OP_SET, Some("4"))],
        ),
        (
            "broker-cluster-wide-only",
            "1",
            &[("log.cleaner.threads", OP_SET, Some("2"))],
        ),
        (
            "broker-cluster-wide-only-back",
            "1",
            &[("log.cleaner.threads", OP_DELETE, None)],
        ),
        (
            "brokers-per-broker-only",
            "",
            &[("listeners", OP_SET, Some("PLAINTEXT://:1"))],
        ),
        (
            "brokers-bad",
            "",
            &[("log.retention.ms", OP_SET, Some("soon"))],
        ),
        (
            "brokers-too-small",
            "",
            &[("num.network.threads", OP_SET, Some("0"))],
        ),
        (
            "brokers-append",
            "",
            &[("log.cleanup.policy", OP_APPEND, Some("compact"))],
        ),
        (
            "brokers-append-back",
            "",
            &[("log.cleanup.policy", OP_DELETE, None)],
        ),
        (
            "broker-password",
            "1",
            &[("ssl.key.password", OP_SET, Some("secret"))],
        ),
        ("brokers-null", "", &[("log.retention.ms", OP_SET, None)]),
    ];
    for (label, name, changes) in cases {
        script.step_all_versions(label, |_| {
            incremental_alter_request(BROKER_RESOURCE, name, changes)
        });
        wait_for_config_changes(script, "stepped");
        script.step_versions(&format!("incremental-{label}-shown"), 4..=4, |_| {
            describe_configs_request(BROKER_RESOURCE, name, Some(&[changes[0].0]))
        });
    }
    for (label, name) in [("another-broker", "2"), ("no-broker", "one")] {
        script.step_all_versions(label, |_| IncrementalAlterConfigsRequest {
            validate_only: true,
            ..incremental_alter_request(
                BROKER_RESOURCE,
                name,
                &[("log.retention.ms", OP_SET, Some("1"))],
            )
        });
    }
}
