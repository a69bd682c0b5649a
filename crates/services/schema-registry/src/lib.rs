//! A schema registry for any Kafka cluster. The `_schemas` topic is its only state.
//!
//! There is no leader: every registry that reads the topic serves requests. Before writing, a registry takes over a
//! transactional ID, which fences all other writers, and then reads the topic to its end. Each decision therefore sees
//! all earlier ones, and an ID is assigned only once despite failures. The decisions themselves are made in the
//! `schema-formats` crate.

mod answers;
mod follower;
mod topic;
mod users;

use crate::topic::writer;
use answers::ResponseCache;
use client::{Client, ClientOptions};
pub use follower::Follower;
use http_server::{Listener, Request, Response};
use network::ClientSecurity;
use schema_formats::registry::{Change, Refusal, State};
use schema_formats::rest::{self, Needed, Outcome};
use serde_json::Value as Json;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use topic::Topic;
pub use topic::load;
pub use users::{Anonymous, Audit, AuthConfig, Decided, Logins, User, Users, user_of};

/// Backoff between attempts to connect to the cluster.
const RETRY: Duration = Duration::from_millis(250);

/// A cluster, and how to connect to it.
#[derive(Clone)]
pub struct Cluster {
    /// The bootstrap servers.
    pub bootstrap: String,
    /// TLS and SASL settings; `None` for unauthenticated plaintext.
    pub security: Option<Arc<ClientSecurity>>,
}

/// Read and write access to a cluster's schemas, for applications other than the registry. Must be used inside a
/// `LocalSet`.
pub struct Schemas(Rc<Topic>);

impl Schemas {
    /// Opens the schemas using this client.
    #[must_use]
    pub fn open(client: Client) -> Schemas {
        Schemas(Topic::open(client))
    }

    /// Returns the current schemas.
    ///
    /// # Errors
    /// Returns an error if the `_schemas` topic cannot be read.
    pub async fn read(&self) -> Result<State, Refusal> {
        self.0.wait_until_read().await?;
        self.0.catch_up().await?;
        Ok(self.0.state())
    }

    /// Applies a change in the same way as a registry.
    ///
    /// # Errors
    /// Returns an error if the change is rejected or cannot be written.
    pub async fn change(&self, change: Change) -> Result<Json, Refusal> {
        self.0.wait_until_read().await?;
        self.0.change(change).await
    }

    /// Applies changes in order, batching many into one transaction. A rejected change does not affect the others.
    pub async fn change_all(&self, changes: Vec<Change>) -> Vec<Result<Json, Refusal>> {
        let mut waiting = Vec::with_capacity(changes.len());
        for change in changes {
            waiting.push(self.0.ask(change).await);
        }
        let mut replies = Vec::with_capacity(waiting.len());
        for answer in waiting {
            replies.push(topic::answered(answer).await);
        }
        replies
    }
}

/// Serves until the listener fails. Must run inside a `LocalSet`.
pub async fn serve(listener: Listener, cluster: Cluster, auth_config: AuthConfig) -> std::io::Error {
    const SERVICE: &str = "thalweg-schema-registry";
    let users = Rc::new(Users::new(SERVICE, "SchemaRegistry", auth_config, listener.is_public()));
    let topic = Topic::open(connect(cluster, SERVICE).await);
    http_server::serve(listener, move |request| answer(Rc::clone(&topic), Rc::clone(&users), request)).await
}

/// Connects to a cluster, retrying until it is available.
pub async fn connect(cluster: Cluster, client_id: &str) -> Client {
    connect_with(
        cluster,
        network::ChannelOptions { client_id: client_id.to_owned(), ..network::ChannelOptions::default() },
    )
    .await
}

/// Connects with custom `channel` options, retrying until the cluster is available. The security settings come from
/// `cluster`.
pub async fn connect_with(cluster: Cluster, channel: network::ChannelOptions) -> Client {
    let Cluster { bootstrap, security } = cluster;
    let channel = network::ChannelOptions { security, ..channel };
    let options = ClientOptions { channel, api_timeout: writer::PATIENCE };
    let client_id = options.channel.client_id.clone();
    let mut is_told = false;
    loop {
        match Client::connect(&bootstrap, options.clone()).await {
            Ok(client) => return client,
            Err(error) => {
                if !std::mem::replace(&mut is_told, true) {
                    tracing::info!(%error, "{client_id} is waiting to connect to the cluster");
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

async fn answer(topic: Rc<Topic>, users: Rc<Users>, mut request: Request) -> Response {
    let user = match user_of(&users, &mut request).await {
        Ok(user) => user,
        Err(response) => return response,
    };
    // A user without a client has the service's permissions.
    let key = ResponseCache::key(&request).filter(|_| user.client().is_none());
    if let Some(known) = key.as_deref().and_then(|key| topic.answers.find(key)) {
        return known;
    }
    let body = match request.body().await {
        Ok(body) => body,
        Err(rejected) => return rejected.into(),
    };
    let asked = rest::Request {
        method: &request.method,
        path: &request.path,
        query: &request.query,
        content_type: request.content_type(),
        accept: request.accept(),
        body: &body,
    };
    let response = match answer_from(&topic, &user, request.from, &asked).await {
        Ok(response) => response,
        Err(refusal) => rest::Response::refusal(rest::CONTENT_TYPE, &refusal),
    };
    let body = http_server::Body::from(response.body);
    let response = Response { status: response.status, content_type: response.content_type.map(str::to_owned), body };
    if let Some(key) = key {
        // There is no await between the lookup and this point, so the schemas are unchanged.
        topic.answers.keep(key, &response);
    }
    response
}

async fn answer_from(
    topic: &Rc<Topic>,
    user: &User,
    from: IpAddr,
    asked: &rest::Request<'_>,
) -> Result<rest::Response, Refusal> {
    topic.wait_until_read().await?;
    let respond = async || {
        // A request is authorized against the state that answers it, because aliases and IDs can change.
        let state = topic.state();
        if user.client().is_some() {
            user.check(from, &Needed::for_path(&state, asked)).await?;
            user.check(from, &Needed::for_body(&state, asked)).await?;
        }
        Ok(rest::respond(&state, &topic.cluster(), asked))
    };
    let mut outcome = respond().await?;
    if matches!(&outcome, Outcome::Answer(response) if response.status == 404 && response.content_type.is_some()) {
        // Another registry may have written it a moment ago.
        topic.catch_up().await?;
        outcome = respond().await?;
    }
    match outcome {
        Outcome::Answer(response) => Ok(response),
        Outcome::Change(change, pending) => {
            // Most producers register a schema that already exists, which needs no write.
            let known = topic.state().decide(&change).ok().filter(|decision| decision.records.is_empty());
            let is_registration = matches!(change, Change::Register { .. });
            match known.filter(|_| is_registration) {
                Some(decision) => Ok(pending.finish(Ok(decision.reply))),
                None => Ok(pending.finish(topic.change(change).await)),
            }
        }
    }
}
