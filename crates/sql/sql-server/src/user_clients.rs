//! Kafka clients with the identity of a SQL user.
//!
//! Sessions, queries and table copies reach the brokers only through a [`UserClient`], so the brokers apply the user's
//! ACLs and quotas to each of their requests. The server's own credentials are private to this module, which does not
//! return a client that has the server's identity while the cluster enforces ACLs.

use crate::error::Error;
use crate::permissions::User;
use client::{Client, ClientOptions};
use network::{ChannelOptions, ImpersonatedUser};
use parking_lot::Mutex;
use schema_registry::ClusterConnectionConfig;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;

/// The maximum number of cached clients. The cache is cleared when it is full, which closes no client that is in use.
const MAX_CACHED_CLIENTS: usize = 1_000;
/// The time after which an unused broker connection is closed.
const IDLE_MAX: Duration = Duration::from_secs(10);
const API_TIMEOUT: Duration = Duration::from_secs(20);

/// Whose identity the brokers see in the requests that are made for a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BrokerIdentity {
    /// The user's, by impersonation.
    User,
    /// The server's, because the cluster has no ACLs or the server does not belong to a node.
    Server,
}

/// A client whose requests the brokers authorize as those of a SQL user.
#[derive(Clone)]
pub(crate) struct UserClient(Client);

impl UserClient {
    /// Returns the client of a user who has logged in over HTTP, if the login has one.
    pub(crate) fn of_login(login: &schema_registry::User) -> Option<UserClient> {
        login.client().cloned().map(UserClient)
    }
}

impl Deref for UserClient {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.0
    }
}

/// Opens and caches the clients of users. A client belongs to the async runtime that opened it, so each runtime needs
/// its own cache.
pub(crate) struct UserClients {
    cluster: ClusterConnectionConfig,
    identity: BrokerIdentity,
    client_id: &'static str,
    /// The clients by the user that they impersonate.
    clients: Mutex<BTreeMap<Option<User>, Arc<OnceCell<Client>>>>,
}

impl UserClients {
    pub(crate) fn new(
        cluster: ClusterConnectionConfig,
        identity: BrokerIdentity,
        client_id: &'static str,
    ) -> UserClients {
        UserClients {
            cluster,
            identity,
            client_id,
            clients: Mutex::default(),
        }
    }

    /// Returns an empty cache for another runtime.
    pub(crate) fn for_another_runtime(&self, client_id: &'static str) -> UserClients {
        UserClients::new(self.cluster.clone(), self.identity, client_id)
    }

    /// Waits until a broker accepts connections.
    pub(crate) async fn wait_for_cluster(&self) {
        schema_registry::connect(self.cluster.clone(), self.client_id).await;
    }

    /// Returns the client of `user`, and connects it if necessary.
    pub(crate) async fn get(&self, user: &User) -> Result<UserClient, Error> {
        let impersonated = match self.identity {
            BrokerIdentity::User => Some(user),
            BrokerIdentity::Server => None,
        };

        let cell = {
            let mut clients = self.clients.lock();
            if clients.len() >= MAX_CACHED_CLIENTS {
                clients.clear();
            }
            Arc::clone(clients.entry(impersonated.cloned()).or_default())
        };

        let client = cell.get_or_try_init(|| self.connect(impersonated)).await?;
        Ok(UserClient(client.clone()))
    }

    async fn connect(&self, impersonated: Option<&User>) -> Result<Client, client::Error> {
        let on_behalf_of = impersonated.map(|user| {
            Arc::new(ImpersonatedUser::Principal {
                principal: user.principal.clone(),
                host: user.host,
            })
        });

        let options = ClientOptions {
            channel: ChannelOptions {
                security: self.cluster.security.clone(),
                on_behalf_of,
                ..channel_options(self.client_id)
            },
            api_timeout: API_TIMEOUT,
        };
        Client::connect(&self.cluster.bootstrap, options).await
    }
}

/// Returns connection options under which idle broker connections are closed.
pub(crate) fn channel_options(client_id: &str) -> ChannelOptions {
    ChannelOptions {
        client_id: client_id.to_owned(),
        idle_max: Some(IDLE_MAX),
        ..ChannelOptions::default()
    }
}
