//! CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken and DescribeDelegationToken (KIP-48, KIP-373).
//!
//! Only clients that authenticated with their own credentials may call these APIs, so a token cannot be used to create
//! other tokens. See attack S36 in `docs/internals/attacks.md`.

use crate::Broker;
use crate::api::forwarding::{reply_via_controller, send_to_controller};
use crate::request::caller::Caller;
use crate::request::identity::AuthenticationMethod;
use authorizer::{Operation, Principal, Resource, ResourceType};
use network::Reply;
use node_context::NodeContext;
use protocol::messages::create_delegation_token_request::CreateDelegationTokenRequest;
use protocol::messages::create_delegation_token_response::CreateDelegationTokenResponse;
use protocol::messages::delegation_token_record::DelegationTokenRecord;
use protocol::messages::describe_delegation_token_request::DescribeDelegationTokenRequest;
use protocol::messages::describe_delegation_token_response::{
    DescribeDelegationTokenResponse, DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use protocol::messages::expire_delegation_token_request::ExpireDelegationTokenRequest;
use protocol::messages::expire_delegation_token_response::ExpireDelegationTokenResponse;
use protocol::messages::renew_delegation_token_request::RenewDelegationTokenRequest;
use protocol::messages::renew_delegation_token_response::RenewDelegationTokenResponse;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use types::{ApiError, ErrorCode};

/// The controller timeout. As in Kafka, these requests have no timeout field.
const TIMEOUT_MS: i32 = 30_000;
/// How long a new token may take to reach this node's metadata, and how often that is checked.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);
const REPLICATION_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The sentinel for no timestamp.
const NO_TIMESTAMP: i64 = -1;
/// The first version whose responses include the token requester.
const REQUESTER_MIN_VERSION: i16 = 3;

fn check_token_request_allowed(caller: &Caller) -> Result<(), ApiError> {
    match caller.identity().auth_method {
        AuthenticationMethod::UserCredentials => Ok(()),
        AuthenticationMethod::None | AuthenticationMethod::Token => Err(ApiError::new(
            ErrorCode::DelegationTokenRequestNotAllowed,
            "delegation token requests require authentication by a method other than a token",
        )),
    }
}

/// Handles CreateDelegationToken. The caller owns the token unless the request names another owner.
pub(crate) fn create(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: CreateDelegationTokenRequest<'_>,
) -> Reply {
    let owner = match request.owner_principal_name.as_deref() {
        None | Some("") => caller.principal(),
        Some(name) => Principal {
            principal_type: request.owner_principal_type.as_deref().unwrap_or_default(),
            name,
        },
    };

    if let Err(error) = authorize_creation(caller, owner) {
        return reject_creation(caller, owner, error.code);
    }

    let context = Arc::clone(&broker.context);
    let caller = caller.clone();
    let request = request.into_owned();

    Reply::Deferred(Box::pin(async move {
        let result = create_and_replicate(&context, &caller, &request).await;
        caller.encode_delayed_result(&request, result)
    }))
}

/// Creates a token, and waits until this node has applied it. If the caller was deleted just before, the token survives
/// that deletion. The wait ensures that the caller's connection is then closed before it receives the HMAC.
async fn create_and_replicate(
    context: &NodeContext,
    caller: &Caller,
    request: &CreateDelegationTokenRequest<'static>,
) -> Result<CreateDelegationTokenResponse<'static>, ApiError> {
    let response =
        send_to_controller(context, caller, TIMEOUT_MS, caller.version(), request).await?;
    if response.error_code != ErrorCode::None.code() {
        return Ok(response);
    }

    let replicated = async {
        while context
            .image()
            .delegation_token(&response.token_id)
            .is_none()
        {
            tokio::time::sleep(REPLICATION_CHECK_INTERVAL).await;
        }
    };
    if tokio::time::timeout(REPLICATION_TIMEOUT, replicated)
        .await
        .is_err()
    {
        let reason = "the token was created, but has not reached this broker; create another";
        return Err(ApiError::new(ErrorCode::RequestTimedOut, reason));
    }

    Ok(response)
}

/// Checks that the caller may create a token that belongs to `owner` (KIP-373).
fn authorize_creation(caller: &Caller, owner: Principal<'_>) -> Result<(), ApiError> {
    check_token_request_allowed(caller)?;

    if owner == caller.principal() {
        return Ok(());
    }

    let user = Resource {
        resource_type: ResourceType::User,
        name: &owner.to_string(),
    };
    caller.check(Operation::CreateTokens, user)
}

fn reject_creation(caller: &Caller, owner: Principal<'_>, code: ErrorCode) -> Reply {
    let mut response = CreateDelegationTokenResponse {
        error_code: code.code(),
        principal_type: Cow::Borrowed(owner.principal_type),
        principal_name: Cow::Borrowed(owner.name),
        issue_timestamp_ms: NO_TIMESTAMP,
        expiry_timestamp_ms: NO_TIMESTAMP,
        max_timestamp_ms: NO_TIMESTAMP,
        ..CreateDelegationTokenResponse::default()
    };

    if caller.version() >= REQUESTER_MIN_VERSION {
        let requester = caller.principal();
        response.token_requester_principal_type = Cow::Borrowed(requester.principal_type);
        response.token_requester_principal_name = Cow::Borrowed(requester.name);
    }

    caller.reply_now(&response)
}

