//! The schema registry beside any Kafka cluster: `_schemas` is its only state.
//!
//! Every registry that reads the topic answers; there is no leader among them. One that writes takes over a
//! transactional id first, which ends the writes of all others, and then reads the topic to its end. So each decision
//! knows all earlier ones, and an id is given once whatever fails. Decisions themselves are made in `schemas`.

mod answers;
mod follower;
mod topic;
mod users;

use crate::topic::writer;
use answers::Answers;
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

/// The pause before a cluster that is not there is tried again.
const RETRY: Duration = Duration::from_millis(250);

/// A cluster, and how to connect to it.
#[derive(Clone)]
pub struct Cluster {
    /// Addresses of its nodes.
    pub bootstrap: String,
    /// `None` for a connection in plaintext without a user.
    pub security: Option<Arc<ClientSecurity>>,
}

/// The schemas of a cluster, to be changed by a program that is no registry itself. Must live inside a `LocalSet`.
pub struct Schemas(Rc<Topic>);

impl Schemas {
    /// Over this client.
    #[must_use]
    pub fn open(client: Client) -> Schemas {
        Schemas(Topic::open(client))
    }

    /// All schemas as they are now.
    ///
    /// # Errors
    /// When they cannot be read.
    pub async fn read(&self) -> Result<State, Refusal> {
        self.0.wait_until_read().await?;
        self.0.catch_up().await?;
        Ok(self.0.state())
    }

    /// Makes a change as a registry does.
    ///
    /// # Errors
    /// When it is refused, or cannot be written.
    pub async fn change(&self, change: Change) -> Result<Json, Refusal> {
        self.0.wait_until_read().await?;
        self.0.change(change).await
    }

    /// Makes changes in their order, many in one transaction. One that is refused holds up no other.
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

/// Connects to a cluster, which may come up later.
pub async fn connect(cluster: Cluster, client_id: &str) -> Client {
    connect_with(
        cluster,
        network::ChannelOptions { client_id: client_id.to_owned(), ..network::ChannelOptions::default() },
    )
    .await
}

/// The same, over connections that behave as `channel` says; their protection is the cluster's.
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
    // A user without a client has the service's rights.
    let key = Answers::key(&request).filter(|_| user.client().is_none());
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
        // Such an answer waits for nothing once it was looked up, so the schemas are still the same.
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
            // Most producers register a schema that is there: nothing has to be written for them.
            let known = topic.state().decide(&change).ok().filter(|decision| decision.records.is_empty());
            let is_registration = matches!(change, Change::Register { .. });
            match known.filter(|_| is_registration) {
                Some(decision) => Ok(pending.finish(Ok(decision.reply))),
                None => Ok(pending.finish(topic.change(change).await)),
            }
        }
    }
}
