//! Tiered storage against real S3-compatible servers and an emulator of Azure. In the regular tests, a proxy in front
//! of S3 rejects requests and aborts uploads midway.

use super::cli_commands::{Cli, thalweg_binary};
use crate::clients::consume_with_java_console;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, single_node_command};
use conformance::object_store::{ObjectStore, S3Server};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run, run_unchecked};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The number of 1 KB records: four segments, each uploaded in two parts.
const RECORD_COUNT: usize = 24_000;
const SEGMENT_BYTES: u64 = 6_000_000;
/// A very long topic name. Apache Kafka fails to upload this topic's segments if its remote storage plugin records
/// object locations, because the name is too long. Thalweg must upload them.
const TOPIC: &str = "rides-of-all-cities-and-of-all-the-companies-that-we-have-bought-since-2019";
const AZURE_CONTAINER: &str = "thalweg-tiers";
const SMALLEST_S3_PARTS: &str = "rsm.config.storage.s3.multipart.upload.part.size=5242880";
/// The number of bytes that the proxy forwards at a time when it fragments requests.
const FRAGMENT_BYTES: usize = 500;
/// Azurite's default account. Its key is published in the Azurite manual.
const AZURITE_ACCOUNT: &str = "devstoreaccount1";
const AZURITE_ACCOUNT_KEY: &str =
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

/// Tests tiered storage with an S3 store that often fails. All written records must be readable, including after the
/// topic is deleted and restored. At the end, no objects may remain in the store.
pub(super) fn works_with_flaky_s3(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let store = ObjectStore::start(S3Server::DEFAULT, &context.path("store"))?;
    let proxy = FaultyProxy::start(store.port())?;
    let mut node = store.node_configs_for_endpoint(&format!("http://127.0.0.1:{}", proxy.port));
    node.push(SMALLEST_S3_PARTS.to_owned());
    check_tiered_topic(context, &node, &|| store.object_count())?;
    store.stop()
}

/// Tests `thalweg doctor` and tiered storage with an S3-compatible server.
pub(super) fn works_with(context: &ScenarioContext<'_>, server: S3Server) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let store = ObjectStore::start(server, &context.path("store"))?;
    let mut node = store.node_configs();
    node.extend([SMALLEST_S3_PARTS, "rsm.config.key.prefix=cluster-a/tiers-"].map(str::to_owned));
    for (config, expected) in [
        ("rsm.config.storage.aws.checksum.check.enabled=false", None),
        ("rsm.config.storage.aws.checksum.check.enabled=true", None),
        (
            "rsm.config.storage.aws.secret.access.key=wrong",
            Some("403 Forbidden"),
        ),
    ] {
        let found = doctor_store_error(context, &[&node[..], &[config.to_owned()]].concat())?;
        let is_expected = match (&found, expected) {
            (Some(found), Some(expected)) => found.contains(expected),
            (found, expected) => found.is_none() && expected.is_none(),
        };
        ensure(is_expected, || {
            format!("with {config}, doctor reported {found:?} instead of {expected:?}")
        })?;
    }
    check_tiered_topic(context, &node, &|| store.object_count())?;
    store.stop()
}

/// Returns the error that `thalweg doctor` reports for the store of a node that has these configs and is not running.
fn doctor_store_error(
    context: &ScenarioContext<'_>,
    store: &[String],
) -> Result<Option<String>, TestError> {
    let (file, address) = (
        context.path("server.properties"),
        format!("127.0.0.1:{}", context.reserve_port()),
    );
    let text = format!(
        "process.roles=broker\nnode.id=1\nlisteners=PLAINTEXT://{address}\ncontroller.listener.names=CONTROLLER\n\
         controller.quorum.bootstrap.servers=127.0.0.1:1\nlog.dirs={}\nremote.log.storage.system.enable=true\n{}\n",
        context.dir.display(),
        store.join("\n")
    );
    std::fs::write(&file, text).context(file.display())?;
    let cli = Cli {
        binary: thalweg_binary(context)?,
        address,
    };
    let mut doctor = cli.build_command(&["doctor", "--timeout", "1", "--config"]);
    let output = run_unchecked(doctor.arg(&file), CLIENT_DEADLINE)?;
    let text = output.stdout_text();
    ensure(text.contains("error: address"), || {
        format!("doctor did not finish: {text}{}", output.stderr)
    })?;
    Ok(text
        .lines()
        .find(|line| line.starts_with("error: object store"))
        .map(str::to_owned))
}