pub(crate) fn renew(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: RenewDelegationTokenRequest<'_>,
) -> Reply {
    if let Err(error) = check_token_request_allowed(caller) {
        return caller.reply_now(&RenewDelegationTokenResponse {
            error_code: error.code.code(),
            expiry_timestamp_ms: NO_TIMESTAMP,
            ..RenewDelegationTokenResponse::default()
        });
    }

    reply_via_controller(&broker.context, caller, TIMEOUT_MS, request.into_owned())
}

pub(crate) fn expire(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: ExpireDelegationTokenRequest<'_>,
) -> Reply {
    if let Err(error) = check_token_request_allowed(caller) {
        return caller.reply_now(&ExpireDelegationTokenResponse {
            error_code: error.code.code(),
            expiry_timestamp_ms: NO_TIMESTAMP,
            ..ExpireDelegationTokenResponse::default()
        });
    }

    reply_via_controller(&broker.context, caller, TIMEOUT_MS, request.into_owned())
}

/// Lists the tokens that the caller may see. These are the tokens that the caller owns, has requested or may renew,
/// plus any that an ACL on the token or on its owner allows the caller to describe.
pub(crate) fn describe(
    broker: &Broker,
    caller: &Caller,
    request: &DescribeDelegationTokenRequest<'_>,
) -> Reply {
    if let Err(error) = check_token_request_allowed(caller) {
        return reject_describe(caller, error.code);
    }
    let Some(key) = &broker.authentication.token_key else {
        return reject_describe(caller, ErrorCode::DelegationTokenAuthDisabled);
    };

    let requested_owners = requested_owners(request);
    let requester = caller.principal().to_string();

    let mut tokens = Vec::new();
    for token in broker.context.image().delegation_tokens() {
        let is_requested = match &requested_owners {
            Some(owners) => owners.iter().any(|owner| involves_principal(token, owner)),
            None => true,
        };
        if !is_requested {
            continue;
        }

        if involves_principal(token, &requester) || has_describe_acl(caller, token) {
            let hmac = key.token_hmac(&token.token_id);
            tokens.push(to_described_token(token, hmac, caller.version()));
        }
    }

    caller.reply_now(&DescribeDelegationTokenResponse {
        tokens,
        ..DescribeDelegationTokenResponse::default()
    })
}

fn reject_describe(caller: &Caller, code: ErrorCode) -> Reply {
    caller.reply_now(&DescribeDelegationTokenResponse {
        error_code: code.code(),
        ..DescribeDelegationTokenResponse::default()
    })
}

/// Returns the requested owners in the form `TYPE:NAME`, or `None` if the request is for all owners.
fn requested_owners(request: &DescribeDelegationTokenRequest<'_>) -> Option<Vec<String>> {
    let owners = request.owners.as_ref()?;

    let principals = owners
        .iter()
        .map(|owner| format!("{}:{}", owner.principal_type, owner.principal_name));
    Some(principals.collect())
}

/// Returns whether an ACL on the token or on its owner allows the caller to describe the token.
fn has_describe_acl(caller: &Caller, token: &DelegationTokenRecord<'_>) -> bool {
    let token_resource = Resource {
        resource_type: ResourceType::DelegationToken,
        name: &token.token_id,
    };
    let owner_resource = Resource {
        resource_type: ResourceType::User,
        name: &token.owner,
    };

    caller.is_authorized(Operation::Describe, token_resource)
        || caller.is_authorized(Operation::DescribeTokens, owner_resource)
}

fn involves_principal(token: &DelegationTokenRecord<'_>, principal: &str) -> bool {
    token.owner == principal
        || token.requester == principal
        || token.renewers.iter().any(|renewer| renewer == principal)
}

/// Converts a token to its entry in a response of the given version.
fn to_described_token(
    token: &DelegationTokenRecord<'_>,
    hmac: Vec<u8>,
    version: i16,
) -> DescribedDelegationToken<'static> {
    let (principal_type, principal_name) = split_principal(&token.owner);
    let (token_requester_principal_type, token_requester_principal_name) =
        if version >= REQUESTER_MIN_VERSION {
            split_principal(&token.requester)
        } else {
            (Cow::Borrowed(""), Cow::Borrowed(""))
        };

    let renewers = token.renewers.iter().map(|renewer| {
        let (principal_type, principal_name) = split_principal(renewer);
        DescribedDelegationTokenRenewer {
            principal_type,
            principal_name,
            ..DescribedDelegationTokenRenewer::default()
        }
    });

    DescribedDelegationToken {
        principal_type,
        principal_name,
        token_requester_principal_type,
        token_requester_principal_name,
        issue_timestamp: token.issue_timestamp,
        expiry_timestamp: token.expiration_timestamp,
        max_timestamp: token.max_timestamp,
        token_id: Cow::Owned(token.token_id.to_string()),
        hmac: Cow::Owned(hmac),
        renewers: renewers.collect(),
        ..DescribedDelegationToken::default()
    }
}

/// Splits `TYPE:NAME` into its type and name. Text without a colon has an empty type.
fn split_principal(principal: &str) -> (Cow<'static, str>, Cow<'static, str>) {
    let (principal_type, name) = principal.split_once(':').unwrap_or(("", principal));
    (principal_type.to_owned().into(), name.to_owned().into())
}
