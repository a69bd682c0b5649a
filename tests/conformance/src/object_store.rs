//! Runs a real S3-compatible server on the loopback interface, with one empty bucket, for tests of tiered storage.

use crate::error::{ErrorContext, TestError, ensure};
use crate::external_tools::conda_binaries;
use crate::process::{
    CLIENT_DEADLINE, ChildProcess, CommandOutput, poll_until, run, run_unchecked,
};
use std::path::Path;
use std::process::Command;
use test_util::ReservedPort;

const BUCKET: &str = "thalweg-tiers";
const REGION: &str = "us-east-1";
/// The test credentials, in the format that Garage requires.
const ACCESS_KEY_ID: &str = "GK000000000000000000000001";
const SECRET_KEY: &str = "0000000000000000000000000000000000000000000000000000000000000002";

/// An S3-compatible server. `tests/conformance/peers/stores/servers.txt` pins the versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum S3Server {
    /// Garage.
    Garage,
    /// MinIO.
    Minio,
    /// `rclone serve s3`.
    Rclone,
    /// SeaweedFS.
    SeaweedFs,
}

impl S3Server {
    /// The server of the regular tests. It is the smallest download and starts in under a second.
    pub const DEFAULT: S3Server = S3Server::Garage;

    /// Returns the name of the server's conda-forge package.
    pub fn package(self) -> &'static str {
        match self {
            S3Server::Garage => "garage",
            S3Server::Minio => "minio-server",
            S3Server::Rclone => "rclone",
            S3Server::SeaweedFs => "seaweedfs",
        }
    }
}

/// A running server. Dropping it kills the process.
pub struct ObjectStore {
    process: ChildProcess,
    port: ReservedPort,
    _internal_ports: Vec<ReservedPort>,
}

impl ObjectStore {
    /// Starts a server and waits until its bucket accepts objects. The server is downloaded on first use. Its data and
    /// its log, `server.log`, are stored in `dir`, which must be an absolute path and is created.
    pub fn start(server: S3Server, dir: &Path) -> Result<ObjectStore, TestError> {
        let binaries = conda_binaries(server.package())?;
        std::fs::create_dir_all(dir.join("data")).context(dir.display())?;
        let (port, mut internal_ports) = (ReservedPort::new(), Vec::new());
        let address = port.address().to_string();
        let mut reserve_port = || {
            let reserved = ReservedPort::new();
            let number = reserved.address().port();
            internal_ports.push(reserved);
            number
        };
        let mut command = match server {
            S3Server::Garage => garage_server(&binaries, dir, &address, reserve_port())?,
            S3Server::Minio => minio_server(&binaries, &address),
            S3Server::Rclone => rclone_server(&binaries, &address),
            S3Server::SeaweedFs => {
                seaweedfs_server(&binaries, port.address().port(), &mut reserve_port)
            }
        };
        let process = ChildProcess::start(
            command.current_dir(dir).env("HOME", dir),
            &dir.join("server.log"),
        )?;
        let store = ObjectStore {
            process,
            port,
            _internal_ports: internal_ports,
        };
        if server == S3Server::Garage {
            store.set_up_garage(&binaries, dir)?;
        }
        store.retry_until_success(&mut store.request("PUT", ""))?;
        // A server may accept buckets before it has storage for objects.
        store.retry_until_success(
            store
                .request("PUT", "/ready")
                .args(["--data-binary", &"x".repeat(4_096)]),
        )?;
        run(&mut store.request("DELETE", "/ready"), CLIENT_DEADLINE)?;
        Ok(store)
    }

    /// Returns the port of the S3 API.
    pub fn port(&self) -> u16 {
        self.port.address().port()
    }

    /// Returns the node configs that select this store, as `NAME=VALUE`. They do not enable tiered storage.
    pub fn node_configs(&self) -> Vec<String> {
        self.node_configs_for_endpoint(&format!("http://{}", self.port.address()))
    }

    /// Like [`ObjectStore::node_configs`], for a node that reaches the store through a proxy at the URL `endpoint`.
    pub fn node_configs_for_endpoint(&self, endpoint: &str) -> Vec<String> {
        let configs = [
            ("backend.class", "S3Storage"),
            ("s3.bucket.name", BUCKET),
            ("s3.endpoint.url", endpoint),
            ("s3.path.style.access.enabled", "true"),
            ("s3.region", REGION),
            ("aws.access.key.id", ACCESS_KEY_ID),
            ("aws.secret.access.key", SECRET_KEY),
        ];
        configs
            .map(|(name, value)| format!("rsm.config.storage.{name}={value}"))
            .into()
    }

    /// Returns the number of objects in the bucket, up to 1,000.
    pub fn object_count(&self) -> Result<usize, TestError> {
        let listing = run(&mut self.request("GET", "?list-type=2"), CLIENT_DEADLINE)?;
        Ok(listing.stdout_text().matches("<Key>").count())
    }