pub(super) fn works_with_azure(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    skip_unless_thalweg(context)?;
    let (script, port) = (
        external_tools::azurite_script()?,
        context.reserve_port().to_string(),
    );
    let mut command = Command::new("node");
    command.arg(script).args([
        "--silent",
        "--disableTelemetry",
        "--skipApiVersionCheck",
        "--disableProductStyleUrl",
        "--blobPort",
        &port,
    ]);
    let azure = ChildProcess::start(
        command.arg("--location").arg(context.path("azurite")),
        &context.path("azurite.log"),
    )?;
    await_port(
        port.parse()
            .map_err(|_| TestError::Failed("the port is not a number".to_owned()))?,
    )?;
    let url = format!("http://127.0.0.1:{port}/{AZURITE_ACCOUNT}");
    let request = |action: &str| {
        let mut command = Command::new(external_tools::system_python()?);
        command
            .arg(external_tools::manifests_dir().join("stores/azure.py"))
            .args([
                &url,
                AZURITE_ACCOUNT,
                AZURITE_ACCOUNT_KEY,
                AZURE_CONTAINER,
                action,
            ]);
        run(&mut command, CLIENT_DEADLINE).map(|output| output.stdout_text())
    };
    request("make")?;
    let node = [
        "rsm.config.storage.backend.class=AzureBlobStorage".to_owned(),
        format!("rsm.config.storage.azure.container.name={AZURE_CONTAINER}"),
        format!(
            "rsm.config.storage.azure.connection.string=AccountName={AZURITE_ACCOUNT};AccountKey={AZURITE_ACCOUNT_KEY};BlobEndpoint={url}"
        ),
        "rsm.config.storage.azure.upload.block.size=5242880".to_owned(),
    ];
    check_tiered_topic(context, &node, &|| Ok(request("list")?.lines().count()))?;
    azure.kill()
}

fn skip_unless_thalweg(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    match context.harness.target {
        BrokerKind::Kafka => Err(TestError::Skipped(
            "Apache Kafka ships without a remote storage plugin".to_owned(),
        )),
        BrokerKind::Thalweg => Ok(()),
    }
}

fn await_port(port: u16) -> Result<(), TestError> {
    let connect = || Ok(TcpStream::connect(("127.0.0.1", port)).ok().map(drop));
    poll_until(
        CLIENT_DEADLINE,
        || format!("nothing listens on port {port}"),
        connect,
    )
}

