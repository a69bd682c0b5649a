//! Server and client TLS with rustls, configured by Kafka's `ssl.*` configs. Keystore and truststore files can be
//! reloaded while the node runs.
//!
//! New connections use the latest files, and open connections are unaffected. A file that is invalid, or fails the
//! checks in `renewal`, is logged and ignored.

mod cert_verification;
mod read_ahead;
mod renewal;
mod settings;
mod store_files;
mod version_1;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
pub use read_ahead::ReadAheadSocket;
use renewal::Certificates;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, CommonState, server::Acceptor};
pub use settings::{ClientAuth, TlsSettings};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;
use std::{fmt, io};
pub use store_files::StoreFiles;
use tokio::net::TcpStream;
use tokio::time::{Duration, Instant};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream, server};
use types::{ConfigError, Timestamp};

/// The timeout for a client's TLS handshake. It is needed because a slow client occupies a socket and counts against
/// the connection limit (S13 in docs/internals/attacks.md).
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The interval at which files that failed to load are read again although they have not changed. The cause may be
/// temporary, such as wrong permissions or a lack of file descriptors.
const RELOAD_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum size of one connection's buffered TLS records, in bytes.
const RECORDS_BYTES_MAX: usize = 256 * 1024;

/// A TLS-encrypted socket.
pub type TlsSocket = TlsStream<ReadAheadSocket>;

/// TLS settings and the rustls config built from them, which is rebuilt when the files change.
struct ReloadableTlsConfig<C> {
    settings: TlsSettings,
    build_config: fn(&TlsSettings) -> Result<C, ConfigError>,
    config: ArcSwap<C>,
    /// The certificates in `config`.
    certificates: ArcSwap<Certificates>,
    /// The state of the keystore and truststore files when they were last read, used to detect changes.
    file_states: Mutex<Vec<FileState>>,
    /// Set while the files are not the ones in use.
    failure: Mutex<Option<ReloadFailure>>,
}

struct ReloadFailure {
    reason: String,
    retry_at: Instant,
}

#[derive(PartialEq, Eq)]
enum FileState {
    Missing,
    OnDisk {
        bytes: u64,
        modified: SystemTime,
    },
    /// The contents come from the process's provider.
    Provided(Arc<[u8]>),
}

impl<C> fmt::Debug for ReloadableTlsConfig<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReloadableTlsConfig")
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

impl<C> ReloadableTlsConfig<C> {
    /// Builds the first config from `settings.files` if they were read earlier, and otherwise from the files on disk.
    fn new(
        settings: TlsSettings,
        build_config: fn(&TlsSettings) -> Result<C, ConfigError>,
    ) -> Result<Self, ConfigError> {
        let (file_states, snapshot) = if settings.files.is_empty() {
            let provided = provided_files(&settings);
            // Record the states before reading the files, so that a change in between triggers a reload.
            let file_states = read_file_states(&settings, &provided);
            (file_states, settings.snapshot(&provided))
        } else {
            // With no states recorded, the first reload treats the files on disk as replacements.
            (Vec::new(), settings.snapshot(&settings.files))
        };

        Ok(Self {
            config: ArcSwap::from_pointee(build_config(&snapshot)?),
            certificates: ArcSwap::from_pointee(Certificates::load(&snapshot)?),
            settings,
            build_config,
            file_states: Mutex::new(file_states),
            failure: Mutex::default(),
        })
    }

    /// Reloads the files if any has changed, or if the retry of a failed reload is due.
    fn reload_if_changed(&self) {
        let mut seen = self.file_states.lock();
        let provided = provided_files(&self.settings);
        let file_states = read_file_states(&self.settings, &provided);

        let retry_at = self.failure.lock().as_ref().map(|failure| failure.retry_at);
        let is_retry_due = retry_at.is_some_and(|retry_at| Instant::now() >= retry_at);
        if *seen == file_states && !is_retry_due {
            return;
        }

        // Record the new file state even if loading fails. A file that is only partly written now will change again,
        // which triggers another reload.
        *seen = file_states;

        let store_paths = format_paths(&self.settings);
        *self.failure.lock() = match self.install(&self.settings.snapshot(&provided)) {
            Ok(()) => {
                tracing::info!(%store_paths, "reloaded TLS files; new connections will use them");
                None
            }
            Err(reason) => {
                tracing::error!(%store_paths, %reason, "failed to reload TLS files; keeping the previous ones");
                Some(ReloadFailure {
                    reason: reason.to_string(),
                    retry_at: Instant::now() + RELOAD_RETRY_INTERVAL,
                })
            }
        };
    }

