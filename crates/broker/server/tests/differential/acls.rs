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

fn everything() -> DescribeAclsRequest<'static> {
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
    script.all("everything", |_| everything());
    script.all("one-topic", |_| DescribeAclsRequest {
        resource_type_filter: TOPIC,
        resource_name_filter: Some("t".into()),
        pattern_type_filter: LITERAL,
        principal_filter: Some("User:alice".into()),
        host_filter: Some("*".into()),
        ..everything()
    });
    script.all("unknown-resource", |_| DescribeAclsRequest { resource_type_filter: 0, ..everything() });
    script.all("unknown-pattern", |_| DescribeAclsRequest { pattern_type_filter: 99, ..everything() });
    script.all("unknown-operation", |_| DescribeAclsRequest { operation: 0, ..everything() });
    script.all("unknown-permission", |_| DescribeAclsRequest { permission_type: -1, ..everything() });

    script.all("one", |_| create(&[creation()]));
    script.all("two", |_| create(&[creation(), AclCreation { resource_name: "u".into(), ..creation() }]));
    script.all("none", |_| create(&[]));
    script.all("no-principal", |_| create(&[AclCreation { principal: "alice".into(), ..creation() }]));
    script.all("any-resource", |_| create(&[AclCreation { resource_type: ANY, ..creation() }]));
    script.all("any-pattern", |_| create(&[AclCreation { resource_pattern_type: ANY, ..creation() }]));
    script.all("unknown-resource", |_| create(&[AclCreation { resource_type: 0, ..creation() }]));
    script.all("unknown-pattern", |_| create(&[creation(), AclCreation { resource_pattern_type: 0, ..creation() }]));
    script.all("unknown-operation", |_| create(&[AclCreation { operation: 99, ..creation() }]));
    script.all("unknown-permission", |_| create(&[AclCreation { permission_type: 0, ..creation() }]));

    script.all("one", |_| delete(&[filter()]));
    script.all("two", |_| delete(&[filter(), DeleteAclsFilter { resource_type_filter: TOPIC, ..filter() }]));
    script.all("none", |_| delete(&[]));
    script.all("unknown-resource", |_| delete(&[DeleteAclsFilter { resource_type_filter: 0, ..filter() }]));
    script.all("unknown-pattern", |_| delete(&[filter(), DeleteAclsFilter { pattern_type_filter: 0, ..filter() }]));
    script.all("unknown-operation", |_| delete(&[DeleteAclsFilter { operation: 0, ..filter() }]));
    script.all("unknown-permission", |_| delete(&[DeleteAclsFilter { permission_type: 0, ..filter() }]));
}