/// Produces, waits until the local disk is nearly empty, and consumes. Then deletes and restores the topic, and
/// consumes again.
fn check_tiered_topic(
    context: &ScenarioContext<'_>,
    store: &[String],
    objects: &dyn Fn() -> Result<usize, TestError>,
) -> Result<(), TestError> {
    let exe = thalweg_binary(context)?;
    let mut command = single_node_command(&exe, &context.dir);
    let configs = [
        "remote.log.storage.system.enable=true",
        "rlmm.config.remote.log.metadata.topic.num.partitions=1",
        "rlmm.config.remote.log.metadata.topic.replication.factor=1",
        "remote.log.manager.task.interval.ms=100",
        "log.retention.check.interval.ms=100",
        "log.segment.delete.delay.ms=100",
    ];
    for config in configs.into_iter().chain(store.iter().map(String::as_str)) {
        command.args(["--set", config]);
    }
    let (node, address) = ChildProcess::start_until_ready(&mut command, &context.path("node.log"))?;
    let cli = Cli {
        binary: exe,
        address,
    };
    let segment = format!("segment.bytes={SEGMENT_BYTES}");
    let tiered = [
        "-c",
        "remote.storage.enable=true",
        "-c",
        "local.retention.bytes=1",
        "-c",
        &segment,
    ];
    cli.run_for_stdout(&[&["topic", "create", TOPIC, "-p", "1"][..], &tiered].concat())?;
    let lines = |range: std::ops::Range<usize>| {
        range
            .map(|number| format!("{number:0>1000}\n"))
            .collect::<String>()
    };
    let file = context.path("records.txt");
    std::fs::write(&file, lines(0..RECORD_COUNT)).context(file.display())?;
    cli.run_with_stdin(&["produce", TOPIC], &file)?;
    await_local_segments_deleted(&context.dir.join("data").join(format!("{TOPIC}-0")))?;
    let read = |count: usize| {
        cli.run_for_stdout(&[
            "consume",
            TOPIC,
            "--from",
            "earliest",
            "-n",
            &count.to_string(),
            "--format",
            "%s\\n",
        ])
    };
    let same = |text: &str, count| {
        ensure(text.trim_end() == lines(0..count).trim_end(), || {
            format!(
                "wrote {count} records, but read {} bytes that do not match",
                text.len()
            )
        })
    };
    same(&read(RECORD_COUNT)?, RECORD_COUNT)?;
    same(
        &String::from_utf8_lossy(&consume_with_java_console(
            context,
            &cli.address,
            TOPIC,
            RECORD_COUNT,
        )?),
        RECORD_COUNT,
    )
    .context("Java")?;
    let mut kcat = Command::new(external_tools::kcat_binary()?);
    kcat.args([
        "-b",
        &cli.address,
        "-t",
        TOPIC,
        "-C",
        "-e",
        "-q",
        "-o",
        "beginning",
    ]);
    same(
        &run(&mut kcat, CLIENT_DEADLINE)?.stdout_text(),
        RECORD_COUNT,
    )
    .context("librdkafka")?;
    cli.run_for_stdout(&["topic", "delete", TOPIC])?;
    let deleted = cli.run_for_stdout(&["topic", "list", "--deleted"])?;
    ensure(deleted.contains(TOPIC), || {
        format!("unexpected list of deleted topics: {deleted}")
    })?;
    let back = cli.run_for_stdout(&["topic", "undelete", TOPIC])?;
    ensure(
        back.contains(&format!("restored topic {TOPIC} with 1 partition,")),
        || back,
    )?;
    let described = cli.run_for_stdout(&["topic", "describe", TOPIC])?;
    ensure(
        described.contains(&segment) && !described.contains("thalweg.remote.log.restore.source"),
        || described,
    )?;
    let end = cli.run_for_stdout(&["topic", "offsets", TOPIC, "-o", "json"])?;
    let end: serde_json::Value = serde_json::from_str(end.lines().next().unwrap_or_default())
        .map_err(|error| TestError::Failed(format!("{error}: {end}")))?;
    let count = end["end"]
        .as_u64()
        .and_then(|end| usize::try_from(end).ok())
        .unwrap_or(0);
    ensure(count * 1_000 > 2 * SEGMENT_BYTES as usize, || {
        format!("only {count} records were restored: {end}")
    })?;
    same(&read(count)?, count)?;
    cli.run_for_stdout(&[
        "config",
        "set",
        "--broker",
        "default",
        "thalweg.remote.log.deleted.topic.retention.ms=0",
    ])?;
    cli.run_for_stdout(&["topic", "delete", TOPIC])?;
    poll_until(
        CLIENT_DEADLINE,
        || "objects are left in the store".to_owned(),
        || Ok((objects()? == 0).then_some(())),
    )?;
    node.terminate(CLIENT_DEADLINE).map(drop)
}

