//! Alters client quotas (KIP-546), with the same validation as Kafka's controller.

use crate::{Controller, ControllerResult, VersionedRecord};
use metadata::QuotaEntity;
use protocol::messages::alter_client_quotas_request::{self as request, AlterClientQuotasRequest};
use protocol::messages::alter_client_quotas_response::{
    self as response, AlterClientQuotasResponse,
};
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
        let mut response = AlterClientQuotasResponse::default();

        for entry in &request.entries {
            let mut result = response::EntryData {
                error_message: None,
                entity: sort_entity(entry.entity.iter().map(to_response_entity).collect()),
                ..response::EntryData::default()
            };

            match self.quota_records(entry) {
                Ok(_) if request.validate_only => {}
                Ok(changes) => records.extend(changes),
                Err(error) => {
                    result.error_code = error.code.code();
                    result.error_message = Some(error.message);
                }
            }
            response.entries.push(result);
        }

        ControllerResult { records, response }
    }

    /// Validates the operations on one entity, and returns a record for each that changes a quota.
    fn quota_records(
        &self,
        entry: &request::EntryData<'_>,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let entity = parse_quota_entity(&entry.entity)?;
        let mut key: QuotaEntity = entity
            .iter()
            .map(|(kind, name)| (kind.name().to_owned(), name.clone()))
            .collect();
        // The image stores the parts of an entity in sorted order.
        key.sort();
        let current: BTreeMap<&str, f64> = self.image.entity_quotas(&key).collect();

        let mut records = Vec::new();
        for change in &entry.ops {
            let new_value = if change.remove {
                None
            } else {
                check_value(&entity, &change.key, change.value)?;
                Some(change.value)
            };
            if current.get(&*change.key).copied() == new_value {
                continue;
            }

            let record = ClientQuotaRecord {
                entity: key.iter().map(to_record_entity).collect(),
                key: Cow::Owned(change.key.to_string()),
                value: new_value.unwrap_or(0.0),
                remove: change.remove,
                ..ClientQuotaRecord::default()
            };
            records.push((record.into(), 0));
        }

        Ok(records)
    }
}

/// Sorts an entity's components in the order that Kafka returns them.
fn sort_entity(
    mut entity: Vec<response::EntityData<'static>>,
) -> Vec<response::EntityData<'static>> {
    entity.sort_by_key(|part| {
        ["client-id", "user", "ip"]
            .iter()
            .position(|kind| *kind == part.entity_type)
    });
    entity
}

fn to_response_entity(part: &request::EntityData<'_>) -> response::EntityData<'static> {
    response::EntityData {
        entity_type: Cow::Owned(part.entity_type.to_string()),
        entity_name: part
            .entity_name
            .as_deref()
            .map(|name| Cow::Owned(name.to_owned())),
        ..response::EntityData::default()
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

/// Parses and validates a quota entity: a user, a client ID, both, or an IP address.
fn parse_quota_entity(parts: &[request::EntityData<'_>]) -> Result<quota::Entity, ApiError> {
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

    if entity.is_empty() {
        return invalid_request("Invalid empty client quota entity");
    }
    if entity.contains_key(&EntityKind::Ip) && entity.len() > 1 {
        return invalid_request(
            "Invalid quota entity combination, IP entity should not be combined with User or ClientId",
        );
    }

    // Reject host names. Kafka accepts any host name that resolves, but then compares it with client IP addresses, so
    // such a quota never applies.
    if let Some(Some(ip)) = entity.get(&EntityKind::Ip)
        && ip.parse::<IpAddr>().is_err()
    {
        return invalid_request(format!("{ip} is not a valid IP address."));
    }

    Ok(entity)
}

/// Checks that the quota `key` applies to `entity`, and that `value` is in its range.
fn check_value(entity: &quota::Entity, key: &str, value: f64) -> Result<(), ApiError> {
    let is_ip_entity = entity.contains_key(&EntityKind::Ip);
    let quota = match QuotaType::from_name(key) {
        Some(quota @ QuotaType::ConnectionCreationRate) if is_ip_entity => quota,
        Some(quota) if quota != QuotaType::ConnectionCreationRate && !is_ip_entity => quota,
        _ => return invalid_request(format!("Invalid configuration key {key}")),
    };

    if value.is_nan() || value <= 0.0 {
        return invalid_request(format!("Quota {key} must be greater than 0"));
    }
    if !quota.is_integer() {
        return Ok(());
    }

    let (max, kind) = if is_ip_entity {
        (f64::from(i32::MAX), "an INT")
    } else {
        (i64::MAX as f64, "a LONG")
    };
    if value > max {
        return invalid_request(format!("Proposed value for {key} is too large for {kind}."));
    }
    if (value - value.round()).abs() > INTEGER_QUOTA_TOLERANCE {
        return invalid_request(format!("{key} cannot be a fractional value."));
    }

    Ok(())
}
