//! TLS on either side of a connection, by rustls: what Kafka's `ssl.*` configs say, and their files while the node
//! runs.
//!
//! New connections get the newest files, and those that are open keep theirs. A file that cannot be used changes
//! nothing: the log says why.

mod below;
mod kernel;
mod settings;
mod trust;

use crate::transport::Transport;
use arc_swap::ArcSwap;
pub(crate) use below::Below;
pub(crate) use kernel::KernelTls;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, CommonState, server::Acceptor};
pub use settings::{ClientAuth, TlsSettings};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;
use std::{fmt, io};
use tokio::net::TcpStream;
use tokio::time::Duration;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream, server};
use types::ConfigError;

/// How long a client may take for its handshake: a slow one holds a socket and a place among the connections (S13).
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// Records of one connection that wait for its socket.
const RECORDS_BYTES_MAX: usize = 256 * 1024;

/// A socket with TLS on it.
pub type TlsSocket = TlsStream<Below>;

/// Settings with what rustls has made of them, which follows the files.
struct Current<C> {
    settings: TlsSettings,
    make: fn(&TlsSettings) -> Result<C, ConfigError>,
    config: ArcSwap<C>,
    /// The files as they were when they were read last.
    seen: Mutex<Vec<FileState>>,
}

/// A file's path, size, and the time when it was changed; `None` when it is not there.
type FileState = (PathBuf, Option<(u64, SystemTime)>);

impl<C> fmt::Debug for Current<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Current").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl<C> Current<C> {
    fn new(settings: TlsSettings, make: fn(&TlsSettings) -> Result<C, ConfigError>) -> Result<Self, ConfigError> {
        let seen = Mutex::new(states(&settings));
        let config = ArcSwap::from_pointee(make(&settings)?);
        Ok(Self { settings, make, config, seen })
    }

    /// Reads the files again when one has changed.
    fn refresh(&self) {
        let now = states(&self.settings);
        let mut seen = self.seen.lock();
        if *seen == now {
            return;
        }
        match (self.make)(&self.settings) {
            Ok(config) => {
                self.config.store(Arc::new(config));
                tracing::info!(files = %shown(&now), "reloaded TLS files; new connections will use them");
            }
            Err(why) => {
                tracing::error!(files = %shown(&now), %why, "failed to reload TLS files; keeping the previous ones")
            }
        }
        // One that is half-written now changes again.
        *seen = now;
    }
}

fn states(settings: &TlsSettings) -> Vec<FileState> {
    let state = |path: &PathBuf| {
        let found = std::fs::metadata(path).ok();
        (path.clone(), found.and_then(|found| Some((found.len(), found.modified().ok()?))))
    };
    settings.files().map(state).collect()
}

fn shown(files: &[FileState]) -> String {
    files.iter().map(|(path, _)| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// TLS of a listener.
#[derive(Debug)]
pub struct TlsServer(ArcSwap<Current<settings::Server>>);

impl TlsServer {
    /// Reads the files.
    ///
    /// # Errors
    /// The config that is wrong, its file, and why.
    pub fn new(settings: TlsSettings) -> Result<Arc<Self>, ConfigError> {
        Current::new(settings, settings::server).map(|current| Arc::new(Self(ArcSwap::from_pointee(current))))
    }

    /// Reads the files again when one has changed.
    pub fn refresh(&self) {
        self.0.load().refresh();
    }

    /// New connections are made as those of another one would be.
    pub fn become_like(&self, other: &TlsServer) {
        self.0.store(other.0.load_full());
    }

    /// Shakes hands with a client.
    ///
    /// # Errors
    /// When it does not speak TLS as the settings have it, or takes too long.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<TlsSocket> {
        self.shake_hands(Below::new(stream)).await.map(TlsStream::Server)
    }

    /// As [`TlsServer::accept`]. Then the kernel takes over, if the settings ask for that and it can.
    pub(crate) async fn accept_transport(&self, stream: TcpStream) -> io::Result<Transport> {
        if !self.0.load().settings.prefers_kernel {
            return self.accept(stream).await.map(|stream| Transport::Tls(Box::new(stream)));
        }
        let mut stream = self.shake_hands(Below::by_records(stream)).await?;
        let (below, connection) = stream.get_mut();
        let has_read_on = connection.process_new_packets().map_err(io::Error::other)?.plaintext_bytes_to_read() > 0;
        if below.end_by_records() && !has_read_on && kernel::prepare(below.socket()) {
            let (below, connection) = stream.into_inner();
            return KernelTls::take_over(below, connection).map(|tls| Transport::Kernel(Box::new(tls)));
        }
        Ok(Transport::Tls(Box::new(TlsStream::Server(stream))))
    }

    async fn shake_hands(&self, below: Below) -> io::Result<server::TlsStream<Below>> {
        let config = self.0.load().config.load_full();
        let shaken = async {
            let hello = LazyConfigAcceptor::new(Acceptor::default(), below).await?;
            let config = config.for_client(hello.client_hello().named_groups());
            hello.into_stream(config).await
        };
        let in_time = tokio::time::timeout(HANDSHAKE_MAX, shaken).await;
        let too_slow = |_| io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out");
        let mut stream = in_time.map_err(too_slow)??;
        stream.get_mut().1.set_buffer_limit(Some(RECORDS_BYTES_MAX));
        Ok(stream)
    }
}

/// The certificate that the other side has shown.
pub(crate) fn certificate_of(connection: &CommonState) -> Option<Arc<[u8]>> {
    connection.peer_certificates()?.first().map(|certificate| Arc::from(certificate.as_ref()))
}

/// TLS of a client's connections.
#[derive(Debug)]
pub struct TlsClient(Current<ClientConfig>);

impl TlsClient {
    /// Reads the files.
    ///
    /// # Errors
    /// The config that is wrong, its file, and why.
    pub fn new(settings: TlsSettings) -> Result<Self, ConfigError> {
        Current::new(settings, settings::client).map(Self)
    }

    /// Reads the files again when one has changed.
    pub fn refresh(&self) {
        self.0.refresh();
    }

    /// Shakes hands with the server that is to be `host`.
    ///
    /// # Errors
    /// When it is not, or does not speak TLS as the settings have it.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<TlsStream<Below>> {
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        TlsConnector::from(self.0.config.load_full()).connect(name, Below::new(stream)).await.map(TlsStream::Client)
    }
}
