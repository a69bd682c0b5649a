//! Messages between a node and its child processes. Both sides must be from the same release.

use crate::access::ClusterAccess;
use auth::{ScramCredential, ScramHash};
use authorizer::{Action, Operation, Principal, Resource, ResourceType};
use network::StoreFiles;
use schema_registry::{FailedLogin, ServicePort};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::PathBuf;

/// The release of this executable.
pub(crate) const RELEASE_VERSION: &str = env!("CARGO_PKG_VERSION");
/// The maximum size in bytes of a message that a child process sends to its parent node.
pub(crate) const MAX_NODE_CALL_BYTES: usize = 1 << 20;

/// The configuration of a child. The supervisor restarts the child when it changes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchConfig {
    /// How the child reaches the cluster.
    pub access: ClusterAccess,
    /// The configs of the child's services, keyed by their names in `server.properties`. May contain secrets.
    pub settings: BTreeMap<String, String>,
    /// The child's limit on anonymous resident memory, in bytes. The child exits if it exceeds the limit.
    pub memory_bytes_max: usize,
    /// The maximum number of connections from one IP address to one port that can have a request or session in progress
    /// at the same time.
    pub connections_per_address: usize,
    /// Whether the node keeps an audit log.
    pub is_audited: bool,
    /// The seed from which fake SCRAM salts are derived for users who do not exist. The seed is kept across restarts of
    /// the child process. Otherwise, a restart would change the fake salts but not the real ones, which would reveal
    /// which users exist.
    pub salt_seed: String,
}

/// The first message from the node to a child. Before this message, the node passes one listening socket for each entry
/// of `ports`, in the same order.
#[derive(Serialize, Deserialize)]
pub(crate) struct HelloMessage {
    pub(crate) version: String,
    pub(crate) launch: LaunchConfig,
    pub(crate) ports: Vec<PortSpec>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PortSpec {
    pub(crate) port: ServicePort,
    pub(crate) is_secure: bool,
}

/// Node operations that child services need but that are not available through the Kafka protocol.
pub trait NodeApi: Send + Sync {
    /// Returns whether the ACLs allow `action`. If `api` is given, also records the decision in the audit log under
    /// that service name.
    fn authorize(&self, api: Option<&str>, action: &Action<'_>) -> bool;

    /// Records a decision of the service `api` in the audit log.
    fn audit(&self, api: &str, action: &Action<'_>, is_allowed: bool, reason: &str);

    /// Records a failed login in the audit log.
    fn audit_failed_login(&self, login: &FailedLogin);

    /// Returns a user's SCRAM credential, with which the Postgres port verifies a login.
    fn scram_credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential>;

    /// Returns the contents of the keystores and truststores that the node has accepted.
    fn tls_files(&self) -> StoreFiles;
}

/// A request from a child process to its parent node. The node sends exactly one response to each request.
#[derive(Serialize, Deserialize)]
pub(crate) enum NodeCall {
    /// The child is serving its ports, or is still doing so. The response is `null`.
    Ready,
    /// Asks whether the ACLs allow `action`. The response is a boolean.
    Authorize {
        api: Option<String>,
        action: OwnedAction,
    },
    /// Records an authorization decision in the node's audit log. The response is `null`.
    Audit {
        api: String,
        action: OwnedAction,
        is_allowed: bool,
        reason: String,
    },
    /// Asks for the node's TLS files. The response is [`EncodedFiles`], or `null` if the files still have the
    /// [`fingerprint`] that the child knows.
    TlsFiles { known: u64 },
    /// Counts a failed login, and records it in the node's audit log. The response is `null`.
    FailedLogin(FailedLogin),
    /// Looks up a user's SCRAM credential. The response is an optional [`StoredCredential`].
    ScramCredential { is_sha512: bool, user: String },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct OwnedAction {
    principal: String,
    host: IpAddr,
    operation: i8,
    resource_type: i8,
    resource_name: String,
}

impl OwnedAction {
    pub(crate) fn new(action: &Action<'_>) -> OwnedAction {
        OwnedAction {
            principal: action.principal.to_string(),
            host: action.host,
            operation: action.operation.code(),
            resource_type: action.resource.resource_type.code(),
            resource_name: action.resource.name.to_owned(),
        }
    }

    pub(crate) fn as_action(&self) -> Option<Action<'_>> {
        let resource = Resource {
            resource_type: ResourceType::from_code(self.resource_type)?,
            name: &self.resource_name,
        };

        Some(Action {
            principal: Principal::parse(&self.principal)?,
            host: self.host,
            operation: Operation::from_code(self.operation)?,
            resource,
        })
    }
}

/// The wire form of [`ScramCredential`].
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredCredential {
    salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
    iterations: i32,
}

impl From<ScramCredential> for StoredCredential {
    fn from(credential: ScramCredential) -> StoredCredential {
        StoredCredential {
            salt: credential.salt,
            stored_key: credential.stored_key,
            server_key: credential.server_key,
            iterations: credential.iterations,
        }
    }
}

impl From<StoredCredential> for ScramCredential {
    fn from(stored: StoredCredential) -> ScramCredential {
        ScramCredential {
            salt: stored.salt,
            stored_key: stored.stored_key,
            server_key: stored.server_key,
            iterations: stored.iterations,
        }
    }
}

/// The wire form of [`StoreFiles`]: the path and contents of each file.
pub(crate) type EncodedFiles = Vec<(PathBuf, Vec<u8>)>;

/// Returns a number that changes with the files.
pub(crate) fn fingerprint(files: &StoreFiles) -> u64 {
    let mut hasher = DefaultHasher::new();
    files.hash(&mut hasher);

    hasher.finish()
}

/// Writes one message as a JSON line.
pub(crate) fn send(mut socket: impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    socket.write_all(&line)
}
