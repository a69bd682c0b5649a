//! Runs the commands of the guide's mirroring pages between two nodes.

use crate::scenarios::cli_commands::{Cli, thalweg_binary};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::guide_code_blocks::code_blocks;
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, poll_until, run};
use std::process::Command;

pub(super) const PAGES: [&str; 3] = ["mirroring.md", "migrate-mirror.md", "disaster-recovery.md"];
const PASSWORD: &str = "password-of-the-mirror";

pub(crate) fn commands_work(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "the guide only applies to Thalweg".to_owned(),
        ));
    }
    let (binary, secrets) = (
        thalweg_binary(context)?,
        context.path("secrets").display().to_string(),
    );
    run(
        Command::new(&binary).args(["security", "init", "--host", "localhost", "--dir", &secrets]),
        CLIENT_DEADLINE,
    )?;
    let tls_port = context.reserve_port();
    let source = source_config(context, &secrets, tls_port)?;
    source.format_storage(context, &[])?;
    let nodes = [
        source.start(context)?,
        destination_config(context, &secrets)?.start(context)?,
    ];
    let [source, destination] = nodes.each_ref().map(|node| Cli {
        binary: binary.clone(),
        address: node.address.clone(),
    });
    let thalweg = |cli: &Cli, line: &str| {
        let line = line
            .replace("kafka.example.com:9093", &format!("localhost:{tls_port}"))
            .replace("kafka.example.com:9092", &source.address)
            .replace("primary.example.com:9092", &source.address)
            .replace("standby.example.com:9092", &destination.address);
        let mut command = cli.build_command(&line.split(' ').collect::<Vec<_>>());
        run(command.current_dir(&context.dir), CLIENT_DEADLINE).map(|output| output.stdout_text())
    };
    let produce = |cli: &Cli, value: &str| {
        let line = format!("echo {value} | \"$0\" produce orders -b {}", cli.address);
        run(
            super::fail_fast_shell_command(&line).arg(&binary),
            CLIENT_DEADLINE,
        )
        .map(drop)
    };
    let await_values = |cli: &Cli, values: &str| {
        let has_values = || {
            Ok(thalweg(cli, "consume orders")
                .is_ok_and(|found| found == values)
                .then_some(()))
        };
        poll_until(
            CLIENT_DEADLINE,
            || format!("orders at {} does not have {values:?}", cli.address),
            has_values,
        )
    };
    let run_on_destination = |lines: &[&String]| {
        lines.iter().try_for_each(|line| {
            thalweg(&destination, line).and_then(|_| await_values(&destination, "1\n"))
        })
    };
    std::fs::write(context.path("password"), PASSWORD).context("password")?;
    thalweg(&source, "user create mirror --password-file password")?;
    thalweg(&source, "topic create orders --partitions 1")?;
    produce(&source, "1")?;

    let [create, describe, verify, create_secured] = commands_of(PAGES[0])?;
    for create in [create, create_secured] {
        run_on_destination(&[&create, &describe, &verify])?;
        thalweg(&destination, "mirror delete legacy --delete-topics --yes")?;
    }

    run_on_destination(&commands_of::<4>(PAGES[1])?.each_ref())?;
    thalweg(&destination, "mirror delete legacy")?;
    produce(&destination, "2")?;
    thalweg(&destination, "topic delete orders --yes")?;

    let [create, fail_over, fail_back] = commands_of(PAGES[2])?;
    run_on_destination(&[&create, &fail_over])?;
    produce(&source, "lost")?;
    produce(&destination, "2")?;
    thalweg(&source, &fail_back)?;
    thalweg(&source, "mirror promote return")?;
    thalweg(&destination, "mirror delete standby")?;
    thalweg(&destination, &format!("{create} --failback --yes"))?;
    produce(&source, "3")?;
    await_values(&source, "1\n2\n3\n")?;
    await_values(&destination, "1\n2\n3\n")?;
    nodes.into_iter().try_for_each(|node| node.stop())
}

/// Returns the arguments of a page's commands. Fails unless there are `N`, so that a new one cannot stay untested.
fn commands_of<const N: usize>(page: &str) -> Result<[String; N], TestError> {
    // `code_blocks` omits the blocks inside numbered steps.
    let text =
        std::fs::read_to_string(workspace_root().join("docs/book").join(page)).context(page)?;
    let commands = text
        .lines()
        .filter_map(|line| line.trim_start_matches(['$', ' ']).strip_prefix("thalweg "));
    let commands: Vec<String> = commands.map(str::to_owned).collect();
    commands.try_into().or_else(|found| {
        fail(format!(
            "expected {N} commands in {page}, but found {found:?}"
        ))
    })
}

fn source_config(
    context: &ScenarioContext<'_>,
    secrets: &str,
    tls_port: u16,
) -> Result<LaunchConfig, TestError> {
    let config = context.launch_config()?.with_config_file();
    let (plaintext, controller) = (
        format!("PLAINTEXT://{}", config.address()),
        config.controller_port,
    );
    let listeners =
        format!("{plaintext},SASL_SSL://127.0.0.1:{tls_port},CONTROLLER://127.0.0.1:{controller}");
    Ok(config
        .with_config("listeners", &listeners)
        .with_config(
            "advertised.listeners",
            &format!("{plaintext},SASL_SSL://localhost:{tls_port}"),
        )
        .with_config(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL",
        )
        .with_config("ssl.keystore.type", "PEM")
        .with_config("ssl.keystore.location", &format!("{secrets}/node-1.pem"))
        .with_config("sasl.enabled.mechanisms", "SCRAM-SHA-512"))
}

/// Returns a config with the guide's config provider, and writes the files that the guide's secured mirror needs.
fn destination_config(
    context: &ScenarioContext<'_>,
    secrets: &str,
) -> Result<LaunchConfig, TestError> {
    let blocks = code_blocks(PAGES[0])?
        .into_iter()
        .filter(|block| block.info_string == "properties");
    let texts: Vec<String> = blocks
        .map(|block| block.text.replace("/etc/thalweg/mirrors", secrets))
        .collect();
    ensure(texts.len() == 2, || {
        format!("expected the configs of a broker and of a mirror, but found {texts:?}")
    })?;
    std::fs::write(context.path("source.properties"), &texts[1]).context("source.properties")?;
    std::fs::write(
        format!("{secrets}/source.properties"),
        format!("password={PASSWORD}\n"),
    )
    .context(secrets)?;
    std::fs::copy(
        format!("{secrets}/ca.pem"),
        format!("{secrets}/source-ca.pem"),
    )
    .context(secrets)?;
    let settings = texts[0].lines().filter_map(|line| line.split_once('='));
    Ok(
        settings.fold(context.launch_config()?, |config, (name, value)| {
            config.with_config(name, value)
        }),
    )
}
