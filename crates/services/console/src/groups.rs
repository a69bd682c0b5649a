//! Group pages: the list of groups with their lag, and one group's members, offsets and rebalances.

use crate::caller::Caller;
use crate::consumer_lag;
use crate::consumer_lag::parse_coordinator_json;
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, ok_json_response};
use axum::extract::Path;
use client::{GroupDescription, ListedGroup};
use serde_json::{Value, json};

pub(crate) async fn list_groups(Caller { ctx, .. }: Caller) -> HandlerResult {
    let groups = consumer_lag::list_groups_with_lag(&ctx).await?;
    let group = |(group, lag): &(ListedGroup, Option<Value>)| {
        json!({
            "id": group.id, "type": group.group_type, "state": group.state, "protocol": group.protocol_type, "lag": lag,
            "is_internal": crate::group_list::is_internal_group(group),
        })
    };
    Ok(ok_json_response(
        &json!({"groups": groups.iter().map(group).collect::<Vec<_>>()}),
    ))
}

pub(crate) async fn get_group(
    Caller { ctx, .. }: Caller,
    Path(group): Path<String>,
    query: Query,
) -> HandlerResult {
    let options = json!({"since_ms": query.get_parsed::<u64>("since")?.unwrap_or(0), "topic": query.get("topic")});
    let (found, lag) = consumer_lag::describe_with_lag(&ctx, &group, &options).await?;
    let member = |member: &client::GroupMember| {
        json!({
            "id": member.id, "instance": member.instance_id, "client": member.client_id,
            "host": member.client_host.trim_start_matches('/'), "epoch": member.epoch, "partitions": member.assignment,
        })
    };
    Ok(ok_json_response(&json!({
        "id": found.id,
        "type": found.group_type,
        "state": found.state,
        "assignor": found.assignor,
        "coordinator": found.coordinator,
        "members": found.members.iter().map(member).collect::<Vec<_>>(),
        "lag": lag,
        "rebalances": rebalance_history(&found)?,
    })))
}

/// Returns the recent rebalances, newest first, or null if the coordinator keeps no history, as in Apache Kafka.
fn rebalance_history(group: &GroupDescription) -> Result<Value, HttpError> {
    let Some(json) = &group.rebalance_history else {
        return Ok(Value::Null);
    };
    let mut history = parse_coordinator_json(json)?;
    if let Some(rebalances) = history.as_array_mut() {
        rebalances.reverse();
    }
    Ok(history)
}

pub(crate) async fn delete_group(
    Caller { ctx, .. }: Caller,
    Path(group): Path<String>,
    _: JsonBody,
) -> HandlerResult {
    ctx.admin.delete_group(&group).await?;
    Ok(ok_json_response(&json!({})))
}
