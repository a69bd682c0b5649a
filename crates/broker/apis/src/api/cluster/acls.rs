//! DescribeAcls, CreateAcls and DeleteAcls. If no authorizer is configured, these APIs return the same error as in
//! Kafka. MirrorMaker continues after that error, whereas it treats a closed connection as a failure.

use crate::api::forwarding::reply_via_controller;
use crate::request::authorization::acl_from_record;
use crate::request::caller::Caller;
use authorizer::AclFilter;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::create_acls_request::CreateAclsRequest;
use protocol::messages::create_acls_response::{AclCreationResult, CreateAclsResponse};
use protocol::messages::delete_acls_request::DeleteAclsRequest;
use protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsResponse};
use protocol::messages::describe_acls_request::DescribeAclsRequest;
use protocol::messages::describe_acls_response::{
    AclDescription, DescribeAclsResource, DescribeAclsResponse,
};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::ErrorCode;

const SECURITY_DISABLED_CODE: i16 = ErrorCode::SecurityDisabled.code();
const NO_AUTHORIZER_FOR_ALTER: &str = "No Authorizer is configured.";
const NO_AUTHORIZER_FOR_DESCRIBE: &str = "No Authorizer is configured on the broker";
/// The UNKNOWN code of the ACL enums, which a client sends for a value that it does not recognize. Kafka closes the
/// connection when a request contains this code.
const UNKNOWN_ENUM_CODE: i8 = 0;
/// The controller timeout. As in Kafka, these requests have no timeout field.
const TIMEOUT_MS: i32 = 30_000;

/// Handles DescribeAcls.
pub(crate) fn describe(
    context: &NodeContext,
    caller: &Caller,
    request: &DescribeAclsRequest<'_>,
) -> Reply {
    let codes = [
        request.resource_type_filter,
        request.pattern_type_filter,
        request.operation,
        request.permission_type,
    ];
    // Match Kafka, which closes the connection if a client sends a value that it does not recognize itself.
    if codes.contains(&UNKNOWN_ENUM_CODE) {
        return close_connection(caller);
    }

    if !caller.has_authorizer() {
        return caller.reply_now(&DescribeAclsResponse {
            error_code: SECURITY_DISABLED_CODE,
            error_message: Some(Cow::Borrowed(NO_AUTHORIZER_FOR_DESCRIBE)),
            ..DescribeAclsResponse::default()
        });
    }

    let patterns = [
        request.resource_name_filter.as_deref().map(Box::from),
        request.principal_filter.as_deref().map(Box::from),
        request.host_filter.as_deref().map(Box::from),
    ];
    let Some(filter) = AclFilter::from_codes(codes, patterns) else {
        return close_connection(caller);
    };

    caller.reply_now(&DescribeAclsResponse {
        error_message: None,
        resources: matching_acls(context, &filter),
        ..DescribeAclsResponse::default()
    })
}

/// Returns the ACLs that match a filter, grouped by resource.
fn matching_acls(context: &NodeContext, filter: &AclFilter) -> Vec<DescribeAclsResource<'static>> {
    let mut acls_by_resource = BTreeMap::<_, Vec<_>>::new();

    let image = context.image();
    let names = filter.possible_names();
    let candidates = image
        .acl_records()
        .candidates(names.as_deref(), filter.principal.as_deref());

    for record in candidates {
        let Some(acl) = acl_from_record(record) else {
            continue;
        };
        if !filter.matches(&acl) {
            continue;
        }

        let resource = (acl.resource_type, acl.name, acl.pattern);
        let description = AclDescription {
            principal: Cow::Owned(acl.principal.into()),
            host: Cow::Owned(acl.host.into()),
            operation: acl.operation.code(),
            permission_type: acl.permission.code(),
            ..AclDescription::default()
        };
        acls_by_resource
            .entry(resource)
            .or_default()
            .push(description);
    }

    acls_by_resource
        .into_iter()
        .map(
            |((resource_type, name, pattern), acls)| DescribeAclsResource {
                resource_type: resource_type.code(),
                resource_name: Cow::Owned(name.into()),
                pattern_type: pattern.code(),
                acls,
                ..DescribeAclsResource::default()
            },
        )
        .collect()
}

/// Handles CreateAcls.
pub(crate) fn create(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: CreateAclsRequest<'_>,
) -> Reply {
    for creation in &request.creations {
        let codes = [
            creation.resource_type,
            creation.resource_pattern_type,
            creation.operation,
            creation.permission_type,
        ];
        // Match Kafka, which closes the connection instead of rejecting the one ACL.
        if codes.contains(&UNKNOWN_ENUM_CODE) {
            return close_connection(caller);
        }
    }

    if caller.has_authorizer() {
        return reply_via_controller(context, caller, TIMEOUT_MS, request.into_owned());
    }

    let error_result = AclCreationResult {
        error_code: SECURITY_DISABLED_CODE,
        error_message: Some(Cow::Borrowed(NO_AUTHORIZER_FOR_ALTER)),
        ..AclCreationResult::default()
    };
    caller.reply_now(&CreateAclsResponse {
        results: vec![error_result; request.creations.len()],
        ..CreateAclsResponse::default()
    })
}

/// Handles DeleteAcls.
pub(crate) fn delete(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: DeleteAclsRequest<'_>,
) -> Reply {
    for filter in &request.filters {
        let codes = [
            filter.resource_type_filter,
            filter.pattern_type_filter,
            filter.operation,
            filter.permission_type,
        ];
        // Match Kafka, which closes the connection instead of rejecting the one filter.
        if codes.contains(&UNKNOWN_ENUM_CODE) {
            return close_connection(caller);
        }
    }

    if caller.has_authorizer() {
        return reply_via_controller(context, caller, TIMEOUT_MS, request.into_owned());
    }

    let error_result = DeleteAclsFilterResult {
        error_code: SECURITY_DISABLED_CODE,
        error_message: Some(Cow::Borrowed(NO_AUTHORIZER_FOR_ALTER)),
        ..DeleteAclsFilterResult::default()
    };
    caller.reply_now(&DeleteAclsResponse {
        filter_results: vec![error_result; request.filters.len()],
        ..DeleteAclsResponse::default()
    })
}

fn close_connection(caller: &Caller) -> Reply {
    Reply::Close(format!(
        "{} request contains an unknown element type",
        caller.api_key().name()
    ))
}
