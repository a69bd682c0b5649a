//! The state that the proxy keeps for each user, and the state that all users share.

use crate::consumer_instances::{ConsumerBudgets, ConsumerInstances};
use crate::reply::ProxyError;
use axum::http::request::Parts;
use client::{Admin, BrokerNode, Client, Producer, ProducerOptions};
use fair_share::Budget;
use http_server::Request;
use schema_formats::data::SchemaRecordDecoder;
use schema_registry::{SchemaStore, User};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;

/// State shared by all users.
pub(crate) struct SharedState {
    pub(crate) client: Client,
    /// The cluster's schemas, loaded when the first record with a schema is seen.
    pub(crate) schemas: OnceCell<SchemaStore>,
    /// The decoder for schema-encoded records.
    pub(crate) reader: tokio::sync::Mutex<SchemaRecordDecoder>,
    /// The number of stateless reads in progress.
    pub(crate) reads: Budget,
    pub(crate) consumer_budgets: ConsumerBudgets,
    pub(crate) address: String,
}

/// The proxy's state for one user: their Kafka client, producer and consumer instances.
pub(crate) struct UserProxy {
    pub(crate) client: Client,
    pub(crate) admin: Admin,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) user: Arc<User>,
    /// The user's producer, created when the first record is produced.
    pub(crate) producer: OnceCell<Producer>,
    pub(crate) consumers: ConsumerInstances,
}

impl UserProxy {
    /// Returns the proxy that `run_for_user` has attached to a request.
    pub(crate) fn of_request(parts: &Parts) -> Arc<UserProxy> {
        let proxy = parts.extensions.get();
        Arc::clone(proxy.expect("`run_for_user` wraps every route"))
    }

    pub(crate) async fn producer(&self) -> Result<&Producer, ProxyError> {
        let options = ProducerOptions {
            linger: Duration::ZERO,
            ..ProducerOptions::default()
        };
        Ok(self
            .producer
            .get_or_try_init(|| Producer::new(self.client.clone(), options))
            .await?)
    }

    pub(crate) async fn schemas(&self) -> &SchemaStore {
        self.shared
            .schemas
            .get_or_init(async || SchemaStore::open(self.shared.client.clone()))
            .await
    }

    pub(crate) async fn brokers(&self) -> Result<Vec<BrokerNode>, ProxyError> {
        let described = self.admin.describe_cluster().await?;
        Ok(described
            .brokers
            .into_iter()
            .filter(|(_, is_fenced)| !is_fenced)
            .map(|(broker, _)| broker)
            .collect())
    }

    pub(crate) fn cluster_id(&self) -> String {
        self.client
            .metadata()
            .cluster_id
            .clone()
            .unwrap_or_default()
    }

    /// Returns the proxy's base URL as seen by the client.
    pub(crate) fn base_url(&self, request: &Request) -> String {
        request.base_url(&self.shared.address)
    }
}
