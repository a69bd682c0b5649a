//! A source with SASL_SSL, an authorizer and a schema registry.

use super::cluster::{Cluster, KafkaRelease, retry};
use super::mirror::Mirror;
use crate::scenarios::cli_commands::{ensure_contains, thalweg_binary};
use crate::scenarios::disk::{dump_metadata_files, find_partition_files};
use crate::scenarios::metrics::reserve_address;
use crate::scenarios::schema_benchmarks::Client;
use crate::scenarios::schema_races::{numbered_avro_schema, register_schema};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::LaunchConfig;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run};
use std::process::Command;

const PASSWORD: &str = "password-of-the-mirror";
const LOGIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
/// The ACLs that a mirror needs at the source, and what it reports without each.
const REQUIRED_ACLS: [(&str, &str); 4] = [
    ("read --topic *", "TOPIC_AUTHORIZATION_FAILED"),
    (
        "describe-configs --topic *",
        "the source denies DescribeConfigs on topic orders",
    ),
    (
        "describe --group *",
        "cannot read the offsets of group billing",
    ),
    (
        "describe --whole-cluster",
        "needs Describe on the source's cluster",
    ),
];

/// A user with only the required ACLs mirrors records, group offsets and ACLs, and its password is never revealed.
pub(crate) fn minimal_acls(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let (source, settings) = start_secure_source(context)?;
    let destination = Cluster::start(context, None, 1, |config| {
        with_authorizer(config)
            .with_config("config.providers", "file")
            .with_config(
                "config.providers.file.class",
                "org.apache.kafka.common.config.provider.FileConfigProvider",
            )
    })?;
    run_cli(&destination, "config set --broker-loggers 1 root=trace")?;
    run_cli(&source, "topic create orders")?;
    source.produce("orders", "key:first\nkey:second")?;
    run_cli(&source, "consume orders --group billing --count 1")?;
    for (acl, _) in REQUIRED_ACLS {
        run_cli(&source, &format!("acl allow mirror {acl}"))?;
    }
    run_cli(&source, "acl allow alice read --topic orders")?;
    let mirror = Mirror::create(&destination, &["--source-config", &settings])?;
    destination.await_values("orders", &["first", "second"])?;
    retry(|| ensure_contains(&run_cli(&destination, "acl list")?, &["alice"]))?;
    for (acl, problem) in REQUIRED_ACLS {
        run_cli(&source, &format!("acl remove mirror {acl}"))?;
        mirror.await_description(problem)?;
        run_cli(&source, &format!("acl allow mirror {acl}"))?;
        mirror.await_progress("no problems", |progress| {
            progress["problems"].as_array()?.is_empty().then_some(())
        })?;
    }
    run_cli(&source, "acl remove alice read --topic orders")?;
    run_cli(&source, "acl deny bob write --topic ord* --host 10.0.0.1")?;
    source.produce("orders", "key:third")?;
    ensure_contains(&mirror.run("promote", &["-vv"])?, &["nothing missing"])?;

    let (expected, found) = (
        run_cli(&source, "acl list -o json")?,
        run_cli(&destination, "acl list -o json")?,
    );
    let is_equal = found.lines().eq(expected
        .lines()
        .filter(|acl| !acl.contains("kafka-cluster")));
    ensure(is_equal, || {
        format!("the ACLs are {found}, but the source has {expected}")
    })?;
    let remaining = run_cli(&destination, "consume orders --group billing")?;
    ensure(remaining == "second\nthird\n", || {
        format!("the group continued with {remaining:?}")
    })?;
    check_password_is_hidden(&destination, &mirror)
}

fn run_cli(cluster: &Cluster<'_>, line: &str) -> Result<String, TestError> {
    cluster
        .cli
        .run_for_stdout(&line.split(' ').collect::<Vec<_>>())
}

