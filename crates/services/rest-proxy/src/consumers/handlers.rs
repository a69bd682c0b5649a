//! The HTTP handlers of consumer instances.

use super::{parse_offsets, parse_partitions};
use crate::consumer_instances::{ConsumerInstance, CreateConsumerRequest, InstanceKey};
use crate::reply::{ProxyError, Reply, V2_CONTENT_TYPE, V2Result};
use crate::v2::{V2Request, accepted_format};
use axum::extract::Path;
use client::Start;
use schema_formats::rest::percent_encode;
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;

pub(crate) async fn create(request: V2Request, Path(group): Path<String>) -> V2Result {
    let new = CreateConsumerRequest::from_json(&request.parse_json_body()?)?;

    let proxy = &request.proxy;
    let budgets = &proxy.shared.consumer_budgets;
    let name = proxy
        .consumers
        .create(budgets, &proxy.user.account(), &group, &new)?;

    let base = proxy.base_url(&request.http);
    let uri = format!(
        "{base}/consumers/{}/instances/{}",
        percent_encode(&group),
        percent_encode(&name)
    );
    Ok(Reply::v2(json!({"instance_id": name, "base_uri": uri})))
}

pub(crate) async fn delete(request: V2Request, Path(key): Path<InstanceKey>) -> V2Result {
    parse_optional_body(&request)?;

    // Remove the instance first, so that no further request queues for it while an earlier one finishes.
    let instance = request.proxy.consumers.get(&key)?;
    request.proxy.consumers.remove(&key);

    let mut instance = instance.lock().await;
    instance.maybe_auto_commit(&request.proxy).await?;
    instance.stop().await?;
    Ok(Reply::no_content())
}

/// Returns records. Errors, too, have the content type that the client accepts.
pub(crate) async fn get_records(request: V2Request, Path(key): Path<InstanceKey>) -> Reply {
    let accepted = accepted_format(request.http.accept_header().unwrap_or_default());
    let content_type = accepted.map_or(V2_CONTENT_TYPE, |(name, _)| name);
    let format = accepted.map(|(_, format)| format);

    let poll = async {
        let (mut instance, _) = lock_instance(&request, &key).await?;
        instance
            .handle_get_records(&request.proxy, request.http.query(), format)
            .await
    };

    Reply {
        content_type,
        ..poll.await.unwrap_or_else(Reply::from)
    }
}

pub(crate) async fn get_subscription(request: V2Request, Path(key): Path<InstanceKey>) -> V2Result {
    let (instance, _) = lock_instance(&request, &key).await?;

    Ok(Reply::v2(json!({"topics": instance.reader.topics()})))
}

pub(crate) async fn subscribe(request: V2Request, Path(key): Path<InstanceKey>) -> V2Result {
    let (mut instance, body) = lock_instance(&request, &key).await?;

    Ok(instance.subscribe(&request.proxy, &body).await?)
}

pub(crate) async fn unsubscribe(request: V2Request, Path(key): Path<InstanceKey>) -> V2Result {
    let (mut instance, _) = lock_instance(&request, &key).await?;

    instance.stop().await?;
    Ok(Reply::no_content())
}

pub(crate) async fn get_assignments(request: V2Request, Path(key): Path<InstanceKey>) -> V2Result {
    let (instance, _) = lock_instance(&request, &key).await?;

    let partitions: Vec<Value> = instance
        .partitions
        .iter()
        .map(|(topic, partition)| json!({"topic": topic, "partition": partition}))
        .collect();
    Ok(Reply::v2(json!({"partitions": partitions})))
}

pub(crate) async fn assign(request: V2Request, Path(key): Path<InstanceKey>) -> V2Result {
    let (mut instance, body) = lock_instance(&request, &key).await?;

    let partitions = parse_partitions(&body, "partitions")?;
    Ok(instance.assign(&request.proxy, partitions).await?)
}

pub(crate) async fn seek(request: V2Request, Path(key): Path<InstanceKey>) -> V2Result {
    let (mut instance, body) = lock_instance(&request, &key).await?;

    for (partition, offset) in parse_offsets(&body)? {
        instance.seek(partition, Start::Offset(offset)).await?;
    }
    Ok(Reply::no_content())
}

pub(crate) async fn seek_to_beginning(
    request: V2Request,
    Path(key): Path<InstanceKey>,
) -> V2Result {
    seek_partitions(&request, &key, Start::Earliest).await
}

pub(crate) async fn seek_to_end(request: V2Request, Path(key): Path<InstanceKey>) -> V2Result {
    seek_partitions(&request, &key, Start::Latest).await
}

pub(crate) async fn get_offsets(request: V2Request, Path(key): Path<InstanceKey>) -> V2Result {
    let (instance, body) = lock_instance(&request, &key).await?;

    Ok(instance
        .get_committed_offsets(&request.proxy, &body)
        .await?)
}

pub(crate) async fn commit(request: V2Request, Path(key): Path<InstanceKey>) -> V2Result {
    let (mut instance, body) = lock_instance(&request, &key).await?;

    Ok(instance.commit(&request.proxy, &body).await?)
}

async fn seek_partitions(request: &V2Request, key: &InstanceKey, start: Start) -> V2Result {
    let (mut instance, body) = lock_instance(request, key).await?;

    for partition in parse_partitions(&body, "partitions")? {
        instance.seek(partition, start).await?;
    }
    Ok(Reply::no_content())
}

/// Waits for an instance's earlier requests to finish. Returns the instance and this request's body.
async fn lock_instance(
    request: &V2Request,
    key: &InstanceKey,
) -> Result<(OwnedMutexGuard<ConsumerInstance>, Value), ProxyError> {
    let body = parse_optional_body(request)?;
    let instance = request.proxy.consumers.get(key)?;

    Ok((instance.lock_owned().await, body))
}

/// Parses the body. Returns null if it is empty.
fn parse_optional_body(request: &V2Request) -> Result<Value, ProxyError> {
    if request.body.is_empty() {
        return Ok(Value::Null);
    }

    request.parse_json_body()
}
