//! DescribeClientQuotas and AlterClientQuotas (KIP-546).

use crate::api::forwarding::reply_via_controller;
use crate::request::caller::Caller;
use metadata::{MetadataImage, QuotaEntity};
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

/// The entity names that a filter component matches.
#[derive(Clone, Copy)]
enum EntityNameFilter<'a> {
    Exact(&'a str),
    /// The default entity, which has no name.
    DefaultEntity,
    Any,
}

pub(crate) fn alter(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: AlterClientQuotasRequest<'_>,
) -> Reply {
    reply_via_controller(context, caller, TIMEOUT_MS, request.into_owned())
}

/// Responds with the quotas of the entities that match all of the request's filters. In a strict request, an entity
/// must also have no part beyond the filtered ones.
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

    let image = context.image();
    let mut entries = Vec::new();
    for entity in image.quota_entities() {
        let matches_all = filters
            .iter()
            .all(|(kind, filter)| has_matching_part(entity, kind, *filter));
        let has_other_parts = entity.len() != filters.len();

        if matches_all && !(request.strict && has_other_parts) {
            entries.push(describe_entity(&image, entity));
        }
    }

    caller.reply_now(&DescribeClientQuotasResponse {
        error_message: Some(Cow::Borrowed("")),
        entries: Some(entries),
        ..DescribeClientQuotasResponse::default()
    })
}

/// Returns whether `entity` has a part of type `kind` whose name matches `filter`.
fn has_matching_part(
    entity: &QuotaEntity,
    kind: &EntityKind,
    filter: EntityNameFilter<'_>,
) -> bool {
    let Some((_, name)) = entity
        .iter()
        .find(|(entity_type, _)| entity_type == kind.name())
    else {
        return false;
    };

    match filter {
        EntityNameFilter::Exact(expected) => name.as_deref() == Some(expected),
        EntityNameFilter::DefaultEntity => name.is_none(),
        EntityNameFilter::Any => true,
    }
}

fn describe_entity(image: &MetadataImage, entity: &QuotaEntity) -> EntryData<'static> {
    let values = image.entity_quotas(entity).map(|(key, value)| ValueData {
        key: Cow::Owned(key.to_owned()),
        value,
        ..ValueData::default()
    });

    EntryData {
        entity: entity.iter().map(entity_data).collect(),
        values: values.collect(),
        ..EntryData::default()
    }
}

fn entity_data((kind, name): &(String, Option<String>)) -> EntityData<'static> {
    EntityData {
        entity_type: Cow::Owned(kind.clone()),
        entity_name: name.clone().map(Cow::Owned),
        ..EntityData::default()
    }
}

/// Validates the components of a request, and returns the filter for each entity type.
fn parse_filters<'a>(
    components: &'a [ComponentData<'_>],
) -> Result<BTreeMap<EntityKind, EntityNameFilter<'a>>, ApiError> {
    let mut filters = BTreeMap::new();

    for component in components {
        let entity_type = &*component.entity_type;
        if entity_type.is_empty() {
            let reason = "Invalid empty entity type.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
        let Some(kind) = EntityKind::from_name(entity_type) else {
            let reason = format!("Unsupported entity type {entity_type}");
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, reason));
        };

        let name_filter = parse_name_filter(component)?;

        let previous = filters.insert(kind, name_filter);
        if previous.is_some() {
            let reason =
                format!("Entity type {entity_type} cannot appear more than once in the filter.");
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
    }

    if filters.len() > 1 && filters.contains_key(&EntityKind::Ip) {
        let reason = "Invalid entity filter component combination. IP filter component should not be used with user or \
                   clientId filter component.";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    Ok(filters)
}

fn parse_name_filter<'a>(
    component: &'a ComponentData<'_>,
) -> Result<EntityNameFilter<'a>, ApiError> {
    use match_type::{MATCH_TYPE_ANY, MATCH_TYPE_DEFAULT, MATCH_TYPE_EXACT};

    let invalid = |reason: String| Err(ApiError::new(ErrorCode::InvalidRequest, reason));

    match (component.match_type, component.match_.as_deref()) {
        (MATCH_TYPE_EXACT, Some(name)) => Ok(EntityNameFilter::Exact(name)),
        (MATCH_TYPE_DEFAULT, None) => Ok(EntityNameFilter::DefaultEntity),
        (MATCH_TYPE_ANY, None) => Ok(EntityNameFilter::Any),
        (MATCH_TYPE_EXACT, None) => invalid("An exact match needs a name.".to_owned()),
        (MATCH_TYPE_DEFAULT | MATCH_TYPE_ANY, Some(_)) => {
            invalid("Only an exact match takes a name.".to_owned())
        }
        (unknown, _) => invalid(format!("Unknown match type {unknown}")),
    }
}
