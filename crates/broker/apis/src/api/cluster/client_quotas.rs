//! DescribeClientQuotas and AlterClientQuotas (KIP-546).

use crate::api::ask_controller;
use crate::request::caller::Caller;
use metadata::QuotaEntity;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::alter_client_quotas_request::AlterClientQuotasRequest;
use protocol::messages::describe_client_quotas_request::{ComponentData, DescribeClientQuotasRequest};
use protocol::messages::describe_client_quotas_response::{
    DescribeClientQuotasResponse, EntityData, EntryData, ValueData,
};
use quota::EntityKind;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ErrorCode, Refusal};

/// The controller timeout. As in Kafka, the request has no timeout field.
const TIMEOUT_MS: i32 = 30_000;

/// The match types of a filter component.
mod matches {
    pub(super) const EXACTLY: i8 = 0;
    pub(super) const THE_DEFAULT: i8 = 1;
    pub(super) const ANY: i8 = 2;
}

/// The entity name to match: `Some(None)` matches the default entity, and `None` matches any.
type Wanted<'a> = Option<Option<&'a str>>;

pub(crate) fn alter(context: &Arc<NodeContext>, caller: &Caller, request: AlterClientQuotasRequest<'_>) -> Reply {
    ask_controller(context, caller, TIMEOUT_MS, request.into_owned())
}

pub(crate) fn describe(context: &NodeContext, caller: &Caller, request: &DescribeClientQuotasRequest<'_>) -> Reply {
    let wanted = match wanted(&request.components) {
        Ok(wanted) => wanted,
        Err(refusal) => {
            return caller.now(&DescribeClientQuotasResponse {
                error_code: refusal.code.code(),
                error_message: Some(refusal.message),
                entries: None,
                ..DescribeClientQuotasResponse::default()
            });
        }
    };
    let has = |entity: &QuotaEntity, (kind, name): (&EntityKind, &Wanted<'_>)| {
        let own = entity.iter().find(|(own, _)| own == kind.name()).map(|(_, name)| name.as_deref());
        own.is_some_and(|own| name.is_none_or(|name| name == own))
    };
    let image = context.image();
    let selected = image.quota_entities().filter(|entity| {
        wanted.iter().all(|part| has(entity, part)) && (!request.strict || entity.len() == wanted.len())
    });
    let entries = selected.map(|entity| EntryData {
        entity: entity.iter().map(entity_data).collect(),
        values: image
            .quotas_of(entity)
            .map(|(key, value)| ValueData { key: Cow::Owned(key.to_owned()), value, ..ValueData::default() })
            .collect(),
        ..EntryData::default()
    });
    caller.now(&DescribeClientQuotasResponse {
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

fn wanted<'a>(components: &'a [ComponentData<'_>]) -> Result<BTreeMap<EntityKind, Wanted<'a>>, Refusal> {
    let invalid = |why: String| Refusal::new(ErrorCode::InvalidRequest, why);
    let mut wanted = BTreeMap::new();
    for component in components {
        let name = &*component.entity_type;
        if name.is_empty() {
            return Err(invalid("Invalid empty entity type.".to_owned()));
        }
        let kind = EntityKind::named(name)
            .ok_or_else(|| Refusal::new(ErrorCode::UnsupportedVersion, format!("Unsupported entity type {name}")))?;
        let asked = match (component.match_type, component.match_.as_deref()) {
            (matches::EXACTLY, Some(name)) => Some(Some(name)),
            (matches::THE_DEFAULT, None) => Some(None),
            (matches::ANY, None) => None,
            (matches::EXACTLY, None) => return Err(invalid("An exact match needs a name.".to_owned())),
            (matches::THE_DEFAULT | matches::ANY, Some(_)) => {
                return Err(invalid("Only an exact match takes a name.".to_owned()));
            }
            (unknown, _) => return Err(invalid(format!("Unknown match type {unknown}"))),
        };
        if wanted.insert(kind, asked).is_some() {
            return Err(invalid(format!("Entity type {name} cannot appear more than once in the filter.")));
        }
    }
    if wanted.len() > 1 && wanted.contains_key(&EntityKind::Ip) {
        let why = "Invalid entity filter component combination. IP filter component should not be used with user or \
                   clientId filter component.";
        return Err(invalid(why.to_owned()));
    }
    Ok(wanted)
}
