//! Creates and deletes ACLs (KIP-11, KIP-290).

use crate::{Controller, ControllerResult, VersionedRecord};
use authorizer::{Acl, AclFilter, Operation, PatternType, Permission, ResourceType};
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use protocol::messages::create_acls_response::{AclCreationResult, CreateAclsResponse};
use protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsResponse,
};
use protocol::messages::remove_access_control_entry_record::RemoveAccessControlEntryRecord;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, ErrorCode, Uuid};

/// Maximum number of ACLs that one request may create or delete. All of them go into one batch of the metadata log.
const MAX_ACLS_PER_REQUEST: usize = 10_000;

impl Controller {
    /// Handles CreateAcls. Creating an existing ACL succeeds and adds nothing.
    #[must_use]
    pub fn create_acls(
        &mut self,
        request: &CreateAclsRequest<'_>,
    ) -> ControllerResult<CreateAclsResponse<'static>> {
        let mut known: BTreeSet<Acl> = self.acls().into_values().collect();
        let mut records: Vec<VersionedRecord> = Vec::new();
        let results = request.creations.iter().map(|creation| {
            let added = self.new_acl(creation).and_then(|acl| {
                if known.contains(&acl) {
                    return Ok(());
                }
                if records.len() >= MAX_ACLS_PER_REQUEST {
                    return Err(too_many_acls_error());
                }
                records.push((acl_record(self.random_uuid(), &acl).into(), 0));
                known.insert(acl);
                Ok(())
            });
            let error = added.err();
            AclCreationResult {
                error_code: error.as_ref().map_or(0, |error| error.code.code()),
                error_message: error.map(|error| error.message),
                ..AclCreationResult::default()
            }
        });
        let results = results.collect();
        ControllerResult {
            records,
            response: CreateAclsResponse {
                results,
                ..CreateAclsResponse::default()
            },
        }
    }

    /// Handles DeleteAcls. Each filter is matched independently against the ACLs that existed before the request.
    #[must_use]
    pub fn delete_acls(
        &self,
        request: &DeleteAclsRequest<'_>,
    ) -> ControllerResult<DeleteAclsResponse<'static>> {
        let known = self.acls();
        let mut removed: BTreeSet<Uuid> = BTreeSet::new();
        let filter_results = request.filters.iter().map(|requested| {
            let selected = parse_acl_filter(requested).and_then(|filter| {
                let found: Vec<_> = known
                    .iter()
                    .filter(|(_, acl)| filter.matches(acl))
                    .collect();
                let new = found.iter().filter(|(id, _)| !removed.contains(id)).count();
                if removed.len() + new > MAX_ACLS_PER_REQUEST {
                    Err(too_many_acls_error())
                } else {
                    Ok(found)
                }
            });
            match selected {
                Ok(found) => {
                    removed.extend(found.iter().map(|(id, _)| **id));
                    let matching_acls = found
                        .into_iter()
                        .map(|(_, acl)| matching_acl(acl))
                        .collect();
                    DeleteAclsFilterResult {
                        matching_acls,
                        ..DeleteAclsFilterResult::default()
                    }
                }
                Err(error) => DeleteAclsFilterResult {
                    error_code: error.code.code(),
                    error_message: Some(error.message),
                    ..DeleteAclsFilterResult::default()
                },
            }
        });
        let filter_results = filter_results.collect();
        let record = |id| {
            (
                RemoveAccessControlEntryRecord {
                    id,
                    ..Default::default()
                }
                .into(),
                0,
            )
        };
        let records = removed.into_iter().map(record).collect();
        ControllerResult {
            records,
            response: DeleteAclsResponse {
                filter_results,
                ..DeleteAclsResponse::default()
            },
        }
    }

    fn acls(&self) -> BTreeMap<Uuid, Acl> {
        let read = |r: &AccessControlEntryRecord<'_>| {
            let codes = [
                r.resource_type,
                r.pattern_type,
                r.operation,
                r.permission_type,
            ];
            Some((
                r.id,
                Acl::from_codes(codes, &r.resource_name, &r.principal, &r.host)?,
            ))
        };
        self.image.acls().filter_map(read).collect()
    }

    fn new_acl(&self, requested: &AclCreation<'_>) -> Result<Acl, ApiError> {
        let codes = [
            requested.resource_type,
            requested.resource_pattern_type,
            requested.operation,
            requested.permission_type,
        ];
        let acl = Acl::from_codes(
            codes,
            &requested.resource_name,
            &requested.principal,
            &requested.host,
        );
        let acl = acl.ok_or_else(|| invalid_field_error(codes))?;
        acl.validate()?;
        if acl.has_host_range() && !self.metadata_version().supports_acl_host_ranges() {
            let reason = format!(
                "The host {} is an address range, which requires metadata.version 4.4-IV1",
                acl.host
            );
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, reason));
        }
        Ok(acl)
    }
}

