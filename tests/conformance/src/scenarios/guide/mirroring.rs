//! Runs the commands of the guide's mirroring pages between two nodes.

use crate::scenarios::cli_commands::{Cli, ensure_contains, thalweg_binary};
use crate::scenarios::mirroring::cluster::retry;
use conformance::error::{ErrorContext, TestError, fail};
use conformance::guide_code_blocks::code_blocks;
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, poll_until, run};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

pub(super) const PAGES: [&str; 3] = ["mirroring.md", "migrate-mirror.md", "disaster-recovery.md"];
pub(in crate::scenarios) const PASSWORD: &str = "password-of-the-mirror";

/// The commands of `migrate-mirror.md`, without `thalweg`. Those for some topics select `payments`.
pub(in crate::scenarios) struct MigrationCommands {
    pub(in crate::scenarios) create: String,
    pub(in crate::scenarios) list: String,
    pub(in crate::scenarios) verify: String,
    fence: String,
    pub(in crate::scenarios) promote: String,
    pub(in crate::scenarios) verify_topics: String,
    pub(in crate::scenarios) fence_topics: String,
    pub(in crate::scenarios) promote_topics: String,
}

impl MigrationCommands {
    pub(in crate::scenarios) fn read() -> Result<MigrationCommands, TestError> {
        let [
            create,
            list,
            verify,
            fence,
            promote,
            verify_topics,
            fence_topics,
            promote_topics,
        ] = commands_of(PAGES[1])?;

        Ok(MigrationCommands {
            create,
            list,
            verify,
            fence,
            promote,
            verify_topics,
            fence_topics,
            promote_topics,
        })
    }
}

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
    let source = with_tls_listener(context.launch_config()?, &secrets, tls_port);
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
        retry(|| {
            let preview = thalweg(
                &destination,
                "mirror delete legacy --delete-topics --dry-run",
            )?;
            ensure_contains(&preview, &["would remove 1 record"])
        })?;
        thalweg(&destination, "mirror delete legacy --delete-topics --yes")?;
    }

    let migration = MigrationCommands::read()?;
    thalweg(&source, "topic create payments --partitions 1")?;
    run_on_destination(&[
        &migration.create,
        &migration.list,
        &migration.verify,
        &migration.verify_topics,
        &migration.fence_topics,
        &migration.promote_topics,
        &migration.fence,
        &migration.promote,
    ])?;
    thalweg(&destination, "mirror delete legacy")?;
    produce(&destination, "2")?;
    thalweg(&destination, "topic delete orders payments --yes")?;
    thalweg(&source, "topic delete payments --yes")?;

    let [create, fail_over, preview, fail_back] = commands_of(PAGES[2])?;
    run_on_destination(&[&create, &fail_over])?;
    produce(&source, "lost")?;
    produce(&destination, "2")?;
    ensure_contains(&thalweg(&source, &preview)?, &["remove 1 record"])?;
    await_values(&source, "1\nlost\n")?;
    thalweg(&source, "user delete mirror")?;
    ensure_contains(&thalweg(&source, &fail_back)?, &["removes 1 record"])?;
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

/// Adds a listener for SASL_SSL with SCRAM-SHA-512, whose certificate `thalweg security init` has put in `secrets`.
pub(in crate::scenarios) fn with_tls_listener(
    config: LaunchConfig,
    secrets: &str,
    tls_port: u16,
) -> LaunchConfig {
    let plaintext = format!("PLAINTEXT://{}", config.address());
    let controller = format!("CONTROLLER://127.0.0.1:{}", config.controller_port);

    let listeners = format!("{plaintext},SASL_SSL://127.0.0.1:{tls_port},{controller}");
    let advertised = format!("{plaintext},SASL_SSL://localhost:{tls_port}");
    let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL";

    config
        .with_config_file()
        .with_config("listeners", &listeners)
        .with_config("advertised.listeners", &advertised)
        .with_config("listener.security.protocol.map", protocols)
        .with_config("ssl.keystore.type", "PEM")
        .with_config("ssl.keystore.location", &format!("{secrets}/node-1.pem"))
        .with_config("sasl.enabled.mechanisms", "SCRAM-SHA-512")
}

fn destination_config(
    context: &ScenarioContext<'_>,
    secrets: &str,
) -> Result<LaunchConfig, TestError> {
    let mut config = context.launch_config()?;

    for (name, value) in prepare_secured_mirror(context, secrets)? {
        config = config.with_config(&name, &value);
    }
    Ok(config)
}

/// Writes the files that the guide's secured mirror needs. Returns the broker configs of the guide's config provider.
pub(in crate::scenarios) fn prepare_secured_mirror(
    context: &ScenarioContext<'_>,
    secrets: &str,
) -> Result<BTreeMap<String, String>, TestError> {
    let mut texts = Vec::new();
    for block in code_blocks(PAGES[0])? {
        if block.info_string == "properties" {
            texts.push(block.text.replace("/etc/thalweg/mirrors", secrets));
        }
    }

    let [broker_text, mirror_text] = &texts[..] else {
        return fail(format!(
            "expected the configs of a broker and of a mirror, but found {texts:?}"
        ));
    };

    let dir = Path::new(secrets);
    let password_text = format!("password={PASSWORD}\n");
    std::fs::write(context.path("source.properties"), mirror_text).context("source.properties")?;
    std::fs::write(dir.join("source.properties"), password_text).context(secrets)?;
    std::fs::copy(dir.join("ca.pem"), dir.join("source-ca.pem")).context(secrets)?;

    let mut settings = BTreeMap::new();
    for line in broker_text.lines() {
        if let Some((name, value)) = line.split_once('=') {
            settings.insert(name.to_owned(), value.to_owned());
        }
    }
    Ok(settings)
}