    /// Kills the server.
    pub fn stop(self) -> Result<(), TestError> {
        self.process.kill()
    }

    /// Returns a command that sends a signed request. `path` follows the bucket's URL.
    fn request(&self, method: &str, path: &str) -> Command {
        let mut curl = Command::new("curl");
        curl.args([
            "-sSf",
            "-X",
            method,
            "-H",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
        ]);
        curl.args(["-H", "content-type: application/octet-stream"]);
        curl.args([
            "--aws-sigv4",
            &format!("aws:amz:{REGION}:s3"),
            "--user",
            &format!("{ACCESS_KEY_ID}:{SECRET_KEY}"),
        ]);
        curl.arg(format!("http://{}/{BUCKET}{path}", self.port.address()));
        curl
    }

    /// Runs a command until it succeeds. Fails if the server exits first.
    fn retry_until_success(&self, command: &mut Command) -> Result<CommandOutput, TestError> {
        let description = format!("{command:?} has not succeeded");
        let attempt = || {
            ensure(!self.process.has_exited(), || {
                format!("the object store exited: {}", self.process.output_text())
            })?;
            Ok(Some(run_unchecked(command, CLIENT_DEADLINE)?)
                .filter(|output| output.status.success()))
        };
        poll_until(CLIENT_DEADLINE, || description, attempt)
    }

    /// Assigns storage to Garage's only node, and creates the access key.
    fn set_up_garage(&self, binaries: &Path, dir: &Path) -> Result<(), TestError> {
        let run_garage = |args: &[&str]| self.retry_until_success(garage(binaries, dir).args(args));
        let node = run_garage(&["node", "id", "--quiet"])?.stdout_text();
        let id = node.split('@').next().unwrap_or_default();
        run_garage(&[
            "layout",
            "assign",
            "--zone",
            "test",
            "--capacity",
            "100G",
            id,
        ])?;
        run_garage(&["layout", "apply", "--version", "1"])?;
        run_garage(&["key", "import", "--yes", ACCESS_KEY_ID, SECRET_KEY])?;
        run_garage(&["key", "allow", "--create-bucket", ACCESS_KEY_ID]).map(drop)
    }
}

fn garage(binaries: &Path, dir: &Path) -> Command {
    let mut command = Command::new(binaries.join("garage"));
    command.args(["--config", "garage.toml"]).current_dir(dir);
    command
}

fn garage_server(
    binaries: &Path,
    dir: &Path,
    address: &str,
    rpc_port: u16,
) -> Result<Command, TestError> {
    let config = format!(
        "metadata_dir = 'metadata'\ndata_dir = 'data'\ndb_engine = 'sqlite'\nreplication_factor = 1\n\
         rpc_bind_addr = '127.0.0.1:{rpc_port}'\nrpc_public_addr = '127.0.0.1:{rpc_port}'\nrpc_secret = '{SECRET_KEY}'\n\
         [s3_api]\ns3_region = '{REGION}'\napi_bind_addr = '{address}'\n"
    );
    std::fs::write(dir.join("garage.toml"), config).context("writing garage.toml")?;
    let mut command = garage(binaries, dir);
    // By default, Garage logs every request.
    command.arg("server").env("RUST_LOG", "warn");
    Ok(command)
}

fn minio_server(binaries: &Path, address: &str) -> Command {
    let mut command = Command::new(binaries.join("minio"));
    command.args(["server", "--address", address, "data"]);
    command.envs([
        ("MINIO_ROOT_USER", ACCESS_KEY_ID),
        ("MINIO_ROOT_PASSWORD", SECRET_KEY),
    ]);
    command.envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")]);
    command
}

fn rclone_server(binaries: &Path, address: &str) -> Command {
    let mut command = Command::new(binaries.join("rclone"));
    command.args([
        "serve",
        "s3",
        "--addr",
        address,
        "--auth-key",
        &format!("{ACCESS_KEY_ID},{SECRET_KEY}"),
        "data",
    ]);
    command
}

fn seaweedfs_server(binaries: &Path, port: u16, reserve_port: &mut dyn FnMut() -> u16) -> Command {
    let mut command = Command::new(binaries.join("weed"));
    command.args([
        "server",
        "-dir=data",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
        "-s3",
        &format!("-s3.port={port}"),
    ]);
    command.args([
        "-s3.port.iceberg=0",
        "-master.volumeSizeLimitMB=256",
        "-volume.max=100",
    ]);
    for name in ["master.port", "volume.port", "filer.port"] {
        command.args([
            format!("-{name}={}", reserve_port()),
            format!("-{name}.grpc={}", reserve_port()),
        ]);
    }
    command.arg(format!("-s3.port.grpc={}", reserve_port()));
    command.envs([
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
    ]);
    command
}