    /// Loads and checks the files in `snapshot`, and uses them for new connections.
    fn install(&self, snapshot: &TlsSettings) -> Result<(), ConfigError> {
        let config = (self.build_config)(snapshot)?;
        let certificates = Certificates::load(snapshot)?;
        certificates.check_renewal(&self.certificates.load(), snapshot)?;

        self.config.store(Arc::new(config));
        self.certificates.store(Arc::new(certificates));
        Ok(())
    }

    fn check_renewal(&self, other: &Self) -> Result<(), ConfigError> {
        let previous = self.certificates.load();

        other
            .certificates
            .load()
            .check_renewal(&previous, &other.settings)
    }
}

/// Returns the files of the process's provider, without calling it if the settings name no file.
fn provided_files(settings: &TlsSettings) -> StoreFiles {
    match settings.store_paths().next() {
        Some(_) => StoreFiles::provided(),
        None => StoreFiles::default(),
    }
}

fn read_file_states(settings: &TlsSettings, provided: &StoreFiles) -> Vec<FileState> {
    let on_disk = |path: &PathBuf| {
        let metadata = std::fs::metadata(path).ok()?;

        Some(FileState::OnDisk {
            bytes: metadata.len(),
            modified: metadata.modified().ok()?,
        })
    };
    let state = |path: &PathBuf| match provided.get(path) {
        Some(contents) => FileState::Provided(Arc::clone(contents)),
        None => on_disk(path).unwrap_or(FileState::Missing),
    };

    settings.store_paths().map(state).collect()
}

fn format_paths(settings: &TlsSettings) -> String {
    let paths = settings
        .store_paths()
        .map(|path| path.display().to_string());

    Vec::from_iter(paths).join(", ")
}

/// The TLS configuration of a listener.
#[derive(Debug)]
pub struct TlsServer(ArcSwap<ReloadableTlsConfig<settings::ServerConfigsByCurve>>);

impl TlsServer {
    /// Loads the keystore and truststore.
    ///
    /// # Errors
    ///
    /// Fails if a config or the file that it refers to is invalid. The error message includes the config, the file and
    /// the reason.
    pub fn new(settings: TlsSettings) -> Result<Arc<Self>, ConfigError> {
        ReloadableTlsConfig::new(settings, settings::build_server_configs)
            .map(|current| Arc::new(Self(ArcSwap::from_pointee(current))))
    }

    /// Reloads the files if any has changed.
    pub fn reload_if_changed(&self) {
        self.0.load().reload_if_changed();
    }

    /// Returns when the certificates in use expire, for `keystore` and, if one is configured, for `truststore`.
    #[must_use]
    pub fn certificate_expiries(&self) -> Vec<(&'static str, Timestamp)> {
        self.0.load().config.load().expiries.clone()
    }

    /// Checks that `other` may replace this configuration, as a reload checks replaced files.
    ///
    /// # Errors
    ///
    /// Fails if its certificate has expired, has other names, or would be rejected by other nodes.
    pub fn check_renewal(&self, other: &TlsServer) -> Result<(), ConfigError> {
        self.0.load().check_renewal(&other.0.load())
    }

    /// Returns the contents of the files that are in use.
    #[must_use]
    pub fn accepted_files(&self) -> StoreFiles {
        self.0.load().certificates.load().files.clone()
    }

    /// Returns why the files on disk are not in use, if the last reload failed.
    #[must_use]
    pub fn reload_failure(&self) -> Option<String> {
        let current = self.0.load();
        let failure = current.failure.lock();

        failure.as_ref().map(|failure| failure.reason.clone())
    }

