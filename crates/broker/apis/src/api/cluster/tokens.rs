//! CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken and DescribeDelegationToken (KIP-48, KIP-373).
//!
//! Only clients that authenticated with their own credentials may call these APIs: a token cannot create other tokens
//! (S36).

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
use types::{ErrorCode, Refusal};

/// The controller timeout. As in Kafka, these requests have no timeout field.
const TIMEOUT_MS: i32 = 30_000;
/// The sentinel for no timestamp.
const NO_TIME: i64 = -1;
/// The first version whose responses include the token requester.
const REQUESTER_SINCE: i16 = 3;

fn check_proof(caller: &Caller) -> Result<(), Refusal> {
    match caller.identity().proof {
        AuthenticationMethod::Own => Ok(()),
        AuthenticationMethod::None | AuthenticationMethod::Token => Err(Refusal::new(
            ErrorCode::DelegationTokenRequestNotAllowed,
            "delegation token requests require authentication by a method other than a token",
        )),
    }
}

pub(crate) fn create(broker: &Arc<Broker>, caller: &Caller, request: CreateDelegationTokenRequest<'_>) -> Reply {
    let asker = caller.principal();
    let owner = match request.owner_principal_name.as_deref().filter(|name| !name.is_empty()) {
        Some(name) => Principal { kind: request.owner_principal_type.as_deref().unwrap_or_default(), name },
        None => asker,
    };
    let user = owner.to_string();
    let checked = check_proof(caller).and_then(|()| match owner == asker {
        true => Ok(()),
        false => caller.check(Operation::CreateTokens, Resource { kind: ResourceType::User, name: &user }),
    });
    if let Err(refusal) = checked {
        let told = Some(asker).filter(|_| caller.version() >= REQUESTER_SINCE);
        return caller.now(&CreateDelegationTokenResponse {
            error_code: refusal.code.code(),
            principal_type: Cow::Borrowed(owner.kind),
            principal_name: Cow::Borrowed(owner.name),
            token_requester_principal_type: Cow::Borrowed(told.map_or("", |one| one.kind)),
            token_requester_principal_name: Cow::Borrowed(told.map_or("", |one| one.name)),
            issue_timestamp_ms: NO_TIME,
            expiry_timestamp_ms: NO_TIME,
            max_timestamp_ms: NO_TIME,
            ..CreateDelegationTokenResponse::default()
        });
    }
    crate::api::ask_controller(&broker.context, caller, TIMEOUT_MS, request.into_owned())
}

pub(crate) fn renew(broker: &Arc<Broker>, caller: &Caller, request: RenewDelegationTokenRequest<'_>) -> Reply {
    match check_proof(caller) {
        Ok(()) => crate::api::ask_controller(&broker.context, caller, TIMEOUT_MS, request.into_owned()),
        Err(refusal) => caller.now(&RenewDelegationTokenResponse {
            error_code: refusal.code.code(),
            expiry_timestamp_ms: NO_TIME,
            ..RenewDelegationTokenResponse::default()
        }),
    }
}

pub(crate) fn expire(broker: &Arc<Broker>, caller: &Caller, request: ExpireDelegationTokenRequest<'_>) -> Reply {
    match check_proof(caller) {
        Ok(()) => crate::api::ask_controller(&broker.context, caller, TIMEOUT_MS, request.into_owned()),
        Err(refusal) => caller.now(&ExpireDelegationTokenResponse {
            error_code: refusal.code.code(),
            expiry_timestamp_ms: NO_TIME,
            ..ExpireDelegationTokenResponse::default()
        }),
    }
}

/// Lists the tokens that the caller owns, requested or may renew, and those that an ACL on the token or its owner
/// allows it to describe.
pub(crate) fn describe(broker: &Broker, caller: &Caller, request: &DescribeDelegationTokenRequest<'_>) -> Reply {
    let refused = |refusal: &Refusal| {
        let error_code = refusal.code.code();
        caller.now(&DescribeDelegationTokenResponse { error_code, ..DescribeDelegationTokenResponse::default() })
    };
    if let Err(refusal) = check_proof(caller) {
        return refused(&refusal);
    }
    let Some(key) = &broker.authentication.token_key else {
        return refused(&Refusal::new(
            ErrorCode::DelegationTokenAuthDisabled,
            "delegation.token.secret.key is not set",
        ));
    };
    let asked = request.owners.as_ref().map(|owners| {
        let owners = owners.iter().map(|owner| format!("{}:{}", owner.principal_type, owner.principal_name));
        owners.collect::<Vec<_>>()
    });
    let asker = caller.principal().to_string();
    let may_see = |token: &DelegationTokenRecord<'_>| {
        let on_token = Resource { kind: ResourceType::DelegationToken, name: &token.token_id };
        let on_owner = Resource { kind: ResourceType::User, name: &token.owner };
        is_of(token, &asker)
            || caller.may(Operation::Describe, on_token)
            || caller.may(Operation::DescribeTokens, on_owner)
    };
    let image = broker.context.image();
    let tokens = image.delegation_tokens().filter(|token| {
        asked.as_ref().is_none_or(|owners| owners.iter().any(|owner| is_of(token, owner))) && may_see(token)
    });
    let tokens = tokens.map(|token| described(token, key.sign(&token.token_id), caller.version())).collect();
    caller.now(&DescribeDelegationTokenResponse { tokens, ..DescribeDelegationTokenResponse::default() })
}

fn is_of(token: &DelegationTokenRecord<'_>, who: &str) -> bool {
    token.owner == who || token.requester == who || token.renewers.iter().any(|renewer| renewer == who)
}

fn described(token: &DelegationTokenRecord<'_>, secret: Vec<u8>, version: i16) -> DescribedDelegationToken<'static> {
    let parts = |text: &str| {
        let (kind, name) = text.split_once(':').unwrap_or(("", text));
        (Cow::Owned(kind.to_owned()), Cow::Owned(name.to_owned()))
    };
    let (principal_type, principal_name) = parts(&token.owner);
    let (token_requester_principal_type, token_requester_principal_name) = match version {
        REQUESTER_SINCE.. => parts(&token.requester),
        _ => Default::default(),
    };
    let renewers = token.renewers.iter().map(|renewer| {
        let (principal_type, principal_name) = parts(renewer);
        DescribedDelegationTokenRenewer { principal_type, principal_name, ..DescribedDelegationTokenRenewer::default() }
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
