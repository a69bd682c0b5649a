//! Restores a three-node cluster from a real S3 server after all of its disks are deleted, with the guide's commands.

use super::cli_commands::{ensure_contains, thalweg_binary};
use super::metrics::http_get;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::guide_code_blocks::{NumberMatching, check_output, code_blocks};
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::object_store::{ObjectStore, S3Server};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run};
use std::ops::RangeInclusive;
use std::process::Command;

const NODE_CONFIGS: &str = "
    remote.log.storage.system.enable=true
    rsm.config.key.prefix=production/
    rsm.config.encryption.enabled=true
    rsm.config.encryption.key.pair.id=test
    rsm.config.encryption.key.pairs=test
    rlmm.config.remote.log.metadata.topic.num.partitions=3
    thalweg.backup.interval.ms=2000
    default.replication.factor=3
    min.insync.replicas=2
    group.initial.rebalance.delay.ms=0
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
    super.users=User:ANONYMOUS
    inter.broker.listener.name=PLAINTEXT
    sasl.enabled.mechanisms=SCRAM-SHA-512";
const ALICE_CONFIG: &str = r#"
    security.protocol=SASL_PLAINTEXT
    sasl.mechanism=SCRAM-SHA-512
    sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
        username="alice" password="alice-secret-password";"#;
const SETUP: &str = r#"
    thalweg topic create rides -p 2 -c remote.storage.enable=true -c retention.ms=31536000000
    thalweg topic create drivers -p 1 -c cleanup.policy=compact
    thalweg topic create clicks -p 1
    seq 1 1000 | thalweg produce rides -p 0 --transaction
    seq 1001 2000 | thalweg produce rides -p 1
    printf 'ann:berlin\nbo:oslo\nann:rome\n' | thalweg produce drivers -K :
    seq 1 50 | thalweg produce clicks
    echo '"long"' | thalweg schema register fares-key - -t avro
    echo '"double"' | thalweg schema register fares-value - -t avro
    echo alice-secret-password | thalweg user create alice --mechanism SCRAM-SHA-512
    thalweg acl allow alice consume --topic rides --group billing
    thalweg quota set --user alice consumer_byte_rate=5MB"#;
/// Commands that must print the same before the loss and after the restore.
const DESCRIBE: &str = r"
    thalweg acl list | sort
    thalweg quota list
    thalweg user list
    thalweg schema export
    thalweg topic describe rides | grep -o retention.ms=31536000000
    thalweg consume drivers --from earliest -n 3 --format '%o %k %s\n'";

/// The addresses of the cluster, which stay the same when it is replaced.
struct Clients<'a> {
    context: &'a ScenarioContext<'a>,
    bootstrap: String,
    sasl_address: String,
    registry_address: String,
}

pub(super) fn survives_loss_of_all_disks(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no cluster backups".to_owned(),
        ));
    }
    let store = ObjectStore::start(S3Server::DEFAULT, &context.path("store"))?;
    let (plans, clients) = configure_nodes(context, &store)?;
    let (plans, running) = LaunchConfig::start_cluster(plans, context)?;
    std::fs::copy(&plans[0].config, context.path("server.properties"))
        .context("copying the configuration")?;
    clients.run_shell(SETUP)?;
    let (java, librdkafka) = (
        clients.consume_with_java(700)?,
        clients.consume_with_kcat()?,
    );
    clients.run_shell("seq 2001 2500 | thalweg produce rides -p 1")?;
    let described = clients.run_shell(DESCRIBE)?;
    clients.run_guide_section("Check your backups")?;

    running.into_iter().try_for_each(ChildProcess::kill)?;
    plans
        .iter()
        .try_for_each(|plan| std::fs::remove_dir_all(&plan.data).context(plan.data.display()))?;
    let (_, running) = LaunchConfig::start_cluster(plans, context)?;
    clients.await_registry("/subjects", "[]")?;
    let planned = clients.run_shell(
        "thalweg cluster restore --config server.properties --take-over --dry-run -o json",
    )?;
    ensure_contains(&planned, &[r#""end":1500"#])?;
    ensure(
        !clients.run_shell("thalweg topic list")?.contains("rides"),
        || "a dry run created topics".to_owned(),
    )?;
    clients.run_guide_section("Restore a lost cluster")?;

    let restored = clients.run_shell(DESCRIBE)?;
    ensure(restored == described, || {
        format!("before the loss:\n{described}\nafter the restore:\n{restored}")
    })?;
    clients.await_registry("/schemas/ids/2", "double")?;
    clients.run_shell(r#"echo '"int"' | thalweg schema register tips-value - -t avro"#)?;
    clients.await_registry("/schemas/ids/3", "int")?;
    clients.run_shell("seq 2501 3000 | thalweg produce rides -p 0 --transaction")?;
    ensure_each_once(&(java + &clients.consume_with_java(2_300)?), 1..=3_000).context("Java")?;
    ensure_each_once(&(librdkafka + &clients.consume_with_kcat()?), 1..=3_000)
        .context("librdkafka")?;
    running.into_iter().try_for_each(ChildProcess::kill)?;
    store.stop()
}

fn configure_nodes<'a>(
    context: &'a ScenarioContext<'a>,
    store: &ObjectStore,
) -> Result<(Vec<LaunchConfig>, Clients<'a>), TestError> {
    let mut shared = store.node_configs();
    shared.extend(NODE_CONFIGS.split_whitespace().map(str::to_owned));
    shared.extend(["public", "private"].map(|key| {
        let file = workspace_root().join(format!(
            "crates/storage/remote-log/testdata/test-only-{key}.pem"
        ));
        format!(
            "rsm.config.encryption.key.pairs.test.{key}.key.file={}",
            file.display()
        )
    }));
    let addresses =
        [(); 3].map(|()| [(); 2].map(|()| format!("127.0.0.1:{}", context.reserve_port())));
    let mut plans = Vec::new();
    for [sasl, registry] in &addresses {
        let plan = context.launch_config_for(BrokerKind::Thalweg)?;
        let advertised = format!("PLAINTEXT://{},SASL_PLAINTEXT://{sasl}", plan.address());
        let listeners = format!(
            "{advertised},CONTROLLER://{}:{}",
            plan.host, plan.controller_port
        );
        let own = [
            ("listeners", &*listeners),
            ("advertised.listeners", &advertised),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
            ),
            ("thalweg.schema.registry.listen", registry),
        ];
        let configs = shared
            .iter()
            .filter_map(|line| line.split_once('='))
            .chain(own);
        plans.push(configs.fold(plan, |plan, (name, value)| plan.with_config(name, value)));
    }
    let ([[sasl_address, registry_address], ..], bootstrap) = (addresses, plans[0].address());
    Ok((
        plans,
        Clients {
            context,
            bootstrap,
            sasl_address,
            registry_address,
        },
    ))
}

