//! Alters client quotas (KIP-546), with the same validation as Kafka's controller.

use crate::{Controller, ControllerResult};
use metadata::QuotaEntity;
use protocol::messages::alter_client_quotas_request::{self as asked, AlterClientQuotasRequest};
use protocol::messages::alter_client_quotas_response::{self as told, AlterClientQuotasResponse};
use protocol::messages::client_quota_record::{ClientQuotaRecord, EntityData};
use quota::{EntityKind, QuotaType};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use types::{ApiError, ErrorCode};

/// Tolerance for integer quota values, which the request carries as floating-point numbers.
const INTEGER_QUOTA_TOLERANCE: f64 = 1e-6;

impl Controller {
    /// Handles AlterClientQuotas.
    #[must_use]
    pub fn alter_client_quotas(
        &self,
        request: &AlterClientQuotasRequest<'_>,
    ) -> ControllerResult<AlterClientQuotasResponse<'static>> {
        let mut records = Vec::new();
        let entries = request.entries.iter().map(|entry| {
            let error = match self.quota_records(entry) {
                Ok(changed) => {
                    records.extend(changed.into_iter().filter(|_| !request.validate_only));
                    None
                }
                Err(error) => Some(error),
            };
            told::EntryData {
                error_code: error.as_ref().map_or(0, |error| error.code.code()),
                error_message: error.map(|error| error.message),
                entity: sort_entity(entry.entity.iter().map(to_response_entity).collect()),
                ..told::EntryData::default()
            }
        });
        let entries = entries.collect();
        let records = records
            .into_iter()
            .map(|record: ClientQuotaRecord<'static>| (record.into(), 0))
            .collect();
        ControllerResult {
            records,
            response: AlterClientQuotasResponse {
                entries,
                ..AlterClientQuotasResponse::default()
            },
        }
    }

    fn quota_records(
        &self,
        entry: &asked::EntryData<'_>,
    ) -> Result<Vec<ClientQuotaRecord<'static>>, ApiError> {
        let entity = parse_quota_entity(&entry.entity)?;
        let mut key: QuotaEntity = entity
            .iter()
            .map(|(kind, name)| (kind.name().to_owned(), name.clone()))
            .collect();
        key.sort();
        let known: BTreeMap<&str, f64> = self.image.entity_quotas(&key).collect();
        let mut changed = Vec::new();
        for change in &entry.ops {
            let now = known.get(&*change.key).copied();
            if !change.remove {
                check_value(&entity, &change.key, change.value)?;
            }
            if now == (!change.remove).then_some(change.value) {
                continue;
            }
            changed.push(ClientQuotaRecord {
                entity: key.iter().map(to_record_entity).collect(),
                key: Cow::Owned(change.key.to_string()),
                value: if change.remove { 0.0 } else { change.value },
                remove: change.remove,
                ..ClientQuotaRecord::default()
            });
        }
        Ok(changed)
    }
}

/// Sorts an entity's components in the order that Kafka returns them.
fn sort_entity(mut entity: Vec<told::EntityData<'static>>) -> Vec<told::EntityData<'static>> {
    entity.sort_by_key(|part| {
        ["client-id", "user", "ip"]
            .iter()
            .position(|kind| *kind == part.entity_type)
    });
    entity
}

fn to_response_entity(part: &asked::EntityData<'_>) -> told::EntityData<'static> {
    told::EntityData {
        entity_type: Cow::Owned(part.entity_type.to_string()),
        entity_name: part
            .entity_name
            .as_deref()
            .map(|name| Cow::Owned(name.to_owned())),
        ..told::EntityData::default()
    }
}

fn to_record_entity((kind, name): &(String, Option<String>)) -> EntityData<'static> {
    EntityData {
        entity_type: Cow::Owned(kind.clone()),
        entity_name: name.clone().map(Cow::Owned),
        ..EntityData::default()
    }
}

fn invalid_request<T>(reason: impl Into<Cow<'static, str>>) -> Result<T, ApiError> {
    Err(ApiError::new(ErrorCode::InvalidRequest, reason))
}

fn parse_quota_entity(parts: &[asked::EntityData<'_>]) -> Result<quota::Entity, ApiError> {
    let mut entity = quota::Entity::new();
    for part in parts {
        let Some(kind) = EntityKind::from_name(&part.entity_type) else {
            return invalid_request(format!(
                "Unhandled client quota entity type: {}",
                part.entity_type
            ));
        };
        if part.entity_name.as_deref() == Some("") {
            return invalid_request(format!("Empty {} not supported", kind.name()));
        }
        entity.insert(kind, part.entity_name.as_deref().map(str::to_owned));
    }
    match entity.get(&EntityKind::Ip) {
        None if entity.is_empty() => invalid_request("Invalid empty client quota entity"),
        Some(_) if entity.len() > 1 => invalid_request(
            "Invalid quota entity combination, IP entity should not be combined with User or ClientId",
        ),
        // Reject host names. Kafka accepts any host name that resolves, but then compares it with client IP addresses,
        // so such a quota never applies.
        Some(Some(ip)) if ip.parse::<IpAddr>().is_err() => {
            invalid_request(format!("{ip} is not a valid IP address."))
        }
        _ => Ok(entity),
    }
}

fn check_value(entity: &quota::Entity, key: &str, value: f64) -> Result<(), ApiError> {
    let is_of_ip = entity.contains_key(&EntityKind::Ip);
    let quota = QuotaType::from_name(key)
        .filter(|quota| (*quota == QuotaType::ConnectionCreationRate) == is_of_ip);
    let Some(quota) = quota else {
        return invalid_request(format!("Invalid configuration key {key}"));
    };
    if value.is_nan() || value <= 0.0 {
        return invalid_request(format!("Quota {key} must be greater than 0"));
    }
    let (max, kind) = if is_of_ip {
        (f64::from(i32::MAX), "an INT")
    } else {
        (i64::MAX as f64, "a LONG")
    };
    if quota.is_integer() && value > max {
        return invalid_request(format!("Proposed value for {key} is too large for {kind}."));
    }
    if quota.is_integer() && (value - value.round()).abs() > INTEGER_QUOTA_TOLERANCE {
        return invalid_request(format!("{key} cannot be a fractional value."));
    }
    Ok(())
}
