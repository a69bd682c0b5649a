//! Kafka over HTTP, for applications without a Kafka client. Implements the v2 and v3 APIs of Confluent's REST Proxy,
//! with the same error codes and content types.
//!
//! The proxy connects as the requesting user, so the brokers enforce that user's ACLs and quotas. Its only state is the
//! v2 consumer instances.

mod api;
mod consumers;
mod entity;
mod events;
mod partition_read;
mod produce;
mod reply;
mod v2;
mod v3;

use client::{Admin, BrokerNode, Client, Producer, ProducerOptions};
use consumers::ConsumerInstances;
use http_server::{Listener, Request, Response};
use reply::{ProxyError, Reply};
use schema_formats::data::SchemaRecordDecoder;
use schema_formats::openapi::{EndpointMatch, match_endpoint};
use schema_registry::{AuthConfig, AuthenticatedUsers, ClusterConnectionConfig, SchemaStore, User};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, OnceCell, Semaphore};

/// Runs the REST proxy on `listener` until the listener fails. Must run inside a `LocalSet`.
pub async fn serve(
    listener: Listener,
    cluster: ClusterConnectionConfig,
    auth_config: AuthConfig,
) -> std::io::Error {
    const SERVICE_NAME: &str = "thalweg-rest-proxy";
    let address = listener.address().to_string();
    let users = AuthenticatedUsers::new(
        SERVICE_NAME,
        "RestProxy",
        auth_config,
        listener.is_remotely_reachable(),
    );
    let client = schema_registry::connect(cluster, SERVICE_NAME).await;
    let reads = Semaphore::new(partition_read::MAX_READS);
    let shared = Rc::new(SharedState {
        client,
        schemas: OnceCell::new(),
        reader: Mutex::default(),
        reads,
        address,
    });
    let service = Rc::new(RestProxyService {
        users,
        shared,
        proxies: RefCell::default(),
    });
    http_server::serve(listener, move |request| {
        handle_request(Rc::clone(&service), request)
    })
    .await
}

struct RestProxyService {
    users: AuthenticatedUsers,
    shared: Rc<SharedState>,
    /// The proxy state of each user, keyed by login.
    proxies: RefCell<BTreeMap<String, Rc<UserProxy>>>,
}

impl RestProxyService {
    fn proxy(&self, user: Rc<User>) -> Rc<UserProxy> {
        let mut proxies = self.proxies.borrow_mut();
        let name = user.login_key().to_owned();
        if let Some(proxy) = proxies
            .get(&name)
            .filter(|proxy| Rc::ptr_eq(&proxy.user, &user))
        {
            return Rc::clone(proxy);
        }
        // Drop the proxies of inactive users. A user is inactive if this map holds the only remaining reference to the
        // user.
        proxies.retain(|_, proxy| Rc::strong_count(&proxy.user) > 1);
        let client = user.client().unwrap_or(&self.shared.client).clone();
        let proxy = Rc::new(UserProxy {
            admin: Admin::new(client.clone()),
            client,
            shared: Rc::clone(&self.shared),
            user,
            producer: OnceCell::new(),
            consumers: ConsumerInstances::default(),
            reads: Semaphore::new(partition_read::MAX_READS_PER_USER),
        });
        proxies.insert(name, Rc::clone(&proxy));
        proxy
    }
}

/// State shared by all users.
struct SharedState {
    client: Client,
    /// The cluster's schemas, loaded when the first record with a schema is seen.
    schemas: OnceCell<SchemaStore>,
    /// The decoder for schema-encoded records.
    reader: Mutex<SchemaRecordDecoder>,
    /// Limits the concurrent stateless reads of all users.
    reads: Semaphore,
    address: String,
}

/// The proxy's state for one user: their Kafka client, producer and consumer instances.
pub(crate) struct UserProxy {
    client: Client,
    admin: Admin,
    shared: Rc<SharedState>,
    user: Rc<User>,
    /// The user's producer, created when the first record is produced.
    producer: OnceCell<Producer>,
    consumers: ConsumerInstances,
    /// Limits the user's concurrent stateless reads.
    reads: Semaphore,
}

