//! Code that runs in a supervised child process. It receives the process's configuration and listening sockets from the
//! parent node, and makes calls to that node.

use crate::access::AccessError;
use crate::limits::limit_memory;
use crate::protocol::{
    EncodedFiles, HelloMessage, LaunchConfig, NodeApi, NodeCall, OwnedAction, RELEASE_VERSION,
    StoredCredential, fingerprint, send,
};
use auth::{ScramCredential, ScramHash};
use authorizer::{Action, Principal};
use http_server::{Listener, ListenerLimits, MemoryBudget};
use network::StoreFiles;
use parking_lot::Mutex;
use platform::{exit_with_parent, receive_descriptors};
use schema_registry::{AuthConfig, AuthzDecision, FailedLogin, ServicePort};
use serde::de::DeserializeOwned;
use std::io::{self, BufRead, BufReader};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

/// The reason why a child process could not connect to its parent node.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// Standard input is not the node's socket, or the node has exited.
    #[error("failed to connect to the node (this process must be started by a node): {0}")]
    NodeConnection(#[from] io::Error),
    /// The parent node and this executable are from different releases. Holds the node's version.
    #[error(
        "the node runs version {0} and this executable is version {RELEASE_VERSION}: restart the node"
    )]
    Version(String),
    /// The certificate could not be loaded.
    #[error(transparent)]
    Access(#[from] AccessError),
}

/// A process that a [`crate::Supervisor`] has started.
pub struct SupervisedProcess {
    /// The child's configuration.
    pub launch_config: LaunchConfig,
    /// The child's connection to the node.
    pub node: Arc<NodeConnection>,
    limits: ListenerLimits,
    sockets: Vec<(ServicePort, OwnedFd, bool)>,
}

impl SupervisedProcess {
    /// Reads the launch configuration from the parent node. From then on, this process exits if it exceeds its memory
    /// limit or if the node exits, and it takes its TLS files from the node.
    ///
    /// # Errors
    /// See [`AttachError`].
    pub fn attach_to_parent() -> Result<SupervisedProcess, AttachError> {
        exit_with_parent()?;

        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let sockets = receive_descriptors(&socket)?;
        let mut socket = BufReader::new(socket);
        let HelloMessage {
            version,
            launch: launch_config,
            ports,
        } = receive(&mut socket)?;
        if version != RELEASE_VERSION {
            return Err(AttachError::Version(version));
        }

        limit_memory(launch_config.memory_bytes_max)?;
        let limits = ListenerLimits {
            max_connections_per_address: launch_config.connections_per_address,
            memory: MemoryBudget::new(launch_config.memory_bytes_max / 2),
            ..ListenerLimits::default()
        };
        let sockets = ports
            .iter()
            .zip(sockets)
            .map(|(spec, socket)| (spec.port, socket, spec.is_secure))
            .collect();

        let node = Arc::new(NodeConnection {
            calls: start_call_thread(socket)?,
            tls_files: Mutex::default(),
        });
        let provider = Arc::clone(&node);
        StoreFiles::set_provider(move || provider.tls_files());

        Ok(SupervisedProcess {
            launch_config,
            node,
            limits,
            sockets,
        })
    }

    /// Returns the limits of this process's HTTP listeners.
    #[must_use]
    pub fn limits(&self) -> ListenerLimits {
        self.limits.clone()
    }

    /// Takes the listener for `port`, if the node has opened one.
    ///
    /// # Errors
    /// Fails if the certificate cannot be loaded.
    pub fn take_listener(
        &mut self,
        port: ServicePort,
        limits: ListenerLimits,
    ) -> Result<Option<Listener>, AttachError> {
        let Some(index) = self.sockets.iter().position(|(other, ..)| *other == port) else {
            return Ok(None);
        };
        let (_, socket, is_secure) = self.sockets.swap_remove(index);
        let tls = if is_secure {
            self.launch_config.access.tls_server()?
        } else {
            None
        };
        Ok(Some(Listener::from_socket(socket.into(), tls, limits)?))
    }

    /// Returns the authentication settings for this process's services. Their failed logins and authorization
    /// decisions are reported to the node.
    ///
    /// # Errors
    /// Fails if a setting is invalid or a key store cannot be read.
    pub fn auth_config(&self) -> Result<AuthConfig, AccessError> {
        let mut config = self.launch_config.access.auth_config()?;

        let node = Arc::clone(&self.node);
        config.failed_login_callback = Some(Arc::new(move |login| node.audit_failed_login(&login)));

        if self.launch_config.is_audited {
            let node = Arc::clone(&self.node);
            config.audit_callback = Some(Arc::new(move |decision: &AuthzDecision<'_>| {
                node.audit_decision(decision)
            }));
        }

        Ok(config)
    }
}