impl Clients<'_> {
    /// Runs a script, and returns its standard output and standard error.
    fn run_shell(&self, script: &str) -> Result<String, TestError> {
        let mut command = Command::new("sh");
        command.args([
            "-ec",
            &format!("exec 2>&1; thalweg() {{ \"$0\" \"$@\"; }}\n{script}"),
        ]);
        command
            .arg(thalweg_binary(self.context)?)
            .env("THALWEG_BOOTSTRAP", &self.bootstrap);
        Ok(run(command.current_dir(&self.context.dir), CLIENT_DEADLINE)?.stdout_text())
    }

    /// Runs the first command in a section of the guide, and compares its output with the block after it.
    fn run_guide_section(&self, section: &str) -> Result<(), TestError> {
        let mut blocks = code_blocks("backup.md")?
            .into_iter()
            .filter(|block| block.section == section);
        let missing = || TestError::Failed(format!("section {section} has no command with output"));
        let (command, shown) = blocks.next().zip(blocks.next()).ok_or_else(missing)?;
        check_output(
            &shown.text,
            &self.run_shell(&command.text)?,
            NumberMatching::Exact,
        )
        .context(shown.location)
    }

    /// Consumes in a group as `alice`, which needs that user's password and ACLs.
    fn consume_with_java(&self, count: usize) -> Result<String, TestError> {
        let config = self.context.path("alice.properties").display().to_string();
        std::fs::write(&config, ALICE_CONFIG).context(&config)?;
        let args = format!(
            "--bootstrap-server {} --topic rides --group billing --from-beginning --isolation-level read_committed \
             --max-messages {count} --timeout-ms 60000 --command-config",
            self.sasl_address
        );
        let args: Vec<&str> = args.split(' ').chain([&*config]).collect();
        self.context.with_shared_jvm(|java| {
            java.run_tool("org.apache.kafka.tools.consumer.ConsoleConsumer", &args)
        })
    }

    /// Consumes to the end in a group.
    fn consume_with_kcat(&self) -> Result<String, TestError> {
        let args = "-e -q -X auto.offset.reset=earliest -X isolation.level=read_uncommitted -G audit rides";
        let mut kcat = Command::new(external_tools::kcat_binary()?);
        Ok(run(
            kcat.args(["-b", &self.bootstrap]).args(args.split(' ')),
            CLIENT_DEADLINE,
        )?
        .stdout_text())
    }

    fn await_registry(&self, path: &str, expected: &str) -> Result<(), TestError> {
        let get = || http_get(&self.registry_address, path);
        let describe = || format!("{path} does not contain {expected}: {:?}", get());
        poll_until(CLIENT_DEADLINE, describe, || {
            Ok(get()
                .is_ok_and(|(_, body)| body.contains(expected))
                .then_some(()))
        })
    }
}

fn ensure_each_once(lines: &str, expected: RangeInclusive<u32>) -> Result<(), TestError> {
    let mut read: Vec<u32> = lines.lines().filter_map(|line| line.parse().ok()).collect();
    read.sort_unstable();
    ensure(read.iter().copied().eq(expected.clone()), || {
        format!("read {} records that are not {expected:?}", read.len())
    })
}