    /// Replaces this TLS configuration with that of `other`. The change affects only new connections.
    pub fn update_from(&self, other: &TlsServer) {
        self.0.store(other.0.load_full());
    }

    /// Runs the server side of the TLS handshake.
    ///
    /// # Errors
    ///
    /// Fails if the handshake is incompatible with the settings or times out.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<TlsSocket> {
        self.handshake(ReadAheadSocket::new(stream))
            .await
            .map(TlsStream::Server)
    }

    /// Returns whether `thalweg.ssl.kernel.enable` is set. The keys of a connection can then be extracted.
    #[must_use]
    pub fn prefers_kernel_tls(&self) -> bool {
        self.0.load().settings.kernel_tls_enabled
    }

    /// Runs [`TlsServer::accept`] on a socket that the caller has prepared.
    ///
    /// # Errors
    ///
    /// Fails if the handshake is incompatible with the settings or times out.
    pub async fn handshake(
        &self,
        below: ReadAheadSocket,
    ) -> io::Result<server::TlsStream<ReadAheadSocket>> {
        let config = self.0.load().config.load_full();
        let handshake = async {
            let hello = LazyConfigAcceptor::new(Acceptor::default(), below).await?;
            let config = config.for_client(hello.client_hello().named_groups());
            hello.into_stream(config).await
        };

        let result = tokio::time::timeout(HANDSHAKE_MAX, handshake).await;
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out");
        let mut stream = result.map_err(timed_out)??;

        let (_, connection) = stream.get_mut();
        connection.set_buffer_limit(Some(RECORDS_BYTES_MAX));
        Ok(stream)
    }
}

/// Returns a phrase such as `expires in 12 days`, or `None` if `expires_at` is more than 30 days away.
#[must_use]
pub fn expiry_warning(now: Timestamp, expires_at: Timestamp) -> Option<String> {
    const DAY_MS: i64 = 24 * 60 * 60 * 1_000;

    match expires_at.0.saturating_sub(now.0).div_euclid(DAY_MS) {
        ..0 => Some("has expired".to_owned()),
        0..2 => Some("expires in less than two days".to_owned()),
        days @ 2..30 => Some(format!("expires in {days} days")),
        30.. => None,
    }
}

/// Returns the certificate that the peer presented.
#[must_use]
pub fn peer_certificate(connection: &CommonState) -> Option<Arc<[u8]>> {
    connection
        .peer_certificates()?
        .first()
        .map(|certificate| Arc::from(certificate.as_ref()))
}

/// The TLS configuration of a client.
#[derive(Debug)]
pub struct TlsClient(ReloadableTlsConfig<ClientConfig>);

impl TlsClient {
    /// Loads the keystore and truststore.
    ///
    /// # Errors
    ///
    /// Fails if a config or the file that it refers to is invalid. The error message includes the config, the file and
    /// the reason.
    pub fn new(settings: TlsSettings) -> Result<Self, ConfigError> {
        ReloadableTlsConfig::new(settings, settings::build_client_config).map(Self)
    }

    /// Reloads the files if any has changed.
    pub fn reload_if_changed(&self) {
        self.0.reload_if_changed();
    }

    /// Checks that `other` may replace this configuration.
    ///
    /// # Errors
    ///
    /// See [`TlsServer::check_renewal`].
    pub fn check_renewal(&self, other: &TlsClient) -> Result<(), ConfigError> {
        self.0.check_renewal(&other.0)
    }

    /// Runs the client side of the TLS handshake, expecting the server to be `host`. Reloads the files first if any has
    /// changed, so that a long-running client uses a renewed certificate.
    ///
    /// # Errors
    ///
    /// Fails if the server's certificate is rejected or the handshake is incompatible with the settings.
    pub async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<TlsStream<ReadAheadSocket>> {
        self.reload_if_changed();

        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;

        TlsConnector::from(self.0.config.load_full())
            .connect(name, ReadAheadSocket::new(stream))
            .await
            .map(TlsStream::Client)
    }
}
