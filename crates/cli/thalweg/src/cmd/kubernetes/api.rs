//! A minimal client of the Kubernetes API for use inside a pod. It authenticates as the pod's service account.

use cli_common::output::Failure;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, StatusCode};
use network::{TlsClient, TlsSettings};
use serde_json::{Value, json};
use std::sync::Arc;

const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The maximum size of a response. The API server stores no object larger than 1.5 MiB.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

pub(super) struct KubernetesApi {
    url: String,
    tls: Arc<TlsClient>,
    /// The pod's namespace.
    namespace: String,
}

impl KubernetesApi {
    /// Reads the API server's address from the environment, and its CA from the service account's files.
    pub(super) fn from_pod() -> Result<KubernetesApi, Failure> {
        let variable = |name: &str| {
            std::env::var(name)
                .map_err(|_| Failure::msg(format!("{name} is not set: run this command in a pod")))
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let url = if host.contains(':') {
            format!("https://[{host}]:{port}")
        } else {
            format!("https://{host}:{port}")
        };

        let settings = TlsSettings::from_configs(&|name| match name {
            "ssl.truststore.type" => Some("PEM".to_owned()),
            "ssl.truststore.location" => Some(format!("{SERVICE_ACCOUNT_DIR}/ca.crt")),
            _ => None,
        });
        let tls = Arc::new(settings.and_then(TlsClient::new).map_err(Failure::msg)?);

        Ok(KubernetesApi {
            url,
            tls,
            namespace: read_service_account_file("namespace")?,
        })
    }

    /// Returns the path of a core resource, such as `secrets`, in the pod's namespace.
    pub(super) fn collection(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.namespace)
    }

    /// Returns the path of a StatefulSet in the pod's namespace.
    pub(super) fn stateful_set(&self, name: &str) -> String {
        format!(
            "/apis/apps/v1/namespaces/{}/statefulsets/{name}",
            self.namespace
        )
    }

    /// Returns the object at `path`, or `None` if it does not exist.
    pub(super) async fn get(&self, path: &str) -> Result<Option<Value>, Failure> {
        self.send(Method::GET, path, String::new(), StatusCode::NOT_FOUND)
            .await
    }

    /// Creates `object` in the collection at `path`. Does nothing if an object of that name exists.
    pub(super) async fn create_if_absent(&self, path: &str, object: &Value) -> Result<(), Failure> {
        self.send(Method::POST, path, object.to_string(), StatusCode::CONFLICT)
            .await
            .map(drop)
    }

    /// Replaces the object at `path`. Fails if it has changed since `object` was read.
    pub(super) async fn replace(&self, path: &str, object: &Value) -> Result<(), Failure> {
        let body = object.to_string();

        match self
            .send(Method::PUT, path, body, StatusCode::CONFLICT)
            .await?
        {
            Some(_) => Ok(()),
            None => Err(Failure::msg(format!(
                "{path} was changed concurrently: try again"
            ))),
        }
    }

    /// Deletes a pod. Fails if the pod of that name no longer has this `uid`.
    pub(super) async fn delete_pod(&self, name: &str, uid: &str) -> Result<(), Failure> {
        let path = format!("{}/{name}", self.collection("pods"));
        let options =
            json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": uid}});

        self.send(
            Method::DELETE,
            &path,
            options.to_string(),
            StatusCode::NOT_FOUND,
        )
        .await
        .map(drop)
    }

    /// Like [`KubernetesApi::delete_pod`], but also fails if the pod's disruption budget is used up.
    pub(super) async fn evict_pod(&self, name: &str, uid: &str) -> Result<(), Failure> {
        let path = format!("{}/{name}/eviction", self.collection("pods"));
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": name},
            "deleteOptions": {"preconditions": {"uid": uid}},
        });

        self.send(
            Method::POST,
            &path,
            eviction.to_string(),
            StatusCode::NOT_FOUND,
        )
        .await
        .map(drop)
    }

    /// Returns the response's body, or `None` if its status is `tolerated`.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
        tolerated: StatusCode,
    ) -> Result<Option<Value>, Failure> {
        let failed = |reason: String| {
            Failure::msg(format!(
                "Kubernetes API request {method} {path} failed: {reason}"
            ))
        };

        // Read the token for every request, because the kubelet rotates it.
        let token = read_service_account_file("token")?;
        let request = Request::builder()
            .method(method.clone())
            .uri(format!("{}{path}", self.url))
            .header(AUTHORIZATION, format!("Bearer {token}"))
            .header(CONTENT_TYPE, "application/json")
            .body(body)?;

        let response =
            network::fetch(Some(Arc::clone(&self.tls)), request, RESPONSE_BYTES_MAX).await;
        let response = response.map_err(|error| failed(error.to_string()))?;
        let status = response.status();
        if status == tolerated {
            return Ok(None);
        }

        let object: Value = serde_json::from_slice(response.body())
            .map_err(|error| failed(format!("{status}: the response is not JSON: {error}")))?;
        if !status.is_success() {
            let message = object["message"].as_str().unwrap_or_default();
            return Err(failed(format!("{status}: {message}")));
        }
        Ok(Some(object))
    }
}

fn read_service_account_file(name: &str) -> Result<String, Failure> {
    let path = format!("{SERVICE_ACCOUNT_DIR}/{name}");
    let text = std::fs::read_to_string(&path)
        .map_err(|error| Failure::msg(format!("cannot read {path}: {error}")))?;
    Ok(text.trim().to_owned())
}