/// Waits until a partition's only local segments are the active one and one being uploaded.
fn await_local_segments_deleted(dir: &Path) -> Result<(), TestError> {
    let is_small = || {
        let files = std::fs::read_dir(dir).context(dir.display())?.flatten();
        let logs = files.filter(|file| file.file_name().to_string_lossy().ends_with(".log"));
        Ok((logs.count() <= 2).then_some(()))
    };
    poll_until(
        CLIENT_DEADLINE,
        || {
            format!(
                "{} still has local copies of uploaded segments",
                dir.display()
            )
        },
        is_small,
    )
}

/// An HTTP proxy that injects a [`ConnectionFault`] into most connections. It runs until this value is dropped.
struct FaultyProxy {
    port: u16,
    stopping: Arc<AtomicBool>,
}

impl FaultyProxy {
    fn start(server: u16) -> Result<FaultyProxy, TestError> {
        let listener = TcpListener::bind("127.0.0.1:0").context("binding the proxy listener")?;
        let port = listener
            .local_addr()
            .context("binding the proxy listener")?
            .port();
        let stopping = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&stopping);
        let serve = move || {
            for (number, client) in (0_usize..).zip(listener.incoming().map_while(Result::ok)) {
                if ends.load(Ordering::Relaxed) {
                    return;
                }
                let fault = [
                    ConnectionFault::Respond503,
                    ConnectionFault::CloseAfter(200_000),
                    ConnectionFault::ForwardInFragments,
                    ConnectionFault::CloseAfter(6_000_000),
                ][number % 4];
                // If the connection cannot be forwarded, it closes, which is fine.
                drop(
                    std::thread::Builder::new()
                        .name("proxy".to_owned())
                        .spawn(move || forward(client, server, fault)),
                );
            }
        };
        std::thread::Builder::new()
            .name("proxy".to_owned())
            .spawn(serve)
            .context("starting the proxy thread")?;
        Ok(FaultyProxy { port, stopping })
    }
}

impl Drop for FaultyProxy {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        // This connection only serves to wake the accept thread. If connecting fails, that thread has already exited.
        drop(TcpStream::connect(("127.0.0.1", self.port)));
    }
}

/// The fault injected into a connection.
#[derive(Clone, Copy)]
enum ConnectionFault {
    /// Respond with 503, as if the store were busy.
    Respond503,
    /// Close the connection after this many request bytes.
    CloseAfter(usize),
    /// Forward requests in many small fragments.
    ForwardInFragments,
}

fn forward(mut client: TcpStream, port: u16, fault: ConnectionFault) -> std::io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    if matches!(fault, ConnectionFault::Respond503) {
        let _bytes_read = client.read(&mut buffer)?;
        let busy = "HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        return client.write_all(busy.as_bytes());
    }
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let (mut responses, mut back) = (server.try_clone()?, client.try_clone()?);
    let answering = std::thread::Builder::new()
        .name("responses".to_owned())
        .spawn(move || {
            let _ended = std::io::copy(&mut responses, &mut back);
            back.shutdown(Shutdown::Both)
        })?;
    let mut passed = 0;
    loop {
        let read = client.read(&mut buffer).unwrap_or(0);
        passed += read;
        if read == 0 || matches!(fault, ConnectionFault::CloseAfter(bytes) if passed > bytes) {
            break;
        }
        let chunk = if matches!(fault, ConnectionFault::ForwardInFragments) {
            FRAGMENT_BYTES
        } else {
            read
        };
        if buffer[..read]
            .chunks(chunk)
            .any(|chunk| server.write_all(chunk).is_err())
        {
            break;
        }
    }
    drop((
        client.shutdown(Shutdown::Both),
        server.shutdown(Shutdown::Both),
    ));
    answering
        .join()
        .map_err(|_| std::io::Error::other("a thread panicked"))?
}
