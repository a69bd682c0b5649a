//! Changes client quotas.

use crate::caller::Caller;
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use client::QuotaEntity;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) fn quota_json((entity, values): &(QuotaEntity, BTreeMap<String, f64>)) -> Value {
    json!({"entity": entity.iter().cloned().collect::<Value>(), "values": values})
}

/// Sets the quotas in `values` for `entity`. The controller validates the names and values.
pub(crate) async fn change_quotas(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let entity: BTreeMap<String, Option<String>> = serde_json::from_value(body["entity"].clone())
        .map_err(|_| {
        HttpError::bad_request(
            "`entity` must map user, client-id or ip to a name, or to null for the default",
        )
    })?;
    let values: BTreeMap<String, Option<f64>> = serde_json::from_value(body["values"].clone())
        .map_err(|_| {
            HttpError::bad_request(
                "`values` must map quota names to numbers, or to null to remove them",
            )
        })?;
    if values.is_empty() {
        return Err(HttpError::bad_request(
            "nothing to change: specify at least one quota",
        ));
    }
    ctx.admin
        .alter_quotas(&entity.into_iter().collect(), &values)
        .await?;
    Ok(ok_json_response(&json!({"changed": values.len()})))
}
