//! DescribeAcls, CreateAcls and DeleteAcls. No authorizer is configured, so every valid request gets the same response.

use crate::script::RequestScript;
use protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use protocol::messages::describe_acls_request::DescribeAclsRequest;

/// Wire codes for ACL fields. `FILTER_ANY` matches anything in a filter; the constants after it describe the test ACL.
const FILTER_ANY: i8 = 1;
const RESOURCE_TYPE_TOPIC: i8 = 2;
const PATTERN_TYPE_LITERAL: i8 = 3;
const OPERATION_READ: i8 = 3;
const PERMISSION_ALLOW: i8 = 3;

fn describe_all_request() -> DescribeAclsRequest<'static> {
    DescribeAclsRequest {
        resource_type_filter: FILTER_ANY,
        pattern_type_filter: FILTER_ANY,
        operation: FILTER_ANY,
        permission_type: FILTER_ANY,
        ..DescribeAclsRequest::default()
    }
}

fn default_acl_creation() -> AclCreation<'static> {
    AclCreation {
        resource_type: RESOURCE_TYPE_TOPIC,
        resource_name: "t".into(),
        resource_pattern_type: PATTERN_TYPE_LITERAL,
        principal: "User:alice".into(),
        host: "*".into(),
        operation: OPERATION_READ,
        permission_type: PERMISSION_ALLOW,
        ..AclCreation::default()
    }
}

fn default_delete_filter() -> DeleteAclsFilter<'static> {
    DeleteAclsFilter {
        resource_type_filter: FILTER_ANY,
        pattern_type_filter: FILTER_ANY,
        operation: FILTER_ANY,
        permission_type: FILTER_ANY,
        ..DeleteAclsFilter::default()
    }
}

fn create_acls_request(creations: &[AclCreation<'static>]) -> CreateAclsRequest<'static> {
    CreateAclsRequest {
        creations: creations.to_vec(),
        ..CreateAclsRequest::default()
    }
}

fn delete_acls_request(filters: &[DeleteAclsFilter<'static>]) -> DeleteAclsRequest<'static> {
    DeleteAclsRequest {
        filters: filters.to_vec(),
        ..DeleteAclsRequest::default()
    }
}

/// Sends the ACL test requests to either a broker or a controller listener, and records the responses.
pub(crate) fn acl_steps(script: &mut RequestScript) {
    describe_steps(script);
    create_steps(script);
    delete_steps(script);
}

fn describe_steps(script: &mut RequestScript) {
    script.step_all_versions("everything", |_| describe_all_request());
    script.step_all_versions("one-topic", |_| DescribeAclsRequest {
        resource_type_filter: RESOURCE_TYPE_TOPIC,
        resource_name_filter: Some("t".into()),
        pattern_type_filter: PATTERN_TYPE_LITERAL,
        principal_filter: Some("User:alice".into()),
        host_filter: Some("*".into()),
        ..describe_all_request()
    });
    script.step_all_versions("unknown-resource", |_| DescribeAclsRequest {
        resource_type_filter: 0,
        ..describe_all_request()
    });
    script.step_all_versions("unknown-pattern", |_| DescribeAclsRequest {
        pattern_type_filter: 99,
        ..describe_all_request()
    });
    script.step_all_versions("unknown-operation", |_| DescribeAclsRequest {
        operation: 0,
        ..describe_all_request()
    });
    script.step_all_versions("unknown-permission", |_| DescribeAclsRequest {
        permission_type: -1,
        ..describe_all_request()
    });
}

fn create_steps(script: &mut RequestScript) {
    script.step_all_versions("one", |_| create_acls_request(&[default_acl_creation()]));
    script.step_all_versions("two", |_| {
        create_acls_request(&[
            default_acl_creation(),
            AclCreation {
                resource_name: "u".into(),
                ..default_acl_creation()
            },
        ])
    });
    script.step_all_versions("none", |_| create_acls_request(&[]));
    script.step_all_versions("no-principal", |_| {
        create_acls_request(&[AclCreation {
            principal: "alice".into(),
            ..default_acl_creation()
        }])
    });
    script.step_all_versions("any-resource", |_| {
        create_acls_request(&[AclCreation {
            resource_type: FILTER_ANY,
            ..default_acl_creation()
        }])
    });
    script.step_all_versions("any-pattern", |_| {
        create_acls_request(&[AclCreation {
            resource_pattern_type: FILTER_ANY,
            ..default_acl_creation()
        }])
    });
    script.step_all_versions("unknown-resource", |_| {
        create_acls_request(&[AclCreation {
            resource_type: 0,
            ..default_acl_creation()
        }])
    });
    script.step_all_versions("unknown-pattern", |_| {
        create_acls_request(&[
            default_acl_creation(),
            AclCreation {
                resource_pattern_type: 0,
                ..default_acl_creation()
            },
        ])
    });
    script.step_all_versions("unknown-operation", |_| {
        create_acls_request(&[AclCreation {
            operation: 99,
            ..default_acl_creation()
        }])
    });
    script.step_all_versions("unknown-permission", |_| {
        create_acls_request(&[AclCreation {
            permission_type: 0,
            ..default_acl_creation()
        }])
    });
}

fn delete_steps(script: &mut RequestScript) {
    script.step_all_versions("one", |_| delete_acls_request(&[default_delete_filter()]));
    script.step_all_versions("two", |_| {
        delete_acls_request(&[
            default_delete_filter(),
            DeleteAclsFilter {
                resource_type_filter: RESOURCE_TYPE_TOPIC,
                ..default_delete_filter()
            },
        ])
    });
    script.step_all_versions("none", |_| delete_acls_request(&[]));
    script.step_all_versions("unknown-resource", |_| {
        delete_acls_request(&[DeleteAclsFilter {
            resource_type_filter: 0,
            ..default_delete_filter()
        }])
    });
    script.step_all_versions("unknown-pattern", |_| {
        delete_acls_request(&[
            default_delete_filter(),
            DeleteAclsFilter {
                pattern_type_filter: 0,
                ..default_delete_filter()
            },
        ])
    });
    script.step_all_versions("unknown-operation", |_| {
        delete_acls_request(&[DeleteAclsFilter {
            operation: 0,
            ..default_delete_filter()
        }])
    });
    script.step_all_versions("unknown-permission", |_| {
        delete_acls_request(&[DeleteAclsFilter {
            permission_type: 0,
            ..default_delete_filter()
        }])
    });
}
