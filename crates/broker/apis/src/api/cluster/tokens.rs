//! CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken and DescribeDelegationToken (KIP-48, KIP-373).
//!
//! Only clients that authenticated with their own credentials may call these APIs, so a token cannot be used to create
//! other tokens. See attack S36 in `docs/internals/attacks.md`.

use crate::Broker;
use crate::request::caller::{AuthenticationMethod, Caller};
use authorizer::{Operation, Principal, Resource, ResourceType};
use network::Reply;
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
use types::{ApiError, ErrorCode};

/// The controller timeout. As in Kafka, these requests have no timeout field.
const TIMEOUT_MS: i32 = 30_000;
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

pub(crate) fn create(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: CreateDelegationTokenRequest<'_>,
) -> Reply {
    let requester = caller.principal();
    let owner = match request
        .owner_principal_name
        .as_deref()
        .filter(|name| !name.is_empty())
    {
        Some(name) => Principal {
            principal_type: request.owner_principal_type.as_deref().unwrap_or_default(),
            name,
        },
        None => requester,
    };
    let user = owner.to_string();
    let checked = check_token_request_allowed(caller).and_then(|()| match owner == requester {
        true => Ok(()),
        false => caller.check(
            Operation::CreateTokens,
            Resource {
                resource_type: ResourceType::User,
                name: &user,
            },
        ),
    });
    if let Err(error) = checked {
        let reported_requester =
            Some(requester).filter(|_| caller.version() >= REQUESTER_MIN_VERSION);
        return caller.reply_now(&CreateDelegationTokenResponse {
            error_code: error.code.code(),
            principal_type: Cow::Borrowed(owner.principal_type),
            principal_name: Cow::Borrowed(owner.name),
            token_requester_principal_type: Cow::Borrowed(
                reported_requester.map_or("", |one| one.principal_type),
            ),
            token_requester_principal_name: Cow::Borrowed(
                reported_requester.map_or("", |one| one.name),
            ),
            issue_timestamp_ms: NO_TIMESTAMP,
            expiry_timestamp_ms: NO_TIMESTAMP,
            max_timestamp_ms: NO_TIMESTAMP,
            ..CreateDelegationTokenResponse::default()
        });
    }
    crate::api::reply_via_controller(&broker.context, caller, TIMEOUT_MS, request.into_owned())
}

pub(crate) fn renew(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: RenewDelegationTokenRequest<'_>,
) -> Reply {
    match check_token_request_allowed(caller) {
        Ok(()) => crate::api::reply_via_controller(
            &broker.context,
            caller,
            TIMEOUT_MS,
            request.into_owned(),
        ),
        Err(error) => caller.reply_now(&RenewDelegationTokenResponse {
            error_code: error.code.code(),
            expiry_timestamp_ms: NO_TIMESTAMP,
            ..RenewDelegationTokenResponse::default()
        }),
    }
}

pub(crate) fn expire(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: ExpireDelegationTokenRequest<'_>,
) -> Reply {
    match check_token_request_allowed(caller) {
        Ok(()) => crate::api::reply_via_controller(
            &broker.context,
            caller,
            TIMEOUT_MS,
            request.into_owned(),
        ),
        Err(error) => caller.reply_now(&ExpireDelegationTokenResponse {
            error_code: error.code.code(),
            expiry_timestamp_ms: NO_TIMESTAMP,
            ..ExpireDelegationTokenResponse::default()
        }),
    }
}

/// Lists the tokens that the caller may see. These are the tokens that the caller owns, has requested or may renew,
/// plus any that an ACL on the token or on its owner allows the caller to describe.
pub(crate) fn describe(
    broker: &Broker,
    caller: &Caller,
    request: &DescribeDelegationTokenRequest<'_>,
) -> Reply {
    let error_response = |error: &ApiError| {
        let error_code = error.code.code();
        caller.reply_now(&DescribeDelegationTokenResponse {
            error_code,
            ..DescribeDelegationTokenResponse::default()
        })
    };
    if let Err(error) = check_token_request_allowed(caller) {
        return error_response(&error);
    }
    let Some(key) = &broker.authentication.token_key else {
        return error_response(&ApiError::new(
            ErrorCode::DelegationTokenAuthDisabled,
            "delegation.token.secret.key is not set",
        ));
    };
    let requested_owners = request.owners.as_ref().map(|owners| {
        let owners = owners
            .iter()
            .map(|owner| format!("{}:{}", owner.principal_type, owner.principal_name));
        owners.collect::<Vec<_>>()
    });
    let requester = caller.principal().to_string();
    let may_see = |token: &DelegationTokenRecord<'_>| {
        let on_token = Resource {
            resource_type: ResourceType::DelegationToken,
            name: &token.token_id,
        };
        let on_owner = Resource {
            resource_type: ResourceType::User,
            name: &token.owner,
        };
        involves_principal(token, &requester)
            || caller.is_authorized(Operation::Describe, on_token)
            || caller.is_authorized(Operation::DescribeTokens, on_owner)
    };
    let image = broker.context.image();
    let tokens = image.delegation_tokens().filter(|token| {
        requested_owners
            .as_ref()
            .is_none_or(|owners| owners.iter().any(|owner| involves_principal(token, owner)))
            && may_see(token)
    });
    let tokens = tokens
        .map(|token| to_described_token(token, key.token_hmac(&token.token_id), caller.version()))
        .collect();
    caller.reply_now(&DescribeDelegationTokenResponse {
        tokens,
        ..DescribeDelegationTokenResponse::default()
    })
}

fn involves_principal(token: &DelegationTokenRecord<'_>, principal: &str) -> bool {
    token.owner == principal
        || token.requester == principal
        || token.renewers.iter().any(|renewer| renewer == principal)
}

fn to_described_token(
    token: &DelegationTokenRecord<'_>,
    secret: Vec<u8>,
    version: i16,
) -> DescribedDelegationToken<'static> {
    let parts = |text: &str| {
        let (kind, name) = text.split_once(':').unwrap_or(("", text));
        (Cow::Owned(kind.to_owned()), Cow::Owned(name.to_owned()))
    };
    let (principal_type, principal_name) = parts(&token.owner);
    let (token_requester_principal_type, token_requester_principal_name) = match version {
        REQUESTER_MIN_VERSION.. => parts(&token.requester),
        _ => Default::default(),
    };
    let renewers = token.renewers.iter().map(|renewer| {
        let (principal_type, principal_name) = parts(renewer);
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
        hmac: Cow::Owned(secret),
        renewers: renewers.collect(),
        ..DescribedDelegationToken::default()
    }
}
