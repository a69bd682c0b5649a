//! Tiered storage against third-party emulators of S3 and Azure. A proxy in front of S3 rejects requests and aborts
//! uploads midway.

use super::commands::{Cli, program};
use crate::clients::java_console;
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::Kind;
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, run, until};
use conformance::rig::ScenarioContext;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The number of 1 KB records: four segments, each uploaded in two parts.
const RECORDS: usize = 24_000;
const SEGMENT_BYTES: u64 = 6_000_000;
/// A topic name so long that Apache Kafka, whose plugin records the object locations, would upload none of its
/// segments.
const TOPIC: &str = "rides-of-all-cities-and-of-all-the-companies-that-we-have-bought-since-2019";
const STORE: &str = "thalweg-tiers";
/// The number of bytes that the proxy forwards at a time when it fragments requests.
const PIECE_BYTES: usize = 500;
/// Azurite's default account. Its key is published in the Azurite manual.
const ACCOUNT: &str = "devstoreaccount1";
const KEY: &str = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

/// All written records can be read, also after the topic is deleted and restored. In the end, no objects remain.
pub(super) fn over_a_failing_s3(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    ours(scene)?;
    let (python, port) = (peers::moto()?, scene.port());
    let mut command = Command::new(python);
    command.args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &port.to_string()]);
    let s3 = Running::start(&mut command, &scene.path("moto.log"))?;
    await_port(port)?;
    let url = format!("http://127.0.0.1:{port}/{STORE}");
    run(Command::new("curl").args(["-sSf", "-X", "PUT", &url]), CLIENT_DEADLINE)?;
    let proxy = FaultyProxy::start(port)?;
    let node = [
        "rsm.config.storage.backend.class=S3Storage".to_owned(),
        format!("rsm.config.storage.s3.bucket.name={STORE}"),
        format!("rsm.config.storage.s3.endpoint.url=http://127.0.0.1:{}", proxy.port),
        "rsm.config.storage.s3.path.style.access.enabled=true".to_owned(),
        "rsm.config.storage.s3.region=us-east-1".to_owned(),
        "rsm.config.storage.s3.multipart.upload.part.size=5242880".to_owned(),
        "rsm.config.storage.aws.access.key.id=id".to_owned(),
        "rsm.config.storage.aws.secret.access.key=secret".to_owned(),
    ];
    let objects = || {
        let said = run(Command::new("curl").args(["-sSf", &format!("{url}?list-type=2")]), CLIENT_DEADLINE)?;
        Ok(said.text().matches("<Key>").count())
    };
    work(scene, &node, &objects)?;
    s3.kill()
}

pub(super) fn in_azure(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    ours(scene)?;
    let (script, port) = (peers::azurite()?, scene.port().to_string());
    let mut command = Command::new("node");
    command.arg(script).args([
        "--silent",
        "--disableTelemetry",
        "--skipApiVersionCheck",
        "--disableProductStyleUrl",
        "--blobPort",
        &port,
    ]);
    let azure = Running::start(command.arg("--location").arg(scene.path("azurite")), &scene.path("azurite.log"))?;
    await_port(port.parse().map_err(|_| Fault::Failed("a port is a number".to_owned()))?)?;
    let url = format!("http://127.0.0.1:{port}/{ACCOUNT}");
    let ask = |what: &str| {
        let mut command = Command::new(peers::plain_python()?);
        command.arg(peers::manifests().join("stores/azure.py")).args([&url, ACCOUNT, KEY, STORE, what]);
        run(&mut command, CLIENT_DEADLINE).map(|said| said.text())
    };
    ask("make")?;
    let node = [
        "rsm.config.storage.backend.class=AzureBlobStorage".to_owned(),
        format!("rsm.config.storage.azure.container.name={STORE}"),
        format!("rsm.config.storage.azure.connection.string=AccountName={ACCOUNT};AccountKey={KEY};BlobEndpoint={url}"),
        "rsm.config.storage.azure.upload.block.size=5242880".to_owned(),
    ];
    work(scene, &node, &|| Ok(ask("list")?.lines().count()))?;
    azure.kill()
}