/// Returns the error for the first field of an ACL that has an invalid value. For example, ANY and MATCH are valid only
/// in ACL filters.
fn invalid_field_error([kind, pattern, operation, permission]: [i8; 4]) -> ApiError {
    let words = [
        (
            ResourceType::from_code(kind).is_none(),
            "resourceType",
            kind,
        ),
        (
            PatternType::from_code(pattern).is_none(),
            "patternType",
            pattern,
        ),
        (
            Operation::from_code(operation).is_none(),
            "operation",
            operation,
        ),
        (
            Permission::from_code(permission).is_none(),
            "permissionType",
            permission,
        ),
    ];
    let invalid = words.into_iter().find(|(is_invalid, ..)| *is_invalid);
    let (_, field, code) = invalid.expect("an invalid ACL should have at least one unknown code");
    let name = match code {
        1 => "ANY".to_owned(),
        2 => "MATCH".to_owned(),
        code => code.to_string(),
    };
    ApiError::new(ErrorCode::InvalidRequest, format!("Invalid {field} {name}"))
}

fn too_many_acls_error() -> ApiError {
    let reason = format!(
        "a request can add or remove at most {MAX_ACLS_PER_REQUEST} ACLs: split it into several requests"
    );
    ApiError::new(ErrorCode::InvalidRequest, reason)
}

fn parse_acl_filter(requested: &DeleteAclsFilter<'_>) -> Result<AclFilter, ApiError> {
    let codes = [
        requested.resource_type_filter,
        requested.pattern_type_filter,
        requested.operation,
        requested.permission_type,
    ];
    let text = |text: &Option<Cow<'_, str>>| text.as_deref().map(Box::from);
    let texts = [
        &requested.resource_name_filter,
        &requested.principal_filter,
        &requested.host_filter,
    ]
    .map(text);
    let unknown = || {
        ApiError::new(
            ErrorCode::InvalidRequest,
            "The filter contains an unknown element",
        )
    };
    AclFilter::from_codes(codes, texts).ok_or_else(unknown)
}

fn acl_record(id: Uuid, acl: &Acl) -> AccessControlEntryRecord<'static> {
    AccessControlEntryRecord {
        id,
        resource_type: acl.resource_type.code(),
        resource_name: owned_cow(&acl.name),
        pattern_type: acl.pattern.code(),
        principal: owned_cow(&acl.principal),
        host: owned_cow(&acl.host),
        operation: acl.operation.code(),
        permission_type: acl.permission.code(),
        ..AccessControlEntryRecord::default()
    }
}

fn matching_acl(acl: &Acl) -> DeleteAclsMatchingAcl<'static> {
    DeleteAclsMatchingAcl {
        resource_type: acl.resource_type.code(),
        resource_name: owned_cow(&acl.name),
        pattern_type: acl.pattern.code(),
        principal: owned_cow(&acl.principal),
        host: owned_cow(&acl.host),
        operation: acl.operation.code(),
        permission_type: acl.permission.code(),
        ..DeleteAclsMatchingAcl::default()
    }
}

fn owned_cow(text: &str) -> Cow<'static, str> {
    Cow::Owned(text.to_owned())
}

#[cfg(test)]
mod tests {
    use crate::{Controller, Settings};
    use protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
    use protocol::messages::feature_level_record::FeatureLevelRecord;
    use std::collections::BTreeMap;
    use types::{ErrorCode, SeededRng};

    /// Observed in Kafka 4.4.0: host ranges require `metadata.version` 4.4-IV1, and any other host string is accepted.
    #[test]
    fn acl_host_ranges_require_metadata_version_4_4_iv1() {
        let settings = Settings {
            partition_changes_per_batch: crate::PARTITION_CHANGES_PER_BATCH,
            node_id: types::NodeId(1),
            cluster_id: "c".to_owned(),
            num_partitions: 1,
            default_replication_factor: 1,
            delete_topic_enable: true,
            session_timeout_ms: 9000,
            unclean_recovery_timeout_ms: 15_000,
            node_configs: BTreeMap::new(),
            tokens: None,
        };
        let mut controller = Controller::new(settings, SeededRng::new(1));
        let mut add = |feature_level: i16, host: &'static str| {
            let name = "metadata.version".into();
            controller.apply(
                &FeatureLevelRecord {
                    name,
                    feature_level,
                    ..FeatureLevelRecord::default()
                }
                .into(),
            );
            let creation = AclCreation {
                resource_type: 2,
                resource_name: "t".into(),
                resource_pattern_type: 3,
                principal: "User:alice".into(),
                host: host.into(),
                operation: 3,
                permission_type: 3,
                ..AclCreation::default()
            };
            let request = CreateAclsRequest {
                creations: vec![creation],
                ..CreateAclsRequest::default()
            };
            ErrorCode::from_code(controller.create_acls(&request).response.results[0].error_code)
                .expect("the error code should be known")
        };
        assert_eq!(add(31, "10.0.0.0/8"), ErrorCode::UnsupportedVersion);
        assert_eq!(add(32, "10.0.0.0/8"), ErrorCode::None);
        assert_eq!(
            (add(31, "localhost"), add(31, "::ffff:127.0.0.1")),
            (ErrorCode::None, ErrorCode::None)
        );
    }
}
