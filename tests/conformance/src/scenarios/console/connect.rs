//! Tests the console's Kafka Connect pages against a real worker that requires TLS and basic authentication.

use super::super::cli_commands::thalweg_binary;
use super::super::metrics::reserve_address;
use super::browser::Browser;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools::{self, engines};
use conformance::harness::ScenarioContext;
use conformance::java::FAST_STARTUP_FLAGS;
use conformance::node::{BrokerKind, LaunchConfig, Node};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run};
use std::process::Command;

pub(super) const PLAIN_LOGIN_MODULE: &str =
    "org.apache.kafka.common.security.plain.PlainLoginModule required";

pub(crate) fn manages_connectors(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let binary = thalweg_binary(context)?;
    let thalweg = |args: &str| {
        run(
            Command::new(&binary)
                .args(args.split(' '))
                .current_dir(&context.dir),
            CLIENT_DEADLINE,
        )
    };
    thalweg("security init --host localhost --dir certs")?;
    write_file(context, "credentials", "console:worker-password\n")?;
    let (http_port, https_port) = (context.reserve_port(), context.reserve_port());
    // Nothing listens at the first URL, so the console must fail over.
    let settings = [
        (
            "urls",
            format!(
                "http://{},https://localhost:{https_port}",
                reserve_address(context)?
            ),
        ),
        (
            "ca.file",
            context.path("certs/ca.pem").display().to_string(),
        ),
    ];
    let (console, sasl) = (reserve_address(context)?, reserve_address(context)?);
    let node = start_broker(context, &sasl, &console, &settings)?;
    let worker = start_worker(context, &node.address, http_port, https_port)?;
    thalweg(&format!("topic create orders payments -b {}", node.address))?;
    thalweg(&format!(
        "acl allow viewer describe,describe-configs --whole-cluster -b {}",
        node.address
    ))?;

    let login = format!("{PLAIN_LOGIN_MODULE} username=\"admin\" password=\"admin\";");
    let client = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={login}\n"
    );
    write_file(context, "client.properties", &client)?;
    let [(_, urls), (_, ca)] = &settings;
    let connect = format!(
        "--console-connect {urls} --console-connect-ca {ca} --console-connect-credentials credentials"
    );
    let standalone =
        |name, args: String| start_console(context, name, &format!("{connect} {args}"));
    let (read_only_url, read_only) = standalone(
        "read-only",
        format!("-b {} --console-read-only", node.address),
    )?;
    let (masked_url, masked) = standalone(
        "masked",
        format!("-b {} --console-hide orders:value.card", node.address),
    )?;
    let own_console = match node.kind {
        BrokerKind::Thalweg => None,
        BrokerKind::Kafka => Some(standalone(
            "console",
            format!("-b {sasl} --command-config client.properties"),
        )?),
    };
    let base = own_console
        .as_ref()
        .map_or(format!("http://{console}"), |(url, _)| url.clone());
    let (worker_url, dir) = (
        format!("http://127.0.0.1:{http_port}"),
        context.dir.display().to_string(),
    );
    let browser = Browser::start(
        context,
        "connect.mjs",
        &[&base, &read_only_url, &masked_url, &worker_url, &dir],
    )?;
    browser.await_line("stop the worker")?;
    worker.kill()?;
    browser.finish()?;
    check_audit_log(context, own_console.as_ref().map(|(_, process)| process))?;
    own_console
        .map(|(_, process)| process)
        .into_iter()
        .chain([read_only, masked])
        .try_for_each(ChildProcess::kill)?;
    node.stop()
}

pub(super) fn write_file(
    context: &ScenarioContext<'_>,
    name: &str,
    text: &str,
) -> Result<(), TestError> {
    std::fs::write(context.path(name), text).context(name)
}

/// Starts `thalweg console` with space-separated `args`, and returns its URL and process.
pub(super) fn start_console(
    context: &ScenarioContext<'_>,
    name: &str,
    args: &str,
) -> Result<(String, ChildProcess), TestError> {
    let mut command = Command::new(thalweg_binary(context)?);
    command
        .args(["console", "--listen", "127.0.0.1:0"])
        .args(args.split(' '));
    command
        .current_dir(&context.dir)
        .env("XDG_CONFIG_HOME", &context.dir);
    let (process, url) =
        ChildProcess::start_until_ready(&mut command, &context.path(&format!("{name}.log")))?;
    Ok((url, process))
}

/// Returns the config of a broker with a second listener at `sasl`, where each user's password is the user name.
pub(super) fn config_with_sasl_listener(
    context: &ScenarioContext<'_>,
    sasl: &str,
) -> Result<LaunchConfig, TestError> {
    let config = context.launch_config()?.with_config_file();
    let listeners = format!("PLAINTEXT://{},SASL_PLAINTEXT://{sasl}", config.address());
    let controller = format!("CONTROLLER://127.0.0.1:{}", config.controller_port);
    let users = r#"user_admin="admin" user_viewer="viewer" user_guest="guest""#;
    Ok(config
        .with_config("listeners", &format!("{listeners},{controller}"))
        .with_config("advertised.listeners", &listeners)
        .with_config(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
        )
        .with_config("sasl.enabled.mechanisms", "PLAIN")
        .with_config(
            "listener.name.sasl_plaintext.plain.sasl.jaas.config",
            &format!("{PLAIN_LOGIN_MODULE} {users};"),
        ))
}

