//! DescribeAcls, CreateAcls and DeleteAcls. No authorizer is configured, so every valid request gets the same response.

use crate::script::Script;
use protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use protocol::messages::describe_acls_request::DescribeAclsRequest;

/// ACL protocol codes: ANY for filters, and the values used in the test ACL.
const ANY: i8 = 1;
const TOPIC: i8 = 2;
const LITERAL: i8 = 3;
const READ: i8 = 3;
const ALLOW: i8 = 3;

fn describe_all_request() -> DescribeAclsRequest<'static> {
    DescribeAclsRequest {
        resource_type_filter: ANY,
        pattern_type_filter: ANY,
        operation: ANY,
        permission_type: ANY,
        ..DescribeAclsRequest::default()
    }
}

fn creation() -> AclCreation<'static> {
    AclCreation {
        resource_type: TOPIC,
        resource_name: "t".into(),
        resource_pattern_type: LITERAL,
        principal: "User:alice".into(),
        host: "*".into(),
        operation: READ,
        permission_type: ALLOW,
        ..AclCreation::default()
    }
}

fn filter() -> DeleteAclsFilter<'static> {
    DeleteAclsFilter {
        resource_type_filter: ANY,
        pattern_type_filter: ANY,
        operation: ANY,
        permission_type: ANY,
        ..DeleteAclsFilter::default()
    }
}

fn create(creations: &[AclCreation<'static>]) -> CreateAclsRequest<'static> {
    CreateAclsRequest { creations: creations.to_vec(), ..CreateAclsRequest::default() }
}

fn delete(filters: &[DeleteAclsFilter<'static>]) -> DeleteAclsRequest<'static> {
    DeleteAclsRequest { filters: filters.to_vec(), ..DeleteAclsRequest::default() }
}

/// Runs the ACL steps, on either a broker or a controller listener.
pub(crate) fn acls(script: &mut Script) {
    script.step_all_versions("everything", |_| describe_all_request());
    script.step_all_versions("one-topic", |_| DescribeAclsRequest {
        resource_type_filter: TOPIC,
        resource_name_filter: Some("t".into()),
        pattern_type_filter: LITERAL,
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
    script.step_all_versions("unknown-operation", |_| DescribeAclsRequest { operation: 0, ..describe_all_request() });
    script.step_all_versions("unknown-permission", |_| DescribeAclsRequest {
        permission_type: -1,
        ..describe_all_request()
    });

    script.step_all_versions("one", |_| create(&[creation()]));
    script.step_all_versions("two", |_| create(&[creation(), AclCreation { resource_name: "u".into(), ..creation() }]));
    script.step_all_versions("none", |_| create(&[]));
    script.step_all_versions("no-principal", |_| create(&[AclCreation { principal: "alice".into(), ..creation() }]));
    script.step_all_versions("any-resource", |_| create(&[AclCreation { resource_type: ANY, ..creation() }]));
    script.step_all_versions("any-pattern", |_| create(&[AclCreation { resource_pattern_type: ANY, ..creation() }]));
    script.step_all_versions("unknown-resource", |_| create(&[AclCreation { resource_type: 0, ..creation() }]));
    script.step_all_versions("unknown-pattern", |_| {
        create(&[creation(), AclCreation { resource_pattern_type: 0, ..creation() }])
    });
    script.step_all_versions("unknown-operation", |_| create(&[AclCreation { operation: 99, ..creation() }]));
    script.step_all_versions("unknown-permission", |_| create(&[AclCreation { permission_type: 0, ..creation() }]));

    script.step_all_versions("one", |_| delete(&[filter()]));
    script.step_all_versions("two", |_| {
        delete(&[filter(), DeleteAclsFilter { resource_type_filter: TOPIC, ..filter() }])
    });
    script.step_all_versions("none", |_| delete(&[]));
    script
        .step_all_versions("unknown-resource", |_| delete(&[DeleteAclsFilter { resource_type_filter: 0, ..filter() }]));
    script.step_all_versions("unknown-pattern", |_| {
        delete(&[filter(), DeleteAclsFilter { pattern_type_filter: 0, ..filter() }])
    });
    script.step_all_versions("unknown-operation", |_| delete(&[DeleteAclsFilter { operation: 0, ..filter() }]));
    script.step_all_versions("unknown-permission", |_| delete(&[DeleteAclsFilter { permission_type: 0, ..filter() }]));
}
