//! Group pages: the list of groups with their lag, and one group's members, offsets and rebalances.

use crate::caller::Caller;
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, ok_empty_response, ok_json_response};
use crate::{consumer_lag, timestamps};
use admin_tools::lag::{LagReport, current_lag};
use axum::extract::Path;
use client::{DescribeGroupOptions, GroupDescription, GroupMember};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Serialize)]
struct GroupList {
    groups: Vec<ListedGroupView>,
}

#[derive(Serialize)]
struct ListedGroupView {
    id: String,
    #[serde(rename = "type")]
    group_type: String,
    state: String,
    protocol: String,
    lag: Option<LagReport>,
    is_internal: bool,
}

#[derive(Serialize)]
struct GroupView<'a> {
    id: &'a str,
    #[serde(rename = "type")]
    group_type: &'a str,
    state: &'a str,
    assignor: &'a str,
    coordinator: i32,
    members: Vec<MemberView<'a>>,
    lag: LagReport,
    rebalances: Value,
}

#[derive(Serialize)]
struct MemberView<'a> {
    id: &'a str,
    instance: Option<&'a str>,
    client: &'a str,
    host: &'a str,
    epoch: Option<i32>,
    partitions: Option<&'a BTreeMap<String, Vec<i32>>>,
}

pub(crate) async fn list_groups(Caller { ctx, .. }: Caller) -> HandlerResult {
    let mut groups = Vec::new();
    for (group, lag) in consumer_lag::list_groups_with_lag(&ctx).await? {
        let is_internal = crate::group_list::is_internal_group(&group);
        groups.push(ListedGroupView {
            id: group.id,
            group_type: group.group_type,
            state: group.state,
            protocol: group.protocol_type,
            lag,
            is_internal,
        });
    }

    Ok(ok_json_response(&GroupList { groups }))
}

pub(crate) async fn get_group(
    Caller { ctx, .. }: Caller,
    Path(group): Path<String>,
    query: Query,
) -> HandlerResult {
    let since_ms = query.get_parsed::<u64>("since")?.unwrap_or(0);
    let options = json!({"since_ms": since_ms, "topic": query.get("topic")});
    let extras = DescribeGroupOptions {
        rebalance_history: true,
        lag: Some(options.to_string()),
    };
    let description = ctx.admin.describe_group_with(&group, &extras).await?;
    let lag = current_lag(&ctx.admin, &description, timestamps::now_ms).await?;

    Ok(ok_json_response(&GroupView {
        id: &description.id,
        group_type: description.group_type,
        state: &description.state,
        assignor: &description.assignor,
        coordinator: description.coordinator,
        members: description.members.iter().map(member_view).collect(),
        lag,
        rebalances: rebalance_history(&description)?,
    }))
}

fn member_view(member: &GroupMember) -> MemberView<'_> {
    MemberView {
        id: &member.id,
        instance: member.instance_id.as_deref(),
        client: &member.client_id,
        host: member.client_host.trim_start_matches('/'),
        epoch: member.epoch,
        partitions: member.assignment.as_ref(),
    }
}

/// Returns the recent rebalances, newest first, or null if the coordinator keeps no history, as in Apache Kafka.
fn rebalance_history(group: &GroupDescription) -> Result<Value, HttpError> {
    let Some(json) = &group.rebalance_history else {
        return Ok(Value::Null);
    };

    let mut history: Value = serde_json::from_str(json).map_err(|error| {
        HttpError::new(
            502,
            format!("failed to parse the group coordinator's response: {error}"),
        )
    })?;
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
    Ok(ok_empty_response())
}