/// Starts a broker with ACLs, a plaintext listener for the worker, and a SASL listener for the console's users.
fn start_broker(
    context: &ScenarioContext<'_>,
    sasl: &str,
    console: &str,
    connect_settings: &[(&str, String)],
) -> Result<Node, TestError> {
    let mut config = config_with_sasl_listener(context, sasl)?
        .with_config(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_config("super.users", "User:admin;User:ANONYMOUS")
        .with_config("group.initial.rebalance.delay.ms", "0");
    if context.harness.target == BrokerKind::Thalweg {
        config = config
            .with_config("thalweg.console.listen", console)
            .with_config(
                "thalweg.audit.log",
                &context.path("audit.log").display().to_string(),
            )
            .with_config(
                "thalweg.console.connect.basic.auth.user.info",
                "console:worker-password",
            );
        for (name, value) in connect_settings {
            config = config.with_config(&format!("thalweg.console.connect.{name}"), value);
        }
    }
    config.format_storage(context, &[])?;
    config.start(context)
}

fn start_worker(
    context: &ScenarioContext<'_>,
    broker: &str,
    http_port: u16,
    https_port: u16,
) -> Result<ChildProcess, TestError> {
    external_tools::debian_binary("openssl", "version")?;
    let export = "pkcs12 -export -in certs/node-1.pem -out worker.p12 -passout pass:changeit";
    run(
        Command::new("openssl")
            .args(export.split(' '))
            .current_dir(&context.dir),
        CLIENT_DEADLINE,
    )?;
    let auth = "org.apache.kafka.connect.rest.basic.auth.extension";
    write_file(context, "users.properties", "console=worker-password\n")?;
    let jaas = format!(
        "KafkaConnect {{ {auth}.PropertyFileLoginModule required file=\"users.properties\"; }};"
    );
    write_file(context, "jaas.conf", &jaas)?;
    let mut lines = vec![
        format!("bootstrap.servers={broker}\ngroup.id=connect\nplugin.discovery=service_load"),
        format!("listeners=http://127.0.0.1:{http_port},https://localhost:{https_port}\nrest.advertised.listener=http"),
        format!("rest.extension.classes={auth}.BasicAuthSecurityRestExtension"),
        "listeners.https.ssl.keystore.location=worker.p12\nlisteners.https.ssl.keystore.type=PKCS12".to_owned(),
        "listeners.https.ssl.keystore.password=changeit\noffset.storage.partitions=1\nstatus.storage.partitions=1"
            .to_owned(),
    ];
    lines.extend(
        ["key", "value"].map(|part| {
            format!("{part}.converter=org.apache.kafka.connect.storage.StringConverter")
        }),
    );
    let topic =
        |kind| format!("{kind}.storage.topic=connect-{kind}\n{kind}.storage.replication.factor=1");
    lines.extend(["config", "offset", "status"].map(topic));
    write_file(context, "worker.properties", &lines.join("\n"))?;
    let jars = |name| engines::jars(name).map(|dir| format!("{}/*", dir.display()));
    let class_path = [
        jars("connect")?,
        jars("connect-file")?,
        jars("connect-console")?,
    ]
    .join(":");
    let mut command = Command::new("java");
    command.args(FAST_STARTUP_FLAGS).args([
        "-Xmx512m",
        "-Djava.security.auth.login.config=jaas.conf",
        "-cp",
        &class_path,
    ]);
    command.arg(format!(
        "-Dlog4j2.configurationFile={}",
        engines::manifest("log4j2.properties").display()
    ));
    command
        .args([
            "org.apache.kafka.connect.cli.ConnectDistributed",
            "worker.properties",
        ])
        .current_dir(&context.dir);
    ChildProcess::start(&mut command, &context.path("worker.log"))
}

/// Checks that changes are recorded under their user: in the node's audit log, or in the log of a standalone console.
fn check_audit_log(
    context: &ScenarioContext<'_>,
    standalone: Option<&ChildProcess>,
) -> Result<(), TestError> {
    let read = || match standalone {
        Some(console) => console.output_text(),
        None => std::fs::read_to_string(context.path("audit.log")).unwrap_or_default(),
    };
    let changes = [
        "CreateConnector",
        "AlterConnectorConfig",
        "PauseConnector",
        "ResumeConnector",
        "DeleteConnector",
    ];
    let allowed = changes.map(|api| [api, "User:admin", "orders-import", "true"]);
    for words in
        allowed
            .into_iter()
            .chain([["PauseConnector", "User:viewer", "orders-export", "false"]])
    {
        let is_logged = || {
            Ok(read()
                .lines()
                .any(|line| words.iter().all(|word| line.contains(word)))
                .then_some(()))
        };
        poll_until(
            CLIENT_DEADLINE,
            || format!("no line with {words:?} in {}", read()),
            is_logged,
        )?;
    }
    ensure(!read().contains("swordfish"), || {
        "a connector's secret was logged".to_owned()
    })
}