impl UserProxy {
    async fn producer(&self) -> Result<&Producer, ProxyError> {
        let options = ProducerOptions {
            linger: Duration::ZERO,
            ..ProducerOptions::default()
        };
        Ok(self
            .producer
            .get_or_try_init(|| Producer::new(self.client.clone(), options))
            .await?)
    }

    async fn schemas(&self) -> &SchemaStore {
        self.shared
            .schemas
            .get_or_init(async || SchemaStore::open(self.shared.client.clone()))
            .await
    }

    async fn brokers(&self) -> Result<Vec<BrokerNode>, ProxyError> {
        let described = self.admin.describe_cluster().await?;
        Ok(described
            .brokers
            .into_iter()
            .filter(|(_, is_fenced)| !is_fenced)
            .map(|(broker, _)| broker)
            .collect())
    }

    fn cluster_id(&self) -> String {
        self.client
            .metadata()
            .cluster_id
            .clone()
            .unwrap_or_default()
    }

    /// Returns the proxy's base URL as seen by the client.
    fn base_url(&self, request: &Request) -> String {
        request.base_url(&self.shared.address)
    }
}

/// Handles a request in its own task, so that it runs to completion even if the HTTP client disconnects. See
/// [`consumers`] for why this is needed.
async fn handle_request(service: Rc<RestProxyService>, mut request: Request) -> Response {
    let user = match schema_registry::authenticate_request(&service.users, &mut request).await {
        Ok(user) => user,
        Err(response) => return response,
    };
    let result = tokio::task::spawn_local(route(service.proxy(user), request)).await;
    result.unwrap_or_else(|error| {
        Reply::from(ProxyError::new(
            500,
            format!("internal proxy error: {error}"),
        ))
        .into_response()
    })
}

async fn route(proxy: Rc<UserProxy>, mut request: Request) -> Response {
    let path: Vec<String> = schema_formats::rest::path_segments(&request.path);
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let error_response = |failure: ProxyError| {
        let reply = Reply::from(failure);
        let content_type = if path.first() == Some(&"v3") {
            reply.content_type
        } else {
            api::V2_CONTENT_TYPE
        };
        Reply {
            content_type,
            ..reply
        }
        .into_response()
    };
    match match_endpoint(api::ENDPOINTS, &request.method, &path) {
        EndpointMatch::Found => {}
        EndpointMatch::WrongMethod => return error_response(ProxyError::method_not_allowed()),
        EndpointMatch::NotFound => return error_response(ProxyError::not_found()),
    }
    if path == ["openapi.json"] {
        return Reply::ok(api::openapi_document()).into_response();
    }
    if let ["topics", topic, "partitions", partition, "records"] = path.as_slice() {
        return partition_read::handle_request(&proxy, topic, partition, &request).await;
    }
    if let ["v3", rest @ ..] = path.as_slice() {
        if let ["clusters", cluster, "topics", topic, "records"] = rest {
            let is_this_cluster = *cluster == proxy.cluster_id();
            match request.method.as_str() {
                "POST" | "GET" if !is_this_cluster => {
                    return Reply::from(ProxyError::not_found()).into_response();
                }
                "POST" => {
                    return produce::stream_produce_responses(proxy, (*topic).to_owned(), request);
                }
                "GET" => return events::stream_topic(proxy, topic, &request).await,
                _ => {}
            }
        }
        let base = proxy.base_url(&request);
        let body = match request.read_body().await {
            Ok(body) => body,
            Err(rejected) => return rejected.into(),
        };
        let call = v3::V3Request {
            proxy: &proxy,
            base,
            method: &request.method,
            query: &request.query,
            body: &body,
        };
        return call
            .route(rest)
            .await
            .unwrap_or_else(Reply::from)
            .into_response();
    }
    v2::handle_request(&proxy, &path, request)
        .await
        .into_response()
}