fn ours(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    match scene.rig.target {
        Kind::Kafka => Err(Fault::Skipped("Apache Kafka comes without a store".to_owned())),
        Kind::Thalweg => Ok(()),
    }
}

fn await_port(port: u16) -> Result<(), Fault> {
    let connect = || Ok(TcpStream::connect(("127.0.0.1", port)).ok().map(drop));
    until(CLIENT_DEADLINE, || format!("nothing listens on port {port}"), connect)
}

/// Produces, waits until the local disk is nearly empty, and consumes. Then deletes and restores the topic, and
/// consumes again.
fn work(
    scene: &ScenarioContext<'_>,
    store: &[String],
    objects: &dyn Fn() -> Result<usize, Fault>,
) -> Result<(), Fault> {
    let program = program(scene)?;
    let mut command = Command::new(&program);
    command.args(["server", "--data", "data", "--listen", "127.0.0.1:0"]).current_dir(&scene.folder);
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
    let node = Running::start(&mut command, &scene.path("node.log"))?;
    let address = node.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
    let cli = Cli { program, address };
    let segment = format!("segment.bytes={SEGMENT_BYTES}");
    let tiered = ["-c", "remote.storage.enable=true", "-c", "local.retention.bytes=1", "-c", &segment];
    cli.text(&[&["topic", "create", TOPIC, "-p", "1"][..], &tiered].concat())?;
    let lines = |range: std::ops::Range<usize>| range.map(|number| format!("{number:0>1000}\n")).collect::<String>();
    let file = scene.path("records.txt");
    std::fs::write(&file, lines(0..RECORDS)).during(file.display())?;
    cli.fed(&["produce", TOPIC], &file)?;
    await_small(&scene.folder.join("data").join(format!("{TOPIC}-0")))?;
    let read = |count: usize| {
        cli.text(&["consume", TOPIC, "--from", "earliest", "-n", &count.to_string(), "--format", "%s\\n"])
    };
    let same = |text: &str, count| {
        ensure(text.trim_end() == lines(0..count).trim_end(), || {
            format!("{count} records were written, and {} bytes read", text.len())
        })
    };
    same(&read(RECORDS)?, RECORDS)?;
    same(&String::from_utf8_lossy(&java_console(scene, &cli.address, TOPIC, RECORDS)?), RECORDS).during("Java")?;
    let mut kcat = Command::new(peers::kcat()?);
    kcat.args(["-b", &cli.address, "-t", TOPIC, "-C", "-e", "-q", "-o", "beginning"]);
    same(&run(&mut kcat, CLIENT_DEADLINE)?.text(), RECORDS).during("librdkafka")?;
    cli.text(&["topic", "delete", TOPIC])?;
    let deleted = cli.text(&["topic", "list", "--deleted"])?;
    ensure(deleted.contains(TOPIC), || format!("the deleted topics are {deleted}"))?;
    let back = cli.text(&["topic", "undelete", TOPIC])?;
    ensure(back.contains("is back with 1 partitions"), || back)?;
    let described = cli.text(&["topic", "describe", TOPIC])?;
    ensure(described.contains(&segment) && !described.contains("thalweg.tiers.origin"), || described)?;
    let end = cli.text(&["topic", "offsets", TOPIC, "-o", "json"])?;
    let end: serde_json::Value = serde_json::from_str(end.lines().next().unwrap_or_default())
        .map_err(|error| Fault::Failed(format!("{error}: {end}")))?;
    let count = end["end"].as_u64().and_then(|end| usize::try_from(end).ok()).unwrap_or(0);
    ensure(count * 1_000 > 2 * SEGMENT_BYTES as usize, || format!("{count} records came back: {end}"))?;
    same(&read(count)?, count)?;
    cli.text(&["config", "set", "--broker", "default", "thalweg.tiers.deleted.retention.ms=0"])?;
    cli.text(&["topic", "delete", TOPIC])?;
    until(CLIENT_DEADLINE, || "objects are left in the store".to_owned(), || Ok((objects()? == 0).then_some(())))?;
    node.terminate(CLIENT_DEADLINE).map(drop)
}