/// A child's connection to its node. Calls block the calling thread for one round trip over a Unix socket.
pub struct NodeConnection {
    calls: SyncSender<PendingCall>,
    /// The TLS files that the node sent last.
    tls_files: Mutex<StoreFiles>,
}

impl NodeConnection {
    /// Reports that this process is serving its ports. It must repeat this every few seconds, or the node kills it.
    pub fn report_ready(&self) {
        self.call(&NodeCall::Ready)
    }

    fn audit_decision(&self, decision: &AuthzDecision<'_>) {
        let principal = Principal::parse(decision.principal).unwrap_or(Principal {
            principal_type: "User",
            name: decision.principal,
        });
        let action = Action {
            principal,
            host: decision.client_ip,
            operation: decision.operation,
            resource: decision.resource,
        };

        self.audit(decision.api, &action, decision.is_allowed, decision.reason);
    }

    /// Sends a call to the parent node and returns the response. Exits this process if the node cannot be reached,
    /// because requests cannot be authorized safely without the node.
    fn call<T: DeserializeOwned>(&self, call: &NodeCall) -> T {
        let round_trip = || -> Option<T> {
            let (response_tx, response_rx) = sync_channel(1);
            let call = serde_json::to_value(call).ok()?;

            self.calls.send(PendingCall { call, response_tx }).ok()?;
            serde_json::from_value(response_rx.recv().ok()?).ok()
        };

        round_trip().unwrap_or_else(|| std::process::exit(1))
    }
}

/// Maximum number of calls that wait for the call thread. Further callers wait for space.
const MAX_PENDING_CALLS: usize = 1024;

struct PendingCall {
    call: serde_json::Value,
    response_tx: SyncSender<serde_json::Value>,
}

/// Starts the thread that makes all calls to the node. It ends if a call fails, which its caller notices.
///
/// Callers do not lock the socket themselves, because the threads of a user who exceeds the CPU budget have a low
/// priority. Every other user would wait while such a thread holds the lock and is not scheduled.
fn start_call_thread(mut socket: BufReader<UnixStream>) -> io::Result<SyncSender<PendingCall>> {
    let (calls, pending) = sync_channel(MAX_PENDING_CALLS);

    let make_calls = move || -> io::Result<()> {
        for PendingCall { call, response_tx } in pending {
            send(socket.get_ref(), &call)?;

            let delivered = response_tx.send(receive(&mut socket)?);
            assert!(delivered.is_ok(), "a caller waits for its response");
        }
        Ok(())
    };
    std::thread::Builder::new()
        .name("node-calls".to_owned())
        .spawn(make_calls)?;

    Ok(calls)
}

impl NodeApi for NodeConnection {
    fn authorize(&self, api: Option<&str>, action: &Action<'_>) -> bool {
        is_name_within_limit(action.resource.name)
            && self.call(&NodeCall::Authorize {
                api: api.map(str::to_owned),
                action: OwnedAction::new(action),
            })
    }

    fn audit(&self, api: &str, action: &Action<'_>, is_allowed: bool, reason: &str) {
        let name = action.resource.name;
        let resource = authorizer::Resource {
            name: &name[..name.floor_char_boundary(NAME_BYTES_MAX)],
            ..action.resource
        };
        self.call(&NodeCall::Audit {
            api: api.to_owned(),
            action: OwnedAction::new(&Action {
                resource,
                ..*action
            }),
            is_allowed,
            reason: reason.to_owned(),
        })
    }

    fn audit_failed_login(&self, login: &FailedLogin) {
        self.call(&NodeCall::FailedLogin(login.clone()))
    }

    fn tls_files(&self) -> StoreFiles {
        let mut files = self.tls_files.lock();
        let call = NodeCall::TlsFiles {
            known: fingerprint(&files),
        };

        if let Some(changed) = self.call::<Option<EncodedFiles>>(&call) {
            *files = StoreFiles::default();
            for (path, contents) in changed {
                files.insert(&path, contents.into());
            }
        }

        files.clone()
    }

    fn scram_credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        if !is_name_within_limit(user) {
            return None;
        }

        let call = NodeCall::ScramCredential {
            is_sha512: hash == ScramHash::Sha512,
            user: user.to_owned(),
        };
        self.call::<Option<StoredCredential>>(&call)
            .map(ScramCredential::from)
    }
}

/// Maximum length in bytes of a name in a call to the parent node. It equals the maximum string length in Kafka's
/// protocol. Names are supplied by users, so without this limit a long name could make a call exceed the maximum call
/// size.
const NAME_BYTES_MAX: usize = i16::MAX as usize;

fn is_name_within_limit(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
}

fn receive<T: DeserializeOwned>(socket: &mut BufReader<UnixStream>) -> io::Result<T> {
    let mut line = String::new();
    socket.read_line(&mut line)?;
    // A parse error could quote a secret, so only its category is reported.
    serde_json::from_str(&line)
        .map_err(|error| io::Error::other(format!("invalid message ({:?})", error.classify())))
}