/// Enables authorization. The scenario administers both clusters through their PLAINTEXT listeners.
pub(super) fn with_authorizer(config: LaunchConfig) -> LaunchConfig {
    config
        .with_config(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_config("super.users", "User:ANONYMOUS")
}

/// Returns the source, and the path of a file with the mirror's settings.
fn start_secure_source<'a>(
    context: &'a ScenarioContext<'a>,
) -> Result<(Cluster<'a>, String), TestError> {
    let (dir, port) = (
        context.path("security").display().to_string(),
        context.reserve_port(),
    );
    let init = ["security", "init", "--host", "localhost", "--dir", &dir];
    run(
        Command::new(thalweg_binary(context)?).args(init),
        CLIENT_DEADLINE,
    )?;
    let source = Cluster::start(context, Some(KafkaRelease::V4_4), 1, |config| {
        let (address, controller) = (config.address(), config.controller_port);
        let listeners = format!(
            "PLAINTEXT://{address},SASL_SSL://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}"
        );
        with_authorizer(config)
            .with_config("listeners", &listeners)
            .with_config(
                "advertised.listeners",
                &format!("PLAINTEXT://{address},SASL_SSL://localhost:{port}"),
            )
            .with_config(
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL",
            )
            .with_config("ssl.keystore.type", "PEM")
            .with_config("ssl.keystore.location", &format!("{dir}/node-1.pem"))
            .with_config("sasl.enabled.mechanisms", "PLAIN")
            .with_config(
                "listener.name.sasl_ssl.plain.sasl.jaas.config",
                &format!("{LOGIN_MODULE} user_mirror=\"{PASSWORD}\";"),
            )
    })?;
    let (secrets, file) = (
        format!("{dir}/secrets.properties"),
        format!("{dir}/source.properties"),
    );
    let settings = format!(
        "bootstrap.servers=localhost:{port}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=PLAIN\n\
         ssl.truststore.type=PEM\nssl.truststore.location={dir}/ca.pem\n\
         sasl.jaas.config={LOGIN_MODULE} username=\"mirror\" password=\"${{file:{secrets}:password}}\";\n"
    );
    std::fs::write(&secrets, format!("password={PASSWORD}\n")).context(&secrets)?;
    std::fs::write(&file, settings).context(&file)?;
    Ok((source, file))
}

fn check_password_is_hidden(destination: &Cluster<'_>, mirror: &Mirror) -> Result<(), TestError> {
    let (data, mut files) = (&destination.configs[0].data, String::new());
    for file in find_partition_files(data, "", ".log")? {
        files += &String::from_utf8_lossy(&std::fs::read(&file).context(file.display())?);
    }
    // The last element shows that the text is the one in which a leak would appear.
    for (name, text, expected) in [
        (
            "the CLI's output",
            mirror.transcript.take(),
            "sasl.jaas.config=(hidden)",
        ),
        (
            "the node's log",
            destination.processes[0].output_text(),
            "DEBUG",
        ),
        (
            "the metadata log",
            dump_metadata_files(destination.context, data)?,
            "secrets.properties:password}",
        ),
        ("a segment", files, "secrets.properties:password}"),
    ] {
        ensure(text.contains(expected), || {
            format!("{name} lacks `{expected}`")
        })?;
        ensure(!text.contains(PASSWORD), || {
            format!("{name} contains the password")
        })?;
    }
    Ok(())
}

/// A schema registry that ran before the mirror existed serves the source's IDs, and continues them after a promotion.
pub(crate) fn schemas_follow(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let (source_registry, registry) = (reserve_address(context)?, reserve_address(context)?);
    let source = Cluster::kafka(context, KafkaRelease::V4_4, 1)?;
    let mut command = source
        .cli
        .build_command(&["schema-registry", "--listen", &source_registry]);
    let _source_registry = ChildProcess::start(&mut command, &context.path("registry.log"))?;
    let destination = Cluster::start(context, None, 1, |config| {
        config.with_args(&["--schema-registry", &registry])
    })?;
    let get = |path: &str| Client::new(&registry)?.request(&format!("GET {path} HTTP/1.1"), "", "");
    let await_schema = |id: i64, number| {
        retry(|| {
            ensure_contains(
                &get(&format!("/schemas/ids/{id}/schema"))?,
                &[&numbered_avro_schema(number)],
            )
        })
    };
    retry(|| ensure_contains(&get("/subjects")?, &["[]"]))?;

    let first = retry(|| register_schema(&mut None, &source_registry, 1))?;
    let mirror = Mirror::create(&destination, &["--source", &source.cli.address])?;
    await_schema(first, 1)?;
    let rejected = register_schema(&mut None, &registry, 3);
    ensure_contains(&format!("{rejected:?}"), &["read-only until mirror legacy"])?;
    let second = register_schema(&mut None, &source_registry, 2)?;
    await_schema(second, 2)?;
    mirror.run("promote", &[])?;
    for (number, expected) in [(3, second + 1), (2, second), (1, first)] {
        let id = register_schema(&mut None, &registry, number)?;
        ensure(id == expected, || {
            format!("schema {number} has ID {id}, expected {expected}")
        })?;
        await_schema(id, number)?;
    }
    Ok(())
}