/// Waits until a partition's only local segments are the active one and one being uploaded.
fn await_small(folder: &Path) -> Result<(), Fault> {
    let is_small = || {
        let files = std::fs::read_dir(folder).during(folder.display())?.flatten();
        let logs = files.filter(|file| file.file_name().to_string_lossy().ends_with(".log"));
        Ok((logs.count() <= 2).then_some(()))
    };
    until(CLIENT_DEADLINE, || format!("{} keeps what is in the store", folder.display()), is_small)
}

/// An HTTP proxy that disrupts most connections in one of three ways, until it is dropped.
struct FaultyProxy {
    port: u16,
    stopping: Arc<AtomicBool>,
}

impl FaultyProxy {
    fn start(server: u16) -> Result<FaultyProxy, Fault> {
        let listener = TcpListener::bind("127.0.0.1:0").during("a proxy")?;
        let port = listener.local_addr().during("a proxy")?.port();
        let stopping = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&stopping);
        let serve = move || {
            for (number, client) in (0_usize..).zip(listener.incoming().map_while(Result::ok)) {
                if ends.load(Ordering::Relaxed) {
                    return;
                }
                let fate = [
                    ConnectionFault::Refused,
                    ConnectionFault::Cut(200_000),
                    ConnectionFault::Pieces,
                    ConnectionFault::Cut(6_000_000),
                ][number % 4];
                // If the connection cannot be forwarded, it closes, which is fine.
                drop(std::thread::Builder::new().name("proxy".to_owned()).spawn(move || pass_on(client, server, fate)));
            }
        };
        std::thread::Builder::new().name("proxy".to_owned()).spawn(serve).during("a proxy's thread")?;
        Ok(FaultyProxy { port, stopping })
    }
}

impl Drop for FaultyProxy {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        // This only wakes the accept thread. Failure means that it has already exited.
        drop(TcpStream::connect(("127.0.0.1", self.port)));
    }
}

/// The fault injected into a connection.
#[derive(Clone, Copy)]
enum ConnectionFault {
    /// Respond with 503, as if the store were busy.
    Refused,
    /// Close the connection after this many request bytes.
    Cut(usize),
    /// Forward requests in many small fragments.
    Pieces,
}

fn pass_on(mut client: TcpStream, port: u16, fate: ConnectionFault) -> std::io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    if matches!(fate, ConnectionFault::Refused) {
        let _begun = client.read(&mut buffer)?;
        let busy = "HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        return client.write_all(busy.as_bytes());
    }
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let (mut answers, mut back) = (server.try_clone()?, client.try_clone()?);
    let answering = std::thread::Builder::new().name("answers".to_owned()).spawn(move || {
        let _ended = std::io::copy(&mut answers, &mut back);
        back.shutdown(Shutdown::Both)
    })?;
    let mut passed = 0;
    loop {
        let read = client.read(&mut buffer).unwrap_or(0);
        passed += read;
        if read == 0 || matches!(fate, ConnectionFault::Cut(bytes) if passed > bytes) {
            break;
        }
        let piece = if matches!(fate, ConnectionFault::Pieces) { PIECE_BYTES } else { read };
        if buffer[..read].chunks(piece).any(|piece| server.write_all(piece).is_err()) {
            break;
        }
    }
    drop((client.shutdown(Shutdown::Both), server.shutdown(Shutdown::Both)));
    answering.join().map_err(|_| std::io::Error::other("a thread panicked"))?
}
