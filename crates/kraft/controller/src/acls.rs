//! Creates and deletes ACLs (KIP-11, KIP-290).

use crate::{Controller, ControllerResult, VersionedRecord, error_fields};
use authorizer::{Acl, AclFilter, Operation, PatternType, Permission, ResourceType};
use metadata::AclRecords;
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use protocol::messages::create_acls_response::{AclCreationResult, CreateAclsResponse};
use protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsResponse,
};
use protocol::messages::remove_access_control_entry_record::RemoveAccessControlEntryRecord;
use std::borrow::Cow;
use std::collections::BTreeSet;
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
        let mut created = BTreeSet::new();
        let mut records = Vec::new();
        let mut response = CreateAclsResponse::default();

        for creation in &request.creations {
            let outcome = self.create_acl(creation, &mut created, &mut records);

            let (error_code, error_message) = error_fields(outcome);
            response.results.push(AclCreationResult {
                error_code,
                error_message,
                ..AclCreationResult::default()
            });
        }

        ControllerResult { records, response }
    }

    /// Adds one ACL to `created` and its record to `records`, unless the ACL exists.
    fn create_acl(
        &mut self,
        creation: &AclCreation<'_>,
        created: &mut BTreeSet<Acl>,
        records: &mut Vec<VersionedRecord>,
    ) -> Result<(), ApiError> {
        let acl = self.new_acl(creation)?;
        let similar = self
            .image
            .acl_records()
            .candidates(Some(&[&acl.name]), Some(&acl.principal));
        let is_stored = similar
            .into_iter()
            .filter_map(stored_acl)
            .any(|stored| stored == acl);
        if is_stored || created.contains(&acl) {
            return Ok(());
        }
        if records.len() >= MAX_ACLS_PER_REQUEST {
            return Err(too_many_acls_error());
        }

        let id = self.random_uuid();
        records.push((acl_record(id, &acl).into(), 0));
        created.insert(acl);
        Ok(())
    }

    /// Handles DeleteAcls. Each filter is matched independently against the ACLs that existed before the request.
    #[must_use]
    pub fn delete_acls(
        &self,
        request: &DeleteAclsRequest<'_>,
    ) -> ControllerResult<DeleteAclsResponse<'static>> {
        let existing = self.image.acl_records();
        let mut removed_ids = BTreeSet::new();
        let mut response = DeleteAclsResponse::default();

        for filter in &request.filters {
            let result = match remove_matching_acls(filter, existing, &mut removed_ids) {
                Ok(matching_acls) => DeleteAclsFilterResult {
                    matching_acls,
                    ..DeleteAclsFilterResult::default()
                },
                Err(error) => DeleteAclsFilterResult {
                    error_code: error.code.code(),
                    error_message: Some(error.message),
                    ..DeleteAclsFilterResult::default()
                },
            };
            response.filter_results.push(result);
        }

        let records = removed_ids.into_iter().map(removal_record).collect();
        ControllerResult { records, response }
    }

    /// Parses and validates a requested ACL.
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

/// Adds the IDs of the ACLs that match a filter to `removed_ids`, and returns those ACLs. Adds none if the request
/// would exceed its limit.
fn remove_matching_acls(
    requested: &DeleteAclsFilter<'_>,
    existing: &AclRecords,
    removed_ids: &mut BTreeSet<Uuid>,
) -> Result<Vec<DeleteAclsMatchingAcl<'static>>, ApiError> {
    let filter = parse_acl_filter(requested)?;
    let names = filter.possible_names();
    let matches: Vec<(Uuid, Acl)> = existing
        .candidates(names.as_deref(), filter.principal.as_deref())
        .into_iter()
        .filter_map(|record| Some((record.id, stored_acl(record)?)))
        .filter(|(_, acl)| filter.matches(acl))
        .collect();

    let newly_removed = matches.iter().filter(|(id, _)| !removed_ids.contains(id));
    if removed_ids.len() + newly_removed.count() > MAX_ACLS_PER_REQUEST {
        return Err(too_many_acls_error());
    }

    let mut matching_acls = Vec::new();
    for (id, acl) in matches {
        removed_ids.insert(id);
        matching_acls.push(matching_acl(&acl));
    }
    Ok(matching_acls)
}

/// Returns the ACL of a record, unless it has an unknown code.
fn stored_acl(record: &AccessControlEntryRecord<'_>) -> Option<Acl> {
    let codes = [
        record.resource_type,
        record.pattern_type,
        record.operation,
        record.permission_type,
    ];
    Acl::from_codes(
        codes,
        &record.resource_name,
        &record.principal,
        &record.host,
    )
}

/// Returns the error for the first field of an ACL that has an invalid value. For example, ANY and MATCH are valid only
/// in ACL filters.
fn invalid_field_error([kind, pattern, operation, permission]: [i8; 4]) -> ApiError {
    const ANY_CODE: i8 = 1;
    const MATCH_CODE: i8 = 2;

    let (field, code) = if ResourceType::from_code(kind).is_none() {
        ("resourceType", kind)
    } else if PatternType::from_code(pattern).is_none() {
        ("patternType", pattern)
    } else if Operation::from_code(operation).is_none() {
        ("operation", operation)
    } else {
        assert!(
            Permission::from_code(permission).is_none(),
            "an invalid ACL should have at least one unknown code"
        );
        ("permissionType", permission)
    };

    let name = match code {
        ANY_CODE => "ANY".to_owned(),
        MATCH_CODE => "MATCH".to_owned(),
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
    let name = requested.resource_name_filter.as_deref().map(Box::from);
    let principal = requested.principal_filter.as_deref().map(Box::from);
    let host = requested.host_filter.as_deref().map(Box::from);

    AclFilter::from_codes(codes, [name, principal, host]).ok_or_else(|| {
        let reason = "The filter contains an unknown element";
        ApiError::new(ErrorCode::InvalidRequest, reason)
    })
}

fn removal_record(id: Uuid) -> VersionedRecord {
    let record = RemoveAccessControlEntryRecord {
        id,
        ..Default::default()
    };
    (record.into(), 0)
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
