//! Changes client quotas.

use crate::caller::Caller;
use crate::json_fields::optional_flag;
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use client::QuotaEntity;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use user_input::rules::check_quota_entity;

#[derive(Serialize)]
pub(super) struct QuotaView {
    /// An object that maps each entity type to a name, or to null for the default, in the broker's order.
    entity: Value,
    values: BTreeMap<String, f64>,
}

impl QuotaView {
    pub(super) fn new(entity: QuotaEntity, values: BTreeMap<String, f64>) -> QuotaView {
        QuotaView {
            entity: entity.into_iter().collect(),
            values,
        }
    }
}

#[derive(Serialize)]
struct QuotasChanged {
    changed: usize,
}

/// Sets the quotas in `values` for `entity`, or only checks them with `validate_only`. The controller validates their
/// names and values.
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

    let entity: QuotaEntity = entity.into_iter().collect();
    // A stored quota that cannot match must remain removable.
    if values.values().any(Option::is_some) {
        check_quota_entity(&entity).map_err(|reason| {
            HttpError::bad_request(format!("the quota would never apply: {reason}"))
        })?;
    }

    if optional_flag(&body, "validate_only")? {
        ctx.admin.validate_quotas(&entity, &values).await?;
        return Ok(ok_json_response(&QuotasChanged { changed: 0 }));
    }

    ctx.admin.alter_quotas(&entity, &values).await?;
    Ok(ok_json_response(&QuotasChanged {
        changed: values.len(),
    }))
}
