//! DescribeClientQuotas and AlterClientQuotas (KIP-546).

use crate::api::reply_via_controller;
use crate::request::caller::Caller;
use metadata::QuotaEntity;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::alter_client_quotas_request::AlterClientQuotasRequest;
use protocol::messages::describe_client_quotas_request::{
    ComponentData, DescribeClientQuotasRequest,
};
use protocol::messages::describe_client_quotas_response::{
    DescribeClientQuotasResponse, EntityData, EntryData, ValueData,
};
use quota::EntityKind;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// The controller timeout. As in Kafka, the request has no timeout field.
const TIMEOUT_MS: i32 = 30_000;

/// The match types of a filter component.
mod match_type {
    pub(super) const MATCH_TYPE_EXACT: i8 = 0;
    pub(super) const MATCH_TYPE_DEFAULT: i8 = 1;
    pub(super) const MATCH_TYPE_ANY: i8 = 2;
}

/// The entity name to match: `Some(None)` matches the default entity, and `None` matches any.
type EntityNameFilter<'a> = Option<Option<&'a str>>;

pub(crate) fn alter(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: AlterClientQuotasRequest<'_>,
) -> Reply {
    reply_via_controller(context, caller, TIMEOUT_MS, request.into_owned())
}

pub(crate) fn describe(
    context: &NodeContext,
    caller: &Caller,
    request: &DescribeClientQuotasRequest<'_>,
) -> Reply {
    let filters = match parse_filters(&request.components) {
        Ok(filters) => filters,
        Err(error) => {
            return caller.reply_now(&DescribeClientQuotasResponse {
                error_code: error.code.code(),
                error_message: Some(error.message),
                entries: None,
                ..DescribeClientQuotasResponse::default()
            });
        }
    };
    let has = |entity: &QuotaEntity, (kind, name): (&EntityKind, &EntityNameFilter<'_>)| {
        let entity_name = entity
            .iter()
            .find(|(entity_name, _)| entity_name == kind.name())
            .map(|(_, name)| name.as_deref());
        entity_name.is_some_and(|entity_name| name.is_none_or(|name| name == entity_name))
    };
    let image = context.image();
    let selected = image.quota_entities().filter(|entity| {
        filters.iter().all(|part| has(entity, part))
            && (!request.strict || entity.len() == filters.len())
    });
    let entries = selected.map(|entity| EntryData {
        entity: entity.iter().map(entity_data).collect(),
        values: image
            .entity_quotas(entity)
            .map(|(key, value)| ValueData {
                key: Cow::Owned(key.to_owned()),
                value,
                ..ValueData::default()
            })
            .collect(),
        ..EntryData::default()
    });
    caller.reply_now(&DescribeClientQuotasResponse {
        error_message: Some(Cow::Borrowed("")),
        entries: Some(entries.collect()),
        ..DescribeClientQuotasResponse::default()
    })
}

fn entity_data((kind, name): &(String, Option<String>)) -> EntityData<'static> {
    EntityData {
        entity_type: Cow::Owned(kind.clone()),
        entity_name: name.clone().map(Cow::Owned),
        ..EntityData::default()
    }
}

fn parse_filters<'a>(
    components: &'a [ComponentData<'_>],
) -> Result<BTreeMap<EntityKind, EntityNameFilter<'a>>, ApiError> {
    let invalid = |reason: String| ApiError::new(ErrorCode::InvalidRequest, reason);
    let mut filters = BTreeMap::new();
    for component in components {
        let name = &*component.entity_type;
        if name.is_empty() {
            return Err(invalid("Invalid empty entity type.".to_owned()));
        }
        let kind = EntityKind::from_name(name).ok_or_else(|| {
            ApiError::new(
                ErrorCode::UnsupportedVersion,
                format!("Unsupported entity type {name}"),
            )
        })?;
        let name_filter = match (component.match_type, component.match_.as_deref()) {
            (match_type::MATCH_TYPE_EXACT, Some(name)) => Some(Some(name)),
            (match_type::MATCH_TYPE_DEFAULT, None) => Some(None),
            (match_type::MATCH_TYPE_ANY, None) => None,
            (match_type::MATCH_TYPE_EXACT, None) => {
                return Err(invalid("An exact match needs a name.".to_owned()));
            }
            (match_type::MATCH_TYPE_DEFAULT | match_type::MATCH_TYPE_ANY, Some(_)) => {
                return Err(invalid("Only an exact match takes a name.".to_owned()));
            }
            (unknown, _) => return Err(invalid(format!("Unknown match type {unknown}"))),
        };
        if filters.insert(kind, name_filter).is_some() {
            return Err(invalid(format!(
                "Entity type {name} cannot appear more than once in the filter."
            )));
        }
    }
    if filters.len() > 1 && filters.contains_key(&EntityKind::Ip) {
        let reason = "Invalid entity filter component combination. IP filter component should not be used with user or \
                   clientId filter component.";
        return Err(invalid(reason.to_owned()));
    }
    Ok(filters)
}
